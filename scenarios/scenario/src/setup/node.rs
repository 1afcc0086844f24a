//! The timing and failure model of a simulated node.
//!
//! Durations are distributions that the caller samples with its own draw from 0 to 1, which keeps
//! simulations reproducible. They are in node time, and are scaled by the population's `tempo` when
//! used.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use serde_json::{Value, json};
use toml::de::DeValue;

use protocol::pbx::operation::Step;

use crate::format::form::leaf::{Count, DURATION_MAX, Offset, Span, duration_text};
use crate::format::form::{FieldSchema, FromToml, Located, Node, Reader, Table, table_schema};
use crate::format::raw;
use crate::format::validation::Suggestion;
use crate::setup::share::Share;

/// The timing, failure rates and clock errors of a simulated node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeModel {
    /// The time from power-on or a crash until the agent starts.
    pub boot_time: Cost,
    /// The duration of each host task outside operations, such as generating keys, reading a file
    /// or starting k3s at enrollment. `None` selects typical durations for a small server.
    pub task_cost: Option<Cost>,
    /// The durations of operation steps. Unlisted steps take a typical time for a small server.
    pub step_cost: BTreeMap<Step, Cost>,
    /// The failure rates of operation steps. Unlisted steps never fail.
    pub failure_share: BTreeMap<Step, Share>,
    /// The clock offset in milliseconds. Positive is ahead.
    pub clock_offset_ms: Spread,
    /// The clock drift in parts per million. Positive is fast.
    pub clock_drift_ppm: Spread,
    /// The share of agents that crash once, at a uniformly distributed time during the run.
    pub crash_share: Share,
}

/// A distribution of durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    Fixed(Duration),
    /// Uniform between two durations.
    Uniform {
        from: Duration,
        to: Duration,
    },
    /// Normal, clamped at zero.
    Normal(Quantiles),
    /// Log-normal. Its long tail models waits for a busy server.
    LogNormal(Quantiles),
}

/// The median and the 99th percentile that define a distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quantiles {
    pub median: Duration,
    pub p99: Duration,
}

/// A distribution of a number across nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    /// The same for every node.
    Fixed(i64),
    /// Uniform between two numbers.
    Uniform { from: i64, to: i64 },
}

impl Default for NodeModel {
    fn default() -> Self {
        NodeModel {
            boot_time: Cost::seconds(10, 30),
            task_cost: None,
            step_cost: BTreeMap::new(),
            failure_share: BTreeMap::new(),
            clock_offset_ms: Spread::Fixed(0),
            clock_drift_ppm: Spread::Fixed(0),
            crash_share: Share::NONE,
        }
    }
}

impl NodeModel {
    pub(crate) fn from_raw(raw: raw::NodeModel, reader: &mut Reader) -> Option<Self> {
        let defaults = NodeModel::default();
        if let Some(drift) = raw.clock_drift_ppm.valid()
            && drift.value.0.min() <= STOPPED_CLOCK_PPM
        {
            let message = "would stop or reverse the clock; it must be above -1000000";
            reader.report_at(drift, message, None);
        }
        if reader.rejects_impossible {
            if let Some(costs) = raw.step_cost.valid() {
                report_unsimulated_steps(&costs.location(), costs.value.0.keys(), reader);
            }
            if let Some(shares) = raw.failure_share.valid() {
                let failing = shares.value.0.iter().filter(|(_, share)| share.get() > 0.0);
                report_unsimulated_steps(&shares.location(), failing.map(|(step, _)| step), reader);
            }
        }
        Some(NodeModel {
            boot_time: raw.boot_time.or(defaults.boot_time)?,
            task_cost: raw.task_cost.optional()?,
            step_cost: raw
                .step_cost
                .optional()?
                .map_or_else(BTreeMap::new, |m| m.0),
            failure_share: raw
                .failure_share
                .optional()?
                .map_or_else(BTreeMap::new, |m| m.0),
            clock_offset_ms: raw
                .clock_offset_ms
                .map(|written| written.0)
                .or(defaults.clock_offset_ms)?,
            clock_drift_ppm: raw
                .clock_drift_ppm
                .map(|written| written.0)
                .or(defaults.clock_drift_ppm)?,
            crash_share: raw.crash_share.or(defaults.crash_share)?,
        })
    }
}

/// Why a simulated node cannot delay or fail this step, with the remedy.
pub(crate) fn why_not_simulated(step: Step) -> Option<&'static str> {
    match step {
        Step::Register => Some(
            "that step is a request to the portal; inject a fault at the endpoint `rotate-key` instead",
        ),
        Step::Report => Some("that step does no work on the node; choose an earlier step"),
        _ => None,
    }
}

