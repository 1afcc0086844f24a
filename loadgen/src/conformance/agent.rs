//! `loadgen conformance agent`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use agent_drive::client::read_dialect;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use fleet::plan::NotStarted;
use fleet_cli::Usage;
use fleet_cli::options::heading;
use fleet_cli::output::print_diagnostic;
use fleet_cli::read::load_declarations;
use fleet_cli::run::{create_listener, interrupted, not_started};
use fleet_conformance::{AgentSuite, SuiteEvent, SuiteOptions, agent_cases, not_covered};
use results::population::Protocol;
use results::{Exit, Micros, pluralize};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::table::{OutputArgs, Row, Table};
use crate::agent_build::BuildArgs;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// A progress line names the remaining cases once there are at most this many.
const REMAINING_NAMED_MAX: usize = 3;

pub(super) const EXAMPLES: &str = "\
Examples:
  loadgen conformance agent --list
  loadgen conformance agent --command 'pbx-agent --root {dir} run'
  loadgen conformance agent --protocol check-in --tempo 0.05 \\
      --command 'opensource-agent --root {dir}'
  loadgen conformance agent --listen 192.168.122.1   wait for an agent on a VM";

#[derive(Debug, Args)]
pub(super) struct Options {
    /// The agent's protocol.
    #[arg(long, default_value = "pbx", env = "LOADGEN_PROTOCOL", value_parser = PossibleValuesParser::new(["pbx", "check-in"]).try_map(|it| serde_json::from_value::<Protocol>(it.into())))]
    protocol: Protocol,
    /// The factor by which the agent shortens its waits, from 0.02 to 1. For check-in, it shortens
    /// the timer.
    #[arg(long, value_name = "FACTOR", default_value = "1", env = "LOADGEN_TEMPO", value_parser = parse_tempo, help_heading = heading::SCENARIO)]
    tempo: f64,
    /// The address at which the agent reaches this machine.
    #[arg(long, value_name = "IP[:PORT]", default_value = "127.0.0.1", env = "LOADGEN_LISTEN", value_parser = parse_address)]
    listen: SocketAddr,
    /// TOML file that describes how the agent's wire format differs from the default
    /// (docs/dialect.md).
    #[arg(long, value_name = "FILE", env = "LOADGEN_DIALECT", help_heading = heading::TARGET)]
    dialect: Option<PathBuf>,
    /// Number of cases that run at once [default: all].
    #[arg(long, value_name = "N", requires = "process", env = "LOADGEN_JOBS", value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Run only these cases, separated by commas. A final * matches any ending, as in `fault-*`.
    #[arg(
        long,
        value_name = "ID",
        value_delimiter = ',',
        env = "LOADGEN_AGENT_CASE"
    )]
    case: Vec<String>,
    /// TOML file with expected failures, each with a reason (docs/declarations.md).
    #[arg(long, value_name = "FILE", env = "LOADGEN_AGENT_DECLARATIONS", help_heading = heading::SCENARIO)]
    declarations: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    build: BuildArgs,
}

pub(super) fn check(options: Options) -> Result<Exit, Usage> {
    let Options {
        protocol,
        tempo,
        listen,
        ..
    } = options;
    let mut cases = agent_cases(protocol);
    let json = options.output.json;
    let has_command = options.build.has_command();

    let declarations = options.declarations.as_deref().map(load_declarations);
    let declarations = declarations.transpose()?.unwrap_or_default();
    let unknown = |option: &str, id: &str| {
        Usage(format!(
            "{option}: the {protocol} protocol has no case {id:?}; see --list"
        ))
    };
    let mut declared = declarations.cases.iter().map(|it| &it.name);
    if let Some(id) = declared.find(|id| cases.iter().all(|it| it.id != *id)) {
        return Err(unknown("--declarations", id));
    }

    let mut ids = Vec::new();
    for pattern in &options.case {
        let count = ids.len();
        let matching = cases.iter().filter(|it| matches_pattern(it.id, pattern));
        ids.extend(matching.map(|it| it.id.to_owned()));
        if ids.len() == count {
            return Err(unknown("--case", pattern));
        }
    }

    let mut not_covered = not_covered(protocol).to_owned();
    if !has_command && ids.is_empty() && !options.output.list {
        cases.retain(|it| !it.is_generated);
        not_covered.push_str("; the generated cases, which need --command");
    }
    let Some(mut table) = Table::select(&mut cases, &ids, options.output, |case| Row {
        id: case.id,
        basis: case.basis,
        rule: case.rule,
        summary: case.summary,
    }) else {
        return Ok(Exit::Passed);
    };
    table.declarations = declarations;

    if has_command && cases.len() > 1 && listen.port() != 0 {
        return Err(Usage(
            "--listen: with --command, each case has a port of its own; omit the port".to_owned(),
        ));
    }
    let settings = SuiteOptions {
        protocol,
        tempo,
        listen,
        dialect: options
            .dialect
            .as_deref()
            .map(read_dialect)
            .transpose()
            .map_err(Usage)?
            .unwrap_or_default(),
        jobs: options.jobs.unwrap_or(u16::MAX).into(),
    };

    let (mut interrupts, runtime) = match create_listener() {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![error], json)),
    };
    let mut suite = match AgentSuite::start(options.build.into(), &settings, &cases) {
        Ok(suite) => suite,
        Err(NotStarted::Usage(errors)) => return Err(Usage(errors.join("\n"))),
        Err(NotStarted::Preflight(errors)) => return Ok(not_started(errors, json)),
    };

    print_diagnostic(&announcement(&settings, cases.len(), has_command));
    let is_complete = runtime.block_on(async {
        tokio::select! {
            biased;
            _ = interrupts.next() => false,
            () = follow(&mut suite, &mut table, cases.iter().map(|it| it.id).collect()) => true,
        }
    });

    let panics = suite.panics();
    drop(suite);
    if is_complete && !panics.is_empty() {
        return Ok(fleet_cli::run::panicked(&panics, json));
    }
    Ok(if is_complete {
        table.conclude(&not_covered)
    } else {
        interrupted("interrupted before the last case ended", json)
    })
}

