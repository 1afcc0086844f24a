//! Estimates the peak memory of a run's processes, without their code and the kernel's sockets. The
//! constants are fitted to the measurements in docs/kubernetes.md.
//!
//! Transparent huge pages add over 20 MiB to the main process, and to the workers of a single
//! shard. `--summary full` shows the same kind of memory as a share of the container's limit, or
//! else of the machine's memory.

use scenario::Scenario;

use super::{HostResources, Requirements, ResourcePlan, Split};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// A run in one process, without its agents.
const SINGLE_PROCESS_BYTES: u64 = 9 * MIB;
/// Each process of a run with shards, without its agents.
const PROCESS_BYTES: u64 = 6 * MIB;
/// The unused parts of a process's huge pages, and what each of its threads adds to those.
const HUGE_PAGE_BYTES: u64 = 21 * MIB;
const HUGE_PAGE_BYTES_PER_THREAD: u64 = MIB;
/// The resident part of the binary, which all processes share.
const CODE_BYTES: u64 = 64 * MIB;
/// The cores that are assumed for an unknown machine.
const USUAL_CPUS: u64 = 8;
/// The factor by which the estimate and the real peak may differ.
const MARGIN: f64 = 1.3;

/// The memory that one side of the connections needs.
struct Side {
    per_agent: u64,
    /// Captured exchanges, journals and the allocator's free lists grow with the first agents of a
    /// process, up to a limit.
    buffers_per_agent: u64,
    buffers_max: u64,
}

/// Engines, node models, HTTP and TLS.
const AGENTS: Side = Side {
    per_agent: 37 * KIB,
    buffers_per_agent: 80 * KIB,
    buffers_max: 10 * MIB,
};

/// What an agent with Go's client adds if the target speaks HTTP/2: mostly the buffers and header
/// tables of `h2`.
const HTTP2_BYTES_PER_AGENT: u64 = 42 * KIB;

/// The embedded portal's connections and records.
const PORTAL: Side = Side {
    per_agent: 43 * KIB,
    buffers_per_agent: 50 * KIB,
    buffers_max: 6 * MIB,
};

impl Side {
    fn bytes(&self, agents: u64, processes: u64) -> u64 {
        agents * self.per_agent
            + (agents * self.buffers_per_agent).min(processes * self.buffers_max)
    }
}

/// What the memory check needs besides the [`Requirements`].
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryCheck {
    /// What the scenario's steps and expectations need in each process that collects metrics.
    pub(super) scenario_bytes: u64,
    /// See [`Requirements::http2_bytes`].
    pub(super) http2_bytes: u64,
    pub(super) has_huge_pages: bool,
    /// Whether the user has passed `--skip-memory-check`.
    pub(super) is_skipped: bool,
}

impl Default for MemoryCheck {
    fn default() -> Self {
        Self {
            scenario_bytes: 0,
            http2_bytes: 0,
            has_huge_pages: true,
            is_skipped: false,
        }
    }
}

impl MemoryCheck {
    fn estimate(self, requirements: Requirements, shards: u64, cpus: u64) -> u64 {
        let processes = 1 + shards * if requirements.embedded { 2 } else { 1 };
        let mut bytes = if shards == 0 {
            SINGLE_PROCESS_BYTES
        } else {
            processes * PROCESS_BYTES
        };
        if self.has_huge_pages {
            // The workers of several shards turn huge pages off.
            let with_huge_pages = if shards <= 1 { processes } else { 1 };
            bytes += with_huge_pages * (HUGE_PAGE_BYTES + cpus * HUGE_PAGE_BYTES_PER_THREAD);
        }
        bytes += AGENTS.bytes(requirements.agents, shards.max(1));
        if requirements.embedded {
            bytes += PORTAL.bytes(requirements.agents, shards.max(1));
        }
        bytes + self.http2_bytes + self.scenario_bytes * (1 + shards)
    }
}

impl Requirements {
    /// The memory for the HTTP/2 connections of these agents. Any external target may offer that
    /// protocol.
    pub(super) fn http2_bytes(self, scenario: &Scenario) -> u64 {
        if self.embedded {
            return 0;
        }
        let go_agents: u64 = scenario.go_populations().map(|it| it.count).sum();
        self.agents * go_agents / scenario.agents().max(1) * HTTP2_BYTES_PER_AGENT
    }

    /// The memory to reserve on another machine for a run with this number of shards.
    pub fn memory_bytes(self, scenario: &Scenario, shards: u64) -> u64 {
        let check = MemoryCheck {
            http2_bytes: self.http2_bytes(scenario),
            ..MemoryCheck::default()
        };
        let estimate = check.estimate(self, shards, USUAL_CPUS);
        (estimate as f64 * MARGIN) as u64 + CODE_BYTES
    }
}

