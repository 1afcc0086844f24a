//! Removes this server's etcd member. A voter keeps its data until etcd has confirmed that (OP-14).
//!
//! k3s promotes a joining server before its API server starts, and a cluster of two needs both
//! votes to remove one. So a k3s that keeps exiting is started once more, with nothing but etcd.

use std::time::Duration;

use agent_drive::crash_point;
use agent_drive::files::Root;
use tokio::time::sleep;

use super::peers::Peers;
use crate::host::k3s::datastore::Datastore;
use crate::host::k3s::etcd::{Etcd, Member, RETRY_DELAY};
use crate::host::k3s::service::Service;
use crate::host::k3s::{self, K3sFiles};
use crate::host::support::now;
use crate::host::task::{LogSink, TaskError, task_error};

/// The other server may be restarting after the loss of its quorum, and etcd removes no member in
/// the first seconds of one.
const ATTEMPTS: u32 = 60;
const TIME_MAX: Duration = Duration::from_secs(150);

pub(in crate::host) struct MemberRemoval<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
    pub(in crate::host) peers: Peers<'a>,
}

impl MemberRemoval<'_> {
    /// Removes the member that a failed rejoin may have added, and leaves k3s stopped and disabled:
    /// any start would join again. If etcd does not confirm the removal, returns the cause and
    /// leaves k3s running with only etcd.
    pub(super) async fn leave_cluster(
        &self,
        known: &[Member],
        log: LogSink<'_>,
    ) -> Result<Option<String>, TaskError> {
        let units = self.service.units;
        let datastore = self.datastore;
        let known = &[known, &self.peers.local_members().await].concat();
        units.disable(k3s::UNIT).await?;
        // While k3s runs, this spares the others an outage. It can join again until it has stopped,
        // so only the next result counts.
        let _ = self.remove_new_member(known).await;
        self.service.stop_k3s().await?;
        let Err(TaskError(cause)) = self.remove_new_member(known).await else {
            return Ok(None);
        };
        if !datastore.may_vote() {
            log(&format!(
                "this server has no vote in etcd; cannot check for a learner: {cause}"
            ));
            return Ok(None);
        }
        log(&format!(
            "{cause}; starting k3s with only etcd, to remove its member"
        ));
        self.start_etcd_alone(log).await?;
        let since = now();
        match repeat(|| self.remove_new_member(known)).await {
            Err(TaskError(cause)) if datastore.may_vote() => {
                units.enable(k3s::UNIT).await?;
                Ok(Some(match self.service.k3s_log.exit_reason(since).await {
                    Some(reason) => format!(
                        "{cause}; k3s exits even with only etcd, so correct this first: {reason}"
                    ),
                    None => cause,
                }))
            }
            _ => self.service.stop_k3s().await.map(|()| None),
        }
    }

    async fn start_etcd_alone(&self, log: LogSink<'_>) -> Result<(), TaskError> {
        self.k3s.set_etcd_only(true)?;
        self.datastore.discard_passwords()?;
        self.service.request_start(log).await
    }

    /// One attempt to remove the member of the current datastore.
    pub(super) async fn remove_new_member(&self, known: &[Member]) -> Result<(), TaskError> {
        let own = self.datastore.own_member();
        let known = [known, &self.peers.local_members().await].concat();
        remove(&Etcd::of_node(self.root)?, &own, &known).await
    }
}

/// Removes the member that the server has before a rejoin.
pub(super) async fn remove_old_member(
    etcd: &Etcd,
    own: &Member,
    known: &[Member],
) -> Result<(), TaskError> {
    let Err(TaskError(cause)) = repeat(|| remove(etcd, own, known)).await else {
        return Ok(());
    };
    Err(TaskError(format!(
        "cannot remove the etcd member {}: {cause}; start k3s on the cluster's other servers, \
         or send node.forget for those that are gone",
        own.name
    )))
}

/// Succeeds only if a quorum of the others no longer lists the member, even after a crash.
async fn remove(etcd: &Etcd, own: &Member, known: &[Member]) -> Result<(), TaskError> {
    let is_own = |member: &Member| match member.name.as_str() {
        "" => member
            .peer_urls
            .iter()
            .any(|url| own.peer_urls.contains(url)),
        name => name == own.name,
    };
    let mut others = known.to_vec();
    others.retain(|it| !is_own(it));
    let mut quorum = etcd.quorum(&others).await?;
    if let Some(member) = quorum.members.iter().find(|it| is_own(it)) {
        // The list decides, because the request can fail although etcd acts on it.
        let requested = etcd.remove(member, &quorum.members).await;
        crash_point!("etcd.member_removed");
        quorum = etcd.quorum(&others).await?;
        if quorum.members.iter().any(is_own) {
            requested?;
            return Err(task_error("etcd still lists the member"));
        }
    }
    Ok(etcd.persist_removals(&quorum.url).await?)
}

async fn repeat<F>(attempt: impl Fn() -> F) -> Result<(), TaskError>
where
    F: Future<Output = Result<(), TaskError>>,
{
    let mut result = Err(task_error("etcd does not respond"));
    let attempts = async {
        for _ in 0..ATTEMPTS {
            result = attempt().await;
            if result.is_ok() {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let _ = tokio::time::timeout(TIME_MAX, attempts).await;
    result
}
