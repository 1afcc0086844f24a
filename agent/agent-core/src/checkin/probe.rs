//! Checks that a renderer asks the host to perform during an inspection.

use protocol::checkin::snapshot::PlaintextSecret;
use serde::{Deserialize, Serialize};

use super::mail::forwarding::VIEW;

/// A check that either passes or fails with a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Probe {
    /// A supported postsrsd is installed, and no other program uses its ports.
    PostsrsdUsable,
    /// postsrsd is running, and listens.
    PostsrsdRuns,
    /// The SASL mechanisms for password logins are installed.
    SaslModules,
    /// Postfix can query an SQL table. The failure message is that of `postmap`.
    SqlLookup {
        /// `pgsql` or `mysql`.
        driver: String,
        /// The table's configuration file, without the password, which the host adds.
        table: String,
    },
    /// nginx accepts the certificate of this authentication server.
    ServerCertificate { host: String, port: u16 },
    /// This name or address belongs to the host itself.
    IsThisHost(String),
    /// The kernel supports IPv6 sockets.
    Ipv6,
    /// OpenDKIM can sign with this PEM key.
    DkimKey(PlaintextSecret),
    /// The running Dovecot can look up passwords and mailboxes.
    DovecotLookup,
    /// A daemon listens on this Unix socket, or does so within a few seconds.
    Listens(String),
    /// Postfix knows all of the operator's parameters, and takes mail with them.
    PostfixSettings,
    /// No mail has been waiting for the relay for several minutes.
    RelayTakesMail,
}

/// Why a [`Probe`] failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ProbeFailure {
    pub cause: ProbeCause,
    pub message: String,
}

/// The causes that the agent distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeCause {
    /// The database has no view for forwarding. MySQL also reports a missing grant in this way.
    ForwardsMissing,
    /// PostgreSQL has the view but no grant.
    ForwardsDenied,
    Other,
}

impl ProbeFailure {
    /// Parses the error of [`Probe::SqlLookup`]. `postmap` has one exit code for all errors, and
    /// prints the database's message.
    pub fn of_postmap(message: &str) -> Self {
        let cause = if !message.contains(VIEW) {
            ProbeCause::Other
        } else if message.contains("permission denied") {
            ProbeCause::ForwardsDenied
        } else {
            ProbeCause::ForwardsMissing
        };
        let message = message.to_owned();
        Self { cause, message }
    }
}

impl From<String> for ProbeFailure {
    fn from(message: String) -> Self {
        let cause = ProbeCause::Other;
        Self { cause, message }
    }
}
