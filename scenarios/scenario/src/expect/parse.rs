//! Builds an expectation from its table in a scenario file, and reports validation errors.

use std::time::Duration;

use super::command_times::CommandTimes;
use protocol::endpoint::Endpoint;
use results::traffic::FULL_RESOLUTION_MAX;

use super::expectation::{Expectation, Expected, Outcomes};
use super::parse_limit::{
    Bounded, any_limit, check_can_fail, check_nonzero_share, exactly_one, min_or_max, parse_limit,
};
use super::shared_keys::SharedKeys;
use super::time_range::report_after_end;
use super::written::WrittenExpectation;
use super::{Limit, PeakLimit, Time};
use crate::expect::time_range::TimeRange;
use crate::format::form::leaf::{Count, Percentile, Positive, Span, duration_text, impl_keyword};
use crate::format::form::{Located, Reader, Slot};
use crate::format::raw;
use crate::format::validation::Suggestion;
use crate::setup::population::AgentCounts;
use crate::setup::share::Share;
use crate::timeline::schedule::Schedule;

impl Expectation {
    pub(crate) fn from_raw(
        WrittenExpectation {
            kind: mut raw,
            title,
            shown_as,
            on_failure,
        }: WrittenExpectation,
        location: &Located<()>,
        schedule: &Schedule<'_>,
        counts: &AgentCounts,
        reader: &mut Reader,
    ) -> Option<Self> {
        use raw::Expect as Raw;
        let command_times = CommandTimes::take(&mut raw, schedule, reader);
        let SharedKeys {
            allow_empty,
            population,
        } = raw.shared_keys();
        let allow_empty = allow_empty.clone().or(false);
        if let Some(name) = population.valid()
            && !counts.by_population.contains_key(&name.value.0)
        {
            let known = counts.by_population.keys().map(String::as_str);
            reader.report_unknown(name, "population", &name.value.0, known);
        }
        let population = population.valid().map(|name| name.value.0.clone());
        let named = population
            .as_ref()
            .and_then(|name| counts.by_population.get(name));
        let agents = named.copied().unwrap_or(counts.total);

        let each = match &raw {
            Raw::Recovery(spec) if spec.each.clone().or(false)? => {
                let after = spec.after.valid()?;
                let times = schedule.each_time(after, reader)?;
                let last = spec
                    .after
                    .clone()
                    .and_then(|_| times.last().copied().map(Span));
                check_recovery(&last, &spec.within, schedule.duration, reader);
                times
            }
            _ => Vec::new(),
        };

        let agent_version = match &raw {
            Raw::Latency(spec) => spec.agent_version.clone(),
            Raw::Count(spec) => spec.agent_version.clone(),
            Raw::Share(spec) => spec.agent_version.clone(),
            Raw::Throughput(spec) => spec.agent_version.clone(),
            Raw::Agents(spec) => spec.agent_version.clone(),
            Raw::Retries(spec) => spec.agent_version.clone(),
            _ => Slot::Absent,
        };
        let expected = Expected::from_raw(raw, location, schedule, reader)?;
        if let (Some(selector), Some(Endpoint::CheckIn)) =
            (agent_version.valid(), expected.endpoint())
        {
            reader.report_at(
                selector,
                "cannot match check-ins, which carry no version",
                None,
            );
        }

        Some(Expectation {
            each,
            command_times,
            expected,
            agent_version: agent_version.optional()?,
            title,
            shown_as,
            on_failure,
            allow_empty: allow_empty?,
            population,
            agents,
        })
    }
}

