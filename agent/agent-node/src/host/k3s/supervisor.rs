//! A client for the endpoints that k3s serves beside the Kubernetes API, which joining servers use.
//!
//! As in k3s, another server is authenticated by the CA hash in a full token, or trusted on first
//! use with a short token.

use std::time::Duration;

use agent_drive::error_chain;
use agent_drive::tls::{Trust, client_config, provider};
use agent_drive::unmeasured::client_builder;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use protocol::hash::Sha256Hex;
use protocol::id::NodeName;
use protocol::text::mask_url;
use reqwest::{Client, ClientBuilder, Url};
use rustls::crypto::CryptoProvider;
use serde::Deserialize;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::compatibility::Passwords;
use super::encryption::Keys;
use super::etcd::{Etcd, Member};
use super::files::{K3sFiles, Token};
use crate::host::cluster::{KUBECONFIG, kubeconfig};
use crate::host::download::retry::Failure;
use crate::host::download::{DownloadError, check_status, get_once};

const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
const TIMEOUT: Duration = Duration::from_secs(20);

/// The settings that a server runs with.
#[derive(Deserialize)]
pub(in crate::host) struct ServerSettings {
    #[serde(default, rename = "ServerNodeName")]
    pub(in crate::host) node: String,
    #[serde(flatten)]
    pub(in crate::host) fields: Map<String, Value>,
}

impl ServerSettings {
    pub(in crate::host) fn is_on(&self, field: &str) -> bool {
        self.fields.get(field) == Some(&Value::Bool(true))
    }
}

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum SupervisorError {
    #[error("cannot query k3s: {0}")]
    Unavailable(String),
    #[error("the CA of {0} does not match the hash in the token; check the URL and the token")]
    ForeignCa(String),
    #[error(
        "{0} rejects the token; use the one in its /var/lib/rancher/k3s/server/token, and after a rotation restart k3s there"
    )]
    Rejected(String),
}

impl From<Failure> for SupervisorError {
    fn from(failure: Failure) -> Self {
        unavailable(DownloadError::from(failure))
    }
}

type Result<T> = std::result::Result<T, SupervisorError>;

fn unavailable(error: impl std::error::Error) -> SupervisorError {
    SupervisorError::Unavailable(error_chain(&error))
}

pub(in crate::host) struct Supervisor {
    url: String,
    trust: Trust,
    client: Client,
    token: Zeroizing<String>,
}

impl Supervisor {
    /// Another server. k3s checks its CA against the hashes in both tokens.
    pub(in crate::host) async fn remote(url: &str, token: &str, agent_token: &str) -> Result<Self> {
        let url = url.trim_end_matches('/');
        // The unverified client uses the process's provider. An error means that one is installed
        // already.
        let _ = CryptoProvider::clone(&provider()).install_default();
        let unverified = builder().tls_danger_accept_invalid_certs(true).build();
        let unverified = unverified.map_err(unavailable)?;
        let cacerts = format!("{url}/cacerts");
        let bundle = get_once(&unverified, &cacerts, RESPONSE_BYTES_MAX).await?;
        let mut trust = Trust::only_pem(&bundle).map_err(unavailable)?;
        for hash in [token, agent_token].map(|it| Token::parse(it).ca_hash) {
            if hash.is_some_and(|hash| !pin(&mut trust, &bundle, hash)) {
                return Err(SupervisorError::ForeignCa(mask_url(url)));
            }
        }
        Self::new(url, &trust, token)
    }

    /// This node's k3s, with the address and the CA in its kubeconfig.
    pub(in crate::host) fn local(k3s: &K3sFiles) -> Result<Self> {
        let missing = |part: &str| SupervisorError::Unavailable(format!("cannot find {part}"));
        let kubeconfig = kubeconfig::read(&k3s.root().path(KUBECONFIG)).map_err(unavailable)?;
        let cluster = kubeconfig.clusters.into_iter().find_map(|it| it.cluster);
        let (url, ca) = cluster
            .and_then(|it| it.server.zip(it.certificate_authority_data))
            .ok_or_else(|| missing("the server and its CA in the kubeconfig"))?;
        let trust = Trust::only_pem(&BASE64.decode(ca).map_err(unavailable)?);
        let mut url = Url::parse(&url).map_err(unavailable)?;
        if let Some(port) = k3s.supervisor_port() {
            url.set_port(Some(port))
                .map_err(|()| missing("the server's host in the kubeconfig"))?;
        }
        let token = k3s.token().ok_or_else(|| missing("the server token"))?;
        Self::new(url.as_str(), &trust.map_err(unavailable)?, token.trim())
    }

