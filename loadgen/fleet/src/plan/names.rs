//! The names that a scenario gives its nodes and clusters.

use protocol::checkin::SiteId;
use results::population::Protocol;
use scenario::fault::{FaultRule, Injection};
use scenario::{Population, Scenario};

use super::population::site_of;

/// The length at which a population's name is cut, which leaves room for a number.
const PREFIX_CHARS_MAX: usize = 40;

/// The prefix of a population's node and cluster names. It is short enough to append a number.
pub(crate) fn name_prefix(name: &str) -> String {
    let sanitized = name.chars().map(|c| match c {
        c if c.is_ascii_alphanumeric() => c,
        _ => '-',
    });
    let prefix: String = sanitized.take(PREFIX_CHARS_MAX).collect();
    match prefix.trim_matches('-') {
        "" => "nodes".to_owned(),
        prefix => prefix.to_owned(),
    }
}

/// The rule as portals and nodes need it, because they do not know the fleet: with names in place
/// of a population or labels, and with a `share` that selects an exact number of agents.
pub(crate) fn resolve_for_fleet(injection: &Injection, scenario: &Scenario) -> Injection {
    let named = resolve_names(injection, &scenario.populations);
    let rule = named.rule.clone();
    named.with_exact_share(share_draws(&rule, scenario))
}

/// Replaces the population and labels in a fault rule with names.
pub(crate) fn resolve_names(injection: &Injection, populations: &[Population]) -> Injection {
    injection
        .resolve_labels(populations, |name| format!("{}-#", name_prefix(name)))
        .resolve_population()
}

/// The [`FaultRule::share_draw`] of each agent that the rule's names and protocol match.
pub(crate) fn share_draws(rule: &FaultRule, scenario: &Scenario) -> impl Iterator<Item = f64> {
    let populations = &scenario.populations;
    let protocol = rule.protocol();
    (0..populations.len())
        .filter(move |it| protocol.is_none_or(|protocol| protocol == populations[*it].protocol))
        .flat_map(|it| (0..populations[it].count).map(move |index| (it, index)))
        .filter_map(|(population, index)| {
            let (cluster, node) = fault_names(populations, population, index);
            rule.share_draw(scenario.seed, &cluster, &node)
        })
}

/// The cluster and node name under which fault rules see an agent of either protocol.
pub(crate) fn fault_names(
    populations: &[Population],
    population: usize,
    index: u64,
) -> (String, String) {
    let (cluster, node) = scenario_names(&populations[population], index);
    match populations[population].protocol {
        Protocol::Pbx => (cluster, node),
        Protocol::CheckIn => (site_cluster(site_of(populations, population, index)), node),
    }
}

/// The cluster and node name of an agent, as fault rules refer to them.
pub(crate) fn scenario_names(population: &Population, index: u64) -> (String, String) {
    let prefix = name_prefix(&population.name);
    (
        format!("clu_{prefix}-{}", population.cluster_of(index) + 1),
        format!("{prefix}-{}", index + 1),
    )
}

/// The cluster of a check-in host. Each site counts as its own.
pub(crate) fn site_cluster(site: SiteId) -> String {
    format!("site_{site}")
}
