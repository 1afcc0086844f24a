//! The simulated host of a site for the check-in agent: its files, its running services and the
//! durations of tasks. Every task succeeds unless a fault rule makes it fail, and the files have
//! the content that the real agent generated. It has no operator, so no unit is ever suspended.

use std::collections::BTreeMap;

use agent_core::checkin::facts::Observation;
use agent_core::checkin::mailboxes::MailboxScan;
use agent_core::checkin::task::FileState;
use agent_core::checkin::{
    Activity, Enablement, HostState, InspectRequest, MANAGED, Task, TaskOutput, UnitStatus,
};
use agent_core::machine::TaskFailure;
use agent_core::time::Monotonic;
use protocol::checkin::Service;
use protocol::id::{ClusterId, NodeName};
use protocol::pbx::sync::UnitState;

use crate::faults::{NodeFaults, TargetNode};

/// The output of `nginx -V`.
const NGINX: &str = "nginx version: nginx/1.26.3 --with-stream --with-http_v3_module";
/// The mount table, which includes storage for volumes.
const MOUNTS: &str = "1 0 0:1 / / rw - ext4 root rw\n2 1 0:2 / /mnt/volumes rw - ceph volumes rw\n";

/// A simulated site host.
#[derive(Debug, Clone, Default)]
pub struct SimSite {
    hostname: String,
    files: BTreeMap<String, FileState>,
    staged: BTreeMap<String, FileState>,
    backups: BTreeMap<String, FileState>,
    mailboxes: MailboxScan,
    /// The services that are running.
    running: Vec<Service>,
    faults: Option<HostFaults>,
}

/// The fault rules, and the names by which they select this host.
#[derive(Debug, Clone)]
struct HostFaults {
    rules: NodeFaults,
    node: NodeName,
    cluster: ClusterId,
}

impl SimSite {
    /// Creates a freshly installed host.
    pub fn new(hostname: String) -> Self {
        Self {
            hostname,
            ..Self::default()
        }
    }

    /// Creates a freshly installed host that follows these fault rules.
    pub fn with_faults(node: NodeName, cluster: ClusterId, rules: NodeFaults) -> Self {
        Self {
            hostname: node.to_string(),
            faults: Some(HostFaults {
                rules,
                node,
                cluster,
            }),
            ..Self::default()
        }
    }

    /// The host's current state.
    pub fn observe(&self) -> Observation {
        let state = |service| {
            if self.running.contains(&service) {
                UnitState::Active
            } else {
                UnitState::Inactive
            }
        };
        let states = MANAGED.iter().map(|it| (it.service, state(it.service)));
        Observation {
            hostname: self.hostname.clone(),
            address: Some([10, 0, 0, 1].into()),
            states: states.collect(),
            missing: Vec::new(),
        }
    }

    /// The duration of a task on a small server, in milliseconds.
    pub(crate) fn task_cost_ms(task: &Task) -> u64 {
        match task {
            Task::Look(_) | Task::ReadMounts | Task::ReadMailboxes | Task::Clear(_) => 1,
            Task::Stage(_)
            | Task::Replace(_)
            | Task::PutBack(_)
            | Task::MakeFolders(_)
            | Task::MakeDirectory(_)
            | Task::CollectMailboxes(_) => 5,
            Task::Run(_) => 30,
            Task::Load(..) | Task::Enable(_) | Task::ReleaseLeases(_) | Task::Disable(_) => 200,
        }
    }

    /// Like `Self::task_cost_ms`, multiplied by a population's `tempo`.
    pub fn scaled_task_cost_ms(task: &Task, tempo: f64) -> u64 {
        (Self::task_cost_ms(task) as f64 * tempo).round() as u64
    }

    /// Performs a task that ends at `now`.
    ///
    /// # Errors
    /// If a fault rule makes the task fail.
    pub fn finish_task(&mut self, task: &Task, now: Monotonic) -> Result<TaskOutput, TaskFailure> {
        if let Some(HostFaults {
            rules,
            node,
            cluster,
        }) = &self.faults
            && is_nginx_test(task)
            && rules.fails_nginx_test(TargetNode { node, cluster }, now)
        {
            return Err(TaskFailure {
                message: "`nginx -t` failed (injected)".to_owned(),
                log_tail: Vec::new(),
            });
        }
        Ok(self.perform_task(task))
    }
    pub fn perform_task(&mut self, task: &Task) -> TaskOutput {
        match task {
            Task::Look(request) => return TaskOutput::Seen(Box::new(self.inspect(request))),
            Task::ReadMounts => return TaskOutput::Mounts(MOUNTS.to_owned()),
            Task::ReadMailboxes => return TaskOutput::Mailboxes(self.mailboxes.clone()),
            Task::CollectMailboxes(plan) => self.mailboxes.unclaimed.clone_from(&plan.unclaimed),
            Task::Run(_) | Task::MakeDirectory(_) | Task::ReleaseLeases(_) => {}
            Task::MakeFolders(directories) => {
                let specs = directories.iter();
                self.files.extend(
                    specs.map(|directory| (directory.path.clone(), directory.expected_state())),
                );
            }
            Task::Disable(service) => self.running.retain(|it| it != service),
            Task::Stage(files) => {
                for file in files {
                    self.backups.remove(&file.path);
                    self.staged.insert(file.path.clone(), file.expected_state());
                }
            }
            Task::Replace(replacements) => {
                for replacement in replacements {
                    let Some(new) = self.staged.remove(&replacement.path) else {
                        continue;
                    };
                    let previous = self.files.insert(replacement.path.clone(), new);
                    if let Some(previous) = previous {
                        self.backups.insert(replacement.path.clone(), previous);
                    }
                }
            }
            Task::PutBack(replacements) => {
                for replacement in replacements {
                    if let Some(previous) = self.backups.remove(&replacement.path) {
                        self.files.insert(replacement.path.clone(), previous);
                    } else if !replacement.was_there {
                        self.files.remove(&replacement.path);
                    }
                }
            }
            Task::Clear(replacements) => {
                for replacement in replacements {
                    self.staged.remove(&replacement.path);
                    self.backups.remove(&replacement.path);
                }
            }
            Task::Load(service, _) | Task::Enable(service) => {
                if !self.running.contains(service) {
                    self.running.push(*service);
                }
            }
        }
        TaskOutput::Plain
    }

    fn inspect(&self, request: &InspectRequest) -> HostState {
        let files = request
            .files
            .iter()
            .filter_map(|path| Some((path.clone(), self.files.get(path)?.clone())));
        let units = MANAGED.iter().filter(|it| request.units.contains(&it.unit));
        let units = units.map(|managed| {
            let is_running = self.running.contains(&managed.service);
            // A mail unit is down only before the claim, or because the agent has disabled it.
            let awaits_agent = managed.is_switched && !is_running;
            let status = UnitStatus {
                activity: if is_running {
                    Activity::Running
                } else {
                    Activity::NeverStarted
                },
                enablement: if awaits_agent {
                    Enablement::Disabled
                } else {
                    Enablement::Enabled
                },
                awaits_agent,
            };
            (managed.unit, status)
        });
        HostState {
            files: files.collect(),
            units: units.collect(),
            nginx_build: NGINX.to_owned(),
            nginx_runs: self.running.contains(&Service::Nginx),
            ..HostState::default()
        }
    }
}

fn is_nginx_test(task: &Task) -> bool {
    let Task::Run(command) = task else {
        return false;
    };
    command.first().is_some_and(|program| program == "nginx")
        && command.iter().any(|argument| argument == "-t")
}
