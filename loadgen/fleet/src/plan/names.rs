//! The names that a scenario gives its nodes and clusters.

use protocol::checkin::SiteId;
use scenario::Population;
use scenario::fault::Injection;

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

/// Replaces the population and labels in a fault rule with names, because portals and nodes know
/// only those.
pub(crate) fn resolve_names(injection: &Injection, populations: &[Population]) -> Injection {
    injection
        .resolve_labels(populations, |name| format!("{}-#", name_prefix(name)))
        .resolve_population()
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
