//! Says what else was happening when an incident began. Only the scenario's faults and the generator are named as its cause.

use std::collections::BTreeSet;

use protocol::endpoint::Endpoint;

use super::description::rounded;
use super::episodes::Episode;
use super::requests::Requests;
use crate::label::Label as _;
use crate::micros::Micros;
use crate::sent::Origin;

const NAMES_MAX: usize = 3;

pub(super) fn describe(
    requests: &Requests<'_>,
    episode: &Episode,
    all: &[Episode],
) -> Option<String> {
    match episode.origin {
        Origin::Injected => Some(format!("injected by {}", causes(requests, episode))),
        Origin::Generator => Some(generator(requests, episode)),
        Origin::Target if requests.observed.has_unknown_faults => {
            Some("a fault that was added during the run may have caused it".to_owned())
        }
        Origin::Target if episode.periods.len() > 1 => operations(requests, episode),
        Origin::Target => returning_agents(requests, episode, all)
            .or_else(|| operations(requests, episode))
            .or_else(|| step(requests, episode))
            .or_else(|| enrollments(requests, episode)),
    }
}

fn causes(requests: &Requests<'_>, episode: &Episode) -> String {
    let mut found = BTreeSet::new();
    for bucket in episode.periods.iter().cloned().flatten() {
        for batch in requests
            .batches(bucket..bucket + 1)
            .filter(|it| episode.affects(it))
        {
            for cause in requests.causes(bucket, batch) {
                found.insert((cause.is_rule, &cause.name));
            }
        }
    }
    let names = found.into_iter().map(|(is_rule, name)| {
        format!(
            "{} {name}",
            if is_rule { "fault" } else { "the scenario's" }
        )
    });
    list(names.collect(), "or").unwrap_or_else(|| "the scenario".to_owned())
}

fn generator(requests: &Requests<'_>, episode: &Episode) -> String {
    if episode.symptoms[0].kind() == crate::diagnosis::FindingKind::Errors {
        return "the generator could not send them".to_owned();
    }
    let lateness = requests.lateness(episode.span(), episode.durations(requests).at(1.0));
    format!(
        "the generator itself was up to {} late then",
        rounded(lateness)
    )
}

/// An earlier outage whose agents had not all come back.
fn returning_agents(requests: &Requests<'_>, episode: &Episode, all: &[Episode]) -> Option<String> {
    let sent = requests.observed.sent;
    let start = episode.span().start;
    let outage = all.iter().find(|other| {
        let span = other.span();
        let is_returning = sent.synced_again_by(span.clone()) > Some(requests.time(start));
        other.symptoms[0].is_failure()
            && 2 * other.durations(requests).count() >= requests.observed.agents
            && span.start < start
            && span.end <= start + 1
            && (is_returning
                || start <= span.end + requests.cycle && sent.never_synced_again(span) > 0)
    })?;
    let trigger = match outage.origin {
        Origin::Injected => causes(requests, outage),
        Origin::Target | Origin::Generator => format!(
            "the failures that began at {}",
            requests.time(outage.span().start).format_elapsed()
        ),
    };
    Some(format!(
        "began as the agents returned after {trigger}{}",
        outlasted(requests, episode, outage.span().end)
    ))
}

/// The operations that ran at the start of each period.
fn operations(requests: &Requests<'_>, episode: &Episode) -> Option<String> {
    let sent = requests.observed.sent;
    let mut running = Vec::from_iter(sent.operations_in(episode.span().start));
    running.retain(|kind| {
        episode
            .periods
            .iter()
            .all(|period| sent.operations_in(period.start).any(|it| it == *kind))
    });
    let end = running.iter().map(|(_, end)| *end).max()?;
    let names = list(
        running
            .iter()
            .map(|(kind, _)| format!("`{}`", kind.label()))
            .collect(),
        "and",
    )?;
    let subject = if episode.periods.len() > 1 {
        "each began"
    } else {
        "began"
    };
    Some(format!(
        "{subject} while {names} ran{}",
        outlasted(requests, episode, end)
    ))
}

fn outlasted(requests: &Requests<'_>, episode: &Episode, trigger_end: usize) -> String {
    let end = episode.span().end;
    // An incident that lasted to the end says so itself.
    if end < trigger_end + 2 * requests.cycle || end == requests.end() {
        return String::new();
    }
    format!(
        ", and outlasted that by {}",
        requests.time(end - trigger_end)
    )
}

/// The latest step of which agents were still learning.
fn step(requests: &Requests<'_>, episode: &Episode) -> Option<String> {
    let start = episode.span().start;
    let recent = requests.time(start.saturating_sub(requests.cycle + 1))..requests.time(start + 1);
    let steps = requests
        .observed
        .timeline
        .iter()
        .filter_map(|it| Some((it.outcome_at(recent.end)?.at, it)));
    let (at, step) = steps
        .filter(|(at, _)| recent.contains(at))
        .max_by_key(|(at, _)| *at)?;
    Some(format!(
        "began near the step at {} ({})",
        Micros::from_seconds(at.0 / 1_000_000).format_elapsed(),
        step.what
    ))
}

fn enrollments(requests: &Requests<'_>, episode: &Episode) -> Option<String> {
    let start = episode.span().start;
    let is_enrolling = requests
        .batches(start..start + 1)
        .any(|it| it.endpoint == Endpoint::Enroll);
    let enrolled = requests.count(0..start, &|it| {
        it.endpoint == Endpoint::Enroll && it.outcome.is_success()
    });
    (is_enrolling && enrolled > 0).then(|| {
        format!(
            "began while the fleet was arriving, after {}",
            crate::plural::pluralize(enrolled, "enrollment")
        )
    })
}

fn list(mut names: Vec<String>, conjunction: &str) -> Option<String> {
    if names.len() > NAMES_MAX {
        let more = names.split_off(NAMES_MAX - 1).len();
        names.push(format!("{more} others"));
    }
    let last = names.pop()?;
    Some(if names.is_empty() {
        last
    } else {
        format!("{} {conjunction} {last}", names.join(", "))
    })
}
