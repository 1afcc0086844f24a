//! The state of a run. Its ConfigMap has the constants, `start`, `stop` and the status of shard 0,
//! and every shard reads it.
//!
//! etcd stores a whole object for each write, so every other status is in a Lease of its own.
//! Unlike ConfigMaps, Leases can be listed without exposing the namespace's other data.

use std::collections::BTreeMap;

use fleet::live::distributed::Message;
use protocol::time::Timestamp;
use results::Micros;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::steps::Steps;

pub(crate) const RUN: &str = "run";
pub(crate) const START: &str = "start";
pub(crate) const STOP: &str = "stop";
/// The annotations of a Lease.
pub(crate) const SHARD: &str = "loadgen/shard";
pub(crate) const STATUS: &str = "loadgen/status";

/// The constants of a run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct RunSpec {
    /// The version of `loadgen` that wrote it. The format is not stable between versions.
    pub(crate) version: String,
    pub(crate) agents: u64,
    pub(crate) duration_seconds: u64,
    pub(crate) start_timeout_seconds: u64,
    /// For each shard, the number of Secrets that hold its assignment.
    pub(crate) secrets: Vec<usize>,
    /// The number of ConfigMaps that are reserved for each shard's result.
    #[serde(default)]
    pub(crate) result_parts: usize,
    /// Whether this is a capacity search, which ignores the duration.
    #[serde(default)]
    pub(crate) is_search: bool,
}

/// The status of a shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// The pod that runs it. A second pod with the same index must not repeat its work.
    pub(crate) pod: String,
    /// Increases while the shard is alive.
    pub(crate) heartbeat: u64,
    pub(crate) phase: Phase,
    pub(crate) progress: Totals,
    #[serde(default)]
    pub(crate) steps: Steps,
    /// Its latest report to shard 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) report: Option<StoredReport>,
    /// On shard 0, its latest ruling.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ruling: Option<Message>,
    /// On shard 0, the latest lines for the user, by number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) lines: BTreeMap<u64, String>,
}

/// For the progress line.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) at: Micros,
    pub(crate) enrolled: u64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
}

/// A report in a shard's result ConfigMaps.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StoredReport {
    pub(crate) round: u64,
    pub(crate) parts: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    #[default]
    Preparing,
    Ready,
    Running,
    /// Its result is stored in this number of ConfigMaps.
    Finished(usize),
    Failed(String),
}

/// A run's ConfigMap, with the statuses of the Leases that were read.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub(crate) uid: String,
    pub(crate) spec: RunSpec,
    pub(crate) start: Option<Timestamp>,
    /// Why all shards must stop.
    pub(crate) stop: Option<String>,
    /// By index; none for a shard that has not reported yet.
    pub(crate) shards: Vec<Option<Status>>,
}

pub(crate) fn status_key(index: usize) -> String {
    format!("shard-{index}")
}

/// The run's objects cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateError {
    #[error("this ConfigMap does not belong to a loadgen run")]
    NotARun,
    #[error(
        "cannot read `{key}` in the run's ConfigMap: {source}; use the same loadgen version here and in the image"
    )]
    Field {
        key: String,
        source: serde_json::Error,
    },
    #[error("cannot read the Lease {name}: {source}")]
    Lease {
        name: Value,
        source: serde_json::Error,
    },
}

impl State {
    pub(crate) fn parse(object: &Value) -> Result<Self, StateError> {
        fn field<T: DeserializeOwned>(object: &Value, key: &str) -> Result<Option<T>, StateError> {
            let text = object["data"][key].as_str();
            text.map(serde_json::from_str)
                .transpose()
                .map_err(|source| StateError::Field {
                    key: key.to_owned(),
                    source,
                })
        }
        let spec: RunSpec = field(object, RUN)?.ok_or(StateError::NotARun)?;
        let shards = (0..spec.secrets.len()).map(|index| field(object, &status_key(index)));
        Ok(Self {
            uid: object["metadata"]["uid"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            start: field(object, START)?,
            stop: field(object, STOP)?,
            shards: shards.collect::<Result<_, _>>()?,
            spec,
        })
    }

    pub(crate) fn add_lease(&mut self, lease: &Value) -> Result<(), StateError> {
        let annotation = |name: &str| lease["metadata"]["annotations"][name].as_str();
        let shard = annotation(SHARD).and_then(|it| self.shards.get_mut(it.parse::<usize>().ok()?));
        if let (Some(shard), Some(text)) = (shard, annotation(STATUS)) {
            *shard = serde_json::from_str(text).map_err(|source| StateError::Lease {
                name: lease["metadata"]["name"].clone(),
                source,
            })?;
        }
        Ok(())
    }

    pub(crate) fn ready_shards(&self) -> usize {
        self.shards
            .iter()
            .flatten()
            .filter(|it| it.phase == Phase::Ready)
            .count()
    }
}

#[cfg(test)]
impl State {
    /// A run whose shards have these phases and heartbeats, each in a pod named `p`.
    pub(crate) fn example(shards: &[Option<(Phase, u64)>]) -> Self {
        let status = |(phase, heartbeat)| Status {
            pod: "p".to_owned(),
            heartbeat,
            phase,
            ..Status::default()
        };
        Self {
            uid: String::new(),
            spec: RunSpec::default(),
            start: None,
            stop: None,
            shards: shards.iter().map(|it| it.clone().map(status)).collect(),
        }
    }
}
