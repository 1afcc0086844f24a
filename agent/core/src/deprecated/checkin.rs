//! The released check-in agent, and its tasks.
//!
//! [`InspectRequest`] and [`HostState`] have no field for probes. Their hosts expect them in
//! `files`, under keys that are not paths.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::checkin::Service;
use protocol::internal::released_enum;

use super::machine::released_agent;
use crate::checkin::certificate::certificate_files;
use crate::checkin::mailboxes::{CollectionPlan, MailboxScan};
use crate::checkin::probe::Probe;
use crate::checkin::task::{DirectorySpec, File, FileReplacement, FileState, Load};
use crate::checkin::volumes::Directory;
use crate::internal::{Successor, checkin as internal};
use crate::machine::{Action, Evidence, Input, Machine, Wake};
use crate::seed::Seed;
use crate::time::Now;

const PROBE_PREFIX: &str = "probe:";

released_agent! {
    /// The state machine of one run of `opensource-agent`.
    internal::Agent
}

released_enum! {
    /// A task for the host.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Task: internal::Task {
        /// Creates missing directories and sets their owners and modes.
        MakeFolders(value: Vec<DirectorySpec>),
        /// Writes files to their staging paths.
        Stage(value: Vec<File>),
        /// Runs a command, which must succeed.
        Run(value: Vec<String>),
        /// Backs up these files and moves the staged files into place.
        Replace(value: Vec<FileReplacement>),
        /// Restores the backups that exist, and removes files that did not exist before.
        PutBack(value: Vec<FileReplacement>),
        /// Removes the staged and backup copies of these files.
        Clear(value: Vec<FileReplacement>),
        /// Makes a service load its configuration, or starts it.
        Load(value: Service, second: Load),
        /// Starts a service and enables it at boot.
        Enable(value: Service),
        /// Stops a service and disables it at boot.
        Disable(value: Service),
        /// Lists the mailboxes and reads the record of those without an account. Changes nothing.
        ReadMailboxes,
        /// Removes expired mailboxes and writes the record of the remaining unclaimed ones
        /// (MAIL-4).
        CollectMailboxes(value: CollectionPlan),
        /// Reads `/proc/self/mountinfo`.
        ReadMounts,
        /// Creates a directory if it is missing, and sets its owner and mode unless it is in use
        /// (VOL-2).
        MakeDirectory(value: Directory),
    }
    changed {
        /// Inspects the host without changing it.
        Look(InspectRequest),
    }
    into {
        Task::Look(request) => Self::Look(request.into()),
    }
    from {
        internal::Task::Look(request) => Self::Look(request.into()),
    }
}

released_enum! {
    /// The output of a successful task.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum TaskOutput: internal::TaskOutput {
        Plain,
        /// The content of `/proc/self/mountinfo`.
        Mounts(value: String),
        Mailboxes(value: MailboxScan),
    }
    changed {
        Seen(Box<HostState>),
    }
    into {
        TaskOutput::Seen(state) => Self::Seen(Box::new((*state).into())),
    }
    from {
        internal::TaskOutput::Seen(state) => Self::Seen(Box::new((*state).into())),
        internal::TaskOutput::Suspended(_) => Self::Plain,
        internal::TaskOutput::MissingWorkers(_) => Self::Plain,
    }
}

impl Task {
    /// The task's timeout in milliseconds.
    pub fn ms_max(&self) -> u64 {
        internal::Task::from(self.clone()).ms_max()
    }
}

/// The host inputs that a service's files depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InspectRequest {
    /// The paths of the files and directories to read.
    pub files: Vec<String>,
    /// The domains whose certificates are needed.
    pub certificates: BTreeSet<String>,
    /// Whether to inspect the nginx installation.
    pub nginx: bool,
    /// URLs of authentication servers, which nginx must be able to resolve.
    pub auth_servers: BTreeSet<String>,
    /// Ports that nginx is to open, each with whether it is UDP.
    pub ports: BTreeSet<(u16, bool)>,
}

/// The result of an [`InspectRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostState {
    /// The existing files, by path.
    pub files: BTreeMap<String, FileState>,
    /// A fingerprint of each domain's certificate, so that a renewal causes a reload.
    pub certificates: BTreeMap<String, String>,
    /// The domains without a usable certificate, each with the reason.
    pub no_certificate: BTreeMap<String, String>,
    /// Files for which an interrupted run left a staged or backup copy.
    pub left_over: Vec<String>,
    /// Whether nginx is known to be running.
    pub nginx_runs: bool,
    /// The output of `nginx -V`.
    pub nginx_build: String,
    /// The file names in nginx's directory of enabled modules.
    pub nginx_modules: Vec<String>,
    /// The authentication servers that nginx cannot use, each with the reason.
    pub bad_auth_servers: BTreeMap<String, String>,
    /// The ports that another process uses.
    pub busy_ports: BTreeSet<(u16, bool)>,
    /// The spelling of a domain in its certificate's file name, where it has capitals.
    pub certificate_names: BTreeMap<String, String>,
}

