//! Shows k3s's output without the node's secrets, and finds the reason for a failed start in it.

use std::time::Duration;

use agent_core::machine::LogLine;
use agent_core::pbx::diagnostics::without_secret;
use agent_drive::files::Root;
use jiff::{SignedDuration, Timestamp};
use protocol::id::SnapshotName;
use protocol::pbx::enroll::EnrollResponse;
use protocol::pbx::sync::DesiredState;
use protocol::text::escape_controls;
use tokio::process::Command;
use tokio::time::sleep;

use super::files::{self, K3sFiles, Token};
use super::retention::snapshot_time;
use crate::host::credentials::SecretSource;
use crate::host::support::now;
use crate::host::task::TaskError;
use crate::redact::Redactor;
use crate::{child, records};

/// A k3s that keeps failing exits at least this often.
pub(in crate::host) const RECENT: SignedDuration = SignedDuration::from_mins(2);
pub(in crate::host) const JOURNALCTL: &str = "/usr/bin/journalctl";
/// How long journald may take to store a line.
pub(in crate::host) const JOURNAL_DELAY: Duration = Duration::from_secs(1);

/// Limits a search in hours of the journal, which delays a sync.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The length of the ID by which k3s's command line refers to an error in the server's log.
const ERROR_ID_DIGITS: usize = 5;
const MESSAGE_CHARS_MAX: usize = 500;

/// How k3s's messages about a failed upload begin. They do not name the snapshot.
const UPLOAD_FAILURES: [&str; 2] = [
    "Error received during snapshot upload to S3: ",
    "Unable to initialize S3 client: ",
];

/// How the lines begin with which systemd announces a start.
const START_LINES: [&str; 2] = ["Starting ", "Started "];

pub(in crate::host) struct K3sLog<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) secrets: &'a dyn SecretSource,
    pub(in crate::host) k3s: &'a K3sFiles,
}

impl K3sLog<'_> {
    /// Knows the secrets of the enrollment, the document and k3s's configuration. They come from
    /// files, because logs matter most while the API is down.
    pub(in crate::host) fn redactor(&self) -> Redactor {
        self.try_redactor().unwrap_or_else(|TaskError(cause)| {
            tracing::warn!("withholding output, because the secrets in it are unknown: {cause}");
            Redactor::everything()
        })
    }

    fn try_redactor(&self) -> Result<Redactor, TaskError> {
        // k3s's configuration and the document repeat the secrets of the enrollment, if that file
        // is lost.
        let bootstrap = self.secrets.bootstrap().ok();
        let document = records::peek(self.root)?.durable.document;
        let desired = document.map(|it| serde_json::from_str::<DesiredState>(it.raw.get()));
        let desired = desired.transpose()?;
        let opened: Vec<_> = bootstrap
            .iter()
            .flat_map(EnrollResponse::sealed_values)
            .map(|(_, sealed)| sealed)
            .chain(
                desired
                    .iter()
                    .flat_map(DesiredState::sealed_values)
                    .map(|(_, sealed)| sealed),
            )
            .filter_map(|sealed| self.secrets.open_sealed(sealed))
            .collect();
        let configured = self.k3s.secrets();
        // The rest of a full token is public, and would match ordinary words.
        let values = opened
            .iter()
            .map(|it| it.expose())
            .chain(configured.iter().map(String::as_bytes))
            .map(|it| str::from_utf8(it).map_or(it, |it| Token::parse(it).password.as_bytes()));
        Ok(Redactor::new(values))
    }

    /// The reason that k3s logged for its latest exit, if it has exited with an error since
    /// `since`.
    pub(in crate::host) async fn exit_reason(&self, since: Timestamp) -> Option<String> {
        let log = log_since(self.root, since).await?;
        let reason = latest_exit(&log, || self.redactor())?;
        Some(escape_controls(&format!("{reason:.MESSAGE_CHARS_MAX$}")))
    }

    /// The last error that k3s has logged since `since`, for a k3s that neither exits nor comes up.
    pub(in crate::host) async fn last_error(&self, since: Timestamp) -> Option<String> {
        let log = log_since(self.root, since).await?;
        let error = log.lines().rev().find_map(error_message)?;
        let error = redact_line(error, &self.redactor());
        Some(escape_controls(&format!("{error:.MESSAGE_CHARS_MAX$}")))
    }

    /// The cause that the server logged for an error of which its command line shows only an ID.
    pub(in crate::host) async fn error_cause(
        &self,
        error: &str,
        since: Timestamp,
    ) -> Option<String> {
        let (_, rest) = error.split_once("error ID ")?;
        let id = rest.get(..ERROR_ID_DIGITS)?;
        sleep(JOURNAL_DELAY).await;
        let log = log_since(self.root, since).await?;
        let prefix = format!("error ID {id}: ");
        let (_, cause) = log.lines().rev().find_map(|it| it.split_once(&prefix))?;
        Some(format!(
            "{:.MESSAGE_CHARS_MAX$}",
            self.redactor().redact(cause.trim_end_matches('"'))
        ))
    }

    /// The reason that k3s logged for the first failed upload since it took this snapshot, or else
    /// where to look for it.
    pub(in crate::host) async fn upload_failure(&self, snapshot: &SnapshotName) -> String {
        let cause = async {
            let log = log_since(self.root, snapshot_time(snapshot)?);
            let log = tokio::time::timeout(SEARCH_TIMEOUT, log).await.ok()??;
            let cause = self.redactor().redact(upload_cause(&log)?);
            Some(escape_controls(&format!("{cause:.MESSAGE_CHARS_MAX$}")))
        };
        match cause.await {
            Some(cause) => format!("k3s logged: {cause}"),
            None => "see `journalctl -u k3s`".to_owned(),
        }
    }

    pub(in crate::host) async fn recent_exit_reason(&self) -> Option<String> {
        self.exit_reason(now().checked_sub(RECENT).ok()?).await
    }
}

