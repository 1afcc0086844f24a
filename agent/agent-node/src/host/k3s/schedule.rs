//! Tracks which snapshot schedule k3s should be running, and since when. That is the portal's, even
//! if another setting defeats it, so that missing snapshots are noticed whatever their cause.
//!
//! k3s reads its settings only when it starts, so its files can be ahead of it for days. The record
//! is on disk, because a reboot that loads the same schedule must not hide missing snapshots.

use std::fs;
use std::sync::{Mutex, MutexGuard};

use agent_core::pbx::k3s::SNAPSHOTS_DROP_IN;
use agent_core::pbx::snapshot_deadline;
use agent_drive::files::Root;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use super::files::{K3sFiles, Source, UNIT};
use super::service::Service;
use crate::host::support::lock;
use crate::host::task::{TaskError, file_error, write_private};

const RECORD: &str = "/var/lib/pbx-agent/snapshot-schedule.json";
pub(super) const SCHEDULE: &str = "etcd-snapshot-schedule-cron";
pub(super) const DISABLED: &str = "etcd-disable-snapshots";
const NODE_ZONE: &str = "/etc/localtime";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::host) struct RunningSchedule {
    /// `None` if neither the portal nor k3s's own settings ask for snapshots.
    pub(in crate::host) cron: Option<String>,
    /// The latest invocation of k3s that has loaded it.
    invocation: String,
    /// The earliest known time at which k3s's files had it.
    written_at: Timestamp,
    /// The start of k3s at which it replaced another schedule. `None` for the first one recorded.
    loaded_at: Option<Timestamp>,
}

impl RunningSchedule {
    /// Returns the record after k3s, which started at `started_at`, was found with `configured` in
    /// its files.
    fn updated(previous: Option<Self>, configured: Self, started_at: Timestamp) -> Option<Self> {
        if configured.written_at > started_at {
            return previous;
        }
        Some(match previous {
            None => configured,
            Some(previous) if previous.cron == configured.cron => Self {
                written_at: previous.written_at.min(configured.written_at),
                loaded_at: previous.loaded_at,
                ..configured
            },
            // A drop-in was deleted, which uncovered an older file.
            Some(previous) if previous.invocation == configured.invocation => previous,
            Some(_) => Self {
                loaded_at: Some(started_at),
                ..configured
            },
        })
    }

    /// The time from which a missing snapshot counts.
    pub(in crate::host) fn counts_from(&self, newest_snapshot: Option<Timestamp>) -> Timestamp {
        let began_at = self.loaded_at.unwrap_or(self.written_at);
        newest_snapshot.map_or(began_at, |taken_at| taken_at.max(began_at))
    }

    /// The time by which k3s must have begun a snapshot after `since`.
    pub(in crate::host) fn deadline(&self, k3s: &K3sFiles, since: Timestamp) -> Option<Timestamp> {
        // Like k3s, this takes a missing or invalid zone for UTC.
        let zone = match k3s
            .unit()
            .variable("TZ")
            .map(|it| it.trim_start_matches(':'))
        {
            Some(name) if !name.starts_with('/') => TimeZone::get(name),
            path => {
                let data = fs::read(k3s.root().path(path.unwrap_or(NODE_ZONE)));
                TimeZone::tzif("Local", &data.unwrap_or_default())
            }
        };
        let zone = zone.unwrap_or(TimeZone::UTC);
        snapshot_deadline(self.cron.as_deref()?, since, &zone)
    }
}

/// Also keeps the record in memory, so that it stays current on a full disk.
#[derive(Default)]
pub(in crate::host) struct ScheduleTracker(Mutex<Option<RunningSchedule>>);

impl ScheduleTracker {
    /// `None` until k3s was seen running with the schedule in its files.
    pub(in crate::host) fn running(&self, root: &Root) -> Option<RunningSchedule> {
        self.load(root).clone()
    }