fn key_of(probe: &Probe) -> String {
    let json = serde_json::to_string(probe).expect("a probe always serializes to JSON");
    format!("{PROBE_PREFIX}{json}")
}

fn probe_of(key: &str) -> Option<Probe> {
    serde_json::from_str(key.strip_prefix(PROBE_PREFIX)?).ok()
}

impl InspectRequest {
    /// The entries of `files` that are paths.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.files.iter().filter(|it| !it.starts_with(PROBE_PREFIX))
    }

    /// The entries of `files` that are probes.
    pub fn probes(&self) -> impl Iterator<Item = Probe> {
        self.files.iter().filter_map(|key| probe_of(key))
    }
}

impl HostState {
    /// A file's content; empty if there is none.
    pub fn text(&self, path: &str) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(
            self.files
                .get(path)
                .and_then(|it| it.content.as_deref())
                .unwrap_or_default(),
        )
    }

    /// The paths of a domain's certificate and key.
    pub fn certificate_files(&self, domain: &str) -> (String, String) {
        certificate_files(
            self.certificate_names
                .get(domain)
                .map_or(domain, String::as_str),
        )
    }

    pub fn set_probe_result(&mut self, probe: &Probe, result: Result<(), String>) {
        let state = FileState {
            content: result.err().map(String::into_bytes),
            mode: 0,
            owner: String::new(),
        };
        self.files.insert(key_of(probe), state);
    }
}

#[doc(hidden)]
impl From<InspectRequest> for internal::InspectRequest {
    fn from(released: InspectRequest) -> Self {
        Self {
            probes: released.probes().collect(),
            files: released.paths().cloned().collect(),
            certificates: released.certificates,
            nginx: released.nginx,
            auth_servers: released.auth_servers,
            ports: released.ports,
            ..Self::default()
        }
    }
}

#[doc(hidden)]
impl From<internal::InspectRequest> for InspectRequest {
    fn from(mut successor: internal::InspectRequest) -> Self {
        // A key must not appear among the paths, which may be logged.
        successor
            .probes
            .retain(|it| !matches!(it, Probe::DkimKey(_)));
        successor.files.extend(successor.probes.iter().map(key_of));
        Self {
            files: successor.files,
            certificates: successor.certificates,
            nginx: successor.nginx,
            auth_servers: successor.auth_servers,
            ports: successor.ports,
        }
    }
}

#[doc(hidden)]
impl From<HostState> for internal::HostState {
    fn from(mut released: HostState) -> Self {
        let probes = released
            .files
            .extract_if(.., |key, _| key.starts_with(PROBE_PREFIX));
        let probes = probes.filter_map(|(key, state)| {
            let probe = probe_of(&key)?;
            let error = state.content.map(|content| {
                let message = String::from_utf8_lossy(&content);
                match probe {
                    Probe::SqlLookup { .. } => internal::ProbeFailure::of_postmap(&message),
                    _ => message.into_owned().into(),
                }
            });
            Some((probe, error.map_or(Ok(()), Err)))
        });
        // These hosts mark a missing file by starting the reason with its path.
        let absent = released
            .no_certificate
            .iter()
            .filter(|(_, reason)| reason.starts_with('/'));
        Self {
            probes: probes.collect(),
            absent_certificates: absent.map(|(domain, _)| domain.clone()).collect(),
            files: released.files,
            certificates: released.certificates,
            no_certificate: released.no_certificate,
            left_over: released.left_over,
            nginx_runs: released.nginx_runs,
            nginx_build: released.nginx_build,
            nginx_modules: released.nginx_modules,
            bad_auth_servers: released.bad_auth_servers,
            busy_ports: released.busy_ports,
            certificate_names: released.certificate_names,
            ..Self::default()
        }
    }
}

#[doc(hidden)]
impl From<internal::HostState> for HostState {
    fn from(successor: internal::HostState) -> Self {
        let mut released = Self {
            files: successor.files,
            certificates: successor.certificates,
            no_certificate: successor.no_certificate,
            left_over: successor.left_over,
            nginx_runs: successor.nginx_runs,
            nginx_build: successor.nginx_build,
            nginx_modules: successor.nginx_modules,
            bad_auth_servers: successor.bad_auth_servers,
            busy_ports: successor.busy_ports,
            certificate_names: successor.certificate_names,
        };
        for (probe, result) in successor.probes {
            released.set_probe_result(&probe, result.map_err(|it| it.message));
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_error_of_a_released_host_keeps_its_cause() {
        let probe = Probe::SqlLookup {
            driver: "pgsql".to_owned(),
            table: String::new(),
        };
        let mut released = HostState::default();
        let message = "permission denied for view mail_forwards_v";
        released.set_probe_result(&probe, Err(message.to_owned()));
        let successor = internal::HostState::from(released.clone());
        let failure = successor.probes[&probe].as_ref().unwrap_err();
        assert_eq!(failure.cause, internal::ProbeCause::ForwardsDenied);
        assert_eq!(HostState::from(successor), released);
    }
}
