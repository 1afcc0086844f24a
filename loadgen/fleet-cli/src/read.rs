//! Loads the scenario that the command line names: a file or a shipped scenario.

use std::fs::File;
use std::io;
use std::path::Path;

use agent_drive::secrets::is_secret_label;
use protocol::label::Label as _;
use results::Declarations;
use results::population::Protocol;
use results::run::{Capability, Unavailable};
use scenario::RunSpec;
use scenario::{
    Assignment, DurationAdvice, Parameters, Scenario, Tempo, ValidationErrors, parse_declarations,
};
use serde_json::{Value, json};

use crate::Usage;
use crate::input_file::{self, FileError};
use crate::options::connection::ClientArgs;
use crate::options::live::LiveArgs;
use crate::options::scenario::{PaceArgs, ScenarioArgs};
use crate::options::target::ControlArgs;
use crate::output::print_diagnostic;

/// The names of the shipped scenarios whose agents all use the portal protocol, for a binary's help
/// text.
pub fn shipped_names() -> String {
    let uses_pbx = |shipped: &&scenario::shipped::Shipped| {
        Scenario::parse(shipped.name, shipped.text).is_ok_and(|scenario| {
            scenario
                .populations
                .iter()
                .all(|population| population.protocol == Protocol::Pbx)
        })
    };
    let names = scenario::shipped::shipped().iter().filter(uses_pbx);
    names
        .map(|shipped| shipped.name)
        .collect::<Vec<_>>()
        .join(", ")
}

impl From<LoadError> for Usage {
    fn from(error: LoadError) -> Self {
        Usage(match error {
            LoadError::Unreadable(reason) => reason,
            LoadError::Mistakes(errors) => errors.to_string(),
        })
    }
}

impl LoadError {
    /// The errors as a JSON array, in the format of [`scenario::ValidationErrors::to_json`].
    pub fn to_json(&self, file: &str) -> Value {
        match self {
            Self::Mistakes(errors) => errors.to_json(),
            Self::Unreadable(reason) => {
                json!([{ "file": file, "key": "", "what": reason, "suggestion": null }])
            }
        }
    }
}

/// The reason why a scenario could not be loaded.
#[derive(Debug)]
pub enum LoadError {
    /// The file could not be read, or there is no shipped scenario with this name.
    Unreadable(String),
    /// The scenario is invalid.
    Mistakes(ValidationErrors),
}

/// The capabilities that an external target is known to lack before the preflight has contacted it.
pub fn known_unavailable(has_control: bool) -> Unavailable {
    Capability::all()
        .iter()
        .filter(|capability| {
            !has_control && !matches!(capability, Capability::ReleaseKey | Capability::Command)
        })
        .map(|capability| (*capability, "needs --control".to_owned()))
        .collect()
}

type Parser = fn(&str, &str, RunSpec) -> Result<Scenario, ValidationErrors>;
#[derive(Debug)]
pub struct LoadedScenario {
    pub scenario: Scenario,
    /// The text of the file with its parameters filled in, including its secrets.
    pub source: String,
}

/// Reads and validates a scenario, and applies the options that change it.
#[derive(Debug)]
pub struct ScenarioLoader<'a> {
    scenario: &'a ScenarioArgs,
    pace: PaceArgs,
    client: ClientArgs,
    parse: Parser,
    unavailable: Unavailable,
    is_strict: bool,
}

impl<'a> ScenarioLoader<'a> {
    pub fn new(scenario: &'a ScenarioArgs) -> Self {
        Self {
            scenario,
            pace: PaceArgs::default(),
            client: ClientArgs::default(),
            parse: Scenario::parse_with,
            unavailable: Unavailable::new(),
            is_strict: false,
        }
    }

    #[must_use]
    pub fn with_pace(mut self, pace: &PaceArgs) -> Self {
        self.pace.clone_from(pace);
        self
    }

    #[must_use]
    pub fn with_client(mut self, client: &ClientArgs) -> Self {
        self.client.clone_from(client);
        self
    }

