//! Compares the load that two runs were asked to generate, however their files spell it.

use results::RunInfo;

use super::ramp::RAMP;
use super::secret_labels::hidden_as_in;
use super::validated::Scenario;
use crate::format::validation::ValidationErrors;
use crate::scenario::run_spec::RunSpec;
use crate::timeline::entry::{Action, TimelineEntry};

/// The run whose stored scenario this version cannot parse.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UnreadableScenario {
    #[error("this version cannot read the baseline's scenario")]
    Baseline(#[source] ValidationErrors),
    #[error("this version cannot read the candidate's scenario")]
    Candidate(#[source] ValidationErrors),
}

/// Names the parts of the load in which the scenarios of two runs differ, such as `timeline`. Of
/// the options, only `--ramp` counts as a difference, but `--agents` and others can make two
/// different files equal.
///
/// # Errors
/// If a stored scenario cannot be parsed.
pub fn load_differences(
    baseline: &RunInfo,
    candidate: &RunInfo,
) -> Result<Vec<&'static str>, UnreadableScenario> {
    let baseline = &hidden_as_in(baseline, candidate);
    let candidate = &hidden_as_in(candidate, baseline);
    let as_written = |run: &RunInfo| {
        Scenario::parse_redacted(&run.scenario, &run.scenario_toml, RunSpec::default())
    };
    // A file may be valid only with its options, so an error here decides nothing.
    if baseline.overrides.get(RAMP) == candidate.overrides.get(RAMP)
        && let (Ok(one), Ok(other)) = (as_written(baseline), as_written(candidate))
        && one.load_differences(&other).is_empty()
    {
        return Ok(Vec::new());
    }

    let baseline = Scenario::of_run(baseline).map_err(UnreadableScenario::Baseline)?;
    let candidate = Scenario::of_run(candidate).map_err(UnreadableScenario::Candidate)?;
    Ok(baseline.load_differences(&candidate))
}

impl Scenario {
    fn load_differences(&self, other: &Self) -> Vec<&'static str> {
        let has_same_populations = self.populations == other.populations
            && self.written_clients().eq(other.written_clients());
        let parts = [
            ("populations", has_same_populations),
            ("timeline", self.has_same_timeline(other)),
            ("portal settings", self.portal == other.portal),
            ("duration", self.duration == other.duration),
            ("warm-up", self.warm_up == other.warm_up),
        ];
        let different = parts.into_iter().filter(|(_, is_same)| !is_same);
        different.map(|(part, _)| part).collect()
    }

    /// Whether both do the same at the same times.
    pub(crate) fn has_same_timeline(&self, other: &Self) -> bool {
        let mut pairs = self.timeline.iter().zip(&other.timeline);
        self.timeline.len() == other.timeline.len()
            && pairs.all(|(one, other)| one.has_same_effect(other))
    }
}

impl TimelineEntry {
    fn has_same_effect(&self, other: &Self) -> bool {
        // Only expectations and relative times use the name.
        let Self {
            at,
            name: _,
            once,
            action,
        } = self;
        let has_same_action = match (action, &other.action) {
            // An injection also contains its spelling.
            (Action::Inject(one), Action::Inject(other)) => one.rule == other.rule,
            (one, other) => one == other,
        };
        *at == other.at && *once == other.once && has_same_action
    }
}
