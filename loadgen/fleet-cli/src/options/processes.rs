//! The options under "Several processes or machines".

use clap::Args;

use super::heading::{self, EndHeading as _};
use super::yes_or_no;

/// For live runs.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::PROCESSES, end_heading())]
pub struct ProcessArgs {
    /// Number of generator processes [default: as many as the open-file limit requires]. Clusters
    /// are never split. Without --portal, each process gets its own mock portal.
    #[arg(
        long,
        value_name = "N",
        env = "LOADGEN_SHARDS",
        value_parser = clap::value_parser!(u64).range(1..=fleet::plan::preflight::SHARDS_MAX)
    )]
    pub shards: Option<u64>,
}

/// For live runs. `conformance portal` and `probe` accept these options, and ignore them.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::PROCESSES, end_heading())]
pub struct PreflightArgs {
    /// Start even if preflight estimates that the run does not fit into memory.
    #[arg(long, env = "LOADGEN_SKIP_MEMORY_CHECK", value_parser = yes_or_no())]
    pub skip_memory_check: bool,
}
