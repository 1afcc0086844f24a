//! Puts an episode into numbers and words.
//!
//! A row's times are the edges of its intervals. If an edge is 10 s or more from the nearest
//! affected request, the row shows the times of the first and last affected request instead, and a
//! note gives the number of all requests with the longer time that this number covers. A row of
//! syncs or check-ins says `the same` agents only if it lasted two sync intervals, and affected
//! each of them about as often. If only its slowest responses keep affecting a few agents, a note
//! names those agents.

use std::collections::{BTreeMap, BTreeSet};

use crate::recording::run::CommandRun;
use protocol::time::Timestamp;

use super::aftermath::{Aftermath, Later};
use super::agents::{self, AGENTS_NAMED_MAX, AffectedAgents, EXAMPLES_MAX, REPEATS_MIN};
use super::episodes::Episode;
use super::requests::{Buckets, LONG_WAIT, is_periodic, sum};
use super::{Incident, Measured, Peak, Recovery, Row, origin, periods};
use crate::base::micros::{Micros, Window};
use crate::base::text::{grouped, pluralize};
use crate::diagnosis::history::noun;
use crate::diagnosis::{Cause, FindingKind, server_timing};
use crate::recording::traffic::latencies::CompactBins;
use crate::recording::traffic::sent::{Origin, Symptom};
use protocol::outcome::Outcome;

const CAUSES_NAMED_MAX: usize = 3;
/// Longer lists of names are replaced by their count, because a verdict is one short line.
const CITED_NAMES_BYTES_MAX: usize = 36;
/// If a bucket's edge is this far from the nearest affected request, the times of the requests are
/// shown instead.
const IMPRECISE: Micros = Micros::from_seconds(10);

/// How long after the end of a command an incident still names it. A command that stops a portal
/// can return before the next request.
const AFTER_COMMAND: Micros = Micros::from_seconds(5);
const SECOND: Micros = Micros::from_seconds(1);

struct Description<'a> {
    episode: &'a Episode<'a>,
    agents: AffectedAgents,
    aftermath: Aftermath,
    later: Option<Later>,
    /// The buckets that are counted. They reach to the end of the run if the incident did.
    periods: Vec<Buckets>,
    causes: Vec<&'a Cause>,
}

pub(super) fn describe(episode: &Episode<'_>, all: &[Episode<'_>]) -> Incident {
    let description = Description::new(episode, all);
    let requests = episode.series.requests;
    let endpoint = episode.series.track.endpoint;
    let affected = episode.count();

    let row = description.row();
    let command = description.command();
    let brief = format!("{} {}", description.subject(), description.predicate());
    let mut sentences = vec![sentence(&brief), format!("Agents: {}.", row.agents)];
    sentences.extend(row.notes.iter().cloned());
    sentences.push(format!("Afterwards: {}.", row.afterwards));

    let periods = description.periods.iter();
    let mut incident = Incident {
        kind: kind(episode.symptom()),
        origin: episode.origin,
        periods: periods.map(|it| requests.seconds(it)).collect(),
        every_s: description.every().map(|it| it.0 / 1_000_000),
        endpoints: vec![endpoint],
        sent: description.sent(),
        no_response: 0,
        errors: BTreeMap::new(),
        slow: 0,
        slow_ms: requests.slow_from(endpoint).0 / 1_000,
        reconnects: 0,
        recovery: description.aftermath.recovery,
        recovered_s: description.recovered_at().map(|it| it.0 / 1_000_000),
        when: description.when(),
        brief,
        text: sentences.join(" "),
        explains: episode.explains.clone(),
        measured: Some(Measured {
            symptom: episode.symptom().clone(),
            affected,
            first_us: episode.first(),
            last_us: episode.last(),
            peak: description.peak(),
            normal: description.aftermath.normal.map(|it| requests.seconds(&it)),
            agents: description.agents,
        }),
        row: Some(row),
        command,
    };

    match *episode.symptom() {
        Symptom::NoResponse => incident.no_response = affected,
        Symptom::Error { outcome, status } => {
            let status = status.filter(|_| outcome != Outcome::BrokenAnswer);
            let name = status.map_or_else(|| outcome.to_string(), |it| it.to_string());
            incident.errors.insert(name, affected);
        }
        Symptom::Slow { at_least } => {
            incident.slow = affected;
            incident.slow_ms = at_least.0 / 1_000;
        }
        Symptom::Reconnect => incident.reconnects = affected,
        Symptom::Document { .. } | Symptom::FailedCheck { .. } => {}
    }
    incident
}

