//! One shard of a run that is distributed over several machines.

use std::fmt;
use std::str::FromStr;

use protocol::id::AgentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The largest number of shards in a distributed run.
pub const SHARDS_MAX: u64 = 256;

/// The position of a shard in its run, written as `INDEX/COUNT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardId {
    /// The shard's index, from 0.
    pub index: u64,
    /// The number of shards in the run.
    pub count: u64,
}

/// The data that a shard's result needs in order to be merged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardInfo {
    /// The shard's position.
    pub id: ShardId,
    /// The IDs of its agents, to detect one that the portal also issued to another shard.
    #[schemars(with = "Vec<String>")]
    pub identities: Vec<AgentId>,
}

impl ShardId {
    /// A run that is not distributed.
    pub const WHOLE: Self = Self { index: 0, count: 1 };
}

impl FromStr for ShardId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('/').and_then(|(index, count)| {
            Some((index.trim().parse().ok()?, count.trim().parse().ok()?))
        });
        match parsed {
            None => Err("expected INDEX/COUNT, such as 0/4".to_owned()),
            Some((_, count)) if !(1..=SHARDS_MAX).contains(&count) => {
                Err(format!("the count must be from 1 to {SHARDS_MAX}"))
            }
            Some((index, count)) if index >= count => Err(format!(
                "indexes start at 0, so the last shard is {}/{count}",
                count - 1
            )),
            Some((index, count)) => Ok(Self { index, count }),
        }
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_ids_are_validated() {
        assert_eq!("3/4".parse(), Ok(ShardId { index: 3, count: 4 }));
        for (text, error) in [
            ("4/4", "indexes start at 0, so the last shard is 3/4"),
            ("0/0", "the count must be from 1 to 256"),
            ("2", "expected INDEX/COUNT, such as 0/4"),
        ] {
            assert_eq!(text.parse::<ShardId>(), Err(error.to_owned()));
        }
    }
}
