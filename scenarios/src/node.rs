//! What a simulated node costs, and how it fails.
//!
//! All of it is data: a cost is a distribution, and a draw from 0 to 1 picks from it, so the world that draws can repeat
//! itself. Every duration here is in the node's own time; a population's tempo scales it when it is paid.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use toml::de::DeValue;

use protocol::pbx::operation::Step;

use crate::form::leaf::{Count, LONGEST, Span, duration_text};
use crate::form::{At, Node, Reader, Written};
use crate::mistake::Suggestion;
use crate::share::Share;
use crate::written;

/// The model of a node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeModel {
    /// From power on, or from a crash, to the agent's start.
    pub boot_time: Cost,
    /// What each task of the host takes that is no step of an operation, as making keys, reading a file, starting k3s at
    /// enrollment. Without, each takes what it takes on a small server.
    pub task_cost: Option<Cost>,
    /// What steps of operations take; one that is not here takes what it takes on a small server.
    pub step_cost: BTreeMap<Step, Cost>,
    /// The part of the runs of a step that fail; none for a step that is not here.
    pub failure_share: BTreeMap<Step, Share>,
    /// How far the node's clock is off, in milliseconds; positive is fast.
    pub clock_offset_ms: Spread,
    /// How fast it drifts, in millionths; positive gets ahead.
    pub clock_drift_ppm: Spread,
    /// The part of the population whose agents crash once, at a moment spread evenly over the run.
    pub crash_share: Share,
}

/// How long something takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// Always the same.
    Fixed(Duration),
    /// Spread evenly between two durations.
    Uniform {
        /// The shortest.
        from: Duration,
        /// The maximum.
        to: Duration,
    },
    /// Spread as a bell around the middle, and never below zero.
    Normal(Usual),
    /// Mostly near the middle and now and then much longer, as waits for a busy server are.
    LogNormal(Usual),
}

/// What half and what nearly all of some durations stay within.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usual {
    /// Half of them do.
    pub median: Duration,
    /// 99 % of them do.
    pub p99: Duration,
}

/// A number that is not the same for every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    /// The same for every node.
    Fixed(i64),
    /// Spread evenly between two numbers.
    Uniform {
        /// The lowest.
        from: i64,
        /// The highest.
        to: i64,
    },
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
    pub(crate) fn from_written(written: written::NodeModel, reader: &mut Reader) -> Option<Self> {
        let usual = NodeModel::default();
        if let Some(drift) = written.clock_drift_ppm.good()
            && drift.value.least() <= STANDS_STILL_PPM
        {
            let what = "would stop or reverse the clock; it must be above -1000000";
            reader.unfit(drift, what, None);
        }
        Some(NodeModel {
            boot_time: written.boot_time.or(usual.boot_time)?,
            task_cost: written.task_cost.optional()?,
            step_cost: written
                .step_cost
                .optional()?
                .map_or_else(BTreeMap::new, |m| m.0),
            failure_share: written
                .failure_share
                .optional()?
                .map_or_else(BTreeMap::new, |m| m.0),
            clock_offset_ms: written.clock_offset_ms.or(usual.clock_offset_ms)?,
            clock_drift_ppm: written.clock_drift_ppm.or(usual.clock_drift_ppm)?,
            crash_share: written.crash_share.or(usual.crash_share)?,
        })
    }
}

impl Cost {
    /// So many times as long.
    #[must_use]
    pub fn scaled(&self, tempo: f64) -> Self {
        let usual = |usual: &Usual| Usual {
            median: usual.median.mul_f64(tempo),
            p99: usual.p99.mul_f64(tempo),
        };
        match self {
            Cost::Fixed(duration) => Cost::Fixed(duration.mul_f64(tempo)),
            Cost::Uniform { from, to } => Cost::Uniform {
                from: from.mul_f64(tempo),
                to: to.mul_f64(tempo),
            },
            Cost::Normal(spread) => Cost::Normal(usual(spread)),
            Cost::LogNormal(spread) => Cost::LogNormal(usual(spread)),
        }
    }

    const fn seconds(from: u64, to: u64) -> Self {
        Cost::Uniform {
            from: Duration::from_secs(from),
            to: Duration::from_secs(to),
        }
    }

    /// The cost that a draw from 0 to 1 picks.
    pub fn at(&self, draw: f64) -> Duration {
        match self {
            Cost::Fixed(duration) => *duration,
            Cost::Uniform { from, to } => {
                *from + to.saturating_sub(*from).mul_f64(draw.clamp(0.0, 1.0))
            }
            Cost::Normal(Usual { median, p99 }) => {
                let deviation = p99.saturating_sub(*median).as_secs_f64() / P99_DEVIATIONS;
                let seconds = median.as_secs_f64() + bell(draw) * deviation;
                Duration::from_secs_f64(seconds.clamp(0.0, LONGEST.as_secs_f64()))
            }
            Cost::LogNormal(Usual { median, p99 }) => {
                let (median, p99) = (median.as_secs_f64(), p99.as_secs_f64());
                let deviation = (p99 / median).ln() / P99_DEVIATIONS;
                let seconds = median * (bell(draw) * deviation).exp();
                Duration::from_secs_f64(seconds.clamp(0.0, LONGEST.as_secs_f64()))
            }
        }
    }
}

