//! Reads the printed row of an incident, and recomputes each of its statements from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use results::diagnosis::{Incident, Recovery, Row};
use results::traffic::Symptom;

use super::log::{End, Request};

/// The times of a row may be this far from its first and last request.
const TIME_TOLERANCE_MS: u64 = 11_000;
/// Durations are stored to 6.25 %, and printed with two digits. `about` covers a range of 25 %.
const DURATION_TOLERANCE: f64 = 0.12;
const ABOUT_TOLERANCE: f64 = 0.4;
const WHOLE_RUN: Range<u64> = 0..u64::MAX;

pub(super) struct Witness<'a> {
    incident: &'a Incident,
    row: &'a Row,
    /// Those to the incident's endpoint.
    requests: Vec<&'a Request>,
    /// The printed times, in milliseconds.
    periods: Vec<Range<u64>>,
    fleet: u64,
    /// The width of the intervals in which the run counted its requests.
    interval_ms: u64,
    contradictions: Vec<String>,
}

/// Such as `2 min 4 s`.
pub(super) fn ms(text: &str) -> u64 {
    let words: Vec<_> = text.split(' ').collect();
    let part = |pair: &[&str]| {
        let unit = match pair[1] {
            "ms" => 1.0,
            "s" => 1e3,
            "min" => 60e3,
            "h" => 3_600e3,
            unit => panic!("unknown unit {unit}"),
        };
        (pair[0].parse::<f64>().unwrap() * unit).round() as u64
    };
    words.chunks(2).map(part).sum()
}

/// Such as `3 s to the end`.
fn period(text: &str) -> Range<u64> {
    match text.split_once(" to ") {
        None if text == "whole run" => 0..u64::MAX,
        None => ms(text)..u64::MAX,
        Some((from, "the end")) => ms(from)..u64::MAX,
        Some((from, until)) => ms(from)..ms(until),
    }
}

/// The number with which a text starts.
pub(super) fn number(text: &str) -> u64 {
    let word = text.split(' ').next().unwrap();
    word.replace(',', "").parse().unwrap()
}

impl<'a> Witness<'a> {
    pub(super) fn new(
        incident: &'a Incident,
        log: &'a [Request],
        fleet: u64,
        interval_ms: u64,
    ) -> Self {
        let periods = if incident.every_s.is_some() {
            incident
                .windows()
                .into_iter()
                .map(|it| it.from.0 / 1_000..it.until.0 / 1_000)
                .collect()
        } else {
            vec![period(&incident.when)]
        };
        let endpoint = incident.endpoints[0].label();
        Self {
            incident,
            row: incident.row.as_ref().unwrap(),
            requests: log.iter().filter(|it| it.endpoint == endpoint).collect(),
            periods,
            fleet,
            interval_ms,
            contradictions: Vec::new(),
        }
    }

    pub(super) fn contradictions(mut self) -> Vec<String> {
        self.check_counts();
        self.check_times();
        self.check_durations();
        self.check_agents();
        self.check_afterwards();
        self.check_recovery();
        for note in &self.row.notes {
            self.check_note(note.trim_end_matches('.'));
        }
        self.contradictions
    }

    fn require(&mut self, is_true: bool, statement: &str) {
        if !is_true {
            self.contradictions.push(format!("untrue: {statement}"));
        }
    }

    fn compare(&mut self, subject: &str, stated: u64, logged: usize) {
        let statement = format!("{subject} is {stated}, but {logged} in the log");
        self.require(stated == logged as u64, &statement);
    }

    fn has_symptom(&self, request: &Request) -> bool {
        let what = self.row.what.as_str();
        match &request.end {
            End::Status(status) => what.starts_with(&format!("HTTP {status}")),
            End::Error(name) => what.starts_with(&format!("`{name}`")),
            End::NoResponse => what == "no response",
            End::Success { is_stale } => match self.incident.measured.as_ref().unwrap().symptom {
                Symptom::Slow { at_least } => 1_000 * request.duration_ms() >= at_least.0,
                _ => *is_stale && what.starts_with("stale document"),
            },
        }
    }

