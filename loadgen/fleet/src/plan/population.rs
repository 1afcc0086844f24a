//! The properties of each simulated agent that derive from the seed, its population and its index.
//!
//! The same seed and index give the same keys, IDs and random values in every run and every shard,
//! live or in virtual time. For an external portal, keys derive from the seed and the enrollment
//! token.

pub(crate) mod seed;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use agent_core::limits::Limits;
use agent_core::pbx::facts::{BootFacts, Config};
use fleet_sim::addons::AddonCosts;
use fleet_sim::disk::InFlight;
use fleet_sim::faults::NodeFaults;
use fleet_sim::host::{Costs, CrashScope, Defects, Interruption, Quirks, Server, TaskOverrides};
use fleet_sim::site::SimSite;
use portal_core::control::TokenLine;
use protocol::checkin::SiteId;
use protocol::hash::Sha256Hex;
use protocol::id::{
    AgentVersion, Arch, ClusterId, EnrollmentToken, EntryName, NodeName, ReleaseVersion, ServerId,
};
use protocol::pbx::sync::BootReport;
use protocol::verified::ReleaseKeys;
use results::population::IndexRange;
use scenario::{Population, Scenario};

pub use self::seed::AgentSeed;
use self::seed::Purpose;
use crate::plan::names::name_prefix;
use crate::plan::stored_agent::StoredAgent;

/// The first loopback address of a simulated node.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const ADDRESS_COUNT: u64 = (1 << 24) - 3;

/// The loopback address with this index. It is never 127.0.0.1.
pub(crate) fn loopback_address(index: u64) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + (index % ADDRESS_COUNT) as u32)
}
/// The k3s version of simulated nodes.
pub(crate) const K3S_VERSION: &str = "v1.34.1+k3s1";

/// The initial properties of one agent and its node.
#[derive(Debug, Clone)]
pub struct AgentSpec {
    /// The source of the agent's random values.
    pub lineage: AgentSeed,
    /// The agent's index in its population.
    pub index: u64,
    pub cluster: ClusterId,
    pub node: NodeName,
    /// The server's ID at its provider.
    pub server_id: ServerId,
    /// The hash of the image that the server booted.
    pub boot_image: Sha256Hex,
    /// The enrollment token. `None` if the agent already has an identity.
    pub token: Option<EnrollmentToken>,
    /// The seed of the agent's keys.
    pub key_seed: u64,
    /// The agent's stored identity. `None` if identities are not saved.
    pub kept: Option<Arc<StoredAgent>>,
}

impl AgentSpec {
    /// Creates agent `index` of a check-in population. Each such agent has its own site.
    ///
    /// # Errors
    /// If its names would be too long.
    pub(crate) fn on_site(
        seed: u64,
        population: &Population,
        index: u64,
        site: SiteId,
    ) -> Result<Self, String> {
        let agent_seed = AgentSeed::new(seed, &population.name, index);
        let node = format!("{}-{}", name_prefix(&population.name), index + 1);
        Ok(Self {
            index,
            cluster: ClusterId::new(super::names::site_cluster(site))
                .map_err(|error| error.to_string())?,
            node: NodeName::new(node).map_err(|error| error.to_string())?,
            server_id: ServerId(site.0),
            boot_image: agent_seed.derive(Purpose::BootImage).hash(),
            token: None,
            key_seed: agent_seed.derive(Purpose::Keys).number(),
            kept: None,
            lineage: agent_seed,
        })
    }

    /// Derives a new agent's keys from its token. An external portal remembers keys, so a fresh
    /// token needs fresh keys, and a reused token needs the same ones (ENR-10).
    pub(crate) fn bind_keys_to_token(&mut self) {
        if let Some(token) = &self.token
            && self.kept.as_ref().is_none_or(|stored| stored.is_new())
        {
            self.key_seed = AgentSeed::from_token(self.lineage.seed, token)
                .derive(Purpose::Keys)
                .number();
        }
    }

