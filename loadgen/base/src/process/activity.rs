//! How long an agent's threads have run or waited for a processor, and its sockets. Only Linux shows those; elsewhere they are zero.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// The nanoseconds that each thread has run, and that it has waited.
#[derive(Default)]
pub struct Activity(BTreeMap<PathBuf, [u64; 2]>);

impl Activity {
    /// Reads a process and its descendants. Any of them may end meanwhile.
    pub(super) fn of(process: u32) -> Self {
        let mut threads = BTreeMap::new();
        let mut pending = vec![u64::from(process)];
        while let Some(process) = pending.pop() {
            for thread in fs::read_dir(format!("/proc/{process}/task"))
                .into_iter()
                .flatten()
                .flatten()
            {
                let numbers = |name| {
                    let text = fs::read_to_string(thread.path().join(name)).unwrap_or_default();
                    text.split_whitespace()
                        .flat_map(str::parse::<u64>)
                        .collect::<Vec<_>>()
                };
                if let Some(times) = numbers("schedstat").first_chunk() {
                    threads.insert(thread.path(), *times);
                }
                pending.extend(numbers("children"));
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
        sockets.into_iter().collect::<BTreeSet<_>>().len() as u64
    }

    /// The longest time that one thread, which existed `earlier` too, has waited for a processor since then.
    pub fn longest_wait(&self, earlier: &Self) -> Duration {
        let waits = self.0.iter().filter_map(|(thread, [_, waited])| {
            Some(waited.saturating_sub(earlier.0.get(thread)?[1]))
        });
        Duration::from_nanos(waits.max().unwrap_or(0))
    }

    /// The longest time that one thread has waited for a processor since it started.
    pub fn longest_total_wait(&self) -> Duration {
        let waits = self.0.values().map(|[_, waited]| *waited);
        Duration::from_nanos(waits.max().unwrap_or(0))
    }

    /// Running counts only up to `running_max`, since an agent may always have a busy thread. Waiting is the machine's doing.
    pub fn since(&self, earlier: &Self, running_max: Duration) -> Duration {
        let [running, waiting] = [0, 1].map(|kind| {
            let added = self.0.iter().map(|(thread, times)| {
                times[kind].saturating_sub(earlier.0.get(thread).map_or(0, |it| it[kind]))
            });
            Duration::from_nanos(added.sum())
        });
        running.min(running_max) + waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn activity<const N: usize>(threads: [(&str, [u64; 2]); N]) -> Activity {
        Activity(threads.map(|(name, times)| (name.into(), times)).into())
    }

    #[test]
    fn ended_threads_do_not_hide_the_work_of_others() {
        let earlier = activity([("kept", [10, 0]), ("ended", [900, 900])]);
        let later = activity([("kept", [15, 0]), ("new", [1, 1])]);
        assert_eq!(later.since(&earlier, Duration::MAX).as_nanos(), 7);
    }

    #[test]
    fn a_new_process_has_only_a_total_wait() {
        let earlier = activity([("ended", [10, 900])]);
        let later = activity([("shell", [1, 2]), ("agent", [30, 70])]);
        assert_eq!(later.longest_wait(&earlier).as_nanos(), 0);
        assert_eq!(later.longest_total_wait().as_nanos(), 70);
    }

    #[test]
    fn only_running_is_limited() {
        let later = activity([("busy", [50, 700])]);
        let limit = Duration::from_nanos(3);
        assert_eq!(later.since(&Activity::default(), limit).as_nanos(), 703);
    }
}