    fn new(url: &str, trust: &Trust, token: &str) -> Result<Self> {
        let tls = client_config(trust).map_err(unavailable)?;
        let client = builder().tls_backend_preconfigured(tls).build();
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            trust: trust.clone(),
            client: client.map_err(unavailable)?,
            token: Zeroizing::new(token.to_owned()),
        })
    }

    /// A client with a connection of its own, for which a load balancer chooses a server again.
    pub(super) fn reconnect(&self) -> Result<Self> {
        Self::new(&self.url, &self.trust, &self.token)
    }

    /// The settings that the server runs with. `None` if it accepts neither token as an agent's, in
    /// which case a joining k3s does not compare them.
    pub(in crate::host) async fn settings(
        &self,
        agent_token: &str,
    ) -> Result<Option<ServerSettings>> {
        // A cluster without an agent token accepts the server token in its place.
        for token in [agent_token, &self.token] {
            match self.get("/v1-k3s/config", "node", token).await {
                Err(SupervisorError::Rejected(_)) => {}
                body => return serde_json::from_slice(&body?).map_err(unavailable),
            }
        }
        Ok(None)
    }

    /// The encryption keys and the passwords in the cluster's datastore. Only the server token
    /// opens this endpoint. If the token was rotated since the server started, it responds with its
    /// own files.
    pub(in crate::host) async fn bootstrap(&self) -> Result<(Option<Keys>, Passwords)> {
        let data = self.get("/v1-k3s/server-bootstrap", "server", &self.token);
        let data = data.await?;
        // The parser's message could quote a key.
        Keys::of_bootstrap(&data)
            .and_then(|keys| Ok((keys, Passwords::of_bootstrap(&data)?)))
            .map_err(|_| SupervisorError::Unavailable("its bootstrap data is invalid".to_owned()))
    }

    /// The credentials for the etcd of the server's cluster.
    pub(in crate::host) async fn etcd(&self) -> Result<Etcd> {
        let data = self.get("/v1-k3s/server-bootstrap", "server", &self.token);
        Etcd::of_bootstrap(&data.await?).map_err(unavailable)
    }

    /// Fails while etcd has no quorum.
    pub(in crate::host) async fn etcd_members(&self) -> Result<Vec<Member>> {
        #[derive(Deserialize)]
        struct Info {
            members: Vec<Member>,
        }
        let info = self.get("/db/info", "server", &self.token).await?;
        let Info { members } = serde_json::from_slice(&info).map_err(unavailable)?;
        Ok(members)
    }

    /// The name of a node's etcd member.
    pub(in crate::host) async fn etcd_member(&self, node: &NodeName) -> Result<Option<String>> {
        Ok(self
            .etcd_members()
            .await?
            .into_iter()
            .find(|it| it.is_of(node))
            .map(|it| it.name))
    }

    async fn get(&self, path: &str, user: &str, token: &str) -> Result<Zeroizing<Vec<u8>>> {
        let url = format!("{}{path}", self.url);
        let request = self.client.get(&url);
        let request = request.basic_auth(user, Some(Token::parse(token).password));
        let response = request.send().await.map_err(unavailable)?;
        if matches!(response.status().as_u16(), 401 | 403) {
            return Err(SupervisorError::Rejected(mask_url(&self.url)));
        }
        let mut response = check_status(response, &url).await?;
        let mut body = Zeroizing::new(Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                let reason = format!("the response to {path} exceeds {RESPONSE_BYTES_MAX} bytes");
                return Err(SupervisorError::Unavailable(reason));
            }
        }
        Ok(body)
    }
}

fn builder() -> ClientBuilder {
    client_builder().https_only(true).timeout(TIMEOUT)
}

/// Keeps the certificates of `bundle` that a CA hash covers, and returns whether there are any. k3s
/// hashes the whole file if it holds one certificate, and otherwise the root certificate.
fn pin(trust: &mut Trust, bundle: &[u8], hash: &str) -> bool {
    let matches = |bytes: &[u8]| Sha256Hex::of(bytes).to_string() == hash;
    let Trust::Only(roots) = trust else {
        return false;
    };
    roots.retain(|root| matches(bundle) || matches(root));
    !roots.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_token_pins_ca() {
        let token = Token::parse("K10ab::server:pass:word");
        assert_eq!((token.ca_hash, token.password), (Some("ab"), "pass:word"));
        let bundle = b"-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
        for (hashed, is_trusted) in [
            (&bundle[..], true),
            (&[1, 2, 3], true),
            (b"another CA", false),
        ] {
            let mut trust = Trust::only_pem(bundle).unwrap();
            let hash = Sha256Hex::of(hashed).to_string();
            assert_eq!(pin(&mut trust, bundle, &hash), is_trusted);
        }
    }
}