    fn is_normal(&self, request: &Request) -> bool {
        !request.has_failed() && !self.has_symptom(request)
    }

    fn sent_in(&self, periods: &[Range<u64>]) -> Vec<&'a Request> {
        self.requests
            .iter()
            .copied()
            .filter(|it| periods.iter().any(|period| period.contains(&it.sent_ms)))
            .collect()
    }

    fn sent_during(&self, period: Range<u64>) -> Vec<&'a Request> {
        self.sent_in(&[period])
    }

    fn affected_in(&self, periods: &[Range<u64>]) -> Vec<&'a Request> {
        let mut requests = self.sent_in(periods);
        requests.retain(|it| self.has_symptom(it));
        requests
    }

    fn affected(&self) -> Vec<&'a Request> {
        self.affected_in(&self.periods)
    }

    /// By affected agent, its first normal request after its last affected one, unless the symptom
    /// came first.
    fn recoveries(&self) -> BTreeMap<&'a str, Option<&'a Request>> {
        let last: BTreeMap<_, _> = self
            .affected()
            .into_iter()
            .map(|it| (it.agent.as_str(), it.sent_ms))
            .collect();
        let recovery = |(agent, at): (&'a str, u64)| {
            let next = self
                .requests
                .iter()
                .copied()
                .filter(|it| it.sent_ms > at && it.agent == agent)
                .find(|it| self.is_normal(it) || self.has_symptom(it));
            (agent, next.filter(|it| self.is_normal(it)))
        };
        last.into_iter().map(recovery).collect()
    }

    /// Such as `48 of 151`.
    fn check_share(&mut self, text: &str, periods: &[Range<u64>]) {
        self.compare("affected", number(text), self.affected_in(periods).len());
        if let Some((_, sent)) = text.split_once(" of ") {
            self.compare("sent", number(sent), self.sent_in(periods).len());
        }
    }

    fn check_counts(&mut self) {
        let row = self.row;
        self.check_share(&row.requests, &self.periods.clone());
    }

    fn check_times(&mut self) {
        let affected = self.affected();
        let (Some(first), Some(last)) = (affected.first(), affected.last()) else {
            return self.require(false, "any request was affected");
        };
        if let Some(every) = self.incident.when.strip_prefix("every ").map(ms) {
            let start = |it: &Range<u64>| self.affected_in(std::slice::from_ref(it))[0].sent_ms;
            let starts: Vec<_> = self.periods.iter().map(start).collect();
            let mut distances = starts.windows(2).map(|it| it[1] - it[0]);
            let is_regular = distances.all(|it| it.abs_diff(every) <= every / 10 + 2_000);
            return self.require(is_regular, "the rhythm");
        }
        let period = self.periods[0].clone();
        let start = if self.incident.when == "whole run" {
            self.requests[0].sent_ms
        } else {
            period.start
        };
        self.require(first.sent_ms - start < TIME_TOLERANCE_MS, "the start");
        let is_near = period.end == u64::MAX || period.end - last.sent_ms < TIME_TOLERANCE_MS;
        self.require(is_near, "the end");
    }

    fn check_durations(&mut self) {
        let what = self.row.what.as_str();
        let Some(text) = what
            .strip_prefix("slow: ")
            .or_else(|| Some(what.split_once(" after ")?.1))
        else {
            return;
        };
        let text = text.trim_end_matches(" (limit 120 ms)");
        let (range, usual) = text.split_once(" instead of ").unwrap_or((text, "50 ms"));
        // The simulated network takes 10 to 80 ms.
        self.require((10..=80).contains(&ms(usual)), "the usual time");
        let (stated, tolerance) = match range.strip_prefix("about ") {
            Some(median) => (ms(median)..ms(median), ABOUT_TOLERANCE),
            None => (period(range), DURATION_TOLERANCE),
        };
        let durations = self.affected().into_iter().map(Request::duration_ms);
        let logged = [durations.clone().min(), durations.max()];
        for (stated, logged) in [stated.start, stated.end].into_iter().zip(logged) {
            let error = stated as f64 / logged.unwrap_or(0) as f64 - 1.0;
            self.require(error.abs() <= tolerance, "a duration");
        }
    }

    fn check_agents(&mut self) {
        let agents = self.recoveries().len();
        let text = self.row.agents.as_str();
        if let Some(fleet) = text.strip_prefix("all ") {
            self.compare("the fleet", number(fleet), self.fleet as usize);
            return self.compare("agents", self.fleet, agents);
        }
        let (count, fleet) = text.split_once(" of ").unwrap();
        self.compare("the fleet", number(fleet), self.fleet as usize);
        if let Some(least) = count.strip_prefix("at least ") {
            self.require(number(least) <= agents as u64, "the least number of agents");
        } else if let Some(same) = count.strip_prefix("the same ") {
            self.compare("agents", number(same), agents);
            self.require(self.affected().len() >= 3 * agents, "the same agents");
            let counts = Self::counts_by_agent(&self.affected_in(&[WHOLE_RUN]));
            let most = counts.values().max().unwrap();
            self.require(
                counts.values().all(|it| 4 * it >= *most),
                "the same agents, alike",
            );
        } else {
            self.compare("agents", number(count), agents);
        }
    }

    fn counts_by_agent(requests: &[&'a Request]) -> BTreeMap<&'a str, usize> {
        let mut counts = BTreeMap::new();
        for request in requests {
            *counts.entry(request.agent.as_str()).or_default() += 1;
        }
        counts
    }

    /// Such as `n-1 (19), n-2 (18)`.
    fn check_ranking(&mut self, ranking: &str, requests: &[&'a Request]) {
        let mut counts = Self::counts_by_agent(requests);
        let mut fewest = u64::MAX;
        for entry in ranking.trim_end_matches(')').split("), ") {
            let (agent, count) = entry.split_once(" (").unwrap();
            self.compare(agent, number(count), counts.remove(agent).unwrap_or(0));
            fewest = fewest.min(number(count));
        }
        self.require(counts.values().all(|it| *it as u64 <= fewest), ranking);
    }

    /// Such as `354 of 354 ok from 84 s, median 450 ms`.
    fn check_afterwards(&mut self) {
        let text = self.row.afterwards.as_str();
        let end = 1_000 * self.incident.periods.last().unwrap().until_s;
        let Some((share, rest)) = text.split_once(" ok from ") else {
            let is_unrecovered = self.incident.recovery == Recovery::NotRecovered;
            self.require(
                text == if is_unrecovered {
                    "did not recover"
                } else {
                    "no requests"
                },
                text,
            );
            return self.require(self.sent_during(end..u64::MAX).is_empty(), text);
        };

        let (times, median) = rest.split_once(", median ").unzip();
        let times = period(times.unwrap_or(rest));
        let requests = self.sent_during(times.clone());
        let ok = requests
            .iter()
            .filter(|it| it.end == End::Success { is_stale: false });
        self.compare("ok afterwards", number(share), ok.count());
        self.compare(
            "sent afterwards",
            number(share.split_once(" of ").unwrap().1),
            requests.len(),
        );

        self.require(
            self.sent_during(end..times.start).is_empty(),
            "no request is skipped",
        );
        let first_interval = times.start..times.start + self.interval_ms;
        self.require(
            !self.sent_during(first_interval).is_empty(),
            "it starts with a request",
        );

        let successes = requests.iter().filter(|it| !it.has_failed());
        let mut durations: Vec<_> = successes.map(|it| it.duration_ms() as f64).collect();
        durations.sort_by(f64::total_cmp);
        self.require(
            median.is_some() != durations.is_empty(),
            "a median of the successes",
        );
        if let Some(stated) = median.map(|it| ms(it) as f64) {
            let low = durations[(durations.len() - 1) / 2] * (1.0 - DURATION_TOLERANCE);
            let high = durations[durations.len() / 2] * (1.0 + DURATION_TOLERANCE);
            self.require((low..=high).contains(&stated), "the median");
        }
    }

    fn check_recovery(&mut self) {
        let recoveries = self.recoveries();
        let unrecovered = recoveries.values().filter(|it| it.is_none()).count();
        let affected = self.affected();
        let last = affected.last().map_or(0, |it| it.sent_ms);
        let later = self.requests.iter().filter(|it| it.sent_ms > last);
        let normal = later.filter(|it| self.is_normal(it)).count();
        match self.incident.recovery {
            Recovery::Unknown | Recovery::Partial => {}
            Recovery::NotRecovered => {
                self.require(affected.len() >= 5, "enough affected requests");
                self.require(
                    unrecovered >= recoveries.len().min(3),
                    "agents stayed affected",
                );
                let share = affected.len() as f64 / self.sent_in(&self.periods).len() as f64;
                let is_plausible = (1.0 - share).powi(normal as i32) > 1e-3;
                self.require(
                    is_plausible || unrecovered == recoveries.len(),
                    "no recovery",
                );
            }
            Recovery::Recovered => {
                self.require(normal >= 5, "enough normal requests");
                self.require(
                    self.incident.failures() == 0 || unrecovered == 0,
                    "the recovery",
                );
                if let Some(time) = self.incident.measured.as_ref().unwrap().normal {
                    let requests = self.sent_during(1_000 * time.from_s..1_000 * time.until_s);
                    let is_right = |it: &&Request| it.end == End::Success { is_stale: false };
                    self.require(
                        requests.len() >= 5 && requests.iter().all(is_right),
                        "the normal time",
                    );
                }
            }
        }
    }

    fn check_note(&mut self, note: &str) {
        let recoveries = self.recoveries();
        if let Some(rest) = note.strip_prefix("Worst from ") {
            let (times, share) = rest.split_once(": ").unwrap();
            self.check_share(share, &[period(times)]);
        } else if let Some(rest) = note.strip_prefix("They are among ") {
            let counted = [period(rest.split_once(" from ").unwrap().1)];
            self.compare("sent", number(rest), self.sent_in(&counted).len());
        } else if let Some(rest) = note.strip_prefix("Affected: ") {
            let names: BTreeSet<_> = rest.split(", ").collect();
            self.require(names.iter().eq(recoveries.keys()), note);
        } else if let Some(rest) = note.strip_prefix("Most ") {
            let (subject, ranking) = rest.split_once(": ").unwrap();
            let (subject, mut requests) = match subject.strip_suffix(" in the whole run") {
                Some(subject) => (subject, self.affected_in(&[WHOLE_RUN])),
                None => (subject, self.affected()),
            };
            if let Some(limit) = subject.strip_prefix("responses of at least ") {
                requests.retain(|it| it.duration_ms() >= ms(limit));
            }
            self.check_ranking(ranking, &requests);
        } else if note.starts_with("Each affected agent had a successful ") {
            let by = ms(note.split_once(" by ").unwrap().1);
            let ends = recoveries
                .values()
                .map(|it| it.map_or(u64::MAX, |it| it.ended_ms));
            let latest = ends.max().unwrap_or(0);
            self.require(latest <= by && by - latest < 1_000, note);
        } else if note.contains(" had no successful ") {
            let unrecovered = recoveries.values().filter(|it| it.is_none()).count();
            self.compare("agents without a success", number(note), unrecovered);
        } else if let Some((count, rest)) = note.split_once(" periods of up to ") {
            self.compare("periods", number(count), self.periods.len());
            let longest = ms(rest.split_once(", ").unwrap().0);
            for period in self.periods.clone() {
                let affected = self.affected_in(&[period]);
                let length = affected[affected.len() - 1].sent_ms - affected[0].sent_ms;
                self.require(length <= longest, note);
            }
        } else {
            self.require(false, &format!("a note that cannot be checked: {note}"));
        }
    }
}
