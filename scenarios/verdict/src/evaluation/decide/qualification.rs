//! The facts that follow the reason of a verdict without changing it.

use std::time::Duration;

use results::diagnosis::{FindingKind, Recovery};
use results::invariant::Invariant;
use results::run::StepStatus;
use results::traffic::Origin;
use results::{Declaration, Details, Exit, Quantity, Verdict};

use super::failure::Failure;
use super::failures::{self, Failures};
use super::problem::Problem;
use super::tested_failures::FailureOrigin;
use crate::evaluation::measure::Measurements;
use crate::evaluation::measure::failed_checks::FailedChecks;
use crate::evaluation::measure::requirements::{Exemption, Requirement};
use crate::evaluation::measure::timeline::FaultWarning;
use crate::evaluation::{FinishedRun, portal_kind_of};
use scenario::expect::{CoarsePeak, Expected, Limit, Omission};
use scenario::{PortalKind, UnusedSetting};

#[derive(Debug)]
pub(crate) enum Qualification<'a> {
    /// The requirement would have failed without what it left out.
    Omission(&'a Requirement<'a>, Omission),
    SkippedAsOptional {
        expectations: u64,
        steps: u64,
    },
    /// Some agents gave up or never enrolled.
    LostAgents,
    NoDocument,
    UncheckedContent,
    /// Many requests failed at some time of the run.
    Failures(Failures, FailureOrigin),
    StillFailing {
        agents: u64,
    },
    UnansweredAtEnd {
        requests: u64,
    },
    FailedAddon {
        name: &'a str,
        agents: u64,
    },
    FailedService {
        hosts: u64,
    },
    /// A setting that the command line made ineffective.
    WaivedSetting(UnusedSetting),
    CoarsePeak(CoarsePeak),
    /// What agent processes cannot show, in the words with which the run announced that at its
    /// start.
    Announced(String),
    WaivedInvariants(&'a [Invariant]),
    /// The default invariants that need a sync, in a run that rejected every agent on purpose.
    UncheckedAfterRejection(Vec<Invariant>),
    FaultWarning(&'a FaultWarning),
    MoreFaultWarnings,
    /// The portal became slower throughout the run, so a longer run could fail.
    SlowedDown,
    StillSlow,

    /// An outranked problem that changes how to read the worst one, and the number of further such
    /// problems.
    Also {
        problem: Problem<'a>,
        more: usize,
    },
    /// A failed limit on a number of successes was written for a shorter run than that of
    /// `--duration`.
    OutgrownLimit {
        limit: Quantity,
        written_for: Duration,
    },
    /// The message of an early stop comes from Kubernetes or a shard, and has no remedy of its own.
    RepeatStoppedRun,
    /// Likewise for a message of the user's control adapter.
    FixControlCall,

    /// The checks that are declared to fail, and that had this outcome.
    Declared(Vec<&'a Declaration>, Verdict),
    SharedSecrets(Vec<&'a Declaration>),
}

impl<'a> Qualification<'a> {
    pub(super) fn of_pass(run: FinishedRun<'a>, measurements: &'a Measurements<'a>) -> Vec<Self> {
        let scenario = run.scenario;
        let result = run.result;
        let requirements = &measurements.requirements;
        let mut qualifications = Vec::new();

        for requirement in requirements.iter().filter(|it| it.has_passed()) {
            let omission = requirement.omission;
            qualifications.extend(omission.map(|omission| Self::Omission(requirement, omission)));
        }
        qualifications.extend(skipped_as_optional(run, requirements));
        if result.fleet.lost > 0 {
            qualifications.push(Self::LostAgents);
        }
        let has_no_document = result.fleet.responses.agents_with_document == 0;
        if result.run.portal.is_some() && scenario.has_documents() && has_no_document {
            qualifications.push(Self::NoDocument);
        }
        if result.run.portal.is_some() && measurements.has_unchecked_content {
            qualifications.push(Self::UncheckedContent);
        }
        qualifications.extend(failures::qualifications(run, requirements));

        let settings = scenario.waived_settings();
        qualifications.extend(settings.into_iter().map(Self::WaivedSetting));
        let peaks = requirements.iter().filter_map(|it| it.coarse_peak);
        qualifications.extend(peaks.map(Self::CoarsePeak));

        let invariants = scenario.required_invariants(portal_kind_of(result));
        qualifications.extend(
            scenario
                .processes
                .untested(&invariants)
                .map(Self::Announced),
        );
        qualifications.extend(scenario.untested_on_node().map(Self::Announced));
        let waived = &measurements.unchecked_invariants.waived;
        if !waived.is_empty() {
            qualifications.push(Self::WaivedInvariants(waived));
        }

        let warnings = &measurements.timeline.warnings;
        qualifications.extend(warnings.first().map(Self::FaultWarning));
        if warnings.len() > 1 {
            qualifications.push(Self::MoreFaultWarnings);
        }
        qualifications
    }

    pub(super) fn of_failure(
        run: FinishedRun<'a>,
        exit: Exit,
        problems: &[Problem<'a>],
    ) -> Vec<Self> {
        let also = |is_wanted: fn(&Problem<'_>) -> bool| {
            let mut wanted = problems.iter().filter(|problem| is_wanted(problem));
            Some(Self::Also {
                problem: wanted.next()?.clone(),
                more: wanted.count(),
            })
        };

        let mut qualifications = Vec::new();
        match exit {
            Exit::Failed => {
                // Without this, a reader would assume that the whole timeline took effect.
                qualifications.extend(also(|it| matches!(it, Problem::Untested(_))));
                qualifications.extend(also(|it| matches!(it, Problem::ShortOfTime { .. })));
                qualifications.extend(outgrown_limit(run, problems));
            }
            Exit::NoData => qualifications.extend(missing_remedy(run)),
            // A panic may have caused a violation.
            Exit::Broken => {
                qualifications.extend(run.details.panics.first().map(|panic| Self::Also {
                    problem: Problem::Panic(panic),
                    more: 0,
                }));
            }
            Exit::Passed | Exit::Usage | Exit::Overloaded | Exit::Preflight | Exit::Interrupted => {
            }
        }
        qualifications
    }

    /// These follow any verdict.
    pub(crate) fn of_declarations(checks: &FailedChecks<'a>, details: &Details) -> Vec<Self> {
        let mut qualifications = Vec::new();
        for outcome in [Verdict::Fail, Verdict::Pass] {
            let declared = checks.expected.with_outcome(Some(outcome));
            if !declared.is_empty() {
                qualifications.push(Self::Declared(declared, outcome));
            }
        }

        let secrets = checks.declarations.shared_secrets.iter();
        let used: Vec<_> = secrets
            .filter(|secret| details.shared_secrets.contains(&secret.name))
            .collect();
        if !used.is_empty() {
            qualifications.push(Self::SharedSecrets(used));
        }
        qualifications
    }

    pub(super) fn of_trend(details: &Details) -> Option<Self> {
        let mut findings = details.findings.iter();
        if findings.any(|finding| finding.kind == FindingKind::Drift) {
            return Some(Self::SlowedDown);
        }
        let stayed_slow = details.incidents.iter().any(|incident| {
            incident.kind == FindingKind::Slow
                && incident.origin == Origin::Target
                && incident.recovery == Recovery::NotRecovered
                && 2 * incident.slow > incident.sent
        });
        stayed_slow.then_some(Self::StillSlow)
    }
}

fn skipped_as_optional<'a>(
    run: FinishedRun<'_>,
    requirements: &[Requirement<'_>],
) -> Option<Qualification<'a>> {
    let expectations = requirements
        .iter()
        .filter(|requirement| matches!(requirement.exemption, Some(Exemption::Skipped { .. })))
        .count() as u64;
    let timeline = run.result.timeline.iter();
    let steps = timeline
        .filter(|step| step.became == StepStatus::LeftOut)
        .count() as u64;
    (expectations + steps > 0).then_some(Qualification::SkippedAsOptional {
        expectations,
        steps,
    })
}

fn outgrown_limit<'a>(run: FinishedRun<'_>, problems: &[Problem<'_>]) -> Option<Qualification<'a>> {
    let limits_successes = |expected: &Expected| match expected {
        Expected::Count {
            outcome,
            limit: Limit::AtMost(1..),
            during,
            ..
        }
        | Expected::CountPerAgent {
            outcome, during, ..
        } => outcome.includes_successes() && during.to.is_none(),
        _ => false,
    };
    let failed = problems.iter().find_map(|problem| {
        let Problem::Failed(Failure { requirement, .. }) = problem else {
            return None;
        };
        limits_successes(&requirement.expectation()?.expected).then_some(requirement)
    })?;
    let limit = failed.evaluation.bound.limit();

    let mut spec = run.scenario.spec.clone();
    spec.duration.take()?;
    let written = run.scenario.reparsed(spec)?;
    let written_for = written.duration;
    // A limit with `per` grows with the run.
    let has_grown = matches!(
        written.expect.get(failed.index)?.expected,
        Expected::CountPerAgent { at_most, .. } if Quantity::Count(at_most) != limit
    );
    (written_for < run.scenario.duration && !has_grown)
        .then_some(Qualification::OutgrownLimit { limit, written_for })
}

fn missing_remedy<'a>(run: FinishedRun<'_>) -> Option<Qualification<'a>> {
    let result = run.result;
    if result.stopped.is_some() {
        return Some(Qualification::RepeatStoppedRun);
    }
    let mut steps = run.scenario.timeline.iter().zip(&result.timeline);
    let has_failed_call = steps.any(|(entry, step)| {
        entry.action.capability().is_some()
            && matches!(&step.became, StepStatus::Done(execution) if execution.refused > 0)
    });
    (has_failed_call && portal_kind_of(result) == PortalKind::Foreign)
        .then_some(Qualification::FixControlCall)
}
