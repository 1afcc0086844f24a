//! Reads the settings that a joining server must share with its cluster.
//!
//! k3s refuses to join if a critical setting differs, and the agent sets two of them. Clusters
//! enrolled by version 0.1.0 have `secrets-encryption` off, and `disable: servicelb` follows the
//! ingress mode only after a restart. As in k3s, the server is authenticated by the CA hash in a
//! full token, or trusted on first use with a short token.

use std::time::Duration;

use agent_drive::tls::{Trust, client_config, provider};
use agent_drive::unmeasured::client_builder;
use protocol::hash::Sha256Hex;
use rustls::crypto::CryptoProvider;
use serde::Deserialize;

use super::download::{get, require_ok};
use super::{TaskError, task_error};

const CA_BYTES_MAX: usize = 64 * 1024;

#[derive(Deserialize)]
pub(super) struct CriticalSettings {
    #[serde(default, rename = "EncryptSecrets")]
    pub(super) encrypts_secrets: bool,
    #[serde(default, rename = "DisableServiceLB")]
    pub(super) disables_servicelb: bool,
}

/// The settings that the k3s at `server` runs with.
pub(super) async fn critical_settings(
    server: &str,
    token: &str,
    agent_token: &str,
) -> Result<CriticalSettings, TaskError> {
    let server = server.trim_end_matches('/');
    // The unverified client below uses the process's provider. An error means that one is installed already.
    let _ = CryptoProvider::clone(&provider()).install_default();
    let builder = || {
        client_builder()
            .https_only(true)
            .timeout(Duration::from_secs(20))
    };
    let unverified = builder().tls_danger_accept_invalid_certs(true).build()?;
    let bundle = get(&unverified, &format!("{server}/cacerts"), CA_BYTES_MAX).await?;
    let trust = pinned(&bundle, split(token).0.or(split(agent_token).0))?;

    let client = builder()
        .tls_backend_preconfigured(client_config(&trust)?)
        .build()?;
    let url = format!("{server}/v1-k3s/config");
    let request = |token| {
        client
            .get(&url)
            .basic_auth("node", Some(split(token).1))
            .send()
    };
    let mut response = request(agent_token).await?;
    // A cluster without an agent token accepts the server token in its place.
    if matches!(response.status().as_u16(), 401 | 403) {
        response = request(token).await?;
    }
    Ok(require_ok(response, &url).await?.json().await?)
}

/// The CA hash and the password of `K10<hash>::<user>:<password>`, or of a bare password.
fn split(token: &str) -> (Option<&str>, &str) {
    match token.strip_prefix("K10").and_then(|it| it.split_once("::")) {
        Some((hash, login)) => (
            Some(hash).filter(|it| !it.is_empty()),
            login.split_once(':').map_or(login, |it| it.1),
        ),
        None => (None, token),
    }
}

/// k3s hashes the whole file if it holds one certificate, and otherwise the root certificate.
fn pinned(bundle: &[u8], hash: Option<&str>) -> Result<Trust, TaskError> {
    let matches = |bytes: &[u8]| hash.is_none_or(|hash| Sha256Hex::of(bytes).to_string() == hash);
    let mut trust = Trust::only_pem(bundle)?;
    if let Trust::Only(roots) = &mut trust
        && !matches(bundle)
    {
        roots.retain(|root| matches(root));
        if roots.is_empty() {
            return Err(task_error(
                "the server's CA does not match the hash in the k3s token",
            ));
        }
    }
    Ok(trust)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_token_pins_ca() {
        assert_eq!(split("K10ab::server:pass:word"), (Some("ab"), "pass:word"));
        let bundle = b"-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
        for (hashed, is_trusted) in [
            (&bundle[..], true),
            (&[1, 2, 3], true),
            (b"another CA", false),
        ] {
            assert_eq!(
                pinned(bundle, Some(&Sha256Hex::of(hashed).to_string())).is_ok(),
                is_trusted
            );
        }
    }
}
