//! Turns a finding about a series into an evaluation and its sentences.
//!
//! An evaluation's `figure` keeps the units that programs know, which include none for bytes or a
//! plain number. Its measured value has the real unit, and its caption the words for people.

use results::MeasuredValue;
use results::run::{
    Doubt, Growth, INFINITE_VALUE, MetricLimit, MetricReads, MetricValue, ObservedTarget,
};
use results::{
    Bound, Caption, Evaluation, Micros, Quantity, Verdict, ViolationDetails, Window, grouped,
    pluralize,
};

use super::Metric;
use super::decide::{Finding, Missing, SHORT_GAP, Source};
use super::parse::BINARY_UNITS;
use crate::expect::expectation::Expectation;

const CACHE_HINT: &str = "a cache that is still filling looks like a leak";
/// Up to here, every whole number is exact as a float.
const EXACT_INTEGER_MAX: f64 = 9e15;
const LISTED_SERIES_MAX: usize = 3;

/// An evaluated `metric` expectation.
#[derive(Debug, Clone)]
pub struct MetricOutcome {
    pub evaluation: Evaluation,
    pub caption: Caption,
    /// What was measured and what was expected, for the last line of a failed run.
    pub failure: Option<String>,
    /// Another explanation of that failure than the obvious one.
    pub hint: Option<&'static str>,
    /// Whether reads throughout the range showed that the series does not exist.
    pub is_absent: bool,
}

pub(super) struct Context<'a> {
    pub(super) index: usize,
    pub(super) expectation: &'a Expectation,
    pub(super) metric: &'a Metric,
    pub(super) range: Window,
    pub(super) has_several_urls: bool,
}

/// A value with its limit, for programs and for people.
struct Measured {
    /// The value and the limit in their real unit.
    typed: (Quantity, Quantity),
    figure: Quantity,
    bound: Bound,
    value: String,
    details: String,
    failure: String,
}

/// How the values of a series are written.
#[derive(Clone, Copy)]
struct Unit {
    is_bytes: bool,
    is_rate: bool,
}

impl MetricOutcome {
    /// Like [`Evaluation::message`], with the value in its own unit.
    pub fn message(&self) -> String {
        let sentence = self.caption.sentence.clone();
        sentence.unwrap_or_else(|| self.evaluation.message())
    }
}

impl Metric {
    /// It is a JUnit name, so it cannot depend on the type that the series turns out to have.
    pub(crate) fn requirement(&self) -> String {
        self.requirement_in(self.unit(false))
    }

    fn requirement_in(&self, unit: Unit) -> String {
        let name = &self.selector.text;
        let verb = if unit.is_rate { "rises by" } else { "is" };
        match self.limit {
            MetricLimit::AtMost(limit) => format!("{name} {verb} at most {}", unit.format(limit)),
            MetricLimit::AtLeast(limit) => format!("{name} {verb} at least {}", unit.format(limit)),
            MetricLimit::GrowsAtMost(share) => {
                let share = Quantity::Share(share);
                format!("{} grows by at most {share}", self.subject(unit))
            }
        }
    }

    fn subject(&self, unit: Unit) -> String {
        let prefix = if unit.is_rate { "the rate of " } else { "" };
        format!("{prefix}{}", self.selector.text)
    }

    fn unit(&self, is_rate: bool) -> Unit {
        let name = self.selector.name.trim_end_matches("_total");
        Unit {
            is_bytes: name.ends_with("_bytes"),
            is_rate,
        }
    }

    /// The limit, while there is no value.
    pub(crate) fn bound(&self) -> Bound {
        self.bound_of(match self.limit {
            MetricLimit::AtMost(limit) | MetricLimit::AtLeast(limit) => {
                self.unit(false).pair(limit, limit).0
            }
            MetricLimit::GrowsAtMost(share) => Quantity::Share(share),
        })
    }

    fn bound_of(&self, limit: Quantity) -> Bound {
        match self.limit {
            MetricLimit::AtLeast(_) => Bound::AtLeast(limit),
            MetricLimit::AtMost(_) | MetricLimit::GrowsAtMost(_) => Bound::AtMost(limit),
        }
    }
}