/// How many standard deviations above the middle 99 % of a bell's draws lie.
const P99_DEVIATIONS: f64 = 2.326_347_874_040_841;

/// A draw of the standard bell from an even one, by Box and Muller; its two even draws are the upper and the lower half of
/// the one that there is.
fn bell(draw: f64) -> f64 {
    let draw = draw.clamp(0.0, 1.0 - f64::EPSILON);
    let lower = (draw * (1_u64 << 26) as f64).fract();
    (-2.0 * (1.0 - draw).ln()).sqrt() * (std::f64::consts::TAU * lower).cos()
}

impl Spread {
    fn least(&self) -> i64 {
        match self {
            Spread::Fixed(number) => *number,
            Spread::Uniform { from, .. } => *from,
        }
    }

    /// The number that a draw from 0 to 1 picks.
    pub fn at(&self, draw: f64) -> i64 {
        match self {
            Spread::Fixed(number) => *number,
            Spread::Uniform { from, to } => {
                let wide = (*to as f64 - *from as f64) * draw.clamp(0.0, 1.0);
                (*from).saturating_add(wide.round() as i64).min(*to)
            }
        }
    }
}

crate::form::choice! {
    /// A random duration.
    enum Picked {
        words {}
        tables {
            /// Uniform between a minimum and a maximum.
            Uniform(Two<Span>) = "uniform";
            /// Normal, given by median and 99th percentile.
            Normal(Two<Span>) = "normal";
            /// Log-normal, given by median and 99th percentile.
            LogNormal(Two<Span>) = "log_normal";
        }
    }
}

crate::form::form! {
    /// Two numbers to pick between.
    struct PickedNumber {
        /// The lowest and the highest.
        uniform: Two<Offset>, required;
    }
}

/// A day in milliseconds either way, or as many millionths.
type Offset = Count<-86_400_000, 86_400_000>;

/// The drift of a clock that shows the same time for ever.
const STANDS_STILL_PPM: i64 = -1_000_000;

impl Written for Cost {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Table(_) => {
                let picked = Picked::read(node, reader)?;
                let (Picked::Uniform(Two(pair))
                | Picked::Normal(Two(pair))
                | Picked::LogNormal(Two(pair))) = picked;
                let [from, to] = pair.map(|span| span.0);
                if from > to {
                    let swapped =
                        format!("[\"{}\", \"{}\"]", duration_text(to), duration_text(from));
                    reader.wrong(
                        node,
                        "begins with the longer duration",
                        Some(Suggestion::Write(swapped)),
                    );
                    return None;
                }
                let usual = Usual {
                    median: from,
                    p99: to,
                };
                if from.is_zero() && matches!(picked, Picked::LogNormal(_)) {
                    reader.wrong(node, "the median must be above zero", None);
                    return None;
                }
                Some(match picked {
                    Picked::Uniform(_) => Cost::Uniform { from, to },
                    Picked::Normal(_) => Cost::Normal(usual),
                    Picked::LogNormal(_) => Cost::LogNormal(usual),
                })
            }
            _ => Span::read(node, reader).map(|span| Cost::Fixed(span.0)),
        }
    }

    fn schema() -> Value {
        json!({ "oneOf": [Span::schema(), Picked::schema()] })
    }
}

impl Written for Spread {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Table(_) => {
                let Two(pair) = PickedNumber::read(node, reader)?.uniform.value()?;
                let [from, to] = pair.map(|number| number.0);
                if from > to {
                    reader.wrong(
                        node,
                        "begins with the higher number",
                        Some(Suggestion::Write(format!("[{to}, {from}]"))),
                    );
                    return None;
                }
                Some(Spread::Uniform { from, to })
            }
            _ => Offset::read(node, reader).map(|number| Spread::Fixed(number.0)),
        }
    }

    fn schema() -> Value {
        json!({ "oneOf": [Offset::schema(), PickedNumber::schema()] })
    }
}

/// Exactly two values.
#[derive(Debug, Clone, Copy)]
struct Two<T>([T; 2]);

impl<T: Written> Written for Two<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let values = Vec::<At<T>>::read(node, reader)?;
        let values: Vec<T> = values.into_iter().map(|element| element.value).collect();
        match <[T; 2]>::try_from(values) {
            Ok(pair) => Some(Self(pair)),
            Err(values) => {
                let what = format!("has {} values, expected two", values.len());
                reader.wrong(node, what, None);
                None
            }
        }
    }

    fn schema() -> Value {
        Vec::<At<T>>::schema()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draw_picks_from_end_to_end() {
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
    fn half_of_a_bell_and_99_percent_of_it_stay_within_what_they_say() {
        let usual = Usual {
            median: Duration::from_millis(200),
            p99: Duration::from_millis(1_000),
        };
        for cost in [Cost::Normal(usual), Cost::LogNormal(usual)] {
            // Odd steps, so that the lower half of a draw takes every value.
            let draws = (0..100_000_u64).map(|at| (at as f64 * 0.618_033_988_749_894_9).fract());
            let mut drawn: Vec<Duration> = draws.map(|draw| cost.at(draw)).collect();
            drawn.sort();
            let (median, p99) = (drawn[50_000].as_millis(), drawn[99_000].as_millis());
            assert!((190..=210).contains(&median), "{cost:?}: {median}");
            assert!((940..=1_060).contains(&p99), "{cost:?}: {p99}");
        }
    }
}
