//! A simulated Kubernetes API and its state: Nodes with their heartbeats and pods, Secrets,
//! add-ons, the leader's Lease, ServiceAccounts with their tokens, and the snapshot bucket. A
//! restore resets the data to a snapshot.
//!
//! The API is up while k3s runs on at least one server, etcd has a quorum and the API is not
//! paused.
//!
//! The simulated etcd has members and a quorum, with two simplifications. A server that is only
//! stopped keeps its vote, so a rejoin always restarts k3s to verify it. All servers of a cluster
//! share one copy of its objects, so only the servers that `others_stopped` keeps down until a
//! restore is verified count as its replaced cluster.

pub(crate) mod etcd;
mod restore_cleanup;
pub(crate) mod stopped;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent_core::limits::RESTART_TURN_MS;
use agent_core::pbx::lease::{Holder, Lease, ResourceVersion, Servers};
use agent_core::pbx::task::{Account, AccountName, Uid};
use agent_core::time::Monotonic;
use litemap::LiteMap;
use protocol::hash::Sha256Hex;
use protocol::id::{NodeName, SnapshotName};
use protocol::pbx::operation::Role;
use protocol::time::Timestamp;

use crate::addons::{Addons, AddonsApi, Obstacles};

/// A cluster's API and its snapshot bucket.
#[derive(Debug, Clone, Default)]
pub struct SimCluster {
    data: Data,
    /// Injected add-on failures.
    pub obstacles: Obstacles,
    serving: BTreeSet<NodeName>,
    pub(crate) etcd: etcd::Etcd,
    pub(crate) stopped: stopped::StoppedServers,
    up_since: Option<Monotonic>,
    /// The API does not respond until this time, even if a server is up.
    paused_until: Option<Monotonic>,
    bucket: Bucket,
    /// Issued tokens. Their validity depends on the ServiceAccounts in `data` (OP-7).
    tokens: Vec<Token>,
    restart_lease: Option<Box<RestartLease>>,
    restore_cleanup: Option<Box<restore_cleanup::RestoreCleanup>>,
    uids: u64,
}

/// The Lease that lets one server at a time restart its k3s.
#[derive(Debug, Clone)]
struct RestartLease {
    holder: NodeName,
    expires_at: Monotonic,
}

/// The contents of etcd. A snapshot is a copy of it, and its size and hash are computed from the
/// `Debug` output.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Data {
    nodes: LiteMap<NodeName, Node>,
    /// The hash of each Secret's content, by `namespace/name`.
    secrets: LiteMap<String, Sha256Hex>,
    accounts: BTreeMap<AccountName, ServiceAccount>,
    /// The pods of each node, created on first access.
    pods: BTreeMap<NodeName, Vec<Pod>>,
    addons: Addons,
    /// The Lease `pbx-system/pbx-agent-leader`.
    lease: Option<Arc<Lease>>,
    /// The Lease's latest resource version.
    version: u64,
}

/// A Node object.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    uid: u64,
    /// The time of the kubelet's last heartbeat.
    seen: Monotonic,
    cordoned: bool,
}

/// A ServiceAccount for issued access. Recreating it under the same name gives it a new UID.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ServiceAccount {
    uid: u64,
    asked_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Pod {
    name: String,
    /// Whether a disruption budget prevents eviction.
    guarded: bool,
}

/// A ServiceAccount token. Deleting the account invalidates it.
#[derive(Debug, Clone)]
struct Token {
    hash: Sha256Hex,
    account: AccountName,
    uid: u64,
    ends_at: Monotonic,
}

/// An S3 bucket that any access key can read.
#[derive(Debug, Clone, Default)]
struct Bucket {
    objects: BTreeMap<SnapshotName, Data>,
}

/// The API is not responding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the Kubernetes API is not responding")]
pub struct ApiDown;

impl SimCluster {
    /// Whether the API responds (FAIL-2).
    pub fn is_up(&self) -> bool {
        !self.serving.is_empty() && self.paused_until.is_none() && self.etcd.has_quorum()
    }

    /// Stops the API from responding until `until`, as a slow datastore or a network partition
    /// would.
    pub fn pause(&mut self, until: Monotonic) {
        self.paused_until = self.paused_until.max(Some(until));
    }

