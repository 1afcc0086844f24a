//! Decides from statuses and pods whether each shard is active, finished or lost.

use results::{Micros, grouped};
use serde_json::Value;

use crate::cluster::items;
use crate::manifest::CONTAINER;
use crate::silence::Heartbeats;
use crate::state::{Phase, State, Status};

/// A shard whose heartbeat stops for this long is lost. Kubernetes takes five minutes to give up on
/// an unreachable node.
const SILENT_SECONDS: u64 = 90;
/// How many of the last lines of a container's log are shown.
const LOG_LINES: usize = 3;
const INDEX: &str = "batch.kubernetes.io/job-completion-index";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Condition {
    /// Its pod has not reported yet, for this reason.
    Pending(String),
    Active,
    /// Its result is stored in this number of ConfigMaps.
    Finished(usize),
    Lost(String),
}

#[derive(Debug, Default)]
pub(crate) struct Monitor {
    heartbeats: Heartbeats,
}

impl Monitor {
    /// The condition of each shard. `pods` must have been read before `state`, or a shard that just
    /// finished would seem lost.
    pub(crate) fn assess(&mut self, second: u64, state: &State, pods: &[Value]) -> Vec<Condition> {
        let known: Vec<_> = (0..state.shards.len())
            .map(|it| self.heartbeats.knows(it))
            .collect();
        self.heartbeats.observe(second, state);
        state
            .shards
            .iter()
            .enumerate()
            .map(|(index, status)| {
                let Some(status) = status else {
                    let index = index.to_string();
                    let has_index =
                        |pod: &&Value| pod["metadata"]["annotations"][INDEX] == index.as_str();
                    return match pods.iter().find(has_index) {
                        None => Condition::Pending("its pod does not exist yet".to_owned()),
                        Some(pod) => termination_reason(pod).map_or_else(
                            || Condition::Pending(pending_reason(pod)),
                            Condition::Lost,
                        ),
                    };
                };
                let pod = pods
                    .iter()
                    .find(|pod| pod["metadata"]["name"] == status.pod);
                match (&status.phase, pod) {
                    (Phase::Finished(parts), _) => Condition::Finished(*parts),
                    (Phase::Failed(reason), _) => Condition::Lost(reason.clone()),
                    // The pod may be newer than the list.
                    (_, None) if !known[index] => Condition::Active,
                    (_, None) => Condition::Lost("its pod was deleted".to_owned()),
                    (_, Some(pod)) => termination_reason(pod)
                        .or_else(|| self.heartbeats.loss(index, SILENT_SECONDS))
                        .map_or(Condition::Active, Condition::Lost),
                }
            })
            .collect()
    }
}

/// The `reason` and `message` of a status. A failed container's message is its log, whose last
/// lines have the cause.
fn explanation(status: &Value) -> Option<String> {
    let last_lines = |text: &str| {
        let lines: Vec<&str> = text.trim().lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join(" | ")
    };
    let parts: Vec<String> = ["reason", "message"]
        .iter()
        .filter_map(|key| status[key].as_str())
        .map(last_lines)
        .collect();
    (!parts.is_empty()).then(|| parts.join(": "))
}

/// The entry for the shard's container in a list of containers or of their statuses.
fn own_container(list: &Value) -> &Value {
    items(list)
        .find(|it| it["name"] == CONTAINER)
        .unwrap_or(&Value::Null)
}

/// Why a shard's container has ended, if it has. Its pod goes on for as long as a sidecar does.
fn termination_reason(pod: &Value) -> Option<String> {
    let status = &pod["status"];
    let container = &own_container(&status["containerStatuses"])["state"]["terminated"];
    let code = container["exitCode"]
        .as_i64()
        .map(|it| format!(" with exit code {it}"))
        .unwrap_or_default();
    let reason = explanation(status)
        .or_else(|| explanation(container))
        .map(|it| format!(" ({it})"))
        .unwrap_or_default();
    let limit = own_container(&pod["spec"]["containers"])["resources"]["limits"]["memory"]
        .as_str()
        .filter(|_| container["reason"] == "OOMKilled")
        .map(|it| format!("; its memory limit is {it}, so raise --memory-limit"))
        .unwrap_or_default();
    let has_ended =
        container.is_object() || matches!(status["phase"].as_str(), Some("Failed" | "Succeeded"));
    has_ended.then(|| format!("its pod ended{code}{reason}{limit}"))
}

