//! Finds the signs that the generator could not keep up in a finished run.
//!
//! Lateness explains a violation of `single-leader`, which then gives OVERLOADED, if any request
//! started later than `lateness_p99_at_most`, or later than 15 s times the smallest tempo (at least
//! 150 ms).

use std::time::Duration;

use protocol::limits::{LEASE_MARGIN_MS, LEASE_TIME_SCALE_MIN};
use results::Micros;
use results::invariant::InvariantReport;
use results::population::PopulationPart;
use results::traffic::LatencyKind;

use crate::evaluation::FinishedRun;
use crate::evaluation::certain_overload::SHORTAGES;
use scenario::expect::from_start;
use scenario::{InvariantId, Share};

/// A sign that the generator, not the portal, was the bottleneck.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Overload<'a> {
    Late {
        p99: Micros,
        allowed: Micros,
    },
    Dropped {
        dropped: u64,
        planned: u64,
        allowed: Share,
    },
    /// The generator's greatest lateness can have caused the violations of an invariant.
    ExplainsViolation {
        lateness: Micros,
        invariant: &'a InvariantReport,
    },
    Shortage {
        resource: &'static str,
        unsent: u64,
    },
    MissingAgents(&'a PopulationPart),
}

impl<'a> Overload<'a> {
    pub(crate) fn all_in(run: FinishedRun<'a>) -> Vec<Self> {
        let result = run.result;
        let limits = &run.scenario.generator;
        let total = result.account.total();
        let mut overloads = Vec::new();

        let allowed = Micros::from(limits.lateness_p99_at_most);
        if let Some(p99) = result.samples.lateness.quantile(0.99)
            && p99 > allowed
        {
            overloads.push(Self::Late { p99, allowed });
        }

        if total.dropped as f64 > limits.dropped_share_at_most.get() * total.planned as f64 {
            overloads.push(Self::Dropped {
                dropped: total.dropped,
                planned: total.planned,
                allowed: limits.dropped_share_at_most,
            });
        }

        for invariant in result.referees.iter().filter(|report| report.breaches > 0) {
            if let Some(lateness) = explaining_lateness(run, invariant) {
                overloads.push(Self::ExplainsViolation {
                    lateness,
                    invariant,
                });
            }
        }

        for (outcome, resource) in SHORTAGES {
            if let unsent @ 1.. = total.ended[outcome] {
                overloads.push(Self::Shortage { resource, unsent });
            }
        }

        let populations = result.populations.iter();
        let incomplete = populations.filter(|part| part.agent_count() < part.count);
        overloads.extend(incomplete.map(Self::MissingAgents));
        overloads
    }
}

/// The 99th percentile of the lateness in the warm-up, if it exceeds the limit. That does not
/// affect the verdict, but the whole run's latencies are then not the portal's.
pub(crate) fn late_warm_up(run: FinishedRun<'_>) -> Option<Micros> {
    let warm_up = from_start(run.result.run.window.from);
    let latencies = run.result.series.latencies();
    let lateness = latencies.quantile(LatencyKind::Lateness, warm_up, 0.99)?;
    (lateness > Micros::from(run.scenario.generator.lateness_p99_at_most)).then_some(lateness)
}

/// The generator's maximum lateness, if it is large enough to have caused the violations in
/// `report`.
pub(super) fn explaining_lateness(
    run: FinishedRun<'_>,
    report: &InvariantReport,
) -> Option<Micros> {
    let checks_durations =
        InvariantId::new(report.number).is_some_and(InvariantId::checks_durations);
    let max_lateness = run.result.samples.lateness.max()?;

    // A scenario may allow more lateness than a Lease does. The change itself needs a part of the
    // margin.
    let populations = run.scenario.populations.iter();
    let tempo = populations
        .map(|population| population.tempo)
        .fold(1.0, f64::min);
    let tolerated = Duration::from_millis(LEASE_MARGIN_MS / 2);
    let tolerated = tolerated.mul_f64(tempo.max(LEASE_TIME_SCALE_MIN));
    let limit = Micros::from(run.scenario.generator.lateness_p99_at_most.min(tolerated));
    (checks_durations && max_lateness > limit).then_some(max_lateness)
}
