//! Issued access: accounts, tokens and kubeconfigs.

use agent_core::pbx::TaskOutput;
use agent_core::pbx::task::{Account, AccountName};
use agent_core::time::Monotonic;
use protocol::hash::Sha256Hex;
use protocol::seal::SealingPublicKey;
use protocol::seal::{Sealed, Secret, seal};

use super::effects::{EffectCounter, TaskError};
use super::{SimHost, TOKEN_MARK};

impl SimHost {
    pub(super) fn ensure_account(
        &mut self,
        account: &Account,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.cluster().delete_restored_accounts();
        self.cluster().ensure_account(account)?;
        Ok(TaskOutput::Plain)
    }

    pub(super) fn request_token(
        &mut self,
        account: &AccountName,
        lifetime_seconds: u64,
        seal_to: &SealingPublicKey,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let mut rng = self.fork_rng();
        let token = format!(
            "{TOKEN_MARK}-{:016x}",
            self.server.key_seed ^ self.rng_count
        );
        let hash = Sha256Hex::of(token.as_bytes());
        let ends_at = now.plus_ms(lifetime_seconds.saturating_mul(1000));
        effects.next()?;
        if !self.cluster().issue_token(account, hash, now, ends_at)? {
            return Err(format!("there is no ServiceAccount {account}").into());
        }
        Ok(TaskOutput::TokenIssued {
            token: seal(seal_to, token.as_bytes(), &mut rng),
            lifetime_seconds,
        })
    }

    pub(super) fn seal_kubeconfig(
        &mut self,
        token: &Sealed,
        recipient: &SealingPublicKey,
    ) -> Result<TaskOutput, TaskError> {
        let token = self
            .open_one(token)
            .ok_or("the token cannot be decrypted")?;
        let mut rng = self.fork_rng();
        let mut kubeconfig = format!(
                    "apiVersion: v1\nkind: Config\nclusters:\n- name: pbx\n  cluster:\n    server: https://{}:6443\n\
                     users:\n- name: pbx\n  user:\n    token: ",
                    self.server.node
                )
                .into_bytes();
        kubeconfig.extend_from_slice(token.expose());
        let kubeconfig = Secret::from(kubeconfig);
        Ok(TaskOutput::KubeconfigSealed(seal(
            recipient,
            kubeconfig.expose(),
            &mut rng,
        )))
    }

    pub(super) fn delete_accounts(
        &mut self,
        names: &[AccountName],
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        for name in names {
            effects.next()?;
            self.cluster().delete_account(name)?;
        }
        Ok(TaskOutput::Plain)
    }
}