fn upload_cause(log: &str) -> Option<&str> {
    let (_, cause) = log
        .lines()
        .find_map(|line| UPLOAD_FAILURES.iter().find_map(|it| line.split_once(it)))?;
    Some(cause.strip_suffix('"').unwrap_or(cause))
}

/// Removes the known secrets from a line. A line with a keyword such as `token` may hold an unknown
/// one and is left out, unless it is the reason for an exit: most of those have such a word.
pub(in crate::host) fn redact_line(line: &str, redactor: &Redactor) -> String {
    let line = LogLine::new(redactor.redact(line));
    if exit_reason(line.as_str()).is_some() {
        line.into_string()
    } else {
        without_secret(line)
    }
}

/// The message of a line with which k3s ends, unless it has a full token, whose password this node
/// may not know.
pub(in crate::host) fn exit_reason(line: &str) -> Option<&str> {
    let reason = match line.trim_start().strip_prefix(r#"{"level":"#) {
        // etcd's line is JSON. The message and the error lie between the caller and the stack
        // trace.
        Some(rest) if rest.starts_with(r#""fatal""#) || rest.starts_with(r#""panic""#) => {
            let (_, fields) = rest.split_once(r#""msg":"#)?;
            fields
                .split(r#","stacktrace":"#)
                .next()?
                .trim_end_matches('}')
        }
        _ => {
            let fatal = line.split_once("level=fatal msg=");
            let (_, message) = fatal
                .or_else(|| line.split_once("level=error msg=\"Shutdown request received: "))?;
            message
        }
    };
    let has_token = reason.contains("K10") && reason.contains("::");
    (!has_token).then(|| reason.trim_matches(['"', '\\', ' ']))
}

/// Describes the latest exit in a log. An embedded component, a panic or a signal ends k3s without
/// a reason of its own, which leaves systemd's status and the last error before it.
fn latest_exit(log: &str, redactor: impl FnOnce() -> Redactor) -> Option<String> {
    if let Some(reason) = log.lines().rev().find_map(exit_reason) {
        // Each layer of k3s escapes the quotes once more.
        let reason = redactor().redact(reason);
        let parts: Vec<&str> = reason
            .split('"')
            .map(|part| part.trim_end_matches('\\'))
            .collect();
        return Some(parts.join("\""));
    }
    // A control process is a command such as `ExecStartPre`.
    let (before, exit) = log
        .rsplit_once("Main process exited, ")
        .or_else(|| log.rsplit_once("Control process exited, "))?;
    let status = exit.lines().next()?;
    if let Some(error) = before.lines().rev().find_map(error_message) {
        let error = redact_line(error, &redactor());
        return Some(format!("{status}; its last error was {error}"));
    }
    // A wrapper script, the dynamic linker and systemd's own `exec` report in no known format. A
    // signal can follow any line.
    let (earlier_lines, _) = before.rsplit_once('\n').unwrap_or_default();
    let last_line = earlier_lines.lines().next_back().filter(|line| {
        status.starts_with("code=exited") && !START_LINES.iter().any(|it| line.starts_with(it))
    });
    Some(match last_line {
        Some(line) => format!(
            "{status}; its last line was {}",
            redact_line(line, &redactor())
        ),
        None => status.to_owned(),
    })
}

/// The message of an error in the format of logrus, klog or a Go panic.
fn error_message(line: &str) -> Option<&str> {
    if line.starts_with("panic: ") {
        return Some(line);
    }
    // klog starts a line with the level's letter, the month and the day, as in `E0102`.
    let date = line.strip_prefix(['E', 'F']).and_then(|it| it.get(..4));
    let is_klog = date.is_some_and(|date| date.parse::<u16>().is_ok());
    let separator = if is_klog { "] " } else { "level=error msg=" };
    let (_, message) = line.split_once(separator)?;
    Some(message)
}

/// k3s's log, from the file in its setting `log` or else from the journal. An alternative root has
/// no journal.
pub(in crate::host) async fn log_since(root: &Root, since: Timestamp) -> Option<String> {
    if let Some(file) = K3sFiles::of(root).log_file() {
        let is_recent = |line: &&str| {
            let time = line
                .strip_prefix("time=\"")
                .and_then(|it| it.split_once('"'));
            let time = time.and_then(|(time, _)| time.parse::<Timestamp>().ok());
            time.is_some_and(|it| it.as_second() >= since.as_second())
        };
        let log = child::read_log(&file).ok()?;
        return Some(log.split_inclusive('\n').filter(is_recent).collect());
    }
    if !root.is_system_root() {
        return None;
    }
    let since = format!("--since=@{}", since.as_second());
    let mut command = Command::new(JOURNALCTL);
    command.env_clear().args(["--unit", files::UNIT, &since]);
    command.args(["--output=cat", "--no-pager", "--quiet"]);
    let output = child::output(&mut command, 2 * child::LINES_MAX).await;
    Some(String::from_utf8_lossy(&output.ok()?.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_without_a_reason_is_described_by_its_status_and_last_error() {
        let describe = |log: &str| latest_exit(log, || Redactor::new(["swordfish"]));
        let exit = "k3s.service: Main process exited, code=exited, status=1/FAILURE";
        for (line, shown) in [
            (
                r#"E1228 07:51:15.147880     887 controllermanager.go:250] "Error starting controllers" err="bad mask""#,
                r#""Error starting controllers" err="bad mask""#,
            ),
            (r#"time="x" level=error msg="swordfish""#, r#""[redacted]""#),
            ("panic: nil map", "panic: nil map"),
        ] {
            let log = format!("panic: earlier\n{line}\nI1228 a.go:1] noise\n{exit}\npanic: later");
            let expected = format!("code=exited, status=1/FAILURE; its last error was {shown}");
            assert_eq!(describe(&log), Some(expected));
            assert_eq!(describe(line), None);
        }
        let unknown_secret = describe(&format!("panic: the token is tuna\n{exit}"));
        assert!(!unknown_secret.unwrap().contains("tuna"));
        assert_eq!(describe(exit).unwrap(), "code=exited, status=1/FAILURE");
    }

    #[test]
    fn exit_without_a_known_format_is_described_by_its_last_line() {
        let status = "code=exited, status=203/EXEC";
        let describe = |line: &str, status: &str| {
            let log = format!(
                "Starting k3s.service...\n{line}k3s.service: Main process exited, {status}\n"
            );
            latest_exit(&log, || Redactor::new(["swordfish"])).unwrap()
        };
        assert_eq!(
            describe("cannot open swordfish\n", status),
            format!("{status}; its last line was cannot open [redacted]")
        );
        assert_eq!(describe("", status), status);
        let killed = "code=killed, status=9/KILL";
        assert_eq!(describe("all is well\n", killed), killed);
    }

    #[test]
    fn failed_upload_is_found_among_other_errors() {
        let other = r#"level=warning msg="Failed to upload snapshot metadata to S3: no""#;
        assert_eq!(upload_cause(other), None);
        for line in [
            r#"level=error msg="Error received during snapshot upload to S3: Access Denied.""#,
            r#"level=warning msg="Unable to initialize S3 client: Access Denied.""#,
        ] {
            let log = format!("{other}\n{line}\n{other}");
            assert_eq!(upload_cause(&log), Some("Access Denied."));
        }
    }

    #[test]
    fn nested_quotes_lose_their_escapes() {
        let reason = latest_exit(r#"level=fatal msg="no \\\"a\b\\\" here""#, || {
            Redactor::new(["swordfish"])
        });
        assert_eq!(reason.unwrap(), r#"no "a\b" here"#);
    }

    #[test]
    fn fatal_line_of_etcd_is_an_exit_reason() {
        let line = r#"{"level":"fatal","ts":"x","msg":"failed to create WAL","error":"no space left on device","stacktrace":"a"}"#;
        let reason = exit_reason(line).unwrap();
        assert!(
            reason.starts_with("failed to create WAL")
                && reason.ends_with("no space left on device")
        );
        assert_eq!(exit_reason(&line.replace("fatal", "warn")), None);
    }

    #[test]
    fn exit_reason_is_shown_without_known_secrets() {
        let redactor = Redactor::new(["swordfish"]);
        let reason = "failed to save bootstrap data: bootstrap data already found and encrypted with different token";
        for line in [
            format!(r#"time="2026-12-01T00:00:00Z" level=fatal msg="{reason}""#),
            format!(r#"level=error msg="Shutdown request received: \"{reason}\"""#),
        ] {
            assert_eq!(exit_reason(&line), Some(reason));
            assert_eq!(redact_line(&line, &redactor), line);
        }
        assert_eq!(redact_line(reason, &Redactor::everything()), "[redacted]");
        for line in [
            r#"level=fatal msg="invalid token K10ab::server:tuna""#,
            r#"level=fatal msg="invalid token swordfish""#,
            r#"level=info msg="joining with swordfish""#,
            r#"level=info msg="the token is swordfish or tuna""#,
        ] {
            let shown = redact_line(line, &redactor);
            assert!(!shown.contains("swordfish") && !shown.contains("tuna"));
        }
    }
}
