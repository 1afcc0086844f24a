//! Runs one shard inside its pod.

use std::pin::{Pin, pin};
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use fleet::live::distributed::{Assignment, Peers, Progress, Start};
use fleet::live::run::Run;
use fleet::setup::options::Options;
use protocol::time::Timestamp;
use results::{Micros, RunResult};
use scenario::Scenario;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, Interval};

use crate::cluster::{Cluster, every_second, retry};
use crate::error::{ApiError, Cause, Outage, Tolerance};
use crate::manifest::{result_name, secret_name};
use crate::parts;
use crate::relay::Relay;
use crate::shard_error::ShardError;
use crate::silence::{Heartbeats, ObservedTime};
use crate::state::{Phase, START, STOP, State, Status, Totals};
use crate::steps::Steps;

/// How far ahead shard 0 sets the start, so that every shard reads it in time.
const START_LEAD_MS: i64 = 4_000;
/// How far a shard's clock may be behind that of shard 0.
const CLOCK_SKEW_MS_MAX: i64 = 1_000;
/// How often a shard writes its status if no other shard depends on it.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// A start time that is closer than this is not written any more.
const START_LEAD_MS_MIN: i64 = 1_500;
/// For the first request. It ends before the default `--start-timeout`, so that the user learns the
/// cause.
const FIRST_CONTACT: Tolerance = Tolerance::from_seconds(150);
/// After SIGTERM. A denial then most likely means that the run was deleted with its service
/// account.
const TERMINATING: Tolerance = Tolerance {
    denied_seconds: 5,
    ..Tolerance::LONG
};
/// After this silence of another shard, the run is stopped. A command that follows the run does
/// that sooner.
const SILENT_SECONDS: u64 = 120;
const ERROR_CHARS_MAX: usize = 4_000;
/// How much longer than `--start-timeout` a shard waits, so that the command that follows the run
/// reports the timeout first, with its cause.
const START_GRACE_SECONDS: u64 = 10;

/// A shard's connection to the run's state.
struct Shard<'a> {
    cluster: &'a Cluster,
    run: &'a str,
    index: usize,
    log: fn(&str),
    status: Status,
    state: State,
    ticks: Interval,
    /// When the status was last written; none while an urgent change is unwritten.
    written_at: Option<Instant>,
    outage: Outage,
    time: ObservedTime,
    heartbeats: Heartbeats,
    /// Completes when Kubernetes terminates the pod; none after that.
    terminated: Option<Pin<&'a mut dyn Future<Output = ()>>>,
    /// Why this shard must stop.
    stop: Option<String>,
}

/// Runs the shard `index` of `run` as `pod`, and stores its result in the cluster.
///
/// # Errors
/// If the shard did not start or its result was not stored. The pod must then fail, so that the Job
/// stops the others.
pub fn run_shard(
    runtime: &Runtime,
    cluster: &Cluster,
    (run, index, pod): (&str, usize, &str),
    options: Options,
    terminated: impl Future<Output = ()>,
    log: fn(&str),
) -> Result<(), String> {
    let _context = runtime.enter();
    let mut terminated = pin!(terminated);
    let first_contact = retry(FIRST_CONTACT, log, async || cluster.state(run, index).await);
    let state = runtime.block_on(async {
        tokio::select! {
            state = first_contact => Some(state),
            () = &mut terminated => None,
        }
    });
    let state = state
        .ok_or("Kubernetes terminated the pod before it could read the run")?
        .map_err(|error| error.to_string())?;

    match state.shards.get(index) {
        None => return Err(format!("the run has no shard {index}")),
        Some(Some(status)) => {
            return Err(format!(
                "the pod {} has already run shard {index}",
                status.pod
            ));
        }
        Some(None) => {}
    }

    let mut shard = Shard {
        cluster,
        run,
        index,
        log,
        status: Status {
            pod: pod.to_owned(),
            ..Status::default()
        },
        state,
        ticks: every_second(),
        written_at: None,
        outage: Outage::default(),
        time: ObservedTime::default(),
        heartbeats: Heartbeats::default(),
        terminated: Some(terminated),
        stop: None,
    };

    let outcome = shard
        .work(runtime, options)
        .map_err(|error| format!("{:.ERROR_CHARS_MAX$}", error.to_string()));
    runtime.block_on(async {
        if let Err(error) = &outcome {
            shard
                .stop_all(format!("shard {index} failed: {error}"))
                .await;
        }
        shard
            .enter(outcome.clone().map_or_else(Phase::Failed, Phase::Finished))
            .await
            .map_err(|error| error.to_string())
    })?;
    outcome.map(drop)
}