/// The symptom and its time, for a verdict: `HTTP 502 from 74 s to 83 s`.
pub(super) fn citation(episode: &Episode<'_>, all: &[Episode<'_>], names_endpoint: bool) -> String {
    let description = Description::new(episode, all);
    let endpoint = episode.series.track.endpoint;
    let mut text = match episode.symptom() {
        Symptom::Slow { .. } => "slow responses".to_owned(),
        Symptom::FailedCheck { .. } => "failures".to_owned(),
        symptom if symptom.is_stale_document() => "stale documents".to_owned(),
        _ => description.symptom_name(),
    };
    if names_endpoint {
        text += &format!(" for {}s", noun(endpoint));
    }
    let agents = &description.agents;
    let is_few = agents.count < agents.of && agents.count <= EXAMPLES_MAX as u64;
    let names = agents.names.join(", ");
    if is_few && names.len() <= CITED_NAMES_BYTES_MAX {
        text += &format!(" on {names}");
    } else if is_few {
        text += &format!(" on {}", pluralize(agents.count, "agent"));
    } else if agents.are_same {
        text += &format!(" on the same {}", pluralize(agents.count, "agent"));
    } else if let Some(count) = description.dominant_agents() {
        text += &format!(" mostly on {}", pluralize(count, "agent"));
    }
    let preposition = match episode.every {
        Some(_) => "",
        None if description.is_whole_run() => "in the ",
        None => "from ",
    };
    let origin = match episode.origin {
        Origin::Target => "",
        Origin::Injected => " (injected)",
        Origin::Generator => " (caused by the generator)",
    };
    let command = description.command();
    let command = command.map_or_else(String::new, |it| format!(", {it}"));
    format!(
        "{text} {preposition}{}{origin}{command}",
        description.when()
    )
}

fn kind(symptom: &Symptom) -> FindingKind {
    match symptom {
        Symptom::NoResponse => FindingKind::NoResponse,
        Symptom::Error { .. } => FindingKind::Errors,
        Symptom::Slow { .. } => FindingKind::Slow,
        Symptom::Reconnect => FindingKind::Reconnects,
        Symptom::Document { .. } if symptom.is_stale_document() => FindingKind::StaleDocument,
        Symptom::Document { .. } => FindingKind::WrongContent,
        Symptom::FailedCheck { .. } => FindingKind::FailedCheck,
    }
}

impl<'a> Description<'a> {
    fn new(episode: &'a Episode<'a>, all: &[Episode<'_>]) -> Self {
        let series = episode.series;
        let agents = AffectedAgents::of(episode);
        let mut aftermath = Aftermath::of(episode, &agents, all);
        let mut periods = episode.buckets();
        if let Some(last) = periods.last_mut().filter(|_| aftermath.is_ongoing) {
            last.end = series.requests.end;
        }
        let causes = origin::causes(series, &episode.periods);
        // The target cannot recover while the fault is still active, so the run does not show
        // whether it would.
        if episode.origin == Origin::Injected
            && aftermath.recovery == Recovery::NotRecovered
            && causes.iter().any(|it| it.is_active_at_end)
        {
            aftermath.recovery = Recovery::Unknown;
        }
        Self {
            episode,
            agents,
            aftermath,
            later: Later::of(episode, periods[periods.len() - 1].end, all),
            periods,
            causes,
        }
    }

    fn row(&self) -> Row {
        let affected = grouped(self.episode.count());
        let main_notes = [
            self.origin(),
            self.command(),
            self.server_timing(),
            self.affected_agents(),
            most_affected(self.episode, &self.agents).map(|it| format!("most affected{it}")),
            self.slowest_agents(),
            self.return_of_agents(),
        ];
        let further_notes = [
            self.repetitions(),
            self.share_of_wide_buckets(),
            self.peak().map(describe_peak),
            self.utc(),
        ];
        let sentences = |notes: &[Option<String>]| -> Vec<String> {
            notes.iter().flatten().map(|it| sentence(it)).collect()
        };

        Row {
            what: self.symptom_name(),
            requests: if self.has_wide_buckets() {
                affected
            } else {
                format!("{affected} of {}", grouped(self.sent()))
            },
            agents: self.agent_count(),
            afterwards: self.afterwards(),
            notes: [sentences(&main_notes), sentences(&further_notes)].concat(),
            main_notes: Some(sentences(&main_notes)),
        }
    }

    fn sent(&self) -> u64 {
        self.periods
            .iter()
            .map(|it| sum(&self.episode.series.sent, it))
            .sum()
    }

    fn noun(&self) -> &'static str {
        noun(self.episode.series.track.endpoint)
    }

