//! The reports that accompany a result file.

use std::io;
use std::path::Path;

use agent_drive::files::{Outlives, replace};
use record::micros::Window;
use record::{Micros, RunResult};
use report::FaultBand;
use scenario::fault::Lasting;
use scenario::{Action, Scenario};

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
            Outlives::ProgramEnd,
        )
        .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    }
    Ok(())
}

/// The result has the time of each step, and its copy of the scenario has the faults' durations.
fn fault_bands(result: &RunResult) -> Vec<FaultBand> {
    let run = &result.run;
    let Ok(scenario) = Scenario::of_run(run) else {
        return Vec::new();
    };
    let end = run.window.until;
    let profile: Vec<_> = scenario
        .portal
        .profile
        .rules(scenario.portal.chance)
        .into_iter()
        .map(|it| Action::Inject(Box::new(it)))
        .collect();
    let performed = scenario
        .timeline
        .iter()
        .zip(&result.timeline)
        .filter_map(|(entry, step)| Some((step.done_until(end)?.at, &entry.action)));
    let mut steps: Vec<_> = profile
        .iter()
        .map(|it| (Micros::ZERO, it))
        .chain(performed)
        .collect();
    steps.sort_by_key(|(at, _)| *at);
    let mut bands = Vec::<FaultBand>::new();
    for (at, action) in steps {
        match action {
            Action::Inject(injection) => {
                let rule = &injection.rule;
                let until = match rule.lasts {
                    Lasting::For(duration) => end.min(at + duration.into()),
                    Lasting::UntilCleared => end,
                };
                bands.push(FaultBand {
                    name: rule.name.to_string(),
                    window: Window {
                        from: at + rule.when.after.into(),
                        until,
                    },
                });
            }
            Action::Clear(name) => {
                for band in bands
                    .iter_mut()
                    .filter(|band| name.as_ref().is_none_or(|name| *name == band.name))
                {
                    band.window.until = band.window.until.min(at);
                }
            }
            Action::Crash { .. } | Action::ResetPortal | Action::RestartPortal { .. } => bands
                .push(FaultBand {
                    name: action.text(),
                    window: Window {
                        from: at,
                        until: at,
                    },
                }),
            _ => {}
        }
    }
    bands.retain(|band| band.window.from <= band.window.until);
    bands
}
