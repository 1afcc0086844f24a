//! Watches the cycles after a case, for what a single request cannot show: another pace, leaks,
//! repeated work and growth.

use std::time::Duration;

use fleet::process::stalls::STALL;
use futures_util::future::join;
use protocol::endpoint::Endpoint::{CheckIn, Sync};
use protocol::pbx::sync::{DocumentResult, SyncReport};
use results::Micros;
use results::population::Protocol;
use tokio::time::Instant;

use super::bench::Bench;
use super::routine::{Connections, Routine};
use super::statistics::USUAL_INTERVAL_SECONDS;
use super::statistics::{SAMPLES, Wait};
use crate::{Check, ensure};

pub(super) const CYCLES: usize = 7;
/// Fewer suffice for a check-in agent, because the monitor checks each of its runs.
const RUNS: usize = 4;
/// How often the sync cycles are watched again while delays obscure their pace.
const EXTRA_SERIES: usize = 2;
/// Go's and Rust's HTTP clients close an idle connection after 90 s, at any tempo.
const POOL_TIMEOUT: Duration = Duration::from_secs(100);
/// Fewer unusual cycles can be the end of the agent's work, such as an early report of its result.
const UNUSUAL_MIN: usize = 3;
/// Half of the shortest interval, and almost twice the longest (SYNC-1).
const SHORT_SECONDS: f64 = 12.5;
const LONG_SECONDS: f64 = 60.0;
/// More than further digits add to a report.
const GROWTH_BYTES_MIN: usize = 8;

/// What happened from one successful sync or check-in to the next.
#[derive(Debug, Clone, Default)]
struct Cycle {
    length: Duration,
    /// How much of the length, or of the previous one, this machine may have caused.
    error: Duration,
    /// Whether the two reports show the same document, operation and version, or no snapshot came.
    is_quiet: bool,
    /// Whether the agent has applied the latest document that it saw.
    is_converged: bool,
    /// The endpoint of a successful request other than a sync.
    other_request: Option<&'static str>,
    has_failure: bool,
    downloads: u64,
    growth_bytes: usize,
    /// The slowest disk writes meanwhile.
    disk_delay: Duration,
    /// How often the command was started.
    starts: u32,
    connections: Connections,
}

impl Bench {
    /// Checks that an agent which a case has disturbed returns to its routine. Only a suspicion is
    /// worth waiting for `usual`.
    pub(super) async fn check_return_to_routine(
        &mut self,
        usual: impl Future<Output = Option<&Routine>>,
    ) -> Check {
        if self.needs_own_agent().is_err() || !self.was_disturbed() {
            return Ok(());
        }
        self.clear();
        let protocol = self.agent.node.spec.protocol;
        let mut first = match protocol {
            Protocol::CheckIn => self.routine(RUNS).await?,
            Protocol::Pbx if self.is_syncing => self.watch_cycles().await?,
            Protocol::Pbx => return Ok(()),
        };
        let needs_jitter = protocol == Protocol::Pbx;
        let assumed = Routine {
            intervals: Vec::new(),
            connections: self.connections_before,
        };
        for _ in 0..EXTRA_SERIES {
            if protocol == Protocol::Pbx && first.is_obscured() {
                first = self.routine(CYCLES).await?;
            }
        }
        if !first.is_suspicious(&assumed, needs_jitter) {
            return Ok(());
        }
        let deadline = Instant::now() + POOL_TIMEOUT;
        let (usual, later) = join(usual, self.routine(SAMPLES)).await;
        let usual = usual.unwrap_or(&assumed);
        let mut later = later?;
        later.check_pace(usual, needs_jitter, self.agent.node.spec.tempo)?;
        while later.connections.check(usual.connections).is_err() && Instant::now() < deadline {
            later = self.routine(1).await?;
        }
        later.connections.check(usual.connections)
    }

    /// Lets a new agent do its ordinary work, and then watches it.
    pub(super) async fn undisturbed_routine(&mut self) -> Check<Routine> {
        match self.agent.node.spec.protocol {
            Protocol::CheckIn => self.settled().await?,
            Protocol::Pbx => {
                self.still_works().await?;
                self.synced().await?;
            }
        }
        self.routine(SAMPLES).await
    }

