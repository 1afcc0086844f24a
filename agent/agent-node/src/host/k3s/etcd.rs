//! A client for the etcd of a k3s cluster. It works without the Kubernetes API, and for members
//! that have no Node.

mod grpc;

use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use agent_core::pbx::k3s::token_hash;
use agent_drive::files::Root;
use agent_drive::tls::{Trust, client_config, parse_certificates, provider};
use backon::Retryable as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use protocol::id::NodeName;
use reqwest::Url;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::encryption::bootstrap_file;

const AUTHORITY: &str = "/var/lib/rancher/k3s/server/tls/etcd/server-ca";
/// Covers two elections, which k3s's etcd begins after 5 to 10 s.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a request is repeated.
pub(in crate::host) const RETRY_DELAY: Duration =
    Duration::from_millis(if cfg!(test) { 1 } else { 2_000 });
/// A read fails if the leader changes meanwhile.
const READ_RETRIES: usize = 2;

/// `etcdserverpb.Member`. k3s's `/db/info` and etcd's database have it as JSON.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::host) struct Member {
    #[prost(uint64, tag = 1)]
    #[serde(alias = "ID")]
    pub(in crate::host) id: u64,
    /// The node's name and a random suffix. Empty until the member has started.
    #[prost(string, tag = 2)]
    pub(in crate::host) name: String,
    #[prost(string, repeated, tag = 3)]
    #[serde(rename = "peerURLs")]
    pub(in crate::host) peer_urls: Vec<String>,
    #[prost(string, repeated, tag = 4)]
    #[serde(rename = "clientURLs")]
    pub(in crate::host) client_urls: Vec<String>,
    #[prost(bool, tag = 5)]
    #[serde(rename = "isLearner")]
    pub(in crate::host) is_learner: bool,
}

impl Member {
    pub(in crate::host) fn node(&self) -> &str {
        self.name
            .rsplit_once('-')
            .map_or(&self.name, |(node, _)| node)
    }

    pub(in crate::host) fn is_of(&self, node: &NodeName) -> bool {
        self.node() == node.as_str()
    }

    /// The URL of the member's k3s, if that listens on this port.
    pub(in crate::host) fn server_url(&self, port: u16) -> Option<String> {
        let url = Url::parse(self.peer_urls.first()?).ok()?;
        Some(format!("https://{}:{port}", url.host_str()?))
    }
}

#[derive(Message)]
struct MemberList {
    #[prost(message, repeated, tag = 2)]
    members: Vec<Member>,
}

#[derive(Message)]
struct RangeRequest {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(bool, tag = 9)]
    count_only: bool,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = 2)]
    entries: Vec<Entry>,
    #[prost(uint64, tag = 4)]
    count: u64,
}

/// `mvccpb.KeyValue`.
#[derive(Message)]
struct Entry {
    #[prost(bytes, tag = 5)]
    value: Vec<u8>,
}

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(bytes, tag = 2)]
    value: Vec<u8>,
}

#[derive(Message)]
struct StatusResponse {
    #[prost(uint64, tag = 3)]
    database_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum EtcdError {
    #[error("cannot use the CA of etcd: {0}")]
    Authority(String),
    #[error("no address of an etcd member is known")]
    NoAddress,
    #[error("cannot reach etcd at {url}: {cause}")]
    Unreachable { url: String, cause: String },
    #[error("etcd at {0} does not respond, and may have no quorum")]
    Timeout(String),
    #[error("etcd at {url} returned an error: {message}")]
    Rejected { url: String, message: String },
}

type Result<T> = std::result::Result<T, EtcdError>;

fn unusable(cause: impl ToString) -> EtcdError {
    EtcdError::Authority(cause.to_string())
}

/// A member list that a majority has confirmed.
pub(in crate::host) struct Quorum {
    /// The client URL of the member that responded.
    pub(in crate::host) url: String,
    pub(in crate::host) members: Vec<Member>,
}

/// The credentials for one cluster's etcd. No other cluster accepts them, or is trusted.
pub(in crate::host) struct Etcd {
    authority: Vec<CertificateDer<'static>>,
    tls: Arc<ClientConfig>,
}

impl Etcd {
    /// The cluster whose certificates this node has.
    pub(in crate::host) fn of_node(root: &Root) -> Result<Self> {
        let read = |extension| {
            let path = root.path(AUTHORITY).with_extension(extension);
            let named = |error: io::Error| unusable(format!("{}: {error}", path.display()));
            fs::read(&path).map(Zeroizing::new).map_err(named)
        };
        Self::new(&read("crt")?, &read("key")?)
    }

    pub(super) fn of_bootstrap(data: &[u8]) -> Result<Self> {
        // The parser's message could quote a key.
        let read = |name| {
            bootstrap_file(data, name)
                .ok()
                .flatten()
                .ok_or_else(|| unusable(format!("the bootstrap data has no {name}")))
        };
        Self::new(&read("ETCDServerCA")?, &read("ETCDServerCAKey")?)
    }

