//! Chooses the baselines to use. Unsuitable ones are left out as long as one remains, so that an
//! overloaded run or an edited scenario does not block a job until it has left the history, and an
//! outage does not make later outages look normal.

use results::{Verdict, pluralize};

use super::run::ComparedRun;
use super::{Comparison, setup_differences, unreliability};

#[derive(Clone, Copy)]
pub(super) struct Baseline<'a> {
    /// Its position among the arguments, from 1.
    pub(super) number: usize,
    pub(super) run: ComparedRun<'a>,
}

impl Baseline<'_> {
    pub(super) fn warning(&self, predicate: &str) -> String {
        let number = self.number;
        match self.run.file {
            Some(file) => format!("{file}: baseline {number} {predicate}"),
            None => format!("baseline {number} {predicate}"),
        }
    }

    /// Why it does not show the target's normal behaviour.
    fn failure(&self) -> Option<String> {
        let incomplete = self.run.incomplete_steps().len() as u64;
        if self.run.result.verdict == Verdict::Fail {
            Some("it ended in FAIL".to_owned())
        } else if incomplete > 0 {
            let steps = pluralize(incomplete, "timeline step");
            Some(format!("it did not complete {steps}"))
        } else {
            None
        }
    }
}

/// A comparison without rows, and the baselines to use.
pub(super) fn select<'a>(
    baselines: &[ComparedRun<'a>],
    candidate: ComparedRun<'_>,
) -> (Comparison, Vec<Baseline<'a>>) {
    let mut comparison = Comparison::default();
    let all: Vec<_> = (1..)
        .zip(baselines)
        .map(|(number, &run)| Baseline { number, run })
        .collect();

    let mut used: Vec<Baseline<'a>> = Vec::new();
    let mut omissions = Vec::new();
    for &baseline in &all {
        let mut setup = setup_differences(baseline.run, candidate);
        // A candidate among its baselines would always be within their range.
        if all.len() > 1 && is_same(baseline.run, candidate) {
            setup
                .incomparable
                .push("the baseline is the candidate's own run".to_owned());
        }
        if used.iter().any(|other| is_same(baseline.run, other.run)) {
            setup.incomparable.push("it repeats another one".to_owned());
        }
        match setup.incomparable.first() {
            Some(reason) => omissions.push(baseline.warning(&format!("is left out: {reason}"))),
            None => used.push(baseline),
        }
        add_new(&mut comparison.incomparable, setup.incomparable);
        add_new(&mut comparison.warnings, setup.warnings);
    }

    if used.is_empty() {
        used = all;
    } else {
        comparison.incomparable.clear();
        comparison.warnings.extend(omissions);
        if all.len() > 1 {
            comparison.warnings.extend(remove_failed(&mut used));
        }
    }
    comparison
        .incomparable
        .extend(unreliability("candidate", candidate.result));
    (comparison, used)
}

/// Leaves out the baselines that failed, unless all did. Returns a warning for each.
fn remove_failed(used: &mut Vec<Baseline<'_>>) -> Vec<String> {
    let has_healthy = used.iter().any(|baseline| baseline.failure().is_none());
    let warning = |baseline: &Baseline<'_>| {
        let failure = baseline.failure()?;
        Some(baseline.warning(&if has_healthy {
            format!("is left out: {failure}")
        } else {
            format!("is used although {failure}, because there is no better one")
        }))
    };
    let warnings = used.iter().filter_map(warning).collect();
    if has_healthy {
        used.retain(|baseline| baseline.failure().is_none());
    }
    warnings
}

fn is_same(one: ComparedRun<'_>, other: ComparedRun<'_>) -> bool {
    let one = one.result;
    let other = other.result;
    // In virtual time, different runs have the same start. Their notes have their digests.
    let has_same_requests = || one.notes == other.notes && one.samples == other.samples;
    one.run == other.run && (!other.is_virtual() || has_same_requests())
}

fn add_new(messages: &mut Vec<String>, mut more: Vec<String>) {
    more.retain(|it| !messages.contains(it));
    messages.append(&mut more);
}
