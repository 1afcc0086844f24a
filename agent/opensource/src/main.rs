//! The `opensource-agent` binary: settings, wiring and exit codes. Its logic is in `agent-core`, and its host access in
//! `agent-node`.

mod cli;

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use agent_core::checkin::Agent;
use agent_core::checkin::log_event::{LogEvent, RunOutcome};
use agent_core::machine::Action;
use agent_core::port::{Clock as _, Watch};
use agent_core::seed::Seed;
use agent_core::time::Now;
use agent_drive::clock::NodeClock;
use agent_drive::driver::{Driver, ExitReason, World};
use agent_drive::files::Root;
use agent_drive::http_manager::HttpManager;
use agent_drive::tls::{Trust, client_config};
use agent_drive::transport::{Settings as Ways, Transport};
use agent_node::checkin::host::Host;
use agent_node::checkin::preview::{self, Preview};
use agent_node::checkin::records::Records;
use agent_node::checkin::settings::{self, Settings};
use agent_node::host::random_bytes;
use agent_node::state::StateDir;
use anyhow::{Context as _, anyhow, bail};
use clap::CommandFactory as _;
use protocol::text::{escape_controls_in_lines, mask_urls};
use rustix::fs::Mode;
use tokio::signal::unix::{SignalKind, signal};

use cli::{Cli, Command};

const FAILED: u8 = 1;
const USAGE: u8 = 2;

/// OpenDKIM's tables and keys are in there as well; whoever does not know a name sees nothing.
const STATE_MODE: u32 = 0o711;

/// The longest that a run may take; the next one goes on with what is left (CHK-5).
const RUN: Duration = Duration::from_mins(10);

fn main() -> ExitCode {
    let cli: Cli = match command_line::parse(FAILED) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    let root = Root::new(&cli.root);
    let done = match cli.command {
        Some(Command::Completions { shell }) => {
            print(&command_line::completions(shell, Cli::command()))
        }
        Some(Command::Man) => print(&command_line::page(Cli::command())),
        Some(Command::Check { json }) => return with_settings(&root, |it| check(&root, it, json)),
        None => return with_settings(&root, |settings| run(&root, settings)),
    };
    ended(done)
}

fn with_settings(root: &Root, work: impl FnOnce(Settings) -> anyhow::Result<()>) -> ExitCode {
    #[expect(
        clippy::disallowed_methods,
        reason = "the settings are there and nowhere else"
    )]
    let own = |name: &str| std::env::var(name).ok();
    let of_host = settings::of_host(root);
    let variable = |name: &str| own(name).or_else(|| of_host.get(name).cloned());
    match Settings::read(variable) {
        Ok(settings) => {
            log(settings.level);
            if let Some(level) =
                variable("LOG_LEVEL").filter(|it| settings::log_level(it).is_none())
            {
                tracing::warn!("LOG_LEVEL {level:?} is not error, warn, info or debug; using info");
            }
            ended(work(settings))
        }
        Err(mistakes) => {
            // Nothing is left to tell when stderr is gone.
            let _ = writeln!(io::stderr(), "{mistakes}");
            ExitCode::from(USAGE)
        }
    }
}

fn ended(done: anyhow::Result<()>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let text = escape_controls_in_lines(&mask_urls(&format!("{error:#}")));
            let _ = writeln!(io::stderr(), "opensource-agent: {text}");
            ExitCode::from(FAILED)
        }
    }
}

/// One run.
fn run(root: &Root, settings: Settings) -> anyhow::Result<()> {
    // Folders that it makes are for its services, whoever calls it.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let folder = StateDir::of("opensource-agent", root.path(&settings.state), STATE_MODE)?;
    let (records, durable, problems) = Records::open(&folder)?;
    for problem in problems {
        tracing::warn!("{problem}");
    }
    let facts = settings.facts.clone();
    let seed = random_bytes().context("cannot read the system's random source")?;
    let ending = Watched::default();
    runtime()?.block_on(async {
        let host = Host::open(root, records, settings.facts.clone()).await;
        let world = World {
            portal: manager(&settings)?,
            host: host.clone(),
            store: host,
            clock: NodeClock::start(),
            watch: ending.clone(),
        };
        let driver = Driver::<Agent, _, _, _, _, _>::boot(
            Arc::new(durable),
            facts,
            Seed(u64::from_ne_bytes(seed)),
            world,
        );
        let mut told = signal(SignalKind::terminate())?;
        let stop = async {
            tokio::select! {
                _ = told.recv() => {}
                () = tokio::time::sleep_until(tokio::time::Instant::now() + RUN) => {}
            }
        };
        match driver.run_until(stop).await {
            ExitReason::Exited => Ok(()),
            ExitReason::Stopped => {
                bail!("the run was interrupted or took longer than {RUN:?}; the next run continues")
            }
        }
    })?;
    match ending.take() {
        None | Some(RunOutcome::Finished) => Ok(()),
        // The log has told why.
        Some(RunOutcome::Unreachable(_)) => bail!("the host's status could not be reported"),
        Some(RunOutcome::Refused(_)) => bail!("the check-in was rejected"),
    }
}

