//! Decides which services to report to the Manager as used (CHK-12).
//!
//! nginx appends a service's ID to [`LOG`] for each proxied request and each finished session. The
//! agent empties that log in every run and sends the reports itself, so nginx needs neither the API
//! key nor a script, and never waits for the Manager.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protocol::checkin::Seconds;
use protocol::checkin::snapshot::RawSnapshot;
use serde::{Deserialize, Serialize};

use super::nginx::entries::Entries;

/// It is next to nginx's other logs, so that logrotate limits it if the agent no longer runs.
pub const LOG: &str = "/var/log/nginx/last-use.log";

/// The minimum time between two reports of a service, and the pause after a failed report.
const INTERVAL_SECONDS: u64 = 10 * 60;

/// The services of a snapshot that have an ID. Older Managers send none.
#[derive(Debug, Default)]
pub struct TrackedServices {
    ids: BTreeSet<u64>,
    streams: Vec<TrackedStream>,
}

/// A TCP or UDP service. nginx logs a session only at its end, so the host also looks for open
/// ones.
#[derive(Debug)]
#[non_exhaustive]
pub struct TrackedStream {
    pub id: u64,
    pub port: u16,
    pub is_udp: bool,
    pub backend: SocketAddr,
}

impl TrackedServices {
    pub fn of(snapshot: &RawSnapshot) -> Self {
        let entries = Entries::read(snapshot).unwrap_or_default();
        let streams = entries.streams.iter().filter_map(|stream| {
            Some(TrackedStream {
                id: stream.id?,
                port: stream.port,
                is_udp: stream.is_udp,
                backend: stream.backend,
            })
        });
        let streams: Vec<_> = streams.collect();
        let hosts = entries.hosts.iter().filter_map(|host| host.id);
        Self {
            ids: hosts.chain(streams.iter().map(|it| it.id)).collect(),
            streams,
        }
    }

    pub fn contains(&self, id: u64) -> bool {
        self.ids.contains(&id)
    }

    pub fn streams(&self) -> &[TrackedStream] {
        &self.streams
    }
}

/// The persisted schedule of reports. It has at most one entry per service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportSchedule {
    /// The services that were reported within the interval.
    reported: BTreeMap<u64, Seconds>,
    /// Used services that are not reported yet, oldest first.
    pending: VecDeque<u64>,
    /// The time of a failed report within the interval. The Manager locks out an address after ten
    /// rejections, which would also block check-ins.
    failed_at: Option<Seconds>,
}

impl ReportSchedule {
    /// Queues the used services, except those that were reported within the interval.
    pub fn add(&mut self, used: &BTreeSet<u64>, tracked: &TrackedServices, now: Seconds) {
        // After the clock was set back, the interval starts again.
        let is_recent = |at: &mut Seconds| {
            *at = now.min(*at);
            now.0 - at.0 <= INTERVAL_SECONDS
        };
        self.reported.retain(|_, at| is_recent(at));
        self.failed_at.take_if(|at| !is_recent(at));
        let queued: BTreeSet<u64> = self.pending.iter().copied().collect();
        self.pending.extend(used.difference(&queued));
        self.pending
            .retain(|id| tracked.contains(*id) && !self.reported.contains_key(id));
    }

    /// The service to report next.
    pub fn next(&self) -> Option<u64> {
        self.pending
            .front()
            .copied()
            .filter(|_| self.failed_at.is_none())
    }

    /// Whether services wait for their report, also during the pause after a failure.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Records the attempt to report the service from [`Self::next`].
    pub fn record_attempt(&mut self, succeeded: bool, now: Seconds) {
        let Some(id) = self.pending.pop_front() else {
            return;
        };
        if succeeded {
            self.reported.insert(id, now);
        } else {
            self.pending.push_back(id);
            self.failed_at = Some(now);
        }
    }

    /// The schedule to persist before sending, so that an interrupted run cannot repeat a report.
    #[must_use]
    pub fn as_if_reported(&self, now: Seconds) -> Self {
        let mut schedule = self.clone();
        while schedule.next().is_some() {
            schedule.record_attempt(true, now);
        }
        schedule
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a run and returns the reports that it attempts.
    fn run(schedule: &mut ReportSchedule, used: &[u64], now: u64, succeeds: bool) -> Vec<u64> {
        let tracked = TrackedServices {
            ids: [1, 2].into(),
            streams: Vec::new(),
        };
        schedule.add(&used.iter().copied().collect(), &tracked, Seconds(now));
        let attempts = std::iter::from_fn(|| {
            let id = schedule.next()?;
            schedule.record_attempt(succeeds, Seconds(now));
            Some(id)
        });
        attempts.collect()
    }

    // rule CHK-12
    #[test]
    fn chk_12_service_is_reported_at_most_once_in_ten_minutes() {
        let schedule = &mut ReportSchedule::default();
        assert_eq!(run(schedule, &[1, 99], 1_000, true), [1]);
        assert_eq!(run(schedule, &[1, 2], 1_600, true), [2]);
        assert_eq!(run(schedule, &[1, 2], 1_601, true), [1]);
        // The clock is set back.
        assert!(run(schedule, &[1], 100, true).is_empty());
        assert_eq!(run(schedule, &[1], 701, true), [1]);
        assert!(run(schedule, &[], 9_000, true).is_empty());
        assert_eq!(*schedule, ReportSchedule::default());
    }

    // rule CHK-12
    #[test]
    fn chk_12_failure_pauses_reports_and_loses_none() {
        let schedule = &mut ReportSchedule::default();
        assert_eq!(run(schedule, &[1, 2], 0, false), [1]);
        assert!(run(schedule, &[1], 600, true).is_empty());
        assert_eq!(run(schedule, &[], 601, true), [2, 1]);
    }
}
