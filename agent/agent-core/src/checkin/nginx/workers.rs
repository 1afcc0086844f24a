//! Decides whether nginx lacks workers, and whether a reload can bring them back (SVC-19).
//!
//! With `reuseport`, the master opens one socket per UDP port for each worker, also for a worker
//! that it then fails to start. The kernel still gives that socket its share of the datagrams.
//! nginx starts missing workers only with a reload, which turns all running workers into old ones.
//! A reload without room for the new workers therefore makes the loss worse.

use std::fmt;

use serde::{Deserialize, Serialize};

/// `NGX_MAX_PROCESSES`, the number of children that a master can have.
const CHILDREN_MAX: u64 = 1_024;
/// The cache manager and the cache loader.
const CACHE_PROCESSES: u64 = 2;
/// The master keeps both ends of a socket pair for each child.
pub(super) const FILES_PER_CHILD: u64 = 2;
/// During a reload, the master also opens the configuration, and each log a second time.
const FILES_DURING_RELOAD: u64 = 16;

/// A measurement of the running nginx.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerCount {
    /// The master's process ID.
    pub master: u32,
    /// The number of workers for which the master has UDP sockets.
    pub expected: u64,
    pub running: u64,
    pub old: u64,
    /// The master's open files, and its limit.
    pub open_files: u64,
    pub file_limit: u64,
}

/// The latest reload that left workers missing. It reveals the limits that are not measured, such
/// as `TasksMax=` or memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompleteReload {
    master: u32,
    file_limit: u64,
    /// The number of workers, old and new, beyond which the master could start no more.
    workers_max: u64,
}

/// nginx runs fewer workers than it has sockets for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingWorkers {
    count: WorkerCount,
    pub(crate) can_reload: bool,
}

impl WorkerCount {
    pub fn is_complete(self) -> bool {
        self.running >= self.expected
    }

    /// The record of a reload that began with `workers_before` old and running workers, and ended
    /// with this count.
    pub fn after_reload(self, workers_before: u64) -> IncompleteReload {
        IncompleteReload {
            master: self.master,
            file_limit: self.file_limit,
            workers_max: workers_before + self.running,
        }
    }

    pub fn missing(self, last_reload: Option<IncompleteReload>) -> Option<MissingWorkers> {
        let workers_during_reload = self.old + self.running + self.expected;
        let new_files = FILES_PER_CHILD * (self.expected + CACHE_PROCESSES) + FILES_DURING_RELOAD;
        let has_room = self.open_files + new_files <= self.file_limit
            && workers_during_reload + 2 * CACHE_PROCESSES <= CHILDREN_MAX;
        let would_fail_again = last_reload.is_some_and(|last| {
            last.master == self.master
                && self.file_limit <= last.file_limit
                && workers_during_reload > last.workers_max
        });
        (!self.is_complete()).then_some(MissingWorkers {
            count: self,
            can_reload: has_room && !would_fail_again,
        })
    }
}

impl MissingWorkers {
    /// The note for a reload that has brought them back.
    pub(crate) fn repair_warning(self) -> String {
        let WorkerCount {
            running, expected, ..
        } = self.count;
        format!(
            "only {running} of {expected} workers were running; after a reload, all of them run"
        )
    }
}

impl fmt::Display for MissingWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WorkerCount {
            running,
            expected,
            old,
            file_limit,
            ..
        } = self.count;
        write!(
            f,
            "only {running} of {expected} workers run, so UDP datagrams for the others are lost; \
             the master has {old} old workers and may open {file_limit} files; \
             remove the cause in /var/log/nginx/error.log and run `opensource-agent retry`, \
             or end all connections with `systemctl restart nginx`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: WorkerCount = WorkerCount {
        master: 7,
        expected: 32,
        running: 2,
        old: 248,
        open_files: 1_024,
        file_limit: 524_288,
    };

    fn can_reload(count: WorkerCount, last_reload: Option<IncompleteReload>) -> bool {
        count.missing(last_reload).unwrap().can_reload
    }

    // rule SVC-19
    #[test]
    fn svc_19_reload_needs_missing_workers_and_room_for_all() {
        for (running, expected) in [(32, 32), (64, 32), (0, 0)] {
            let count = WorkerCount {
                running,
                expected,
                ..SHORT
            };
            assert_eq!(count.missing(None), None);
        }
        assert!(can_reload(SHORT, None));
        let without_files = WorkerCount {
            file_limit: 1_024,
            ..SHORT
        };
        assert!(!can_reload(without_files, None));
        assert!(!can_reload(
            WorkerCount {
                old: 1_000,
                ..SHORT
            },
            None
        ));
    }

    // rule SVC-19
    #[test]
    fn svc_19_incomplete_reload_is_repeated_only_with_more_room() {
        let last = Some(SHORT.after_reload(248));
        for (old, expected) in [(248, false), (217, false), (216, true)] {
            assert_eq!(can_reload(WorkerCount { old, ..SHORT }, last), expected);
        }
        let higher_limit = WorkerCount {
            file_limit: 1 << 20,
            ..SHORT
        };
        assert!(can_reload(higher_limit, last));
        assert!(can_reload(WorkerCount { master: 8, ..SHORT }, last));
    }
}
