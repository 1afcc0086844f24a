//! Runs the `loadgen` binary with 10,000 agents in real time, with the portal on the same machine
//! and the dashboard on a 200 × 60 terminal. Reports values from the result and the resource usage
//! of the processes.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use anyhow::{Context as _, Result, anyhow, ensure};
use fleet::usage::{ThreadGroup, raise_files_limit};
use record::{Outcome, RunResult};
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use scenario::shipped;
use toml::{Table, Value};

use crate::Measurements;
use crate::machine::{ProcessTree, resident_kib, threads_of, wait};

const AGENTS: u64 = 10_000;
/// The size of the baseline fleet: small enough to use negligible memory, but with some agents in
/// every process.
const BASELINE_AGENTS: u64 = 16;
/// Only one agent starts before this time, so that the memory without running agents can be
/// sampled.
const ARRIVAL_START: Duration = Duration::from_secs(10);
const ARRIVAL: Duration = Duration::from_secs(40);
/// Long enough for all agents to start and set up their nodes.
const WARM_UP: Duration = Duration::from_secs(90);
const DURATION: Duration = Duration::from_secs(140);
/// Includes key generation before the run and aggregation after it.
const TIMEOUT: Duration = Duration::from_secs(240);
const SECOND: Duration = Duration::from_secs(1);
const IDLE_SAMPLE_AT: Duration = Duration::from_secs(ARRIVAL_START.as_secs() - 2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The name of the dashboard thread.
const SCREEN_THREAD: &str = "screen";

pub(crate) fn measure(loadgen: &str) -> Result<Measurements> {
    raise_files_limit();
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("ten-thousand.toml");
    fs::write(&file, scenario(AGENTS)?)?;
    let mut loadgen_process = LoadgenProcess::start(loadgen, &file, directory.path(), None)?;
    let (_, idle) = loadgen_process.sample_at(IDLE_SAMPLE_AT)?;
    let (from, warm) = loadgen_process.sample_at(WARM_UP)?;
    let (until, last) = loadgen_process.sample_at(DURATION - 2 * SECOND)?;
    while !loadgen_process.has_exited()? {
        ensure!(
            loadgen_process.elapsed() < TIMEOUT,
            "loadgen did not exit in time"
        );
        wait(POLL_INTERVAL);
    }
    let worker_count = last.processes.saturating_sub(1);
    let baseline = sample_baseline(
        loadgen,
        directory.path(),
        (worker_count > 0).then_some(worker_count),
    )?;
    let result = fs::read(directory.path().join("result.json")).context("there is no result")?;
    let result = RunResult::read(&result)?;
    ensure!(
        result.fleet.enrolled == AGENTS,
        "{} of {AGENTS} agents are enrolled; failed requests: {:?}",
        result.fleet.enrolled,
        failed_requests(&result)
    );
    let violations: u64 = result.referees.iter().map(|r| r.breaches).sum();
    ensure!(violations == 0, "{violations} invariant violations");
    let errors: u64 = failed_requests(&result)
        .iter()
        .map(|(_, count)| count)
        .sum();
    let lateness = result.figures.lateness.context("no request was measured")?;
    let seconds = (until - from).as_secs_f64();
    Ok([
        ("lateness_p99_ms", lateness.p99.0 as f64 / 1e3),
        (
            "agent_kib",
            (last.fleet_kib - idle.fleet_kib) / AGENTS as f64,
        ),
        (
            "waiting_kib",
            (idle.fleet_kib - baseline.fleet_kib) / AGENTS as f64,
        ),
        (
            "portal_kib",
            (last.portal_kib - idle.portal_kib) / AGENTS as f64,
        ),
        ("errors", errors as f64),
        ("account_errors", result.counter_errors().len() as f64),
        (
            "screen_percent",
            (last.screen_ns - warm.screen_ns) as f64 / 1e7 / seconds,
        ),
        ("cores", (last.cpu_seconds - warm.cpu_seconds) / seconds),
        ("processes", last.processes as f64),
    ]
    .into())
}

/// Samples a baseline run with the same number of processes and a small fleet, of which one agent
/// has started.
fn sample_baseline(loadgen: &str, directory: &Path, shards: Option<u64>) -> Result<UsageSample> {
    let file = directory.join("few.toml");
    fs::write(&file, scenario(BASELINE_AGENTS)?)?;
    let mut loadgen_process =
        LoadgenProcess::start(loadgen, &file, &directory.join("few"), shards)?;
    Ok(loadgen_process.sample_at(IDLE_SAMPLE_AT)?.1)
}

/// Returns `steady` in real time and without its operations.
fn scenario(agents: u64) -> Result<String> {
    let steady = shipped::find("steady").map_err(|error| anyhow!(error))?;
    let mut scenario: Table = steady.text.parse()?;
    let mut set = |name: &str, value: Value| scenario.insert(name.to_owned(), value);
    let seconds = |time: Duration| Value::from(format!("{}s", time.as_secs()));
    set("name", "ten-thousand".into());
    set("duration", seconds(DURATION));
    set("warm_up", seconds(WARM_UP));
    set("timeline", Value::Array(Vec::new()));
    let enrolled: Table = "enrolled = { exactly = \"all\" }".parse()?;
    set("expect", vec![Value::Table(enrolled)].into());
    let populations = scenario.get_mut("population").and_then(Value::as_array_mut);
    let population = populations.and_then(|all| all.first_mut()?.as_table_mut());
    let population = population.context("the scenario `steady` has a population")?;
    population.insert("count".to_owned(), Value::Integer(agents.cast_signed()));
    population.insert("tempo".to_owned(), Value::Float(1.0));
    let arrival: Table = format!(
        "stages = [{{ count = 1, over = \"{}s\" }}, {{ count = {}, over = \"{}s\" }}]",
        ARRIVAL_START.as_secs(),
        agents - 1,
        ARRIVAL.as_secs()
    )
    .parse()?;
    population.insert("arrival".to_owned(), Value::Table(arrival));
    Ok(toml::to_string(&scenario)?)
}

/// Counts failed requests by outcome, except those that the end of the run aborted.
pub(crate) fn failed_requests(result: &RunResult) -> Vec<(Outcome, u64)> {
    let total = result.account.total();
    let ended = total.ended.iter().map(|(outcome, count)| (outcome, *count));
    ended
        .filter(|(outcome, count)| {
            *count > 0 && !outcome.is_success() && *outcome != Outcome::Aborted
        })
        .collect()
}

/// A `loadgen` process and the pseudo-terminal of its dashboard.
struct LoadgenProcess {
    process: Child,
    _terminal: File,
    clock: SystemClock,
    /// When the dashboard thread first appeared, relative to the start of the process.
    run_started_at: Option<Duration>,
}

/// The resource usage of the process tree.
#[derive(Debug, Clone, Copy, Default)]
struct UsageSample {
    processes: u64,
    /// The cumulative CPU time of all processes.
    cpu_seconds: f64,
    /// The cumulative CPU time of the dashboard thread.
    screen_ns: u64,
    /// The resident memory of the processes that run a portal.
    portal_kib: f64,
    /// The resident memory of the other processes.
    fleet_kib: f64,
}

impl LoadgenProcess {
    fn start(loadgen: &str, scenario: &Path, out: &Path, shards: Option<u64>) -> Result<Self> {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
        grantpt(&master)?;
        unlockpt(&master)?;
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let slave = rustix::fs::open(ptsname(&master, Vec::new())?, flags, Mode::empty())?;
        let size = Winsize {
            ws_col: 200,
            ws_row: 60,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&slave, size)?;
        let terminal = File::from(master);
        let mut screen_output = terminal.try_clone()?;
        // Drain the terminal, or the dashboard blocks. The read fails once the other end is closed.
        thread::spawn(move || io::copy(&mut screen_output, &mut io::sink()));
        let process = Command::new(loadgen)
            .args(["run", "--screen", "on", "--out"])
            .args([out, scenario])
            .args(shards.map(|shards| format!("--shards={shards}")))
            .env("TERM", "xterm-256color")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::from(slave))
            .spawn()
            .with_context(|| format!("start {loadgen}"))?;
        Ok(Self {
            process,
            _terminal: terminal,
            clock: SystemClock::start(),
            run_started_at: None,
        })
    }

    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.clock.now().monotonic.as_ms())
    }

    /// Waits until `offset` after the start of the run. Returns the time of the sample and the
    /// sample.
    fn sample_at(&mut self, offset: Duration) -> Result<(Duration, UsageSample)> {
        let run_started_at = match self.run_started_at {
            Some(run_started_at) => run_started_at,
            None => {
                while self.sample()?.screen_ns == 0 {
                    self.ensure_running()?;
                    wait(POLL_INTERVAL);
                }
                *self.run_started_at.insert(self.elapsed())
            }
        };
        while self.elapsed() < run_started_at + offset {
            self.ensure_running()?;
            wait(POLL_INTERVAL);
        }
        Ok((self.elapsed(), self.sample()?))
    }

    fn sample(&self) -> Result<UsageSample> {
        let tree = ProcessTree::of(self.process.id())?;
        let mut usage = UsageSample {
            processes: tree.processes.len() as u64,
            cpu_seconds: tree.cpu_seconds,
            ..UsageSample::default()
        };
        for process in tree.processes {
            let threads = threads_of(process);
            let screen_threads = threads.iter().filter(|thread| thread.name == SCREEN_THREAD);
            usage.screen_ns += screen_threads.map(|thread| thread.on_cpu_ns).sum::<u64>();
            let portal = ThreadGroup::Portal.thread_name();
            let resident = resident_kib(&process.to_string()).unwrap_or(0.0);
            match threads.iter().any(|t| t.name.starts_with(portal)) {
                true => usage.portal_kib += resident,
                false => usage.fleet_kib += resident,
            }
        }
        Ok(usage)
    }

    fn has_exited(&mut self) -> Result<bool> {
        Ok(self.process.try_wait()?.is_some())
    }

    /// Fails if the process has exited or exceeded its time limit.
    fn ensure_running(&mut self) -> Result<()> {
        ensure!(
            self.elapsed() < TIMEOUT,
            "loadgen is still running after {} seconds",
            TIMEOUT.as_secs()
        );
        ensure!(!self.has_exited()?, "loadgen exited early");
        Ok(())
    }
}

/// Kills the process even if the measurement fails. Its children exit when their stdin closes.
impl Drop for LoadgenProcess {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }
}
