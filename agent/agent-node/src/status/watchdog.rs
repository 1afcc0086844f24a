//! systemd's watchdog, as in sd_notify(3) (CMD-11).
//!
//! The unit has no `WatchdogSec`, because a rollback can start a binary that sends no
//! notifications. Instead each process turns the watchdog on with `WATCHDOG_USEC`, which systemd
//! forgets at the next start.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use std::{io, process};

use agent_drive::files::Root;

use crate::host::binaries::AGENT_UNIT;
use crate::host::systemd::{UnitError, Units};

/// A self-update does not replace the unit, so one from an older release gets its settings here. An
/// operator's drop-ins sort later.
pub(crate) const WATCHDOG_DROP_IN: &str =
    "/run/systemd/system/pbx-agent.service.d/00-watchdog.conf";
const SETTINGS: &str = "[Service]\nNotifyAccess=main\nWatchdogSignal=SIGKILL\n";
/// For the process that added the drop-in, which was started without `NOTIFY_SOCKET`.
const SYSTEM_SOCKET: &str = "/run/systemd/notify";
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Watchdog {
    socket: UnixDatagram,
    address: SocketAddr,
}

impl Watchdog {
    /// `None` unless this process is a systemd service.
    pub(super) async fn open(root: &Root) -> io::Result<Option<Self>> {
        if !root.is_system_root() {
            return Ok(None);
        }
        let path = match variable("NOTIFY_SOCKET") {
            Some(path) => path,
            None => match tokio::time::timeout(SETUP_TIMEOUT, add_drop_in(root)).await? {
                Ok(true) => SYSTEM_SOCKET.to_owned(),
                Ok(false) => return Ok(None),
                Err(error) => return Err(io::Error::other(error)),
            },
        };
        let address = match path.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Some(Self { socket, address }))
    }

    /// Tells systemd to restart the agent unless this is called again within `timeout`.
    pub(super) fn feed(&self, timeout: Duration) {
        let message = format!("WATCHDOG_USEC={}\nWATCHDOG=1", timeout.as_micros());
        if let Err(error) = self.socket.send_to_addr(message.as_bytes(), &self.address) {
            tracing::warn!("cannot notify systemd's watchdog: {error}");
        }
    }
}

/// The `WatchdogSec` that an operator has added to the unit.
pub(super) fn timeout_of_unit() -> Option<Duration> {
    variable("WATCHDOG_USEC")?
        .parse()
        .ok()
        .map(Duration::from_micros)
}

#[expect(
    clippy::disallowed_methods,
    reason = "systemd sets these variables, not a user"
)]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Returns `false` and changes nothing if this process runs outside the agent's unit.
async fn add_drop_in(root: &Root) -> Result<bool, UnitError> {
    if variable("INVOCATION_ID").is_none() {
        return Ok(false);
    }
    let units = Units::of(root).await?;
    if !units.processes(AGENT_UNIT).await?.contains(&process::id()) {
        return Ok(false);
    }
    let (directory, name) = WATCHDOG_DROP_IN
        .rsplit_once('/')
        .expect("the path has a directory");
    units.install(&root.path(directory), name, SETTINGS).await?;
    Ok(true)
}