    /// Creates agent `index` of a population from its enrollment token.
    pub fn new(seed: u64, population: &Population, index: u64, token: TokenLine) -> Self {
        let agent_seed = AgentSeed::new(seed, &population.name, index);
        let other_image = agent_seed.derive(Purpose::BootImage).hash();
        let boot_image = if population.wrong_images.selects(index) {
            None
        } else {
            token.boot_image_sha256
        };
        Self {
            index,
            cluster: token.cluster_id,
            node: token.node_name,
            server_id: token.server_id.unwrap_or_else(|| agent_seed.server_id()),
            boot_image: boot_image.unwrap_or(other_image),
            token: Some(token.token),
            key_seed: agent_seed.derive(Purpose::Keys).number(),
            kept: None,
            lineage: agent_seed,
        }
    }
}

/// The settings that the agents of a population share, live and in virtual time.
#[derive(Debug, Clone)]
pub struct PopulationConfig {
    pub population: Population,
    duration: Duration,
    /// The agents' limits and intervals, scaled by the population's `tempo`.
    pub limits: Arc<Limits>,
    /// The durations of node tasks, scaled by the population's `tempo`.
    pub costs: Arc<Costs>,
    /// The trusted release keys.
    release_keys: Arc<ReleaseKeys>,
    /// The version that the agents report initially.
    agent_version: AgentVersion,
    /// The release that its nodes have booted.
    release: ReleaseVersion,
    /// The fault rules that apply to the nodes.
    faults: NodeFaults,
    /// The defects of the agent binaries that the scenario releases.
    quirks: Arc<Quirks>,
    /// The population's index in its scenario.
    position: u64,
    /// The number of populations in its scenario.
    populations: u64,
    /// The agents that this process runs.
    range: IndexRange,
}

impl PopulationConfig {
    /// Creates the settings for one population of `scenario`, whose portal signs releases with
    /// `release_keys`.
    pub(crate) fn for_population(
        scenario: &Scenario,
        population: &Population,
        release_keys: &Arc<ReleaseKeys>,
        faults: &NodeFaults,
    ) -> Self {
        let document = scenario.portal.document.as_ref();
        let mut populations = scenario.populations.iter();
        let population_index = populations.position(|it| it.name == population.name);
        Self {
            population: population.clone(),
            duration: scenario.duration,
            limits: Arc::new(Limits::REAL.scaled(population.tempo)),
            costs: Arc::new(costs(population)),
            release_keys: Arc::clone(release_keys),
            agent_version: scenario.first_agent_version(),
            release: document.map_or_else(first_release, |d| d.release.clone()),
            faults: faults.clone(),
            quirks: Arc::new(Quirks {
                programs: defects(scenario),
                ..Quirks::default()
            }),
            position: population_index.unwrap_or(0) as u64,
            populations: scenario.populations.len() as u64,
            range: IndexRange {
                first: 0,
                count: population.count,
            },
        }
    }

    /// The settings for a shard that has only these agents.
    pub(crate) fn for_range(self, range: IndexRange) -> Self {
        Self { range, ..self }
    }

    /// The time at which an agent starts.
    pub fn start_of(&self, index: u64) -> Duration {
        self.population
            .start_of(arrival_rank(&self.population, self.range, index))
    }

    /// The simulated host of a check-in agent.
    pub(crate) fn site_host(&self, spec: &AgentSpec) -> SimSite {
        SimSite::with_faults(spec.node.clone(), spec.cluster.clone(), self.faults.clone())
    }

    /// The simulated server of an agent.
    pub fn server(&self, spec: &AgentSpec) -> Server {
        Server {
            node: spec.node.clone(),
            cluster: spec.cluster.clone(),
            faults: self.faults.clone(),
            id: spec.server_id,
            boot: BootReport {
                image_sha256: spec.boot_image,
                entry: boot_entry(&self.release),
            },
            k3s_version: K3S_VERSION.to_owned(),
            costs: Arc::clone(&self.costs),
            key_seed: spec.key_seed,
            agent_version: self.agent_version.clone(),
            quirks: Arc::clone(&self.quirks),
        }
    }

    /// The agent's own source address for a portal on this machine. The populations' addresses are
    /// interleaved, so an address does not depend on the population sizes.
    pub fn address(&self, spec: &AgentSpec) -> Ipv4Addr {
        loopback_address(spec.index * self.populations + self.position)
    }

