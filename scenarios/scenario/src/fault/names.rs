//! Compares the names in a fault rule with the scenario's nodes and clusters.

use std::collections::{BTreeMap, BTreeSet};

use results::population::{AgentName, Protocol};

use super::pattern::Pattern;
use super::rule::FaultRule;
use crate::fault::pattern::NamePatterns;
use crate::format::validation::sanitize;
use crate::scenario::validated::Scenario;
use crate::setup::population::Population;

impl Scenario {
    /// Whether the rule's names and labels include the agent. Its `share` and `probability` may
    /// still spare it.
    pub(crate) fn may_select(&self, rule: &FaultRule, agent: &AgentName) -> bool {
        let prefix = agent.node.rsplit_once('-').map(|(prefix, _)| prefix);
        let population = self
            .populations
            .iter()
            .find(|it| Some(it.name.as_str()) == prefix);
        let when = rule.when_by_names();
        when.node
            .as_ref()
            .is_none_or(|names| names.matches(&agent.node))
            && when
                .cluster
                .as_ref()
                .is_none_or(|names| names.matches(&agent.cluster))
            && when
                .label
                .as_ref()
                .zip(population)
                .is_none_or(|(labels, it)| it.has_labels(labels))
    }
}

/// The node and cluster names of a fleet that enrolls at the embedded portal.
pub(super) struct FleetNames {
    nodes: NumberedNames,
    clusters: NumberedNames,
}

impl FleetNames {
    pub(super) fn new(populations: &[Population]) -> Self {
        let prefix = |population: &Population| population.name.trim_end_matches('-').to_owned();
        let nodes = populations
            .iter()
            .map(|it| (format!("{}-", prefix(it)), it.count));
        let clusters = populations
            .iter()
            .map(|population| match population.protocol {
                Protocol::Pbx => (
                    format!("clu_{}-", prefix(population)),
                    population.clusters(),
                ),
                Protocol::CheckIn => ("site_".to_owned(), u64::MAX),
            });
        Self {
            nodes: NumberedNames::new(nodes.collect()),
            clusters: NumberedNames::new(clusters.collect()),
        }
    }

    /// Describes the first name in the rule's `when` that matches nothing.
    pub(super) fn unknown_in(&self, rule: &FaultRule) -> Option<String> {
        let when = &rule.when;
        let keys = [
            ("node", &when.node, &self.nodes),
            ("cluster", &when.cluster, &self.clusters),
        ];
        keys.into_iter().find_map(|(key, patterns, names)| {
            let NamePatterns(patterns) = patterns.as_ref()?;
            let text = match patterns.iter().find(|it| !names.has_match(it))? {
                Pattern::Exact(name) => sanitize(name),
                Pattern::Prefix(prefix) => sanitize(prefix) + "*",
                Pattern::Numbered(prefix) => sanitize(prefix) + "#",
            };
            Some(format!(
                "selects `{text}`, which matches no {key} of this run"
            ))
        })
    }
}

/// Names that consist of a prefix and a number from 1.
struct NumberedNames {
    /// The highest number of each prefix.
    counts: BTreeMap<String, u64>,
    first_names: BTreeSet<String>,
}

impl NumberedNames {
    fn new(counts: BTreeMap<String, u64>) -> Self {
        let first_names = counts.keys().map(|prefix| format!("{prefix}1")).collect();
        Self {
            counts,
            first_names,
        }
    }

    fn contains(&self, name: &str) -> bool {
        let (prefix, digits) =
            name.split_at(name.trim_end_matches(|c: char| c.is_ascii_digit()).len());
        let number = digits
            .parse::<u64>()
            .ok()
            .filter(|_| !digits.starts_with('0'));
        number
            .zip(self.counts.get(prefix))
            .is_some_and(|(number, count)| number <= *count)
    }

    fn has_match(&self, pattern: &Pattern) -> bool {
        match pattern {
            Pattern::Exact(name) => self.contains(name),
            Pattern::Numbered(prefix) => {
                (0..=1).any(|digit| self.contains(&format!("{prefix}{digit}")))
            }
            Pattern::Prefix(prefix) => {
                let next = self.first_names.range(prefix.clone()..).next();
                self.contains(prefix) || next.is_some_and(|name| name.starts_with(prefix))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_matching_every_name() {
        let counts = BTreeMap::from([
            ("a-".to_owned(), 12),
            ("a-0x-".to_owned(), 2),
            ("b2-".to_owned(), 1),
        ]);
        let all: Vec<String> = counts
            .iter()
            .flat_map(|(prefix, count)| (1..=*count).map(move |number| format!("{prefix}{number}")))
            .collect();
        let names = NumberedNames::new(counts);
        for text in [
            "", "a", "a-", "a-0", "a-1", "a-01", "a-2", "a-12", "a-13", "a-0x-2", "a-0x-3", "b",
            "b2", "b2-", "b2-1", "c",
        ] {
            for pattern in
                [Pattern::Exact, Pattern::Prefix, Pattern::Numbered].map(|it| it(text.to_owned()))
            {
                let expected = all.iter().any(|name| pattern.matches(name));
                assert_eq!(names.has_match(&pattern), expected, "{pattern:?}");
            }
        }
    }
}
