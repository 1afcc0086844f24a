//! Agent populations and their start times.

mod index;

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::client::HttpClient;
use protocol::endpoint::Endpoint;
use results::population::Protocol;

pub(crate) use self::index::PopulationIndex;
use crate::format::form::leaf::{Count, duration_text};
use crate::format::form::{Located, Reader};
use crate::format::raw;
use crate::format::validation::Suggestion;
use crate::setup::node::NodeModel;
use crate::setup::share::Share;

/// The maximum number of agents, per population and in total.
pub const AGENTS_MAX: u64 = 1_000_000;

/// A group of identically configured agents. Each agent's keys, seeds and names are derived from
/// its index, from 0.
#[derive(Debug, Clone, PartialEq)]
pub struct Population {
    /// Unique in the scenario.
    pub name: String,
    pub protocol: Protocol,
    pub count: u64,
    /// Labels by which fault rules and reports can select the population.
    pub labels: BTreeMap<String, String>,
    /// Servers that share one cluster and its simulated API; the last cluster may have fewer.
    pub servers_per_cluster: u64,
    /// The schedule on which the agents start.
    pub arrival: Arrival,
    /// The time scale of all agent-side durations, including backoffs and step costs, but not
    /// protocol limits. 1 is real time, and 0.2 is five times faster.
    pub tempo: f64,
    /// The share of agents that present an unknown API key.
    pub wrong_keys: Share,
    /// The share of nodes that booted an image other than the one in their token.
    pub wrong_images: Share,
    /// The client according to the file. `--client` replaces it.
    pub client: HttpClient,
    pub node: NodeModel,
}

/// The sizes of the populations in the file, before `--agents` scales them.
pub(crate) struct AgentCounts {
    pub(crate) by_population: BTreeMap<String, u64>,
    pub(crate) total: u64,
}

/// The protocol to which `endpoint` belongs.
pub(crate) fn protocol_of(endpoint: Endpoint) -> Protocol {
    match endpoint {
        Endpoint::CheckIn => Protocol::CheckIn,
        _ => Protocol::Pbx,
    }
}

/// The start times of agents, as a deterministic function of their index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Arrival {
    /// All at the start.
    AllAtOnce,
    /// Start at a constant rate.
    Ramp {
        /// The time until all have started.
        over: Duration,
    },
    /// Consecutive stages, each with a constant rate. Their counts add up to the population's.
    Stages(Vec<Stage>),
}

/// A stage of an arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stage {
    pub count: u64,
    /// The stage's duration. Zero starts all of its agents at once.
    pub over: Duration,
}

impl Population {
    pub fn clusters(&self) -> u64 {
        self.count.div_ceil(self.servers_per_cluster)
    }

    /// The cluster that an agent belongs to, from 0.
    pub fn cluster_of(&self, index: u64) -> u64 {
        index / self.servers_per_cluster
    }

    /// Whether the population has all of these labels.
    pub(crate) fn has_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        labels
            .iter()
            .all(|(label, value)| self.labels.get(label) == Some(value))
    }

    /// An agent's start time, relative to the start of the run.
    pub fn start_of(&self, index: u64) -> Duration {
        self.arrival.start_of(index, self.count)
    }

    pub(crate) fn from_raw(
        raw: raw::Population,
        location: &Located<()>,
        reader: &mut Reader,
    ) -> Option<Self> {
        let count = raw.count.valid().map(|at| at.value.get());
        let arrival = match raw.arrival.or(raw::Arrival::AllAtOnce) {
            None => None,
            Some(raw::Arrival::AllAtOnce) => Some(Arrival::AllAtOnce),
            Some(raw::Arrival::Ramp(ramp)) => {
                ramp.over.value().map(|over| Arrival::Ramp { over: over.0 })
            }
            Some(raw::Arrival::Stages(stages)) => {
                count.and_then(|count| parse_stages(stages, count, location, reader))
            }
        };

        let protocol = raw.protocol.or(Protocol::Pbx)?;
        let inapplicable_key = match protocol {
            Protocol::Pbx => raw.wrong_keys.valid().map(Located::location),
            Protocol::CheckIn => raw
                .servers_per_cluster
                .valid()
                .map(Located::location)
                .or_else(|| raw.wrong_images.valid().map(Located::location)),
        };
        if let Some(at) = inapplicable_key {
            let message = format!("does not apply to `{protocol}` agents");
            reader.report_at(&at, message, None);
        }

        let node = match raw.node.optional()? {
            None => Some(NodeModel::default()),
            Some(node) => NodeModel::from_raw(node, reader),
        };
        Some(Population {
            name: raw.name.value()?.0,
            protocol,
            count: count?,
            labels: raw.labels.optional()?.map_or_else(BTreeMap::new, |m| m.0),
            servers_per_cluster: raw.servers_per_cluster.or(Count(1))?.get(),
            arrival: arrival?,
            tempo: raw.tempo.optional()?.map_or(1.0, |ratio| ratio.0),
            wrong_keys: raw.wrong_keys.or(Share::NONE)?,
            wrong_images: raw.wrong_images.or(Share::NONE)?,
            client: raw.client.or(HttpClient::Default)?,
            node: node?,
        })
    }
}

