//! Queries Postfix's tables, and runs postsrsd together with Postfix (MAIL-7).

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

use agent_core::checkin::mail::MAIN_CF;
use agent_core::checkin::mail::forwarding::{POSTSRSD_UNIT as POSTSRSD, SRS_PORTS, uses_postsrsd};
use agent_core::checkin::probe::{Probe, ProbeFailure};
use agent_core::checkin::{HostState, Suspension, TaskOutput};
use agent_core::port::Clock as _;
use agent_drive::NodeClock;
use protocol::pbx::sync::UnitState;
use rustix::process::geteuid;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::health::HealthError;
use super::probes::DEADLINE;
use super::start_failure::with_reason;
use super::{Host, Owners, POLL_INTERVAL, POLLS_MAX, TaskError};
use crate::child;
use crate::host::systemd::JobKind;

/// Only postsrsd 2 has this file. It has other settings and another lookup protocol.
const POSTSRSD_2_CONFIGURATION: &str = "/etc/postsrsd.conf";
/// A postsrsd that cannot use its settings has exited after this time.
const POSTSRSD_START_TIME: Duration = Duration::from_millis(500);
/// It sends log messages to a socket that does not exist. Otherwise a Manager without the
/// forwarding view would cause a fatal error in the mail log in every run.
const PROBE_MAIN_CF: &str = "compatibility_level = 3.6
maillog_file = /dev/null
maillog_file_prefixes = /dev
queue_directory = /nonexistent
";

