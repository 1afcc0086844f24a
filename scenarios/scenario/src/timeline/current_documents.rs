//! Turns each `change_document` step into the whole documents that it results in.
//!
//! The timeline determines each population's document, so a run needs no other step than
//! `set_document`, and never reads a document back from its portal. If the populations have
//! different documents, the change becomes one step for each population.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use results::population::Protocol;

use super::document_change::{DocumentChange, InvalidChange};
use super::entry::{Action, Condition, TimelineEntry};
use crate::format::form::{Located, Reader};
use crate::format::validation::Suggestion;
use crate::setup::population::Population;
use crate::setup::portal::DocumentSpec;

/// The maximum size of all resulting documents together, as JSON.
const BYTES_MAX: usize = 16 << 20;

/// One repetition of a step of the file.
#[derive(Debug)]
pub(crate) struct WrittenStep {
    /// The step's position in the file.
    pub(crate) index: usize,
    pub(crate) at: Duration,
    pub(crate) name: Option<String>,
    pub(crate) once: Option<Condition>,
    pub(crate) action: WrittenAction,
}

#[derive(Debug, Clone)]
pub(crate) enum WrittenAction {
    Complete(Action),
    ChangeDocument {
        change: Rc<Located<DocumentChange>>,
        population: Option<usize>,
    },
}

/// Why a change has no resulting document.
#[derive(Debug, Clone, Copy)]
enum Unresolved {
    Invalid(InvalidChange),
    /// The population with this index has no document yet.
    NoDocument(usize),
    /// A condition decides which of two steps comes first.
    UnknownOrder,
    TooLarge,
}

/// The document of one population of `pbx-agent`.
#[derive(Debug, Default)]
struct CurrentDocument {
    /// Populations share it if the same step has set it.
    document: Option<Rc<DocumentSpec>>,
    /// The position in the file of each step so far that sets it, and waits for a condition.
    conditional_steps: BTreeSet<usize>,
    /// The first of those that is a change.
    conditional_change: Option<(usize, Located<()>)>,
}

/// The documents of the populations, at some point of the timeline.
struct CurrentDocuments {
    by_population: BTreeMap<usize, CurrentDocument>,
    bytes: usize,
}

/// Completes the `steps`, which are sorted by time. Each entry comes with its position in the file.
pub(crate) fn complete_steps(
    steps: Vec<WrittenStep>,
    first_document: Option<&DocumentSpec>,
    populations: &[Population],
    reader: &mut Reader,
) -> Option<Vec<(usize, TimelineEntry)>> {
    let has_changes = steps
        .iter()
        .any(|step| matches!(step.action, WrittenAction::ChangeDocument { .. }));
    let followed = if has_changes { populations } else { &[] };
    let mut documents = CurrentDocuments::new(first_document, followed);

    let mut entries = Vec::new();
    for step in steps {
        let actions = match documents.advance(&step) {
            Ok(actions) => actions,
            Err(error) => {
                error.value.report(&error, populations, reader);
                return None;
            }
        };
        entries.extend(actions.into_iter().map(|action| {
            let entry = TimelineEntry {
                at: step.at,
                name: step.name.clone(),
                once: step.once.clone(),
                action,
            };
            (step.index, entry)
        }));
    }
    Some(entries)
}

impl CurrentDocuments {
    fn new(first: Option<&DocumentSpec>, populations: &[Population]) -> Self {
        let first = first.cloned().map(Rc::new);
        let current = || CurrentDocument {
            document: first.clone(),
            ..CurrentDocument::default()
        };
        let populations = populations.iter().enumerate();
        Self {
            by_population: populations
                .filter(|(_, population)| population.protocol == Protocol::Pbx)
                .map(|(index, _)| (index, current()))
                .collect(),
            bytes: 0,
        }
    }

    /// The documents of the population `only`, or else of all.
    fn selected(
        &mut self,
        only: Option<usize>,
    ) -> impl Iterator<Item = (&usize, &mut CurrentDocument)> {
        self.by_population
            .range_mut(only.unwrap_or(0)..=only.unwrap_or(usize::MAX))
    }

