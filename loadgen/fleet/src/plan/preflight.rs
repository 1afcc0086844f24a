//! Estimates the open files, source ports and memory that a run needs. A run whose needs
//! cannot be met does not start.
//!
//! A generator that reaches its own limits measures itself instead of the target. If one process
//! cannot hold all connections, the fleet is split into shards. Each shard is a process, and has
//! its own portal process if the portal is embedded.

mod memory;

use results::population::IndexRange;
use scenario::timeline::Action;
use scenario::{Population, Scenario};

use self::memory::MemoryCheck;
use crate::plan::forecast::sync_rate;
use crate::usage;

/// Open files reserved for uses other than agent connections.
const FILES_SPARE: u64 = 200;
/// Memory of a timeline step with a small document.
const STEP_BYTES: u64 = 8 * 1024;
/// Memory of a separately evaluated window: its histograms, and each agent's sync coverage.
const HISTOGRAMS_PER_WINDOW: u64 = 5;
const WINDOW_BYTES_PER_AGENT: u64 = 16;
/// Above this number of connections from one address to one port, the kernel's search for a free
/// source port becomes expensive.
const PORTS_PER_SOURCE: u64 = 14_000;
/// The maximum number of agents per process if the fleet is split.
pub(crate) const AGENTS_PER_SHARD: u64 = 15_000;
/// The maximum number of shards.
pub const SHARDS_MAX: u64 = 64;

/// The inputs that determine a run's resource needs.
#[derive(Debug, Clone, Copy)]
pub struct Requirements {
    /// The number of agents. Each has its own connection.
    pub agents: u64,
    /// The number of clusters. A cluster is never split across shards.
    pub clusters: u64,
    /// Syncs per second once all agents have started.
    pub syncs_a_second: f64,
    /// Whether the run starts its own portal.
    pub embedded: bool,
    /// Whether the portal is reached over loopback.
    pub loopback: bool,
    pub split: Split,
}

/// Whether a fleet is split into processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Split {
    /// The fleet always runs in this process.
    Never,
    /// The fleet is split if one process cannot hold all connections.
    AsNeeded,
    /// The fleet is split into this number of shards.
    Into(u64),
}

/// The resources that the machine has available.
#[derive(Debug, Clone, Copy)]
pub struct HostResources {
    /// The limit on open files per process.
    pub files: u64,
    /// The available memory, if the kernel reports it.
    pub memory_bytes: Option<u64>,
    pub cpus: u64,
}

/// The result of comparing a run's needs with the machine's resources.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResourcePlan {
    /// The lines to print before the run starts.
    pub messages: Vec<String>,
    /// The unmet needs. Empty if the run can start.
    pub missing: Vec<String>,
    /// The number of agent processes. With 0, the agents run in this process.
    pub shards: u64,
}

impl ResourcePlan {
    /// The number of parts of the fleet, which is 1 if it is not split.
    pub fn parts(&self) -> usize {
        usize::try_from(self.shards.clamp(1, SHARDS_MAX)).unwrap_or(1)
    }
}

/// Raises this process's open file limit as far as allowed, and returns the available resources.
pub(crate) fn available_resources() -> HostResources {
    HostResources {
        files: usage::raise_files_limit(),
        memory_bytes: usage::memory_bytes_available(),
        cpus: usage::host_info().cpus.into(),
    }
}

/// Decides whether a run can start, and how many shards it uses.
pub fn fit(requirements: Requirements, available: HostResources) -> ResourcePlan {
    fit_with(requirements, MemoryCheck::default(), available)
}

/// Like [`fit`], including the memory for a scenario's steps and expectations.
pub(crate) fn fit_scenario(
    scenario: &Scenario,
    requirements: Requirements,
    available: HostResources,
) -> ResourcePlan {
    // A histogram grows by a page for each sample, until their usual range is covered.
    let histogram = |samples: u64| (2 + samples.min(64)) * 1024;
    // Each thread collects its own. An evaluation copies one of those, and sums them twice.
    let copies = available.cpus + 3;
    let documents = scenario.timeline.iter().filter(|step| {
        matches!(
            step.action,
            Action::SetDocument { .. } | Action::SetSite { .. }
        )
    });
    let per_agent_times =
        (documents.count() + scenario.recoveries().len()) as u64 * histogram(requirements.agents);
    let windows = scenario.excerpts().into_iter().map(|window| {
        let seconds = window.until.since(window.from).as_seconds();
        let syncs = (seconds * requirements.syncs_a_second) as u64;
        HISTOGRAMS_PER_WINDOW * histogram(syncs) + WINDOW_BYTES_PER_AGENT * requirements.agents
    });
    let bytes = copies * (per_agent_times + windows.sum::<u64>())
        + scenario.timeline.len() as u64 * STEP_BYTES;
    let memory = MemoryCheck {
        scenario_bytes: bytes,
        http2_bytes: requirements.http2_bytes(scenario),
        has_huge_pages: usage::has_huge_pages(),
        is_skipped: scenario.spec.skips_memory_check,
    };
    fit_with(requirements, memory, available)
}