    /// From the start of the first counted bucket to the end of the last.
    fn counted(&self) -> Window {
        let buckets = self.periods[0].start..self.periods[self.periods.len() - 1].end;
        self.episode.series.requests.window(&buckets)
    }

    /// The whole seconds from the first affected request to the last, or to the end of the run.
    fn exact(&self) -> Window {
        let until = if self.aftermath.is_ongoing {
            self.counted().until
        } else {
            next_second(self.episode.last())
        };
        Window {
            from: Micros::from_seconds(self.episode.first().0 / 1_000_000),
            until,
        }
    }

    /// Whether the counted time is too long to stand for that of the incident.
    fn has_wide_buckets(&self) -> bool {
        let counted = self.counted();
        let exact = self.exact();
        let before = exact.from.since(counted.from);
        !self.is_whole_run() && before.max(counted.until.since(exact.until)) >= IMPRECISE
    }

    fn shown(&self) -> Window {
        let shown = if self.has_wide_buckets() {
            self.exact()
        } else {
            self.counted()
        };
        // A fault also affects the requests that were on their way when it began.
        let starts = self.causes.iter().map(|it| it.window.from.0 / 1_000_000);
        let fault_start = starts
            .min()
            .map(Micros::from_seconds)
            .filter(|start| self.episode.origin == Origin::Injected && *start < shown.until);
        Window {
            from: shown.from.max(fault_start.unwrap_or_default()),
            ..shown
        }
    }

    /// Whether it lasted from the endpoint's first requests to the end.
    fn is_whole_run(&self) -> bool {
        let series = self.episode.series;
        self.aftermath.is_ongoing
            && is_periodic(series.track.endpoint)
            && sum(&series.sent, &(0..self.periods[0].start)) == 0
            && self.episode.first().since(self.counted().from) < IMPRECISE
            && self.episode.first().0 <= series.requests.observed.window.until.0 / 10
    }

    fn every(&self) -> Option<Micros> {
        let every = self.episode.every?;
        Some(Micros::from_seconds((every.0 + 500_000) / 1_000_000))
    }

    fn when(&self) -> String {
        match self.every() {
            Some(every) => format!("every {}", every.format_elapsed()),
            None if self.is_whole_run() => "whole run".to_owned(),
            None => self.times(self.shown()),
        }
    }

    fn times(&self, window: Window) -> String {
        let from = window.from.format_elapsed();
        if self.aftermath.is_ongoing {
            format!("{from} to the end")
        } else {
            format!("{from} to {}", window.until.format_elapsed())
        }
    }

    fn utc(&self) -> Option<String> {
        let observed = self.episode.series.requests.observed;
        let started_at = observed.started_at?.unix_ms();
        let shown = self.shown();
        let to_utc = |at: Micros| {
            let unix_ms = started_at.saturating_add_unsigned(at.0 / 1_000);
            Timestamp::from_unix_ms(unix_ms).civil()
        };
        let from = to_utc(shown.from);
        let until = to_utc(shown.until);
        let date_and_time = "%Y-%m-%d %H:%M:%S";
        let format = if from.date() == until.date() {
            "%H:%M:%S"
        } else {
            date_and_time
        };
        Some(format!(
            "{} to {} UTC",
            from.strftime(date_and_time),
            until.strftime(format)
        ))
    }

    fn subject(&self) -> String {
        let affected = self.episode.count();
        let sent = self.sent();
        if self.has_wide_buckets() || sent == 1 {
            pluralize(affected, self.noun())
        } else if affected == sent {
            format!("all {}", pluralize(sent, self.noun()))
        } else {
            format!("{} of {}", grouped(affected), pluralize(sent, self.noun()))
        }
    }

    /// The symptom as a noun.
    fn symptom_name(&self) -> String {
        let symptom = self.episode.symptom();
        match symptom {
            Symptom::NoResponse | Symptom::FailedCheck { .. } => symptom.label(),
            Symptom::Error { outcome, status } => self.error(*outcome, *status),
            Symptom::Slow { at_least } => format!("slow: {}", self.slowness(*at_least)),
            Symptom::Reconnect => "new connections".to_owned(),
            Symptom::Document { .. } => format!("{}: {}", symptom.label(), self.detail()),
        }
    }