    /// Checks the next sync cycles, with the faults that are active.
    pub(super) async fn watch_cycles(&mut self) -> Check<Routine> {
        let cycles = self.cycles(CYCLES).await?;
        check(&cycles, self.agent.node.spec.tempo)?;
        Ok(self.routine_of(&cycles))
    }

    async fn routine(&mut self, count: usize) -> Check<Routine> {
        let cycles = self.cycles(count).await?;
        Ok(self.routine_of(&cycles))
    }

    fn routine_of(&self, cycles: &[Cycle]) -> Routine {
        let idle = cycles.iter().filter(|cycle| {
            cycle.is_quiet
                && !cycle.has_failure
                && cycle.other_request.is_none()
                && cycle.downloads == 0
        });
        let connections = cycles.iter().map(|cycle| cycle.connections);
        Routine {
            intervals: idle.map(|cycle| self.interval(cycle)).collect(),
            connections: connections
                .reduce(|a, b| a.combine(b, u64::min))
                .unwrap_or_default(),
        }
    }

    fn interval(&self, cycle: &Cycle) -> Wait {
        let measured = self.unscaled(cycle.length);
        let error = self.unscaled(cycle.error + cycle.disk_delay);
        if self.agent.node.spec.protocol == Protocol::CheckIn && self.starts > 1 {
            // The timer is ours, so the runs count, unless one clearly outlasts its period. The end
            // of a run is not measured.
            let periods = USUAL_INTERVAL_SECONDS * f64::from(cycle.starts);
            let least = periods.max(measured - error - self.unscaled(STALL));
            return Wait {
                measured,
                least,
                most: least,
            };
        }
        Wait {
            measured,
            least: measured - error,
            most: measured + error,
        }
    }

    async fn cycles(&mut self, count: usize) -> Check<Vec<Cycle>> {
        let endpoint = match self.agent.node.spec.protocol {
            Protocol::Pbx => Sync,
            Protocol::CheckIn => CheckIn,
        };
        let expected = format!("a successful {}", endpoint.label());
        let first = self.expect(&expected, |_, it| {
            it.is(endpoint) && it.outcome.is_success()
        });
        let mut previous = first.await?;
        let mut previous_delay = self.lap();

        let expected = format!("further successful {}s", endpoint.label());
        let mut cycles = Vec::new();
        while cycles.len() < count {
            let mut cycle = Cycle::default();
            let downloads = self.downloads.count();
            let starts = self.starts;
            let began = Instant::now();
            let sync = self.expect(&expected, |_, exchange| {
                let is_success = exchange.outcome.is_success();
                cycle.has_failure |= !is_success;
                if is_success && !exchange.is(endpoint) {
                    cycle.other_request = exchange.entry.endpoint.map(|endpoint| endpoint.label());
                }
                is_success && exchange.is(endpoint)
            });
            let sync = sync.await?;

            let delay = self.lap();
            let reports = previous.report().zip(sync.report());
            cycles.push(Cycle {
                length: sync.began.saturating_sub(previous.began),
                error: delay + previous_delay,
                is_quiet: reports.map_or(previous.received_tag().is_none(), |(before, after)| {
                    have_same_state(before, after)
                }),
                disk_delay: self.disk_stalls.longest_since(began),
                starts: self.starts - starts,
                connections: self.connections(),
                is_converged: sync.report().is_some_and(is_converged),
                downloads: self.downloads.count() - downloads,
                growth_bytes: sync
                    .messages
                    .body
                    .len()
                    .saturating_sub(previous.messages.body.len()),
                ..cycle
            });
            previous = sync;
            previous_delay = delay;
        }
        Ok(cycles)
    }
}

fn have_same_state(before: &SyncReport, after: &SyncReport) -> bool {
    (&before.document, &before.operation, &before.agent_version)
        == (&after.document, &after.operation, &after.agent_version)
}

fn is_converged(report: &SyncReport) -> bool {
    let document = &report.document;
    document.result == DocumentResult::Applied
        && document.applied_generation == document.seen_generation
}

