//! Template rendering, and the result and error types that all services' renderers share.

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

/// Renders a template. Values are inserted without escaping, so they must have been validated
/// (SVC-7).
pub(super) fn render_template(
    name: &'static str,
    template: &str,
    context: &impl Serialize,
) -> Result<String, RenderError> {
    let template_error = |message: String| RenderError::Template(name, message);
    let syntax = SyntaxConfig::builder()
        .trim_blocks(true)
        .lstrip_blocks(true)
        .keep_trailing_newline(true)
        .build();
    let mut environment = Environment::new();
    environment.set_syntax(syntax.map_err(|error| template_error(error.to_string()))?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    let template = environment.template_from_named_str(name, template);
    template
        .and_then(|template| template.render(Value::from(Serde(context))))
        .map_err(|error| template_error(error.to_string()))
}
