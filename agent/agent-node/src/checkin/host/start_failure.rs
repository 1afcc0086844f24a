//! Finds a daemon's own reason for a failed start in the journal (SVC-17).

use std::time::Duration;

use protocol::text::mask_urls;
use serde::Deserialize;
use tokio::time::timeout;

use super::{Host, STDERR_CHARS_MAX};
use crate::child;

/// A journal that hangs must not delay a rollback, or outlast a probe.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Postfix, Dovecot and nginx put these before the error that ends them.
const FATAL_PREFIXES: [&str; 3] = ["fatal: ", "Fatal: ", "[emerg] "];
/// The levels of syslog(3). Lower is more serious.
const LOG_ERR: u8 = 3;
const LOG_NOTICE: u8 = 5;
const LAST_LINES_MAX: usize = 3;

/// An entry of `journalctl --output=json`. One whose message is binary or too long is not parsed.
#[derive(Default, Deserialize)]
struct Entry {
    #[serde(rename = "MESSAGE")]
    message: String,
    #[serde(rename = "PRIORITY", default)]
    priority: String,
    #[serde(rename = "_PID", default)]
    pid: String,
    /// The invocation that the sender's unit had when journald read the entry.
    #[serde(rename = "_SYSTEMD_INVOCATION_ID")]
    invocation: Option<String>,
    /// The invocation that a message of systemd is about.
    #[serde(rename = "INVOCATION_ID")]
    about_invocation: Option<String>,
    /// In microseconds. Lines of stdout and stderr have none.
    #[serde(rename = "_SOURCE_REALTIME_TIMESTAMP")]
    sent_at: Option<String>,
    /// When journald read the entry, in microseconds.
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    read_at: Option<String>,
}

impl Entry {
    fn sent_at(&self) -> Option<u64> {
        self.sent_at.as_ref()?.parse().ok()
    }

    fn read_at(&self) -> Option<u64> {
        self.read_at.as_ref()?.parse().ok()
    }

    fn is_about(&self, invocation: &str) -> bool {
        self.about_invocation.as_deref() == Some(invocation)
    }

    fn is_of_systemd(&self) -> bool {
        self.pid == "1"
    }

    fn is_at_least(&self, level: u8) -> bool {
        self.priority.parse().is_ok_and(|it: u8| it <= level)
    }

    fn fatal_error(&self) -> Option<&str> {
        let (_, error) = FATAL_PREFIXES
            .iter()
            .find_map(|prefix| self.message.split_once(prefix))?;
        // Without nginx's process and thread IDs, the reason is the same in every run.
        let is_ids = |text: &str| text.chars().all(|c| c.is_ascii_digit() || c == '#');
        let ids = error.split_once(": ").filter(|(start, _)| is_ids(start));
        Some(ids.map_or(error, |(_, rest)| rest))
    }
}

impl Host<'_> {
    /// The reason why a job failed that began at `unix_ms`, when the unit had the invocation ID
    /// `previous`.
    ///
    /// The entries are selected by time, because those of a process that exits at once can lack the
    /// ID, and because systemd may already have started the unit again.
    pub(super) async fn job_failure(
        &self,
        unit: &str,
        unix_ms: i64,
        previous: Option<String>,
    ) -> Option<String> {
        let since = format!("--since=@{}.{:03}", unix_ms / 1_000, unix_ms % 1_000);
        let mut entries = self.journal(&[format!("--unit={unit}"), since]).await?;
        // A restart begins with the messages of the process that ends.
        if let Some(previous) = previous
            && Some(&previous) != self.invocation(unit).await.as_ref()
        {
            remove_daemon_messages(&mut entries, &previous);
        }
        self.redacted_reason(entries)
    }

    /// Adds the reason to the message for a unit that has ended, at a time that is not known.
    pub(super) async fn with_exit_reason(&self, unit: &str, message: String) -> String {
        let reason = async {
            let id = self.invocation(unit).await?;
            let selection = [
                format!("--unit={unit}"),
                format!("--lines={}", child::LINES_MAX),
            ];
            let mut entries = self.journal(&selection).await?;
            keep_latest_invocation(&mut entries, &id);
            self.redacted_reason(entries)
        };
        with_reason(reason.await, message)
    }

    pub(super) async fn invocation(&self, unit: &str) -> Option<String> {
        self.units(unit).ok()?.invocation_id(unit).await.ok()?
    }

    async fn journal(&self, selection: &[String]) -> Option<Vec<Entry>> {
        let mut sync = self.command("journalctl").ok()?;
        // The entries may be readable without this.
        let _ = timeout(
            JOURNAL_TIMEOUT / 2,
            child::output(sync.arg("--sync"), child::LINES_MAX),
        )
        .await;
        let mut journal = self.command("journalctl").ok()?;
        journal.args(selection).args([
            "--output=json",
            "--output-fields=MESSAGE,PRIORITY,_PID,_SYSTEMD_INVOCATION_ID,\
             INVOCATION_ID,_SOURCE_REALTIME_TIMESTAMP",
        ]);
        let output = child::output(&mut journal, child::LINES_MAX);
        let output = timeout(JOURNAL_TIMEOUT, output).await.ok()?.ok()?;
        let lines = output.stdout.split(|byte| *byte == b'\n');
        Some(lines.flat_map(serde_json::from_slice).collect())
    }

    fn redacted_reason(&self, mut entries: Vec<Entry>) -> Option<String> {
        let secrets = self.secrets();
        for entry in &mut entries {
            entry.message = mask_urls(&secrets.redact(&entry.message));
        }
        reason(&entries).map(|reason| format!("{reason:.STDERR_CHARS_MAX$}"))
    }
}