fn check(cycles: &[Cycle], tempo: f64) -> Check {
    let scaled = |seconds: f64| Duration::from_secs_f64(seconds * tempo);
    let quiet = || {
        cycles
            .iter()
            .filter(|cycle| cycle.is_quiet && !cycle.has_failure)
    };
    let is_rare = |is_unusual: &dyn Fn(&Cycle) -> bool| {
        quiet().filter(|cycle| is_unusual(cycle)).count() < UNUSUAL_MIN
    };

    let lengths: Vec<_> = cycles
        .iter()
        .map(|cycle| Micros::from(cycle.length).to_string())
        .collect();
    ensure(
        is_rare(&|cycle| cycle.length + cycle.error < scaled(SHORT_SECONDS))
            && is_rare(&|cycle| cycle.length > scaled(LONG_SECONDS) + cycle.error),
        format!(
            "a return to one sync about every {} (SYNC-1)",
            Micros::from(scaled(USUAL_INTERVAL_SECONDS))
        ),
        format!("syncs after {}", lengths.join(", ")),
    )?;

    // An agent may try a rejected document again in each cycle.
    let repeats_work = |cycle: &Cycle| {
        cycle.is_converged && (cycle.other_request.is_some() || cycle.downloads > 0)
    };
    let repeated = quiet().filter_map(|cycle| cycle.other_request).next_back();
    ensure(
        is_rare(&repeats_work),
        "no further work while nothing changes (ANS-1)",
        format!(
            "{} in cycle after cycle",
            repeated.map_or("a download".to_owned(), |endpoint| format!(
                "a request to {endpoint}"
            ))
        ),
    )?;

    let downloads: u64 = cycles.iter().map(|cycle| cycle.downloads).sum();
    ensure(
        downloads <= 2 * cycles.len() as u64,
        "pauses between the attempts of a download (ANS-10)",
        format!("{downloads} downloads in {} sync cycles", cycles.len()),
    )?;

    let growth: usize = cycles.iter().map(|cycle| cycle.growth_bytes).sum();
    ensure(
        !cycles
            .iter()
            .all(|cycle| cycle.growth_bytes >= GROWTH_BYTES_MIN),
        "reports that stay below the size limit for good (WIRE-2)",
        format!(
            "{} reports in a row that each grew, by {growth} bytes in all",
            cycles.len()
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The finding for routine cycles, of which the first `count` are changed.
    fn finding(count: usize, change: impl Fn(&mut Cycle)) -> String {
        let routine = Cycle {
            length: Duration::from_secs(30),
            is_quiet: true,
            is_converged: true,
            ..Cycle::default()
        };
        let mut cycles = vec![routine; CYCLES];
        cycles[..count].iter_mut().for_each(change);
        check(&cycles, 1.0)
            .err()
            .map(|finding| format!("{finding:?}"))
            .unwrap_or_default()
    }

    #[test]
    fn repeated_anomalies_fail() {
        assert!(finding(3, |cycle| cycle.length = Duration::ZERO).contains("SYNC-1"));
        assert!(finding(3, |cycle| cycle.length = Duration::from_mins(5)).contains("SYNC-1"));
        assert!(
            finding(3, |cycle| cycle.other_request = Some("manifest"))
                .contains("a request to manifest")
        );
        assert!(finding(3, |cycle| cycle.downloads = 1).contains("a download in cycle"));
        assert!(
            finding(CYCLES, |cycle| (cycle.is_converged, cycle.downloads) =
                (false, 3))
            .contains("21 downloads")
        );
        assert!(finding(CYCLES, |cycle| cycle.growth_bytes = 40).contains("280 bytes"));
    }

    #[test]
    fn work_and_delays_explain_anomalies() {
        let short = Duration::from_secs(1);
        assert_eq!(finding(2, |cycle| cycle.length = short), "");
        assert_eq!(
            finding(CYCLES, |cycle| (cycle.length, cycle.is_quiet) =
                (short, false)),
            ""
        );
        assert_eq!(
            finding(CYCLES, |cycle| (cycle.length, cycle.error) =
                (short, 20 * short)),
            ""
        );
        assert_eq!(
            finding(CYCLES, |cycle| (cycle.length, cycle.error) =
                (90 * short, 40 * short)),
            ""
        );
        assert_eq!(
            finding(CYCLES, |cycle| (cycle.is_converged, cycle.downloads) =
                (false, 1)),
            ""
        );
        assert_eq!(finding(CYCLES - 1, |cycle| cycle.growth_bytes = 40), "");
    }
}
