//! The simulated host of a site, as the agent that checks in finds it: files, what its services have loaded, and what everything
//! takes. It does what it is asked, and what is in its files is what the true agent has written.

use std::collections::BTreeMap;

use agent_core::checkin::facts::Observation;
use agent_core::checkin::services::MANAGED;
use agent_core::checkin::task::{FileState, HostState, InspectRequest, Task, TaskOutput};
use protocol::checkin::{Service, UnitState};

/// What its nginx says of itself.
const NGINX: &str = "nginx version: nginx/1.26.3 --with-stream --with-http_v3_module";
/// What is mounted there: storage for volumes.
const MOUNTS: &str = "1 0 0:1 / / rw - ext4 root rw\n2 1 0:2 / /mnt/volumes rw - ceph volumes rw\n";

/// A host.
#[derive(Debug, Clone, Default)]
pub struct SimSite {
    hostname: String,
    files: BTreeMap<String, FileState>,
    staged: BTreeMap<String, FileState>,
    kept: BTreeMap<String, FileState>,
    /// Services that have been loaded once.
    running: Vec<Service>,
}

impl SimSite {
    /// One that was just installed.
    pub fn new(hostname: String) -> Self {
        Self {
            hostname,
            ..Self::default()
        }
    }

    /// What a look shows.
    pub fn observe(&self) -> Observation {
        let state = |service| match self.running.contains(&service) {
            true => UnitState::Active,
            false => UnitState::Inactive,
        };
        let states = MANAGED.iter().map(|it| (it.service, state(it.service)));
        Observation {
            hostname: self.hostname.clone(),
            address: Some([10, 0, 0, 1].into()),
            states: states.collect(),
            missing: Vec::new(),
        }
    }

    /// What a task takes on a small server, in milliseconds.
    pub fn cost_ms(task: &Task) -> u64 {
        match task {
            Task::Look(_) | Task::ReadMounts | Task::ReadMailboxes | Task::Clear(_) => 1,
            Task::Stage(_)
            | Task::Replace(_)
            | Task::PutBack(_)
            | Task::MakeFolders(_)
            | Task::MakeDirectory(_)
            | Task::CollectMailboxes(_) => 5,
            Task::Run(_) => 30,
            Task::Load(..) | Task::Enable(_) | Task::Disable(_) => 200,
        }
    }

    /// Does a task.
    pub fn perform(&mut self, task: &Task) -> TaskOutput {
        match task {
            Task::Look(look) => return TaskOutput::Seen(Box::new(self.look(look))),
            Task::ReadMounts => return TaskOutput::Mounts(MOUNTS.to_owned()),
            Task::ReadMailboxes => return TaskOutput::Mailboxes(Default::default()),
            Task::Run(_) | Task::MakeDirectory(_) | Task::CollectMailboxes(_) => {}
            Task::MakeFolders(folders) => {
                let made = folders.iter();
                self.files
                    .extend(made.map(|folder| (folder.path.clone(), folder.expected_state())));
            }
            Task::Disable(service) => self.running.retain(|it| it != service),
            Task::Stage(files) => {
                for file in files {
                    self.kept.remove(&file.path);
                    self.staged.insert(file.path.clone(), file.expected_state());
                }
            }
            Task::Replace(places) => {
                for place in places {
                    let Some(new) = self.staged.remove(&place.path) else {
                        continue;
                    };
                    let before = self.files.insert(place.path.clone(), new);
                    self.kept.extend(before.map(|it| (place.path.clone(), it)));
                }
            }
            Task::PutBack(places) => {
                for place in places {
                    match self.kept.remove(&place.path) {
                        Some(before) => _ = self.files.insert(place.path.clone(), before),
                        None if place.was_there => {}
                        None => _ = self.files.remove(&place.path),
                    }
                }
            }
            Task::Clear(places) => {
                for place in places {
                    self.staged.remove(&place.path);
                    self.kept.remove(&place.path);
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

    fn look(&self, look: &InspectRequest) -> HostState {
        let files = look.files.iter();
        let files = files.filter_map(|path| Some((path.clone(), self.files.get(path)?.clone())));
        HostState {
            files: files.collect(),
            nginx_build: NGINX.to_owned(),
            nginx_runs: self.running.contains(&Service::Nginx),
            ..HostState::default()
        }
    }
}
