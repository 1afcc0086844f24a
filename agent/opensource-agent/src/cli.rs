//! The command line of `opensource-agent`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

const ABOUT: &str = "\
Examples:
  opensource-agent                 check in once (the timer does this every 30 s)
  opensource-agent check           show pending changes as a diff
  opensource-agent status          show whether the agent and its services work
  systemctl status opensource-agent.timer
  journalctl -u opensource-agent.service

Environment (from /etc/opensource-agent/environment, or /etc/environment, which every login gets):
  SITE_ID          the site's ID in the Manager (required)
  MANAGER_URL      the Manager's URL, such as http://192.168.1.10:3000 (required)
  API_KEY          the Manager's API key; not needed on its own machine
  AGENT_SERVICES   service groups to manage [default: nginx,dnsmasq]
  AGENT_CA_FILE    PEM file with further CAs for authentication servers and the mail relay
  STATE_DIRECTORY  [default: /var/lib/opensource-agent]
  LOG_LEVEL        error, warn, info or debug [default: info]
  METRICS_DIR      the directory of node_exporter's textfile collector [default: no metrics]

Environment of a mail host:
  MAIL_POSTFIX_DB_PASSWORD  Postfix's password for a database on another host
  MAIL_DOVECOT_DB_PASSWORD  Dovecot's password for a database on another host
  MAIL_HELPER_DIR           the directory of the mail helper
  MAIL_HELPER_SOCKET_DIR    the directory of its socket
  OPENDKIM_SOCKET_DIR       the directory of OpenDKIM's socket
  VMAIL_DIR                 the directory of the mailboxes [default: /var/vmail]
  GC_STATE_FILE             the record of the accounts that this host has seen
  GC_RETENTION_MS           how long a deleted account's mailbox stays [default: 30 days]

Your own settings, in /etc/opensource-agent:
  nginx.conf, dovecot.conf, postfix-main.cf, postfix-master.cf

Exit codes:
  0 finished; service failures were reported to the Manager
  1 the check-in failed, or the host's state is unusable
  2 wrong usage or settings
  3 `status` found a problem";

/// Check in with a site's Manager once and apply its nginx, dnsmasq and mail configuration
#[derive(Debug, Parser)]
#[command(name = "opensource-agent", version = env!("BUILD_VERSION"), after_help = ABOUT)]
pub(crate) struct Cli {
    /// A command to run instead of a check-in.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Use DIR as the file system root, run programs from it, and leave systemd alone
    #[arg(long, global = true, value_name = "DIR", default_value = "/")]
    pub root: PathBuf,
}

/// Subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show what a run would change, without changing anything
    Check {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check in with the unit's settings, and try failed changes again now, which may restart their
    /// daemons
    Retry,
    /// Show the result of the last run and the state of the services
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a shell completion script
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the manual page
    Man,
}
