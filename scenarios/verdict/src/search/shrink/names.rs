//! Keeps the nodes and clusters that faults name within a population that has shrunk.

use std::collections::BTreeSet;

use serde_json::Value;

use scenario::draft::Draft;

/// If a fault names a node or cluster that the population no longer has, numbers all named ones
/// from 1, in the same order.
pub(super) fn renumber(draft: &mut Draft, population: usize) {
    let spec = draft.list("population")[population].clone();
    let name = spec["name"]
        .as_str()
        .unwrap_or_default()
        .trim_end_matches('-');
    let nodes = spec["count"].as_u64().unwrap_or(1);
    let servers = spec["servers_per_cluster"].as_u64().unwrap_or(1);
    for (key, prefix, count) in [
        ("node", format!("{name}-"), nodes),
        ("cluster", format!("clu_{name}-"), nodes.div_ceil(servers)),
    ] {
        let steps = draft
            .value_mut("/timeline")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten();
        let selectors =
            steps.filter_map(|step| step.pointer_mut(&format!("/do/inject/when/{key}")));
        let names = selectors.flat_map(|selector| match selector {
            Value::Array(names) => names.as_mut_slice(),
            name => std::slice::from_mut(name),
        });
        let named: Vec<(u64, &mut Value)> = names
            .filter_map(|it| Some((it.as_str()?.strip_prefix(&prefix)?.parse().ok()?, it)))
            .collect();
        let numbers: BTreeSet<u64> = named.iter().map(|(number, _)| *number).collect();
        if numbers.last() > Some(&count) {
            for (number, name) in named {
                *name = format!("{prefix}{}", numbers.range(..=number).count()).into();
            }
        }
    }
}
