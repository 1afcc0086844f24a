//! Words a failed requirement for the last lines: what was measured, and then why.

use results::Evaluation;
use results::diagnosis::Incident;
use results::traffic::{Origin, Symptom};
use results::{Micros, grouped};
use scenario::expect::Expected;

use crate::evaluation::FinishedRun;
use crate::evaluation::decide::failure::Failure;
use crate::evaluation::measure::requirements::{Requirement, Subject};
use scenario::expect::{Evidence, Expectation};

/// From the most informative wording to the shortest. Each has the measurement. To make room, the
/// title goes first, then the details, then an injected incident, and last the duty.
pub(super) fn alternatives(
    run: FinishedRun<'_>,
    failure: Failure<'_>,
    is_last_line: bool,
) -> Vec<String> {
    let requirement = failure.requirement;
    let measured = measurement(run, requirement);
    let is_unplanned = failure.has_unplanned_incident();
    let duty = requirement.evaluation.violated_duty();
    let duty = duty.filter(|_| !is_unplanned);
    let title = requirement.expectation().and_then(Expectation::shown_title);

    // No incident or agent is to blame then.
    if let Some(reason) = impossibility(run, requirement).filter(|_| is_last_line) {
        return vec![format!("{measured}; it cannot pass, because {reason}")];
    }

    let mut beginnings = Vec::new();
    match (duty, title) {
        (Some(duty), _) => beginnings.push(format!("{duty}; {measured}")),
        (None, Some(title)) => beginnings.push(format!("{measured} [{title}]")),
        (None, None) => {}
    }
    beginnings.push(measured);

    let worst = worst_clause(&requirement.evaluation);
    let mut with_incident = incident_endings(run, failure);
    with_incident.iter_mut().for_each(|it| it.push_str(&worst));
    let mut without_incident = detail_endings(requirement);
    if is_unplanned && is_last_line {
        // A CI log may show only this line, so it is better too long than without the incident.
        without_incident.clear();
    } else if (duty.is_some() || names_failed_step(requirement)) && failure.cause.is_none() {
        // These say more than a fault that the scenario merely had at the same time.
        with_incident.clear();
    }

    let mut combinations = Vec::new();
    for ending in with_incident.iter().chain(&without_incident) {
        for (position, beginning) in beginnings.iter().enumerate() {
            let drops_duty = duty.is_some() && position > 0;
            combinations.push((drops_duty, format!("{beginning}{ending}")));
        }
    }
    combinations.sort_by_key(|(drops_duty, _)| *drops_duty);
    combinations.into_iter().map(|(_, text)| text).collect()
}

/// Whether the agents themselves have said why their operations did not succeed.
fn names_failed_step(requirement: &Requirement<'_>) -> bool {
    let expected = requirement.expectation().map(|it| &it.expected);
    matches!(expected, Some(Expected::Operations { .. }))
        && requirement.evaluation.cause().is_some()
}

/// Why no agent could have met the expectation. An external target may do what no step does.
fn impossibility(run: FinishedRun<'_>, requirement: &Requirement<'_>) -> Option<String> {
    let expectation = requirement.expectation()?;
    match run.result.run.portal {
        // The cause of a failed `updated` says the same, and which versions the agents run.
        _ if matches!(expectation.expected, Expected::Updated { .. }) => None,
        None => run.scenario.impossibility(expectation),
        Some(_) => run.scenario.unmeetable_deadline(expectation),
    }
}

/// Such as `; the slowest took 4 min 40 s (nodes-7)`, or `; worst: nodes-7`. It may be empty.
fn worst_clause(evaluation: &Evaluation) -> String {
    let Some(measured) = &evaluation.measured else {
        return String::new();
    };
    let agent = measured.worst_agent.as_ref().map(|it| &it.node);
    match (&measured.text, agent) {
        (Some(text), Some(agent)) => format!("; {text} ({agent})"),
        (Some(text), None) => format!("; {text}"),
        (None, Some(agent)) => format!("; worst: {agent}"),
        (None, None) => String::new(),
    }
}

/// What was measured, and what was expected.
fn measurement(run: FinishedRun<'_>, requirement: &Requirement<'_>) -> String {
    let evaluation = &requirement.evaluation;
    if let Some(failure) = requirement
        .metric
        .as_ref()
        .and_then(|it| it.failure.clone())
    {
        return failure;
    }
    let measured = match requirement.subject {
        Subject::Expectation(expectation) => {
            let whole = Evidence::from(run.result);
            let cohorts = &run.details.cohorts;
            let evidence = run
                .scenario
                .evidence_for(requirement.index, &whole, cohorts);
            expectation.failure_text(evaluation, requirement.agents, &evidence)
        }
        Subject::Check(check) => check.failure_text(evaluation),
    };
    measured.unwrap_or_else(|| format!("not met: {}", evaluation.text))
}

