//! Functions with the released [`RunResult`] in their signature. Each converts it to a complete
//! result without details.

use std::collections::BTreeMap;

use record::RunResult;
use record::internal::CompleteResult;

use crate::{FaultBand, csv_report, html_report, junit, markdown_report};

fn complete(result: &RunResult) -> CompleteResult {
    result.clone().into()
}

/// A self-contained page. Its one inline script makes the charts interactive, and is not needed to
/// read them.
pub fn html(result: &RunResult, faults: &[FaultBand]) -> String {
    html_report(&complete(result), faults, &BTreeMap::new())
}

/// Like [`html`], with a description of each fault's effect by the fault's name.
pub fn html_with_descriptions(
    result: &RunResult,
    faults: &[FaultBand],
    descriptions: &BTreeMap<String, String>,
) -> String {
    html_report(&complete(result), faults, descriptions)
}

/// The report's tables, for a pull request or a CI summary.
pub fn markdown(result: &RunResult) -> String {
    markdown_report(&complete(result))
}

/// Columns: `section`, `name`, `field` and `value`.
pub fn csv(result: &RunResult) -> String {
    csv_report(&complete(result))
}

/// One test for the verdict, so that an overloaded or interrupted run is never green, and one per
/// check.
pub fn of_run(result: &RunResult) -> String {
    junit::run_suite(&complete(result))
}
