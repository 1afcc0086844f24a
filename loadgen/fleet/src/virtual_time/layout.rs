//! Divides a fleet into partitions. Those of pbx agents come first, and none has both protocols.
//!
//! Check-in hosts share one source address. If the scenario has state that depends on the address,
//! all hosts are in one partition, so that the state is the whole fleet's, as in a live run.
//!
//! Check-ins are JSON with every `--wire`.

use results::population::{IndexRange, Protocol};
use scenario::fault::{Fault, FaultSite, Injection};
use scenario::{Population, Scenario};

use super::PARTITION_AGENTS;
use crate::plan::population::split;

/// The number of partitions.
pub(super) fn partition_count(scenario: &Scenario) -> usize {
    let count = count_of(scenario, Protocol::Pbx) + count_of(scenario, Protocol::CheckIn);
    count.max(1) as usize
}

/// The agents of partition `number` of `count`, by population.
pub(super) fn ranges(scenario: &Scenario, number: usize, count: usize) -> Vec<IndexRange> {
    let of_hosts = count_of(scenario, Protocol::CheckIn);
    let of_nodes = count as u64 - of_hosts;
    let (protocol, part, parts) = match (number as u64).checked_sub(of_nodes) {
        None => (Protocol::Pbx, number as u64, of_nodes),
        Some(part) => (Protocol::CheckIn, part, of_hosts),
    };
    let populations: Vec<Population> = populations(scenario, protocol).cloned().collect();
    let mut ranges = split(&populations, part, parts).into_iter();
    let range = |population: &Population| {
        let range = (population.protocol == protocol).then(|| ranges.next());
        range.flatten().unwrap_or(IndexRange { first: 0, count: 0 })
    };
    scenario.populations.iter().map(range).collect()
}

fn populations(scenario: &Scenario, protocol: Protocol) -> impl Iterator<Item = &Population> {
    scenario
        .populations
        .iter()
        .filter(move |it| it.protocol == protocol)
}

/// The number of partitions with agents of one protocol.
fn count_of(scenario: &Scenario, protocol: Protocol) -> u64 {
    let agents: u64 = populations(scenario, protocol).map(|it| it.count).sum();
    let clusters = populations(scenario, protocol).map(Population::clusters);
    let count = agents.div_ceil(PARTITION_AGENTS).min(clusters.sum());
    if protocol == Protocol::CheckIn && hosts_share_state(scenario) {
        count.min(1)
    } else {
        count
    }
}

/// Whether one host's requests can affect another's. The Manager limits the rejections of an
/// address, and rejects a simulated host only for its key. TLS faults count the connections of an
/// address. All other state belongs to one site or one host.
fn hosts_share_state(scenario: &Scenario) -> bool {
    let counts_connections = |injection: &Injection| {
        let fault = &injection.rule.fault;
        fault.site() == FaultSite::Connection && *fault != Fault::Refuse
    };
    scenario.portal.check_in_keys || scenario.fault_rules().iter().any(counts_connections)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(extra: &str) -> Vec<Vec<(u64, u64)>> {
        let text = format!(
            "name = \"s\"\nduration = \"1m\"\n\
             [[population]]\nname = \"a\"\nprotocol = \"check-in\"\ncount = 120\n\
             [[population]]\nname = \"b\"\ncount = 150\n\
             [[population]]\nname = \"c\"\nprotocol = \"check-in\"\ncount = 80\n\
             [[expect]]\nenrolled = {{ exactly = \"all\" }}\n{extra}"
        );
        let scenario = Scenario::parse("s.toml", &text).unwrap();
        let count = partition_count(&scenario);
        let partition = |number| {
            ranges(&scenario, number, count)
                .into_iter()
                .map(|it| (it.first, it.count))
                .collect()
        };
        (0..count).map(partition).collect()
    }

    #[test]
    fn hosts_are_split_only_if_they_share_no_state() {
        let inject = |fault| {
            format!("[[timeline]]\nat = \"1s\"\ndo.inject = {{ name = \"x\", fault = {fault} }}\n")
        };
        let nodes = [[(0, 0), (0, 75), (0, 0)], [(0, 0), (75, 75), (0, 0)]];
        for extra in [String::new(), inject("\"refuse\"")] {
            let layout = layout(&extra);
            assert_eq!(layout[..2], nodes);
            let hosts = [[(0, 100), (0, 0), (0, 0)], [(100, 20), (0, 0), (0, 80)]];
            assert_eq!(layout[2..], hosts);
        }
        for extra in [
            "[portal]\ncheck_in_keys = true\n",
            "[portal]\nprofile = \"hostile\"\n",
            &inject("{ tls = \"expired\" }"),
        ] {
            let layout = layout(extra);
            assert_eq!(layout[..2], nodes);
            assert_eq!(layout[2..], [[(0, 120), (0, 0), (0, 80)]], "{extra}");
        }
    }
}
