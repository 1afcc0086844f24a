//! Sorts add-ons so that dependencies come first, and finds dependency cycles (ADD-16).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protocol::id::AddonName;
use protocol::pbx::release::AddonTemplate;

/// The dependency graph of a release's add-ons. Add-ons that the release lacks are ignored.
pub(in crate::pbx) struct Requirements<'a>(BTreeMap<&'a AddonName, &'a AddonTemplate>);

impl<'a> Requirements<'a> {
    pub(in crate::pbx) fn new(addons: &'a [AddonTemplate]) -> Self {
        // If a name occurs twice, the first entry wins.
        Self(
            addons
                .iter()
                .rev()
                .map(|addon| (&addon.name, addon))
                .collect(),
        )
    }

    /// The direct dependencies of an add-on.
    fn dependencies(&self, name: &AddonName) -> impl Iterator<Item = &'a AddonName> + use<'a> {
        let addon = self.0.get(name).copied();
        addon.into_iter().flat_map(|addon| &addon.requires)
    }

    /// Sorts `names` so that each follows its dependencies, and otherwise keeps their order.
    pub(super) fn order(&self, names: &[AddonName]) -> Vec<AddonName> {
        let mut sort = TopologicalSort {
            requirements: self,
            requested: names.iter().collect(),
            visited: BTreeSet::new(),
            names: Vec::with_capacity(names.len()),
        };
        for name in names {
            sort.visit(name);
        }
        sort.names
    }

    /// The shortest dependency cycle through an add-on, such as `a b a`.
    pub(in crate::pbx) fn cycle(&self, name: &AddonName) -> Option<Vec<AddonName>> {
        let mut predecessors: BTreeMap<&AddonName, Option<&AddonName>> = BTreeMap::new();
        let mut next: VecDeque<(Option<&AddonName>, &AddonName)> = self
            .dependencies(name)
            .map(|required| (None, required))
            .collect();
        while let Some((from, current)) = next.pop_front() {
            if predecessors.contains_key(current) {
                continue;
            }
            predecessors.insert(current, from);
            if current == name {
                let mut path = vec![name.clone()];
                let mut previous = from;
                while let Some(step) = previous {
                    path.push(step.clone());
                    previous = predecessors.get(step).copied().flatten();
                }
                path.push(name.clone());
                path.reverse();
                return Some(path);
            }
            next.extend(
                self.dependencies(current)
                    .map(|required| (Some(current), required)),
            );
        }
        None
    }
}

struct TopologicalSort<'a> {
    requirements: &'a Requirements<'a>,
    requested: BTreeSet<&'a AddonName>,
    visited: BTreeSet<&'a AddonName>,
    names: Vec<AddonName>,
}

impl<'a> TopologicalSort<'a> {
    fn visit(&mut self, name: &'a AddonName) {
        if !self.visited.insert(name) {
            return;
        }
        for required in self.requirements.dependencies(name) {
            self.visit(required);
        }
        if self.requested.contains(name) {
            self.names.push(name.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addons(text: &str) -> Vec<AddonTemplate> {
        let addon = |line: &str| {
            let (name, requires) = line.split_once(':').unwrap();
            AddonTemplate {
                name: name.parse().unwrap(),
                requires: requires
                    .split_whitespace()
                    .map(|it| it.parse().unwrap())
                    .collect(),
                conflicts: Vec::new(),
                template: String::new(),
                health: None,
            }
        };
        text.split(',').map(|line| addon(line.trim())).collect()
    }

    fn joined(names: &[AddonName]) -> String {
        let names: Vec<&str> = names.iter().map(AddonName::as_str).collect();
        names.join(" ")
    }

    // rule ADD-16
    #[test]
    fn add_16_dependencies_come_first_and_cycles_are_reported() {
        let rows: &[(&str, &str, &[&str])] = &[
            ("a:, b:, c:", "a b c", &[]),
            ("a: b, b: c, c:", "c b a", &[]),
            ("a: b c, b: d, c: d, d:", "d b c a", &[]),
            ("a: nobody, b:", "a b", &[]),
            ("a: a", "a", &["a a"]),
            ("a: b, b: a, c: a", "b a c", &["a b a", "b a b"]),
            (
                "d:, a: b, b: c, c: a",
                "d c b a",
                &["a b c a", "b c a b", "c a b c"],
            ),
            // Each add-on in overlapping cycles reports its shortest one.
            (
                "a: b c, b: a, c: b",
                "b c a",
                &["a b a", "b a b", "c b a c"],
            ),
        ];
        for (text, names, cycles) in rows {
            let addons = addons(text);
            let requirements = Requirements::new(&addons);
            let all: Vec<AddonName> = addons.iter().map(|addon| addon.name.clone()).collect();
            assert_eq!(joined(&requirements.order(&all)), *names, "{text}");
            let actual = all.iter().filter_map(|name| requirements.cycle(name));
            let actual: Vec<String> = actual.map(|path| joined(&path)).collect();
            assert_eq!(actual, *cycles, "{text}");
        }
    }

    // Dependencies are followed through add-ons that are not in the list.
    #[test]
    fn subset_is_ordered_by_transitive_dependencies() {
        let addons = addons("a: b, b: c, c:");
        let subset = ["a", "c"].map(|name| name.parse().unwrap());
        assert_eq!(joined(&Requirements::new(&addons).order(&subset)), "c a");
    }
}
