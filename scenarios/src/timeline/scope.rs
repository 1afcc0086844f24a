//! The `population` of `set_document` and `set_site` steps.
//!
//! The released types of these actions cannot gain a field, so the population is read from the scenario's text on request.

use serde_json::Value;
use toml::de::DeValue;

use super::Action;
use crate::form::leaf::Name;
use crate::form::{FromToml, Located, Node, Reader};
use crate::scenario::Scenario;
use crate::validation::Origin;

/// A table with the additional key `population`.
#[derive(Debug, Clone)]
pub(crate) struct Scoped<T> {
    pub(crate) value: T,
    pub(crate) population: Option<Located<Name>>,
}

impl<T: FromToml> FromToml for Scoped<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let mut rest = node.value.clone();
        let population = match &mut rest {
            DeValue::Table(table) => table.remove("population"),
            _ => None,
        };
        let rest = Node {
            value: &rest,
            span: node.span.clone(),
            path: node.path.clone(),
        };
        let value = T::read(&rest, reader);
        let population = match &population {
            None => None,
            Some(name) => {
                let node = Node {
                    value: name.get_ref(),
                    span: name.span(),
                    path: format!("{}.population", node.path),
                };
                Some(Located {
                    value: Name::read(&node, reader)?,
                    path: node.path,
                    origin: Origin::File(node.span),
                })
            }
        };
        Some(Self {
            value: value?,
            population,
        })
    }

    fn schema() -> Value {
        let mut population = Name::schema();
        population["description"] =
            "Changes only this population. Default: the whole fleet.".into();
        let mut schema = T::schema();
        schema["properties"]["population"] = population;
        schema
    }
}

impl Scenario {
    /// For each step of the timeline, the index of the population to which its `set_document` or `set_site` is limited.
    /// If steps were added, removed or moved after parsing, none is limited.
    pub fn step_populations(&self) -> Vec<Option<usize>> {
        let may_be_limited =
            |action: &Action| matches!(action, Action::SetDocument(_) | Action::SetSite(_));
        let times = |scenario: &Self| Vec::from_iter(scenario.timeline.iter().map(|it| it.at));
        let is_needed = self.timeline.iter().any(|it| may_be_limited(&it.action));
        let parsed =
            is_needed.then(|| Self::parse_scoped(&self.name, &self.text, self.overrides.clone()));
        match parsed {
            Some(Ok((parsed, populations))) if times(&parsed) == times(self) => populations,
            _ => vec![None; self.timeline.len()],
        }
    }

    /// A human-readable description of each step of the timeline.
    pub fn step_texts(&self) -> Vec<String> {
        let steps = self.timeline.iter().zip(self.step_populations());
        let texts = steps.map(|(step, population)| {
            let text = step.text_in(&self.populations);
            match population.and_then(|index| self.populations.get(index)) {
                Some(population) => {
                    ["every cluster", "every site"]
                        .iter()
                        .fold(text, |text, subject| {
                            text.replace(subject, &format!("{subject} of `{}`", population.name))
                        })
                }
                None => text,
            }
        });
        texts.collect()
    }
}