impl Context<'_> {
    pub(super) fn outcome(&self, finding: &Finding<'_>) -> MetricOutcome {
        match finding {
            Finding::Extreme(source, extreme) => {
                self.with_value(*source, self.extreme(*source, *extreme), None)
            }
            Finding::Growth(source, growth) => {
                self.with_value(*source, self.growth(*source, *growth), None)
            }
            Finding::Missing(missing) => MetricOutcome {
                is_absent: matches!(missing, Missing::NoSeries { is_certain: true }),
                ..self.without_value(Verdict::NoData, explain(missing))
            },
        }
    }

    /// For a running test, whose later reads can still decide.
    pub(super) fn pending(&self, missing: &Missing<'_>) -> MetricOutcome {
        let Missing::Incomplete(source) = missing else {
            return self.without_value(Verdict::SoFar, explain(missing));
        };
        match source.and_then(|source| Some((source, source.extreme()?))) {
            Some((source, extreme)) => {
                self.with_value(source, self.extreme(source, extreme), Some(Verdict::SoFar))
            }
            None => self.without_value(Verdict::SoFar, format!("measured {}", span(self.range))),
        }
    }

    fn extreme(&self, source: Source<'_>, extreme: MetricValue) -> Measured {
        let reads = source.reads;
        let unit = self.metric.unit(reads.is_rate);
        let limit = self.metric.limit.value();
        let is_minimum = matches!(self.metric.limit, MetricLimit::AtLeast(_));
        let (rank, verb, expected) = if is_minimum {
            ("lowest", "fell to", "at least")
        } else {
            ("highest", "reached", "at most")
        };
        let value = unit.format_beside(extreme.value, limit);
        let at = whole_seconds(extreme.at).format_elapsed();

        let noun = if reads.is_rate { "rate" } else { "read" };
        let mut details = format!(
            "the {rank} of {} {}, at {at}",
            pluralize(reads.values(), noun),
            span(self.range)
        );
        if let Some(violations) = reads.violations {
            details += &format!("; {} beyond the limit", grouped(violations.count));
        }

        let (figure, stored_limit) = unit.pair(extreme.value, limit);
        Measured {
            typed: (unit.typed(extreme.value), unit.typed(limit)),
            figure,
            bound: self.metric.bound_of(stored_limit),
            failure: format!(
                "{} {verb} {value} at {at} (expected {expected} {})",
                self.metric.subject(unit),
                unit.format(limit)
            ),
            value,
            details,
        }
    }

    fn growth(&self, source: Source<'_>, growth: Growth) -> Measured {
        let limit = self.metric.limit.value();
        let reads = source.reads;
        let unit = self.metric.unit(reads.is_rate);
        let before = unit.format_beside(growth.before, growth.after);
        let after = unit.format_beside(growth.after, growth.before);
        let allowed = Quantity::Share(limit);

        let (figure, stored_limit, value, amount) = match growth.share() {
            Some(share) => {
                let value = format!("{} %", number_beside(100.0 * share, 100.0 * limit));
                let amount = format!(" by {value},");
                (Quantity::Share(share), allowed, value, amount)
            }
            // No percentage describes a change from zero, so the minima are compared directly.
            None => {
                let (figure, allowed) = unit.pair(growth.after, growth.allowed(limit));
                let value = format!("from {before} to {after}");
                (figure, allowed, value, String::new())
            }
        };
        Measured {
            typed: match growth.share() {
                Some(_) => (figure, stored_limit),
                None => (unit.typed(growth.after), unit.typed(growth.allowed(limit))),
            },
            figure,
            bound: Bound::AtMost(stored_limit),
            value,
            details: format!(
                "its minimum was {before} {}, and {after} {}",
                span(reads.quarter(MetricReads::BASELINE_QUARTER)),
                span(reads.quarter(MetricReads::LAST_QUARTER))
            ),
            failure: format!(
                "{} grew{amount} from {before} to {after} (expected at most {allowed})",
                self.metric.subject(unit)
            ),
        }
    }

    /// `verdict` replaces the one that the value gives.
    fn with_value(
        &self,
        source: Source<'_>,
        measured: Measured,
        verdict: Option<Verdict>,
    ) -> MetricOutcome {
        let reads = source.reads;
        let verdict = verdict.unwrap_or_else(|| measured.bound.verdict(Some(measured.figure)));
        let has_failed = verdict == Verdict::Fail;
        let is_growth = matches!(reads.limit, MetricLimit::GrowsAtMost(_));
        let hint = (has_failed && is_growth).then_some(CACHE_HINT);

        let mut place = measured.details;
        if self.has_several_urls {
            place += &format!("; read from {}", source.target.url);
        }
        let gap = reads.longest_gap_until(self.range.until);
        if verdict == Verdict::Pass && gap.length() > SHORT_GAP {
            place += &format!("; no value {}", span(gap));
        }
        place.extend(hint.map(|hint| format!("; {hint}")));

        let first_violation = reads.violations.map(|it| whole_seconds(it.first_at));
        let (value, limit) = measured.typed;
        let name = self.expectation.short_name();
        let evaluation = Evaluation {
            text: self.expectation.text(),
            verdict,
            figure: Some(measured.figure),
            of: None,
            bound: measured.bound,
            place,
            broke: ViolationDetails::new(first_violation, (Vec::new(), 0)),
            measured: Some(MeasuredValue::new(name, value, self.metric.bound_of(limit))),
        };
        let unit = self.metric.unit(reads.is_rate);
        MetricOutcome {
            caption: self.caption(&evaluation, unit, Some(measured.value)),
            evaluation,
            failure: has_failed.then_some(measured.failure),
            hint,
            is_absent: false,
        }
    }

    fn without_value(&self, verdict: Verdict, place: String) -> MetricOutcome {
        let evaluation = Evaluation {
            text: self.expectation.text(),
            verdict,
            figure: None,
            of: None,
            bound: self.metric.bound(),
            place,
            broke: None,
            measured: None,
        };
        MetricOutcome {
            caption: self.caption(&evaluation, self.metric.unit(false), None),
            evaluation,
            failure: None,
            hint: None,
            is_absent: false,
        }
    }

    fn caption(&self, evaluation: &Evaluation, unit: Unit, value: Option<String>) -> Caption {
        let mut requirement = self.metric.requirement_in(unit);
        if !self.metric.during.is_unbounded() {
            let range = self.metric.during.to_string();
            requirement = format!("{}, {requirement}", range.trim_end());
        }
        if let Some(title) = self.expectation.shown_title() {
            requirement = format!("{title} [{requirement}]");
        }

        let shown = match (&value, evaluation.verdict) {
            (Some(value), _) => value.as_str(),
            (None, Verdict::SoFar) => "no value yet",
            (None, _) => "no data",
        };
        let mut sentence = format!("{requirement}: {shown} ({})", evaluation.place);
        if let Some(violation) = evaluation.violation() {
            sentence += &format!(", violated {violation}");
        }
        if let (Some(duty), Verdict::Fail) = (&self.expectation.on_failure, evaluation.verdict) {
            sentence = format!("{duty}; expected: {sentence}");
        }

        Caption {
            expectation: self.index,
            requirement: Some(requirement),
            value,
            measurement: None,
            sentence: Some(sentence),
        }
    }
}

