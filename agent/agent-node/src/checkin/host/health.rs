//! Checks that the mail daemons can do their work, which neither their tests nor their units show
//! (MAIL-8).

use std::fs;
use std::path::Path;
use std::time::Duration;

use agent_core::checkin::mail::milter_socket;
use agent_drive::files::{Durability, replace};
use protocol::checkin::Service;
use protocol::pbx::sync::UnitState;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use tokio::time::{Instant, sleep, timeout};

use super::probes::DEADLINE;
use super::{Host, POLL_INTERVAL, POLLS_MAX, STDERR_CHARS_MAX, TaskError};
use crate::child;

/// doveadm's exit code for a lookup that worked and found no user.
const EX_NOUSER: i32 = 67;
/// The time for which a reload may still be replacing Dovecot's auth process.
const RELOAD_TIME: Duration = Duration::from_secs(1);

/// Why a mail daemon cannot do its work. The message is reported to the Manager.
#[derive(Debug, thiserror::Error)]
pub(super) enum HealthError {
    #[error("it is damaged or not an RSA key; replace it in the Manager")]
    UnusableDkimKey,
    #[error("cannot look up accounts: {cause:.STDERR_CHARS_MAX$}")]
    AccountLookup { cause: String },
    /// The message starts with the milter's own reason for its exit, if it logged one.
    #[error("{message}")]
    NoListener { message: String },
    #[error("Postfix ignores the unknown parameter {name}")]
    UnknownPostfixParameter { name: String },
    #[error("port 25 cannot take mail: {symptom}; see `journalctl -u postfix`")]
    Smtp { symptom: String },
    #[error("{message}")]
    Relay { message: String },
    #[error("postsrsd is not installed")]
    PostsrsdMissing,
    #[error("postsrsd 2 is not supported; install version 1")]
    PostsrsdUnsupported,
    #[error("another program uses postsrsd's port {port}")]
    PostsrsdPortBusy { port: u16 },
    #[error("postsrsd is not running")]
    PostsrsdDown,
    #[error("libsasl2-modules is not installed")]
    SaslModulesMissing,
    #[error("IPv6 is not supported")]
    NoIpv6,
}