    /// Call it in each cycle in which k3s runs, before the agent changes its files.
    pub(in crate::host) async fn observe(
        &self,
        root: &Root,
        service: &Service<'_>,
        invocation: &str,
    ) -> Result<(), TaskError> {
        let started_at = Timestamp::try_from(service.units.started_at(UNIT).await?)?;
        let settings = service.k3s.drop_in(SNAPSHOTS_DROP_IN);
        let settings = settings.unwrap_or_else(|| service.k3s.effective());
        let mut written_at = None;
        for key in [SCHEDULE, DISABLED] {
            if let Some(Source::File(file)) = settings.source(key) {
                let modified = fs::metadata(file).and_then(|metadata| metadata.modified());
                let modified = modified.map_err(|error| file_error(file, &error))?;
                written_at = written_at.max(Some(Timestamp::try_from(modified)?));
            }
        }
        let configured = RunningSchedule {
            cron: settings
                .text(SCHEDULE)
                .filter(|_| !settings.is_on(DISABLED)),
            invocation: invocation.to_owned(),
            written_at: written_at.unwrap_or(started_at),
            loaded_at: None,
        };

        let mut record = self.load(root);
        let updated = RunningSchedule::updated(record.clone(), configured, started_at);
        if updated == *record {
            return Ok(());
        }
        *record = updated;
        write_private(&root.path(RECORD), &serde_json::to_vec(&*record)?)
    }

    /// A damaged file counts as none, and is written again.
    fn load(&self, root: &Root) -> MutexGuard<'_, Option<RunningSchedule>> {
        let mut record = lock(&self.0);
        if record.is_none() {
            let text = fs::read(root.path(RECORD)).unwrap_or_default();
            *record = serde_json::from_slice(&text).ok();
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::systemd::Launch;

    /// The schedule in the files, the second at which it was written, and the second at which k3s
    /// started.
    type Sighting = (Option<&'static str>, i64, i64);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn record_after(sightings: &[Sighting]) -> Option<RunningSchedule> {
        let mut record = None;
        for &(cron, written_at, started_at) in sightings {
            let configured = RunningSchedule {
                cron: cron.map(str::to_owned),
                invocation: started_at.to_string(),
                written_at: at(written_at),
                loaded_at: None,
            };
            record = RunningSchedule::updated(record, configured, at(started_at));
        }
        record
    }

    #[test]
    fn schedule_counts_from_the_start_that_loaded_it() {
        const OLD: Option<&str> = Some("@daily");
        const NEW: Option<&str> = Some("@hourly");
        let rows: [(&str, &[Sighting], Option<&str>, i64); 8] = [
            ("no change", &[], OLD, 10),
            ("a change waits", &[(NEW, 30, 20)], OLD, 10),
            ("it is loaded", &[(NEW, 30, 20), (NEW, 30, 40)], NEW, 40),
            ("another restart", &[(NEW, 30, 40), (NEW, 30, 50)], NEW, 40),
            ("a new retention", &[(OLD, 30, 20), (OLD, 30, 40)], OLD, 10),
            ("a deleted drop-in", &[(NEW, 5, 20)], OLD, 10),
            ("disabled", &[(None, 30, 40)], None, 40),
            ("enabled again", &[(None, 30, 40), (OLD, 10, 50)], OLD, 50),
        ];
        for (case, later, cron, since) in rows {
            let record = record_after(&[&[(OLD, 10, 20)], later].concat()).unwrap();
            assert_eq!(record.cron.as_deref(), cron, "{case}");
            assert_eq!(record.counts_from(Some(at(1))), at(since), "{case}");
            assert_eq!(record.counts_from(Some(at(99))), at(99), "{case}");
        }
    }

    /// Central European Time as a TZif file that has a rule in place of transitions (RFC 8536).
    fn zone_file() -> Vec<u8> {
        let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        let offset = 3600_i32.to_be_bytes();
        let block = [&b"TZif2"[..], &[0; 15], &counts, &offset, b"\0\0CET\0"].concat();
        [&block[..], &block, b"\nCET-1CEST,M3.5.0,M10.5.0/3\n"].concat()
    }

    #[test]
    fn deadline_follows_the_time_zone_of_the_node() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let k3s = K3sFiles::of(&root);
        let record = record_after(&[(Some("30 2 * * *"), 10, 20)]).unwrap();
        let since: Timestamp = "2026-03-28T01:30:00Z".parse().unwrap();
        let hours = || {
            let deadline = record.deadline(&k3s, since).unwrap();
            deadline.duration_since(since).as_hours()
        };
        assert_eq!(hours(), 24);

        fs::create_dir(root.path("/etc")).unwrap();
        fs::write(root.path(NODE_ZONE), zone_file()).unwrap();
        assert_eq!(hours(), 47);

        for (variable, expected) in [("TZ=UTC", 24), ("TZ=:Europe/Berlin", 47)] {
            k3s.set_unit(&Launch {
                environment: vec![variable.to_owned()],
                ..Launch::default()
            });
            assert_eq!(hours(), expected, "{variable}");
        }
    }

    #[test]
    fn schedule_that_k3s_has_not_read_is_never_recorded() {
        assert_eq!(record_after(&[(Some("@hourly"), 30, 20)]), None);
    }
}
