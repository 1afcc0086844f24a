//! The `opensource-agent` binary: settings, wiring and exit codes. Its logic is in `agent-core`,
//! and its host access in `agent-node`.

mod cli;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::log_event::{LogEvent, RunOutcome};
use agent_core::checkin::{Agent, Duty, TaskOutput};
use agent_core::machine::{Action, Input};
use agent_core::port::{Clock as _, Watch};
use agent_core::seed::Seed;
use agent_core::time::Now;
use agent_drive::files::Root;
use agent_drive::{Driver, ExitReason, HttpManager, NodeClock, World};
use agent_node::checkin::environment::EnvironmentFiles;
use agent_node::checkin::host::Host;
use agent_node::checkin::last_use::UsageReports;
use agent_node::checkin::manager::{self, Manager};
use agent_node::checkin::preview::{self, Preview};
use agent_node::checkin::records::Records;
use agent_node::checkin::settings::{self, Settings, ValidationErrors};
use agent_node::checkin::status::{RunFindings, Status};
use agent_node::host::random_bytes;
use agent_node::state::{StateDir, StateError};
use anyhow::{Context as _, anyhow, bail};
use clap::CommandFactory as _;
use protocol::text::{escape_controls_in_lines, mask_urls};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use cli::{Cli, Command};

const FAILED: u8 = 1;
const USAGE: u8 = 2;
const UNHEALTHY: u8 = 3;

/// The state directory also contains OpenDKIM's tables and keys, so other users may traverse it but
/// not list it.
const STATE_MODE: u32 = 0o711;

/// The timeout of a run. The next run continues the remaining work (CHK-5).
const RUN_TIMEOUT: Duration = Duration::from_mins(10);

/// When a run tries a failed change again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retries {
    WhenDue,
    Now,
}

fn main() -> ExitCode {
    let cli: Cli = match command_line::parse(FAILED) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    let root = Root::new(&cli.root);
    let result = match cli.command {
        Some(Command::Completions { shell }) => {
            print(&command_line::completions(shell, Cli::command()))
        }
        Some(Command::Man) => print(&command_line::page(Cli::command())),
        Some(Command::Status { json }) => match status(&root, json) {
            Ok(false) => return ExitCode::from(UNHEALTHY),
            result => result.map(drop),
        },
        Some(Command::Check { json }) => {
            let variables = Variables::OfProcess(EnvironmentFiles::read(&root));
            read_settings(&variables).and_then(|it| check(&root, it, json))
        }
        Some(Command::Retry) => {
            Variables::of_unit(&root).and_then(|it| run_and_publish(&root, &it, Retries::Now))
        }
        None => {
            let variables = Variables::OfProcess(EnvironmentFiles::read(&root));
            run_and_publish(&root, &variables, Retries::WhenDue)
        }
    };
    exit_code(result)
}

/// The source of a run's settings.
enum Variables {
    /// The process's environment, and then the host's files.
    OfProcess(EnvironmentFiles),
    OfUnit(BTreeMap<String, String>),
}

impl Variables {
    fn of_unit(root: &Root) -> anyhow::Result<Self> {
        let files = EnvironmentFiles::read(root);
        let of_unit = runtime()?.block_on(files.of_unit(root))?;
        Ok(of_unit.map_or(Self::OfProcess(files), Self::OfUnit))
    }

