//! Counts the requests of an episode, and says what happened to them and what followed.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;

use super::episodes::Episode;
use super::requests::{Buckets, LONG_WAIT, Requests, Symptom, is_periodic};
use super::{Incident, Recovery, Seconds, context};
use crate::diagnosis::history::noun;
use crate::diagnosis::server_timing;
use crate::evaluation::grouped;
use crate::latencies::CompactBins;
use crate::micros::{Micros, Window};
use crate::outcome::Outcome;
use crate::plural::pluralize;
use crate::sent::Origin;

const SYMPTOMS_NAMED_MAX: usize = 3;

struct Description<'a> {
    requests: &'a Requests<'a>,
    episode: Episode,
    /// Whether it went on until the run ended.
    is_ongoing: bool,
}

pub(super) fn describe(requests: &Requests<'_>, episode: &Episode, all: &[Episode]) -> Incident {
    let description = Description::new(requests, episode.clone());
    let episode = &description.episode;
    let sent = requests
        .durations(&episode.periods, &|it| episode.covers(it))
        .count();
    let (recovery, recovered_s, aftermath) = description.recovery();
    let (brief, symptoms) = description.symptoms(sent);
    let sentences = [
        Some(symptoms),
        description.blackout(sent),
        context::describe(requests, episode, all),
        aftermath,
    ];
    let seconds = |it: &Buckets| Seconds {
        from_s: requests.seconds(it.start),
        until_s: requests.seconds(it.end),
    };
    let mut incident = Incident {
        kind: episode.symptoms[0].kind(),
        origin: episode.origin,
        periods: episode.periods.iter().map(seconds).collect(),
        every_s: description.every_s(),
        endpoints: episode.endpoints.clone(),
        sent,
        no_response: 0,
        errors: BTreeMap::new(),
        slow: 0,
        slow_ms: episode
            .endpoints
            .iter()
            .map(|it| requests.slow_from[*it].0 / 1_000)
            .min()
            .unwrap_or(0),
        reconnects: 0,
        recovery,
        recovered_s,
        when: description.when(),
        brief,
        text: Vec::from_iter(sentences.into_iter().flatten().map(sentence)).join(" "),
    };
    let batches = episode
        .periods
        .iter()
        .flat_map(|it| requests.batches(it.clone()));
    for batch in batches.filter(|it| episode.covers(it)) {
        let counter = match batch.symptom {
            None => continue,
            Some(Symptom::Slow) if batch.origin != episode.origin => continue,
            Some(Symptom::NoResponse) => &mut incident.no_response,
            Some(Symptom::Slow) => &mut incident.slow,
            Some(Symptom::Reconnect) => &mut incident.reconnects,
            Some(Symptom::Error(outcome, status)) => {
                let name = status.map_or_else(|| outcome.to_string(), |it| it.to_string());
                incident.errors.entry(name).or_default()
            }
        };
        *counter += batch.durations.count();
    }
    incident
}

impl<'a> Description<'a> {
    fn new(requests: &'a Requests<'a>, mut episode: Episode) -> Self {
        let last = episode.periods[episode.periods.len() - 1].clone();
        let rest = last.end..requests.end();
        let later = requests.count(rest.clone(), &|it| episode.covers(it));
        let is_recent = rest.len() <= last.len() / 10 + 1;
        // Agents that wait for a response send nothing, and neither do those that back off afterwards.
        let is_silent = later == 0 && episode.endpoints.iter().any(|it| is_periodic(*it));
        let is_waiting = is_silent
            && requests.time(rest.len())
                <= episode.durations(requests).at(1.0) + requests.time(requests.cycle);
        let is_ongoing = (is_recent || is_waiting) && !episode.is_absent(requests, &last, rest);
        if is_ongoing && let Some(period) = episode.periods.last_mut() {
            period.end = requests.end();
        }
        Self {
            requests,
            episode,
            is_ongoing,
        }
    }

    fn every_s(&self) -> Option<u64> {
        Some((self.episode.every? * self.requests.seconds(1) as f64).round() as u64)
    }

    fn at(&self, bucket: usize) -> String {
        self.requests.time(bucket).format_elapsed()
    }

    fn when(&self) -> String {
        let span = self.episode.span();
        match self.every_s() {
            Some(seconds) => format!("every {}", Micros::from_seconds(seconds)),
            None if self.is_ongoing => format!("{} to the end", self.at(span.start)),
            None => format!("{} to {}", self.at(span.start), self.at(span.end)),
        }
    }