    /// Ends a pause that has expired.
    pub fn advance(&mut self, now: Monotonic) {
        self.paused_until = self.paused_until.filter(|until| *until > now);
    }

    /// Marks a server's k3s as serving the API, and records a kubelet heartbeat.
    pub fn serve(&mut self, node: &NodeName, now: Monotonic) {
        if self.serving.is_empty() {
            self.up_since = Some(now);
        }
        if !self.serving.contains(node) {
            self.serving.insert(node.clone());
            self.restart_lease.take_if(|lease| lease.holder == *node);
        }
        self.record_heartbeat(node, now);
    }

    /// Takes the restart Lease, unless another server holds it or is down. The Lease is released
    /// when the server is back.
    pub(crate) fn take_restart_turn(&mut self, node: &NodeName, now: Monotonic) -> bool {
        let has_other_holder = self
            .restart_lease
            .as_deref()
            .is_some_and(|lease| lease.holder != *node && now < lease.expires_at);
        let is_down = |other: &NodeName| other != node && !self.serving.contains(other);
        if has_other_holder || self.nodes().any(is_down) {
            return false;
        }
        self.restart_lease = Some(Box::new(RestartLease {
            holder: node.clone(),
            expires_at: now.plus_ms(RESTART_TURN_MS),
        }));
        true
    }

    /// Stops k3s on the servers other than `own`, as the operator does before a restore.
    pub(crate) fn stop_others(&mut self, own: &NodeName, rule: &str) {
        let others: Vec<_> = self
            .etcd
            .members()
            .filter(|node| *node != own)
            .cloned()
            .collect();
        for node in others {
            self.withdraw(&node);
            self.stopped.add(node, rule);
        }
    }

    /// Marks a server's k3s as stopped.
    pub fn withdraw(&mut self, node: &NodeName) {
        self.serving.remove(node);
        if self.serving.is_empty() {
            self.up_since = None;
        }
    }

    /// Records a kubelet heartbeat. Recreates the Node if it was deleted.
    pub fn report(&mut self, node: &NodeName, now: Monotonic) -> Result<(), ApiDown> {
        self.api()?;
        self.record_heartbeat(node, now);
        Ok(())
    }

    fn record_heartbeat(&mut self, node: &NodeName, now: Monotonic) {
        match self.data.nodes.get_mut(node) {
            Some(node) => node.seen = now,
            None => {
                let uid = self.next_uid();
                let fresh = Node {
                    uid,
                    seen: now,
                    cordoned: false,
                };
                self.data.nodes.insert(node.clone(), fresh);
            }
        }
    }

    fn next_uid(&mut self) -> u64 {
        self.uids += 1;
        self.uids
    }

    /// Writes a Secret and returns whether its content changed.
    pub fn write_secret(&mut self, name: &str, content: Sha256Hex) -> Result<bool, ApiDown> {
        Ok(self.api()?.secrets.insert(name.to_owned(), content) != Some(content))
    }

    /// The hash of a Secret's content.
    pub fn secret(&self, name: &str) -> Option<Sha256Hex> {
        self.data.secrets.get(name).copied()
    }

    /// Deletes the Nodes, other than `own`, that have sent no heartbeat since the API came up
    /// (OP-4).
    pub(crate) fn forget_stale(&mut self, own: &NodeName) -> Result<Vec<NodeName>, ApiDown> {
        let up_since = self.up_since.ok_or(ApiDown)?;
        let stale: Vec<_> = self
            .data
            .nodes
            .iter()
            .filter(|(name, node)| *name != own && node.seen < up_since)
            .map(|(name, _)| name.clone())
            .collect();
        for node in &stale {
            self.data.nodes.remove(node);
            self.etcd.remove(node);
        }
        Ok(stale)
    }