fn now_ms() -> i64 {
    SystemClock::start().now().wall.unix_ms()
}

impl Shard<'_> {
    /// Returns the number of ConfigMaps with the result. Synchronous, because a prepared run must
    /// not be dropped in a task.
    fn work(&mut self, runtime: &Runtime, options: Options) -> Result<usize, ShardError> {
        let assignment = runtime.block_on(self.assignment(&options))?;
        let scenario = assignment.parse_scenario()?;
        let goal = assignment.goal();
        let prepared = runtime.block_on(async {
            let preparing = spawn_blocking(move || assignment.prepare_shard(options));
            while !preparing.is_finished() {
                self.tick(false).await;
                self.check_stop()?;
            }
            preparing.await?.map_err(ShardError::from)
        })?;
        for line in prepared.preflight() {
            (self.log)(line);
        }
        let at = runtime.block_on(self.agree_on_start())?;
        (self.log)(&format!("starting at {at}"));
        let relay = Relay::new(
            self.cluster,
            self.run,
            self.index,
            prepared.exchange(),
            goal,
        );
        let (peers, receiver) = watch::channel(Peers::default());
        let run = prepared.start(Start {
            at,
            peers: Some(receiver),
        })?;
        runtime.block_on(async {
            let result = self
                .exchange_progress(&scenario, run, &peers, relay)
                .await?;
            self.store(&result).await
        })
    }

    async fn assignment(&mut self, options: &Options) -> Result<Assignment, ShardError> {
        let required = &self.state.spec.version;
        if let Some(version) = options.versions.values().find(|it| *it != required) {
            return Err(ShardError::WrongVersion {
                actual: version.clone(),
                required: required.clone(),
            });
        }
        self.enter(Phase::Preparing).await?;
        let cluster = self.cluster;
        let run = self.run;
        let index = self.index;
        // `kubectl create` goes on to the Job after a quota has rejected a ConfigMap.
        for part in 0..self.state.spec.result_parts {
            let name = result_name(run, index, part);
            let reserved = self
                .retry(async || cluster.get("ConfigMap", &name).await)
                .await;
            reserved.map_err(|source| ShardError::ResultNotReserved { source })?;
        }
        let names = (0..self.state.spec.secrets[index]).map(|part| secret_name(run, index, part));
        let text = self
            .retry(async || cluster.read_parts("Secret", names.clone()).await)
            .await?;
        serde_json::from_slice(&text).map_err(|_| ShardError::UnreadableSecret)
    }

    async fn agree_on_start(&mut self) -> Result<Timestamp, ShardError> {
        self.enter(Phase::Ready).await?;
        let deadline =
            self.time.seconds() + self.state.spec.start_timeout_seconds + START_GRACE_SECONDS;
        let mut proposed = None;
        while self.time.seconds() < deadline {
            self.check_stop()?;
            if self.index == 0
                && self.state.start.is_none()
                && self.state.ready_shards() == self.state.shards.len()
                && self.outage.is_over()
            {
                // The state was just read, so no earlier attempt has taken effect. Repeating its
                // time is safe even if it still does.
                let start = proposed
                    .filter(|it: &Timestamp| it.unix_ms() - now_ms() >= START_LEAD_MS_MIN)
                    .unwrap_or_else(|| Timestamp::from_unix_ms(now_ms() + START_LEAD_MS));
                proposed = Some(start);
                match self.cluster.set(self.run, START, &start).await {
                    Ok(state) => self.state = state,
                    Err(error) => (self.log)(&format!("cannot set the start time: {error}")),
                }
            }
            match self.state.start {
                None => self.tick(false).await,
                Some(start) if start.unix_ms() - now_ms() > START_LEAD_MS + CLOCK_SKEW_MS_MAX => {
                    return Err(ShardError::ClockBehind);
                }
                Some(start) => return Ok(start),
            }
        }
        Err(ShardError::StartTimeout)
    }

    /// Exchanges progress with the other shards until the run has ended.
    async fn exchange_progress(
        &mut self,
        scenario: &Scenario,
        run: Run,
        peers: &watch::Sender<Peers>,
        mut relay: Relay<'_>,
    ) -> Result<RunResult, ShardError> {
        self.status.phase = Phase::Running;
        let snapshots = run.snapshots();
        let mut progress = Progress::default();
        let running = spawn_blocking(move || run.wait_for_result());

        while !running.is_finished() {
            progress.apply_snapshot(scenario, &snapshots.borrow());
            let steps = match self.index {
                0 => Steps::decide(
                    scenario,
                    &mut progress,
                    self.state.shards[1..].iter().flatten().map(|it| &it.steps),
                ),
                _ => Steps::report(scenario, &progress),
            };
            let mut is_urgent = steps != self.status.steps;
            self.status.steps = steps;
            self.status.progress = Totals {
                at: progress.at,
                enrolled: progress.enrolled,
                requests: progress.requests,
                errors: progress.errors,
            };

            is_urgent |= relay.update(&mut self.status, self.log);
            match relay.send(&self.state, &mut self.status).await {
                Ok(is_sent) => is_urgent |= is_sent,
                Err(error) if matches!(error.cause, Cause::Unavailable | Cause::Denied) => {}
                Err(error) => {
                    self.stop_all(format!("shard {} cannot report: {error}", self.index))
                        .await;
                }
            }
            if let Some(reason) = relay.stop_reason() {
                self.stop_all(reason).await;
            }

            self.tick(is_urgent).await;
            relay.receive(&self.state).await;
            let first = self.state.shards[0]
                .as_ref()
                .map(|it| it.steps.clone())
                .unwrap_or_default();
            peers.send_replace(first.peers(self.stop.clone()));
        }

        // The other shards wait for the last ruling.
        if relay.update(&mut self.status, self.log) {
            self.tick(true).await;
        }
        let (result, _) = running.await?;
        Ok(result)
    }

    async fn store(&mut self, result: &RunResult) -> Result<usize, ShardError> {
        let duration = Micros::from_seconds(self.state.spec.duration_seconds);
        let has_ended_early = match &result.capacity {
            None => result.run.window.until < duration,
            Some(capacity) => capacity.limited_by.is_none(),
        };
        if has_ended_early {
            let reason = result.stopped.clone();
            self.stop_all(reason.unwrap_or_else(|| format!("shard {} ended early", self.index)))
                .await;
        }
        let parts = parts::split(result.to_text().as_bytes());
        let cluster = self.cluster;
        let run = self.run;
        let index = self.index;
        let state = self.state.clone();
        self.retry(async || cluster.write_result(run, &state, index, &parts).await)
            .await
            .map_err(|source| ShardError::ResultNotStored { source })?;
        Ok(parts.len())
    }

    /// Waits for the next second, or until Kubernetes terminates the pod.
    async fn wait(&mut self) {
        let terminated = async {
            match &mut self.terminated {
                Some(terminated) => terminated.await,
                None => std::future::pending().await,
            }
        };
        let is_terminated = tokio::select! {
            biased;
            () = terminated => true,
            _ = self.ticks.tick() => false,
        };
        if is_terminated {
            self.terminated = None;
        }
    }

    /// Records a failed request, and returns whether to try again.
    fn tolerates(&mut self, error: &ApiError) -> bool {
        let tolerance = match self.terminated {
            Some(_) => Tolerance::LONG,
            None => TERMINATING,
        };
        let is_tolerated = self.outage.tolerates(error, Instant::now(), tolerance);
        if is_tolerated {
            self.outage.log(error, self.log);
        }
        is_tolerated
    }

    /// Repeats a request without which the shard would be lost.
    async fn retry<T>(
        &mut self,
        request: impl AsyncFn() -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        // The run may have outlasted an outage.
        self.outage = Outage::default();
        loop {
            match request().await {
                Ok(response) => {
                    self.outage.end(self.log);
                    return Ok(response);
                }
                Err(error) if self.tolerates(&error) => self.wait().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes the status if that is urgent or due, or else reads the state.
    async fn synchronize(&mut self, is_urgent: bool) {
        self.written_at = self
            .written_at
            .filter(|it| !is_urgent && it.elapsed() < HEARTBEAT);
        let state = match (&self.stop, &self.state.stop, self.written_at) {
            (.., None) => {
                self.status.heartbeat += 1;

                let state = self
                    .cluster
                    .set_status(self.run, self.index, &self.status)
                    .await;
                self.written_at = state.is_ok().then(Instant::now);
                state
            }
            // An earlier attempt to stop the others failed.
            (Some(reason), None, _) => self.cluster.set(self.run, STOP, reason).await,
            _ => self.cluster.state(self.run, self.index).await,
        };
        match state {
            Ok(state) => {
                self.outage.end(self.log);
                self.heartbeats
                    .observe(self.time.advance(Instant::now()), &state);
                self.state = state;
            }
            Err(error) if self.tolerates(&error) => {}
            // A run needs no API server until its end, but its start and a search do.
            Err(error)
                if error.cause == Cause::Unavailable
                    && self.status.phase == Phase::Running
                    && !self.state.spec.is_search => {}
            Err(error) => {
                self.stop.get_or_insert_with(|| {
                    format!("shard {} lost access to the run: {error}", self.index)
                });
            }
        }
    }

    /// Waits for the next second and reads the state. Stops the run if it cannot go on.
    async fn tick(&mut self, is_urgent: bool) {
        self.wait().await;
        self.synchronize(is_urgent).await;
        self.stop = self.stop.take().or_else(|| self.state.stop.clone());
        if let Some(reason) = self.reason_to_stop() {
            self.stop_all(reason).await;
        }
    }

    fn reason_to_stop(&self) -> Option<String> {
        let own = self.state.shards[self.index].as_ref();
        if own.is_some_and(|it| it.pod != self.status.pod) {
            return Some(format!("two pods are running shard {}", self.index));
        }
        if self.terminated.is_none() {
            return Some(format!(
                "Kubernetes terminated shard {}; `kubectl get events` shows why",
                self.index
            ));
        }
        // The Job does not notice a killed shard whose sidecar runs on.
        self.state
            .shards
            .iter()
            .enumerate()
            .find_map(|(index, status)| {
                status.as_ref().filter(|it| it.phase == Phase::Running)?;
                let reason = self.heartbeats.loss(index, SILENT_SECONDS)?;
                Some(format!("shard {index} is lost: {reason}"))
            })
    }

    fn check_stop(&self) -> Result<(), ShardError> {
        match self.stop.clone() {
            Some(reason) => Err(ShardError::Stopped { reason }),
            None => Ok(()),
        }
    }

    /// Stops the run, unless it is stopping already.
    async fn stop_all(&mut self, reason: String) {
        if self.stop.is_none() {
            // If this fails, `synchronize` tries again.
            if let Ok(state) = self.cluster.set(self.run, STOP, &reason).await {
                self.state = state;
            }
            self.stop = Some(reason);
        }
    }

    async fn enter(&mut self, phase: Phase) -> Result<(), ApiError> {
        self.status.phase = phase;
        self.status.heartbeat += 1;
        let cluster = self.cluster;
        let run = self.run;
        let index = self.index;
        let status = self.status.clone();
        self.state = self
            .retry(async || cluster.set_status(run, index, &status).await)
            .await?;
        self.written_at = Some(Instant::now());
        // A shard that stopped during an outage has yet to tell the others.
        if let (Some(reason), None) = (self.stop.clone(), &self.state.stop) {
            self.state = self
                .retry(async || cluster.set(run, STOP, &reason).await)
                .await?;
        }
        Ok(())
    }
}
