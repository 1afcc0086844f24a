//! The test harness: a Manager with scripted responses, and a host with in-memory files, programs
//! and units. Tests configure all failures in advance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::{BootFacts, Observation};
use agent_core::checkin::log_event::{LogEvent, RunOutcome};
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::mailboxes::MailboxScan;
use agent_core::checkin::nginx::MissingWorkers;
use agent_core::checkin::task::{File, FileState, Load};
use agent_core::checkin::{
    Activity, Agent, Enablement, HostState, InspectRequest, MANAGED, ManagedService, Task,
    TaskOutput, UnitStatus, dnsmasq,
};
use agent_core::journal::Recorded;
use agent_core::machine::{Action, Input, Machine as _, StoreFailure, TaskFailure, Unreachable};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now, Wall};
use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{CheckIn, CheckInErrorResponse, Group, Reply, Service, SiteId};
use protocol::pbx::sync::UnitState;
use serde_json::value::RawValue;

/// A simulated host and its Manager.
#[derive(Debug, Default)]
pub(crate) struct World {
    pub(crate) disk: Durable,
    pub(crate) groups: Vec<Group>,
    /// Whether its Manager is on the same host.
    pub(crate) is_with_manager: bool,
    /// Services whose units are active.
    pub(crate) running: BTreeSet<Service>,
    /// Why a unit is down, unless it was never started.
    down: BTreeMap<Service, (Activity, Enablement)>,
    /// The mail units that the agent has enabled.
    switched_on: BTreeSet<Service>,
    /// The operator stops this service after the task.
    pub(crate) stops_after: Option<(&'static str, Service)>,
    /// The current files.
    pub(crate) files: BTreeMap<String, FileState>,
    backups: BTreeMap<String, FileState>,
    staged: BTreeMap<String, File>,
    /// The files as they were when each service last loaded its configuration.
    pub(crate) loaded: BTreeMap<Service, BTreeMap<String, FileState>>,
    pub(crate) responses: VecDeque<Result<Reply, Unreachable>>,
    /// The check-ins that the Manager received.
    pub(crate) requests: Vec<CheckIn>,
    /// A description of each task that was performed.
    pub(crate) performed: Vec<String>,
    /// The descriptions of the tasks that fail.
    pub(crate) failing_tasks: BTreeSet<&'static str>,
    /// The description of a task that fails the next time only.
    pub(crate) fails_once: Option<&'static str>,
    /// A daemon does not start while a file has this text.
    pub(crate) fatal_text: Option<(Service, &'static str)>,
    pub(crate) no_certificate: BTreeMap<String, String>,
    pub(crate) missing_workers: Option<MissingWorkers>,
    /// The workers that are missing after each of nginx's next loads. Later loads start all of
    /// them.
    pub(crate) missing_after_loads: VecDeque<MissingWorkers>,
    pub(crate) mounts: String,
    mailboxes: MailboxScan,
    pub(crate) log_events: Vec<LogEvent>,
    pub(crate) seconds: u64,
    /// Interrupts the run after this many side effects.
    pub(crate) interrupt_after: Option<usize>,
    pub(crate) effects: usize,
    pub(crate) disk_is_full: bool,
    /// The task after which the disk becomes full.
    pub(crate) disk_fills_after: Option<&'static str>,
}

/// A response with this snapshot.
pub(crate) fn snapshot(tag: &str, json: &str) -> Result<Reply, Unreachable> {
    let json = RawValue::from_string(json.to_owned()).unwrap();
    Ok(Reply::Snapshot {
        tag: tag.parse().ok(),
        snapshot: RawSnapshot::new(json).unwrap(),
    })
}

pub(crate) const NOT_MODIFIED: Result<Reply, Unreachable> = Ok(Reply::NotModified);

pub(crate) fn rejected(status: u16) -> Result<Reply, Unreachable> {
    Ok(Reply::Refused(CheckInErrorResponse {
        status,
        code: None,
        message: None,
    }))
}

pub(crate) fn facts(groups: &[Group]) -> BootFacts {
    BootFacts {
        site: SiteId(1),
        groups: groups.to_vec(),
        is_with_manager: false,
        ca_file: None,
        mail: MailSettings {
            manager: "https://manager.example.com".to_owned(),
            ..MailSettings::default()
        },
    }
}

impl World {
    /// A world whose Manager returns `responses` and then 304.
    pub(crate) fn new(responses: impl IntoIterator<Item = Result<Reply, Unreachable>>) -> Self {
        Self {
            responses: responses.into_iter().collect(),
            groups: vec![Group::Nginx, Group::Dnsmasq],
            seconds: 1_771_234_560,
            ..Self::default()
        }
    }

    /// Runs the agent until it exits. Returns `None` if the run was interrupted.
    pub(crate) fn run(&mut self) -> Option<RunOutcome> {
        let now = self.now();
        let facts = BootFacts {
            is_with_manager: self.is_with_manager,
            ..facts(&self.groups)
        };
        let mut agent = Agent::boot(Arc::new(self.disk.clone()), facts, Seed(1), now);
        let mut outcome = None;
        loop {
            let action = agent
                .poll_action()
                .expect("the agent has an action until it exits");
            let input = match action {
                Action::Exit => return outcome,
                Action::Note(agent_core::log_event::LogEvent::CheckIn(event)) => {
                    if let LogEvent::Leaves(reason) = &event {
                        outcome = Some(reason.clone());
                    }
                    self.log_events.push(event);
                    continue;
                }
                Action::Observe(ticket) => Input::Observed(ticket, self.observe()),
                Action::Call(ticket, call) => {
                    self.requests.push(call.request);
                    let response = self.responses.pop_front().unwrap_or(NOT_MODIFIED);
                    Input::Reply(ticket, response)
                }
                Action::Store(ticket, durable) => {
                    if self.is_interrupted() {
                        return None;
                    }
                    let stored = if self.disk_is_full {
                        Err(StoreFailure {
                            message: "state.json: no space left on device".to_owned(),
                        })
                    } else {
                        Ok(())
                    };
                    if stored.is_ok() {
                        self.disk = Durable::clone(&durable);
                    }
                    Input::Stored(ticket, stored)
                }
                Action::Perform(ticket, task, _) => {
                    let is_read_only = matches!(*task, Task::Look(_) | Task::ReadMounts);
                    if !is_read_only && self.is_interrupted() {
                        return None;
                    }
                    let result = self.perform(&task).map_err(|message| TaskFailure {
                        message,
                        log_tail: Vec::new(),
                    });
                    Input::Performed(ticket, result)
                }
                other => panic!("unexpected action {other:?}"),
            };
            agent.handle(input, self.now());
        }
    }

    pub(crate) fn take_down(
        &mut self,
        service: Service,
        activity: Activity,
        enablement: Enablement,
    ) {
        self.running.remove(&service);
        self.down.insert(service, (activity, enablement));
    }

    fn unit_status(&self, service: Service) -> UnitStatus {
        let never_started = (Activity::NeverStarted, Enablement::Enabled);
        let (activity, enablement) = self.down.get(&service).copied().unwrap_or(never_started);
        UnitStatus {
            activity: if self.running.contains(&service) {
                Activity::Running
            } else {
                activity
            },
            enablement,
            awaits_agent: ManagedService::of(service).is_switched
                && !self.switched_on.contains(&service),
        }
    }

    fn has_fatal_text(&self, service: Service) -> bool {
        let Some((_, text)) = self.fatal_text.filter(|(affected, _)| *affected == service) else {
            return false;
        };
        let mut contents = self.files.values().flat_map(|file| &file.content);
        contents.any(|content| String::from_utf8_lossy(content).contains(text))
    }

    fn is_interrupted(&mut self) -> bool {
        self.effects += 1;
        self.interrupt_after
            .is_some_and(|after| self.effects > after)
    }

    fn now(&self) -> Now {
        let ms = self.seconds * 1_000;
        Now {
            monotonic: Monotonic::from_ms(ms),
            wall: Wall::from_unix_ms(i64::try_from(ms).unwrap()),
        }
    }

    fn perform(&mut self, task: &Recorded<Task, Work>) -> Result<TaskOutput, String> {
        if let Task::Load(service, _) | Task::Enable(service) = &**task
            && let Some(suspension) = self
                .unit_status(*service)
                .suspension(ManagedService::of(*service).unit)
        {
            return Ok(TaskOutput::Suspended(suspension));
        }
        let description = match &**task {
            Task::Look(query) => return Ok(TaskOutput::Seen(Box::new(self.inspect(query)))),
            Task::ReadMounts => return Ok(TaskOutput::Mounts(self.mounts.clone())),
            Task::Stage(_) => "stage".to_owned(),
            Task::Run(command) if command.last().is_some_and(|it| it.ends_with(".staged")) => {
                command[0].clone() + " test"
            }
            Task::Run(command) => command[0].clone(),
            Task::MakeFolders(directories) => format!("make {} folders", directories.len()),
            Task::Enable(service) => format!("enable {service}"),
            Task::Disable(service) => format!("disable {service}"),
            Task::ReadMailboxes => return Ok(TaskOutput::Mailboxes(self.mailboxes.clone())),
            Task::CollectMailboxes(collect) => format!("remove {:?}", collect.remove),
            Task::Replace(_) => "replace".to_owned(),
            Task::PutBack(_) => "put back".to_owned(),
            Task::Clear(_) => "clear".to_owned(),
            Task::ReleaseLeases(_) => "release leases".to_owned(),
            Task::Load(service, method) => format!("{service} {method:?}").to_lowercase(),
            Task::MakeDirectory(directory) => {
                let verb = if directory.is_in_use { "keep" } else { "make" };
                format!("{verb} {}", directory.names.join("/"))
            }
        };
        let fails = self.failing_tasks.contains(&*description)
            || self.fails_once.take_if(|it| *it == description).is_some()
            || matches!(&**task, Task::Load(service, _) if self.has_fatal_text(*service));
        self.performed.push(description.clone());
        if let Some((task, service)) = self.stops_after
            && task == description
        {
            self.take_down(service, Activity::Stopped, Enablement::Enabled);
        }
        self.disk_is_full |= self.disk_fills_after == Some(&*description);
        match &**task {
            Task::Stage(files) if !fails => {
                for file in files {
                    self.backups.remove(&file.path);
                    self.staged.insert(file.path.clone(), file.clone());
                }
            }
            // A failing replacement replaces half of the files.
            Task::Replace(targets) => {
                for target in targets {
                    let live = self.files.get(&target.path).cloned();
                    assert_eq!(live.is_some(), target.was_there, "{target:?}");
                    self.backups
                        .extend(live.map(|live| (target.path.clone(), live)));
                }
                let count = if fails {
                    targets.len() / 2
                } else {
                    targets.len()
                };
                for target in &targets[..count] {
                    let new = self.staged[&target.path].expected_state();
                    self.files.insert(target.path.clone(), new);
                }
            }
            Task::PutBack(targets) if !fails => {
                for target in targets {
                    match self.backups.get(&target.path) {
                        Some(before) => _ = self.files.insert(target.path.clone(), before.clone()),
                        None if target.was_there => {}
                        None => _ = self.files.remove(&target.path),
                    }
                }
            }
            Task::Clear(targets) if !fails => {
                for target in targets {
                    self.backups.remove(&target.path);
                    self.staged.remove(&target.path);
                }
            }
            Task::Load(service, method) if !fails => {
                self.running.insert(*service);
                let mut loaded = self.files.clone();
                // On SIGHUP, dnsmasq rereads its lists but not its main file.
                if *method == Load::Hangup {
                    let before = self.loaded.remove(service).unwrap_or_default();
                    loaded.extend(before.into_iter().filter(|(path, _)| path == dnsmasq::PATH));
                }
                self.loaded.insert(*service, loaded);
                if *service == Service::Nginx {
                    self.missing_workers = self.missing_after_loads.pop_front();
                    let output = self.missing_workers.map(TaskOutput::MissingWorkers);
                    return Ok(output.unwrap_or(TaskOutput::Plain));
                }
            }
            Task::Enable(service) if !fails => {
                self.running.insert(*service);
                if self.switched_on.insert(*service) {
                    self.down.remove(service);
                }
            }
            Task::Disable(service) if !fails => {
                self.switched_on.remove(service);
                self.take_down(*service, Activity::Stopped, Enablement::Disabled);
            }
            Task::CollectMailboxes(plan) if !fails => {
                self.mailboxes.unclaimed.clone_from(&plan.unclaimed);
            }
            Task::MakeFolders(directories) if !fails => {
                for directory in directories {
                    self.files
                        .insert(directory.path.clone(), directory.expected_state());
                }
            }
            _ => {}
        }
        if fails {
            Err(format!("{description} fails"))
        } else {
            Ok(TaskOutput::Plain)
        }
    }

    fn inspect(&self, query: &InspectRequest) -> HostState {
        let files = query
            .files
            .iter()
            .filter_map(|path| Some((path.clone(), self.files.get(path)?.clone())));
        let is_requested = |domain: &&String| query.certificates.contains(*domain);
        let missing = self
            .no_certificate
            .iter()
            .filter(|(domain, _)| is_requested(domain));
        let has_temporary_files =
            |path: &&String| self.backups.contains_key(*path) || self.staged.contains_key(*path);
        let units = MANAGED.iter().filter(|it| query.units.contains(&it.unit));
        HostState {
            units: units
                .map(|it| (it.unit, self.unit_status(it.service)))
                .collect(),
            files: files.collect(),
            left_over: query
                .files
                .iter()
                .filter(has_temporary_files)
                .cloned()
                .collect(),
            no_certificate: missing.map(|(a, b)| (a.clone(), b.clone())).collect(),
            nginx_build: "nginx version: nginx/1.26.3\n --with-stream".to_owned(),
            nginx_missing_workers: self.missing_workers.filter(|_| query.nginx),
            nginx_runs: self.running.contains(&Service::Nginx),
            ..HostState::default()
        }
    }

    fn observe(&self) -> Observation {
        let active = |service: &Service| (*service, UnitState::Active);
        let down = self
            .down
            .iter()
            .map(|(service, (activity, _))| match activity {
                Activity::Failed => (*service, UnitState::Failed),
                _ => (*service, UnitState::Inactive),
            });
        Observation {
            hostname: "agent-a".to_owned(),
            states: down.chain(self.running.iter().map(active)).collect(),
            ..Observation::default()
        }
    }

    /// A service's status in the last check-in.
    pub(crate) fn last_report(&self, service: Service) -> String {
        let report = &self.requests.last().unwrap().report.services[&service];
        let detail = report.detail.as_deref().unwrap_or_default();
        format!("{} {detail}", report.last_apply).trim().to_owned()
    }
}
