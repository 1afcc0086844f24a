//! Words the qualifications of a verdict.

use results::invariant::Invariant;
use results::{Micros, expected_failures_clause, grouped, pluralize, shared_secrets_clause};

use super::problem;
use crate::evaluation::FinishedRun;
use crate::evaluation::decide::failures::Failures;
use crate::evaluation::decide::qualification::Qualification;
use crate::evaluation::decide::tested_failures::FailureOrigin;
use crate::evaluation::measure::timeline::{FaultWarning, Repetitions};
use scenario::expect::CoarsePeak;

/// One clause of the reason for each qualification.
pub(crate) fn clauses(run: FinishedRun<'_>, qualifications: &[Qualification<'_>]) -> Vec<String> {
    qualifications
        .iter()
        .map(|qualification| clause(run, qualification))
        .collect()
}

/// The lines for a terminal. They leave out the failures that the run set out to test.
pub(super) fn shown(run: FinishedRun<'_>, qualifications: &[Qualification<'_>]) -> Vec<String> {
    let line = |qualification: &Qualification<'_>| {
        let clause = clause(run, qualification);
        match qualification {
            Qualification::Failures(_, FailureOrigin::Tested) => None,
            Qualification::Failures(_, FailureOrigin::Injected) => {
                Some(format!("{clause}, all because of injected faults"))
            }
            _ => Some(clause),
        }
    };
    qualifications.iter().filter_map(line).collect()
}

fn clause(run: FinishedRun<'_>, qualification: &Qualification<'_>) -> String {
    let fleet = &run.result.fleet;
    match qualification {
        Qualification::Omission(requirement, omission) => {
            format!("{}: {omission}", requirement.evaluation.text)
        }
        Qualification::SkippedAsOptional {
            expectations,
            steps: 0,
        } => format!(
            "skipped as optional: {}",
            pluralize(*expectations, "expectation")
        ),
        Qualification::SkippedAsOptional {
            expectations,
            steps,
        } => format!(
            "skipped as optional: {} and {}",
            pluralize(*expectations, "expectation"),
            pluralize(*steps, "step")
        ),
        Qualification::LostAgents => format!(
            "{} of {} agents gave up or never enrolled",
            grouped(fleet.lost),
            grouped(fleet.agents)
        ),
        Qualification::NoDocument => "no agent received a document".to_owned(),
        Qualification::UncheckedContent => "not all content was checked (see the notes)".to_owned(),

        Qualification::Failures(failures, _) => describe_failures(run, failures),
        Qualification::StillFailing { agents } => format!(
            "{} of {} agents were still failing at the end",
            grouped(*agents),
            grouped(fleet.agents)
        ),
        Qualification::UnansweredAtEnd { requests } => format!(
            "{} requests at the end never got a response",
            grouped(*requests)
        ),
        Qualification::FailedAddon { name, agents } => format!(
            "{} reported add-on `{name}` as failed",
            pluralize(*agents, "agent")
        ),
        Qualification::FailedService { hosts } => format!(
            "{} reported a service as failed",
            pluralize(*hosts, "host")
        ),

        Qualification::WaivedSetting(setting) => setting.to_string(),
        Qualification::CoarsePeak(CoarsePeak { agents, requests }) => format!(
            "with {agents} agents, only more than {requests} requests in a second count as a peak"
        ),
        Qualification::Announced(text) => text.clone(),
        Qualification::WaivedInvariants(invariants) => {
            format!("untested at this target: {}", list(invariants))
        }
        Qualification::UncheckedAfterRejection(invariants) => format!(
            "untested, because every agent was rejected as planned: {}",
            list(invariants)
        ),
        Qualification::FaultWarning(warning) => fault_warning(warning),
        Qualification::MoreFaultWarnings => "the notes have more warnings about faults".to_owned(),
        Qualification::SlowedDown => "the portal slowed down".to_owned(),
        Qualification::StillSlow => "the portal was still slow at the end".to_owned(),

        Qualification::Also { problem, more } => {
            let message = problem::message(run, problem);
            match more {
                0 => format!("also, {message}"),
                more => format!("also, {message} (and {more} more)"),
            }
        }
        Qualification::OutgrownLimit { limit, written_for } => format!(
            "the limit of {limit} has no `to`, so it also counts the time that --duration added to the file's {}; omit --duration, or add a `to`",
            Micros::from(*written_for).format_elapsed()
        ),
        Qualification::RepeatStoppedRun => {
            "remedy: remove the cause of the early stop and repeat the run, because a partial run cannot pass"
                .to_owned()
        }
        Qualification::FixControlCall => {
            "remedy: for an error from --control, read your adapter's log and fix that call (docs/target-reference.md)"
                .to_owned()
        }

        Qualification::Declared(declared, outcome) => {
            expected_failures_clause(declared, *outcome).unwrap_or_default()
        }
        Qualification::SharedSecrets(used) => shared_secrets_clause(used).unwrap_or_default(),
    }
}

fn list(invariants: &[Invariant]) -> String {
    let names: Vec<_> = invariants.iter().map(|it| it.name()).collect();
    names.join(", ")
}

fn describe_failures(run: FinishedRun<'_>, failures: &Failures) -> String {
    // The shares of the expectations leave the warm-up out.
    let period = if results::requests::has_warm_up(run.result) {
        ", counting the warm-up"
    } else {
        ""
    };
    match failures {
        Failures::Requests {
            endpoints,
            most_frequent,
        } => {
            let mut counts = Vec::new();
            for row in endpoints {
                let errors = grouped(row.errors);
                let requests = grouped(row.requests);
                counts.push(format!("{errors} of {requests} {}", row.endpoint));
            }
            format!(
                "{} requests failed (most often {most_frequent}){period}",
                counts.join(", ")
            )
        }
        Failures::Time(share) => format!(
            "agents were failing {:.0} % of the time{period}",
            100.0 * share
        ),
    }
}

pub(super) fn fault_warning(warning: &FaultWarning) -> String {
    match warning {
        FaultWarning::Audit(text) => text.clone(),
        FaultWarning::PartlyTriggered {
            fault,
            repetitions: Repetitions { all, triggered },
        } => format!("fault `{fault}` triggered in only {triggered} of its {all} repetitions"),
    }
}