/// Why a pod is not running yet.
fn pending_reason(pod: &Value) -> String {
    let status = &pod["status"];
    let conditions = items(&status["conditions"]);
    let mut unscheduled =
        conditions.filter(|it| it["type"] == "PodScheduled" && it["status"] == "False");
    let own = &own_container(&status["containerStatuses"])["state"]["waiting"];
    // The shard's container waits for the init containers, in their order.
    let mut init = items(&status["initContainerStatuses"]);
    let init = init.find(|it| it["ready"] != true).map(|container| {
        let reason = explanation(&container["state"]["waiting"]).map(|it| format!(" ({it})"));
        let name = container["name"].as_str().unwrap_or_default();
        format!(
            "its pod waits for the container {name}{}",
            reason.unwrap_or_default()
        )
    });
    let cause = unscheduled
        .find_map(explanation)
        .or(init.filter(|_| own.is_object()));
    cause.or_else(|| explanation(own)).unwrap_or_else(|| {
        format!(
            "its pod is {}",
            status["phase"].as_str().unwrap_or("Pending")
        )
    })
}

/// The progress of a started run in one line.
pub(crate) fn progress_line(state: &State) -> String {
    let statuses = || state.shards.iter().flatten();
    let sum = |field: fn(&Status) -> u64| grouped(statuses().map(field).sum());
    let latest = statuses().map(|it| it.progress.at).max();
    let mut time = latest.unwrap_or_default().format_whole_seconds();
    if !state.spec.is_search {
        let duration = Micros::from_seconds(state.spec.duration_seconds);
        time += &format!(" of {}", duration.format_elapsed());
    }
    format!(
        "{time}: {}/{} enrolled | {} requests, {} failed | {}/{} shards running",
        sum(|it| it.progress.enrolled),
        grouped(state.spec.agents),
        sum(|it| it.progress.requests),
        sum(|it| it.progress.errors),
        statuses().filter(|it| it.phase == Phase::Running).count(),
        state.shards.len()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(status: Value) -> [Value; 1] {
        [json!({"metadata": {"name": "p", "annotations": {INDEX: "0"}}, "status": status})]
    }

    #[test]
    fn shard_without_heartbeat_is_lost_despite_running_pod() {
        let mut monitor = Monitor::default();
        let pods = pod(json!({"phase": "Running"}));
        let mut assess = |second| {
            let state =
                State::example(&[Some((Phase::Running, 1)), Some((Phase::Running, second))]);
            monitor.assess(second, &state, &pods).remove(0)
        };
        assert!((0..90).all(|second| assess(second) == Condition::Active));
        assert_eq!(
            assess(90),
            Condition::Lost("no heartbeat for 90 s".to_owned())
        );
    }

    #[test]
    fn pod_status_explains_pending_or_lost_shard() {
        let assess = |status, pod: [Value; 1]| {
            Monitor::default()
                .assess(0, &State::example(&[status]), &pod)
                .remove(0)
        };
        let container = |phase, state| {
            let sidecar = json!({"name": "envoy", "state": {"terminated": {"exitCode": 1}}});
            pod(
                json!({"phase": phase, "containerStatuses": [sidecar, {"name": CONTAINER, "state": state}]}),
            )
        };
        assert_eq!(
            assess(
                Some((Phase::Running, 1)),
                container("Running", json!({"running": {}}))
            ),
            Condition::Active
        );
        let mut initializing =
            container("Pending", json!({"waiting": {"reason": "PodInitializing"}}));
        initializing[0]["status"]["initContainerStatuses"] =
            json!([{"name": "proxy", "state": {"waiting": {"reason": "ErrImagePull"}}}]);
        assert_eq!(
            assess(None, initializing),
            Condition::Pending("its pod waits for the container proxy (ErrImagePull)".to_owned())
        );
        let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Insufficient cpu"});
        assert_eq!(
            assess(None, pod(json!({"conditions": [unschedulable]}))),
            Condition::Pending("Unschedulable: Insufficient cpu".to_owned())
        );
        let killed = container(
            "Running",
            json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "a\nb\nc\nd\n"}}),
        );
        assert_eq!(
            assess(Some((Phase::Running, 1)), killed.clone()),
            Condition::Lost("its pod ended with exit code 137 (OOMKilled: b | c | d)".to_owned())
        );
        assert_eq!(
            assess(Some((Phase::Finished(2), 1)), killed),
            Condition::Finished(2)
        );
    }
}
