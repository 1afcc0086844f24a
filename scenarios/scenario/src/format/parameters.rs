//! Fills in a scenario's parameters, such as `clock_offset = "${by}"`.
//!
//! Each use is a whole TOML value. It is replaced with the literal of a parsed value, so a value
//! cannot change the structure of the file. The `[parameters]` table is removed. All later code,
//! including results, workers and pods, therefore sees an ordinary scenario. Errors are moved back
//! to their positions in the written text.
//!
//! - `assignment`: a `NAME=VALUE` of the command line.
//! - `value`: the types of values, and their literals.
//! - `declarations` and `uses`: read the table, and find the uses.
//! - `errors`: relates errors in the filled-in text to the parameters.
//! - `schema`: allows uses in the JSON Schema.
//! - `written_load`: identifies the load apart from the values.

pub(crate) mod assignment;
pub(crate) mod declarations;
pub(crate) mod errors;
pub(crate) mod schema;
mod uses;
mod value;
mod written_load;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use toml::de::{DeTable, DeValue};

use self::assignment::{AGENTS, Assignment, TEMPO};
use self::declarations::{Declarations, Parameter};
use self::uses::Use;
use crate::format::form::{FromToml as _, Node, Reader, syntax, table_fields};
use crate::format::short_forms::{Edit, apply};
use crate::format::validation::{Origin, PendingError, ValidationErrors};
use crate::scenario::tempo::Tempo;
use crate::setup::population::AGENTS_MAX;

/// The key of the table.
const TABLE: &str = "parameters";

/// A scenario file together with the values of its parameters.
#[derive(Debug)]
pub struct Parameters<'a> {
    file: &'a str,
    written: &'a str,
    declared: BTreeMap<String, Parameter>,
    /// In the order of the file.
    uses: Vec<Use>,
    agents: Option<u64>,
    tempo: Option<Tempo>,
    /// The edits that turn `written` into `filled`, sorted by position.
    edits: Vec<Edit>,
    filled: Cow<'a, str>,
}

impl<'a> Parameters<'a> {
    /// Gives each parameter of `text` its assigned value or else its default. `file` is the name
    /// used in errors.
    ///
    /// # Errors
    /// If a declaration, a use or an assignment is invalid. Whether a value suits its key is left
    /// to the scenario's parser.
    pub fn resolve(
        file: &'a str,
        text: &'a str,
        assignments: &[Assignment],
    ) -> Result<Self, ValidationErrors> {
        let mut parameters = Self {
            file,
            written: text,
            declared: BTreeMap::new(),
            uses: Vec::new(),
            agents: None,
            tempo: None,
            edits: Vec::new(),
            filled: Cow::Borrowed(text),
        };
        if assignments.is_empty() && !has_table(text) {
            return Ok(parameters);
        }

        let mut reader = Reader::default();
        let table_lines =
            syntax::with_tree(text, syntax::BYTES_MAX, &mut reader, |root, reader| {
                parameters.read(root, reader)
            });
        if let Some(table_lines) = table_lines
            && reader.errors.is_empty()
        {
            parameters.assign_all(assignments, &mut reader);
            if reader.errors.is_empty() {
                parameters.fill_in(table_lines, &mut reader);
            }
        }
        if reader.errors.is_empty() {
            Ok(parameters)
        } else {
            Err(ValidationErrors::new(file, text, reader.errors))
        }
    }

    /// The names that a scenario declares.
    ///
    /// # Errors
    /// If the text is not TOML, or a declaration or a use is invalid.
    pub fn declared(file: &str, text: &str) -> Result<BTreeSet<String>, ValidationErrors> {
        // A syntax error can hide the table.
        let mut reader = Reader::default();
        syntax::with_tree(text, syntax::BYTES_MAX, &mut reader, |_, _| Some(()))
            .ok_or_else(|| ValidationErrors::new(file, text, reader.errors))?;
        let parameters = Parameters::resolve(file, text, &[])?;
        Ok(parameters.declared.into_keys().collect())
    }

    /// The text with the values filled in, and without the table.
    pub fn text(&self) -> &str {
        &self.filled
    }

    /// The assigned number of agents, unless the scenario declares `agents` itself.
    pub fn agents(&self) -> Option<u64> {
        self.agents
    }

    /// The assigned tempo, unless the scenario declares `tempo` itself.
    pub fn tempo(&self) -> Option<Tempo> {
        self.tempo
    }

    /// The value of each declared or assigned parameter, as `--set` takes it.
    pub fn values(&self) -> BTreeMap<String, String> {
        let declared = self
            .declared
            .iter()
            .map(|(name, parameter)| (name.clone(), parameter.value.to_string()));
        let agents = self.agents.map(|it| (AGENTS.to_owned(), it.to_string()));
        let tempo = self.tempo.map(|it| (TEMPO.to_owned(), it.to_string()));
        declared.chain(agents).chain(tempo).collect()
    }

    /// The declared parameters that no value refers to.
    pub fn unused(&self) -> Vec<&str> {
        let names = self.declared.keys().map(String::as_str);
        names
            .filter(|name| self.uses_of(name).next().is_none())
            .collect()
    }

