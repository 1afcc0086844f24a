//! Decides from statuses and pods whether each shard is active, finished or lost.

use record::evaluation::grouped;
use serde_json::Value;

use crate::state::{Phase, State, Status};

/// A shard whose heartbeat stops for this long is lost. Kubernetes takes five minutes to give up on an unreachable node.
const SILENT_SECONDS: u64 = 90;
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

/// Remembers each shard's latest heartbeat, and the second in which it was first seen.
#[derive(Debug, Default)]
pub(crate) struct Monitor(Vec<Option<(u64, u64)>>);

impl Monitor {
    /// The condition of each shard. `pods` must have been read before `state`, or a shard that just finished would seem lost.
    pub(crate) fn assess(&mut self, second: u64, state: &State, pods: &[Value]) -> Vec<Condition> {
        self.0.resize(state.shards.len(), None);
        let shards = state.shards.iter().zip(&mut self.0).enumerate();
        shards
            .map(|(index, (status, last_heartbeat))| {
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
                let is_new = last_heartbeat.is_none();
                let (_, since) = match last_heartbeat {
                    Some(last_heartbeat) if last_heartbeat.0 == status.heartbeat => *last_heartbeat,
                    _ => *last_heartbeat.insert((status.heartbeat, second)),
                };
                let pod = pods
                    .iter()
                    .find(|pod| pod["metadata"]["name"] == status.pod);
                match (&status.phase, pod) {
                    (Phase::Finished(parts), _) => Condition::Finished(*parts),
                    (Phase::Failed(reason), _) => Condition::Lost(reason.clone()),
                    _ if second - since >= SILENT_SECONDS => {
                        Condition::Lost(format!("no heartbeat for {SILENT_SECONDS} s"))
                    }
                    // The pod may be newer than the list.
                    (_, None) if is_new => Condition::Active,
                    (_, None) => Condition::Lost("its pod was deleted".to_owned()),
                    (_, Some(pod)) => {
                        termination_reason(pod).map_or(Condition::Active, Condition::Lost)
                    }
                }
            })
            .collect()
    }
}

/// The `reason` and `message` of a status.
fn explanation(status: &Value) -> Option<String> {
    let parts: Vec<&str> = ["reason", "message"]
        .iter()
        .filter_map(|key| status[key].as_str())
        .map(str::trim)
        .collect();
    (!parts.is_empty()).then(|| parts.join(": "))
}

/// Why a pod has ended, if it has.
fn termination_reason(pod: &Value) -> Option<String> {
    let status = &pod["status"];
    let container = &status["containerStatuses"][0]["state"]["terminated"];
    let code = container["exitCode"]
        .as_i64()
        .map(|it| format!(" with exit code {it}"))
        .unwrap_or_default();
    let reason = explanation(status)
        .or_else(|| explanation(container))
        .map(|it| format!(" ({it})"))
        .unwrap_or_default();
    matches!(status["phase"].as_str(), Some("Failed" | "Succeeded"))
        .then(|| format!("its pod ended{code}{reason}"))
}

/// Why a pod is not running yet.
fn pending_reason(pod: &Value) -> String {
    let status = &pod["status"];
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let unscheduled =
        conditions.filter(|it| it["type"] == "PodScheduled" && it["status"] == "False");
    let mut causes = unscheduled.chain([&status["containerStatuses"][0]["state"]["waiting"]]);
    causes.find_map(explanation).unwrap_or_else(|| {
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
    format!(
        "{}s/{}s {}/{} enrolled | {} requests, {} failed | {}/{} shards running",
        statuses()
            .map(|it| it.progress.at.as_seconds() as u64)
            .max()
            .unwrap_or(0),
        state.spec.duration_seconds,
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
    use crate::state::RunSpec;

    fn state(status: Option<(Phase, u64)>) -> State {
        State {
            uid: String::new(),
            spec: RunSpec {
                version: String::new(),
                agents: 1,
                duration_seconds: 1,
                start_timeout_seconds: 1,
                secrets: vec![1],
            },
            start: None,
            stop: None,
            shards: vec![status.map(|(phase, heartbeat)| Status {
                pod: "p".to_owned(),
                heartbeat,
                phase,
                progress: Default::default(),
            })],
        }
    }

    fn pod(status: Value) -> [Value; 1] {
        [json!({"metadata": {"name": "p", "annotations": {INDEX: "0"}}, "status": status})]
    }

    #[test]
    fn shard_without_heartbeat_is_lost_despite_running_pod() {
        let (mut monitor, pods) = (Monitor::default(), pod(json!({"phase": "Running"})));
        let mut assess = |second, heartbeat| {
            monitor.assess(second, &state(Some((Phase::Running, heartbeat))), &pods)
        };
        assert_eq!(assess(0, 1), [Condition::Active]);
        assert_eq!(assess(100, 2), [Condition::Active]);
        assert_eq!(assess(189, 2), [Condition::Active]);
        assert_eq!(
            assess(190, 2),
            [Condition::Lost("no heartbeat for 90 s".to_owned())]
        );
    }

    #[test]
    fn pod_status_explains_pending_or_lost_shard() {
        let assess =
            |status, pod: [Value; 1]| Monitor::default().assess(0, &state(status), &pod).remove(0);
        let container =
            |phase, state| pod(json!({"phase": phase, "containerStatuses": [{"state": state}]}));
        let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Insufficient cpu"});
        assert_eq!(
            assess(None, pod(json!({"conditions": [unschedulable]}))),
            Condition::Pending("Unschedulable: Insufficient cpu".to_owned())
        );
        let killed = container(
            "Failed",
            json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}),
        );
        assert_eq!(
            assess(Some((Phase::Running, 1)), killed.clone()),
            Condition::Lost("its pod ended with exit code 137 (OOMKilled)".to_owned())
        );
        assert_eq!(
            assess(Some((Phase::Finished(2), 1)), killed),
            Condition::Finished(2)
        );
    }
}