    /// Follows a step, and returns its actions.
    fn advance(&mut self, step: &WrittenStep) -> Result<Vec<Action>, Located<Unresolved>> {
        match &step.action {
            WrittenAction::Complete(action) => {
                if let Action::SetDocument {
                    document,
                    population,
                    ..
                } = action
                {
                    self.check_order(step, *population, None)?;
                    self.set(document, *population);
                }
                Ok(vec![action.clone()])
            }
            WrittenAction::ChangeDocument { change, population } => {
                self.check_order(step, *population, Some(change.location()))?;
                self.change(&change.value, *population)
                    .map_err(|error| change.with_value(error))
            }
        }
    }

    /// Rejects a change whose previous document depends on when a condition is met. `change` is the
    /// location of `step`, if that is a change.
    fn check_order(
        &mut self,
        step: &WrittenStep,
        only: Option<usize>,
        change: Option<Located<()>>,
    ) -> Result<(), Located<Unresolved>> {
        for (_, current) in self.selected(only) {
            if let Some((index, earlier)) = &current.conditional_change
                && *index != step.index
            {
                return Err(earlier.with_value(Unresolved::UnknownOrder));
            }
            if let Some(change) = &change
                && current
                    .conditional_steps
                    .iter()
                    .any(|index| *index != step.index)
            {
                return Err(change.with_value(Unresolved::UnknownOrder));
            }
            if step.once.is_some() {
                current.conditional_steps.insert(step.index);
                current.conditional_change = change.clone().map(|location| (step.index, location));
            }
        }
        Ok(())
    }

    fn set(&mut self, document: &DocumentSpec, only: Option<usize>) {
        let document = Rc::new(document.clone());
        for (_, current) in self.selected(only) {
            current.document = Some(Rc::clone(&document));
        }
    }

    fn change(
        &mut self,
        change: &DocumentChange,
        only: Option<usize>,
    ) -> Result<Vec<Action>, Unresolved> {
        let mut previous = Vec::new();
        for (index, current) in self.selected(only) {
            let document = current
                .document
                .clone()
                .ok_or(Unresolved::NoDocument(*index))?;
            previous.push((Some(*index), document));
        }
        if let Some((_, first)) = previous.first()
            && previous
                .iter()
                .all(|(_, document)| Rc::ptr_eq(document, first))
        {
            previous = vec![(only, Rc::clone(first))];
        }

        let mut actions = Vec::new();
        for (population, document) in previous {
            let mut document = Box::new(DocumentSpec::clone(&document));
            let changed_keys = change
                .clone()
                .apply(&mut document)
                .map_err(Unresolved::Invalid)?;
            self.bytes += serde_json::to_vec(&document)
                .expect("a document has only string keys")
                .len();
            if self.bytes > BYTES_MAX {
                return Err(Unresolved::TooLarge);
            }
            self.set(&document, population);
            actions.push(Action::SetDocument {
                document,
                population,
                changed_keys,
            });
        }
        Ok(actions)
    }
}

impl Unresolved {
    fn report(self, location: &Located<Self>, populations: &[Population], reader: &mut Reader) {
        let (message, remedy) = match self {
            Self::Invalid(InvalidChange::Reported) => return,
            Self::Invalid(InvalidChange::Empty) => (
                "changes no setting".to_owned(),
                "a setting, such as `host.snapshot_retention = 7`",
            ),
            Self::Invalid(InvalidChange::PartOfGeneratedSecrets) => (
                "changes only some `secrets`, but the current document's are generated together".to_owned(),
                "all keys of `secrets`, here or in the earlier document",
            ),
            Self::NoDocument(index) => (
                format!("population `{}` has no document to change at that time", populations[index].name),
                "`portal.document = { release = \"2026.11.1\", agent_version = \"1.4.0\" }` at the top, or an earlier `set_document` step",
            ),
            Self::UnknownOrder => (
                "the document to change is not known in advance, because `once` decides the order of the steps that set it".to_owned(),
                "`at` in place of `once`, or the whole document with `set_document`",
            ),
            Self::TooLarge => (
                format!("the changed documents have more than {} MiB in total", BYTES_MAX >> 20),
                "fewer repetitions, or a smaller document",
            ),
        };
        reader.report_at(
            location,
            message,
            Some(Suggestion::Write(remedy.to_owned())),
        );
    }
}