impl Host<'_> {
    /// `None` if only openssl could decide, and it is missing.
    pub(super) async fn check_dkim_key(
        &self,
        pem: &str,
        scratch: &Path,
    ) -> Option<Result<(), HealthError>> {
        let Ok(key) = PrivateKeyDer::from_pem_slice(pem.as_bytes()) else {
            return Some(Err(HealthError::UnusableDkimKey));
        };
        let signs = |pair: RsaKeyPair| {
            let mut signature = vec![0; pair.public().modulus_len()];
            pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), b"", &mut signature)
                .is_ok()
        };
        let pair = RsaKeyPair::from_pkcs8(key.secret_der())
            .or_else(|_| RsaKeyPair::from_der(key.secret_der()));
        if pair.is_ok_and(signs) {
            return Some(Ok(()));
        }
        // openssl is slower, but accepts more key sizes, such as 1,024 bits.
        let mut openssl = self.command("openssl").ok()?;
        fs::create_dir_all(scratch).ok()?;
        let file = scratch.join("probe.key");
        replace(&file, 0o600, pem.as_bytes(), Durability::ProgramEnd).ok()?;
        let output = child::output(
            openssl.args(["rsa", "-check", "-noout", "-in"]).arg(&file),
            child::LINES_MAX,
        )
        .await;
        if output.ok()?.stdout.starts_with(b"RSA key ok") {
            Some(Ok(()))
        } else {
            Some(Err(HealthError::UnusableDkimKey))
        }
    }

    pub(super) async fn check_dovecot(&self) -> Result<(), HealthError> {
        let lookups = async {
            let started_at = Instant::now();
            let result = self.look_up_user().await;
            // A lookup that waited for the database is not repeated, because it would outlast the
            // deadline.
            if result.is_ok() || started_at.elapsed() > 3 * RELOAD_TIME {
                return result;
            }
            sleep(RELOAD_TIME).await;
            self.look_up_user().await
        };
        // A lookup hangs while Dovecot cannot connect. Leave time to read the cause from its log.
        let result = timeout(DEADLINE * 4 / 5, lookups).await;
        let result = result.unwrap_or_else(|_| Err(TaskError("the lookup timed out".to_owned())));
        let Err(TaskError(symptom)) = result else {
            return Ok(());
        };
        let log = self
            .doveadm(&["log", "errors"])
            .await
            .map(|it| it.stdout)
            .unwrap_or_default();
        let log = self.secrets().redact(&String::from_utf8_lossy(&log));
        Err(HealthError::AccountLookup {
            cause: database_error(&log).unwrap_or(&symptom).to_owned(),
        })
    }

    async fn look_up_user(&self) -> Result<(), TaskError> {
        // A new name each time, because Dovecot caches unknown users.
        let user = format!(
            "probe-{}-{}@opensource-agent.invalid",
            std::process::id(),
            UnixTime::now().as_secs()
        );
        for command in [["auth", "lookup", &user], ["user", "-u", &user]] {
            let output = self.doveadm(&command).await?;
            if !matches!(output.status.code(), Some(0 | EX_NOUSER)) {
                let stderr = self
                    .secrets()
                    .redact(&String::from_utf8_lossy(&output.stderr))
                    .replace(&user, "probe");
                let first_line = stderr.lines().next().unwrap_or("doveadm failed");
                return Err(TaskError(first_line.to_owned()));
            }
        }
        Ok(())
    }

    async fn doveadm(&self, arguments: &[&str]) -> Result<std::process::Output, TaskError> {
        let mut doveadm = self.command("doveadm")?;
        let output = child::output(doveadm.args(arguments), child::LINES_MAX).await;
        output.map_err(|error| TaskError(format!("doveadm: {error}")))
    }

    /// The number of open sockets with this path: the listener and one per connection. Reads the
    /// kernel's table, because a milter would log a connection without a message.
    fn socket_count(&self, socket: &str) -> Option<usize> {
        let table = fs::read(self.path("/proc/net/unix")).ok()?;
        let table = String::from_utf8_lossy(&table);
        Some(table.lines().filter(|it| it.ends_with(socket)).count())
    }

    pub(super) async fn check_listener(&self, socket: &str) -> Option<Result<(), HealthError>> {
        for _ in 0..POLLS_MAX {
            if self.socket_count(socket)? > 0 && self.path(socket).exists() {
                return Some(Ok(()));
            }
            sleep(POLL_INTERVAL).await;
        }
        let message = no_listener(socket);
        let message = match self.ended_milter(socket).await {
            Some(unit) => self.with_exit_reason(unit, message).await,
            None => message,
        };
        Some(Err(HealthError::NoListener { message }))
    }

    /// The unit that should listen on this socket, if it does not run.
    async fn ended_milter(&self, socket: &str) -> Option<&'static str> {
        let managed = self
            .managed()
            .find(|it| milter_socket(it.service, &self.0.facts).as_deref() == Some(socket))?;
        let state = self.units(managed.unit).ok()?.state(managed.unit).await;
        (state.ok()? != UnitState::Active).then_some(managed.unit)
    }

    /// Waits a few seconds for a milter's connections to end, because its restart fails their
    /// messages.
    pub(super) async fn drain_milter(&self, service: Service) {
        let Some(socket) = milter_socket(service, &self.0.facts) else {
            return;
        };
        for _ in 0..POLLS_MAX {
            if self.socket_count(&socket).is_none_or(|count| count <= 1) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

pub(super) fn no_listener(socket: &str) -> String {
    format!("nothing listens on {socket}, so submitted mail is deferred; see the unit's journal")
}

/// The database's latest error in Dovecot's log, without the time and the user.
fn database_error(log: &str) -> Option<&str> {
    let mut lines = log
        .lines()
        .rev()
        .filter(|it| !it.contains("Not connected to database"));
    let cause = lines.find_map(|line| {
        ["Connect failed", "query failed"]
            .iter()
            .find_map(|it| line.get(line.find(it)?..))
    })?;
    cause
        .split(" - waiting for")
        .next()?
        .split(" (state: ")
        .next()
}