    /// The symptom as a verb.
    fn predicate(&self) -> String {
        match self.episode.symptom() {
            Symptom::NoResponse
            | Symptom::Error {
                status: Some(_), ..
            } => format!("got {}", self.symptom_name()),
            Symptom::Error { status: None, .. } => format!("failed with {}", self.symptom_name()),
            Symptom::Slow { at_least } => format!("took {}", self.slowness(*at_least)),
            Symptom::Reconnect => "needed a new connection without any failure".to_owned(),
            Symptom::Document { .. } => format!("got a {}", self.symptom_name()),
            Symptom::FailedCheck { .. } => self.symptom_name(),
        }
    }

    fn error(&self, outcome: Outcome, status: Option<u16>) -> String {
        let names = agents::names(self.episode.series, &self.episode.periods);
        let error = match (status, outcome, names.details.first()) {
            (None, ..) => format!("`{outcome}`"),
            (Some(status), Outcome::BrokenAnswer, _) => {
                format!("HTTP {status} with an invalid body")
            }
            (Some(status), _, [code]) if !code.is_empty() => format!("HTTP {status} `{code}`"),
            (Some(status), ..) => format!("HTTP {status}"),
        };
        let durations = self.episode.durations();
        if durations.at(0.1) < LONG_WAIT {
            return error;
        }
        format!("{error} after {}", range(&durations, Micros::ZERO))
    }

    fn slowness(&self, at_least: Micros) -> String {
        let requests = self.episode.series.requests;
        let endpoint = self.episode.series.track.endpoint;
        let range = range(&self.episode.durations(), at_least);
        match requests.usual[endpoint] {
            Some(usual) if usual.0 < at_least.0 / 2 => {
                format!("{range} instead of {}", rounded(usual))
            }
            _ if at_least < requests.slow_from(endpoint) => {
                format!("{range} (limit {})", at_least.since(Micros(1)))
            }
            _ => range,
        }
    }

    /// What was wrong with the documents.
    fn detail(&self) -> String {
        let names = agents::names(self.episode.series, &self.episode.periods);
        match names.details.first() {
            [] => String::new(),
            [only] => only.clone(),
            [first, ..] => format!("for example, {first}"),
        }
    }

    fn origin(&self) -> Option<String> {
        let episode = self.episode;
        let requests = episode.series.requests;
        let causes = list_causes(&self.causes);
        match episode.origin {
            Origin::Injected => Some(format!(
                "caused by {}",
                causes.as_deref().unwrap_or("the scenario")
            )),
            Origin::Generator if matches!(episode.symptom(), Symptom::Error { .. }) => {
                Some("the generator could not send them".to_owned())
            }
            Origin::Generator => {
                let wait = episode.durations().at(1.0);
                let lateness = self
                    .periods
                    .iter()
                    .map(|it| requests.lateness(it, wait))
                    .max()?;
                Some(format!(
                    "the generator itself was up to {} late then",
                    rounded(lateness)
                ))
            }
            Origin::Target if requests.observed.has_unknown_faults => {
                Some("a fault that was added during the run may have caused it".to_owned())
            }
            Origin::Target => causes.map(|it| format!("{it} can explain only a part of this time")),
        }
    }

    /// Names the latest command that was running, or had just ended, when the incident began.
    fn command(&self) -> Option<String> {
        let commands = self.episode.series.requests.observed.commands;
        let first = self.episode.first();
        // A request that was sent just before the command can still be affected.
        let is_met = |command: &&&CommandRun| {
            command.window.from <= self.episode.last().min(first + SECOND)
                && first <= command.window.until + AFTER_COMMAND
        };
        let met = commands.iter().filter(is_met);
        let command = met.max_by_key(|it| it.window.from)?;
        let time = if first <= command.window.until {
            "during"
        } else {
            "right after"
        };
        (self.episode.origin == Origin::Target)
            .then(|| format!("{time} command `{}`", command.name))
    }

    fn repetitions(&self) -> Option<String> {
        self.episode.every?;
        let series = self.episode.series;
        let lengths = self.episode.periods.iter().map(|period| {
            let spells = series.spells(period);
            spells[spells.len() - 1].last.since(spells[0].first)
        });
        Some(format!(
            "{} periods of up to {}, from {}",
            self.periods.len(),
            next_second(lengths.max()?).format_elapsed(),
            self.times(self.shown())
        ))
    }

    /// The other requests are known only by bucket.
    fn share_of_wide_buckets(&self) -> Option<String> {
        (self.has_wide_buckets() && self.episode.every.is_none()).then(|| {
            format!(
                "they are among {} from {}",
                pluralize(self.sent(), self.noun()),
                self.times(self.counted())
            )
        })
    }

