//! The options under "Scenario": which scenario runs, and how the command line changes it.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::TypedValueParser;
use clap::parser::ValueSource;
use results::Declarations;
use scenario::{Assignment, Ramp, Tempo};

use super::heading::{self, EndHeading as _};
use super::{SCENARIO, yes_or_no};
use crate::Usage;
use crate::read::load_declarations;

/// For every command that runs or checks one given scenario.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::SCENARIO, end_heading())]
pub struct ScenarioArgs {
    /// A scenario file, or the name of a shipped scenario.
    #[arg(id = SCENARIO, value_name = "FILE|NAME", help_heading = None)]
    pub name: String,
    /// Total number of agents. Populations keep their proportions.
    #[arg(
        long,
        visible_alias = "vus",
        value_name = "N",
        allow_negative_numbers = true,
        env = "LOADGEN_AGENTS"
    )]
    pub agents: Option<u64>,
    /// Duration of the run, such as 90s or 1h30m.
    #[arg(
        long,
        value_name = "D",
        allow_hyphen_values = true,
        env = "LOADGEN_DURATION"
    )]
    pub duration: Option<String>,
    /// Seed for the random number generator.
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        env = "LOADGEN_SEED"
    )]
    pub seed: Option<u64>,
    /// Value of a parameter, such as latency_limit=2s. Repeatable. Takes the names in the
    /// scenario's `parameters` table, and `agents` and `tempo` (docs/parameters.md).
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<Assignment>,
}

impl ScenarioArgs {
    /// Whether `agents` is the value of `LOADGEN_AGENTS`, which `--set` overrides like any flag.
    pub(crate) fn has_agents_from_environment(&self) -> bool {
        #[expect(
            clippy::disallowed_methods,
            reason = "it is the variable of `--agents`, which `--help` shows"
        )]
        let variable = std::env::var("LOADGEN_AGENTS").ok();
        self.agents.is_some() && variable.and_then(|text| text.parse().ok()) == self.agents
    }
}

/// For the commands with [`ScenarioArgs`], except `shrink`.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::SCENARIO, end_heading())]
pub struct PaceArgs {
    /// Time scale of the agents' intervals, from 0.001 to 1: 0.1 is ten times the real pace. It
    /// replaces each population's `tempo`; the scenario's own times stay.
    #[arg(
        long,
        value_name = "FACTOR",
        allow_negative_numbers = true,
        env = "LOADGEN_TEMPO",
        value_parser = TempoParser
    )]
    pub(crate) tempo: Option<TempoArg>,
    /// Run the agents at tempo 1, and stretch the scenario's times and deadlines to match. Latency
    /// limits, --duration and --ramp are not stretched.
    #[arg(long, env = "LOADGEN_REAL_PACE", value_parser = yes_or_no())]
    pub real_pace: bool,
    /// Time in which all agents start, such as 10m. The warm-up, the timeline and the end of the
    /// run move with it.
    #[arg(
        long,
        value_name = "D",
        allow_hyphen_values = true,
        env = "LOADGEN_RAMP"
    )]
    pub ramp: Option<Ramp>,
}

impl PaceArgs {
    pub fn tempo(&self) -> Option<Tempo> {
        self.tempo.map(|tempo| tempo.value)
    }

    pub(crate) fn tempo_from_environment(&self) -> Option<Tempo> {
        let tempo = self.tempo?;
        (tempo.source == ValueSource::EnvVariable).then_some(tempo.value)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct TempoArg {
    pub(crate) value: Tempo,
    source: ValueSource,
}

/// Parses a tempo, and records whether the flag or the variable gave it.
#[derive(Clone)]
pub(crate) struct TempoParser;

impl TypedValueParser for TempoParser {
    type Value = TempoArg;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Self::Value, clap::Error> {
        self.parse_ref_(command, argument, value, ValueSource::CommandLine)
    }

    fn parse_ref_(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<Self::Value, clap::Error> {
        let value = str::parse::<Tempo>.parse_ref(command, argument, value)?;
        Ok(TempoArg { value, source })
    }
}

/// For live runs and `conformance portal`.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::SCENARIO, end_heading())]
pub struct DeclarationsArgs {
    /// TOML file with expected failures and shared secrets, each with a reason
    /// (docs/declarations.md).
    #[arg(long, value_name = "FILE", env = "LOADGEN_DECLARATIONS")]
    pub declarations: Option<PathBuf>,
}

impl DeclarationsArgs {
    /// Reads the file. Without the option, nothing is declared.
    pub fn load(&self) -> Result<Declarations, Usage> {
        let declarations = self.declarations.as_deref().map(load_declarations);
        Ok(declarations.transpose()?.unwrap_or_default())
    }
}