fn report_unsimulated_steps<'a>(
    location: &Located<()>,
    steps: impl Iterator<Item = &'a Step>,
    reader: &mut Reader,
) {
    for step in steps {
        if let Some(reason) = why_not_simulated(*step) {
            reader.report_at(location, format!("`{step}` has no effect: {reason}"), None);
        }
    }
}

impl Cost {
    /// Multiplies all durations by `factor`.
    #[must_use]
    pub fn scaled(&self, factor: f64) -> Self {
        let scale = |it: &Quantiles| Quantiles {
            median: it.median.mul_f64(factor),
            p99: it.p99.mul_f64(factor),
        };
        match self {
            Cost::Fixed(duration) => Cost::Fixed(duration.mul_f64(factor)),
            Cost::Uniform { from, to } => Cost::Uniform {
                from: from.mul_f64(factor),
                to: to.mul_f64(factor),
            },
            Cost::Normal(quantiles) => Cost::Normal(scale(quantiles)),
            Cost::LogNormal(quantiles) => Cost::LogNormal(scale(quantiles)),
        }
    }

    const fn seconds(from: u64, to: u64) -> Self {
        Cost::Uniform {
            from: Duration::from_secs(from),
            to: Duration::from_secs(to),
        }
    }

    /// Samples the distribution with a uniform `draw` from 0 to 1.
    pub fn at(&self, draw: f64) -> Duration {
        match self {
            Cost::Fixed(duration) => *duration,
            Cost::Uniform { from, to } => {
                *from + to.saturating_sub(*from).mul_f64(draw.clamp(0.0, 1.0))
            }
            Cost::Normal(Quantiles { median, p99 }) => {
                let deviation = p99.saturating_sub(*median).as_secs_f64() / P99_DEVIATIONS;
                let seconds = median.as_secs_f64() + standard_normal(draw) * deviation;
                Duration::from_secs_f64(seconds.clamp(0.0, DURATION_MAX.as_secs_f64()))
            }
            Cost::LogNormal(Quantiles { median, p99 }) => {
                let median = median.as_secs_f64();
                let p99 = p99.as_secs_f64();
                let deviation = (p99 / median).ln() / P99_DEVIATIONS;
                let seconds = median * (standard_normal(draw) * deviation).exp();
                Duration::from_secs_f64(seconds.clamp(0.0, DURATION_MAX.as_secs_f64()))
            }
        }
    }
}

/// The 99th percentile of the standard normal distribution.
const P99_DEVIATIONS: f64 = 2.326_347_874_040_841;

/// Converts a uniform draw to a standard normal one with the Box-Muller transform. The upper and
/// lower bits of `draw` serve as the transform's two inputs.
fn standard_normal(draw: f64) -> f64 {
    let draw = draw.clamp(0.0, 1.0 - f64::EPSILON);
    let lower = (draw * (1_u64 << 26) as f64).fract();
    (-2.0 * (1.0 - draw).ln()).sqrt() * (std::f64::consts::TAU * lower).cos()
}

impl Spread {
    fn min(&self) -> i64 {
        match self {
            Spread::Fixed(number) => *number,
            Spread::Uniform { from, .. } => *from,
        }
    }

    /// Samples the distribution with a uniform `draw` from 0 to 1.
    pub fn at(&self, draw: f64) -> i64 {
        match self {
            Spread::Fixed(number) => *number,
            Spread::Uniform { from, to } => {
                let offset = (*to as f64 - *from as f64) * draw.clamp(0.0, 1.0);
                (*from).saturating_add(offset.round() as i64).min(*to)
            }
        }
    }
}

crate::format::form::choice! {
    /// A random duration.
    enum RawDistribution {
        words {}
        tables {
            /// Uniform between a minimum and a maximum.
            Uniform(Pair<Span>) = "uniform";
            /// Normal, given by median and 99th percentile.
            Normal(Pair<Span>) = "normal";
            /// Log-normal, given by median and 99th percentile.
            LogNormal(Pair<Span>) = "log_normal";
        }
    }
}

/// A spread as it is written, with numbers in the form `T`.
#[derive(Debug, Clone)]
pub(crate) struct WrittenSpread<T>(Spread, PhantomData<T>);

/// Up to one day in either direction.
pub(crate) type OffsetSpread = WrittenSpread<Offset<-86_400_000, 86_400_000>>;
/// In parts per million.
pub(crate) type DriftSpread = WrittenSpread<Count<-86_400_000, 86_400_000>>;

/// The drift at which a clock stops.
const STOPPED_CLOCK_PPM: i64 = -1_000_000;