    /// Also rejects the expectations that no step can make true, and warns about unused
    /// parameters.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.parse = Scenario::parse_strictly;
        self.is_strict = true;
        self
    }

    /// Leaves part of the check of `--duration` to the preflight, which knows what the target can
    /// do.
    fn for_external_target(mut self, control: &ControlArgs) -> Self {
        self.parse = Scenario::parse_for_target;
        self.unavailable = known_unavailable(control.control.is_some());
        self
    }

    pub fn load(&self) -> Result<LoadedScenario, LoadError> {
        self.load_source(&self.read_source()?)
    }

    /// The text of the file as it is written.
    pub fn read_source(&self) -> Result<String, LoadError> {
        read_source(&self.scenario.name)
    }

    /// Like [`Self::load`], with the text from [`Self::read_source`].
    pub fn load_source(&self, source: &str) -> Result<LoadedScenario, LoadError> {
        let (loaded, notes) = self.load_with_notes(source)?;
        notes.iter().for_each(|note| print_diagnostic(note));
        Ok(loaded)
    }

    /// Like [`Self::load_source`], but returns the notes that do not name the scenario, so that a
    /// suite can say which run they are about.
    pub fn load_with_notes(
        &self,
        source: &str,
    ) -> Result<(LoadedScenario, Vec<String>), LoadError> {
        self.parse_source(source).map_err(LoadError::Mistakes)
    }

    fn parse_source(
        &self,
        source: &str,
    ) -> Result<(LoadedScenario, Vec<String>), ValidationErrors> {
        let name = &self.scenario.name;
        let parameters = Parameters::resolve(name, source, &self.scenario.set)?;
        let agents = parameters.agents().or(self.agents_option()?);
        let tempo = parameters.tempo().or(self.tempo_option()?);

        let spec = self.spec(agents, tempo);
        let advice = DurationAdvice {
            text: source,
            spec: &spec,
            unavailable: &self.unavailable,
        };
        // The notes describe the file's own tempo.
        let as_written = RunSpec {
            tempo: None,
            ..spec.clone()
        };
        let scenario =
            (self.parse)(name, source, as_written).map_err(|errors| advice.add_to(errors))?;
        self.check_real_pace(tempo)?;

        let mut notes = Vec::from_iter(scenario.real_pace_note());
        if let Some(tempo) = self.pace.tempo_from_environment()
            && self.assignment(Assignment::sets_tempo).is_none()
        {
            notes.extend(tempo_note(&scenario, tempo));
        }

        let scenario = record_parameters(scenario.with_tempo(tempo), &parameters)?;
        if self.is_strict {
            for unused in parameters.unused() {
                print_diagnostic(&format!(
                    "{name}: warning: the parameter `{unused}` is not used; use it as \"${{{unused}}}\", or remove it"
                ));
            }
        }
        let loaded = LoadedScenario {
            scenario,
            source: parameters.text().to_owned(),
        };
        Ok((loaded, notes))
    }

    fn spec(&self, agents: Option<u64>, tempo: Option<Tempo>) -> RunSpec {
        RunSpec {
            agents,
            duration: self.scenario.duration.clone(),
            seed: self.scenario.seed,
            ramp: self.pace.ramp,
            tempo,
            real_pace: self.pace.real_pace,
            client: self.client.client,
            assignments: self.scenario.set.clone(),
            ..RunSpec::default()
        }
    }

    fn assignment(&self, is_wanted: fn(&Assignment) -> bool) -> Option<&Assignment> {
        self.scenario.set.iter().find(|it| is_wanted(it))
    }

    /// The value of `--agents` or its variable, unless `--set` overrides that variable.
    pub fn agents_option(&self) -> Result<Option<u64>, ValidationErrors> {
        let agents = self.scenario.agents;
        match self.assignment(Assignment::sets_agents) {
            None => Ok(agents),
            Some(_) if agents.is_none() || self.scenario.has_agents_from_environment() => Ok(None),
            Some(assignment) => Err(assignment.conflict(&self.scenario.name, "--agents")),
        }
    }

    /// The value of `--tempo` or its variable, unless `--set` overrides that variable.
    fn tempo_option(&self) -> Result<Option<Tempo>, ValidationErrors> {
        let tempo = self.pace.tempo();
        match self.assignment(Assignment::sets_tempo) {
            None => Ok(tempo),
            Some(_) if tempo.is_none() || self.pace.tempo_from_environment().is_some() => Ok(None),
            Some(assignment) => Err(assignment.conflict(&self.scenario.name, "--tempo")),
        }
    }

    /// Rejects a tempo that contradicts `--real-pace`.
    fn check_real_pace(&self, tempo: Option<Tempo>) -> Result<(), ValidationErrors> {
        let Some(tempo) = tempo.filter(|_| self.pace.real_pace) else {
            return Ok(());
        };
        let option = if self.assignment(Assignment::sets_tempo).is_some() {
            "the parameter `tempo`"
        } else if self.pace.tempo_from_environment().is_some() {
            "LOADGEN_TEMPO"
        } else {
            "--tempo"
        };
        tempo.check_real_pace(&self.scenario.name, option)
    }
}

/// Records the values of the parameters for the result, unless one is in a secret label.
pub fn record_parameters(
    scenario: Scenario,
    parameters: &Parameters<'_>,
) -> Result<Scenario, ValidationErrors> {
    let scenario = scenario.with_parameters(parameters)?;
    scenario.check_parameter_labels(is_secret_label)?;
    Ok(scenario)
}

