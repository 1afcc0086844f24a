//! Reboots the node: through logind, which waits for delay locks such as the one for the kubelet's
//! graceful shutdown, and otherwise directly. A block lock never prevents the reboot, because a
//! rollback must happen.
//!
//! With systemd 257 and no polkit, a block lock forces the direct reboot.

use std::time::Duration;

use agent_drive::files::Root;
use tokio::time::{sleep, timeout};
use zbus::proxy::CacheProperties;

use crate::host::systemd::{self, UnitError};

/// The time for logind to respond, and to act once its delay has passed.
const LOGIND_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits the wait if `InhibitDelayMaxSec` is infinite.
const DELAY_MAX: Duration = Duration::from_mins(20);
/// `SD_LOGIND_SKIP_INHIBITORS`, which does not affect delay locks. Even root needs polkit for it.
const SKIP_BLOCK_LOCKS: u64 = 1 << 4;
const UNSUPPORTED: [&str; 2] = [
    "org.freedesktop.DBus.Error.InvalidArgs",
    "org.freedesktop.DBus.Error.UnknownMethod",
];
const IN_PROGRESS: &str = "org.freedesktop.login1.OperationInProgress";

#[zbus::proxy(
    interface = "org.freedesktop.login1.Manager",
    default_service = "org.freedesktop.login1",
    default_path = "/org/freedesktop/login1"
)]
trait Login {
    fn reboot(&self, interactive: bool) -> zbus::Result<()>;
    fn reboot_with_flags(&self, flags: u64) -> zbus::Result<()>;
    #[zbus(property(emits_changed_signal = "false"), name = "InhibitDelayMaxUSec")]
    fn inhibit_delay_max_usec(&self) -> zbus::Result<u64>;
}

/// Returns once the shutdown has begun.
pub(super) async fn reboot(root: &Root) -> Result<(), UnitError> {
    if root.is_system_root() {
        match through_logind(root).await {
            Ok(()) => return Ok(()),
            Err(cause) => tracing::warn!("rebooting without logind and its delay locks: {cause}"),
        }
    }
    systemd::reboot(root).await
}

/// Why logind did not reboot the node.
#[derive(Debug, thiserror::Error)]
enum LogindError {
    #[error("it does not respond")]
    NoResponse,
    #[error(transparent)]
    Bus(#[from] zbus::Error),
    #[error("it accepted the request and did not reboot")]
    NoShutdown,
}

async fn through_logind(root: &Root) -> Result<(), LogindError> {
    let response = timeout(LOGIND_TIMEOUT, request_reboot()).await;
    let delay = response.map_err(|_| LogindError::NoResponse)??;
    let shutdown = async {
        while !systemd::is_shutting_down(root).await {
            sleep(Duration::from_secs(1)).await;
        }
    };
    let begun = timeout(delay.min(DELAY_MAX) + LOGIND_TIMEOUT, shutdown).await;
    begun.map_err(|_| LogindError::NoShutdown)
}

/// Returns the longest time for which logind delays the reboot.
async fn request_reboot() -> zbus::Result<Duration> {
    let bus = zbus::Connection::system().await?;
    let login = LoginProxy::builder(&bus).cache_properties(CacheProperties::No);
    let login = login.build().await?;
    let delay = Duration::from_micros(login.inhibit_delay_max_usec().await?);
    let mut result = login.reboot_with_flags(SKIP_BLOCK_LOCKS).await;
    // Before version 257, logind rejects the flag, and block locks do not apply to root.
    if is_error(&result, &UNSUPPORTED) {
        result = login.reboot(false).await;
    }
    // The agent may have restarted while logind was waiting.
    if is_error(&result, &[IN_PROGRESS]) {
        Ok(delay)
    } else {
        result.map(|()| delay)
    }
}

fn is_error(result: &zbus::Result<()>, names: &[&str]) -> bool {
    matches!(result, Err(error) if systemd::is_reply(error, names))
}
