//! How long an agent's threads have run or waited for a processor, and its sockets. Only Linux
//! shows those; elsewhere they are zero.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use procfs_core::FromRead as _;
use procfs_core::process::Schedstat;

/// The times of each thread, by its directory in procfs.
#[derive(Default)]
pub struct Activity(BTreeMap<PathBuf, ThreadTimes>);

/// How long a thread has run, and how long it has waited for a processor.
#[derive(Clone, Copy, Default)]
struct ThreadTimes {
    running_ns: u64,
    waiting_ns: u64,
}

impl Activity {
    /// Reads a process and its descendants. Any of them may end meanwhile.
    pub(super) fn of(process: u32) -> Self {
        let mut threads = BTreeMap::new();
        let mut pending = vec![process];
        while let Some(process) = pending.pop() {
            for thread in fs::read_dir(format!("/proc/{process}/task"))
                .into_iter()
                .flatten()
                .flatten()
            {
                if let Ok(stat) = Schedstat::from_file(thread.path().join("schedstat")) {
                    let times = ThreadTimes {
                        running_ns: stat.sum_exec_runtime,
                        waiting_ns: stat.run_delay,
                    };
                    threads.insert(thread.path(), times);
                }
                let children =
                    fs::read_to_string(thread.path().join("children")).unwrap_or_default();
                pending.extend(children.split_whitespace().flat_map(str::parse::<u32>));
            }
        }
        Self(threads)
    }

    /// The sockets that these threads' processes have open now.
    pub fn open_sockets(&self) -> u64 {
        let processes: BTreeSet<_> = self
            .0
            .keys()
            .filter_map(|it| it.ancestors().nth(2))
            .collect();
        let directories = processes.iter().flat_map(|it| fs::read_dir(it.join("fd")));
        let files = directories
            .flatten()
            .flatten()
            .flat_map(|it| fs::read_link(it.path()));
        let sockets = files.filter(|it| it.to_string_lossy().starts_with("socket:"));
        sockets.collect::<BTreeSet<_>>().len() as u64
    }

    /// The longest time that one thread, which existed `earlier` too, has waited for a processor
    /// since then.
    pub fn longest_wait(&self, earlier: &Self) -> Duration {
        let waits = self.0.iter().filter_map(|(thread, times)| {
            let before = earlier.0.get(thread)?;
            Some(times.waiting_ns.saturating_sub(before.waiting_ns))
        });
        Duration::from_nanos(waits.max().unwrap_or(0))
    }

    /// The longest time that one thread has waited for a processor since it started.
    pub fn longest_total_wait(&self) -> Duration {
        let waits = self.0.values().map(|times| times.waiting_ns);
        Duration::from_nanos(waits.max().unwrap_or(0))
    }

    /// Running counts only up to `running_max`, since an agent may always have a busy thread.
    /// Waiting always counts, because the machine causes it.
    pub fn since(&self, earlier: &Self, running_max: Duration) -> Duration {
        let mut added = ThreadTimes::default();
        for (thread, times) in &self.0 {
            let before = earlier.0.get(thread).copied().unwrap_or_default();
            added.running_ns += times.running_ns.saturating_sub(before.running_ns);
            added.waiting_ns += times.waiting_ns.saturating_sub(before.waiting_ns);
        }
        Duration::from_nanos(added.running_ns).min(running_max)
            + Duration::from_nanos(added.waiting_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(running_ns: u64, waiting_ns: u64) -> ThreadTimes {
        ThreadTimes {
            running_ns,
            waiting_ns,
        }
    }

    fn activity<const N: usize>(threads: [(&str, ThreadTimes); N]) -> Activity {
        Activity(threads.map(|(name, times)| (name.into(), times)).into())
    }

    #[test]
    fn ended_threads_do_not_hide_the_work_of_others() {
        let earlier = activity([("kept", times(10, 0)), ("ended", times(900, 900))]);
        let later = activity([("kept", times(15, 0)), ("new", times(1, 1))]);
        assert_eq!(later.since(&earlier, Duration::MAX).as_nanos(), 7);
    }

    #[test]
    fn a_new_process_has_only_a_total_wait() {
        let earlier = activity([("ended", times(10, 900))]);
        let later = activity([("shell", times(1, 2)), ("agent", times(30, 70))]);
        assert_eq!(later.longest_wait(&earlier).as_nanos(), 0);
        assert_eq!(later.longest_total_wait().as_nanos(), 70);
    }

    #[test]
    fn only_running_is_limited() {
        let later = activity([("busy", times(50, 700))]);
        let limit = Duration::from_nanos(3);
        assert_eq!(later.since(&Activity::default(), limit).as_nanos(), 703);
    }
}
