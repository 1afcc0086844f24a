//! Keeps requests to systemd working while D-Bus restarts or systemd re-executes itself (FAIL-10).

use std::time::Duration;

use tokio::time::{Instant, sleep};
use zbus::{Connection, DBusError as _};

/// How long a request is repeated. A restart of D-Bus or systemd usually takes less than a second.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The bus's replies while systemd is not connected to it.
const ABSENT: [&str; 6] = [
    "org.freedesktop.DBus.Error.NoReply",
    "org.freedesktop.DBus.Error.Disconnected",
    "org.freedesktop.DBus.Error.NameHasNoOwner",
    "org.freedesktop.DBus.Error.ServiceUnknown",
    "org.freedesktop.DBus.Error.Spawn.ChildExited",
    "org.freedesktop.DBus.Error.TimedOut",
];

/// Runs requests that are safe to repeat, and repeats them while systemd is briefly unreachable.
///
/// Once `bus` has closed, each call opens a connection of its own. That takes about a millisecond,
/// and needs no shared state.
pub(super) async fn with_reconnect<T, F>(
    bus: &Connection,
    requests: impl Fn(Connection) -> F,
) -> zbus::Result<T>
where
    F: Future<Output = zbus::Result<T>>,
{
    with_reconnect_for(OUTAGE_MAX, bus, requests).await
}

/// Like [`with_reconnect`], with another limit for the outage.
pub(super) async fn with_reconnect_for<T, F>(
    outage_max: Duration,
    bus: &Connection,
    requests: impl Fn(Connection) -> F,
) -> zbus::Result<T>
where
    F: Future<Output = zbus::Result<T>>,
{
    let deadline = Instant::now() + outage_max;
    loop {
        let result = match open(bus).await {
            Ok(bus) => Box::pin(requests(bus)).await,
            Err(error) => Err(error),
        };
        match result {
            Err(error) if is_interruption(&error) && Instant::now() < deadline => {
                tracing::debug!("repeating a request to systemd: {error}");
                sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Returns `bus`, or a new connection if it has closed.
async fn open(bus: &Connection) -> zbus::Result<Connection> {
    if bus.is_closed() {
        Box::pin(Connection::system()).await
    } else {
        Ok(bus.clone())
    }
}

/// Whether systemd's reply did not arrive. systemd may still have received the request.
pub(super) fn is_interruption(error: &zbus::Error) -> bool {
    let is_transport = matches!(
        error,
        zbus::Error::InputOutput(_) | zbus::Error::Connection(..) | zbus::Error::Handshake(_)
    );
    is_transport || is_reply(error, &ABSENT)
}

/// Whether the error is a reply with one of these names. zbus has a separate variant for the names
/// that D-Bus itself defines.
pub(in crate::host) fn is_reply(error: &zbus::Error, names: &[&str]) -> bool {
    match error {
        zbus::Error::MethodError(name, ..) => names.contains(&name.as_str()),
        zbus::Error::FDO(error) => names.contains(&error.name().as_str()),
        _ => false,
    }
}

/// An error reply as zbus reports it.
#[cfg(test)]
pub(super) fn reply(name: &str) -> zbus::Error {
    let call = zbus::Message::method_call("/", "StartUnit")
        .build(&())
        .unwrap();
    let error = zbus::Error::MethodError(name.try_into().unwrap(), None, call);
    zbus::fdo::Error::from(error).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule FAIL-10
    #[test]
    fn only_a_missing_reply_is_an_interruption() {
        let closed = std::io::Error::from(std::io::ErrorKind::UnexpectedEof);
        assert!(is_interruption(&closed.into()));
        for name in ABSENT {
            assert!(is_interruption(&reply(name)), "{name}");
        }
        for name in [
            "org.freedesktop.DBus.Error.AccessDenied",
            "org.freedesktop.systemd1.NoSuchUnit",
        ] {
            assert!(!is_interruption(&reply(name)), "{name}");
        }
    }
}
