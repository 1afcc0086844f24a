//! Words the verdict of a run whose external target let no agent in. It names only that cause.

use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::{Conclusion, Exit};

use super::problem::stopped_early;
use crate::evaluation::FinishedRun;
use crate::evaluation::measure::requirements::Requirement;
use crate::evaluation::rejection::Rejection;

/// The reason and the conclusion.
pub(super) fn verdict(
    run: FinishedRun<'_>,
    exit: Exit,
    rejection: Rejection<'_>,
    requirements: &[Requirement<'_>],
) -> (String, Conclusion) {
    let failed_checks = requirements
        .iter()
        .filter(|requirement| requirement.expectation().is_none() && requirement.has_failed());
    let mut remarks: Vec<_> = failed_checks
        .map(|check| format!("also: {}", check.evaluation.message()))
        .collect();
    let stopped = run.result.stopped.as_deref().map(stopped_early);
    if rejection.has_stopped_run() {
        // The reason for that stop has the remedy.
        remarks.extend(stopped);
    } else {
        remarks.extend(stopped.map(|stopped| format!("also, {stopped}")));
        remarks.push(format!("next: {}", next_step(run, rejection)));
    }

    let subject = subject(rejection);
    let status = status(rejection);
    let response = match &rejection.error.occurrences.example {
        Some(example) => format!("{status}: {example}"),
        None => status.clone(),
    };
    let whole = format!("{subject}: {response}");
    let reason = format!("{whole}; {}", remarks.join("; "));

    // A long response gets a line of its own, so that it is neither cut nor repeated.
    let sentence =
        if Conclusion::fits(exit, &whole) || rejection.error.occurrences.example.is_none() {
            whole
        } else {
            remarks.insert(0, format!("response: {response}"));
            format!("{subject}: {status}")
        };
    let conclusion = Conclusion {
        sentence,
        remarks,
        is_qualified: false,
    };
    (reason, conclusion)
}

pub(super) fn subject(rejection: Rejection<'_>) -> &'static str {
    if rejection.is_manager() {
        "no host checked in"
    } else {
        "no agent enrolled"
    }
}

fn status(rejection: Rejection<'_>) -> String {
    let kind = &rejection.error.kind;
    let status = kind.status.map(|status| format!("HTTP {status}"));
    let words: Vec<&str> = status
        .iter()
        .chain(&kind.code)
        .map(String::as_str)
        .collect();
    words.join(" ")
}

fn next_step(run: FinishedRun<'_>, rejection: Rejection<'_>) -> String {
    let url = run.result.run.portal.as_deref().unwrap_or_default();
    match rejection.error.kind.outcome {
        _ if rejection.is_about_key() => {
            "check the key in --api-key-file, and repeat the run".to_owned()
        }
        _ if rejection.is_manager() => {
            "check the URL in --manager and the Manager's log, and repeat the run".to_owned()
        }
        Outcome::Problem(ProblemCode::TokenUsed | ProblemCode::TokenExpired) => {
            "create new tokens, and repeat the run".to_owned()
        }
        _ => format!(
            "`loadgen probe --portal {url}`, with this run's --tokens or --control and any --dialect, --header or --ca-file"
        ),
    }
}