impl Expected {
    fn from_raw(
        raw: raw::Expect,
        location: &Located<()>,
        schedule: &Schedule<'_>,
        reader: &mut Reader,
    ) -> Option<Self> {
        use raw::Expect as Raw;
        let duration = schedule.duration;
        Some(match raw {
            Raw::Latency(spec) => {
                let spec = *spec;
                check_latency(&spec, reader);
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                Expected::Latency {
                    of: spec.of.value()?,
                    endpoint: spec.endpoint.optional()?,
                    outcome: spec.outcome.optional()?,
                    percentile: spec.percentile.value()?.0,
                    at_most: spec.at_most.value()?.0,
                    during: during?,
                }
            }
            Raw::Count(spec) if !matches!(spec.at_most_per_agent, Slot::Absent) => {
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                let limits = vec![
                    ("at_least", spec.at_least),
                    ("at_most", spec.at_most),
                    ("exactly", spec.exactly),
                    ("at_most_per_agent", spec.at_most_per_agent),
                ];
                let at_most = exactly_one(location, limits, reader)?.get();
                let periods = match spec.per.optional()? {
                    None => 1,
                    Some(per) => periods_in(during?, duration?.value, per.0),
                };
                Expected::CountPerAgent {
                    at_most: at_most.saturating_mul(periods),
                    endpoint: spec.endpoint.optional()?,
                    outcome: spec.outcome.map(|it| it.0).or(Outcomes::All)?,
                    during: during?,
                }
            }
            Raw::Count(spec) => {
                if let Some(per) = spec.per.valid() {
                    let remedy = "`throughput` to limit the rate of the whole fleet".to_owned();
                    let message = "applies only to `at_most_per_agent`";
                    reader.report_at(per, message, Some(Suggestion::Write(remedy)));
                }
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                let keys = any_limit(spec.at_least, spec.at_most, spec.exactly);
                let limit = parse_limit(location, keys, reader);
                Expected::Count {
                    endpoint: spec.endpoint.optional()?,
                    outcome: spec.outcome.map(|it| it.0).or(Outcomes::All)?,
                    limit: limit?.map(Count::get),
                    during: during?,
                }
            }
            Raw::Share(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                let limit = parse_limit(location, min_or_max(spec.at_least, spec.at_most), reader);
                Expected::Share {
                    endpoint: spec.endpoint.optional()?,
                    outcome: spec.outcome.value()?,
                    limit: limit?,
                    during: during?,
                }
            }
            Raw::Throughput(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                let limit = parse_limit(location, min_or_max(spec.at_least, spec.at_most), reader);
                Expected::Throughput {
                    endpoint: spec.endpoint.value()?,
                    outcomes: spec.outcome.map(|it| it.0).or(Outcomes::Successes)?,
                    limit: limit?.map(|rate| rate.0),
                    during: during?,
                }
            }
            Raw::Enrolled(spec) => {
                let keys = vec![
                    ("at_least", spec.at_least.map(Limit::AtLeast)),
                    ("exactly", spec.exactly.map(Limit::Exactly)),
                ];
                let limit = parse_limit(location, keys, reader)?;
                Expected::Enrolled { limit }
            }
            Raw::Convergence(spec) => {
                check_nonzero_share(&spec.share, reader);
                Expected::Convergence {
                    share: spec.share.value()?,
                    within: spec.within.value()?.0,
                }
            }
            Raw::Staleness(spec) => {
                if let (Some(at_most), Some(duration)) = (spec.at_most.valid(), duration) {
                    let is_whole_run = at_most.value.0 >= duration.value;
                    check_can_fail(is_whole_run, &at_most.location_with(duration), reader);
                }
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                Expected::Staleness {
                    percentile: spec.percentile.or(Percentile(100.0))?.0,
                    at_most: spec.at_most.value()?.0,
                    during: during?,
                }
            }
            Raw::SyncDeficit(spec) => {
                if let Some(at_most) = spec.at_most.valid() {
                    check_can_fail(at_most.value.is_max(), at_most, reader);
                }
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                Expected::SyncDeficit {
                    at_most: spec.at_most.value()?,
                    during: during?,
                }
            }
            Raw::Operations(spec) => {
                let spec = *spec;
                let keys = any_limit(spec.at_least, spec.at_most, spec.exactly);
                let limit = parse_limit(location, keys, reader);
                Expected::Operations {
                    kind: spec.kind.value()?,
                    state: spec.state.value()?,
                    limit: limit?,
                }
            }
            Raw::Updated(spec) => {
                let keys = any_limit(spec.at_least, spec.at_most, spec.exactly);
                let limit = parse_limit(location, keys, reader);
                Expected::Updated {
                    to: spec.to.value()?,
                    limit: limit?,
                }
            }
            Raw::Results(spec) => Expected::Results {
                once: spec.once.value()?,
            },
            Raw::Recovery(spec) => {
                let after = schedule.start_time(spec.after, reader);
                check_recovery(&after, &spec.within, duration, reader);
                check_nonzero_share(&spec.share, reader);
                Expected::Recovery {
                    after: after.value()?.0,
                    share: spec.share.or(Share::ALL)?,
                    within: spec.within.value()?.0,
                }
            }
            Raw::Agents(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                let limit = parse_limit(location, min_or_max(spec.at_least, spec.at_most), reader);
                if !limit.is_some_and(is_all_or_none) {
                    check_seconds(location, duration, reader);
                }
                Expected::Agents {
                    state: spec.state.value()?,
                    limit: limit?,
                    during: during?,
                }
            }
            Raw::Retries(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                Expected::Retries {
                    endpoint: spec.endpoint.optional()?,
                    at_most: spec.at_most.value()?.0,
                    during: during?,
                }
            }
            Raw::Peak(spec) => {
                let spec = *spec;
                check_seconds(location, duration, reader);
                let during = TimeRange::from_raw(spec.from, spec.to, schedule, reader);
                let steady = parse_baseline(spec.steady, &spec.at_most_of_fleet, schedule, reader)?;
                let times = spec.at_most.map(|times| PeakLimit::Times(times.0, steady));
                let of_fleet = spec.at_most_of_fleet.map(PeakLimit::OfFleet);
                let limits = vec![("at_most", times), ("at_most_of_fleet", of_fleet)];
                Expected::Peak {
                    at_most: exactly_one(location, limits, reader)?,
                    during: during?,
                }
            }
            Raw::EachAgent(spec) => {
                Expected::EachAgent(Box::new(spec.validate(location, schedule, reader)?))
            }
            Raw::Metric(spec) => {
                Expected::Metric(Box::new(spec.validate(location, schedule, reader)?))
            }
            Raw::DuplicateIdentities(spec) => Expected::DuplicateIdentities {
                at_most: spec.at_most.value()?.get(),
            },
        })
    }
}