    fn peak(&self) -> Option<Peak> {
        let [period] = &self.periods[..] else {
            return None;
        };
        let series = self.episode.series;
        let counts = |bucket: usize| series.counts(&(bucket..bucket + 1));
        let parts: Vec<_> = period.clone().map(counts).collect();
        // An incident fills only a part of its first and its last bucket.
        let burst = periods::burst(&parts).filter(|it| it.start > 1 || it.end + 1 < parts.len())?;
        let buckets = period.start + burst.start..period.start + burst.end;
        Some(Peak {
            period: series.requests.seconds(&buckets),
            affected: sum(&series.affected, &buckets),
            sent: sum(&series.sent, &buckets),
        })
    }

    fn server_timing(&self) -> Option<String> {
        let episode = self.episode;
        if !matches!(episode.symptom(), Symptom::Slow { .. }) || episode.origin != Origin::Target {
            return None;
        }
        let requests = episode.series.requests;
        // The metrics are stored by the end of a request.
        let wait = episode.durations().median();
        let ends = self.periods.iter().map(|period| {
            let sent = requests.window(period);
            Window {
                from: sent.from + wait,
                until: sent.until + wait,
            }
        });
        let clause = server_timing::growth(
            requests.observed.breakdown,
            episode.series.track.endpoint,
            &[requests.window(&(0..self.periods[0].start))],
            &ends.collect::<Vec<_>>(),
        );
        (!clause.is_empty()).then(|| format!("{}s took longer than before{clause}", self.noun()))
    }

    fn agent_count(&self) -> String {
        let agents = &self.agents;
        let share = format!("{} of {}", grouped(agents.count), grouped(agents.of));
        if agents.count == agents.of && agents.of > 1 {
            format!("all {}", grouped(agents.of))
        } else if agents.is_lower_bound {
            format!("at least {share}")
        } else if agents.are_same && agents.count > 1 {
            format!("the same {share}")
        } else {
            share
        }
    }

    /// Names the agents if they are few, and otherwise what they have in common.
    fn affected_agents(&self) -> Option<String> {
        let agents = &self.agents;
        if agents.count >= agents.of {
            return None;
        }

        let is_repeated = self.episode.count() / REPEATS_MIN >= agents.count;
        let is_few = !agents.is_lower_bound
            && (agents.count <= EXAMPLES_MAX as u64
                || is_repeated && agents.count <= AGENTS_NAMED_MAX);
        let mut parts = Vec::new();
        let most = most_affected(self.episode, agents);
        if is_few && most.is_none() {
            parts.push(agents.names.join(", "));
        }
        if !is_few && !agents.clusters.is_empty() {
            parts.push(in_groups("cluster", &agents.clusters));
        }
        let all_populations = agents::populations(self.episode.series).count();
        if !is_few && (1..all_populations).contains(&agents.populations.len()) {
            parts.push(in_groups("population", &agents.populations));
        }
        (!parts.is_empty()).then(|| format!("affected: {}", parts.join(", ")))
    }

    /// The number of the most affected agents, if they sent at least three quarters of the affected
    /// requests.
    fn dominant_agents(&self) -> Option<u64> {
        let most = self.agents.most_affected(self.episode);
        let theirs: u64 = most.iter().map(|it| it.count).sum();
        let are_included = most.iter().all(|it| self.episode.includes(it));
        (are_included && 4 * theirs >= 3 * self.episode.count()).then_some(most.len() as u64)
    }

    fn slowest_agents(&self) -> Option<String> {
        let slowest = self.episode.slowest.as_deref()?;
        let Symptom::Slow { at_least } = slowest.symptom() else {
            return None;
        };
        if !self.agents.most_affected(self.episode).is_empty() {
            return None;
        }
        let agents = most_affected(slowest, &AffectedAgents::of(slowest))?;
        Some(format!("most responses of at least {at_least}{agents}"))
    }

    fn recovered_at(&self) -> Option<Micros> {
        let at = if self.episode.symptom().is_failure() {
            next_second(self.agents.recovered_by_us.since(Micros(1)))
        } else {
            self.counted().until
        };
        (self.aftermath.recovery == Recovery::Recovered).then_some(at)
    }

