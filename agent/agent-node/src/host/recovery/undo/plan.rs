//! Collects the facts for [`resolve`], and turns its result into a plan.

use agent_core::pbx::resolution::{Before, NewData, Resolution, Reversal, Situation, resolve};

use super::Undo;
use crate::host::k3s;
use crate::host::k3s::datastore::{Condition, condition};
use crate::host::k3s::log::{RECENT, log_since};
use crate::host::k3s::supervisor::Supervisor;
use crate::host::recovery::checkpoint::{Checkpoint, UndoPlan};
use crate::host::support::now;
use crate::host::task::{LogSink, TaskError, file_error};

/// The lines of k3s's log that go into the log of the failed operation.
const LOG_LINES: usize = 30;

/// The response of the cluster that the server has left. The default means that none of its servers
/// responded.
#[derive(Default)]
struct PreviousCluster {
    /// The URL of a server that accepts the previous token.
    server: Option<String>,
    /// Whether the cluster has an etcd member of this node, if that is known.
    is_member: Option<bool>,
}

impl Undo<'_> {
    /// Changes no datastore, but removes the new etcd member if the decision depends on that.
    pub(super) async fn plan_undo(
        &self,
        checkpoint: &Checkpoint,
        log: LogSink<'_>,
    ) -> Result<UndoPlan, TaskError> {
        let datastore = self.datastore;
        datastore.stop_resets(self.units).await?;
        let is_replaced = checkpoint.data != datastore.id();
        if is_replaced {
            let since = now().checked_sub(RECENT)?;
            let lines = log_since(self.root, since).await.unwrap_or_default();
            let first = lines.lines().count().saturating_sub(LOG_LINES);
            lines.lines().skip(first).for_each(&mut *log);
        }

        let mut situation = self.situation(checkpoint).await?;
        let mut remarks = Vec::new();
        let mut has_left = false;
        if resolve(situation) == Resolution::Leave {
            let obstacle = self.removal.leave_cluster(&checkpoint.members, log).await?;
            has_left = obstacle.is_none();
            situation.new_data = if has_left {
                NewData::Unusable
            } else {
                NewData::UnremovableMember
            };
            remarks.extend(obstacle);
        }

        let PreviousCluster { server, is_member } = if checkpoint.left_etcd {
            self.find_previous_cluster(checkpoint).await?
        } else {
            PreviousCluster::default()
        };
        situation.lost_membership &= is_replaced || is_member != Some(true);

        let resolution = resolve(situation);
        let mut plan = UndoPlan {
            reversal: Reversal::Unchanged,
            is_untouched: false,
            server: None,
            clears_datastore: false,
            remarks,
            resolution: Some(resolution),
            removed_data: has_left.then(|| datastore.id()),
        };
        match resolution {
            Resolution::Revert if is_replaced => {
                plan.reversal = Reversal::Restored;
                plan.remarks.push(format!(
                    "the rejected data is kept as *-rejected-{} in {}",
                    checkpoint.operation,
                    k3s::SERVER
                ));
            }
            Resolution::Revert => {
                plan.is_untouched = self.service.is_k3s_running().await?
                    && self.service.k3s_invocation().await? == checkpoint.invocation;
            }
            Resolution::JoinAgain | Resolution::StayOut => {
                if server.is_none() {
                    let remark = "during the undo, no other server of its cluster responded to its previous token";
                    plan.remarks.push(remark.to_owned());
                }
                plan.reversal = Reversal::JoinsAgain;
                plan.server = server
                    .or(checkpoint.servers.first().cloned())
                    .or(self.k3s.merged().text("server"));
                // If it is unknown whether the member is gone, k3s finds out, and then discards its
                // datastore itself.
                plan.clears_datastore = !is_replaced && is_member == Some(false);
            }
            Resolution::KeepBoth
            | Resolution::KeepVoting
            | Resolution::Commit
            | Resolution::Leave => {
                plan.is_untouched = true;
                let reason = match situation.new_data {
                    NewData::Shared => Some("other servers have joined it"),
                    NewData::Restored => Some("it was failing before too"),
                    _ => None,
                };
                plan.remarks.extend(reason.map(str::to_owned));
            }
        }

        if is_replaced
            && !matches!(resolution, Resolution::Revert | Resolution::JoinAgain)
            && let Ok(Some(previous)) = datastore.locate(checkpoint.data)
        {
            plan.remarks.push(format!(
                "the previous data is kept in {}",
                previous.display()
            ));
        }
        Ok(plan)
    }

    /// The situation of a k3s that does not work.
    pub(super) async fn situation(&self, checkpoint: &Checkpoint) -> Result<Situation, TaskError> {
        let datastore = self.datastore;
        let is_replaced = checkpoint.data != datastore.id();
        let new_data = if !is_replaced {
            NewData::Unusable
        } else if datastore.was_reset_by(&checkpoint.operation) {
            match self.peers.local_members().await.len() {
                0 | 1 => NewData::Restored,
                _ => NewData::Shared,
            }
        } else if checkpoint.join.is_none() && !datastore.was_set_aside_by(&checkpoint.operation) {
            NewData::Unusable
        } else if checkpoint.left_etcd && !checkpoint.changes_cluster {
            NewData::MemberOfOwnCluster
        } else {
            NewData::MemberOfOtherCluster
        };

        // Only the undo of a restore depends on the previous datastore. etcd no longer writes to
        // it.
        let previous = match datastore.locate(checkpoint.data) {
            Ok(Some(directory)) if new_data == NewData::Restored => {
                let read =
                    move || condition(&directory).map_err(|error| file_error(&directory, &error));
                tokio::task::spawn_blocking(read).await??
            }
            _ => Condition::Alone,
        };

        let was_failing = checkpoint
            .was_failing
            .unwrap_or(checkpoint.was_running && !checkpoint.was_ready);
        Ok(Situation {
            works: false,
            before: match (previous, was_failing) {
                _ if checkpoint.fails_as_new_member => Before::FailingAsNewMember,
                (Condition::Unusable, _) | (Condition::Alone, true) => Before::Failing,
                (Condition::HasPeers, true) => Before::FailingWithPeers,
                (_, false) if checkpoint.was_running => Before::Working,
                (_, false) => Before::Stopped,
            },
            new_data,
            lost_membership: checkpoint.left_etcd,
        })
    }

    async fn find_previous_cluster(
        &self,
        checkpoint: &Checkpoint,
    ) -> Result<PreviousCluster, TaskError> {
        let k3s = self.k3s;
        let settings = k3s.config_before(&checkpoint.operation)?.settings();
        let settings = self.service.with_unit(settings).await?;
        let token = k3s.token_with(&settings).unwrap_or_default();
        for url in settings
            .text("server")
            .into_iter()
            .chain(checkpoint.servers.clone())
        {
            if let Ok(server) = Supervisor::remote(&url, &token, "").await
                && server.bootstrap().await.is_ok()
            {
                let member = server.etcd_member(self.name).await;
                return Ok(PreviousCluster {
                    server: Some(url),
                    is_member: member.ok().map(|member| member.is_some()),
                });
            }
        }
        Ok(PreviousCluster::default())
    }
}