    /// Looks up a variable. A run by hand prints a warning if its own value overrides a file.
    fn get(&self, name: &str) -> Option<String> {
        let files = match self {
            Self::OfProcess(files) => files,
            Self::OfUnit(variables) => return variables.get(name).cloned(),
        };
        let is_unit = of_process("SYSTEMD_EXEC_PID") == Some(std::process::id().to_string());
        if !is_unit && let Some(warning) = files.override_warning(name, of_process(name)) {
            // The log level must not hide this. A failure to write to stderr cannot be reported.
            let _ = writeln!(io::stderr(), "opensource-agent: {warning}");
        }
        files.resolve(name, of_process(name))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the settings come from the environment"
)]
fn of_process(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Reads the settings and sets up logging.
fn read_settings(variables: &Variables) -> anyhow::Result<Settings> {
    if let Variables::OfProcess(files) = variables {
        files.ensure_readable()?;
    }
    // A second lookup would repeat its warning.
    let level = variables.get("LOG_LEVEL");
    let settings = Settings::read(|name| match name {
        "LOG_LEVEL" => level.clone(),
        _ => variables.get(name),
    })?;
    init_logging(settings.level);
    if let Some(level) = level.filter(|it| settings::log_level(it).is_none()) {
        tracing::warn!("LOG_LEVEL {level:?} is not error, warn, info or debug; using info");
    }
    Ok(settings)
}

fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(errors) if errors.is::<ValidationErrors>() => {
            // A failure to write to stderr cannot be reported.
            let _ = writeln!(io::stderr(), "{errors}");
            ExitCode::from(USAGE)
        }
        Err(error) => {
            let text = escape_controls_in_lines(&mask_urls(&format!("{error:#}")));
            let _ = writeln!(io::stderr(), "opensource-agent: {text}");
            ExitCode::from(FAILED)
        }
    }
}

/// Prints the status, and returns whether it is healthy.
fn status(root: &Root, json: bool) -> anyhow::Result<bool> {
    let status = runtime()?.block_on(Status::read(root))?;
    let text = if json {
        format!("{}\n", serde_json::to_string_pretty(&status)?)
    } else {
        status.to_string()
    };
    print(text.as_bytes())?;
    Ok(status.is_healthy())
}

/// Performs one run, and writes its status and metrics even if it fails.
fn run_and_publish(root: &Root, variables: &Variables, retries: Retries) -> anyhow::Result<()> {
    let recorder = Recorder::default();
    let settings = read_settings(variables);
    let facts = settings.as_ref().ok().map(|it| it.facts.clone());
    let result = settings.and_then(|it| run(root, it, retries, &recorder));
    let error = result.as_ref().err();
    // These errors do not show whether the timer's runs work, so the stored status stays.
    if let Some(StateError::AnotherRuns { .. } | StateError::NotAllowed { .. }) =
        error.and_then(anyhow::Error::downcast_ref)
    {
        return result;
    }
    let Recording {
        outcome,
        durable,
        findings,
    } = std::mem::take(&mut *recorder.lock());
    let cause = match outcome {
        None | Some(RunOutcome::Finished) => error.map(|it| format!("{it:#}")),
        Some(outcome) => Some(LogEvent::Leaves(outcome).to_string()),
    };
    runtime()?.block_on(async {
        let now = NodeClock::start().now().wall.corrected(0);
        let mut status = Status::of_run(root, env!("CARGO_PKG_VERSION"), now, cause.as_deref());
        if let Some((facts, durable)) = facts.zip(durable) {
            status.add_findings(root, &facts, &durable, &findings).await;
        }
        let metrics = variables.get("METRICS_DIR").unwrap_or_default();
        let metrics = Some(metrics.trim()).filter(|it| !it.is_empty());
        status.publish(root, metrics.map(Path::new));
    });
    result
}