    /// The facts that the agent receives at its first boot.
    pub fn facts(&self, spec: &AgentSpec) -> BootFacts {
        BootFacts {
            config: Config {
                cluster_id: spec.cluster.clone(),
                node_name: spec.node.clone(),
                token: spec.token.clone(),
            },
            agent_version: self.agent_version.clone(),
            rolled_back_from: None,
            arch: Arch::Amd64,
            limits: Arc::clone(&self.limits),
            release_keys: Arc::clone(&self.release_keys),
        }
    }

    /// The initial offset of a node's clock in milliseconds, and its drift in parts per million.
    pub fn clock(&self, agent_seed: &AgentSeed) -> (i64, i64) {
        let drift = agent_seed.derive(Purpose::ClockDrift).fraction();
        (
            offset_ms(agent_seed, &self.population),
            self.population.node.clock_drift_ppm.at(drift),
        )
    }

    /// The time from power-on to the agent's start. Starts are numbered from 0.
    pub fn boot_time(&self, agent_seed: &AgentSeed, start: u32) -> Duration {
        let draw = agent_seed.derive(Purpose::BootTime(start)).fraction();
        let real = self.population.node.boot_time.at(draw);
        real.mul_f64(self.population.tempo)
    }

    /// The time of the agent's crash, if it has one. It is uniformly distributed between the
    /// agent's start and the end of the run.
    pub(crate) fn crash_time(&self, spec: &AgentSpec) -> Option<Duration> {
        let crashes = self.population.node.crash_share.selects(spec.index);
        let starts_at = self.start_of(spec.index);
        crashes.then(|| {
            let draw = spec.lineage.derive(Purpose::CrashMoment).fraction();
            starts_at + self.duration.saturating_sub(starts_at).mul_f64(draw)
        })
    }
}

/// The effects of interrupted work that survive a crash.
#[derive(Debug, Clone, Copy)]
pub struct CrashRemnants {
    /// The effects of the task in progress.
    pub task: Interruption,
    /// The outcome of the write in progress.
    pub write: InFlight,
}

/// Whether the scenario gives this agent credentials or an image that the target must reject.
pub(crate) fn expects_rejection(population: &Population, index: u64) -> bool {
    population.wrong_images.selects(index) || population.wrong_keys.selects(index)
}

/// Derives the effects that survive a crash of this agent.
pub(crate) fn crash_remnants(spec: &AgentSpec) -> CrashRemnants {
    let draw = spec.lineage.derive(Purpose::CrashLeaves).number();
    CrashRemnants {
        task: Interruption {
            // With equal probability, 0 to 3 of the task's effects survive, or all of them.
            effects: match draw % 5 {
                4 => u32::MAX,
                effects => effects as u32,
            },
            fall: CrashScope::Power,
        },
        write: match draw >> 32 & 1 {
            0 => InFlight::Lost,
            _ => InFlight::Kept,
        },
    }
}

/// The initial offset of a node's clock.
pub fn clock_offset_ms(seed: u64, population: &Population, index: u64) -> i64 {
    offset_ms(&AgentSeed::new(seed, &population.name, index), population)
}

fn offset_ms(agent_seed: &AgentSeed, population: &Population) -> i64 {
    let draw = agent_seed.derive(Purpose::ClockOffset).fraction();
    population.node.clock_offset_ms.at(draw)
}

/// The boot entry of a release's image.
pub(crate) fn boot_entry(release: &ReleaseVersion) -> EntryName {
    EntryName::new(format!("pbx-{release}-amd64.efi"))
        .unwrap_or_else(|_| EntryName::new("pbx-amd64.efi").expect("the entry name is valid"))
}

/// The defects of the agent binaries in the releases that a scenario publishes.
fn defects(scenario: &Scenario) -> Defects {
    let defects = scenario.releases().filter_map(|release| {
        let program = artifact_hash("agent", &release.version);
        Some((program, release.defect?))
    });
    defects.collect()
}

/// The hash of a release's fake artifact.
pub fn artifact_hash(artifact: &str, release: &ReleaseVersion) -> Sha256Hex {
    Sha256Hex::of(format!("{artifact} {release}").as_bytes())
}

