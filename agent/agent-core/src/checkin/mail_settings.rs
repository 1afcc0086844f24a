//! The mail settings of a run, with the default paths of the packages.

use protocol::checkin::snapshot::PlaintextSecret;

/// Postfix's queue directory. Postfix sees no other part of the file system, so the sockets that it
/// uses must be inside.
pub const QUEUE: &str = "/var/spool/postfix";

/// Postfix's main file.
pub const MAIN_CF: &str = "/etc/postfix/main.cf";

/// The host's mail paths and settings (ENV-1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MailSettings {
    /// The agent's state directory, which contains OpenDKIM's tables and keys.
    pub state: String,
    /// The Manager's URL, which is the base of unsubscribe links (MAIL-6).
    pub manager: String,
    /// The helper's installation directory.
    pub helper: String,
    /// The directory of the helper's socket.
    pub helper_socket: String,
    /// The directory of OpenDKIM's socket.
    pub opendkim_socket: String,
    /// The directory of the mailboxes.
    pub mailboxes: String,
    /// The file that records how long each mailbox has been without an account.
    pub unclaimed: String,
    /// How long a mailbox without an account is retained, in seconds.
    pub retention: u64,
    /// Postfix's database password. A database on the same host needs none.
    pub postfix_password: Option<PlaintextSecret>,
    /// Dovecot's database password.
    pub dovecot_password: Option<PlaintextSecret>,
}

impl Default for MailSettings {
    /// The layout of the packages.
    fn default() -> Self {
        Self {
            state: "/var/lib/opensource-agent".to_owned(),
            manager: String::new(),
            helper: "/opt/opensource-server/mail-helper".to_owned(),
            helper_socket: format!("{QUEUE}/mail-helper"),
            opendkim_socket: format!("{QUEUE}/opendkim"),
            mailboxes: "/var/vmail".to_owned(),
            unclaimed: "/var/vmail/.gc-state.json".to_owned(),
            retention: 30 * 24 * 60 * 60,
            postfix_password: None,
            dovecot_password: None,
        }
    }
}
