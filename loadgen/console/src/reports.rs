//! The reports that accompany a result file.

use std::io;
use std::path::Path;

use agent_drive::files::{Durability, replace};
use record::RunResult;
use report::FaultBand;
use scenario::Scenario;

/// The HTML report's file name.
pub const HTML: &str = "report.html";
/// The JUnit report's file name.
pub const JUNIT: &str = "junit.xml";

/// The HTML report, with the scenario's faults as bands.
pub fn html(result: &RunResult) -> String {
    report::html(result, &fault_bands(result))
}

pub(crate) fn write(result: &RunResult, directory: &Path) -> io::Result<()> {
    for (name, text) in [(JUNIT, report::junit::of_run(result)), (HTML, html(result))] {
        replace(
            &directory.join(name),
            0o666,
            text.as_bytes(),
            Durability::ProgramEnd,
        )
        .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    }
    Ok(())
}

fn fault_bands(result: &RunResult) -> Vec<FaultBand> {
    let periods = Scenario::of_run(&result.run).map(|scenario| scenario.fault_periods(result));
    let bands = periods.into_iter().flatten().map(|it| FaultBand {
        name: it.name,
        window: it.window,
    });
    bands.collect()
}
