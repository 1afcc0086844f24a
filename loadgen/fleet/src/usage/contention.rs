//! Reads the kernel's counters of what competes with the generator for CPU time.

use std::fs;

use super::cgroup::{directories, field};

/// Counters since the boot, for the cores on which this process may run. Without procfs, all are
/// zero.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Contention {
    pub(crate) cores: u32,
    /// The CPU time of all programs. Interrupts do not count, because most of them handle the
    /// generator's own traffic.
    pub(crate) programs_us: u64,
    pub(crate) stolen_us: u64,
    pub(crate) throttling: Option<Throttling>,
}

/// The CPU limit of a cgroup, and its counters so far.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Throttling {
    pub(crate) cores: f64,
    pub(crate) periods: u64,
    pub(crate) throttled: u64,
}

impl Contention {
    pub(crate) fn read() -> Self {
        let allowed = super::own_status().and_then(|status| status.cpus_allowed_list);
        Self::from_files(&allowed.unwrap_or_default(), |path| {
            fs::read_to_string(path).ok()
        })
    }

    /// `allowed` has the first and the last core of each range.
    fn from_files(allowed: &[(u32, u32)], read: impl Fn(&str) -> Option<String>) -> Self {
        let tick_us = 1_000_000 / rustix::param::clock_ticks_per_second().max(1);
        let mut sum = Self {
            throttling: Throttling::tightest(&read),
            ..Self::default()
        };
        // `procfs` drops the cores' numbers, which have gaps if a core is offline.
        for line in read("/proc/stat").unwrap_or_default().lines() {
            if let Some(line) = line.strip_prefix("cpu").filter(|it| !it.starts_with(' '))
                && let [core, user, nice, system, _, _, _, _, steal, ..] = numbers(line, ' ')[..]
                && allowed
                    .iter()
                    .any(|&(first, last)| (first.into()..=last.into()).contains(&core))
            {
                sum.cores += 1;
                sum.programs_us += (user + nice + system) * tick_us;
                sum.stolen_us += steal * tick_us;
            }
        }
        sum
    }
}

impl Throttling {
    /// The lowest limit of this process's cgroup and its ancestors.
    fn tightest(read: &impl Fn(&str) -> Option<String>) -> Option<Self> {
        let limits = directories("cpu", read)
            .into_iter()
            .filter_map(|directory| {
                let read = |file| read(&format!("{directory}/{file}"));
                let limit = read("cpu.max").or_else(|| {
                    Some(read("cpu.cfs_quota_us")? + " " + &read("cpu.cfs_period_us")?)
                })?;
                // Without a limit, the quota is `max` in cgroup v2 and -1 in v1.
                let [quota, period] = numbers(&limit, ' ')[..] else {
                    return None;
                };
                let stat = read("cpu.stat")?;
                Some(Self {
                    cores: quota as f64 / period as f64,
                    periods: field(&stat, "nr_periods ")?.parse().ok()?,
                    throttled: field(&stat, "nr_throttled ")?.parse().ok()?,
                })
            });
        limits.min_by(|one, other| one.cores.total_cmp(&other.cores))
    }
}

fn numbers(text: &str, separator: char) -> Vec<u64> {
    text.split(separator)
        .map_while(|it| it.trim().parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(files: &[(&str, &str)]) -> Contention {
        Contention::from_files(&[(0, 0), (2, 3)], |path| {
            Some(files.iter().find(|it| it.0 == path)?.1.to_owned())
        })
    }

    #[test]
    fn counts_only_the_allowed_cores() {
        let stat: String = [" ", "0", "1", "2", "3", "4"]
            .map(|it| format!("cpu{it} 70 10 20 900 5 6 7 50 0 0\n"))
            .into_iter()
            .collect();
        let sum = with(&[("/proc/stat", &stat)]);
        assert_eq!(
            (sum.cores, sum.programs_us, sum.stolen_us),
            (3, 3_000_000, 1_500_000)
        );
        assert_eq!(with(&[]), Contention::default());
    }

    #[test]
    fn finds_the_limit_of_a_slice_and_of_a_container() {
        let stat = "usage_usec 9\nnr_periods 100\nnr_throttled 90\n";
        let expected = Some(Throttling {
            cores: 0.5,
            periods: 100,
            throttled: 90,
        });
        let slice = with(&[
            ("/proc/self/cgroup", "0::/a.slice/b.scope\n"),
            ("/sys/fs/cgroup/a.slice/b.scope/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/a.slice/cpu.max", "50000 100000\n"),
            ("/sys/fs/cgroup/a.slice/cpu.stat", stat),
            ("/sys/fs/cgroup/cpu.max", "400000 100000\n"),
            ("/sys/fs/cgroup/cpu.stat", stat),
        ]);
        assert_eq!(slice.throttling, expected);
        for (quota, expected) in [("50000\n", expected), ("-1\n", None)] {
            let container = with(&[
                (
                    "/proc/self/cgroup",
                    "3:cpuset:/\n2:cpu,cpuacct:/docker/1f\n0::/\n",
                ),
                ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", quota),
                ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
                ("/sys/fs/cgroup/cpu/cpu.stat", stat),
            ]);
            assert_eq!(container.throttling, expected);
        }
    }
}