    /// The Nodes that the API lists.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.data.nodes.keys()
    }

    /// Takes an etcd snapshot.
    pub fn snapshot(&self) -> Result<Data, ApiDown> {
        self.read_data().cloned()
    }

    /// Replaces the data, as a cluster reset does.
    ///
    /// # Errors
    /// The name of a server that is still serving. All must be stopped first.
    pub fn reset_to(&mut self, data: Data) -> Result<(), NodeName> {
        match self.serving.first() {
            Some(serving) => Err(serving.clone()),
            None => {
                self.data = data;
                Ok(())
            }
        }
    }

    /// The data as it is on the servers' disks.
    pub(crate) fn stored_data(&mut self) -> &mut Data {
        &mut self.data
    }

    pub fn addons(&mut self) -> Result<AddonsApi<'_>, ApiDown> {
        self.read_data()?;
        Ok(AddonsApi {
            addons: &mut self.data.addons,
            obstacles: &self.obstacles,
            uids: &mut self.uids,
        })
    }

    /// The leader's Lease, and whether the cluster has servers other than `own`.
    pub fn lease(&self, own: &NodeName) -> Result<(Option<Arc<Lease>>, Servers), ApiDown> {
        let data = self.read_data()?;
        Ok((data.lease.clone(), data.servers(own)))
    }

    /// Writes the leader's Lease if its version equals `expected_version`, where `None` means that
    /// it must not exist. Returns `None` on a conflict, and otherwise the same as
    /// [`SimCluster::lease`].
    pub fn write_lease(
        &mut self,
        own: &NodeName,
        holder: &Holder,
        renewed_at: Timestamp,
        expected_version: Option<&ResourceVersion>,
    ) -> Result<Option<(Arc<Lease>, Servers)>, ApiDown> {
        let data = self.api()?;
        if data.lease.as_ref().map(|lease| &lease.version) != expected_version {
            return Ok(None);
        }
        data.version += 1;
        let renewed = data.lease.as_deref().filter(|lease| holder.holds(lease));
        let lease = Arc::new(Lease {
            // Renewals come every few seconds, and cloning the name is cheaper than formatting it.
            holder: renewed.map_or_else(|| holder.to_string().into(), |lease| lease.holder.clone()),
            renewed_at,
            version: ResourceVersion(data.version.to_string().into()),
        });
        data.lease = Some(Arc::clone(&lease));
        Ok(Some((lease, data.servers(own))))
    }

    fn api(&mut self) -> Result<&mut Data, ApiDown> {
        if self.is_up() {
            Ok(&mut self.data)
        } else {
            Err(ApiDown)
        }
    }

    fn read_data(&self) -> Result<&Data, ApiDown> {
        if self.is_up() {
            Ok(&self.data)
        } else {
            Err(ApiDown)
        }
    }
}

/// Access (OP-7, OP-8).
impl SimCluster {
    /// Creates a ServiceAccount unless it exists.
    pub fn ensure_account(&mut self, account: &Account) -> Result<(), ApiDown> {
        let uid = self.next_uid();
        let fresh = ServiceAccount {
            uid,
            asked_at: account.asked_at,
        };
        let accounts = &mut self.api()?.accounts;
        accounts.entry(account.name.clone()).or_insert(fresh);
        Ok(())
    }

    /// Registers a token that the caller generated. Returns `false` if the account does not exist.
    pub(crate) fn issue_token(
        &mut self,
        account: &AccountName,
        token: Sha256Hex,
        now: Monotonic,
        ends_at: Monotonic,
    ) -> Result<bool, ApiDown> {
        let Some(uid) = self.read_data()?.accounts.get(account).map(|it| it.uid) else {
            return Ok(false);
        };
        self.tokens.retain(|token| now < token.ends_at);
        self.tokens.push(Token {
            hash: token,
            account: account.clone(),
            uid,
            ends_at,
        });
        Ok(true)
    }

    /// The role that a token grants, if it is valid at `now`.
    pub fn role_of(&self, token: &Sha256Hex, now: Monotonic) -> Option<Role> {
        let token = self.tokens.iter().find(|issued| issued.hash == *token)?;
        let account = self.read_data().ok()?.accounts.get(&token.account)?;
        (account.uid == token.uid && now < token.ends_at).then_some(token.account.role)
    }

    /// The number of tokens that are valid at `now`.
    pub fn valid_token_count(&self, now: Monotonic) -> usize {
        let is_valid = |token: &&Token| self.role_of(&token.hash, now).is_some();
        self.tokens.iter().filter(is_valid).count()
    }

