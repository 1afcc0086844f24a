//! Words an expectation for its line in the summary, where its stored text or value would mislead.

use results::{Caption, Evaluation};

use crate::evaluation::measure::requirements::Requirement;
use scenario::expect::{Evidence, Expectation};

/// The caption of an evaluation during the run. `index` is the expectation's position.
pub fn caption_so_far(
    expectation: &Expectation,
    index: usize,
    evidence: &Evidence<'_>,
    evaluation: &Evaluation,
) -> Caption {
    let worst = expectation.find_worst_repetition(|it| it.evaluate_so_far(evidence));
    let repetition = worst.map(|(repetition, _)| repetition);
    let measured = repetition.as_ref().unwrap_or(expectation);
    let agents = measured.agent_count(evidence, evaluation);
    Caption {
        expectation: index,
        requirement: expectation.shown_requirement(repetition.as_ref()),
        value: agents.map(|agents| agents.to_string()),
        ..Caption::default()
    }
}

/// `None` if the stored text and value are clear.
pub(super) fn of(requirement: &Requirement<'_>) -> Option<Caption> {
    let expectation = requirement.expectation()?;
    // An `each_agent` expectation has a sentence of its own.
    if expectation.each_agent().is_some() {
        return None;
    }

    let is_measured = requirement.exemption.is_none();
    if let Some(metric) = &requirement.metric {
        return is_measured.then(|| metric.caption.clone());
    }

    let agents = requirement.agents.filter(|_| is_measured);
    let has_title = expectation.shown_title().is_some();
    let plain = Caption {
        expectation: requirement.index,
        ..Caption::default()
    };
    let caption = Caption {
        requirement: expectation.shown_requirement(requirement.repetition.as_ref()),
        value: agents.map(|agents| agents.to_string()),
        measurement: expectation
            .measurement_text(&requirement.evaluation, agents)
            .filter(|_| has_title && is_measured),
        ..plain.clone()
    };
    (caption != plain).then_some(caption)
}