impl Arrival {
    /// The start time of agent `index` of `count`, relative to the start of the run. Agents are
    /// spread evenly over a ramp or stage, including its start and excluding its end, so stages do
    /// not overlap.
    pub fn start_of(&self, index: u64, count: u64) -> Duration {
        match self {
            Arrival::AllAtOnce => Duration::ZERO,
            Arrival::Ramp { over } => fraction_of(*over, index, count),
            Arrival::Stages(stages) => {
                let mut stage_start = Duration::ZERO;
                let mut first = 0;
                for stage in stages {
                    if index < first + stage.count {
                        return stage_start + fraction_of(stage.over, index - first, stage.count);
                    }
                    first += stage.count;
                    stage_start += stage.over;
                }
                stage_start
            }
        }
    }

    /// The time until all agents have started.
    pub fn length(&self) -> Duration {
        match self {
            Arrival::AllAtOnce => Duration::ZERO,
            Arrival::Ramp { over } => *over,
            Arrival::Stages(stages) => stages.iter().map(|stage| stage.over).sum(),
        }
    }
}

/// Computes `total * index / count`, exact to the nanosecond.
fn fraction_of(total: Duration, index: u64, count: u64) -> Duration {
    let nanos = total.as_nanos() * u128::from(index) / u128::from(count.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Validates stages. Either all have counts that add up to the population's, or all have shares
/// that add up to 1. The rounding remainder goes to the last stage with a nonzero share.
fn parse_stages(
    raw: Vec<Located<raw::Stage>>,
    count: u64,
    location: &Located<()>,
    reader: &mut Reader,
) -> Option<Arrival> {
    let mut counts = Vec::new();
    let mut shares = Vec::new();
    let mut lengths = Vec::new();
    let mut is_valid = true;
    for stage in raw {
        let stage_location = stage.location();
        let stage = stage.value;
        match (stage.count.optional(), stage.share.optional()) {
            (Some(Some(count)), Some(None)) => counts.push(count.get()),
            (Some(None), Some(Some(share))) => shares.push(share),
            (Some(None), Some(None)) => {
                reader.report_at(&stage_location, "needs `count` or `share`", None);
                is_valid = false;
            }
            (Some(Some(_)), Some(Some(_))) => {
                reader.report_at(
                    &stage_location,
                    "has both `count` and `share`; only one is allowed",
                    None,
                );
                is_valid = false;
            }
            (None, _) | (_, None) => is_valid = false,
        }
        match stage.over.value() {
            Some(over) => lengths.push(over.0),
            None => is_valid = false,
        }
    }
    if !is_valid {
        return None;
    }

    let arrival = Located {
        path: format!("{}.arrival.stages", location.path),
        ..location.clone()
    };
    let counts = match (counts.is_empty(), shares.is_empty()) {
        (true, true) => {
            reader.report_at(&arrival, "is empty: expected at least one stage", None);
            return None;
        }
        (false, false) => {
            reader.report_at(
                &arrival,
                "mixes `count` and `share`; use the same key in all stages",
                None,
            );
            return None;
        }
        (false, true) => {
            let sum: u64 = counts.iter().sum();
            if sum != count {
                let message = format!("adds up to {sum} agents, the population has {count}");
                let suggestion = Suggestion::Write(
                    "`share` in place of `count`, which works for any fleet size".to_owned(),
                );
                reader.report_at(&arrival, message, Some(suggestion));
                return None;
            }
            counts
        }
        (true, false) => {
            let sum: f64 = shares.iter().map(|share| share.get()).sum();
            if (sum - 1.0).abs() > 1e-6 {
                let message = format!("has shares that add up to {sum}, not to 1");
                reader.report_at(&arrival, message, None);
                return None;
            }
            apportion(&shares, count)
        }
    };

    let stages = counts.into_iter().zip(lengths);
    Some(Arrival::Stages(
        stages.map(|(count, over)| Stage { count, over }).collect(),
    ))
}

/// Divides `count` by shares that add up to 1. Rounding the cumulative shares makes the parts add
/// up exactly.
pub(crate) fn apportion(shares: &[Share], count: u64) -> Vec<u64> {
    let mut cumulative = 0.0;
    let mut assigned = 0;
    let last = shares.iter().rposition(|share| share.get() > 0.0);
    shares
        .iter()
        .enumerate()
        .map(|(index, share)| {
            cumulative += share.get();
            let until = if last.is_some_and(|last| index >= last) {
                count
            } else {
                ((cumulative * count as f64).round() as u64).min(count)
            };
            let part = until - assigned;
            assigned = until;
            part
        })
        .collect()
}

/// Reports an arrival that takes longer than the run.
pub(crate) fn check_arrival(
    population: &Population,
    duration: &Located<Duration>,
    location: &Located<()>,
    reader: &mut Reader,
) {
    let length = population.arrival.length();
    if length > duration.value {
        let message = format!(
            "takes {}, the run ends after {}",
            duration_text(length),
            duration_text(duration.value)
        );
        reader.report_at(&location.location_with(duration), message, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    #[test]
    fn ramp_spreads_starts_evenly() {
        let ramp = Arrival::Ramp { over: seconds(20) };
        assert_eq!(ramp.start_of(0, 1_000), Duration::ZERO);
        assert_eq!(ramp.start_of(1, 1_000), Duration::from_millis(20));
        assert_eq!(ramp.start_of(999, 1_000), Duration::from_millis(19_980));
        assert_eq!(ramp.start_of(0, 1), Duration::ZERO);
        assert_eq!(Arrival::AllAtOnce.start_of(999, 1_000), Duration::ZERO);
    }

    #[test]
    fn stages_start_their_agents_in_sequence() {
        let stage = |count, over| Stage {
            count,
            over: seconds(over),
        };
        let stages = [stage(10, 5), stage(0, 10), stage(700, 0), stage(290, 29)];
        let arrival = Arrival::Stages(stages.to_vec());
        let starts: Vec<Duration> = (0..1_000).map(|i| arrival.start_of(i, 1_000)).collect();
        assert!(starts.is_sorted());
        let within = |from: u64, to: u64| {
            let inside = starts
                .iter()
                .filter(|s| (seconds(from)..seconds(to)).contains(s));
            inside.count()
        };
        assert_eq!((within(0, 5), within(5, 15), within(15, 16)), (10, 0, 710));
        assert_eq!(within(15, 44), 990);
        assert_eq!(arrival.length(), seconds(44));
        assert!(starts[999] < arrival.length());
    }

    #[test]
    fn apportioned_parts_add_up() {
        let shares =
            |list: &[f64]| -> Vec<Share> { list.iter().map(|s| Share::new(*s).unwrap()).collect() };
        let rows: &[(&[f64], u64, &[u64])] = &[
            (&[0.5, 0.5], 3, &[2, 1]),
            (&[0.333, 0.333, 0.334], 1_000, &[333, 333, 334]),
            (&[1.0], 7, &[7]),
            (&[0.1, 0.9, 0.0], 1, &[0, 1, 0]),
            (&[1.0 / 3.0, 1.0 / 3.0, 1.0 / 3.0], 100, &[33, 34, 33]),
        ];
        for (list, count, parts) in rows {
            assert_eq!(&apportion(&shares(list), *count), parts, "{list:?}");
        }
    }
}
