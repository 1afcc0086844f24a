//! Template rendering, and the result and error types that all services' renderers share.

use std::sync::OnceLock;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, UndefinedBehavior, Value};
use protocol::checkin::snapshot::SnapshotPartError;
use serde::Serialize;

use super::task::{DirectorySpec, File};
use super::values::InvalidValue;

/// The desired files and directories of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredFiles {
    /// The files, starting with the main one.
    pub files: Vec<File>,
    /// Directories that the service also needs.
    pub folders: Vec<DirectorySpec>,
    /// The parts of the snapshot that were left out, each with the reason.
    pub lacking: Vec<String>,
    /// Conditions to report that are no failure.
    pub warnings: Vec<String>,
}

/// A service's files cannot be rendered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenderError {
    /// A part of the snapshot is missing or malformed.
    #[error("the snapshot cannot be read: {0}")]
    Part(#[from] SnapshotPartError),
    /// A value in the snapshot could inject configuration.
    #[error("{0}")]
    Value(#[from] InvalidValue),
    /// A built-in template failed.
    #[error("cannot render the template {0}: {1}")]
    Template(&'static str, String),
}

/// A built-in template. A process compiles it once, for all of its simulated hosts.
pub(super) struct Template {
    name: &'static str,
    source: &'static str,
    compiled: OnceLock<Result<Environment<'static>, minijinja::Error>>,
}

impl Template {
    pub(super) const fn new(name: &'static str, source: &'static str) -> Self {
        Self {
            name,
            source,
            compiled: OnceLock::new(),
        }
    }

    /// Values are inserted without escaping, so they must have been validated (SVC-7).
    pub(super) fn render(&self, context: &impl Serialize) -> Result<String, RenderError> {
        let failure =
            |error: &minijinja::Error| RenderError::Template(self.name, error.to_string());
        let compiled = self.compiled.get_or_init(|| self.compile());
        let environment = compiled.as_ref().map_err(failure)?;
        environment
            .get_template(self.name)
            .and_then(|template| template.render(Value::from(Serde(context))))
            .map_err(|error| failure(&error))
    }

    fn compile(&self) -> Result<Environment<'static>, minijinja::Error> {
        let syntax = SyntaxConfig::builder()
            .trim_blocks(true)
            .lstrip_blocks(true)
            .keep_trailing_newline(true)
            .build()?;
        let mut environment = Environment::new();
        environment.set_syntax(syntax);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.add_template(self.name, self.source)?;
        Ok(environment)
    }
}
