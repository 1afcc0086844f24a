//! A signed sync at the real pace, against the unsigned requests of other load generators with the
//! same connections and rate.
//!
//! The cost of a request depends on the machine's caches and clock rates, which change from minute
//! to minute. So all contestants run at once, and are measured over the same window.

use std::time::Duration;

use anyhow::{Result, ensure};
use protocol::client::HttpVersion;

use crate::Measurements;
use crate::external_run::{ExternalRun, Variant};
use crate::loadgen::modified;
use crate::machine::{uptime_seconds, wait};
use crate::peers::{INTERVAL, PacedPeer, Peer};

/// With twice as many, the contestants together would overload two cores.
const AGENTS: u64 = 6_000;

/// Replaces keys of `large-fleet`. The ramp leaves room for the enrollments of all runs, and the
/// duration for the window.
const SCENARIO_KEYS: &str = r#"
duration = "205s"
warm_up = "100s"
population = [{ name = "nodes", count = AGENTS, arrival.ramp.over = "60s" }]
"#;
/// Counted from the first sync of the last run to start.
const WARM_UP: Duration = Duration::from_secs(100);
const WINDOW_INTERVALS: u32 = 2;

/// The default of Prometheus is a minute, but most configurations set this.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);

/// What a contestant has used and done since its start.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    /// As counted by its server.
    pub(crate) requests: u64,
}

impl Usage {
    /// The CPU time per request since `first`. Fails if the contestant did not keep the pace.
    pub(crate) fn request_us(self, first: Self, name: &str) -> Result<f64> {
        ensure!(
            self.cpu_seconds > first.cpu_seconds,
            "{name} ended before the window closed; repeat the run on an idle machine"
        );
        let requests = self.requests - first.requests;
        let due = AGENTS * u64::from(WINDOW_INTERVALS);
        ensure!(
            requests.abs_diff(due) <= due / 20,
            "{name} sent {requests} requests instead of {due}"
        );
        Ok((self.cpu_seconds - first.cpu_seconds) * 1e6 / requests as f64)
    }
}

/// A load generator with a server of its own.
pub(crate) trait Contestant {
    fn open_window(&mut self) -> Result<()>;

    /// Called at each [`SCRAPE_INTERVAL`] of the window.
    fn scrape(&mut self) -> Result<()> {
        Ok(())
    }

    /// Returns the figures of the window.
    fn close_window(&mut self) -> Result<Measurements>;
}

/// The programs to measure.
#[derive(Clone, Copy)]
pub(crate) struct Programs<'a> {
    pub(crate) loadgen: &'a str,
    pub(crate) mock_portal: &'a str,
    pub(crate) peers: [Peer<'a>; 2],
}

pub(crate) fn http1(programs: Programs<'_>) -> Result<Measurements> {
    let variants = [
        Variant::Plain,
        Variant::WithMetrics,
        Variant::WithRequestFile,
    ];
    let mut all = measure(programs, &variants, HttpVersion::Http1)?;
    add_ratio(&mut all, "oha_ratio", "plain_sync_us", "oha_us");
    add_ratio(&mut all, "k6_ratio", "plain_sync_us", "k6_us");
    add_ratio(
        &mut all,
        "metrics_ratio",
        "metrics_sync_us",
        "plain_sync_us",
    );
    add_ratio(
        &mut all,
        "request_file_ratio",
        "request_file_sync_us",
        "plain_sync_us",
    );
    Ok(all)
}

pub(crate) fn http2(programs: Programs<'_>) -> Result<Measurements> {
    let mut all = measure(programs, &[Variant::GoClient], HttpVersion::Http2)?;
    add_ratio(&mut all, "oha_ratio", "go_sync_us", "oha_us");
    add_ratio(&mut all, "k6_ratio", "go_sync_us", "k6_us");
    Ok(all)
}

fn add_ratio(all: &mut Measurements, name: &str, dividend: &str, divisor: &str) {
    all.insert(name.to_owned(), all[dividend] / all[divisor]);
}

fn measure(
    programs: Programs<'_>,
    variants: &[Variant],
    version: HttpVersion,
) -> Result<Measurements> {
    let keys = SCENARIO_KEYS.replace("AGENTS", &AGENTS.to_string());
    let scenario = modified("large-fleet", &keys, |_| {})?;
    let mut peers = Vec::new();
    for peer in programs.peers {
        peers.push(PacedPeer::start(peer, AGENTS, version)?);
    }
    // k6 needs both cores for its start, and so do the enrollments.
    peers.iter_mut().try_for_each(PacedPeer::wait_until_open)?;
    let mut runs = Vec::new();
    for &variant in variants {
        runs.push(ExternalRun::start(programs, scenario.path(), variant)?);
    }

    runs.iter_mut()
        .try_for_each(ExternalRun::wait_for_first_sync)?;
    wait(WARM_UP);
    let mut contestants: Vec<&mut dyn Contestant> = Vec::new();
    contestants.extend(peers.iter_mut().map(|it| it as &mut dyn Contestant));
    contestants.extend(runs.iter_mut().map(|it| it as &mut dyn Contestant));
    let mut all = measure_window(&mut contestants)?;

    let mut errors = 0.0;
    for run in runs {
        let (failed_requests, figures) = run.finish()?;
        errors += failed_requests;
        all.extend(figures);
    }
    all.insert("errors".to_owned(), errors);
    peers.into_iter().try_for_each(PacedPeer::stop)?;
    Ok(all)
}

fn measure_window(contestants: &mut [&mut dyn Contestant]) -> Result<Measurements> {
    let opened_at = uptime_seconds();
    contestants.iter_mut().try_for_each(|it| it.open_window())?;

    let mut due = Duration::ZERO;
    while due < INTERVAL * WINDOW_INTERVALS {
        contestants.iter_mut().try_for_each(|it| it.scrape())?;
        due += SCRAPE_INTERVAL;
        let elapsed = Duration::from_secs_f64(uptime_seconds() - opened_at);
        wait(due.saturating_sub(elapsed));
    }

    let mut all = Measurements::new();
    for contestant in contestants {
        all.extend(contestant.close_window()?);
    }
    Ok(all)
}