/// Performs one run.
fn run(
    root: &Root,
    settings: Settings,
    retries: Retries,
    recorder: &Recorder,
) -> anyhow::Result<()> {
    // The services must be able to read the created directories, regardless of the caller's umask.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    raise_file_limit();

    let state_dir = StateDir::of("opensource-agent", root.path(&settings.state), STATE_MODE)?;
    let (records, mut durable, problems) = Records::open(&state_dir)?;
    if retries == Retries::Now {
        durable.make_retries_due();
    }
    for problem in problems {
        tracing::warn!("{problem}");
    }

    let facts = settings.facts.clone();
    let seed = random_bytes().context("cannot read the system's random source")?;
    let durable = Arc::new(durable);
    recorder.lock().durable = Some(Arc::clone(&durable));

    let outcome = runtime()?.block_on(async {
        let host = open_host(root, records, facts.clone(), &settings).await;
        if retries == Retries::Now {
            host.forget_incomplete_reload()?;
        }
        let restart_counts = host.restart_counts(&durable).await;
        recorder.lock().findings.initial_restart_counts = restart_counts;

        let world = World {
            portal: Manager::new(client(&settings)?, host.clone()),
            host: host.clone(),
            store: host.clone(),
            clock: NodeClock::start(),
            watch: recorder.clone(),
        };
        let driver = Driver::<Agent, _, _, _, _, _>::boot(
            durable,
            facts,
            Seed(u64::from_ne_bytes(seed)),
            world,
        );

        let mut sigterm = signal(SignalKind::terminate())?;
        let stop = async {
            tokio::select! {
                _ = sigterm.recv() => {}
                () = tokio::time::sleep(RUN_TIMEOUT) => {}
            }
        };
        let reason = driver.run_until(stop).await;
        recorder.lock().findings.revived_units = host.revived_units();

        if reason == ExitReason::Stopped {
            bail!(
                "the run was interrupted or took longer than {RUN_TIMEOUT:?}; \
                 the next run continues"
            );
        }

        let outcome = recorder.lock().outcome.clone();
        let has_checked_in = outcome == Some(RunOutcome::Finished);
        tokio::select! {
            _ = sigterm.recv() => {}
            result = report_last_use(root, &settings, &state_dir, &host, has_checked_in) => {
                if let Err(error) = &result {
                    tracing::warn!("cannot report the last use of services: {error}");
                }
                if !matches!(result, Ok(Reporting::Postponed)) {
                    let result = result.map(drop).map_err(|error| error.to_string());
                    recorder.lock().findings.duties.insert(Duty::ReportLastUse, result);
                }
            }
        }
        Ok(outcome)
    })?;

    match outcome {
        None | Some(RunOutcome::Finished) => Ok(()),
        // The cause has already been logged.
        Some(RunOutcome::Unreachable(_)) => bail!("the host's status could not be reported"),
        Some(RunOutcome::Refused(_)) => bail!("the check-in was rejected"),
    }
}

/// Prints the changes that a run would make.
fn check(root: &Root, settings: Settings, json: bool) -> anyhow::Result<()> {
    // A check persists nothing, but still takes the lock, because concurrent runs would see each
    // other's files.
    let path = root.path(&settings.state);
    let missing = path.ancestors().take_while(|dir| !dir.exists());
    let created = missing.last().map(Path::to_owned);
    let state_dir = StateDir::of("opensource-agent", path.clone(), STATE_MODE)?;
    let previews = previews(root, &settings, &state_dir);
    if let Some(created) = created {
        // The directory contains only the disk space reserve.
        fs::remove_dir_all(&created).with_context(|| format!("remove {}", created.display()))?;
    }
    let previews = previews?;
    let text = if json {
        format!("{}\n", serde_json::to_string_pretty(&previews)?)
    } else {
        previews.iter().map(Preview::to_string).collect()
    };
    print(escape_controls_in_lines(&text).as_bytes())
}

fn previews(
    root: &Root,
    settings: &Settings,
    state_dir: &StateDir,
) -> anyhow::Result<Vec<Preview>> {
    let (records, durable, lost) = Records::open_read_only(state_dir)?;
    let facts = preview::reported_facts(&settings.facts, &durable, &lost)
        .map_err(|error| anyhow!("{error}"))?;
    runtime()?.block_on(async {
        let host = open_host(root, records, facts.clone(), settings).await;
        let mut manager = Manager::new(client(settings)?, host.clone());
        let snapshot = preview::fetch_snapshot(
            &mut manager,
            &host,
            &facts,
            &durable,
            NodeClock::start().now(),
        )
        .await;
        let snapshot = snapshot.map_err(|error| anyhow!("{error}"))?;
        Ok(preview::of(&host, &snapshot, &settings.facts, &durable).await)
    })
}

