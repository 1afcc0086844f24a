//! Measures request lateness while the portal rejects all of 1,000 agents as too old. They all
//! fetch manifests, download binaries, restart and back off at the same time.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use protocol::problem::ProblemCode;
use record::Outcome;

use crate::runs::run_allowing_failures;
use crate::{Measurements, example};

/// The start and the end of the storm in the shipped scenario.
const STORM: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(120)];

pub(crate) fn measure() -> Result<Measurements> {
    let mut scenario = example::shipped("storm-426")?;
    [scenario.warm_up, scenario.duration] = STORM;
    let result = run_allowing_failures(scenario, None, |_| false)?;
    let too_old = Outcome::Problem(ProblemCode::ProtocolTooOld);
    let rejections = result.account.total().ended[too_old];
    ensure!(
        rejections >= result.fleet.agents,
        "only {rejections} requests were rejected, too few for a storm"
    );
    let lateness = result.figures.lateness.context("no request was measured")?;
    Ok([
        ("lateness_p99_ms", lateness.p99.0 as f64 / 1e3),
        ("lateness_p50_ms", lateness.p50.0 as f64 / 1e3),
    ]
    .into())
}
