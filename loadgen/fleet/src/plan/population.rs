//! Who the agents are: everything about a member that comes from the seed, its population and its index.
//!
//! The same seed and index give the same keys, numbers and draws in every run and in every shard, so
//! a part of a fleet is the same part wherever it runs, live or in
//! virtual time. At an external portal, keys come from the seed and the enrollment token.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use agent_core::limits::Limits;
use agent_core::pbx::facts::{BootFacts, Config};
use fleet_sim::addons::AddonCosts;
use fleet_sim::disk::InFlight;
use fleet_sim::faults::NodeFaults;
use fleet_sim::host::{Costs, CrashScope, Defects, Interruption, Quirks, Server, TaskOverrides};
use portal_core::control::TokenLine;
use protocol::checkin::SiteId;
use protocol::hash::Sha256Hex;
use protocol::id::{
    AgentVersion, Arch, ClusterId, EnrollmentToken, EntryName, NodeName, ReleaseVersion, ServerId,
};
use protocol::pbx::sync::BootReport;
use protocol::verified::ReleaseKeys;
use record::result::IndexRange;
use scenario::{Action, Population, Scenario};

use crate::plan::names::stem;
use crate::plan::stored_agent::Kept;

/// The first loopback address of a simulated node, and how many there are.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const ADDRESSES: u64 = (1 << 24) - 3;
/// The k3s on simulated nodes.
pub(crate) const K3S_VERSION: &str = "v1.34.1+k3s1";

/// Where the chance of one member comes from.
#[derive(Debug, Clone)]
pub struct Lineage {
    seed: u64,
    population: Arc<str>,
    index: u64,
}

/// What is derived; each purpose has its own value, so that one more of them changes no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The engine's seed at its so many-th start, from 0.
    Boot(u32),
    /// What the node's keys are made from.
    Keys,
    /// The server's number at its provider.
    ServerId,
    /// The hash of the boot image.
    BootImage,
    /// Which steps fail, and what they cost.
    Node,
    /// How far the clock is off.
    ClockOffset,
    /// How fast it drifts.
    ClockDrift,
    /// How long it takes from power on to the agent's so many-th start.
    BootTime(u32),
    /// When it crashes.
    CrashMoment,
    /// What a crash leaves of what was under way.
    CrashLeaves,
    /// How late a timer starts the so many-th run.
    Timer(u32),
}

/// 32 derived bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Derived(Sha256Hex);

impl Lineage {
    /// Of member `index` of a population.
    pub fn new(seed: u64, population: &str, index: u64) -> Self {
        Self {
            seed,
            population: population.into(),
            index,
        }
    }

    /// The source of the values that must follow an enrollment token instead of an index.
    pub(crate) fn of_token(seed: u64, token: &EnrollmentToken) -> Self {
        Self::new(seed, token.expose(), 0)
    }

    /// A server ID small enough for any JSON parser.
    pub(crate) fn server_id(&self) -> ServerId {
        ServerId((self.derive(Purpose::ServerId).number() >> 24) + 1)
    }

    /// The value of a purpose: SHA-256 over seed, population, index and purpose as text, a line each.
    pub fn derive(&self, purpose: Purpose) -> Derived {
        let purpose = match purpose {
            Purpose::Boot(boot) => format!("boot {boot}"),
            Purpose::Keys => "keys".to_owned(),
            Purpose::ServerId => "server id".to_owned(),
            Purpose::BootImage => "boot image".to_owned(),
            Purpose::Node => "node".to_owned(),
            Purpose::ClockOffset => "clock offset".to_owned(),
            Purpose::ClockDrift => "clock drift".to_owned(),
            Purpose::Timer(run) => format!("timer {run}"),
            Purpose::BootTime(boot) => format!("boot time {boot}"),
            Purpose::CrashMoment => "crash moment".to_owned(),
            Purpose::CrashLeaves => "crash leaves".to_owned(),
        };
        let Self {
            seed,
            population,
            index,
        } = self;
        let text = format!("fleet member\n{seed}\n{population}\n{index}\n{purpose}\n");
        Derived(Sha256Hex::of(text.as_bytes()))
    }
}

impl Derived {
    /// As a number.
    pub fn number(&self) -> u64 {
        let bytes = self.0.as_bytes();
        u64::from_be_bytes(std::array::from_fn(|at| bytes[at]))
    }

