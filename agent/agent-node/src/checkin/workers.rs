//! Finds nginx's processes. The workers of earlier configurations stay until their last connection
//! or UDP session ends (SVC-16). The agent must not end them: a worker that gets SIGTERM never
//! returns its `limit_conn` counts, and nginx keeps those counts until it restarts.

use std::fs;

use agent_core::checkin::ManagedService;
use agent_drive::files::Root;
use procfs::process::Process;
use protocol::checkin::Service;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use crate::host::systemd::{UnitError, Units};

const PID_FILE: &str = "/run/nginx.pid";
/// A master renames its PID file to this before it starts a master with a new binary.
const OLD_PID_FILE: &str = "/run/nginx.pid.oldbin";
const MASTER_TITLE: &str = "nginx: master process";
const WORKER_TITLE: &str = "nginx: worker process";
const OLD_WORKER_TITLE: &str = "nginx: worker process is shutting down";

/// The IDs of the processes in nginx's unit.
#[derive(Debug, Default)]
pub(super) struct NginxProcesses {
    /// The newest master. After a package upgrade, systemd's main process is still the old master,
    /// until that master's last connection ends.
    pub(super) master: Option<u32>,
    /// Whether an upgrade has started a new master that cannot handle a signal yet.
    pub(super) is_upgrading: bool,
    pub(super) workers: Vec<u32>,
    pub(super) old_workers: Vec<u32>,
}

impl NginxProcesses {
    pub(super) async fn find(root: &Root, units: &Units) -> Result<Self, UnitError> {
        let unit = ManagedService::of(Service::Nginx).unit;
        let all = units.processes(unit).await?;
        let master = master_pid(root).filter(|pid| all.contains(pid));
        let has_old_master = read_pid(root, OLD_PID_FILE).is_some_and(|pid| all.contains(&pid));
        let has_started = |pid| title(root, pid).starts_with(MASTER_TITLE);
        let mut processes = Self {
            master,
            is_upgrading: has_old_master && !master.is_some_and(has_started),
            ..Self::default()
        };
        for pid in all {
            let title = title(root, pid);
            if title.starts_with(OLD_WORKER_TITLE) {
                processes.old_workers.push(pid);
            } else if title.starts_with(WORKER_TITLE) {
                processes.workers.push(pid);
            }
        }
        Ok(processes)
    }
}

/// The file may be left from a master that was killed.
pub(super) fn master_pid(root: &Root) -> Option<u32> {
    read_pid(root, PID_FILE)
}

fn read_pid(root: &Root, file: &str) -> Option<u32> {
    let text = fs::read_to_string(root.path(file)).ok()?;
    text.trim().parse().ok()
}

pub(super) fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}

/// `None` if the process has exited, which a worker may do at any time.
pub(super) fn process(root: &Root, pid: u32) -> Option<Process> {
    Process::new_with_root(root.path(format!("/proc/{pid}"))).ok()
}

/// Empty if the process has exited.
fn title(root: &Root, pid: u32) -> String {
    let words = process(root, pid).and_then(|it| it.cmdline().ok());
    words.unwrap_or_default().join(" ")
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OldWorkers {
    pub(super) pids: Vec<u32>,
    /// The sum of their resident heaps. Workers of one configuration share a part of that.
    pub(super) memory_bytes: u64,
}

impl OldWorkers {
    pub(super) async fn find(root: &Root, units: &Units) -> Self {
        // A unit that is not loaded has no processes.
        let processes = NginxProcesses::find(root, units).await;
        let pids = processes.unwrap_or_default().old_workers;
        let kibibytes = pids
            .iter()
            .filter_map(|pid| process(root, *pid)?.status().ok()?.rssanon);
        let memory_bytes = kibibytes.sum::<u64>() * 1024;
        Self { pids, memory_bytes }
    }
}