/// The durations of a population's node tasks, scaled by its `tempo`.
fn costs(population: &Population) -> Costs {
    let real = Costs::default();
    let model = &population.node;
    let scaled = |ms: u64| (ms as f64 * population.tempo).round() as u64;
    Costs {
        restart_ms: scaled(real.restart_ms),
        file_ms: scaled(real.file_ms),
        keys_ms: scaled(real.keys_ms),
        metadata_ms: scaled(real.metadata_ms),
        k3s_start_ms: scaled(real.k3s_start_ms),
        api_ready_ms: scaled(real.api_ready_ms),
        k3s_stop_ms: scaled(real.k3s_stop_ms),
        api_call_ms: scaled(real.api_call_ms),
        snapshot_ms: scaled(real.snapshot_ms),
        bucket_ms: scaled(real.bucket_ms),
        reset_ms: scaled(real.reset_ms),
        evict_ms: scaled(real.evict_ms),
        collect_ms: scaled(real.collect_ms),
        addons: AddonCosts {
            manifests_pass_ms: scaled(real.addons.manifests_pass_ms),
            install_ms: scaled(real.addons.install_ms),
            uninstall_ms: scaled(real.addons.uninstall_ms),
            rollout_ms: scaled(real.addons.rollout_ms),
            flux_ms: scaled(real.addons.flux_ms),
        },
        fetch_ms: scaled(real.fetch_ms),
        fetch_program_ms: scaled(real.fetch_program_ms),
        stage_ms: scaled(real.stage_ms),
        rollout_ms: scaled(real.rollout_ms),
        overrides: TaskOverrides {
            steps: model
                .step_cost
                .iter()
                .map(|(step, cost)| (*step, cost.scaled(population.tempo)))
                .collect(),
            tasks: model
                .task_cost
                .as_ref()
                .map(|cost| cost.scaled(population.tempo)),
            failing: model.failure_share.clone(),
        },
    }
}

/// The release that nodes have booted if no document names one.
pub fn first_release() -> ReleaseVersion {
    ReleaseVersion::new("2026.11.1").expect("the version is valid")
}

/// The site of a check-in agent. Each agent has its own, regardless of how the fleet is split.
pub(crate) fn site_of(populations: &[Population], population: usize, index: u64) -> SiteId {
    let before = populations[..population].iter().map(|it| it.count);
    SiteId(before.sum::<u64>() + index + 1)
}

/// The agents in part `part` of `parts`, by population. Clusters are divided evenly in scenario
/// order, and no cluster is split.
pub fn split(populations: &[Population], part: u64, parts: u64) -> Vec<IndexRange> {
    let all: u64 = populations.iter().map(Population::clusters).sum();
    let boundary = |part: u64| all * part / parts.max(1);
    let mut before = 0;
    let mut ranges = Vec::new();
    for population in populations {
        let clusters = population.clusters();
        let index = |boundary: u64| {
            let cluster = boundary.saturating_sub(before).min(clusters);
            (cluster * population.servers_per_cluster).min(population.count)
        };
        let first = index(boundary(part));
        let end = index(boundary(part + 1));
        ranges.push(IndexRange {
            first,
            count: end - first,
        });
        before += clusters;
    }
    ranges
}