    /// As a fraction: at least 0, below 1.
    pub fn fraction(&self) -> f64 {
        // 53 bits are what a double holds exactly.
        (self.number() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// As a hash.
    pub fn hash(&self) -> Sha256Hex {
        self.0
    }
}

/// One agent and its node, before anything has happened to them.
#[derive(Debug, Clone)]
pub struct Member {
    /// Where its chance comes from.
    pub lineage: Lineage,
    /// Its place in the population.
    pub index: u64,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub node: NodeName,
    /// Its server's number.
    pub server_id: ServerId,
    /// What its server booted.
    pub boot_image: Sha256Hex,
    /// What it may enroll with; none where it has an identity.
    pub token: Option<EnrollmentToken>,
    /// What its keys are made from.
    pub key_seed: u64,
    /// Where its identity is kept; none where it ends with the run.
    pub kept: Option<Arc<Kept>>,
}

impl Member {
    /// Member `index` of a population that checks in; it has a site to itself.
    ///
    /// # Errors
    /// When its names would be too long.
    pub fn on_site(
        seed: u64,
        population: &Population,
        index: u64,
        site: SiteId,
    ) -> Result<Self, String> {
        let lineage = Lineage::new(seed, &population.name, index);
        let node = format!("{}-{}", stem(&population.name), index + 1);
        Ok(Self {
            index,
            cluster: ClusterId::new(format!("site_{site}")).map_err(|why| why.to_string())?,
            node: NodeName::new(node).map_err(|why| why.to_string())?,
            server_id: ServerId(site.0),
            boot_image: lineage.derive(Purpose::BootImage).hash(),
            token: None,
            key_seed: lineage.derive(Purpose::Keys).number(),
            kept: None,
            lineage,
        })
    }

    /// Derives a new agent's keys from its token. An external portal remembers keys, so a fresh token needs fresh keys, and
    /// a reused token needs the same ones (ENR-10).
    pub(crate) fn bind_keys_to_token(&mut self) {
        if let Some(token) = &self.token
            && self.kept.as_ref().is_none_or(|kept| kept.is_new())
        {
            self.key_seed = Lineage::of_token(self.lineage.seed, token)
                .derive(Purpose::Keys)
                .number();
        }
    }

    /// Member `index` of a population, as its token says.
    pub fn new(seed: u64, population: &Population, index: u64, token: TokenLine) -> Self {
        let lineage = Lineage::new(seed, &population.name, index);
        let other_image = lineage.derive(Purpose::BootImage).hash();
        let boot_image = match population.wrong_images.selects(index) {
            true => None,
            false => token.boot_image_sha256,
        };
        Self {
            index,
            cluster: token.cluster_id,
            node: token.node_name,
            server_id: token.server_id.unwrap_or_else(|| lineage.server_id()),
            boot_image: boot_image.unwrap_or(other_image),
            token: Some(token.token),
            key_seed: lineage.derive(Purpose::Keys).number(),
            kept: None,
            lineage,
        }
    }
}

/// What the members of a population have in common, live and in virtual time.
#[derive(Debug, Clone)]
pub struct Kind {
    /// The population.
    pub population: Population,
    /// How long the run is.
    duration: Duration,
    /// The numbers of its agents' behaviour, at its tempo.
    pub limits: Arc<Limits>,
    /// What its nodes cost, at its tempo.
    pub costs: Arc<Costs>,
    /// The keys that count for releases.
    release_keys: Arc<ReleaseKeys>,
    /// What its agents say they are.
    agent_version: AgentVersion,
    /// The release that its nodes have booted.
    release: ReleaseVersion,
    /// What goes wrong at its nodes.
    faults: NodeFaults,
    /// What is wrong with programs that they get.
    quirks: Arc<Quirks>,
    /// Which population it is, from 0, of how many.
    place: (u64, u64),
}

impl Kind {
    /// The members of a population of this scenario, at a portal that signs its releases with these keys.
    pub fn new(
        scenario: &Scenario,
        population: &Population,
        release_keys: &Arc<ReleaseKeys>,
        faults: &NodeFaults,
    ) -> Self {
        let document = scenario.portal.document.as_ref();
        let mut before = scenario.populations.iter();
        let before = before.position(|it| it.name == population.name);
        Self {
            population: population.clone(),
            duration: scenario.duration,
            limits: Arc::new(Limits::REAL.scaled(population.tempo)),
            costs: Arc::new(costs(population)),
            release_keys: Arc::clone(release_keys),
            agent_version: document.map_or_else(first_agent_version, |d| d.agent_version.clone()),
            release: document.map_or_else(first_release, |d| d.release.clone()),
            faults: faults.clone(),
            quirks: Arc::new(Quirks {
                programs: defects(scenario),
                ..Quirks::default()
            }),
            place: (
                before.unwrap_or(0) as u64,
                scenario.populations.len() as u64,
            ),
        }
    }

    /// A member's server.
    pub fn server(&self, member: &Member) -> Server {
        Server {
            node: member.node.clone(),
            cluster: member.cluster.clone(),
            faults: self.faults.clone(),
            id: member.server_id,
            boot: BootReport {
                image_sha256: member.boot_image,
                entry: boot_entry(&self.release),
            },
            k3s_version: K3S_VERSION.to_owned(),
            costs: Arc::clone(&self.costs),
            key_seed: member.key_seed,
            agent_version: self.agent_version.clone(),
            quirks: Arc::clone(&self.quirks),
        }
    }

    /// Where a member's connections come from when the portal is on this machine: an address of its own, as a node has. The
    /// populations take turns, so that nobody's depends on how many others there are.
    pub fn address(&self, member: &Member) -> Ipv4Addr {
        let (place, populations) = self.place;
        let number = (member.index * populations + place) % ADDRESSES;
        Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number as u32)
    }

    /// What a member's agent is told at its first start.
    pub fn facts(&self, member: &Member) -> BootFacts {
        BootFacts {
            config: Config {
                cluster_id: member.cluster.clone(),
                node_name: member.node.clone(),
                token: member.token.clone(),
            },
            agent_version: self.agent_version.clone(),
            rolled_back_from: None,
            arch: Arch::Amd64,
            limits: Arc::clone(&self.limits),
            release_keys: Arc::clone(&self.release_keys),
        }
    }

    /// How far the clock of a member's node is off at the start, in milliseconds, and by how many millionths it drifts.
    pub fn clock(&self, lineage: &Lineage) -> (i64, i64) {
        let drift = lineage.derive(Purpose::ClockDrift).fraction();
        (
            offset_ms(lineage, &self.population),
            self.population.node.clock_drift_ppm.at(drift),
        )
    }

    /// How long it takes from power on to an agent's start, which are numbered from 0.
    pub fn boot_time(&self, lineage: &Lineage, start: u32) -> Duration {
        let draw = lineage.derive(Purpose::BootTime(start)).fraction();
        let real = self.population.node.boot_time.at(draw);
        real.mul_f64(self.population.tempo)
    }

    /// When a member crashes, if it does: spread over what is left of the run when it begins.
    pub fn crash_moment(&self, member: &Member) -> Option<Duration> {
        let crashes = self.population.node.crash_share.selects(member.index);
        let begins = self.population.start_of(member.index);
        crashes.then(|| {
            let draw = member.lineage.derive(Purpose::CrashMoment).fraction();
            begins + self.duration.saturating_sub(begins).mul_f64(draw)
        })
    }
}

/// What a crash leaves of what was under way.
#[derive(Debug, Clone, Copy)]
pub struct CrashLeaves {
    /// Of a task.
    pub task: Interruption,
    /// Of a write.
    pub write: InFlight,
}

/// Whether the scenario gives this agent credentials or an image that the target must reject.
pub(crate) fn is_meant_to_be_rejected(population: &Population, index: u64) -> bool {
    population.wrong_images.selects(index) || population.wrong_keys.selects(index)
}

/// What the crash of a member leaves of what was under way.
pub fn crash_leaves(member: &Member) -> CrashLeaves {
    let draw = member.lineage.derive(Purpose::CrashLeaves).number();
    CrashLeaves {
        task: Interruption {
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

/// How far the clock of a member's node is off at the start.
pub(crate) fn clock_offset_ms(seed: u64, population: &Population, index: u64) -> i64 {
    offset_ms(&Lineage::new(seed, &population.name, index), population)
}

fn offset_ms(lineage: &Lineage, population: &Population) -> i64 {
    let draw = lineage.derive(Purpose::ClockOffset).fraction();
    population.node.clock_offset_ms.at(draw)
}

/// The boot entry of a release's image.
pub(crate) fn boot_entry(release: &ReleaseVersion) -> EntryName {
    EntryName::new(format!("pbx-{release}-amd64.efi"))
        .unwrap_or_else(|_| EntryName::new("pbx-amd64.efi").expect("a name of plain letters"))
}

/// What is wrong with the agents' programs of the releases that a scenario publishes.
fn defects(scenario: &Scenario) -> Defects {
    let releases = scenario
        .timeline
        .iter()
        .filter_map(|entry| match &entry.action {
            Action::Release(release) => Some(release),
            _ => None,
        });
    let defects = releases.filter_map(|release| {
        let program = artifact_hash("agent", &release.version);
        Some((program, release.defect?))
    });
    defects.collect()
}

/// The hash of a made-up artifact of a release.
pub(crate) fn artifact_hash(of: &str, release: &ReleaseVersion) -> Sha256Hex {
    Sha256Hex::of(format!("{of} {release}").as_bytes())
}

/// What a population's nodes cost, at its tempo.
fn costs(population: &Population) -> Costs {
    let (real, model) = (Costs::default(), &population.node);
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
        said: TaskOverrides {
            steps: (model.step_cost.iter())
                .map(|(step, cost)| (*step, cost.scaled(population.tempo)))
                .collect(),
            tasks: (model.task_cost.as_ref()).map(|cost| cost.scaled(population.tempo)),
            failing: model.failure_share.clone(),
        },
    }
}

/// What nodes have booted where no document names a release.
pub(crate) fn first_release() -> ReleaseVersion {
    ReleaseVersion::new("2026.11.1").expect("a version of plain digits")
}

/// What agents say they are where no document names a version.
fn first_agent_version() -> AgentVersion {
    AgentVersion::new("1.4.0").expect("a version of plain digits")
}

/// The site of an agent that checks in: each has one to itself, whatever part of the fleet it is in.
pub fn site_of(populations: &[Population], population: usize, index: u64) -> SiteId {
    let before = populations[..population].iter().map(|it| it.count);
    SiteId(before.sum::<u64>() + index + 1)
}

/// The agents of part `part` of `parts` of a fleet, by population: its clusters, in the order of the scenario, are split
/// evenly, and none of them is.
pub fn split(populations: &[Population], part: u64, parts: u64) -> Vec<IndexRange> {
    let all: u64 = populations.iter().map(Population::clusters).sum();
    let border = |part: u64| all * part / parts.max(1);
    let mut before = 0;
    let mut ranges = Vec::new();
    for population in populations {
        let clusters = population.clusters();
        let index = |border: u64| {
            let cluster = border.saturating_sub(before).min(clusters);
            (cluster * population.servers_per_cluster).min(population.count)
        };
        let (first, end) = (index(border(part)), index(border(part + 1)));
        ranges.push(IndexRange {
            first,
            count: end - first,
        });
        before += clusters;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_seed_population_index_and_purpose_has_its_own_value() {
        let mut seen = BTreeSet::new();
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
                        let derived = Lineage::new(seed, population, index).derive(purpose);
                        assert!(
                            seen.insert(derived.number()),
                            "{seed} {population} {index} {purpose:?}"
                        );
                        assert_eq!(
                            Lineage::new(seed, population, index).derive(purpose),
                            derived
                        );
                    }
                }
            }
        }
    }

