//! Reads the settings that a joining server must share with its cluster.
//!
//! k3s refuses to join if `secrets-encryption` differs, and clusters enrolled by version 0.1.0 have it off. The server is
//! authenticated as k3s does it: by the CA hash in a full token, or on first use with a short token.

use std::time::Duration;

use agent_drive::tls::{Trust, client_config, provider};
use agent_drive::unmeasured::client_builder;
use protocol::hash::Sha256Hex;
use rustls::crypto::CryptoProvider;
use serde::Deserialize;

use super::download::{get, good};
use super::{Undone, undone};

const CA_BYTES_MAX: usize = 64 * 1024;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServerConfig {
    #[serde(default)]
    encrypt_secrets: bool,
}

/// Whether the cluster at `server` encrypts Secrets.
pub(super) async fn encrypts_secrets(
    server: &str,
    token: &str,
    agent_token: &str,
) -> Result<bool, Undone> {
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
    let password = split(if agent_token.is_empty() {
        token
    } else {
        agent_token
    })
    .1;
    let response = client
        .get(&url)
        .basic_auth("node", Some(password))
        .send()
        .await?;
    Ok(good(response, &url)
        .await?
        .json::<ServerConfig>()
        .await?
        .encrypt_secrets)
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
fn pinned(bundle: &[u8], hash: Option<&str>) -> Result<Trust, Undone> {
    let matches = |bytes: &[u8]| hash.is_none_or(|hash| Sha256Hex::of(bytes).to_string() == hash);
    let mut trust = Trust::only_pem(bundle)?;
    if let Trust::Only(roots) = &mut trust
        && !matches(bundle)
    {
        roots.retain(|root| matches(root));
        if roots.is_empty() {
            return Err(undone(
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
    fn a_full_token_pins_the_ca() {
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
