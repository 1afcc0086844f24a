//! How many rows `--requests` wrote, and how many it lost.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use crate::base::text::{grouped, pluralize};

/// The name of the file that `--requests` writes beside the result.
pub const REQUESTS_FILE: &str = "requests.csv";

/// The rows of `requests.csv`. Unless a worker process was lost, `written` and `lost` add up to the
/// summary's table.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RequestFile {
    pub written: RowCounts,
    pub lost: RowCounts,
    /// The number of lost rows by reason.
    pub reasons: BTreeMap<String, u64>,
    /// The shards whose worker process was lost. Their last rows are in neither count.
    pub lost_shards: u64,
}

/// Numbers of rows by endpoint, in the columns of the summary's table.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RowCounts {
    pub requests: ByLabel<Endpoint, u64>,
    pub errors: ByLabel<Endpoint, u64>,
    pub injected: ByLabel<Endpoint, u64>,
}

impl RowCounts {
    pub fn add(&mut self, other: &Self) {
        self.requests.add(&other.requests);
        self.errors.add(&other.errors);
        self.injected.add(&other.injected);
    }

    pub fn total(&self) -> u64 {
        self.requests.total()
    }
}

impl RequestFile {
    pub fn record_lost(&mut self, rows: &RowCounts, reason: &str) {
        if rows.total() > 0 {
            self.lost.add(rows);
            *self.reasons.entry(reason.to_owned()).or_default() += rows.total();
        }
    }

    /// The size of the file, such as `1,200 rows, 35 lost`.
    pub fn describe(&self) -> String {
        let mut text = pluralize(self.written.total(), "row");
        if self.lost.total() > 0 {
            text += &format!(", {} lost", grouped(self.lost.total()));
        }
        if self.lost_shards > 0 {
            text += ", incomplete";
        }
        text
    }

    /// Explains each difference from the result, which counts `requests`.
    pub fn notes(&self, requests: u64) -> Vec<String> {
        let rows = self.written.total() + self.lost.total();
        let all = pluralize(rows, "row");
        let describe_loss = |(reason, lost): (&String, &u64)| {
            format!(
                "{REQUESTS_FILE} lacks {} of {all}: {reason}",
                grouped(*lost)
            )
        };
        let mut notes: Vec<_> = self.reasons.iter().map(describe_loss).collect();

        if self.lost_shards > 0 {
            notes.push(format!(
                "{REQUESTS_FILE} does not match the table of requests, because the run lost {}: \
                 the table omits all requests of a lost shard, while {} of {all} came from one; \
                 the number of later requests without a row is unknown",
                pluralize(self.lost_shards, "shard"),
                grouped(rows.saturating_sub(requests)),
            ));
        }
        notes
    }
}
