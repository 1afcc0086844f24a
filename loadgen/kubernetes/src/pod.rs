//! Runs one shard inside its pod.

use std::pin::{Pin, pin};
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use fleet::distributed::{Assignment, Peers, Progress, Start};
use fleet::run::{NotStarted, Options, Run};
use protocol::time::Timestamp;
use record::{Micros, RunResult};
use scenario::Scenario;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, Interval};

use crate::cluster::{ApiError, Cluster, every_second};
use crate::manifest::{result_part, secret_name};
use crate::parts;
use crate::state::{Phase, START, STOP, State, Status, status_key};

/// How far ahead shard 0 sets the start, so that every shard reads it in time.
const START_LEAD_MS: i64 = 4_000;
/// How far a shard's clock may be behind that of shard 0.
const CLOCK_SKEW_MS_MAX: i64 = 1_000;
/// How often a shard writes its status if no other shard depends on it.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// Attempts of a request without which the shard would be lost.
const ATTEMPTS: u32 = 30;

/// A shard's connection to the run's ConfigMap.
struct Shard<'a> {
    cluster: &'a Cluster,
    run: &'a str,
    index: usize,
    log: fn(&str),
    status: Status,
    state: State,
    ticks: Interval,
    written_at: Instant,
    /// Completes when Kubernetes terminates the pod; none after that.
    terminated: Option<Pin<&'a mut dyn Future<Output = ()>>>,
    /// Why this shard must stop.
    stop: Option<String>,
}

/// Runs the shard `index` of `run` as `pod`, and stores its result in the cluster.
///
/// # Errors
/// If the shard did not start or its result was not stored. The pod must then fail, so that the Job stops the others.
pub fn run_shard(
    runtime: &Runtime,
    cluster: &Cluster,
    (run, index, pod): (&str, usize, &str),
    options: Options,
    terminated: impl Future<Output = ()>,
    log: fn(&str),
) -> Result<(), String> {
    let _context = runtime.enter();
    let state = runtime.block_on(retry(async || cluster.state(run).await))?;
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
    let terminated = pin!(terminated);
    let mut shard = Shard {
        cluster,
        run,
        index,
        log,
        status: Status {
            pod: pod.to_owned(),
            heartbeat: 0,
            phase: Phase::Preparing,
            progress: Progress::default(),
        },
        state,
        ticks: every_second(),
        written_at: Instant::now(),
        terminated: Some(terminated),
        stop: None,
    };
    let outcome = shard.work(runtime, options);
    runtime.block_on(async {
        if let Err(error) = &outcome {
            shard
                .stop_all(format!("shard {index} failed: {error}"))
                .await;
        }
        shard
            .enter(outcome.clone().map_or_else(Phase::Failed, Phase::Finished))
            .await
    })?;
    outcome.map(drop)
}

async fn retry<T>(request: impl AsyncFn() -> Result<T, ApiError>) -> Result<T, String> {
    let mut ticks = every_second();
    for _ in 1..ATTEMPTS {
        match request().await {
            Err(error) if !error.is_permanent() => ticks.tick().await,
            result => return result.map_err(|it| it.to_string()),
        };
    }
    request().await.map_err(|it| it.to_string())
}

fn now_ms() -> i64 {
    SystemClock::start().now().wall.unix_ms()
}

fn reasons(error: NotStarted) -> String {
    let (NotStarted::Usage(lines) | NotStarted::Preflight(lines)) = error;
    lines.join("; ")
}