impl ResourcePlan {
    /// Refuses a run only if it would not fit even if the estimate were too high by the whole
    /// margin.
    pub(super) fn check_memory(
        &mut self,
        requirements: Requirements,
        check: MemoryCheck,
        available: HostResources,
    ) {
        let needed = check
            .estimate(requirements, self.shards, available.cpus)
            .div_ceil(MIB);
        let Some(free) = available.memory_bytes.map(|bytes| bytes.div_ceil(MIB)) else {
            self.messages
                .push(format!("memory: about {needed} MiB needed"));
            return;
        };
        let warning = if needed as f64 * MARGIN > free as f64 {
            ": the run may be killed for lack of memory"
        } else {
            ""
        };
        self.messages.push(format!(
            "memory: about {needed} MiB needed, {free} MiB free{warning}"
        ));
        if needed as f64 > free as f64 * MARGIN && !check.is_skipped {
            let fewer_shards = if matches!(requirements.split, Split::Into(_)) {
                " or `--shards`"
            } else {
                ""
            };
            self.missing.push(format!(
                "{} agents need about {needed} MiB of memory and {free} MiB are free: use fewer `--agents`{fewer_shards}, add memory, \
                 or pass `--skip-memory-check`",
                requirements.agents
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fleet(agents: u64) -> Requirements {
        Requirements {
            agents,
            clusters: agents,
            syncs_a_second: 1.0,
            embedded: true,
            loopback: true,
            split: Split::Never,
        }
    }

    #[test]
    fn only_go_agents_of_an_external_target_need_memory_for_http2() {
        let text = "name = 's'\nduration = '1m'\nexpect = [{ enrolled.exactly = 'all' }]\n\
                    population = [{ name = 'a', count = 300 }, { name = 'b', count = 100, client = 'go' }]";
        let scenario = Scenario::parse("s", text).unwrap();
        assert_eq!(fleet(400).http2_bytes(&scenario), 0);
        let half = Requirements {
            embedded: false,
            ..fleet(200)
        };
        assert_eq!(half.http2_bytes(&scenario), 50 * HTTP2_BYTES_PER_AGENT);
    }

    #[test]
    fn estimate_is_within_30_percent_of_the_measured_peaks() {
        // Columns: agents, shards, huge pages, threads, and the peak in MiB.
        for (agents, shards, has_huge_pages, cpus, peak) in [
            (10, 0, true, 2, 34.5),
            (10, 1, true, 2, 75.6),
            (10, 2, true, 2, 47.5),
            (10, 8, true, 2, 116.8),
            (10, 0, false, 2, 9.8),
            (10, 1, false, 2, 20.6),
            (40, 0, true, 2, 51.4),
            (40, 0, true, 16, 66.4),
            (40, 0, false, 16, 18.4),
            (100, 0, true, 2, 59.3),
            (300, 2, true, 2, 113.8),
            (1_000, 0, true, 2, 140.5),
            (1_000, 1, true, 2, 183.5),
            (2_000, 2, true, 2, 213.5),
            (3_000, 0, true, 2, 321.6),
            (6_000, 2, true, 2, 537.9),
            (100_000, 7, true, 2, 7_549.0),
        ] {
            let check = MemoryCheck {
                has_huge_pages,
                ..MemoryCheck::default()
            };
            let ratio = check.estimate(fleet(agents), shards, cpus) as f64 / MIB as f64 / peak;
            assert!(
                (1.0 / MARGIN..=MARGIN).contains(&ratio),
                "{agents} agents in {shards} shards: {ratio}"
            );
        }
    }

    #[test]
    fn external_portal_needs_no_memory_here() {
        let external = Requirements {
            embedded: false,
            ..fleet(1_000)
        };
        // The measured peak is 80 MiB.
        let estimate = MemoryCheck::default().estimate(external, 0, 2) / MIB;
        assert!((62..=104).contains(&estimate), "{estimate}");
    }

    #[test]
    fn estimate_is_near_the_measured_peak_over_http2() {
        let external = Requirements {
            embedded: false,
            ..fleet(12_000)
        };
        let check = MemoryCheck {
            http2_bytes: external.agents * HTTP2_BYTES_PER_AGENT,
            ..MemoryCheck::default()
        };
        // The measured peak is 980 MiB.
        let estimate = check.estimate(external, 0, 2) / MIB;
        assert!((930..=1_030).contains(&estimate), "{estimate}");
    }

    #[test]
    fn only_a_run_that_clearly_cannot_fit_is_refused() {
        // The estimate is 127 MiB.
        for (free, is_skipped, warns, refuses) in [
            (170, false, false, false),
            (160, false, true, false),
            (100, false, true, false),
            (95, false, true, true),
            (95, true, true, false),
        ] {
            let available = HostResources {
                files: 20_000,
                memory_bytes: Some(free * MIB),
                cpus: 2,
            };
            let check = MemoryCheck {
                is_skipped,
                ..MemoryCheck::default()
            };
            let mut plan = ResourcePlan::default();
            plan.check_memory(fleet(1_000), check, available);
            assert_eq!(
                plan.messages[0].contains("may be killed"),
                warns,
                "{plan:?}"
            );
            assert_eq!(
                plan.missing.concat().contains("--skip-memory-check"),
                refuses,
                "{plan:?}"
            );
        }
    }
}
