//! Garbage collection of the mailboxes of deleted accounts after a retention period, by default a
//! month (MAIL-4).
//!
//! An account counts as deleted only if this host has seen it listed. Any other directory may be
//! from an earlier mail server, and is never removed.
//!
//! Time without an account is measured with the system's uptime, which cannot be set, and only
//! between the agent's scans. A wall-clock jump, downtime or a lost record can therefore never
//! shorten the retention period, only extend it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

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
    /// The accounts at the last scan, and the deleted ones that still have a mailbox. Records of
    /// releases up to 0.8.0 lack them, and count every directory in `seconds`.
    #[serde(default)]
    pub seen_accounts: BTreeSet<String>,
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

impl MailboxScan {
    /// The mailboxes that have no account now. Names that begin with a dot are not mailboxes.
    fn unlisted(&self, accounts: &BTreeSet<String>) -> impl Iterator<Item = &String> {
        let names = self.names.iter();
        names.filter(|name| !name.starts_with('.') && !accounts.contains(*name))
    }

    /// The mailboxes for which this host has never seen an account.
    pub fn unknown(&self, accounts: &BTreeSet<String>) -> BTreeSet<String> {
        let seen = &self.unclaimed.seen_accounts;
        let unknown = self.unlisted(accounts).filter(|it| !seen.contains(*it));
        unknown.cloned().collect()
    }
}

/// The changes that a garbage collection makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionPlan {
    /// Mailboxes to remove.
    pub remove: Vec<String>,
    /// The record to write.
    pub unclaimed: Unclaimed,
}

/// Plans a garbage collection; `None` if there is nothing to remove or write.
pub fn collect(
    scan: &MailboxScan,
    accounts: &BTreeSet<String>,
    retention: u64,
) -> Option<CollectionPlan> {
    let (previous, now) = (&scan.unclaimed, &scan.now);
    let elapsed = if now.boot == previous.at.boot {
        now.seconds.saturating_sub(previous.at.seconds)
    } else {
        0
    };
    let deleted = scan
        .unlisted(accounts)
        .filter(|name| previous.seen_accounts.contains(*name));
    let counted = deleted.map(|name| {
        let earlier = previous.seconds.get(name);
        (
            name.clone(),
            earlier.map_or(0, |it| it.saturating_add(elapsed)),
        )
    });
    let (expired, waiting): (BTreeMap<_, _>, BTreeMap<_, _>) =
        counted.partition(|(_, seconds)| *seconds >= retention);
    let seen_accounts: BTreeSet<_> = accounts.iter().chain(waiting.keys()).cloned().collect();

    let is_unchanged = expired.is_empty()
        && waiting.keys().eq(previous.seconds.keys())
        && seen_accounts == previous.seen_accounts;
    let is_recent = now.boot == previous.at.boot && elapsed < WRITE_INTERVAL_SECONDS;
    if is_unchanged && (waiting.is_empty() || is_recent) {
        return None;
    }
    Some(CollectionPlan {
        remove: expired.into_keys().collect(),
        unclaimed: Unclaimed {
            at: now.clone(),
            seconds: waiting,
            seen_accounts,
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

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn scan(names: &[&str], unclaimed: &Unclaimed, now: Uptime) -> MailboxScan {
        MailboxScan {
            names: set(names).into_iter().collect(),
            unclaimed: unclaimed.clone(),
            now,
        }
    }

    /// The record after a scan that found these accounts, but no mailbox yet.
    fn record_of(accounts: &[&str]) -> Unclaimed {
        let plan = collect(&MailboxScan::default(), &set(accounts), DAY);
        plan.unwrap().unclaimed
    }

    /// Scans every half hour for 90 days while only `a` has an account, and returns the day on
    /// which `b` is removed. `archive` never had an account.
    fn removal_day(mut record: Unclaimed, uptime_at: impl Fn(u64) -> Uptime) -> Option<u64> {
        for half_hour in 0..48 * 90 {
            let scan = scan(&["a", "b", "archive"], &record, uptime_at(half_hour));
            if let Some(next) = collect(&scan, &set(&["a"]), 30 * DAY) {
                if !next.remove.is_empty() {
                    assert_eq!(next.remove, ["b"]);
                    assert_eq!(next.unclaimed.seen_accounts, set(&["a"]));
                    return Some(half_hour / 48);
                }
                record = next.unclaimed;
            }
        }
        None
    }

    fn steady(half_hour: u64) -> Uptime {
        at("1", half_hour * 1_800)
    }

    // rule MAIL-4
    #[test]
    fn mail_4_retention_is_never_shortened() {
        assert_eq!(removal_day(record_of(&["a", "b"]), steady), Some(30));
        // Each reboot, here once a week, loses half an hour.
        let boots = |half_hour: u64| {
            let week = half_hour / (48 * 7);
            at(&week.to_string(), half_hour % (48 * 7) * 1_800)
        };
        assert_eq!(removal_day(record_of(&["a", "b"]), boots), Some(30));
    }

    // rule MAIL-4
    #[test]
    fn mail_4_lost_or_older_record_removes_nothing() {
        let of_0_8_0 = r#"{"at":{"boot":"1","seconds":0},"seconds":{"archive":2591999,"b":9}}"#;
        for record in [
            Unclaimed::default(),
            serde_json::from_str(of_0_8_0).unwrap(),
        ] {
            let scan = scan(&["a", "b", "archive", ".old"], &record, steady(0));
            assert_eq!(scan.unknown(&set(&["a"])), set(&["archive", "b"]));
            assert_eq!(removal_day(record, steady), None);
        }
    }

    #[test]
    fn unchanged_record_is_written_only_hourly() {
        let plan = |accounts: &[&str], record: &Unclaimed, seconds| {
            let scan = scan(&["a", "b"], record, at("1", seconds));
            assert!(scan.unknown(&set(accounts)).is_empty());
            collect(&scan, &set(accounts), DAY)
        };
        let both = record_of(&["a", "b"]);
        assert_eq!(plan(&["a", "b"], &both, 9), None);
        let record = plan(&["a"], &both, 9).unwrap().unclaimed;
        assert_eq!(plan(&["a"], &record, 3_000), None);
        let later = plan(&["a"], &record, 3_609).unwrap();
        assert_eq!(later.unclaimed.seconds["b"], 3_600);
        // The account exists again.
        let restored = plan(&["a", "b"], &record, 99).unwrap();
        assert!(restored.unclaimed.seconds.is_empty() && restored.remove.is_empty());
    }
}