impl Shard<'_> {
    /// Returns the number of ConfigMaps with the result. Synchronous, because a prepared run must not be dropped in a task.
    fn work(&mut self, runtime: &Runtime, options: Options) -> Result<usize, String> {
        let assignment = runtime.block_on(self.assignment(&options))?;
        let scenario = assignment.scenario()?;
        let prepared = runtime.block_on(async {
            let preparing = spawn_blocking(move || assignment.prepare(options));
            while !preparing.is_finished() {
                self.tick(false).await;
                self.check_stop()?;
            }
            preparing
                .await
                .map_err(|it| it.to_string())?
                .map_err(reasons)
        })?;
        prepared
            .preflight()
            .iter()
            .for_each(|line| (self.log)(line));
        let at = runtime.block_on(self.agree_on_start())?;
        (self.log)(&format!("starting at {at}"));
        let (peers, receiver) = watch::channel(Peers::default());
        let run = prepared
            .start(Start {
                at,
                peers: Some(receiver),
            })
            .map_err(reasons)?;
        runtime.block_on(async {
            let result = self.exchange_progress(&scenario, run, &peers).await?;
            self.store(&result).await
        })
    }

    async fn assignment(&mut self, options: &Options) -> Result<Assignment, String> {
        let required = &self.state.spec.version;
        if let Some(version) = options.versions.values().find(|it| *it != required) {
            return Err(format!(
                "the image has loadgen {version}, and the run needs {required}; rebuild the image"
            ));
        }
        self.enter(Phase::Preparing).await?;
        let names = (0..self.state.spec.secrets[self.index])
            .map(|part| secret_name(self.run, self.index, part));
        let text = retry(async || self.cluster.read_parts("Secret", names.clone()).await).await?;
        // The error could quote a token.
        serde_json::from_slice(&text).map_err(|_| {
            "cannot read the shard's Secret; build the image from this loadgen's source".to_owned()
        })
    }

    async fn agree_on_start(&mut self) -> Result<Timestamp, String> {
        self.enter(Phase::Ready).await?;
        // The command that follows the run normally reports a timeout first, and with the cause.
        for _ in 0..self.state.spec.start_timeout_seconds + 10 {
            self.check_stop()?;
            if self.index == 0
                && self.state.start.is_none()
                && self.state.ready_shards() == self.state.shards.len()
            {
                let start = Timestamp::from_unix_ms(now_ms() + START_LEAD_MS);
                // Every attempt writes the same time, because other shards may have read a write whose response was lost.
                self.state =
                    retry(async || self.cluster.set(self.run, START, &start).await).await?;
            }
            match self.state.start {
                None => self.tick(false).await,
                Some(start) if start.unix_ms() - now_ms() > START_LEAD_MS + CLOCK_SKEW_MS_MAX => {
                    return Err("this node's clock is behind that of shard 0; synchronize the nodes' clocks".to_owned());
                }
                Some(start) => return Ok(start),
            }
        }
        Err("the other shards were not ready within --start-timeout".to_owned())
    }

    /// Exchanges progress with the other shards until the run has ended.
    async fn exchange_progress(
        &mut self,
        scenario: &Scenario,
        run: Run,
        peers: &watch::Sender<Peers>,
    ) -> Result<RunResult, String> {
        self.status.phase = Phase::Running;
        let snapshots = run.snapshots();
        let running = spawn_blocking(move || run.wait());
        while !running.is_finished() {
            let before = self.status.progress.clone();
            let progress = &mut self.status.progress;
            progress.update(scenario, &snapshots.borrow());
            if self.index == 0 {
                let others = self.state.shards[1..].iter().flatten();
                progress.decide(scenario, &Vec::from_iter(others.map(|it| &it.progress)));
            }
            let is_urgent = !progress.waiting.is_empty()
                || (self.index == 0 && progress.performed != before.performed);
            self.tick(is_urgent).await;
            let first = self.state.shards[0]
                .as_ref()
                .map(|it| it.progress.clone())
                .unwrap_or_default();
            peers.send_replace(Peers {
                met: first.met,
                performed: first.performed,
                stop: self.stop.clone(),
            });
        }
        Ok(running.await.map_err(|it| it.to_string())?.0)
    }

    async fn store(&mut self, result: &RunResult) -> Result<usize, String> {
        let duration = Micros::from_seconds(self.state.spec.duration_seconds);
        if result.run.window.until < duration {
            self.stop_all(format!("shard {} ended early", self.index))
                .await;
        }
        let parts = parts::split(result.to_text().as_bytes());
        for (part, content) in parts.iter().enumerate() {
            let object = result_part(self.run, &self.state.uid, self.index, part, content);
            let create = async || match self.cluster.post(&object).await {
                // An earlier attempt succeeded, and its response was lost.
                Err(error) if error.status == Some(409) => Ok(()),
                created => created.map(drop),
            };
            retry(create)
                .await
                .map_err(|it| format!("cannot store the result: {it}"))?;
        }
        Ok(parts.len())
    }

    /// Waits for the next second and reads the state. Also writes the status, if that is urgent or due.
    async fn tick(&mut self, is_urgent: bool) {
        let terminated = async {
            match &mut self.terminated {
                Some(terminated) => terminated.await,
                None => std::future::pending().await,
            }
        };
        let is_terminated = tokio::select! {
            () = terminated => true,
            _ = self.ticks.tick() => false,
        };
        let state = if is_urgent || self.written_at.elapsed() >= HEARTBEAT {
            self.status.heartbeat += 1;
            self.written_at = Instant::now();
            self.cluster
                .set(self.run, &status_key(self.index), &self.status)
                .await
        } else {
            self.cluster.state(self.run).await
        };
        match state {
            Ok(state) => self.state = state,
            Err(error) if error.is_permanent() => {
                self.stop.get_or_insert_with(|| {
                    format!("shard {} lost access to the run: {error}", self.index)
                });
            }
            Err(error) => (self.log)(&error.to_string()),
        }
        self.stop = self.stop.take().or_else(|| self.state.stop.clone());
        if self.state.shards[self.index]
            .as_ref()
            .is_some_and(|it| it.pod != self.status.pod)
        {
            self.stop_all(format!("two pods are running shard {}", self.index))
                .await;
        }
        if is_terminated {
            self.terminated = None;
            self.stop_all(format!("Kubernetes terminated shard {}", self.index))
                .await;
        }
    }

    fn check_stop(&self) -> Result<(), String> {
        self.stop.clone().map_or(Ok(()), Err)
    }

    /// Stops the run, unless it is stopping already.
    async fn stop_all(&mut self, reason: String) {
        if self.stop.is_none() {
            // If this fails, the Job still stops the other pods when this one ends.
            let _ = self.cluster.set(self.run, STOP, &reason).await;
            self.stop = Some(reason);
        }
    }

    async fn enter(&mut self, phase: Phase) -> Result<(), String> {
        self.status.phase = phase;
        self.status.heartbeat += 1;
        let key = status_key(self.index);
        self.state = retry(async || self.cluster.set(self.run, &key, &self.status).await).await?;
        Ok(())
    }
}