fn fit_with(
    requirements: Requirements,
    memory: MemoryCheck,
    available: HostResources,
) -> ResourcePlan {
    let mut plan = ResourcePlan::default();
    plan.choose_shards(requirements, available);
    plan.check_ports(requirements);
    plan.check_memory(requirements, memory, available);
    plan
}

impl Requirements {
    /// The needs of the agents in `ranges`, in one process and against a portal on another machine.
    pub(crate) fn for_ranges(populations: &[Population], ranges: &[IndexRange]) -> Self {
        let parts = || populations.iter().zip(ranges.iter().map(|it| it.count));
        Self {
            agents: parts().map(|(_, count)| count).sum(),
            clusters: parts()
                .map(|(it, count)| count.div_ceil(it.servers_per_cluster))
                .sum(),
            syncs_a_second: parts().map(|(it, count)| sync_rate(it, count)).sum(),
            embedded: false,
            loopback: false,
            split: Split::Never,
        }
    }

    /// The open files of a process with this number of agents. An in-process portal doubles the
    /// connections.
    fn files(self, agents: u64, portal: bool) -> u64 {
        agents * if portal { 2 } else { 1 } + FILES_SPARE
    }

    /// The number of agents in the largest shard, assuming clusters of equal size.
    fn agents_per_shard(self, shards: u64) -> u64 {
        let servers = self.agents.div_ceil(self.clusters.max(1));
        (self.clusters.div_ceil(shards.max(1)) * servers).min(self.agents)
    }
}

impl ResourcePlan {
    /// Chooses the number of processes from the limit on open files.
    fn choose_shards(&mut self, requirements: Requirements, available: HostResources) {
        let unsplit_files = requirements.files(requirements.agents, requirements.embedded);
        let max_agents = available
            .files
            .saturating_sub(FILES_SPARE)
            .clamp(1, AGENTS_PER_SHARD);
        let shards = match requirements.split {
            Split::Never => 0,
            Split::AsNeeded if unsplit_files <= available.files => 0,
            Split::AsNeeded => requirements
                .agents
                .div_ceil(max_agents)
                .min(requirements.clusters.min(SHARDS_MAX)),
            Split::Into(shards) => shards,
        };
        let largest = requirements.agents_per_shard(shards);
        let files = match shards {
            0 => unsplit_files,
            _ => requirements.files(largest, false),
        };

        self.shards = shards;
        self.messages.push(match shards {
            0 => format!("open files: {files} needed, {} allowed", available.files),
            _ => format!(
                "open files: {files} needed in each process ({}), {} allowed",
                describe_processes(shards, requirements.embedded),
                available.files
            ),
        });

        if shards > requirements.clusters {
            self.missing.push(format!(
                "{shards} shards for {} clusters: a cluster is never split; use fewer shards (`--shards {}`)",
                requirements.clusters,
                requirements.clusters.min(SHARDS_MAX)
            ));
        } else if shards > SHARDS_MAX {
            self.missing
                .push(format!("{shards} shards: at most {SHARDS_MAX} are started"));
        } else if files > available.files {
            let files_per_agent =
                requirements.files(1, requirements.embedded && shards == 0) - FILES_SPARE;
            let agents_hint = match available.files.saturating_sub(FILES_SPARE) / files_per_agent
                * shards.max(1)
            {
                0 => String::new(),
                max_agents => {
                    format!(", or run at most {max_agents} agents (`--agents {max_agents}`)")
                }
            };
            let hint = match requirements.split {
                Split::Into(_) if !agents_hint.is_empty() => ", or leave `--shards` out".to_owned(),
                _ => agents_hint,
            };
            self.missing.push(format!(
                "{} agents need {files} open files and {} may have {}: raise the hard limit (`ulimit -Hn {files}`){hint}",
                if shards == 0 { requirements.agents } else { largest },
                if shards == 0 { "this process" } else { "a process" },
                available.files
            ));
        }
    }

    /// Warns if source ports may run out. That cannot happen on loopback, where each node has its
    /// own address.
    fn check_ports(&mut self, requirements: Requirements) {
        if !requirements.loopback && requirements.agents > PORTS_PER_SOURCE {
            self.messages.push(format!(
                "source ports: {} connections from one address to one port; above 28,000 they may run out, which ends the run \
                 as OVERLOADED",
                requirements.agents
            ));
        }
    }
}

/// `1 core`, `2 cores` or `0.25 cores`.
pub(crate) fn describe_cores(cores: f64) -> String {
    let rounded = (cores * 1e3).round() / 1e3;
    format!(
        "{rounded} {}",
        if rounded == 1.0 { "core" } else { "cores" }
    )
}

