//! Measures the CPU cost of a signed sync over a kept-alive TLS connection, for the generator and
//! the portal. 1,000 agents sync in a nearly closed loop.

use anyhow::{Context as _, Result, ensure};
use scenario::Arrival;

use crate::Measurements;
use crate::runs::{RunSample, run, sync_only_scenario};

const AGENTS: u64 = 1_000;
/// Makes a sync due 60 ms after the previous one, about the time that two CPUs need for 1,000
/// syncs. With a smaller value, the cluster configuration, which is due every 20 sync intervals,
/// would be due at every sync.
const TIME_SCALE: f64 = 0.002;
/// Time for all on-demand allocations to finish.
const SETTLE_SECONDS: f64 = 2.0;
const MEASURE_SECONDS: f64 = 6.0;
/// A limit for a run that never settles. Normally the run stops after the measurement.
const RUN_SECONDS_MAX: u64 = 60;

pub(crate) fn measure() -> Result<Measurements> {
    let mut scenario = sync_only_scenario(AGENTS, Arrival::AllAtOnce, TIME_SCALE)?;
    scenario.duration = std::time::Duration::from_secs(RUN_SECONDS_MAX);
    scenario.warm_up = std::time::Duration::ZERO;
    let mut settled: Option<RunSample> = None;
    let mut first: Option<RunSample> = None;
    let mut last: Option<RunSample> = None;
    run(scenario, None, |sample| {
        if sample.converged == AGENTS {
            let settled = settled.get_or_insert(sample);
            if sample.seconds >= settled.seconds + SETTLE_SECONDS {
                let first = first.get_or_insert(sample);
                last = Some(sample);
                return sample.seconds >= first.seconds + MEASURE_SECONDS;
            }
        }
        false
    })?;
    let (first, last) = first.zip(last).context("the fleet never settled")?;
    let syncs = last.syncs - first.syncs;
    ensure!(syncs > 0.0, "no sync was measured");
    Ok([
        (
            "generator_us",
            (last.generator_us - first.generator_us) / syncs,
        ),
        ("portal_us", (last.portal_us - first.portal_us) / syncs),
        ("syncs_per_second", syncs / (last.seconds - first.seconds)),
    ]
    .into())
}
