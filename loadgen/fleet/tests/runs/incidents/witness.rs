//! Reads the printed row of an incident, and recomputes each of its statements from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use record::internal::{Incident, Row, Symptom};

use super::log::{End, Request};

/// The times of a row may be this far from its first and last request.
const TIME_TOLERANCE_MS: u64 = 11_000;
/// Durations are stored to 6.25 %, and printed with two digits. `about` covers a range of 25 %.
const DURATION_TOLERANCE: f64 = 0.12;
const ABOUT_TOLERANCE: f64 = 0.4;

pub(super) struct Witness<'a> {
    incident: &'a Incident,
    row: &'a Row,
    /// Those to the incident's endpoint.
    requests: Vec<&'a Request>,
    /// The printed times, in milliseconds.
    periods: Vec<Range<u64>>,
    fleet: u64,
    contradictions: Vec<String>,
}

/// Such as `2 min 4 s`.
fn ms(text: &str) -> u64 {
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
fn number(text: &str) -> u64 {
    let word = text.split(' ').next().unwrap();
    word.replace(',', "").parse().unwrap()
}

impl<'a> Witness<'a> {
    pub(super) fn new(incident: &'a Incident, log: &'a [Request], fleet: u64) -> Self {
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
            contradictions: Vec::new(),
        }
    }

    pub(super) fn contradictions(mut self) -> Vec<String> {
        self.check_counts();
        self.check_times();
        self.check_durations();
        self.check_agents();
        self.check_afterwards();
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

    fn affected_in(&self, periods: &[Range<u64>]) -> Vec<&'a Request> {
        let mut requests = self.sent_in(periods);
        requests.retain(|it| self.has_symptom(it));
        requests
    }

    fn affected(&self) -> Vec<&'a Request> {
        self.affected_in(&self.periods)
    }

    /// By affected agent, its first normal request after its last affected one, unless the symptom came first.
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
        } else {
            self.compare("agents", number(count), agents);
        }
    }

    fn check_afterwards(&mut self) {
        let text = self.row.afterwards.as_str();
        let recoveries = self.recoveries();
        let unrecovered = recoveries.values().filter(|it| it.is_none()).count();
        let affected = self.affected();
        let last = affected.last().map_or(0, |it| it.sent_ms);
        let later = self.requests.iter().filter(|it| it.sent_ms > last);
        let normal = later.filter(|it| self.is_normal(it)).count();
        match text {
            "the run cannot tell" => {}
            "did not recover" => {
                self.require(affected.len() >= 5, "enough affected requests");
                self.require(
                    unrecovered >= recoveries.len().min(3),
                    "agents stayed affected",
                );
                let share = affected.len() as f64 / self.sent_in(&self.periods).len() as f64;
                let is_plausible = (1.0 - share).powi(normal as i32) > 1e-3;
                self.require(is_plausible || unrecovered == recoveries.len(), text);
            }
            _ => {
                self.require(normal >= 5, "enough normal requests");
                self.require(self.incident.failures() == 0 || unrecovered == 0, text);
                if let Some(times) = text.strip_prefix("normal from ") {
                    let requests = self.sent_in(&[period(times)]);
                    let is_right = |it: &&Request| it.end == End::Success { is_stale: false };
                    self.require(requests.len() >= 5 && requests.iter().all(is_right), text);
                } else {
                    assert_eq!(text, "recovered, but other incidents went on");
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
            let (names, more) = rest.split_once(" and ").unwrap_or((rest, "0"));
            let names: BTreeSet<_> = names.split(", ").collect();
            self.require(names.iter().all(|it| recoveries.contains_key(it)), note);
            self.compare(
                "agents",
                names.len() as u64 + number(more),
                recoveries.len(),
            );
        } else if let Some((count, rest)) = note.split_once(" that took at least ") {
            let (limit, rest) = rest.split_once(" came from only ").unwrap();
            let mut slowest = self.affected();
            slowest.retain(|it| it.duration_ms() >= ms(limit));
            let count = number(count.trim_start_matches("The "));
            self.compare("the slowest", count, slowest.len());
            let agents: BTreeSet<_> = slowest.iter().map(|it| it.agent.as_str()).collect();
            self.compare("their agents", number(rest), agents.len());
            let names = rest.split_once(": ").unwrap().1;
            let mut names = names.split(" and ").next().unwrap().split(", ");
            self.require(names.all(|it| agents.contains(it)), note);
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