    /// The key path of each use of a parameter, such as `population[0].count`.
    pub(crate) fn paths_of(&self, name: &str) -> Vec<&str> {
        self.uses_of(name).map(|it| it.path.as_str()).collect()
    }

    /// The assignment that gave a declared parameter its value.
    pub(crate) fn assignment_of(&self, name: &str) -> Option<&Assignment> {
        self.declared.get(name)?.assignment.as_ref()
    }

    pub(crate) fn file(&self) -> &str {
        self.file
    }

    fn uses_of<'s>(&'s self, name: &str) -> impl Iterator<Item = &'s Use> {
        self.uses.iter().filter(move |it| it.name == name)
    }

    /// Reads the declarations and the uses. Returns the lines of the table.
    fn read(&mut self, root: &Node<'_>, reader: &mut Reader) -> Option<Vec<Range<usize>>> {
        let DeValue::Table(top_level) = root.value else {
            return None;
        };
        let Some((key_span, table)) = table_fields(top_level).remove(TABLE) else {
            return Some(Vec::new());
        };
        let table = root.field(TABLE, table);
        self.declared = Declarations::read(&table, reader)?.0;
        self.uses = uses::find(root, &self.declared, reader);
        Some(declarations::lines(self.written, key_span, &table))
    }

    fn assign_all(&mut self, assignments: &[Assignment], reader: &mut Reader) {
        let mut first_by_name = BTreeMap::new();
        for assignment in assignments {
            match first_by_name.insert(assignment.name(), assignment) {
                None => self.assign(assignment, reader),
                Some(earlier) => reader.errors.push(assignment.error(&format!(
                    "`{}` already has a value from {}; remove one of the two",
                    assignment.name(),
                    earlier.as_option()
                ))),
            }
        }
    }

    fn assign(&mut self, assignment: &Assignment, reader: &mut Reader) {
        let name = assignment.name();
        let first_use = self.uses_of(name).next().cloned();
        let Some(parameter) = self.declared.get_mut(name) else {
            return self.assign_built_in(assignment, reader);
        };
        let Some(first_use) = first_use else {
            return reader.errors.push(assignment.error(&format!(
                "would have no effect: {} declares `{name}`, but no value is \"${{{name}}}\"",
                self.file
            )));
        };

        match parameter.value.parse_same_type(assignment.value()) {
            Ok(value) => {
                parameter.value = value;
                parameter.assignment = Some(assignment.clone());
            }
            Err(mismatch) => {
                let message = format!("{}: {mismatch}", assignment.as_option());
                reader.errors.push(first_use.error(message));
            }
        }
    }

    fn assign_built_in(&mut self, assignment: &Assignment, reader: &mut Reader) {
        match assignment.name() {
            AGENTS => match assignment.value().parse() {
                Ok(agents @ 1..=AGENTS_MAX) => self.agents = Some(agents),
                _ => {
                    let message = format!("expected a whole number from 1 to {AGENTS_MAX}");
                    reader.errors.push(assignment.error(&message));
                }
            },
            TEMPO => match assignment.value().parse::<Tempo>() {
                Ok(tempo) => self.tempo = Some(tempo),
                Err(error) => reader.errors.push(assignment.error(&error.to_string())),
            },
            name => {
                let declared = self.declared.keys().map(String::as_str);
                let known: BTreeSet<_> = declared.chain([AGENTS, TEMPO]).collect();
                let message = format!("{} has no parameter `{name}`", self.file);
                reader.errors.push(PendingError {
                    suggestion: reader.suggest(name, known),
                    ..assignment.error(&message)
                });
            }
        }
    }

    fn fill_in(&mut self, table_lines: Vec<Range<usize>>, reader: &mut Reader) {
        let removals = table_lines.into_iter().map(|span| Edit {
            span,
            replacement: String::new(),
        });
        let mut edits: Vec<_> = removals.collect();

        let mut size = self.written.len() - edits.iter().map(|it| it.span.len()).sum::<usize>();
        for Use { name, span, .. } in &self.uses {
            let replacement = self.declared[name].value.literal();
            size = size + replacement.len() - span.len();
            if size > syntax::BYTES_MAX {
                let message = format!(
                    "is too long with its parameters filled in; a scenario has at most {} bytes",
                    syntax::BYTES_MAX
                );
                return reader.errors.push(PendingError::of_file(message));
            }
            edits.push(Edit {
                span: span.clone(),
                replacement,
            });
        }

        edits.sort_by_key(|edit| edit.span.start);
        self.filled = Cow::Owned(apply(self.written, &edits));
        self.edits = edits;
    }
}

fn has_table(text: &str) -> bool {
    // The scenario's parser rejects a longer file, and only a stored text may be longer.
    if text.len() > syntax::BYTES_MAX {
        return false;
    }
    let (tree, _) = DeTable::parse_recoverable(text);
    tree.get_ref().keys().any(|key| key.get_ref() == TABLE)
}

impl Use {
    fn error(&self, message: String) -> PendingError {
        PendingError {
            key: self.path.clone(),
            ..PendingError::new(Origin::File(self.span.clone()), message)
        }
    }
}
