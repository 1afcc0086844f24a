//! Reads the operator's own settings, and finds the mistakes in Postfix's that `postfix check`
//! accepts (SVC-15).

use std::net::Ipv4Addr;
use std::{fs, io};

use agent_core::checkin::LocalSettings;
use agent_core::checkin::task::FileState;
use agent_drive::files::{Durability, replace};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::health::HealthError;
use super::{Host, TaskError, entry_exists, read_regular_file};
use crate::checkin::records::file_identity;
use crate::checkin::status::uptime_seconds;
use crate::child;

const FILE_BYTES_MAX: u64 = 1024 * 1024;
const SMTP_PORT: u16 = 25;
/// The uptime and Postfix's fingerprint at the latest SMTP check, if that passed.
const SMTP_PASS: &str = "/run/opensource-agent/smtp-check.json";
/// How long a passed SMTP check is not repeated, because Postfix logs three lines for each one.
const SMTP_PASS_SECONDS: i64 = 15 * 60;
/// One of these changes when Postfix is restarted, or a file of it is replaced, added or removed.
const FINGERPRINT_PATHS: [&str; 3] = [
    "/var/spool/postfix/pid/master.pid",
    "/etc/postfix",
    "/etc/postfix/sql",
];
const DAEMON_DIRECTORY: &str = "/usr/lib/postfix/sbin";
const DAEMONS: [&str; 9] = [
    "smtpd",
    "cleanup",
    "trivial-rewrite",
    "qmgr",
    "smtp",
    "lmtp",
    "bounce",
    "tlsmgr",
    "anvil",
];

impl Host<'_> {
    /// Follows a link. A file that cannot be read is an error, because the daemon would lose its
    /// settings.
    pub(super) fn read_local_settings(&self, name: &str) -> io::Result<Option<FileState>> {
        let path = self.path(name);
        let content = fs::metadata(&path).and_then(|metadata| {
            if metadata.len() > FILE_BYTES_MAX {
                Err(io::Error::other("larger than 1 MiB"))
            } else {
                read_regular_file(&path)
            }
        });
        match content {
            Ok(content) => Ok(Some(FileState {
                content: Some(content),
                mode: 0o600,
                owner: String::new(),
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !entry_exists(&path) => {
                Ok(None)
            }
            Err(error) => Err(io::Error::other(format!("cannot read {name}: {error}"))),
        }
    }

    fn has_postfix_settings(&self) -> bool {
        let exists = |it: &LocalSettings| self.path(it.path()).exists();
        self.0.root.is_system_root() && LocalSettings::POSTFIX.iter().any(exists)
    }

    /// Only the daemon that uses a parameter checks its value. Without the arguments that the
    /// master process would pass, it does that and then exits with one of two errors.
    pub(super) async fn test_postfix_values(&self) -> Result<(), TaskError> {
        if !self.has_postfix_settings() {
            return Ok(());
        }
        let daemons = DAEMONS.map(|it| self.path(DAEMON_DIRECTORY).join(it));
        for daemon in daemons.iter().filter(|it| it.exists()) {
            let mut command = Command::new(daemon);
            let output = child::output(command.env_clear().arg("-V"), child::LINES_MAX).await?;
            if let Some((_, error)) = String::from_utf8_lossy(&output.stderr).split_once("fatal: ")
                && !error.contains("no transport type")
                && !error.contains("requires a process limit")
            {
                return Err(TaskError(self.secrets().redact(error.trim())));
            }
        }
        Ok(())
    }

    pub(super) async fn check_postfix_settings(&self) -> Option<Result<(), HealthError>> {
        let warnings = self
            .run(&["postconf", "-n"].map(str::to_owned))
            .await
            .ok()?;
        if let Some((_, setting)) = warnings.split_once("unused parameter: ") {
            let name = setting.split('=').next()?.to_owned();
            return Some(Err(HealthError::UnknownPostfixParameter { name }));
        }
        if !self.0.root.is_system_root() {
            return None;
        }
        let record = self.path(SMTP_PASS);
        let fingerprint = self.postfix_fingerprint();
        if let Ok(json) = fs::read(&record)
            && let Ok((passed_at, passed_with)) = serde_json::from_slice::<(i64, String)>(&json)
            && passed_with == fingerprint
            && uptime_seconds().saturating_sub(passed_at) < SMTP_PASS_SECONDS
        {
            return Some(Ok(()));
        }
        // The operator may have taken Postfix off the loopback interface.
        let connection = TcpStream::connect((Ipv4Addr::LOCALHOST, SMTP_PORT))
            .await
            .ok()?;
        let result = offer_message(connection).await;
        if result.is_ok() {
            let json = serde_json::json!([uptime_seconds(), fingerprint]).to_string();
            // Without the record, the next run checks again.
            let _ = replace(&record, 0o600, json.as_bytes(), Durability::ProgramEnd);
        }
        Some(result.map_err(|error| HealthError::Smtp {
            symptom: error.to_string(),
        }))
    }

    fn postfix_fingerprint(&self) -> String {
        let entries = FINGERPRINT_PATHS
            .iter()
            .flat_map(|path| fs::metadata(self.path(path)));
        entries.map(|it| file_identity(&it)).collect()
    }
}

/// Starts a transaction for a recipient that does not exist. Postfix replies with 451 if a table,
/// restriction or milter does not work. Any other rejection is its policy.
async fn offer_message(connection: TcpStream) -> io::Result<()> {
    let mut connection = BufReader::new(connection);
    for command in [
        "",
        "HELO localhost\r\n",
        "MAIL FROM:<>\r\n",
        "RCPT TO:<probe@opensource-agent.invalid>\r\n",
        "QUIT\r\n",
    ] {
        connection.write_all(command.as_bytes()).await?;
        let mut reply = String::new();
        while reply.is_empty() || reply.get(3..4) == Some("-") {
            reply.clear();
            if connection.read_line(&mut reply).await? == 0 {
                return Err(io::Error::other("it closed the connection"));
            }
        }
        match reply.get(..3) {
            Some("451") => return Err(io::Error::other(reply.trim())),
            // These close the connection.
            Some("421" | "521") => break,
            _ => {}
        }
    }
    Ok(())
}