/// The endings that name an incident, from the longest to the shortest. The time of the violation
/// is left out, because it is when a request ended, and would contradict that of the incident.
fn incident_endings(run: FinishedRun<'_>, failure: Failure<'_>) -> Vec<String> {
    let incidents = &run.details.incidents;
    let known_cause = failure.requirement.evaluation.cause();

    let mut causes = Vec::new();
    if let Some(cause) = failure.cause
        && let Some(citation) = &cause.citation
    {
        causes.extend(known_cause.map(|known| format!(": {citation}; {known}")));
        // The incident of a check has only its times, whereas its cause says what was wrong.
        if failure.requirement.expectation().is_none() {
            causes.extend(known_cause.map(|known| format!(": {known}")));
        }
        let incident = &incidents[cause.position];
        causes.push(format!(": {citation}"));
        causes.push(format!(": {}", brief_citation(incident)));
    } else {
        causes.extend(known_cause.map(|known| format!(": {known}")));
    }

    let Some(meanwhile) = failure.meanwhile else {
        return if failure.cause.is_some() {
            causes
        } else {
            Vec::new()
        };
    };
    let incident = &incidents[meanwhile.position];
    let brief = format!("; meanwhile: {}", symptom_and_endpoints(incident));
    let whole = format!("{brief}{}{}", affected_agents(incident), origin(incident));
    let mut endings: Vec<_> = causes.iter().map(|it| format!("{it}{whole}")).collect();
    endings.extend([whole, brief]);
    endings
}

/// The endings with what the evaluation itself knows, from the longest to none.
fn detail_endings(requirement: &Requirement<'_>) -> Vec<String> {
    // Its measurement already has the time.
    if let Some(metric) = &requirement.metric {
        let hint = metric.hint.map(|hint| format!("; {hint}"));
        return hint.into_iter().chain([String::new()]).collect();
    }

    let evaluation = &requirement.evaluation;
    let cause = evaluation.cause();
    let violation = evaluation.time_and_agents();
    let violation = violation.map(|when| format!(", violated {when}"));

    let worst = worst_clause(evaluation);
    // A list of all violators makes the name of the worst one redundant, but not its time.
    let names_all = evaluation.naming_few().violator_count().is_some();
    let has_time = evaluation
        .measured
        .as_ref()
        .is_some_and(|it| it.text.is_some());
    let after_violation = if names_all && !has_time { "" } else { &worst };

    let mut endings = Vec::new();
    if let (Some(violation), Some(cause)) = (&violation, cause) {
        endings.push(format!("{violation}; {cause}{after_violation}"));
    }
    endings.extend(cause.map(|cause| format!(": {cause}{worst}")));
    endings.extend(violation.map(|violation| format!("{violation}{after_violation}")));
    endings.push(worst.clone());
    endings
}

/// Such as `HTTP 503 from 95 s (injected)`.
fn brief_citation(incident: &Incident) -> String {
    let start = incident
        .measured
        .as_ref()
        .map_or_else(String::new, |measured| {
            let second = Micros::from_seconds(measured.first_us.0 / 1_000_000);
            format!(" from {}", second.format_elapsed())
        });
    format!("{}{start}{}", symptom(incident), origin(incident))
}

/// Such as `HTTP 503 on sync for 1 of 5 agents`.
pub(crate) fn brief_incident(incident: &Incident) -> String {
    format!(
        "{}{}{}",
        symptom_and_endpoints(incident),
        affected_agents(incident),
        origin(incident)
    )
}

fn symptom_and_endpoints(incident: &Incident) -> String {
    let endpoints: Vec<_> = incident.endpoints.iter().map(ToString::to_string).collect();
    format!("{} on {}", symptom(incident), endpoints.join(" and "))
}

/// Such as `HTTP 502` or `slow responses`.
fn symptom(incident: &Incident) -> String {
    let symptom = incident.measured.as_ref().map(|measured| &measured.symptom);
    match symptom {
        Some(Symptom::Slow { .. } | Symptom::Document { .. }) => format!("{}s", incident.label()),
        _ => incident.label(),
    }
}

fn affected_agents(incident: &Incident) -> String {
    let Some(measured) = &incident.measured else {
        return String::new();
    };
    let agents = &measured.agents;
    let count = grouped(agents.count);
    let fleet = grouped(agents.of);
    match agents.of {
        0 | 1 => String::new(),
        all if agents.count == all => format!(" for all {fleet} agents"),
        _ if agents.is_lower_bound => format!(" for at least {count} of {fleet} agents"),
        _ => format!(" for {count} of {fleet} agents"),
    }
}

/// Who caused it, or the command that it met. It starts with a space, unless it is empty.
fn origin(incident: &Incident) -> String {
    match (incident.origin, &incident.command) {
        (Origin::Target, None) => String::new(),
        (Origin::Target, Some(command)) => format!(" {command}"),
        (Origin::Injected, _) => " (injected)".to_owned(),
        (Origin::Generator, _) => " (caused by the generator)".to_owned(),
    }
}