pub(super) fn with_reason(reason: Option<String>, message: String) -> String {
    match reason {
        // dnsmasq's message does not name the port, so it is added here.
        Some(reason) if reason.contains("bind DHCP server socket") => {
            format!("{reason} (UDP port 67); {message}")
        }
        Some(reason) => format!("{reason}; {message}"),
        None => message,
    }
}

/// When systemd sent each of its messages about an invocation.
fn times_about(entries: &[Entry], invocation: &str) -> impl Iterator<Item = u64> {
    entries
        .iter()
        .filter(|entry| entry.is_about(invocation))
        .filter_map(Entry::sent_at)
}

/// Removes what the daemon logged in an invocation that has ended.
///
/// If journald is late, it gives these entries the next invocation's ID, or none. They were still
/// sent before systemd's last message about their own invocation.
fn remove_daemon_messages(entries: &mut Vec<Entry>, invocation: &str) {
    let ended_at = times_about(entries, invocation).max();

    entries.retain(|entry| {
        let has_its_id = entry.invocation.as_deref() == Some(invocation);
        let times = entry.sent_at().zip(ended_at);
        let is_earlier = times.is_some_and(|(sent_at, ended_at)| sent_at < ended_at);
        entry.is_of_systemd() || !(has_its_id || is_earlier)
    });
}

/// Removes the entries of a unit's earlier invocations.
///
/// What journald reads after the unit has ended has no invocation ID.
fn keep_latest_invocation(entries: &mut Vec<Entry>, invocation: &str) {
    let began_at = times_about(entries, invocation).min();

    entries.retain(|entry| {
        if entry.is_of_systemd() {
            return entry.is_about(invocation);
        }
        match &entry.invocation {
            Some(id) => id == invocation,
            None => began_at.is_some() && entry.read_at() >= began_at,
        }
    });
}

