//! Follows a run from outside the cluster until every shard has finished or is lost.

use std::collections::BTreeMap;

use fleet::run::Interrupt;
use kube::api::ListParams;
use record::RunResult;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::{ApiError, Cluster, every_second};
use crate::manifest::{LABEL, result_name};
use crate::monitor::{Condition, Monitor, progress_line};
use crate::state::{STOP, State};

/// How long the API server may be unreachable.
const UNREACHABLE_SECONDS: u64 = 120;
const PROGRESS_SECONDS: u64 = 5;

/// How a run ended.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The results of the shards that finished.
    pub results: Vec<RunResult>,
    /// Why the other shards have none.
    pub problems: Vec<String>,
}

/// The state of [`Cluster::follow`].
struct Follower<'a> {
    cluster: &'a Cluster,
    run: &'a str,
    log: fn(&str),
    monitor: Monitor,
    results: BTreeMap<usize, RunResult>,
    /// The latest message about the wait for the start.
    waiting: String,
    next_line: u64,
}

impl Cluster {
    /// Prints a run's progress and collects its results. After an `interrupt`, the shards stop and
    /// report partial results.
    ///
    /// # Errors
    /// If the run does not exist or the API server stays unreachable. The run may then still be going on.
    pub async fn follow(
        &self,
        run: &str,
        interrupt: watch::Receiver<Interrupt>,
        log: fn(&str),
    ) -> Result<Outcome, String> {
        let mut follower = Follower {
            cluster: self,
            run,
            log,
            monitor: Monitor::default(),
            results: BTreeMap::new(),
            waiting: String::new(),
            next_line: 0,
        };
        let (started_at, mut ticks) = (Instant::now(), every_second());
        let mut reached_at = None;
        loop {
            let second = started_at.elapsed().as_secs();
            let is_interrupted = *interrupt.borrow() != Interrupt::No;
            match follower.poll(second, is_interrupted).await {
                Ok(Some(problems)) => {
                    let results = follower.results.into_values().collect();
                    return Ok(Outcome { results, problems });
                }
                Ok(None) => reached_at = Some(second),
                Err(error)
                    if !error.is_permanent()
                        && reached_at.is_some_and(|it| second - it < UNREACHABLE_SECONDS) =>
                {
                    log(&format!("{error}; retrying"));
                }
                Err(error) => return Err(format!("cannot follow the run {run}: {error}")),
            }
            ticks.tick().await;
        }
    }
}

impl Follower<'_> {
    /// Returns the problems once the run has ended.
    async fn poll(
        &mut self,
        second: u64,
        is_interrupted: bool,
    ) -> Result<Option<Vec<String>>, ApiError> {
        let (cluster, run) = (self.cluster, self.run);
        let pods = cluster
            .list(
                "Pod",
                &ListParams::default().labels(&format!("{LABEL}={run}")),
            )
            .await?;
        let state = cluster.state(run).await?;
        let mut conditions = self.monitor.assess(second, &state, &pods);
        for (index, condition) in conditions.iter_mut().enumerate() {
            if let (Condition::Finished(parts), false) =
                (&*condition, self.results.contains_key(&index))
            {
                let names = (0..*parts).map(|part| result_name(run, index, part));
                match RunResult::read(&cluster.read_parts("ConfigMap", names).await?) {
                    Ok(result) => drop(self.results.insert(index, result)),
                    Err(error) => *condition = Condition::Lost(error.to_string()),
                }
            }
        }
        let lost = conditions
            .iter()
            .enumerate()
            .filter_map(|(index, it)| match it {
                Condition::Lost(reason) => Some(format!("shard {index} is lost: {reason}")),
                _ => None,
            });
        let lost: Vec<String> = lost.collect();

        if state.start.is_none() {
            if is_interrupted || !lost.is_empty() {
                // The first shard to fail stops the others, so its reason is the cause.
                return Ok(Some(state.stop.map_or(lost, |cause| vec![cause])));
            }
            let waiting = self.describe_wait(&state, &conditions, &pods).await;
            if second >= state.spec.start_timeout_seconds {
                return Ok(Some(vec![format!(
                    "the run did not start within --start-timeout: {waiting}"
                )]));
            }
            if waiting != self.waiting {
                (self.log)(&format!("waiting: {waiting}"));
                self.waiting = waiting;
            }
            return Ok(None);
        }
        if conditions
            .iter()
            .all(|it| matches!(it, Condition::Finished(_) | Condition::Lost(_)))
        {
            return Ok(Some(lost));
        }
        let stop = lost
            .first()
            .map(String::as_str)
            .or(is_interrupted.then_some("interrupted"));
        if let (Some(reason), None) = (stop, &state.stop) {
            cluster.set(run, STOP, &reason).await?;
            (self.log)(&format!("stopping all shards: {reason}"));
        }
        if second >= self.next_line {
            (self.log)(&progress_line(&state));
            self.next_line = second + PROGRESS_SECONDS;
        }
        Ok(None)
    }

    async fn describe_wait(
        &self,
        state: &State,
        conditions: &[Condition],
        pods: &[Value],
    ) -> String {
        let mut text = format!(
            "{}/{} shards are ready",
            state.ready_shards(),
            state.shards.len()
        );
        let pending = conditions
            .iter()
            .enumerate()
            .find_map(|(index, it)| match it {
                Condition::Pending(reason) => Some(format!("; shard {index}: {reason}")),
                _ => None,
            });
        text.extend(pending);
        // Only the Job's events say why it cannot create a pod, such as a quota or an admission policy.
        if pods.len() < state.shards.len() {
            let warnings = ListParams::default()
                .fields(&format!("involvedObject.name={},type=Warning", self.run));
            let events = self
                .cluster
                .list("Event", &warnings)
                .await
                .unwrap_or_default();
            text.extend(
                events
                    .first()
                    .and_then(|it| it["message"].as_str())
                    .map(|it| format!(" ({it})")),
            );
        }
        text
    }
}
