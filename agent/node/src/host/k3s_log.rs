//! Shows k3s's output without the node's secrets, and finds the reason for a failed start in it.

use agent_core::machine::LogLine;
use agent_core::pbx::diagnostics::without_secret;
use agent_drive::files::Root;
use jiff::Timestamp;
use protocol::pbx::enroll::EnrollResponse;
use protocol::pbx::sync::DesiredState;
use protocol::seal::Sealed;
use tokio::process::Command;

use super::diagnose::JOURNALCTL;
use super::supervisor::Token;
use super::{Node, k3s};
use crate::redact::Redactor;
use crate::{child, records};

impl Node<'_> {
    /// Knows the secrets that k3s is given: its tokens, and the keys of the bucket and of the cloud provider.
    pub(super) fn k3s_redactor(&self) -> Redactor {
        let bootstrap = self.bootstrap().ok();
        let document = records::peek(&self.0.root).ok();
        let document = document.and_then(|it| DesiredState::read(&it.durable.document?.raw).ok());
        let sealed: Vec<&Sealed> = (bootstrap.iter().flat_map(EnrollResponse::sealed_values))
            .map(|(_, sealed)| sealed)
            .chain(
                document
                    .iter()
                    .map(|it| &it.secrets)
                    .flat_map(|it| [&it.hcloud_token, &it.s3.access_key, &it.s3.secret_key]),
            )
            .collect();
        let opened: Vec<_> = (sealed.into_iter())
            .filter_map(|it| self.records().open_sealed(it))
            .collect();
        let configured = self.0.k3s.secrets();
        let texts = (opened.iter().filter_map(|it| it.expose_text()))
            .chain(configured.iter().map(String::as_str));
        Redactor::new(texts.map(|it| Token::parse(it.trim()).password))
    }

    /// The reason that k3s logged for its latest exit, if it has exited with an error since `since`.
    pub(super) async fn k3s_exit_reason(&self, since: Timestamp) -> Option<String> {
        let log = journal_since(&self.0.root, since).await?;
        let reason = log.lines().rev().find_map(exit_reason)?;
        Some(format!("{:.500}", self.k3s_redactor().redact(reason)))
    }
}

/// Removes the known secrets from a line. A line with a keyword such as `token` may hold an unknown one and is left out, unless
/// it is the reason for an exit: most of those have such a word.
pub(super) fn printable(line: &str, redactor: &Redactor) -> String {
    let line = redactor.redact(line);
    match exit_reason(&line) {
        Some(_) => line,
        None => without_secret(LogLine::new(line)),
    }
}

/// The message of a line with which k3s ends.
pub(super) fn exit_reason(line: &str) -> Option<&str> {
    let fatal = line.split_once("level=fatal msg=");
    let (_, reason) =
        fatal.or_else(|| line.split_once("level=error msg=\"Shutdown request received: "))?;
    Some(reason.trim_matches(['"', '\\', ' ']))
}

/// An alternative root has no journal.
async fn journal_since(root: &Root, since: Timestamp) -> Option<String> {
    if !root.is_system_root() {
        return None;
    }
    let since = format!("--since=@{}", since.as_second());
    let mut command = Command::new(JOURNALCTL);
    command.env_clear().args(["--unit", k3s::UNIT, &since]);
    command.args(["--output=cat", "--no-pager", "--quiet"]);
    let output = child::output(&mut command, 2 * child::LINES_MAX).await;
    Some(String::from_utf8_lossy(&output.ok()?.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_reason_is_shown_without_known_secrets() {
        let redactor = Redactor::new(["swordfish"]);
        let reason = "failed to save bootstrap data: bootstrap data already found and encrypted with different token";
        for line in [
            format!(r#"time="2026-12-01T00:00:00Z" level=fatal msg="{reason}""#),
            format!(r#"level=error msg="Shutdown request received: \"{reason}\"""#),
        ] {
            assert_eq!(exit_reason(&line), Some(reason));
            assert_eq!(printable(&line, &redactor), line);
        }
        for line in [
            r#"level=fatal msg="invalid token swordfish""#,
            r#"level=info msg="joining with swordfish""#,
            r#"level=info msg="the token is swordfish or tuna""#,
        ] {
            let shown = printable(line, &redactor);
            assert!(!shown.contains("swordfish") && !shown.contains("tuna"));
        }
    }
}
