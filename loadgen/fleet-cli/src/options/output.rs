//! The options under "Output".

use std::path::PathBuf;

use clap::Args;
use scenario::Scenario;

use super::heading::{self, EndHeading as _};
use super::yes_or_no;
use crate::Usage;
use crate::tags::parse_tags;

/// For live runs and `sim`.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::OUTPUT, end_heading())]
pub struct OutputArgs {
    /// Directory for the results [default: a new one under loadgen-results].
    #[arg(long, value_name = "DIR", env = "LOADGEN_OUT")]
    pub out: Option<PathBuf>,
    /// Print a JSON object with verdict, exit_code, reason and result.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    pub json: bool,
    /// Write requests.csv beside the result, with one row for each request: its times, agent,
    /// endpoint, status, response time, request ID and injected faults.
    #[arg(long, env = "LOADGEN_REQUESTS", value_parser = yes_or_no())]
    pub requests: bool,
    /// Record what the run tests, such as pool=20 or commit=3fa9c2d. Repeatable. `loadgen report`
    /// shows several results with a column for each tag that differs. Up to 20 tags of 200
    /// characters each. If a name suggests a secret, its value is not stored.
    #[arg(
        long = "tag",
        value_name = "NAME=VALUE",
        env = "LOADGEN_TAG",
        hide_env_values = true
    )]
    pub tags: Vec<String>,
}

impl OutputArgs {
    /// Validates `--tag`, and adds the tags to the scenario, from which the result takes them.
    pub fn add_tags(&self, scenario: &mut Scenario) -> Result<(), Usage> {
        scenario.spec.tags = parse_tags(&self.tags, &scenario.parameters)?;
        Ok(())
    }
}