    fn durations(&self, symptom: Symptom) -> CompactBins {
        let episode = &self.episode;
        self.requests.durations(&episode.periods, &|it| {
            episode.affects(it) && it.symptom == Some(symptom)
        })
    }

    /// The endpoint with the most affected requests.
    fn main_endpoint(&self) -> Endpoint {
        let episode = &self.episode;
        let affected = |endpoint: &Endpoint| {
            self.requests.count(episode.span(), &|it| {
                episode.affects(it) && it.endpoint == *endpoint
            })
        };
        episode
            .endpoints
            .iter()
            .copied()
            .max_by_key(affected)
            .unwrap_or(Endpoint::Sync)
    }

    /// The main symptom alone, and all of them with their details.
    fn symptoms(&self, sent: u64) -> (String, String) {
        let Episode {
            symptoms,
            endpoints,
            periods,
            ..
        } = &self.episode;
        let total = match endpoints[..] {
            [only] => pluralize(sent, noun(only)),
            [one, other] => format!("{} and {}s", pluralize(sent, noun(one)), noun(other)),
            _ => pluralize(sent, "request"),
        };
        let subject = match self.durations(symptoms[0]).count() {
            _ if sent == 1 => total,
            count if count == sent => format!("all {total}"),
            count => format!("{} of {total}", grouped(count)),
        };
        let mut text = format!("{subject} {}", self.predicate(symptoms[0]));
        let mut brief = text.clone();
        let (named, rest) = symptoms.split_at(symptoms.len().min(SYMPTOMS_NAMED_MAX));
        for symptom in &named[1..] {
            text += &format!(
                "; {} {}",
                grouped(self.durations(*symptom).count()),
                self.predicate(*symptom)
            );
        }
        if let more @ 1.. = rest
            .iter()
            .filter(|it| it.is_failure())
            .map(|it| self.durations(*it).count())
            .sum()
        {
            text += &format!("; {} failed otherwise", grouped(more));
        }
        if periods.len() > 1 {
            let longest = periods
                .iter()
                .map(ExactSizeIterator::len)
                .max()
                .unwrap_or(0);
            let start = self.episode.every.map_or_else(String::new, |_| {
                format!(" from {} on", self.at(periods[0].start))
            });
            text = format!(
                "in {} periods of up to {}{start}, {text}",
                periods.len(),
                self.at(longest)
            );
            brief += &format!(" in {} periods", periods.len());
        }
        if symptoms[0] == Symptom::Slow && self.episode.origin == Origin::Target {
            text += &self.server_timing();
        }
        (brief, text)
    }

    fn predicate(&self, symptom: Symptom) -> String {
        let durations = self.durations(symptom);
        match symptom {
            Symptom::NoResponse => "got no response".to_owned(),
            Symptom::Reconnect => "needed a new connection".to_owned(),
            Symptom::Error(outcome, status) => {
                let error = match (status, outcome) {
                    // Every 429 has that outcome, whatever its body says.
                    (Some(status), Outcome::Problem(_)) if status != 429 => {
                        format!("got HTTP {status} `{outcome}`")
                    }
                    (Some(status), _) => format!("got HTTP {status}"),
                    (None, _) => format!("failed with `{outcome}`"),
                };
                if durations.at(0.1) < LONG_WAIT {
                    return error;
                }
                format!("{error} after {}", range(&durations))
            }
            Symptom::Slow => {
                let endpoint = self.main_endpoint();
                let usual = self.requests.usual[endpoint]
                    .filter(|it| it.0 < self.requests.slow_from[endpoint].0 / 2);
                let instead =
                    usual.map_or_else(String::new, |it| format!(" instead of {}", rounded(it)));
                format!("took {}{instead}", range(&durations))
            }
        }
    }

    fn server_timing(&self) -> String {
        let observed = self.requests.observed;
        // The metrics are stored by the end of a request.
        let wait = self.durations(Symptom::Slow).median();
        let ends = self.episode.periods.iter().map(|period| {
            let sent = self.requests.window(period);
            Window {
                from: sent.from + wait,
                until: sent.until + wait,
            }
        });
        let before = self.requests.window(&(0..self.episode.span().start));
        server_timing::growth(
            observed.breakdown,
            self.main_endpoint(),
            &[before],
            &Vec::from_iter(ends),
        )
    }

