//! How long an agent's threads have run or waited for a processor. Only Linux shows that; elsewhere it is zero.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// The nanoseconds of each thread.
#[derive(Default)]
pub(crate) struct Activity(BTreeMap<PathBuf, u64>);

impl Activity {
    /// Reads a process and its descendants. Any of them may end meanwhile.
    pub(super) fn of(process: u32) -> Self {
        let (mut threads, mut pending) = (BTreeMap::new(), vec![u64::from(process)]);
        while let Some(process) = pending.pop() {
            for thread in fs::read_dir(format!("/proc/{process}/task"))
                .into_iter()
                .flatten()
                .flatten()
            {
                let numbers = |name| {
                    let text = fs::read_to_string(thread.path().join(name)).unwrap_or_default();
                    Vec::from_iter(text.split_whitespace().flat_map(str::parse::<u64>))
                };
                threads.insert(thread.path(), numbers("schedstat").iter().take(2).sum());
                pending.extend(numbers("children"));
            }
        }
        Self(threads)
    }

    pub(crate) fn since(&self, earlier: &Self) -> Duration {
        let added = |(thread, time): (_, &u64)| {
            time.saturating_sub(*earlier.0.get::<PathBuf>(thread).unwrap_or(&0))
        };
        Duration::from_nanos(self.0.iter().map(added).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_threads_do_not_hide_the_work_of_others() {
        let activity = |threads: [(&str, u64); 2]| {
            Activity(threads.map(|(name, time)| (name.into(), time)).into())
        };
        let later = activity([("kept", 15), ("new", 2)]);
        assert_eq!(
            later
                .since(&activity([("kept", 10), ("ended", 900)]))
                .as_nanos(),
            7
        );
    }
}
