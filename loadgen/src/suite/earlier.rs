//! Finds the results of an earlier attempt that `--only-failed` keeps.
//!
//! A kept result must be the PASS of the same run. Anything else, also an unreadable one, is
//! repeated, which costs only time.

use std::collections::BTreeMap;
use std::path::Path;

use agent_drive::secrets::is_secret_label;
use fleet::metrics::report::redacted_tags;
use fleet_cli::run::{RESULT, previous_suite};
use results::{Exit, RunResult, Verdict};
use scenario::Scenario;

use super::outcome::Outcome;
use super::plan::PlannedRun;
use crate::result_file;

/// Where the runs of a suite take place.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    VirtualTime,
    MockPortal,
    External { url: &'a str },
}

/// For each run, the outcome to keep. `None` if `out` has no earlier suite.
pub(super) fn outcomes(
    out: &Path,
    runs: &[PlannedRun],
    target: Target<'_>,
) -> Option<Vec<Option<Outcome>>> {
    let suite = previous_suite(out)?;
    let kept = |run: &PlannedRun| {
        let mut listed = suite.runs.iter();
        listed
            .find(|it| it.exit == Exit::Passed && it.directory.as_ref() == Some(&run.directory))?;
        let file = out.join(&run.directory).join(RESULT);
        let result = result_file::read(&file).ok()?;
        (result.verdict == Verdict::Pass && is_same_run(&result, &run.scenario, target))
            .then(|| Outcome::of_earlier(&result, file))
    };
    Some(runs.iter().map(kept).collect())
}

fn is_same_run(result: &RunResult, scenario: &Scenario, target: Target<'_>) -> bool {
    let run = &result.run;
    let is_same_target = match (target, &run.portal) {
        (Target::VirtualTime, None) => result.is_virtual(),
        (Target::MockPortal, None) => !result.is_virtual(),
        (Target::External { url }, Some(stored)) => {
            stored.trim_end_matches('/') == url.trim_end_matches('/')
        }
        _ => false,
    };
    // The other overrides are what the run itself adapted.
    let options = |mut overrides: BTreeMap<String, String>| {
        overrides.retain(|name, _| name.starts_with("--"));
        overrides
    };
    is_same_target
        && run.scenario_toml == scenario.text_without_labels(is_secret_label)
        && run.seed == scenario.seed
        && options(run.overrides.clone()) == options(scenario.stored_overrides())
        && result.details.declarations == scenario.spec.declarations
        && result.details.tags == redacted_tags(&scenario.spec.tags)
}