    /// The CA's own certificate serves as the client's. The bootstrap data has no other, and a
    /// node's may have expired.
    fn new(certificate: &[u8], key: &[u8]) -> Result<Self> {
        let authority = parse_certificates(certificate).map_err(unusable)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| unusable("its key is invalid"))?;
        let own = CertifiedKey::from_der(authority.clone(), key, &provider()).map_err(unusable)?;
        let mut tls = client_config(&Trust::Only(authority.clone())).map_err(unusable)?;
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            authority,
            tls: Arc::new(tls),
        })
    }

    /// True for the same cluster, and for one that was restored from its snapshot.
    pub(in crate::host) fn shares_authority(&self, other: &Self) -> bool {
        self.authority.first() == other.authority.first()
    }

    /// The members as one of them knows them, with or without a quorum.
    pub(in crate::host) async fn members(&self, url: &str) -> Result<Vec<Member>> {
        let list: MemberList = self.call(url, "Cluster/MemberList", ()).await?;
        Ok(list.members)
    }

    /// Reading a key needs a quorum, and brings the member up to date.
    async fn confirmed_members(&self, url: &str) -> Result<Vec<Member>> {
        self.has_key(url, "health".to_owned()).await?;
        self.members(url).await
    }

    /// Queries all candidates at once, and returns the first response that has a quorum behind it.
    pub(in crate::host) async fn quorum(&self, candidates: &[Member]) -> Result<Quorum> {
        let urls: BTreeSet<_> = candidates.iter().flat_map(|it| &it.client_urls).collect();
        let mut queries: FuturesUnordered<_> =
            urls.into_iter().map(|it| self.quorum_at(it)).collect();
        let mut result = Err(EtcdError::NoAddress);
        while result.is_err()
            && let Some(next) = queries.next().await
        {
            result = next;
        }
        result
    }

    async fn quorum_at(&self, url: &str) -> Result<Quorum> {
        let attempts = (|| self.confirmed_members(url))
            .retry(repeat_n(RETRY_DELAY, READ_RETRIES))
            .when(|error| matches!(error, EtcdError::Rejected { .. }));
        let members = with_timeout(url, attempts).await??;
        Ok(Quorum {
            url: url.to_owned(),
            members,
        })
    }

    /// Requests a member's removal from the other voters. etcd rejects one that would cost its
    /// quorum.
    pub(in crate::host) async fn remove(&self, member: &Member, members: &[Member]) -> Result<()> {
        let mut voters = members.to_vec();
        voters.retain(|it| it.id != member.id && !it.is_learner);
        let Quorum { url, .. } = self.quorum(&voters).await?;
        // A leader stops when it is removed, possibly before the others know of that. Any other
        // member rejects this request.
        let successor = voters.iter().find(|it| it.client_urls.contains(&url));
        if let Some((own, successor)) = member.client_urls.first().zip(successor) {
            let _: Result<()> = self.call(own, "Maintenance/MoveLeader", successor.id).await;
        }
        self.call(&url, "Cluster/MemberRemove", member.id).await
    }

    /// Makes a write that changes no data. etcd records that a removal is committed only with the
    /// next write. A member that crashes before then needs the removed member's vote again, so the
    /// last one of two never regains its quorum.
    pub(in crate::host) async fn persist_removals(&self, url: &str) -> Result<()> {
        self.delete(url, "/pbx-agent/no-such-key").await
    }

    /// Whether the cluster's bootstrap data is encrypted with this server token.
    pub(in crate::host) async fn accepts_token(&self, url: &str, token: &str) -> Result<bool> {
        self.has_key(url, format!("/bootstrap/{}", token_hash(token)))
            .await
    }

    async fn has_key(&self, url: &str, key: String) -> Result<bool> {
        let request = RangeRequest {
            key,
            count_only: true,
        };
        let response: RangeResponse = self.call(url, "KV/Range", request).await?;
        Ok(response.count > 0)
    }

    pub(in crate::host) async fn get(&self, url: &str, key: &str) -> Result<Option<Vec<u8>>> {
        let request = RangeRequest {
            key: key.to_owned(),
            count_only: false,
        };
        let mut response: RangeResponse = self.call(url, "KV/Range", request).await?;
        Ok(response.entries.pop().map(|entry| entry.value))
    }

    pub(in crate::host) async fn put(&self, url: &str, key: &str, value: Vec<u8>) -> Result<()> {
        let key = key.to_owned();
        self.call(url, "KV/Put", PutRequest { key, value }).await
    }

    pub(in crate::host) async fn delete(&self, url: &str, key: &str) -> Result<()> {
        self.call(url, "KV/DeleteRange", key.to_owned()).await
    }

    pub(in crate::host) async fn database_bytes(&self, url: &str) -> Result<u64> {
        let status: StatusResponse = self.call(url, "Maintenance/Status", ()).await?;
        Ok(status.database_bytes)
    }

    /// prost encodes a plain value as a message with that value in field 1.
    async fn call<R: Message + Default>(
        &self,
        url: &str,
        method: &str,
        request: impl Message,
    ) -> Result<R> {
        let unreachable = |cause: String| EtcdError::Unreachable {
            url: url.to_owned(),
            cause,
        };
        let target = format!("{url}/etcdserverpb.{method}");
        let call = Box::pin(grpc::call(&self.tls, &target, request.encode_to_vec()));
        let response = with_timeout(url, call)
            .await?
            .map_err(|it| unreachable(it.to_string()))?;
        let response = response.map_err(|status| EtcdError::Rejected {
            url: url.to_owned(),
            message: status.message,
        })?;
        R::decode(&response[..]).map_err(|it| unreachable(it.to_string()))
    }
}

async fn with_timeout<T>(url: &str, request: impl Future<Output = T>) -> Result<T> {
    let response = tokio::time::timeout(TIMEOUT, request).await;
    response.map_err(|_| EtcdError::Timeout(url.to_owned()))
}