/// What a run would change.
fn check(root: &Root, settings: Settings, json: bool) -> anyhow::Result<()> {
    // It records nothing, but two at once would see each other's files.
    let path = root.path(&settings.state);
    let missing = path.ancestors().take_while(|folder| !folder.exists());
    let made = missing.last().map(Path::to_owned);
    let folder = StateDir::of("opensource-agent", path.clone(), STATE_MODE)?;
    let previews = previews(root, &settings, &folder);
    if let Some(made) = made {
        // The reserve is in it, and nothing else.
        fs::remove_dir_all(&made).with_context(|| format!("remove {}", made.display()))?;
    }
    let previews = previews?;
    let text = match json {
        true => format!("{}\n", serde_json::to_string_pretty(&previews)?),
        false => previews.iter().map(Preview::to_string).collect(),
    };
    print(escape_controls_in_lines(&text).as_bytes())
}

fn previews(root: &Root, settings: &Settings, folder: &StateDir) -> anyhow::Result<Vec<Preview>> {
    let (records, durable, lost) = Records::open_read_only(folder)?;
    let told = preview::reported_facts(&settings.facts, &durable, &lost)
        .map_err(|why| anyhow!("{why}"))?;
    runtime()?.block_on(async {
        let host = Host::open(root, records, told.clone()).await;
        let mut manager = manager(settings)?;
        let snapshot = preview::fetch_snapshot(
            &mut manager,
            &host,
            &told,
            &durable,
            NodeClock::start().now(),
        )
        .await;
        let snapshot = snapshot.map_err(|why| anyhow!("{why}"))?;
        Ok(preview::of(&host, &snapshot, &settings.facts, &durable).await)
    })
}

fn manager(settings: &Settings) -> anyhow::Result<HttpManager> {
    // A host without authorities of its own reaches a Manager without TLS all the same.
    let trust = match settings.manager.is_secure() {
        true => Trust::Platform,
        false => Trust::Only(Vec::new()),
    };
    let ways = Ways {
        answer_bytes_max: preview::RESPONSE_BYTES_MAX,
        ..Ways::default()
    };
    let transport = Transport::new(settings.manager.clone(), &client_config(&trust)?, ways)?;
    let key = settings.api_key.as_ref().and_then(|key| key.expose_text());
    Ok(HttpManager::new(&transport, key, ())?)
}

/// How the run has ended, as the engine told it.
#[derive(Debug, Clone, Default)]
struct Watched(Arc<Mutex<Option<RunOutcome>>>);

impl Watched {
    fn take(&self) -> Option<RunOutcome> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Watch<Agent> for Watched {
    fn action(&mut self, _: Now, action: &Action<Agent>) {
        if let Action::Note(agent_core::log_event::LogEvent::CheckIn(LogEvent::Leaves(ending))) =
            action
        {
            let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            *told = Some(ending.clone());
        }
    }
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("cannot start the async runtime")
}

/// Standard output holds answers only.
fn print(bytes: &[u8]) -> anyhow::Result<()> {
    command_line::print(bytes).map_err(|error| anyhow!("{}", command_line::StdoutError(&error)))
}

/// Logs go to stderr. systemd's journal has its own time, so only a terminal is told one.
fn log(level: &str) {
    let log = tracing_subscriber::fmt()
        // It would panic where nobody can be told.
        .log_internal_errors(false)
        .with_env_filter(level)
        .with_writer(io::stderr)
        .with_target(false);
    match io::stderr().is_terminal() {
        true => log.init(),
        false => log.without_time().with_ansi(false).init(),
    }
}