fn describe_processes(shards: u64, embedded: bool) -> String {
    if embedded {
        format!("{shards} for agents, {shards} for their portals")
    } else {
        format!("{shards} for agents")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THOUSAND: Requirements = Requirements {
        agents: 1_000,
        clusters: 1_000,
        syncs_a_second: 33.3,
        embedded: true,
        loopback: true,
        split: Split::Never,
    };
    const PLENTY: HostResources = HostResources {
        files: 20_000,
        memory_bytes: Some(8 << 30),
        cpus: 2,
    };

    #[test]
    fn thousand_agents_fit_on_small_machine() {
        for split in [Split::Never, Split::AsNeeded] {
            let plan = fit(Requirements { split, ..THOUSAND }, PLENTY);
            assert_eq!(plan.missing, Vec::<String>::new());
            assert_eq!(
                plan.messages,
                [
                    "open files: 2200 needed, 20000 allowed",
                    "memory: about 127 MiB needed, 8192 MiB free",
                ]
            );
            assert_eq!((plan.shards, plan.parts()), (0, 1));
        }
    }

    // The limit is reported before the start, with a remedy, and does not silently cap
    // the fleet.
    // See https://github.com/nghttp2/nghttp2/issues/932
    #[test]
    fn reports_insufficient_file_limit() {
        for (embedded, files, max_agents) in
            [(true, 1_024, 412), (false, 1_024, 824), (true, 2_199, 999)]
        {
            let missing = fit(
                Requirements {
                    embedded,
                    ..THOUSAND
                },
                HostResources { files, ..PLENTY },
            )
            .missing;
            assert_eq!(missing.len(), 1, "{files}");
            assert!(
                missing[0].contains(&format!("--agents {max_agents}")),
                "{}",
                missing[0]
            );
        }
        assert!(
            fit(
                THOUSAND,
                HostResources {
                    files: 2_200,
                    ..PLENTY
                }
            )
            .missing
            .is_empty()
        );
    }

    #[test]
    fn suggests_no_agent_count_if_none_fits() {
        let few = HostResources {
            files: 201,
            ..PLENTY
        };
        let missing = fit(THOUSAND, few).missing;
        assert!(missing[0].ends_with("(`ulimit -Hn 2200`)"), "{missing:?}");
    }

    #[test]
    fn splits_fleet_that_exceeds_file_limit() {
        // Columns: agents, clusters, embedded portal, file limit, requested split, and the expected
        // shards or error.
        let needed = Split::AsNeeded;
        let rows = [
            (9_900, 9_900, true, 20_000, needed, Ok(0)),
            (9_901, 9_901, true, 20_000, needed, Ok(1)),
            (19_800, 19_800, false, 20_000, needed, Ok(0)),
            (30_000, 30_000, true, 20_000, needed, Ok(2)),
            (30_000, 10_000, false, 20_000, needed, Ok(2)),
            (100_000, 100_000, true, 20_000, needed, Ok(7)),
            (1_000, 1_000, true, 1_024, needed, Ok(2)),
            (10, 10, true, 20_000, Split::Into(3), Ok(3)),
            (10, 2, true, 20_000, Split::Into(3), Err("`--shards 2`")),
            (
                900,
                900,
                true,
                1_024,
                Split::Into(1),
                Err(", or leave `--shards` out"),
            ),
            (
                30_000,
                2,
                true,
                10_000,
                needed,
                Err("`ulimit -Hn 15200`), or run at most 19600"),
            ),
            // If even the smallest shard does not fit, the only remedy is a higher limit.
            (40, 20, true, 100, needed, Err("(`ulimit -Hn 202`)")),
            (
                40,
                20,
                true,
                100,
                Split::Into(20),
                Err("(`ulimit -Hn 202`)"),
            ),
            (90_000, 90_000, true, 1_024, needed, Err("--agents 52736")),
        ];
        for (agents, clusters, embedded, files, split, expected) in rows {
            let requirements = Requirements {
                agents,
                clusters,
                embedded,
                split,
                ..THOUSAND
            };
            let available = HostResources {
                files,
                memory_bytes: None,
                ..PLENTY
            };
            let plan = fit(requirements, available);
            match expected {
                Ok(shards) => {
                    assert_eq!(plan.missing, [""; 0], "{requirements:?}");
                    assert_eq!(plan.shards, shards, "{requirements:?}");
                    assert_eq!(plan.parts() as u64, shards.max(1));
                }
                Err(fragment) => {
                    let missing = &plan.missing[0];
                    assert!(missing.contains(fragment), "{requirements:?}: {missing}");
                    assert_eq!(
                        missing.contains("--"),
                        !fragment.ends_with(')'),
                        "{missing}"
                    );
                }
            }
        }
    }

    #[test]
    fn reports_insufficient_memory() {
        let missing = fit(
            THOUSAND,
            HostResources {
                memory_bytes: Some(64 << 20),
                ..PLENTY
            },
        )
        .missing;
        assert!(missing[0].contains("64 MiB are free"), "{missing:?}");
    }
}