    fn return_of_agents(&self) -> Option<String> {
        if !self.episode.symptom().is_failure() || self.aftermath.is_ongoing {
            return None;
        }
        let noun = self.noun();
        if self.agents.unrecovered == 0 {
            let by = next_second(self.agents.recovered_by_us.since(Micros(1)));
            return Some(format!(
                "each affected agent had a successful {noun} by {}",
                by.format_elapsed()
            ));
        }
        let series = self.episode.series;
        let has_recurred = self.episode.last_period().end < series.track.spells.len();
        Some(format!(
            "{} had no successful {noun} before {}the run ended",
            pluralize(self.agents.unrecovered, "affected agent"),
            if has_recurred { "it recurred or " } else { "" }
        ))
    }

    /// Such as `354 of 354 ok from 84 s, median 450 ms`.
    fn afterwards(&self) -> String {
        let requests = self.episode.series.requests;
        let Some(later) = &self.later else {
            let is_active = self.episode.origin == Origin::Injected
                && self.causes.iter().any(|it| it.is_active_at_end);
            return match self.aftermath.recovery {
                Recovery::NotRecovered => "did not recover",
                _ if is_active => "the fault was still active",
                Recovery::Recovered | Recovery::Partial | Recovery::Unknown => "no requests",
            }
            .to_owned();
        };

        let window = requests.window(&later.buckets);
        let mut text = format!(
            "{} of {} ok from {}",
            grouped(later.ok),
            grouped(later.sent),
            window.from.format_elapsed()
        );
        if later.buckets.end < requests.end {
            text += &format!(" to {}", window.until.format_elapsed());
        }
        if let Some(median) = later.median {
            text += &format!(", median {}", rounded(median));
        }
        text
    }
}

fn describe_peak(peak: Peak) -> String {
    format!(
        "worst from {} to {}: {} of {}",
        Micros::from_seconds(peak.period.from_s).format_elapsed(),
        Micros::from_seconds(peak.period.until_s).format_elapsed(),
        grouped(peak.affected),
        grouped(peak.sent)
    )
}

/// The end of a note, such as `: n-1 (19), n-2 (18)`.
fn most_affected(episode: &Episode<'_>, agents: &AffectedAgents) -> Option<String> {
    let most = agents.most_affected(episode);
    let scope = if most.iter().all(|it| episode.includes(it)) {
        ""
    } else {
        " in the whole run"
    };
    let counts: Vec<_> = most
        .iter()
        .map(|it| format!("{} ({})", it.agent, grouped(it.count)))
        .collect();
    (!counts.is_empty()).then(|| format!("{scope}: {}", counts.join(", ")))
}

/// Such as ``only in populations `a`, `b` ``.
fn in_groups(noun: &str, names: &[String]) -> String {
    let plural = if names.len() == 1 { "" } else { "s" };
    format!("only in {noun}{plural} `{}`", names.join("`, `"))
}

fn list_causes(causes: &[&Cause]) -> Option<String> {
    let name = |cause: &&Cause| {
        if cause.is_rule {
            format!("fault {}", cause.name)
        } else {
            format!("the scenario's {}", cause.name)
        }
    };
    let distinct: BTreeSet<_> = causes.iter().map(name).collect();
    let mut names: Vec<_> = distinct.into_iter().collect();
    if names.len() > CAUSES_NAMED_MAX {
        let more = names.split_off(CAUSES_NAMED_MAX - 1).len();
        names.push(format!("{more} others"));
    }
    let last = names.pop()?;
    Some(if names.is_empty() {
        last
    } else {
        format!("{} or {last}", names.join(", "))
    })
}

/// The first whole second after `at`.
fn next_second(at: Micros) -> Micros {
    Micros::from_seconds(at.0 / 1_000_000 + 1)
}

/// From the shortest to the longest duration. Their lowest bin can begin below `at_least`.
fn range(durations: &CompactBins, at_least: Micros) -> String {
    let shortest = durations.quantile(0.0).unwrap_or_default().max(at_least);
    let longest = durations.quantile(1.0).unwrap_or_default().max(at_least);
    let is_within_a_quarter = 4 * longest.0 <= 5 * shortest.0;
    if is_within_a_quarter {
        return format!("about {}", rounded(durations.median().max(at_least)));
    }
    format!("{} to {}", rounded(shortest), rounded(longest))
}

/// Two significant digits, because durations are stored to 6 %.
fn rounded(time: Micros) -> Micros {
    let unit = 10_u64.pow(time.0.max(10).ilog10() - 1);
    Micros((time.0 + unit / 2) / unit * unit)
}

fn sentence(text: &str) -> String {
    let mut sentence = format!("{text}.");
    if let Some(first) = sentence.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    sentence
}
