//! Checks that the mail daemons can do their work, which neither their tests nor their units show (MAIL-8).

use std::fs;
use std::time::Duration;

use agent_drive::files::{Durability, replace};
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use tokio::time::timeout;

use super::mail::LOOKUP_TIMEOUT;
use super::{Host, POLL_INTERVAL, POLLS_MAX, STDERR_CHARS_MAX, wait};
use crate::child;

/// doveadm's exit code for a lookup that worked and found no user.
const EX_NOUSER: i32 = 67;

impl Host<'_> {
    /// `None` if only openssl could decide, and it is missing.
    pub(super) async fn check_dkim_key(&self, pem: &str) -> Option<Result<(), String>> {
        let damaged = Some(Err(
            "it is damaged or not an RSA key; replace it in the Manager".to_owned(),
        ));
        let Ok(key) = PrivateKeyDer::from_pem_slice(pem.as_bytes()) else {
            return damaged;
        };
        let signs = |it: RsaKeyPair| {
            it.sign(
                &RSA_PKCS1_SHA256,
                &SystemRandom::new(),
                b"",
                &mut vec![0; it.public().modulus_len()],
            )
            .is_ok()
        };
        if RsaKeyPair::from_pkcs8(key.secret_der())
            .or_else(|_| RsaKeyPair::from_der(key.secret_der()))
            .is_ok_and(signs)
        {
            return Some(Ok(()));
        }
        // openssl is slower, but accepts more key sizes, such as 1,024 bits.
        let mut openssl = self.command("openssl").ok()?;
        let file = self.path(&self.0.facts.mail.state).join("probe.key");
        replace(&file, 0o600, pem.as_bytes(), Durability::ProgramEnd).ok()?;
        let output = child::output(
            openssl.args(["rsa", "-check", "-noout", "-in"]).arg(&file),
            child::LINES_MAX,
        )
        .await;
        let _ = fs::remove_file(&file);
        match output.ok()?.stdout.starts_with(b"RSA key ok") {
            true => Some(Ok(())),
            false => damaged,
        }
    }

    pub(super) async fn check_dovecot(&self) -> Result<(), String> {
        if self.look_up_user().await.is_ok() {
            return Ok(());
        }
        // A reload may still be replacing the auth process.
        wait(Duration::from_secs(1)).await;
        let Err(symptom) = self.look_up_user().await else {
            return Ok(());
        };
        let log = self
            .doveadm(&["log", "errors"])
            .await
            .map(|it| it.stdout)
            .unwrap_or_default();
        let log = self.secrets().redact(&String::from_utf8_lossy(&log));
        Err(format!(
            "cannot look up accounts: {:.STDERR_CHARS_MAX$}",
            database_error(&log).unwrap_or(&symptom)
        ))
    }

    async fn look_up_user(&self) -> Result<(), String> {
        // A new name each time, because Dovecot caches unknown users.
        let user = format!(
            "probe-{}-{}@opensource-agent.invalid",
            std::process::id(),
            UnixTime::now().as_secs()
        );
        for command in [["auth", "lookup", &user], ["user", "-u", &user]] {
            let output = self.doveadm(&command).await?;
            if !matches!(output.status.code(), Some(0 | EX_NOUSER)) {
                let stderr = self
                    .secrets()
                    .redact(&String::from_utf8_lossy(&output.stderr))
                    .replace(&user, "probe");
                return Err(stderr.lines().next().unwrap_or("doveadm failed").to_owned());
            }
        }
        Ok(())
    }

    async fn doveadm(&self, arguments: &[&str]) -> Result<std::process::Output, String> {
        let mut doveadm = self.command("doveadm").map_err(|it| it.0)?;
        let output = timeout(
            LOOKUP_TIMEOUT,
            child::output(doveadm.args(arguments), child::LINES_MAX),
        )
        .await;
        output
            .map_err(|_| "the lookup timed out")?
            .map_err(|error| format!("doveadm: {error}"))
    }

    /// Reads the kernel's table, because a milter would log a connection without a message.
    pub(super) async fn check_listener(&self, socket: &str) -> Option<Result<(), String>> {
        for _ in 0..POLLS_MAX {
            let table = fs::read(self.path("/proc/net/unix")).ok()?;
            if self.path(socket).exists()
                && String::from_utf8_lossy(&table)
                    .lines()
                    .any(|it| it.ends_with(socket))
            {
                return Some(Ok(()));
            }
            wait(POLL_INTERVAL).await;
        }
        Some(Err(format!(
            "nothing listens on {socket}, so submitted mail is deferred; see the unit's journal"
        )))
    }
}

/// The database's latest error in Dovecot's log, without the time and the user.
fn database_error(log: &str) -> Option<&str> {
    let mut lines = log
        .lines()
        .rev()
        .filter(|it| !it.contains("Not connected to database"));
    let cause = lines.find_map(|line| {
        ["Connect failed", "query failed"]
            .iter()
            .find_map(|it| line.get(line.find(it)?..))
    })?;
    cause
        .split(" - waiting for")
        .next()?
        .split(" (state: ")
        .next()
}
