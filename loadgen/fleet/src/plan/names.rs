//! The names that a scenario gives its nodes and clusters.

use scenario::Population;
use scenario::fault::Injection;

/// What a population's name lends to the names of its nodes and clusters: short enough to be numbered.
pub(crate) fn stem(name: &str) -> String {
    let plain = name.chars().map(|c| match c {
        c if c.is_ascii_alphanumeric() => c,
        _ => '-',
    });
    let stem: String = plain.take(40).collect();
    match stem.trim_matches('-') {
        "" => "nodes".to_owned(),
        stem => stem.to_owned(),
    }
}

/// A rule of a scenario with names of nodes in place of labels, which nobody else knows.
pub(crate) fn by_names(injection: &Injection, populations: &[Population]) -> Injection {
    injection.resolve_labels(populations, |name| format!("{}-#", stem(name)))
}

/// The cluster and node name of an agent, as fault rules refer to them.
pub(crate) fn scenario_names(population: &Population, index: u64) -> (String, String) {
    let stem = stem(&population.name);
    (
        format!("clu_{stem}-{}", population.cluster_of(index) + 1),
        format!("{stem}-{}", index + 1),
    )
}