/// The number of periods of this `length` that begin in the time range, and at least one.
fn periods_in(during: TimeRange, run: Duration, length: Duration) -> u64 {
    let window = during
        .to
        .unwrap_or(run)
        .saturating_sub(during.from.unwrap_or_default());
    let periods = window.as_nanos().div_ceil(length.as_nanos()).max(1);
    u64::try_from(periods).unwrap_or(u64::MAX)
}

/// Reports keys that do not apply to the selected kind of latency.
fn check_latency(raw: &raw::Latency, reader: &mut Reader) {
    let Some(of) = raw.of.valid() else { return };
    if let Time::Lateness | Time::Connect = of.value {
        let endpoint = raw.endpoint.valid().map(Located::location);
        let outcome = raw.outcome.valid().map(Located::location);
        for location in endpoint.into_iter().chain(outcome) {
            let message = "does not apply: lateness and connect time are not measured per endpoint";
            reader.report_at(&location, message, None);
        }
    }
}

/// A long run stores the mean of several seconds, which meets such a limit only if each of them
/// does.
fn is_all_or_none(limit: Limit<Share>) -> bool {
    match limit {
        Limit::AtLeast(share) => share.get() == 1.0,
        Limit::AtMost(share) => share.get() == 0.0,
        Limit::Exactly(_) => false,
    }
}

/// Reports an error if the run is too long for per-second data to be stored.
fn check_seconds(
    location: &Located<()>,
    duration: Option<&Located<Duration>>,
    reader: &mut Reader,
) {
    let max_duration = Duration::from(FULL_RESOLUTION_MAX);
    if let Some(duration) = duration.filter(|duration| duration.value > max_duration) {
        let max_duration = duration_text(max_duration);
        let message =
            format!("needs per-second data, which is stored only for runs of up to {max_duration}");
        let suggestion =
            Suggestion::Write(format!("duration = \"{max_duration}\", or leave it out"));
        reader.report_at(&location.location_with(duration), message, Some(suggestion));
    }
}

/// Reports a recovery deadline after the end of the run, which could not be evaluated.
fn check_recovery(
    after: &Slot<Span>,
    within: &Slot<Positive>,
    duration: Option<&Located<Duration>>,
    reader: &mut Reader,
) {
    let (Some(after), Some(duration)) = (after.valid(), duration) else {
        return;
    };
    let Some(remaining) = duration
        .value
        .checked_sub(after.value.0)
        .filter(|remaining| !remaining.is_zero())
    else {
        return report_after_end(&after.location(), after.value.0, duration, reader);
    };
    if let Some(within) = within.valid()
        && within.value.0 > remaining
    {
        let message = format!(
            "ends {} after the start, but the run ends after {}",
            duration_text(after.value.0 + within.value.0),
            duration_text(duration.value)
        );
        let suggestion =
            Suggestion::Write(format!("\"{}\", or run longer", duration_text(remaining)));
        reader.report_at(&within.location_with(duration), message, Some(suggestion));
    }
}

/// Parses the baseline period of a peak, and reports it if the limit needs no baseline.
fn parse_baseline(
    raw: Slot<raw::Steady>,
    of_fleet: &Slot<Share>,
    schedule: &Schedule<'_>,
    reader: &mut Reader,
) -> Option<TimeRange> {
    if let (Some(steady), Some(_)) = (raw.valid(), of_fleet.valid()) {
        let message = "cannot be combined with `at_most_of_fleet`, which needs no baseline";
        reader.report_at(steady, message, None);
    }
    match raw.optional()? {
        None => Some(TimeRange::default()),
        Some(steady) => TimeRange::from_raw(steady.from, steady.to, schedule, reader),
    }
}

impl_keyword!(
    Time,
    "time",
    vec![
        ("lateness", Time::Lateness),
        ("connect", Time::Connect),
        ("service", Time::Service),
        ("response", Time::Response),
    ]
);