    /// The ServiceAccounts for issued access.
    pub fn accounts(&self) -> Result<Vec<Account>, ApiDown> {
        let accounts = self.read_data()?.accounts.iter();
        let account = |(name, account): (&AccountName, &ServiceAccount)| Account {
            name: name.clone(),
            asked_at: account.asked_at,
        };
        Ok(accounts.map(account).collect())
    }

    /// Deletes a ServiceAccount if it exists.
    pub(crate) fn delete_account(&mut self, name: &AccountName) -> Result<(), ApiDown> {
        self.api()?.accounts.remove(name);
        Ok(())
    }
}

/// Nodes and their pods (OP-12).
impl SimCluster {
    /// Marks a node as unschedulable and returns its pods. Returns `None` if there is no such Node.
    pub fn cordon(&mut self, node: &NodeName) -> Result<Option<Vec<String>>, ApiDown> {
        let Some(entry) = self.api()?.nodes.get_mut(node) else {
            return Ok(None);
        };
        entry.cordoned = true;
        Ok(Some(self.pods(node)))
    }

    /// Undoes [`SimCluster::cordon`]. Returns false if there is no such Node.
    pub(crate) fn uncordon(&mut self, node: &NodeName) -> Result<bool, ApiDown> {
        let Some(entry) = self.api()?.nodes.get_mut(node) else {
            return Ok(false);
        };
        entry.cordoned = false;
        Ok(true)
    }

    /// Puts a pod under a disruption budget that allows no eviction.
    #[cfg(test)]
    pub(crate) fn guard_pod(&mut self, node: &NodeName, name: &str) {
        for pod in self.data.pods_of(node) {
            pod.guarded |= pod.name == name;
        }
    }

    pub fn is_cordoned(&self, node: &NodeName) -> bool {
        self.data.nodes.get(node).is_some_and(|node| node.cordoned)
    }

    pub fn pods(&mut self, node: &NodeName) -> Vec<String> {
        self.data
            .pods_of(node)
            .iter()
            .map(|pod| pod.name.clone())
            .collect()
    }

    /// The pods of a node that cannot be evicted. None if there is no such Node.
    pub(crate) fn guarded_pods(&mut self, node: &NodeName) -> Result<Option<Vec<String>>, ApiDown> {
        let data = self.api()?;
        if !data.nodes.contains_key(node) {
            return Ok(None);
        }
        let guarded = data.pods_of(node).iter().filter(|pod| pod.guarded);
        Ok(Some(guarded.map(|pod| pod.name.clone()).collect()))
    }

    /// The next pod on a node that may be evicted.
    pub(crate) fn next_to_evict(&mut self, node: &NodeName) -> Result<Option<String>, ApiDown> {
        Ok(self
            .api()?
            .pods_of(node)
            .iter()
            .find(|pod| !pod.guarded)
            .map(|pod| pod.name.clone()))
    }

    /// Evicts a pod. It restarts on another schedulable node, if there is one.
    pub fn evict(&mut self, node: &NodeName, pod: &str) -> Result<(), ApiDown> {
        let data = self.api()?;
        let evicted: Vec<Pod> = match data.pods.get_mut(node) {
            Some(pods) => pods.extract_if(.., |entry| entry.name == pod).collect(),
            None => Vec::new(),
        };
        let other = data
            .nodes
            .iter()
            .find(|(name, entry)| *name != node && !entry.cordoned);
        if let Some(other) = other.map(|(name, _)| name.clone()) {
            let target_pods = data.pods_of(&other);
            target_pods.extend(evicted);
        }
        Ok(())
    }

    /// The UID of a Node that has sent no heartbeat after `since`. Returns `None` if there is no
    /// such Node.
    ///
    /// # Errors
    /// If the API is down or the node still sends heartbeats.
    pub(crate) fn silent_node_uid(
        &self,
        node: &NodeName,
        since: Monotonic,
    ) -> Result<Option<Uid>, String> {
        let data = self.read_data().map_err(|error| error.to_string())?;
        match data.nodes.get(node) {
            None => Ok(None),
            Some(entry) if self.serving.contains(node) || entry.seen > since => {
                Err(format!("{node} still reports"))
            }
            Some(entry) => Ok(Some(Uid(entry.uid.to_string()))),
        }
    }