    // A change of the derivation is a change of every fleet that was ever run: its identities would be lost.
    #[test]
    fn the_derivation_does_not_change() {
        let derived = Lineage::new(1, "nodes", 7).derive(Purpose::Keys);
        let expected = Sha256Hex::of(b"fleet member\n1\nnodes\n7\nkeys\n");
        assert_eq!(derived.hash(), expected);
    }

    #[test]
    fn fractions_are_spread_over_the_whole_range() {
        let fractions: Vec<f64> = (0..1000)
            .map(|index| {
                Lineage::new(1, "nodes", index)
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

    // Whole clusters, each agent once, and no part larger than another by more than a cluster.
    #[test]
    fn parts_of_a_fleet_are_whole_clusters_and_all_of_it() {
        let text = "name = \"s\"\nduration = \"2s\"\n[[population]]\nname = \"a\"\ncount = 7\nservers_per_cluster = 3\n\
                    [[population]]\nname = \"b\"\ncount = 8\n[[expect]]\nenrolled = { exactly = \"all\" }\n";
        let populations = Scenario::parse("s.toml", text).unwrap().populations;
        let shown = |part, parts| {
            let ranges = split(&populations, part, parts);
            ranges
                .iter()
                .map(|r| (r.first, r.count))
                .collect::<Vec<_>>()
        };
        assert_eq!(shown(0, 1), [(0, 7), (0, 8)]);
        assert_eq!(shown(0, 2), [(0, 7), (0, 2)]);
        assert_eq!(shown(1, 2), [(7, 0), (2, 6)]);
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
