//! The reasons why a shard fails inside its pod.

use fleet::plan::NotStarted;
use scenario::ValidationErrors;
use tokio::task::JoinError;

use crate::error::ApiError;

/// Why a shard did not start, or did not store its result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ShardError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    InvalidScenario(#[from] ValidationErrors),
    #[error(transparent)]
    Task(#[from] JoinError),
    #[error("{}", .reasons.join("; "))]
    NotStarted { reasons: Vec<String> },
    /// The reason may come from another shard, or from the command that follows the run.
    #[error("{reason}")]
    Stopped { reason: String },
    #[error("the image has loadgen {actual}, and the run needs {required}; rebuild the image")]
    WrongVersion { actual: String, required: String },
    #[error("there is no place for the result: {source}; check the namespace's quota")]
    ResultNotReserved { source: ApiError },
    /// The parser's error is left out, because it could quote a token.
    #[error("cannot read the shard's Secret; build the image from this loadgen's source")]
    UnreadableSecret,
    #[error("this node's clock is behind that of shard 0; synchronize the nodes' clocks")]
    ClockBehind,
    #[error("the other shards were not ready within --start-timeout")]
    StartTimeout,
    #[error("cannot store the result: {source}")]
    ResultNotStored { source: ApiError },
}

impl From<NotStarted> for ShardError {
    fn from(error: NotStarted) -> Self {
        let (NotStarted::Usage(reasons) | NotStarted::Preflight(reasons)) = error;
        Self::NotStarted { reasons }
    }
}