/// The cause, and then the remedy.
pub(super) fn explain(missing: &Missing<'_>) -> String {
    const SUM_WORKERS: &str = "export the sum of all workers, or observe one worker's own URL";
    match missing {
        Missing::NotObserved => "no metrics are read; use `loadgen run` with --observe URL, or \
                                 add \"observe\" to `optional`"
            .to_owned(),
        Missing::ShortRange { length, needed } => format!(
            "too few reads fit into a time range of {}; widen it to {}, or run longer",
            length.format_elapsed(),
            needed.format_elapsed()
        ),
        Missing::Unreadable(target) => format!(
            "no read of {} succeeded{}; correct or remove that --observe",
            target.url,
            first_error(target)
        ),
        Missing::OmittedUrls => "the shards read more URLs than a merged result keeps; pass \
                                 --observe to one shard only"
            .to_owned(),
        Missing::NoSeries { .. } => "no read had such a series; correct `name`, or export the \
                                     series"
            .to_owned(),
        Missing::SeveralSeries(source) => {
            let matches = &source.reads.matches;
            let mut listed = matches[..matches.len().min(LISTED_SERIES_MAX)].join(", ");
            if matches.len() > LISTED_SERIES_MAX {
                listed += " and more";
            }
            format!("several series match: {listed}; write one of them as `name`")
        }
        Missing::SeveralUrls(first, second) if first.shard != second.shard => {
            "several series match, because several shards read one; pass --observe to one shard only"
                .to_owned()
        }
        Missing::SeveralUrls(first, second) => format!(
            "several series match, at {} and at {}; observe only one of them, or add labels to `name`",
            first.url, second.url
        ),
        Missing::MixedWorkers(sign) => format!("{}; {SUM_WORKERS}", sign.describe()),
        Missing::ErraticCounter => format!(
            "the counter both fell and jumped, so its values may be from several processes; {SUM_WORKERS}"
        ),
        Missing::Doubt(doubt) => explain_doubt(*doubt),
        Missing::Restart(at) => format!(
            "the process's start time or counters show a restart at {}, which can hide growth; \
             find out why it restarted, or leave that time out with `from` or `to`",
            whole_seconds(*at).format_elapsed()
        ),
        Missing::Incomplete(_) => {
            "the run ended before the end of the time range; let it finish".to_owned()
        }
        Missing::Gap(source, gap) => format!(
            "too few reads: none had a value {}; {}",
            span(*gap),
            shortage_remedy(source.target)
        ),
        Missing::FewReads {
            source,
            period,
            count,
            needed,
        } => format!(
            "too few reads: {} {}, of at least {} that are needed; {}",
            pluralize(*count, "value"),
            span(*period),
            grouped(*needed),
            shortage_remedy(source.target)
        ),
    }
}

