//! One line for each symptom that the scenario asked for. A PASS shows these lines in place of
//! their incidents.

use protocol::endpoint::Endpoint;

use crate::base::micros::Micros;
use crate::base::text::{grouped, pluralize};
use crate::diagnosis::{Incident, request_noun};
use crate::recording::traffic::sent::{Origin, Symptom};
use crate::result_file::details::Details;

/// Such as `injected: 4,634 × HTTP 426 on sync, 60 s to 2 min; all agents back by 2 min 58 s`. The
/// run ended at `end`.
pub fn lines(details: &Details, end: Micros) -> Vec<String> {
    let injected = || {
        let incidents = details.incidents.iter();
        incidents.filter(|it| it.origin == Origin::Injected)
    };
    let mut by_symptom: Vec<Vec<&Incident>> = Vec::new();
    for incident in injected() {
        if injected().any(|other| is_within(incident, other)) {
            continue;
        }
        match by_symptom
            .iter_mut()
            .find(|it| it[0].label() == incident.label())
        {
            Some(alike) => alike.push(incident),
            None => by_symptom.push(vec![incident]),
        }
    }

    let line = |alike: &Vec<&Incident>| {
        let measured = alike.iter().flat_map(|it| &it.measured);
        let count: u64 = measured.map(|it| it.affected).sum();
        format!(
            "injected: {} × {} on {}, {}{}",
            grouped(count),
            alike[0].label(),
            endpoints(alike),
            times(alike, end),
            return_of_agents(details, alike)
        )
    };
    by_symptom.iter().map(line).collect()
}

/// Whether `part` has only the slowest responses of `whole`.
fn is_within(part: &Incident, whole: &Incident) -> bool {
    let (Some(inner), Some(outer)) = (&part.measured, &whole.measured) else {
        return false;
    };
    part.endpoints == whole.endpoints
        && inner.symptom.is_like(&outer.symptom)
        && inner.symptom > outer.symptom
        && outer.first_us <= inner.first_us
        && inner.last_us <= outer.last_us
}

fn endpoints(alike: &[&Incident]) -> String {
    let is_affected = |it: &&Endpoint| alike.iter().any(|incident| incident.endpoints.contains(it));
    let affected = Endpoint::ALL.iter().filter(is_affected);
    match &affected.map(|it| it.label()).collect::<Vec<_>>()[..] {
        [only] => (*only).to_owned(),
        [one, other] => format!("{one} and {other}"),
        more => pluralize(more.len() as u64, "endpoint"),
    }
}

fn times(alike: &[&Incident], end: Micros) -> String {
    if let [only] = alike {
        return only.when.clone();
    }
    let measured = || alike.iter().flat_map(|it| &it.measured);
    let first = measured().map(|it| it.first_us).min().unwrap_or_default();
    let last = measured().map(|it| it.last_us).max().unwrap_or_default();
    format!(
        "between {} and {}",
        Micros::from_seconds(first.0 / 1_000_000).format_elapsed(),
        Micros::from_seconds(last.0 / 1_000_000 + 1)
            .min(end)
            .format_elapsed()
    )
}

/// Empty unless the symptom is a failure.
fn return_of_agents(details: &Details, alike: &[&Incident]) -> String {
    let mut back_by = None;
    let mut most_missing = None;
    for incident in alike {
        let symptom = incident.measured.as_ref().map(|it| &it.symptom);
        let Some(symptom) = symptom.filter(|it| Symptom::is_failure(it)) else {
            continue;
        };
        for endpoint in &incident.endpoints {
            let agents = details.sent.return_after(*endpoint, symptom);
            back_by = back_by.max(Some(agents.back_by));
            if agents.missing > 0 {
                most_missing = most_missing.max(Some((agents.missing, *endpoint)));
            }
        }
    }

    match (most_missing, back_by) {
        (Some((agents, endpoint)), _) => format!(
            "; {} had no successful {} afterwards",
            pluralize(agents, "agent"),
            request_noun(endpoint)
        ),
        (None, Some(at)) => {
            let second = Micros::from_seconds(at.0.div_ceil(1_000_000));
            format!("; all agents back by {}", second.format_elapsed())
        }
        (None, None) => String::new(),
    }
}
