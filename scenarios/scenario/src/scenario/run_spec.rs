//! The options of a run.

use std::collections::BTreeMap;

use protocol::client::HttpClient;
use results::Declarations;
use serde::{Deserialize, Serialize};

use super::ramp::Ramp;
use super::tempo::Tempo;
use crate::format::parameters::assignment::Assignment;

/// What the command line or `load-test` adds to a scenario file. Workers and pods receive it whole,
/// together with the scenario's text, so a new field reaches them without further code.
///
/// The target and its credentials are not part of it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunSpec {
    /// `--agents`: the total over all populations, which keep their proportions.
    pub agents: Option<u64>,
    /// `--duration`, unparsed.
    pub duration: Option<String>,
    pub seed: Option<u64>,
    pub ramp: Option<Ramp>,
    pub tempo: Option<Tempo>,
    /// In a parsed scenario, this is only set if `--real-pace` has changed it.
    pub real_pace: bool,
    /// `--client`, which replaces each population's setting.
    pub client: Option<HttpClient>,
    /// `--set`. A parsed scenario has these values in its text instead. The caller applies those of
    /// `agents` and `tempo`, unless the scenario declares them.
    #[serde(skip)]
    pub assignments: Vec<Assignment>,
    /// The values of `--tag`, including secret ones. They do not change the run.
    pub tags: BTreeMap<String, String>,
    pub declarations: Declarations,
    /// Whether the run reads the target's metrics.
    pub is_observed: bool,
    /// Whether the run starts although it seems not to fit into memory.
    pub skips_memory_check: bool,
}