/// Loads the scenario of a live run.
pub fn load_for_live_run(options: &LiveArgs) -> Result<LoadedScenario, Usage> {
    let source = ScenarioLoader::new(&options.scenario).read_source()?;
    let (loaded, notes) = load_source_for_live_run(options, &source)?;
    notes.iter().for_each(|note| print_diagnostic(note));
    Ok(loaded)
}

/// Like [`load_for_live_run`], for a text that has been read. Also returns the notes to print.
pub fn load_source_for_live_run(
    options: &LiveArgs,
    source: &str,
) -> Result<(LoadedScenario, Vec<String>), Usage> {
    let mut loader = ScenarioLoader::new(&options.scenario)
        .with_pace(&options.pace)
        .with_client(&options.client);
    if options.target.is_external() {
        loader = loader.for_external_target(&options.control);
    }

    let (mut loaded, notes) = loader.load_with_notes(source)?;
    options.output.add_tags(&mut loaded.scenario)?;
    if options.target.is_external() {
        let has_control = options.control.control.is_some();
        reject_placeholders(&options.scenario.name, &loaded.scenario, has_control)?;
    }
    loaded.scenario.spec.declarations = options.declarations.load()?;
    loaded.scenario.spec.skips_memory_check = options.preflight.skip_memory_check;
    Ok((loaded, notes))
}

fn reject_placeholders(file: &str, scenario: &Scenario, has_control: bool) -> Result<(), Usage> {
    let errors: Vec<_> = crate::placeholders::in_scenario(scenario, has_control)
        .iter()
        .map(|masked| format!("{file}: {masked} is a placeholder; replace it with the real value"))
        .collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Usage(errors.join("\n")))
    }
}

/// A note if `LOADGEN_TEMPO` changes the tempo. The user may have exported it for
/// `conformance agent`, and forgotten it.
fn tempo_note(scenario: &Scenario, tempo: Tempo) -> Option<String> {
    let mut replaced: Vec<_> = scenario
        .populations
        .iter()
        .map(|population| population.tempo)
        .collect();
    replaced.retain(|own| Tempo::try_from(*own) != Ok(tempo));
    replaced.sort_by(f64::total_cmp);
    replaced.dedup();
    let replaced = replaced
        .iter()
        .map(f64::to_string)
        .collect::<Vec<_>>()
        .join(" and ");
    (!replaced.is_empty()).then(|| {
        format!(
            "note: LOADGEN_TEMPO changes the scenario's tempo from {replaced} to {tempo}, \
             and so its request rate"
        )
    })
}

/// Reads the file of `--declarations`.
pub fn load_declarations(path: &Path) -> Result<Declarations, Usage> {
    let name = path.display().to_string();
    let text = input_file::read_text(path, "a declarations file")
        .map_err(|reason| Usage(format!("--declarations {name}: {reason}")))?;
    parse_declarations(&name, &text).map_err(|errors| Usage(errors.to_string()))
}

/// Reads `name` as a file if it looks like a path or is an existing file, and otherwise as a
/// shipped scenario. A directory with that name is ignored, because it may hold the scenario's
/// results.
fn read_source(name: &str) -> Result<String, LoadError> {
    let path = Path::new(name);
    let exists = path.exists() && !path.is_dir();
    if !exists && scenario::shipped::find(name).is_err() && command_line::follows_header_name(name)
    {
        return Err(LoadError::Unreadable(
            "the word after the header's name is no scenario, and is not shown because it may be \
             a secret; put quotes around the header, as in --header 'NAME: VALUE', \
             and name a scenario"
                .to_owned(),
        ));
    }
    let is_path = name.contains(['/', '\\']) || name.ends_with(".toml") || exists;
    if is_path {
        input_file::read_text(path, "a scenario file")
            .map_err(|error| LoadError::Unreadable(format!("{name}: {error}")))
    } else {
        let shipped = scenario::shipped::find(name).map_err(LoadError::Unreadable)?;
        Ok(shipped.text.to_owned())
    }
}

/// The error message for a file that cannot be read.
pub fn unreadable(error: io::Error) -> String {
    FileError::Io(error).to_string()
}

/// Opens a regular file or an inherited pipe. Rejects named pipes, which block until there is a
/// writer, and devices, which may never end. `expected` describes the file in the error message.
pub fn open(path: &Path, expected: &str) -> Result<File, String> {
    input_file::open(path, expected).map_err(|error| error.to_string())
}

/// Reads a text file within the size limit of a scenario. `expected` describes it in the error
/// message.
pub fn read_file(path: &Path, expected: &str) -> Result<String, String> {
    input_file::read_text(path, expected).map_err(|error| error.to_string())
}
