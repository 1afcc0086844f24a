//! The properties of a run that change its statistics although the target is the same.

use results::run::StepStatus;
use results::{RunResult, Verdict};

pub(super) fn capacity(result: &RunResult) -> String {
    match &result.capacity {
        None => "not searched".to_owned(),
        Some(capacity) => format!("{} agents", capacity.agents.unwrap_or(0)),
    }
}

pub(crate) fn agents(result: &RunResult) -> String {
    result.fleet.agents.to_string()
}

pub(crate) fn duration(result: &RunResult) -> String {
    result.run.window.until.to_string()
}

pub(crate) fn time(result: &RunResult) -> String {
    if result.is_virtual() {
        "virtual"
    } else {
        "real"
    }
    .to_owned()
}

pub(super) fn skipped_expectations(result: &RunResult) -> String {
    let expectations = result.expectations.iter();
    let skipped = expectations.filter(|expectation| expectation.verdict == Verdict::Skipped);
    skipped.count().to_string()
}

pub(crate) fn skipped_steps(result: &RunResult) -> String {
    let steps = result.timeline.iter();
    let skipped = steps.filter(|step| step.became == StepStatus::LeftOut);
    skipped.count().to_string()
}

pub(crate) fn target(result: &RunResult) -> String {
    let url = result.run.portal.as_deref();
    url.unwrap_or("the mock portal").to_owned()
}

pub(crate) fn generator_cpus(result: &RunResult) -> String {
    let cpus = result.run.hosts.iter().map(|host| u64::from(host.cpus));
    cpus.sum::<u64>().to_string()
}

pub(crate) fn generator_version(result: &RunResult) -> String {
    result.run.versions.values().cloned().collect()
}