    /// The longest time in which every request failed, if that says more than the counts.
    fn blackout(&self, sent: u64) -> Option<String> {
        let episode = &self.episode;
        let failures = |buckets| {
            self.requests.count(buckets, &|it| {
                episode.affects(it) && !it.outcome.is_success()
            })
        };
        let has_success = |bucket: &usize| {
            self.requests
                .batches(*bucket..bucket + 1)
                .any(|it| episode.endpoints.contains(&it.endpoint) && it.outcome.is_success())
        };
        let buckets = Vec::from_iter(episode.span());
        let runs = buckets
            .split(has_success)
            .filter_map(|it| Some(*it.first()?..it.last()? + 1));
        let run = runs.max_by_key(|it| failures(it.clone()))?;
        let count = failures(run.clone());
        if episode.every.is_some()
            || run.len() < 3
            || count < 10.max(failures(episode.span()) / 4)
            || count == sent
        {
            return None;
        }
        Some(if run.end == self.requests.end() {
            format!("none succeeded from {} on", self.at(run.start))
        } else {
            format!(
                "none succeeded from {} to {}",
                self.at(run.start),
                self.at(run.end)
            )
        })
    }

    /// What followed, when the fleet had recovered, and the sentence for both.
    fn recovery(&self) -> (Recovery, Option<u64>, Option<String>) {
        let Self {
            requests, episode, ..
        } = self;
        let span = episode.span();
        let last = &episode.periods[episode.periods.len() - 1];
        if self.is_ongoing && last.len() >= 2 * requests.cycle {
            return (
                Recovery::NotRecovered,
                None,
                Some("did not recover".to_owned()),
            );
        }
        if self.is_ongoing {
            return (
                Recovery::Unknown,
                None,
                Some("the run ended during it".to_owned()),
            );
        }
        let sent = requests.observed.sent;
        let stops_syncs = episode.symptoms.iter().any(|it| it.is_failure())
            && episode
                .endpoints
                .iter()
                .any(|it| is_periodic(*it) || *it == Endpoint::Enroll);
        let synced = match self.main_endpoint() {
            Endpoint::CheckIn => "checked in again",
            Endpoint::Enroll => "synced",
            _ => "synced again",
        };
        if stops_syncs && let agents @ 1.. = sent.never_synced_again(span.clone()) {
            let is_everyone = agents >= requests.observed.agents;
            let recovery = if is_everyone {
                Recovery::NotRecovered
            } else {
                Recovery::Partial
            };
            return (
                recovery,
                None,
                Some(format!(
                    "{} had not {synced} by the end",
                    pluralize(agents, "agent")
                )),
            );
        }
        if stops_syncs && let Some(at) = sent.synced_again_by(span.clone()) {
            let second = at.0.div_ceil(1_000_000);
            let time = Micros::from_seconds(second).format_elapsed();
            return (
                Recovery::Recovered,
                Some(second),
                Some(format!("every affected agent had {synced} by {time}")),
            );
        }
        let count = |end, is_normal| {
            requests.count(span.end..end, &|it| {
                episode.endpoints.contains(&it.endpoint)
                    && it
                        .symptom
                        .is_none_or(|symptom| symptom == Symptom::Reconnect)
                        == is_normal
            })
        };
        let next = (span.end..requests.len())
            .find(|end| count(*end, true) >= 20)
            .unwrap_or(requests.len());
        if count(next, true) + count(next, false) == 0 {
            return (
                Recovery::Unknown,
                None,
                Some("none was sent later".to_owned()),
            );
        }
        if count(next, true) < 19 * count(next, false)
            || !episode.is_absent(requests, last, span.end..requests.len())
        {
            return (Recovery::Unknown, None, None);
        }
        let text = episode
            .every
            .is_none()
            .then(|| "the next ones were normal".to_owned());
        // Nothing records when each agent has repeated a failed upload or download.
        let has_failures = episode.symptoms.iter().any(|it| it.is_failure());
        (
            Recovery::Recovered,
            (!has_failures).then(|| requests.seconds(span.end)),
            text,
        )
    }
}

/// From the shortest to the longest duration.
fn range(durations: &CompactBins) -> String {
    let [shortest, longest] = [0.0, 1.0].map(|it| durations.quantile(it).unwrap_or_default());
    if 4 * longest.0 <= 5 * shortest.0 {
        return format!("about {}", rounded(durations.median()));
    }
    format!("{} to {}", rounded(shortest), rounded(longest))
}

/// Two significant digits, because durations are stored to 6 %.
pub(super) fn rounded(time: Micros) -> Micros {
    let unit = 10_u64.pow(time.0.max(10).ilog10() - 1);
    Micros((time.0 + unit / 2) / unit * unit)
}

fn sentence(mut text: String) -> String {
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text + "."
}
