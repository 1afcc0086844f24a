//! Items with the released [`Scenario`] or [`RunResult`] in their signature.

use std::path::Path;

use record::RunResult;
use scenario::Scenario;

use crate::options::ScenarioOptions;
use crate::read::{LoadError, load_scenario_with_source};
use crate::run::SavedResult;

/// Loads and validates the scenario, and applies the command-line overrides.
pub fn scenario(options: &ScenarioOptions) -> Result<Scenario, LoadError> {
    scenario_with_source(options).map(|(scenario, _)| scenario)
}

/// Like [`scenario()`], and also returns the source text including its secrets.
pub fn scenario_with_source(options: &ScenarioOptions) -> Result<(Scenario, String), LoadError> {
    let (scenario, source) = load_scenario_with_source(options)?;
    Ok((scenario.try_into().map_err(LoadError::Mistakes)?, source))
}

impl SavedResult {
    /// Writes the result file and its reports to `out`.
    pub fn write(result: &RunResult, out: &Path) -> Self {
        Self::save(&result.clone().into(), out)
    }
}
