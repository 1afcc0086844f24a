//! Relates errors in a filled-in text to the parameters that caused them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Parameters;
use super::uses::Use;
use crate::format::short_forms::Positions;
use crate::format::validation::{Origin, PendingError, ValidationErrors, sanitize};

const VALUES_ARE_PUBLIC: &str = "because the values of parameters appear in tables and file names";

/// The labels whose values are parameters. Which labels are secret depends on the run's dialect, so
/// each comes with the error for that case.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LabelUses {
    labels: Vec<String>,
    /// One for each of `labels`, in the same order.
    errors: ValidationErrors,
}

impl LabelUses {
    pub(crate) fn check(&self, is_secret: impl Fn(&str) -> bool) -> Result<(), ValidationErrors> {
        let secret = self.errors.select(|index| is_secret(&self.labels[index]));
        secret.map_or(Ok(()), Err)
    }
}

impl Parameters<'_> {
    /// Moves errors in [`Self::text`] to the written text, and names the source of each wrong
    /// value. Adds an error for each use among `secrets`, which are spans in the same text.
    ///
    /// An assigned value can also cause an error elsewhere, such as at a step after the end of the
    /// run. `is_valid_by_default` decides whether the assignments are to blame for such errors.
    pub(crate) fn explain(
        &self,
        mut errors: Vec<PendingError>,
        secrets: &[Range<usize>],
        is_valid_by_default: impl FnOnce() -> bool,
    ) -> Vec<PendingError> {
        let positions = Positions::new(&self.edits);
        let secret_starts: BTreeSet<_> = secrets
            .iter()
            .map(|span| positions.before(span.start))
            .collect();

        let mut names_a_use = false;
        for error in &mut errors {
            if let Origin::File(span) | Origin::Syntax(span) = &mut error.origin
                // An error about the whole file stays at its start.
                && span.end > 0
            {
                *span = positions.before(span.start)..positions.before(span.end);
                if let Some(used) = self.use_at(span.start) {
                    error.message += &format!(" ({})", self.source_of(used));
                    names_a_use = true;
                }
            }
        }

        let has_assignments = self.declared.values().any(|it| it.assignment.is_some());
        if !errors.is_empty() && !names_a_use && has_assignments && is_valid_by_default() {
            self.name_assignments(&mut errors);
        }

        let secret_uses = secret_starts.iter().filter_map(|start| self.use_at(*start));
        errors.extend(secret_uses.map(|used| {
            used.error(format!(
                "is a secret, so it cannot be the parameter `{}`, {VALUES_ARE_PUBLIC}",
                used.name
            ))
        }));
        errors
    }

    /// Names the assignment in each error about its key. Without such an error, adds one at the use
    /// of every assigned value.
    fn name_assignments(&self, errors: &mut Vec<PendingError>) {
        let assigned = self
            .uses
            .iter()
            .filter(|it| self.assignment_of(&it.name).is_some());
        let by_path: BTreeMap<_, _> = assigned.map(|it| (it.path.as_str(), it)).collect();

        let mut names_a_use = false;
        for error in errors.iter_mut() {
            if let Some(used) = by_path.get(error.key.as_str()) {
                error.message += &format!(" ({})", self.source_of(used));
                names_a_use = true;
            }
        }
        if !names_a_use {
            errors.extend(by_path.values().map(|used| {
                let source = self.source_of(used);
                used.error(format!(
                    "has its value {source}; the scenario is valid with its defaults"
                ))
            }));
        }
    }

    /// `None` if no label is a parameter.
    pub(crate) fn label_uses(&self) -> Option<LabelUses> {
        let (labels, errors): (Vec<_>, Vec<_>) = self
            .uses
            .iter()
            .filter_map(|used| {
                let message = format!(
                    "is a label that holds a credential, so it cannot be the parameter `{}`, {VALUES_ARE_PUBLIC}",
                    used.name
                );
                Some((used.label.clone()?, used.error(message)))
            })
            .unzip();
        (!labels.is_empty()).then(|| LabelUses {
            labels,
            errors: ValidationErrors::new(self.file, self.written, errors),
        })
    }

    fn use_at(&self, start: usize) -> Option<&Use> {
        let found = self.uses.binary_search_by_key(&start, |it| it.span.start);
        Some(&self.uses[found.ok()?])
    }

    fn source_of(&self, used: &Use) -> String {
        match self.assignment_of(&used.name) {
            Some(assignment) => format!("from {}", assignment.as_option()),
            None => format!(
                "from the default of the parameter `{}`",
                sanitize(&used.name)
            ),
        }
    }
}
