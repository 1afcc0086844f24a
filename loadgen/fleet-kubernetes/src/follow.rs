//! Follows a run from outside the cluster until every shard has finished or is lost.

use std::collections::BTreeMap;

use fleet::live::run::Interrupt;
use kube::api::ListParams;
use results::RunResult;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::{Cluster, every_second, run_selector};
use crate::error::{ApiError, Cause, Outage, Tolerance};
use crate::monitor::{Condition, Monitor, progress_line};
use crate::silence::ObservedTime;
use crate::state::{STOP, State};

const PROGRESS_SECONDS: u64 = 5;
const SEARCH_PROGRESS_SECONDS: u64 = 30;

/// How a run ended.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The results of the shards that finished.
    pub results: Vec<RunResult>,
    /// Why the other shards have none.
    pub problems: Vec<String>,
}

/// The state of [`Cluster::follow_run`].
struct Follower<'a> {
    cluster: &'a Cluster,
    run: &'a str,
    log: fn(&str),
    /// Pods and events of an earlier Job with the same name may still exist.
    job_uid: Option<String>,
    time: ObservedTime,
    monitor: Monitor,
    results: BTreeMap<usize, RunResult>,
    /// The latest message about the wait for the start.
    waiting: String,
    next_line: u64,
    /// The number of the next line of shard 0 to print.
    next_event: u64,
}

impl Cluster {
    /// The command that gets the verdict of a run.
    pub fn collect_command(&self, run: &str) -> String {
        format!("loadgen kubernetes collect {run} -n {}", self.namespace())
    }

    /// Prints a run's progress and collects its results. After an `interrupt`, the shards stop and
    /// report partial results.
    ///
    /// # Errors
    /// If the run does not exist or the API server stays unreachable. The run may then still be
    /// going on.
    pub async fn follow_run(
        &self,
        run: &str,
        interrupt: watch::Receiver<Interrupt>,
        log: fn(&str),
    ) -> Result<Outcome, String> {
        let mut follower = Follower {
            cluster: self,
            run,
            log,
            job_uid: None,
            time: ObservedTime::default(),
            next_event: 0,
            monitor: Monitor::default(),
            results: BTreeMap::new(),
            waiting: String::new(),
            next_line: 0,
        };

        let mut outage = Outage::default();
        let mut ticks = every_second();
        loop {
            let is_interrupted = *interrupt.borrow() != Interrupt::No;
            let polled = follower.poll(is_interrupted).await;
            let tolerance = if self.has_responded() {
                Tolerance::LONG
            } else {
                Tolerance::SHORT
            };

            match polled {
                Ok(Some(problems)) => {
                    let results = follower.results.into_values().collect();
                    return Ok(Outcome { results, problems });
                }
                Ok(None) => outage.end(log),
                Err(error) if outage.tolerates(&error, Instant::now(), tolerance) => {
                    outage.log(&error, log);
                }
                Err(error) if matches!(error.cause, Cause::Unavailable | Cause::Denied) => {
                    return Err(format!(
                        "cannot follow the run {run}: {error}; get its verdict later with `{}`",
                        self.collect_command(run)
                    ));
                }
                Err(error) => return Err(format!("cannot follow the run {run}: {error}")),
            }
            ticks.tick().await;
        }
    }
}

impl Follower<'_> {
    /// Returns the problems once the run has ended.
    async fn poll(&mut self, is_interrupted: bool) -> Result<Option<Vec<String>>, ApiError> {
        let cluster = self.cluster;
        let run = self.run;
        let pods = self.pods().await?;
        let state = cluster.state(run, 0).await?;
        let second = self.time.advance(Instant::now());
        let mut conditions = self.monitor.assess(second, &state, &pods);
        if let Some(Some(first)) = state.shards.first() {
            for (number, line) in first.lines.range(self.next_event..) {
                (self.log)(line);
                self.next_event = number + 1;
            }
        }
        for (index, condition) in conditions.iter_mut().enumerate() {
            if let Condition::Finished(parts) = &*condition
                && !self.results.contains_key(&index)
            {
                let text = cluster.read_result(run, index, *parts).await;
                match text.and_then(|it| RunResult::read(&it).map_err(ApiError::invalid)) {
                    Ok(result) => {
                        self.results.insert(index, result);
                    }
                    Err(error) if matches!(error.cause, Cause::Gone | Cause::Invalid) => {
                        *condition = Condition::Lost(format!("cannot read its result: {error}"));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        let lost = conditions
            .iter()
            .enumerate()
            .filter_map(|(index, condition)| match condition {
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
        let have_all_ended = conditions
            .iter()
            .all(|it| matches!(it, Condition::Finished(_) | Condition::Lost(_)));
        if have_all_ended {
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
            self.next_line = if state.spec.is_search {
                second + SEARCH_PROGRESS_SECONDS
            } else {
                second + PROGRESS_SECONDS
            };
        }
        Ok(None)
    }

    /// The pods of the run's Job. Results that were created with `--print` outlive the Job.
    async fn pods(&mut self) -> Result<Vec<Value>, ApiError> {
        if self.job_uid.is_none() {
            self.job_uid = match self.cluster.get("Job", self.run).await {
                Ok(job) => job["metadata"]["uid"].as_str().map(str::to_owned),
                Err(error) if error.cause == Cause::Gone => None,
                Err(error) => return Err(error),
            };
        }
        let Some(uid) = &self.job_uid else {
            return Ok(Vec::new());
        };
        let mut pods = self.cluster.list("Pod", &run_selector(self.run)).await?;
        pods.retain(|it| it["metadata"]["ownerReferences"][0]["uid"] == *uid);
        Ok(pods)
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
        let pending =
            conditions
                .iter()
                .enumerate()
                .find_map(|(index, condition)| match condition {
                    Condition::Pending(reason) => Some(format!("; shard {index}: {reason}")),
                    _ => None,
                });
        text.extend(pending);
        // Only the Job's events say why it cannot create a pod, such as a quota or an admission
        // policy.
        if let Some(uid) = &self.job_uid
            && pods.len() < state.shards.len()
        {
            let warnings =
                ListParams::default().fields(&format!("involvedObject.uid={uid},type=Warning"));
            let events = self
                .cluster
                .list("Event", &warnings)
                .await
                .unwrap_or_default();
            text.extend(
                events
                    .iter()
                    .max_by_key(|it| it["lastTimestamp"].as_str())
                    .and_then(|it| it["message"].as_str())
                    .map(|it| format!(" ({it})")),
            );
        }
        text
    }
}