impl FromToml for Cost {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Table(_) => {
                let distribution = RawDistribution::read(node, reader)?;
                let (RawDistribution::Uniform(Pair(pair))
                | RawDistribution::Normal(Pair(pair))
                | RawDistribution::LogNormal(Pair(pair))) = distribution;
                let [from, to] = pair.map(|span| span.0);
                if from > to {
                    let swapped =
                        format!("[\"{}\", \"{}\"]", duration_text(to), duration_text(from));
                    reader.report(
                        node,
                        "begins with the longer duration",
                        Some(Suggestion::Write(swapped)),
                    );
                    return None;
                }
                let quantiles = Quantiles {
                    median: from,
                    p99: to,
                };
                if from.is_zero() && matches!(distribution, RawDistribution::LogNormal(_)) {
                    reader.report(node, "the median must be above zero", None);
                    return None;
                }
                Some(match distribution {
                    RawDistribution::Uniform(_) => Cost::Uniform { from, to },
                    RawDistribution::Normal(_) => Cost::Normal(quantiles),
                    RawDistribution::LogNormal(_) => Cost::LogNormal(quantiles),
                })
            }
            _ => Span::read(node, reader).map(|span| Cost::Fixed(span.0)),
        }
    }

    fn schema() -> Value {
        json!({ "oneOf": [Span::schema(), RawDistribution::schema()] })
    }
}

impl<T: FromToml + Into<i64>> FromToml for WrittenSpread<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Table(_) = node.value else {
            return T::read(node, reader)
                .map(|number| Self(Spread::Fixed(number.into()), PhantomData));
        };
        let table = Table::open(node, &["uniform"], reader)?;
        let Pair(pair) = table.required::<Pair<T>>("uniform", reader).value()?;
        let [from, to] = pair.map(Into::into);
        if from > to {
            let swapped = Suggestion::Write(format!("[{to}, {from}]"));
            reader.report(node, "begins with the higher number", Some(swapped));
            return None;
        }
        Some(Self(Spread::Uniform { from, to }, PhantomData))
    }

    fn schema() -> Value {
        let bounds = FieldSchema::required(
            "uniform",
            Pair::<T>::schema(),
            "The lowest and the highest value. Each node gets a random value between them.",
        );
        let uniform = table_schema("A uniformly distributed number.", vec![bounds]);
        json!({ "oneOf": [T::schema(), uniform] })
    }
}

/// Exactly two values.
#[derive(Debug, Clone, Copy)]
struct Pair<T>([T; 2]);

impl<T: FromToml> FromToml for Pair<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let values = Vec::<Located<T>>::read(node, reader)?;
        let values: Vec<T> = values.into_iter().map(|element| element.value).collect();
        match <[T; 2]>::try_from(values) {
            Ok(pair) => Some(Self(pair)),
            Err(values) => {
                let message = format!("has {} values, expected two", values.len());
                reader.report(node, message, None);
                None
            }
        }
    }

    fn schema() -> Value {
        Vec::<Located<T>>::schema()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_cover_whole_range() {
        let cost = Cost::seconds(2, 4);
        for (draw, ms) in [
            (0.0, 2_000),
            (0.5, 3_000),
            (1.0, 4_000),
            (-1.0, 2_000),
            (9.0, 4_000),
        ] {
            assert_eq!(cost.at(draw), Duration::from_millis(ms), "{draw}");
        }
        assert_eq!(
            Cost::Fixed(Duration::from_secs(1)).at(0.9),
            Duration::from_secs(1)
        );
        let spread = Spread::Uniform {
            from: -500,
            to: 500,
        };
        for (draw, number) in [(0.0, -500), (0.5, 0), (1.0, 500)] {
            assert_eq!(spread.at(draw), number, "{draw}");
        }
        assert_eq!(Spread::Fixed(-3).at(0.5), -3);
    }

    #[test]
    fn normal_distributions_match_their_quantiles() {
        let quantiles = Quantiles {
            median: Duration::from_millis(200),
            p99: Duration::from_millis(1_000),
        };
        for cost in [Cost::Normal(quantiles), Cost::LogNormal(quantiles)] {
            // An irrational step makes the lower bits of the draws cover their whole range.
            let draws =
                (0..100_000_u64).map(|index| (index as f64 * 0.618_033_988_749_894_9).fract());
            let mut samples: Vec<Duration> = draws.map(|draw| cost.at(draw)).collect();
            samples.sort();
            let median = samples[50_000].as_millis();
            let p99 = samples[99_000].as_millis();
            assert!((190..=210).contains(&median), "{cost:?}: {median}");
            assert!((940..=1_060).contains(&p99), "{cost:?}: {p99}");
        }
    }
}
