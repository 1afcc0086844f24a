//! Garbage collection of the mailboxes of deleted accounts after a retention period, by default a
//! month (MAIL-4).
//!
//! Time without an account is measured with the system's uptime, which cannot be set, and only
//! between the agent's scans. A wall-clock jump, downtime or a lost record can therefore never
//! shorten the retention period, only extend it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use crate::deprecated::in_checkin_mailboxes::*;

/// The interval at which an otherwise unchanged record is rewritten, in seconds.
const WRITE_INTERVAL_SECONDS: u64 = 60 * 60;

/// A reading of the system's uptime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uptime {
    /// The boot ID.
    pub boot: String,
    /// Seconds since the boot.
    pub seconds: u64,
}

/// The persisted record of mailboxes without an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unclaimed {
    /// When the record was written.
    pub at: Uptime,
    /// Seconds for which each mailbox has been observed without an account.
    pub seconds: BTreeMap<String, u64>,
}

/// The result of scanning the mailbox directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MailboxScan {
    /// The names of the mailboxes.
    pub names: Vec<String>,
    /// The last record; empty if it is missing or unreadable.
    pub unclaimed: Unclaimed,
    pub now: Uptime,
}

/// The changes that a garbage collection makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionPlan {
    /// Mailboxes to remove.
    pub remove: Vec<String>,
    /// The record to write.
    pub unclaimed: Unclaimed,
}

/// Plans a garbage collection; `None` if there is nothing to remove or write. Names that begin with
/// a dot are not mailboxes.
pub fn collect(scan: MailboxScan, accounts: &[String], retention: u64) -> Option<CollectionPlan> {
    let MailboxScan {
        names,
        unclaimed: previous,
        now,
    } = scan;
    let elapsed = if now.boot == previous.at.boot {
        now.seconds.saturating_sub(previous.at.seconds)
    } else {
        0
    };
    let accounts: BTreeSet<&String> = accounts.iter().collect();
    let is_unclaimed = |name: &String| !name.starts_with('.') && !accounts.contains(name);
    let counted = names.into_iter().filter(is_unclaimed).map(|name| {
        let seconds = previous
            .seconds
            .get(&name)
            .map_or(0, |earlier| earlier + elapsed);
        (name, seconds)
    });
    let (expired, waiting): (BTreeMap<_, _>, BTreeMap<_, _>) =
        counted.partition(|(_, seconds)| *seconds >= retention);
    let is_unchanged = expired.is_empty() && waiting.keys().eq(previous.seconds.keys());
    let is_recent = now.boot == previous.at.boot && elapsed < WRITE_INTERVAL_SECONDS;
    if is_unchanged && (waiting.is_empty() || is_recent) {
        return None;
    }
    Some(CollectionPlan {
        remove: expired.into_keys().collect(),
        unclaimed: Unclaimed {
            at: now,
            seconds: waiting,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 60 * 60;

    fn at(boot: &str, seconds: u64) -> Uptime {
        Uptime {
            boot: boot.to_owned(),
            seconds,
        }
    }

    /// Scans every half hour and returns the day on which the mailbox of a deleted account is
    /// removed.
    fn removal_day(uptime_at: impl Fn(u64) -> Uptime, record_lost_on: Option<u64>) -> u64 {
        let accounts = ["a".to_owned()];
        let mut unclaimed = Unclaimed::default();
        for half_hour in 0..48 * 90 {
            let day = half_hour / 48;
            if record_lost_on == Some(day) && half_hour % 48 == 0 {
                unclaimed = Unclaimed::default();
            }
            let scan = MailboxScan {
                names: ["a", "b", ".gc-state.json"].map(str::to_owned).into(),
                unclaimed: unclaimed.clone(),
                now: uptime_at(half_hour),
            };
            if let Some(next) = collect(scan, &accounts, 30 * DAY) {
                if !next.remove.is_empty() {
                    assert_eq!(next.remove, ["b"]);
                    return day;
                }
                unclaimed = next.unclaimed;
            }
        }
        panic!("the mailbox was never removed");
    }

    // rule MAIL-4
    #[test]
    fn mail_4_retention_is_never_shortened() {
        let steady = |half_hour| at("1", half_hour * 1_800);
        assert_eq!(removal_day(steady, None), 30);
        assert_eq!(
            removal_day(steady, Some(10)),
            40,
            "a lost record restarts the count"
        );
        // Each reboot, here once a week, loses half an hour.
        let boots = |half_hour: u64| {
            let week = half_hour / (48 * 7);
            at(&week.to_string(), half_hour % (48 * 7) * 1_800)
        };
        assert_eq!(removal_day(boots, None), 30);
    }

    #[test]
    fn unchanged_record_is_written_only_hourly() {
        let accounts = ["a".to_owned()];
        let scan = |names: &[&str], unclaimed: &Unclaimed, seconds| MailboxScan {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            unclaimed: unclaimed.clone(),
            now: at("1", seconds),
        };
        let none = Unclaimed::default();
        assert_eq!(collect(scan(&["a"], &none, 9), &accounts, DAY), None);
        let first = collect(scan(&["a", "b"], &none, 9), &accounts, DAY).unwrap();
        let record = first.unclaimed;
        assert_eq!(
            collect(scan(&["a", "b"], &record, 3_000), &accounts, DAY),
            None
        );
        let later = collect(scan(&["a", "b"], &record, 3_609), &accounts, DAY).unwrap();
        assert_eq!(later.unclaimed.seconds["b"], 3_600);
        // The account exists again.
        let all = ["a".to_owned(), "b".to_owned()];
        let restored = collect(scan(&["a", "b"], &record, 99), &all, DAY).unwrap();
        assert!(restored.unclaimed.seconds.is_empty() && restored.remove.is_empty());
    }
}