/// The daemon's first error. If it marked none, systemd's description of how it ended, and its last
/// lines.
fn reason(entries: &[Entry]) -> Option<String> {
    let (of_systemd, of_daemon): (Vec<&Entry>, Vec<&Entry>) =
        entries.iter().partition(|entry| entry.is_of_systemd());
    let fatal = of_daemon.iter().find_map(|entry| entry.fatal_error());
    let logged = of_daemon.iter().find(|entry| entry.is_at_least(LOG_ERR));
    // Node.js and Python print an exception's class and message amid its stack.
    let exception = of_daemon.iter().rfind(|entry| {
        let first_word = entry.message.split([' ', ':']).next();
        first_word.is_some_and(|word| word.ends_with("Error"))
    });
    if let Some(error) = fatal.or(logged.or(exception).map(|entry| entry.message.as_str())) {
        return Some(error.trim().to_owned());
    }
    let ending = of_systemd.iter().find(|it| it.is_at_least(LOG_NOTICE));
    let last_lines = &of_daemon[of_daemon.len().saturating_sub(LAST_LINES_MAX)..];
    let lines: Vec<&str> = ending
        .into_iter()
        .chain(last_lines)
        .map(|entry| entry.message.trim())
        .collect();
    (!lines.is_empty()).then(|| lines.join("; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // rule SVC-17
    #[test]
    fn only_messages_of_the_ended_invocation_are_removed() {
        let of_daemon = |message, invocation: Option<&str>, sent_at: Option<&str>| {
            json!({
                "MESSAGE": message,
                "_PID": "9",
                "_SYSTEMD_INVOCATION_ID": invocation,
                "_SOURCE_REALTIME_TIMESTAMP": sent_at,
            })
        };
        let of_systemd = |message, invocation, sent_at| {
            json!({
                "MESSAGE": message,
                "_PID": "1",
                "INVOCATION_ID": invocation,
                "_SOURCE_REALTIME_TIMESTAMP": sent_at,
            })
        };
        let remaining = |journal| {
            let mut entries: Vec<Entry> = serde_json::from_value(journal).unwrap();
            remove_daemon_messages(&mut entries, "old");
            entries.into_iter().map(|it| it.message).collect::<Vec<_>>()
        };

        let restart = json!([
            of_systemd("Stopping", "old", "90"),
            of_daemon("old stderr", Some("old"), None),
            of_systemd("Stopped", "old", "100"),
            of_daemon("late, with the next ID", Some("new"), Some("98")),
            of_daemon("late, without an ID", None, Some("99")),
            of_daemon("new, without an ID", None, Some("101")),
            of_daemon("new stderr", Some("new"), None),
            of_systemd("Failed", "new", "102"),
        ]);
        assert_eq!(
            remaining(restart),
            [
                "Stopping",
                "Stopped",
                "new, without an ID",
                "new stderr",
                "Failed"
            ]
        );

        let start = json!([
            of_daemon("no port", None, Some("101")),
            of_systemd("Failed", "new", "102"),
        ]);
        assert_eq!(remaining(start), ["no port", "Failed"]);
    }

    // rule SVC-17
    #[test]
    fn latest_invocation_keeps_its_lines_without_an_id() {
        let of_daemon = |message, invocation: Option<&str>, read_at| {
            json!({
                "MESSAGE": message,
                "_PID": "9",
                "_SYSTEMD_INVOCATION_ID": invocation,
                "__REALTIME_TIMESTAMP": read_at,
            })
        };
        let of_systemd = |message, invocation, sent_at| {
            json!({
                "MESSAGE": message,
                "_PID": "1",
                "INVOCATION_ID": invocation,
                "_SOURCE_REALTIME_TIMESTAMP": sent_at,
            })
        };
        let journal = json!([
            of_daemon("old", Some("old"), "90"),
            of_systemd("old failed", "old", "91"),
            of_daemon("old, without an ID", None, "92"),
            of_daemon("new", Some("new"), "99"),
            of_systemd("new started", "new", "100"),
            of_systemd("new failed", "new", "101"),
            of_daemon("new, without an ID", None, "102"),
        ]);
        let kept = |invocation| {
            let mut entries: Vec<Entry> = serde_json::from_value(journal.clone()).unwrap();
            keep_latest_invocation(&mut entries, invocation);
            entries.into_iter().map(|it| it.message).collect::<Vec<_>>()
        };

        assert_eq!(
            kept("new"),
            ["new", "new started", "new failed", "new, without an ID"]
        );
        assert_eq!(kept("not in the journal"), [""; 0]);
    }

    // rule SVC-17
    #[test]
    fn svc_17_reason_is_the_most_specific_message() {
        let killed = ("1", "4", "a.service: Control process exited, code=killed");
        let failed = ("1", "3", "Failed to start a.service");
        for (lines, expected) in [
            (&[("1", "6", "Starting a.service")][..], None),
            (&[killed, failed], Some(killed.2)),
            (
                &[
                    ("9", "6", "dnsmasq: no port"),
                    ("9", "2", "no port"),
                    ("9", "2", "FAILED to start up"),
                    failed,
                ],
                Some("no port"),
            ),
            (
                &[
                    ("9", "6", "2027/01/02 00:14:41 [emerg] 9#9: open(): no"),
                    failed,
                ],
                Some("open(): no"),
            ),
            (
                &[("9", "3", "Error: minor"), ("9", "2", "fatal: bind: no")],
                Some("bind: no"),
            ),
            (
                &[
                    ("9", "6", "Error: listen EACCES"),
                    ("9", "6", "    at new NodeError (node:net)"),
                    ("9", "6", "Node.js v22.0.0"),
                ],
                Some("Error: listen EACCES"),
            ),
            (
                &[("9", "6", "reading a.conf"), killed, failed],
                Some("a.service: Control process exited, code=killed; reading a.conf"),
            ),
        ] {
            let entries: Vec<Entry> = lines
                .iter()
                .map(|&(pid, priority, message)| Entry {
                    message: message.to_owned(),
                    priority: priority.to_owned(),
                    pid: pid.to_owned(),
                    ..Entry::default()
                })
                .collect();
            assert_eq!(reason(&entries).as_deref(), expected);
        }
    }
}
