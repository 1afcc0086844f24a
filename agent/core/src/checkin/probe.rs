//! Checks that a renderer asks the host to perform during an inspection.

use protocol::checkin::snapshot::PlaintextSecret;
use serde::{Deserialize, Serialize};

/// A check that either passes or fails with a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Probe {
    /// A supported postsrsd is installed, and no other program uses its ports.
    PostsrsdUsable,
    /// postsrsd is running.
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
    /// The kernel supports IPv6 sockets.
    Ipv6,
    /// OpenDKIM can sign with this PEM key.
    DkimKey(PlaintextSecret),
    /// The running Dovecot can look up passwords and mailboxes.
    DovecotLookup,
    /// A daemon listens on this Unix socket, or does so within a few seconds.
    Listens(String),
}
