//! Looks up populations by name, protocol and label, so that validating a step does not visit all
//! of them.

use std::collections::BTreeMap;

use results::population::Protocol;

use super::Population;
use crate::format::form::leaf::Name;
use crate::format::form::{Located, Reader};

/// The valid populations of a scenario.
pub(crate) struct PopulationIndex<'a> {
    populations: &'a [Population],
    by_name: BTreeMap<&'a str, usize>,
    by_label: BTreeMap<(&'a str, &'a str), Vec<&'a Population>>,
    protocols: Vec<Protocol>,
    /// The total number of agents.
    pub(crate) agents: u64,
}

impl<'a> PopulationIndex<'a> {
    pub(crate) fn new(populations: &'a [Population]) -> Self {
        let mut index = Self {
            populations,
            by_name: BTreeMap::new(),
            by_label: BTreeMap::new(),
            protocols: Vec::new(),
            agents: 0,
        };
        for (position, population) in populations.iter().enumerate() {
            index.by_name.insert(&population.name, position);
            for (label, value) in &population.labels {
                let key = (label.as_str(), value.as_str());
                index.by_label.entry(key).or_default().push(population);
            }
            if !index.protocols.contains(&population.protocol) {
                index.protocols.push(population.protocol);
            }
            index.agents += population.count;
        }
        index
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.populations.is_empty()
    }

    pub(crate) fn all(&self) -> &'a [Population] {
        self.populations
    }

    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Returns the named population, or reports that there is none.
    pub(crate) fn find(&self, name: &Located<Name>, reader: &mut Reader) -> Option<&'a Population> {
        let position = self.position(&name.value.0);
        if position.is_none() {
            let known = self.populations.iter().map(|it| it.name.as_str());
            reader.report_unknown(name, "population", &name.value.0, known);
        }
        self.populations.get(position?)
    }

    /// Whether one population has all of these labels.
    pub(crate) fn has_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        let candidates = labels.iter().map(|(label, value)| {
            let populations = self.by_label.get(&(label.as_str(), value.as_str()));
            populations.map_or(&[][..], Vec::as_slice)
        });
        let fewest = candidates.min_by_key(|populations| populations.len());
        fewest.is_none_or(|populations| populations.iter().any(|it| it.has_labels(labels)))
    }

    /// Reports a setting that applies only to `protocol` if no population uses that protocol.
    pub(crate) fn check_protocol_used<T>(
        &self,
        protocol: Protocol,
        at: &Located<T>,
        reader: &mut Reader,
    ) {
        if !self.protocols.contains(&protocol) {
            let message = format!("applies to `{protocol}` agents, and there are none");
            reader.report_at(at, message, None);
        }
    }
}