    /// Deletes a Node if its UID matches. A missing Node is not an error.
    ///
    /// # Errors
    /// If the API is down or the Node has another UID.
    pub fn delete_node(&mut self, node: &NodeName, uid: &Uid) -> Result<(), String> {
        let data = self.api().map_err(|error| error.to_string())?;
        match data.nodes.get(node) {
            Some(entry) if entry.uid.to_string() != uid.0 => {
                Err(format!("{node} has registered again as a new Node"))
            }
            Some(_) => {
                data.nodes.remove(node);
                data.pods.remove(node);
                self.etcd.remove(node);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Whether this server serves the API.
    pub fn is_served_by(&self, node: &NodeName) -> bool {
        self.serving.contains(node)
    }

    /// Whether a server other than `node` serves the API.
    pub(crate) fn is_served_by_other(&self, node: &NodeName) -> bool {
        self.serving.iter().any(|serving| serving != node)
    }
}

impl Data {
    /// Whether the cluster has servers other than `own`.
    fn servers(&self, own: &NodeName) -> Servers {
        if self.nodes.keys().eq([own]) {
            Servers::OnlyThis
        } else {
            Servers::Several
        }
    }

    /// The pods of a node. Initially there are three, all evictable.
    fn pods_of(&mut self, node: &NodeName) -> &mut Vec<Pod> {
        self.pods.entry(node.clone()).or_insert_with(|| {
            let pod = |name: &str| Pod {
                name: format!("default/{name}-{node}"),
                guarded: false,
            };
            vec![pod("shop"), pod("queue"), pod("database")]
        })
    }
}

/// The bucket (OP-1, OP-10).
impl SimCluster {
    pub fn upload(&mut self, name: SnapshotName, data: Data) {
        self.bucket.objects.insert(name, data);
    }

    pub fn in_bucket(&self, name: &SnapshotName) -> Option<&Data> {
        self.bucket.objects.get(name)
    }

    /// The number of objects in the bucket.
    pub fn list_bucket(&self) -> u64 {
        self.bucket.objects.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> NodeName {
        name.parse().unwrap()
    }

    fn at(seconds: u64) -> Monotonic {
        Monotonic::from_ms(seconds * 1000)
    }

    #[test]
    fn api_is_up_while_one_server_serves() {
        let mut cluster = SimCluster::default();
        let content = Sha256Hex::of(b"token");
        assert_eq!(
            cluster.write_secret("kube-system/hcloud", content),
            Err(ApiDown)
        );
        cluster.serve(&node("a"), at(1));
        cluster.serve(&node("b"), at(2));
        cluster.withdraw(&node("a"));
        assert_eq!(
            cluster.write_secret("kube-system/hcloud", content),
            Ok(true)
        );
        assert_eq!(
            cluster.write_secret("kube-system/hcloud", content),
            Ok(false)
        );
        cluster.withdraw(&node("b"));
        assert_eq!(cluster.snapshot(), Err(ApiDown));
        assert_eq!(
            cluster.secret("kube-system/hcloud"),
            Some(content),
            "etcd keeps its data"
        );
    }

    // rule OP-4
    #[test]
    fn only_silent_nodes_are_forgotten_after_restore() {
        let mut cluster = SimCluster::default();
        for name in ["a", "b", "c"] {
            cluster.serve(&node(name), at(10));
        }
        let snapshot = cluster.snapshot().unwrap();
        assert_eq!(
            cluster.reset_to(snapshot.clone()),
            Err(node("a")),
            "the server is still serving"
        );
        for name in ["a", "b", "c"] {
            cluster.withdraw(&node(name));
        }
        cluster.reset_to(snapshot).unwrap();
        cluster.serve(&node("a"), at(100));
        cluster.report(&node("b"), at(130)).unwrap();
        assert_eq!(cluster.forget_stale(&node("a")), Ok(vec![node("c")]));
        assert_eq!(
            cluster.nodes().cloned().collect::<Vec<_>>(),
            [node("a"), node("b")]
        );
    }
}