/// An agent's position in the order of arrival. The shards' clusters arrive in turn; in the order
/// of their indices, one shard at a time would do all enrollments.
fn arrival_rank(population: &Population, range: IndexRange, index: u64) -> u64 {
    let servers = population.servers_per_cluster;
    let first = range.first / servers;
    let own = range.count.div_ceil(servers).max(1);
    let cluster = ((index / servers - first) * population.clusters() + first) / own;
    (cluster * servers + index % servers).min(population.count - 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_generated_server_id_is_recognized() {
        for index in 0..20_000 {
            let id = AgentSeed::new(1, "nodes", index).server_id();
            assert!(AgentSeed::is_generated(id), "{id:?}");
        }
        assert!(!AgentSeed::is_generated(ServerId(112_233_445)));
    }

    #[test]
    fn derived_values_are_distinct_and_deterministic() {
        let mut values = BTreeSet::new();
        let purposes = [
            Purpose::Boot(0),
            Purpose::Boot(1),
            Purpose::Keys,
            Purpose::ServerId,
            Purpose::BootImage,
            Purpose::Node,
            Purpose::ClockOffset,
            Purpose::ClockDrift,
            Purpose::BootTime(0),
            Purpose::BootTime(1),
            Purpose::CrashMoment,
            Purpose::CrashLeaves,
            Purpose::Timer(0),
        ];
        for seed in [1, 2] {
            for population in ["nodes", "others"] {
                for index in [0, 1, 11] {
                    for purpose in purposes {
                        let derived = AgentSeed::new(seed, population, index).derive(purpose);
                        assert!(
                            values.insert(derived.number()),
                            "{seed} {population} {index} {purpose:?}"
                        );
                        assert_eq!(
                            AgentSeed::new(seed, population, index).derive(purpose),
                            derived
                        );
                    }
                }
            }
        }
    }

    // Changing the derivation would change every existing fleet, and invalidate its stored
    // identities.
    #[test]
    fn derivation_is_stable() {
        let derived = AgentSeed::new(1, "nodes", 7).derive(Purpose::Keys);
        let expected = Sha256Hex::of(b"fleet member\n1\nnodes\n7\nkeys\n");
        assert_eq!(derived.hash(), expected);
    }

    #[test]
    fn fractions_are_spread_over_the_whole_range() {
        let fractions: Vec<f64> = (0..1000)
            .map(|index| {
                AgentSeed::new(1, "nodes", index)
                    .derive(Purpose::CrashMoment)
                    .fraction()
            })
            .collect();
        assert!(fractions.iter().all(|f| (0.0..1.0).contains(f)));
        for tenth in 0..10 {
            let low = f64::from(tenth) / 10.0;
            let count = fractions
                .iter()
                .filter(|f| (low..low + 0.1).contains(f))
                .count();
            assert!(
                (60..140).contains(&count),
                "{count} of 1000 in [{low}, +0.1)"
            );
        }
    }

    // Each part has whole clusters, each agent is in one part, and part sizes differ by at most one
    // cluster.
    #[test]
    fn shards_arrive_in_turn() {
        let text = "name = \"s\"\nduration = \"2s\"\n[[population]]\nname = \"a\"\ncount = 12\nservers_per_cluster = 2\n\
                    [[expect]]\nenrolled = { exactly = \"all\" }\n";
        let populations = Scenario::parse("s.toml", text).unwrap().populations;
        let ranks = |part, parts| {
            let range = split(&populations, part, parts)[0];
            let indices = range.first..range.first + range.count;
            indices
                .map(|index| arrival_rank(&populations[0], range, index))
                .collect::<Vec<_>>()
        };
        assert_eq!(ranks(0, 1), (0..12).collect::<Vec<_>>());
        assert_eq!(ranks(0, 3), [0, 1, 6, 7]);
        assert_eq!(ranks(1, 3), [2, 3, 8, 9]);
        assert_eq!(ranks(2, 3), [4, 5, 10, 11]);
    }

    #[test]
    fn split_covers_fleet_with_whole_clusters() {
        let text = "name = \"s\"\nduration = \"2s\"\n[[population]]\nname = \"a\"\ncount = 7\nservers_per_cluster = 3\n\
                    [[population]]\nname = \"b\"\ncount = 8\n[[expect]]\nenrolled = { exactly = \"all\" }\n";
        let populations = Scenario::parse("s.toml", text).unwrap().populations;
        let ranges_of = |part, parts| {
            let ranges = split(&populations, part, parts);
            ranges
                .iter()
                .map(|r| (r.first, r.count))
                .collect::<Vec<_>>()
        };
        assert_eq!(ranges_of(0, 1), [(0, 7), (0, 8)]);
        assert_eq!(ranges_of(0, 2), [(0, 7), (0, 2)]);
        assert_eq!(ranges_of(1, 2), [(7, 0), (2, 6)]);
        for parts in 1..=11 {
            let mut next = [0, 0];
            for part in 0..parts {
                let ranges = split(&populations, part, parts);
                let clusters: u64 = populations
                    .iter()
                    .zip(&ranges)
                    .map(|(population, range)| range.count.div_ceil(population.servers_per_cluster))
                    .sum();
                assert!(clusters.abs_diff(11 / parts) <= 1, "{parts}: {clusters}");
                for (next, range) in next.iter_mut().zip(ranges) {
                    assert_eq!(range.first, *next);
                    *next = range.end();
                }
            }
            assert_eq!(next, [7, 8], "{parts}");
        }
    }
}
