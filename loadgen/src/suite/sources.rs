//! Finds the scenario files of a suite, and reads each once, because it may be a pipe.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use agent_drive::secrets::add_own_path;
use fleet_cli::options::ScenarioArgs;
use fleet_cli::output::print_diagnostic;
use fleet_cli::read::{LoadError, ScenarioLoader};
use scenario::{Assignment, Parameters};

const EXTENSION: &str = ".toml";

/// A scenario whose parameters have no values yet.
pub(crate) struct Source {
    /// A path, or the name of a shipped scenario.
    pub file: String,
    pub text: String,
    declared: BTreeSet<String>,
}

/// A file or directory that cannot be used.
pub(crate) struct Unusable {
    pub file: String,
    pub error: LoadError,
}

impl Source {
    fn read(file: String) -> Result<Self, Unusable> {
        let arguments = ScenarioArgs {
            name: file.clone(),
            ..ScenarioArgs::default()
        };
        let read = ScenarioLoader::new(&arguments).read_source();
        let read = read.and_then(|text| {
            let declared = Parameters::declared(&file, &text).map_err(LoadError::Mistakes)?;
            Ok((text, declared))
        });
        match read {
            Ok((text, declared)) => Ok(Self {
                file,
                text,
                declared,
            }),
            Err(error) => Err(Unusable { file, error }),
        }
    }

    pub(super) fn accepts(&self, assignment: &Assignment) -> bool {
        assignment.is_built_in() || self.declared.contains(assignment.name())
    }

    /// The arguments of the suite as they apply to this scenario alone.
    pub(crate) fn arguments(&self, suite: &ScenarioArgs) -> ScenarioArgs {
        let mut arguments = suite.clone();
        arguments.name.clone_from(&self.file);
        arguments.set.retain(|assignment| self.accepts(assignment));
        arguments
    }
}

/// A shipped name wins over a directory, which may hold that scenario's results.
pub(super) fn is_directory(argument: &str) -> bool {
    Path::new(argument).is_dir() && scenario::shipped::find(argument).is_err()
}

/// Reads the scenarios that `arguments` name, in order.
pub(crate) fn read_all(arguments: &[String]) -> Vec<Result<Source, Unusable>> {
    let mut sources = Vec::new();
    for argument in arguments {
        if !is_directory(argument) {
            sources.push(Source::read(argument.clone()));
            continue;
        }
        match files_in(Path::new(argument)) {
            Ok(files) => sources.extend(files.into_iter().map(Source::read)),
            Err(error) => sources.push(Err(Unusable {
                file: argument.clone(),
                error: LoadError::Unreadable(format!("{argument}: {error}")),
            })),
        }
    }
    sources
}

#[derive(Debug, thiserror::Error)]
enum DirectoryError {
    #[error("cannot read the directory: {0}")]
    Io(#[from] io::Error),
    #[error(
        "it is a directory; expected a scenario file in it, but it has no *{EXTENSION} files \
         (subdirectories are not searched)"
    )]
    Empty,
    #[error("the name of the file {0} is not UTF-8; rename it")]
    FileName(String),
}

/// Whether the name ends in `.toml`, in any case.
pub(super) fn has_extension(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with(EXTENSION)
}

/// Why an entry of a directory is no run of the suite, if it looks like a scenario or has any.
fn reason_to_skip(name: &str, path: &Path) -> Option<&'static str> {
    if path.is_dir() {
        let mut entries = fs::read_dir(path).ok()?.flatten();
        let has_scenario = entries.any(|it| has_extension(&it.file_name().to_string_lossy()));
        has_scenario.then_some("subdirectories are not searched; to run it, name it too")
    } else if has_extension(name) {
        Some("it is hidden")
    } else {
        let is_misnamed = name.to_ascii_lowercase().contains(EXTENSION);
        is_misnamed.then_some("its name does not end in .toml")
    }
}

/// The `*.toml` files that are not hidden. A broken link is among them, so that a missing scenario
/// is an error.
fn files_in(directory: &Path) -> Result<Vec<String>, DirectoryError> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || !has_extension(&name) || path.is_dir() {
            if let Some(reason) = reason_to_skip(&name, &path) {
                add_own_path(&path);
                print_diagnostic(&format!("note: {} is skipped: {reason}", path.display()));
            }
            continue;
        }
        add_own_path(&path);
        let file = path.to_str().ok_or(DirectoryError::FileName(name))?;
        files.push(file.to_owned());
    }
    if files.is_empty() {
        return Err(DirectoryError::Empty);
    }
    files.sort_unstable();
    Ok(files)
}

/// An error for each assignment of `option` that no scenario accepts. There is none while a
/// scenario is unusable, because that one may declare the name.
pub(crate) fn undeclared<'a>(
    sources: &[Result<Source, Unusable>],
    option: &str,
    assignments: impl IntoIterator<Item = &'a Assignment>,
) -> Vec<String> {
    let usable: Option<Vec<&Source>> = sources.iter().map(|it| it.as_ref().ok()).collect();
    let Some(sources) = usable else {
        return Vec::new();
    };
    let declared = sources.iter().flat_map(|source| &source.declared);
    let mut known: BTreeSet<&str> = declared.map(String::as_str).collect();
    known.extend(["agents", "tempo"]);
    let known = Vec::from_iter(known).join(", ");

    assignments
        .into_iter()
        .filter(|assignment| !sources.iter().any(|source| source.accepts(assignment)))
        .map(|assignment| {
            format!(
                "{option} {}: no scenario of the suite declares this parameter; add it to a \
                 scenario's [parameters], or use one of {known}",
                assignment.name()
            )
        })
        .collect()
}