impl Host<'_> {
    /// Queries a table as Postfix's user, which a local database authenticates. The temporary
    /// configuration in `directory` makes this independent of the files in use.
    pub(super) async fn look_up(
        &self,
        directory: &Path,
        driver: &str,
        table: &str,
    ) -> Option<Result<(), ProbeFailure>> {
        let (user, group) = Owners::of(&self.0.root).ids("postfix").ok()?;
        let password = self.0.facts.mail.postfix_password.as_ref();
        let password = password.map(|it| format!("password = {}\n", it.0));
        let write = |name: &str, content: &str| -> io::Result<()> {
            let mut options = File::options();
            options.write(true).create(true).truncate(true).mode(0o600);
            let mut file = options.open(directory.join(name))?;
            file.set_permissions(Permissions::from_mode(0o640))?;
            fchown(&file, None, Some(group.as_raw()))?;
            file.write_all(content.as_bytes())?;
            // Postfix waits up to two seconds before it reads a file that has just changed.
            file.set_modified(SystemTime::UNIX_EPOCH)
        };
        fs::create_dir_all(directory).ok()?;
        fs::set_permissions(directory, Permissions::from_mode(0o711)).ok()?;
        write("main.cf", PROBE_MAIN_CF).ok()?;
        write("table.cf", &[table, &password.unwrap_or_default()].concat()).ok()?;

        let mut postmap = self.command("postmap").ok()?;
        postmap.arg("-c").arg(directory);
        postmap.args(["-q", "probe@opensource-agent.invalid"]);
        postmap.arg(format!("{driver}:{}/table.cf", directory.display()));
        if self.0.root.is_system_root() && geteuid().is_root() {
            postmap.uid(user.as_raw()).gid(group.as_raw());
        }
        let output = child::output(&mut postmap, child::LINES_MAX).await;
        // The exit code is 1 both for an unknown key and for an error.
        let stderr = String::from_utf8_lossy(&output.ok()?.stderr).into_owned();
        Some(match lookup_error(&stderr) {
            Some(error) => Err(ProbeFailure {
                message: self.secrets().redact(error),
                ..ProbeFailure::of_postmap(error)
            }),
            None => Ok(()),
        })
    }

    pub(in crate::checkin) fn has_postsrsd(&self) -> bool {
        self.program("postsrsd").is_some()
    }

    pub(in crate::checkin) async fn postsrsd_state(&self) -> Option<UnitState> {
        self.0.units.as_ref().ok()?.state(POSTSRSD).await.ok()
    }

    pub(super) async fn check_postsrsd(&self) -> Result<(), HealthError> {
        if !self.has_postsrsd() {
            return Err(HealthError::PostsrsdMissing);
        }
        if self.path(POSTSRSD_2_CONFIGURATION).exists() {
            return Err(HealthError::PostsrsdUnsupported);
        }
        let is_busy = |port: &u16| {
            let error = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).err();
            error.is_some_and(|it| it.kind() == ErrorKind::AddrInUse)
        };
        let state = self.postsrsd_state().await;
        if self.0.root.is_system_root()
            && state.is_some_and(|it| it != UnitState::Active)
            && let Some(port) = SRS_PORTS.into_iter().find(is_busy)
        {
            return Err(HealthError::PostsrsdPortBusy { port });
        }
        Ok(())
    }

    pub(in crate::checkin) async fn postsrsd_suspension(&self) -> Option<Suspension> {
        self.suspension(POSTSRSD).await.ok()?
    }

    pub(super) fn needs_postsrsd(&self) -> bool {
        let main_cf = fs::read(self.path(MAIN_CF)).unwrap_or_default();
        uses_postsrsd(&String::from_utf8_lossy(&main_cf))
    }

    /// `None` if systemd cannot be queried.
    pub(super) async fn postsrsd_runs(&self) -> Option<bool> {
        if self.postsrsd_state().await? != UnitState::Active {
            return Some(false);
        }
        let address = (Ipv4Addr::LOCALHOST, SRS_PORTS[0]);
        Some(!self.0.root.is_system_root() || TcpStream::connect(address).await.is_ok())
    }

    /// Starts a usable postsrsd that an inspection has found down, and updates the probe's result.
    /// One that Postfix does not use yet must also keep running, because it may be in a crash loop.
    pub(super) async fn revive_postsrsd(&self, host_state: &mut HostState) {
        if host_state.probes.get(&Probe::PostsrsdUsable) == Some(&Ok(()))
            && host_state.suspension(POSTSRSD).is_none()
            && let Some(result) = host_state.probes.get_mut(&Probe::PostsrsdRuns)
            && (result.is_err() || !self.needs_postsrsd())
        {
            let started = self.start_postsrsd(JobKind::Start).await;
            *result = started.map_err(|TaskError(message)| message.into());
        }
    }

    /// Enables and starts postsrsd if Postfix's files need it. A restart makes it reread its file;
    /// Postfix reconnects without failing a message.
    ///
    /// A failure must not keep Postfix down. The engine probes postsrsd after the change, and then
    /// configures Postfix without it.
    pub(super) async fn load_postsrsd(&self, job: JobKind) {
        if self.needs_postsrsd()
            && let Err(TaskError(error)) = self.start_postsrsd(job).await
        {
            tracing::warn!("postsrsd: {error}");
        }
    }

    async fn start_postsrsd(&self, job: JobKind) -> Result<(), TaskError> {
        let previous = self.invocation(POSTSRSD).await;
        let began_at = NodeClock::start().now().wall.unix_ms();
        let start = async {
            let output = self.switch_on(job, POSTSRSD).await?;
            if output != TaskOutput::Plain || !self.0.root.is_system_root() {
                return Ok(true);
            }
            Ok::<_, TaskError>(self.wait_for_postsrsd().await)
        };
        // A start that hangs would delay every run by systemd's 90 seconds.
        if timeout(DEADLINE, start).await.unwrap_or(Ok(false))? {
            return Ok(());
        }
        let message = format!("{POSTSRSD} did not start; see `journalctl -u {POSTSRSD}`");
        let reason = self.job_failure(POSTSRSD, began_at, previous).await;
        Err(TaskError(with_reason(reason, message)))
    }

    /// Returns whether it listens and keeps running. systemd reports success as soon as the process
    /// exists, and postsrsd opens its ports before it reads its secret.
    async fn wait_for_postsrsd(&self) -> bool {
        for _ in 0..POLLS_MAX {
            if self.postsrsd_runs().await == Some(true) {
                let invocation = self.invocation(POSTSRSD).await;
                sleep(POSTSRSD_START_TIME).await;
                return self.postsrsd_runs().await == Some(true)
                    && self.invocation(POSTSRSD).await == invocation;
            }
            if self.postsrsd_state().await == Some(UnitState::Failed) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    pub(super) async fn disable_postsrsd(&self) -> Result<(), TaskError> {
        if self.has_postsrsd() {
            self.switch_off(POSTSRSD).await?;
        }
        Ok(())
    }
}

/// The cause of a failed lookup, which `postmap` prints as the last warning before its fatal error.
fn lookup_error(stderr: &str) -> Option<&str> {
    let (warnings, fatal) = stderr.split_once("postmap: fatal: ")?;
    let cause = warnings.rsplit_once("postmap: warning: ");
    let cause = cause.map_or(fatal, |(_, warning)| warning).lines().next()?;
    // Postfix logs a newline as `?`. PostgreSQL's excerpt of the query would name the view in
    // unrelated errors.
    cause.trim_end_matches('?').split("?LINE ").next()
}