/// Whether a value of `--case` selects the case `id`.
fn matches_pattern(id: &str, pattern: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(id == pattern, |prefix| id.starts_with(prefix))
}

/// The line that says how many cases run, in which order, and for how long.
fn announcement(settings: &SuiteOptions, count: usize, has_command: bool) -> String {
    let cases = pluralize(count as u64, "case");
    if has_command && settings.jobs < count {
        return format!("running {cases} {} at a time", settings.jobs);
    }

    let order = if has_command {
        "side by side"
    } else {
        "in turn"
    };
    let minutes = estimated_minutes(settings.protocol, settings.tempo, has_command).ceil();
    let estimate = pluralize(minutes as u64, "minute");
    format!("running {cases} {order}; a whole check takes about {estimate}")
}

/// The approximate duration of all cases of a protocol.
fn estimated_minutes(protocol: Protocol, tempo: f64, is_parallel: bool) -> f64 {
    match protocol {
        // The lower bound covers request timeouts, which take three minutes and which a tempo need
        // not shorten.
        Protocol::Pbx if is_parallel => (110.0 * tempo).clamp(4.0, 30.0),
        Protocol::CheckIn if is_parallel => (100.0 * tempo).clamp(2.0, 19.0),
        Protocol::Pbx => 210.0 * tempo,
        Protocol::CheckIn => 15.0 * tempo,
    }
}

/// Records the outcomes until the last. The table prints them in order, so a slow case would hide
/// all progress behind it.
async fn follow(suite: &mut AgentSuite, table: &mut Table, ids: Vec<&str>) {
    let started = Instant::now();
    let mut ticks = interval_at(started + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut remaining = ids.clone();
    let mut passed = 0;
    loop {
        tokio::select! {
            biased;
            event = suite.events.recv() => match event {
                Some(SuiteEvent::Message(line)) => print_diagnostic(&line),
                Some(SuiteEvent::Ended(index, outcome)) => {
                    remaining.retain(|id| *id != ids[index]);
                    passed += usize::from(outcome.check.is_ok());
                    table.record(index, outcome);
                }
                None => return,
            },
            _ = ticks.tick() => print_diagnostic(&progress(ids.len(), passed, &remaining, started.elapsed())),
        }
    }
}

fn progress(total: usize, passed: usize, remaining: &[&str], elapsed: Duration) -> String {
    let last = match remaining.len() {
        1..=REMAINING_NAMED_MAX => format!("; waiting for {}", remaining.join(", ")),
        _ => String::new(),
    };
    format!(
        "{} of {} done after {}, {passed} passed{last}",
        total - remaining.len(),
        pluralize(total as u64, "case"),
        Micros::from_seconds(elapsed.as_secs())
    )
}

fn parse_tempo(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|it| (0.02..=1.0).contains(it))
        .ok_or("expected a number from 0.02 to 1")
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0)));
    address
        .ok()
        .filter(|it| !it.ip().is_unspecified())
        .ok_or("expected one IP address of this machine, which goes into the agent's URL")
}
