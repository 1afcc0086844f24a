//! Where a machine's CPU time went while the generator was late, and which use caused the lateness.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The CPU use of one machine in the seconds in which requests started late, or in the whole run if
/// there were none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CpuPressure {
    /// The index of the machine's shard, in a distributed run.
    pub shard: Option<u64>,
    /// The length of those seconds, in microseconds.
    pub late_us: u64,
    /// The likely cause of any lateness.
    pub cause: LatenessCause,
    pub usage: CpuUsage,
}

/// Average use of the cores on which the generator may run, in hundredths of a core.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CpuUsage {
    /// All of those cores.
    pub available: u32,
    /// The generator's processes, with an embedded portal.
    pub generator: u32,
    pub other_programs: u32,
    /// Steal time.
    pub hypervisor: u32,
    /// The cgroup's limit, if it has one.
    pub limit: Option<u32>,
    /// The percentage of the scheduler's periods in which that limit throttled the cgroup.
    pub throttled_percent: u32,
}

/// Why the generator lacked CPU time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LatenessCause {
    Generator,
    OtherPrograms,
    CgroupLimit,
    Hypervisor,
    #[serde(other)]
    Unknown,
}

/// A smaller share of the busy time does not explain an overload.
const SIGNIFICANT_SHARE: f64 = 0.15;
/// Below this load, other programs leave the generator enough idle time.
const CONTENDED_LOAD: f64 = 0.7;
/// From this use on, in hundredths of a core, the generator counts as saturated. It is below a
/// whole core, because a burst saturates a thread for only a part of each second.
const SATURATED_THREAD: u32 = 40;

impl CpuUsage {
    fn cause(self) -> LatenessCause {
        let own = f64::from(self.generator);
        let others = f64::from(self.other_programs);
        let stolen = f64::from(self.hypervisor);
        let busy = own + others + stolen;
        let is_contended = busy >= CONTENDED_LOAD * f64::from(self.available);
        // On an idle machine, a few clock ticks would be a large share.
        let significant = SIGNIFICANT_SHARE * busy.max(f64::from(SATURATED_THREAD));
        if self.throttled_percent > 0 {
            LatenessCause::CgroupLimit
        } else if is_contended && others >= significant.max(stolen) {
            LatenessCause::OtherPrograms
        } else if stolen >= significant {
            LatenessCause::Hypervisor
        } else if self.generator >= SATURATED_THREAD {
            LatenessCause::Generator
        } else {
            LatenessCause::Unknown
        }
    }

    fn available_cores(self) -> String {
        match self.available {
            100 => "1 core".to_owned(),
            available => format!("{} cores", cores(available)),
        }
    }

    /// Describes the effect of the cgroup's limit, if that throttled often enough to affect a 99th
    /// percentile.
    pub fn throttling(self) -> Option<String> {
        let limit = self.limit.filter(|_| self.throttled_percent > 0)?;
        Some(format!(
            "its CPU limit of {} throttled it in {} % of the scheduler's periods",
            cores(limit),
            self.throttled_percent
        ))
    }
}

fn cores(hundredths: u32) -> f64 {
    f64::from(hundredths) / 100.0
}

impl CpuPressure {
    pub fn new(shard: Option<u64>, late_us: u64, usage: CpuUsage) -> Self {
        Self {
            shard,
            late_us,
            cause: usage.cause(),
            usage,
        }
    }

    /// The cause in a few words.
    pub fn brief_cause(&self) -> String {
        let usage = self.usage;
        let (subject, used) = match self.cause {
            LatenessCause::CgroupLimit => ("its CPU limit allows", usage.limit.unwrap_or_default()),
            LatenessCause::OtherPrograms => ("other programs use", usage.other_programs),
            LatenessCause::Hypervisor => ("the hypervisor takes", usage.hypervisor),
            LatenessCause::Generator => ("the generator uses", usage.generator),
            LatenessCause::Unknown => return "the generator was suspended or blocked".to_owned(),
        };
        format!(
            "{subject} {} of {}",
            cores(used.min(usage.available)),
            usage.available_cores()
        )
    }

    /// The machine that was late for the longest time.
    pub fn worst(machines: &[Self]) -> Option<&Self> {
        machines.iter().max_by_key(|it| it.late_us)
    }
}

/// The cause and its remedy.
impl fmt::Display for CpuPressure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usage = self.usage;
        let own = cores(usage.generator);
        let others = cores(usage.other_programs);
        let stolen = cores(usage.hypervisor);
        let all = usage.available_cores();
        if let Some(shard) = self.shard {
            write!(f, "shard {shard}: ")?;
        }
        match self.cause {
            LatenessCause::CgroupLimit => write!(
                f,
                "{}; raise the limit",
                usage.throttling().unwrap_or_default()
            ),
            LatenessCause::OtherPrograms => write!(
                f,
                "other programs used {others} of {all}, and the generator {own}; stop them, or move them to another machine"
            ),
            LatenessCause::Hypervisor => write!(
                f,
                "the hypervisor took {stolen} of {all}, and the generator used {own}; repeat the run, or use dedicated cores"
            ),
            LatenessCause::Generator => write!(
                f,
                "the generator itself used {own} of {all}; try fewer `--agents`, or more cores and `--shards`"
            ),
            LatenessCause::Unknown => write!(
                f,
                "the generator used only {own} of {all}; check whether it was suspended, or waited for memory or a disk"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_use_that_explains_the_lateness() {
        let two_cores = CpuUsage {
            available: 200,
            limit: Some(50),
            ..CpuUsage::default()
        };
        let cases = [
            (
                CpuUsage {
                    available: 100,
                    generator: 97,
                    other_programs: 2,
                    hypervisor: 1,
                    ..two_cores
                },
                "the generator itself used 0.97 of 1 core;",
            ),
            (
                CpuUsage {
                    generator: 175,
                    other_programs: 20,
                    ..two_cores
                },
                "the generator itself",
            ),
            (
                CpuUsage {
                    available: 6400,
                    generator: 100,
                    other_programs: 2000,
                    hypervisor: 20,
                    ..two_cores
                },
                "the generator itself",
            ),
            (
                CpuUsage {
                    generator: 60,
                    other_programs: 135,
                    hypervisor: 5,
                    ..two_cores
                },
                "other programs used 1.35 of 2 cores",
            ),
            (
                CpuUsage {
                    generator: 140,
                    other_programs: 4,
                    hypervisor: 50,
                    ..two_cores
                },
                "the hypervisor took 0.5 of 2 cores",
            ),
            (
                CpuUsage {
                    generator: 100,
                    other_programs: 40,
                    hypervisor: 60,
                    ..two_cores
                },
                "the hypervisor",
            ),
            (
                CpuUsage {
                    available: 1600,
                    generator: 70,
                    hypervisor: 30,
                    ..two_cores
                },
                "the hypervisor",
            ),
            (
                CpuUsage {
                    generator: 50,
                    other_programs: 150,
                    throttled_percent: 25,
                    ..two_cores
                },
                "its CPU limit of 0.5 throttled it in 25 %",
            ),
            (
                CpuUsage {
                    generator: 3,
                    other_programs: 1,
                    hypervisor: 2,
                    ..two_cores
                },
                "the generator used only 0.03",
            ),
        ];
        for (usage, start) in cases {
            let text = CpuPressure::new(None, 1, usage).to_string();
            assert!(text.starts_with(start), "{usage:?}: {text}");
        }
    }
}