async fn open_host<'a>(
    root: &Root,
    records: Records<'a>,
    facts: BootFacts,
    settings: &Settings,
) -> Host<'a> {
    let host = Host::open(root, records, facts).await;
    if let Some(key) = settings.api_key.as_ref().and_then(|key| key.expose_text()) {
        host.conceal(key);
    }
    host
}

fn client(settings: &Settings) -> anyhow::Result<HttpManager> {
    let user_agent = concat!("opensource-agent/", env!("CARGO_PKG_VERSION"));
    Ok(manager::client(settings, user_agent)?)
}

enum Reporting {
    Done,
    Postponed,
}

/// Collects the services that were used, and reports them if the check-in succeeded.
async fn report_last_use(
    root: &Root,
    settings: &Settings,
    state_dir: &StateDir,
    host: &Host<'_>,
    has_checked_in: bool,
) -> anyhow::Result<Reporting> {
    let Some(snapshot) = host.snapshot() else {
        return Ok(Reporting::Postponed);
    };
    let clock = NodeClock::start();
    let reports = UsageReports::collect(root, state_dir, &snapshot, &clock)?;
    if has_checked_in && reports.are_due() {
        reports.send(&mut client(settings)?, &clock).await?;
    } else if !reports.is_empty() {
        return Ok(Reporting::Postponed);
    }
    Ok(Reporting::Done)
}

/// `nginx -t` inherits the limit, and opens a socket for every stream service.
fn raise_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    // On failure, nginx reports that it has too many open files.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Captures a run's results from the engine's actions.
#[derive(Debug, Clone, Default)]
struct Recorder(Arc<Mutex<Recording>>);

#[derive(Debug, Default)]
struct Recording {
    outcome: Option<RunOutcome>,
    /// The latest state, even if it could not be written.
    durable: Option<Arc<Durable>>,
    findings: RunFindings,
}

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, Recording> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watch<Agent> for Recorder {
    fn machine_exited(&mut self, agent: &Agent) {
        self.lock().findings.add_engine(agent);
    }

    fn input(&mut self, _: Now, input: &Input<Agent>) {
        let Input::Performed(_, Ok(TaskOutput::Seen(host_state))) = input else {
            return;
        };
        let failed_probes = &mut self.lock().findings.failed_probes;
        for (probe, result) in &host_state.probes {
            if result.is_ok() {
                failed_probes.remove(probe);
            } else {
                failed_probes.insert(probe.clone());
            }
        }
    }

    fn action(&mut self, _: Now, action: &Action<Agent>) {
        match action {
            Action::Note(agent_core::log_event::LogEvent::CheckIn(LogEvent::Leaves(outcome))) => {
                self.lock().outcome = Some(outcome.clone());
            }
            Action::Store(_, durable) => self.lock().durable = Some(Arc::clone(durable)),
            _ => {}
        }
    }
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("cannot start the async runtime")
}

/// Writes to standard output, which is reserved for command results.
fn print(bytes: &[u8]) -> anyhow::Result<()> {
    command_line::print(bytes).map_err(|error| anyhow!("{}", command_line::StdoutError(&error)))
}

/// Sets up logging to stderr. Timestamps are added only on a terminal, because the systemd journal
/// adds its own.
fn init_logging(level: tracing::Level) {
    let builder = tracing_subscriber::fmt()
        // Reporting an internal error would panic if stderr is not writable.
        .log_internal_errors(false)
        .with_max_level(level)
        .with_writer(io::stderr)
        .with_target(false);
    if io::stderr().is_terminal() {
        builder.init();
    } else {
        builder.without_time().with_ansi(false).init();
    }
}