fn explain_doubt(doubt: Doubt) -> String {
    let time = |at| whole_seconds(at).format_elapsed();
    match doubt {
        Doubt::RepeatedAt(at) => format!(
            "the page had the series more than once at {}; export it once, or add a label that \
             tells its values apart",
            time(at)
        ),
        Doubt::InfiniteAt(at) => format!(
            "the series was infinite at {}; export a number, or choose another time range",
            time(at)
        ),
        Doubt::RiseNearEdgeAt(at) => format!(
            "the counter had risen beyond the limit by {}, but perhaps outside the time range, \
             because no read succeeded at its edge; keep the metrics page responsive, or choose \
             another time range",
            time(at)
        ),
        Doubt::RiseAcrossRestartAt(at) => format!(
            "the counter was no lower after a restart at {}, so it exceeded the limit if it began \
             again at zero; find out why the process restarted, or leave that time out with `from` \
             or `to`",
            time(at)
        ),
    }
}

fn shortage_remedy(target: &ObservedTarget) -> String {
    const OR_AVOID: &str = "or choose another time range";
    if let Some(failed) = target.failed_reads {
        return format!(
            "{} of {} failed{}; keep the metrics page responsive, {OR_AVOID}",
            grouped(failed.count),
            pluralize(target.reads, "read"),
            first_error(target)
        );
    }
    if target.skipped_reads.or(target.slow_reads).is_some() {
        return format!("the metrics page was slow or large; make it faster, {OR_AVOID}");
    }
    format!("export the series with a number in every read, {OR_AVOID}")
}

fn first_error(target: &ObservedTarget) -> String {
    let error = target.first_error.as_ref();
    error.map_or_else(String::new, |error| format!(", first with \"{error}\""))
}

fn span(period: Window) -> String {
    format!(
        "from {} to {}",
        whole_seconds(period.from).format_elapsed(),
        whole_seconds(period.until).format_elapsed()
    )
}

fn whole_seconds(time: Micros) -> Micros {
    Micros::from_seconds(time.0 / 1_000_000)
}

impl Unit {
    fn typed(self, value: f64) -> Quantity {
        if self.is_rate {
            Quantity::PerSecond(value)
        } else if self.is_bytes {
            Quantity::Bytes(value)
        } else {
            Quantity::Number(value)
        }
    }

    /// A value and its limit in one stored unit, which represents both exactly.
    fn pair(self, value: f64, limit: f64) -> (Quantity, Quantity) {
        let is_count = |it: f64| it.fract() == 0.0 && (0.0..=EXACT_INTEGER_MAX).contains(&it);
        if self.is_rate {
            (Quantity::PerSecond(value), Quantity::PerSecond(limit))
        } else if is_count(value) && is_count(limit) {
            (Quantity::Count(value as u64), Quantity::Count(limit as u64))
        } else {
            (Quantity::Ratio(value), Quantity::Ratio(limit))
        }
    }

    fn format(self, value: f64) -> String {
        let mut units = BINARY_UNITS.into_iter().rev();
        let is_scaled = self.is_bytes && value.abs() < INFINITE_VALUE;
        match units.find(|(_, bytes)| is_scaled && value.abs() >= *bytes) {
            Some((name, bytes)) => format!("{} {name}{}", number(value / bytes), self.per_time()),
            None => self.unscaled(&number(value)),
        }
    }

    /// With all digits, if `value` would otherwise look equal to a different `other`.
    fn format_beside(self, value: f64, other: f64) -> String {
        let text = self.format(value);
        if value != other && text == self.format(other) {
            return self.unscaled(&value.to_string());
        }
        text
    }

    fn unscaled(self, number: &str) -> String {
        let bytes = if self.is_bytes { " bytes" } else { "" };
        format!("{number}{bytes}{}", self.per_time())
    }

    fn per_time(self) -> &'static str {
        if self.is_rate { " per second" } else { "" }
    }
}

/// A whole number from 1,000 on, and four significant digits below.
fn number(value: f64) -> String {
    let magnitude = value.abs();
    let sign = if value < 0.0 { "-" } else { "" };
    if magnitude >= INFINITE_VALUE {
        format!("{sign}Inf")
    } else if magnitude > EXACT_INTEGER_MAX || (magnitude > 0.0 && magnitude < 1e-6) {
        format!("{value:.3e}")
    } else if magnitude >= 1_000.0 || magnitude == 0.0 {
        format!("{sign}{}", grouped(magnitude.round() as u64))
    } else {
        let scale = 10_f64.powf(3.0 - magnitude.log10().floor());
        ((value * scale).round() / scale).to_string()
    }
}

/// For a percentage, which needs no more than one decimal unless it then looks like its limit.
fn number_beside(value: f64, limit: f64) -> String {
    let rounded = (value * 10.0).round() / 10.0;
    if value > limit && rounded <= limit {
        return format!("{value:.6}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned();
    }
    number(rounded)
}
