//! In virtual time, each task of the agent fails, once or for good. The real engine and the real
//! `status` run on a simulated host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;

use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::mailboxes::{MailboxScan, Unclaimed};
use agent_core::checkin::task::{File, FileState};
use agent_core::checkin::{Agent, HostState, InspectRequest, LEASES, MANAGED, Task, TaskOutput};
use agent_core::machine::{Action, Input, Machine as _, StoreFailure, TaskFailure};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now, Wall};
use agent_drive::files::Root;
use agent_node::checkin::status::{RunFindings, Status, duty_failures};
use fleet_sim::site::SimSite;
use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{
    CheckIn, EntityTag, Group, LastApply, Reply, Service, ServiceReport, SiteId, VolumeId,
    VolumeResult,
};
use protocol::pbx::sync::UnitState;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

const ERROR: &str = "injected failure";
/// The runs in 30 minutes.
const RUNS_MAX: usize = 60;
/// A result must last for this many runs, of which some only wait for a retry.
const STABLE_RUNS: usize = 5;
/// Writing the state is no task, but can fail like one.
const STORE: &str = "Store";

/// A new task does not compile until it is listed, and then fails the test until a [`Story`]
/// contains it.
macro_rules! task_kinds {
    ($($kind:ident),*) => {
        const KINDS: &[&str] = &[STORE, $(stringify!($kind)),*];

        fn kind_of(task: &Task) -> &'static str {
            match task {
                $(Task::$kind { .. } => stringify!($kind)),*
            }
        }
    };
}

task_kinds!(
    Look,
    MakeFolders,
    Stage,
    Run,
    Replace,
    PutBack,
    Clear,
    Load,
    Enable,
    Disable,
    ReadMailboxes,
    CollectMailboxes,
    ReadMounts,
    MakeDirectory,
    ReleaseLeases
);

#[derive(Debug, Clone, Copy)]
enum Story {
    /// It has a volume, a lease that blocks a reservation, and the mailbox of a deleted account.
    NewHost,
    /// The first restart with a new DHCP range fails.
    RolledBackChange,
    LostClaim,
    MailRemovedFromSettings,
}

const STORIES: [Story; 4] = [
    Story::NewHost,
    Story::RolledBackChange,
    Story::LostClaim,
    Story::MailRemovedFromSettings,
];

/// The numbers count the steps of a story from 0.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Once(usize),
    /// This step fails, and all later ones of its kind.
    ForGood(usize),
}

/// The effects of tasks that [`SimSite`] does not simulate.
#[derive(Debug, Clone, Default, PartialEq)]
struct Effects {
    enabled: BTreeSet<Service>,
    temporary_files: BTreeSet<String>,
    has_released_lease: bool,
    has_removed_mailbox: bool,
    has_volume: bool,
}

struct World {
    runtime: Runtime,
    directory: tempfile::TempDir,
    seconds: u64,
    groups: Vec<Group>,
    disk: Arc<Durable>,
    site: SimSite,
    effects: Effects,
    written_paths: BTreeSet<String>,
    snapshot: Value,
    revision: u32,
    reported_services: BTreeMap<Service, ServiceReport>,
    reported_volumes: BTreeMap<VolumeId, VolumeResult>,
    /// The kind of each step of the story so far.
    steps: Vec<&'static str>,
    fault: Option<Fault>,
    fails_next_load: bool,
}

fn snapshot() -> Value {
    let container =
        json!({"hostname": "db", "ipv4Address": "10.0.0.150", "macAddress": "02:00:00:00:00:0a"});
    json!({
        "site": {
            "id": 1, "internalDomain": "one.internal", "dhcpRange": "10.0.0.100,10.0.0.200", "subnetMask": "255.255.255.0",
            "nodes": [{"name": "pve1", "ipv4Address": "10.0.0.2", "containers": [container]}],
            "volumes": [{"id": 7, "hostPath": "/mnt/volumes/a", "mode": "rw"}],
        },
        "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []},
        "mailStatus": "holder",
        "mail": {
            "hostname": "mail.example.com", "relayhost": null, "messageSizeLimitMb": 25, "defaultQuotaMb": 1024,
            "dkim": [], "receiveDomains": ["example.com"], "mailboxIds": ["a1"],
            "db": {"dialect": "postgres", "host": "10.0.0.5", "port": null, "database": "cc",
                "dovecotUser": "mail_dovecot", "postfixUser": "mail_postfix"},
            "unsubscribe": {"baseUrl": null, "keys": [{"kid": "k1", "secret": "made up", "active": true}]},
        },
    })
}

impl World {
    fn new(story: Story, fault: Option<Fault>) -> Self {
        let mut world = Self {
            runtime: tokio::runtime::Builder::new_current_thread()
                .build()
                .unwrap(),
            directory: tempfile::tempdir().unwrap(),
            seconds: 1_771_234_560,
            groups: vec![Group::Nginx, Group::Dnsmasq, Group::Mail],
            disk: Arc::default(),
            site: SimSite::new("host".to_owned()),
            effects: Effects::default(),
            written_paths: BTreeSet::new(),
            snapshot: snapshot(),
            revision: 0,
            reported_services: BTreeMap::new(),
            reported_volumes: BTreeMap::new(),
            steps: Vec::new(),
            fault: None,
            fails_next_load: false,
        };
        match story {
            Story::NewHost => {}
            Story::RolledBackChange => {
                world.run();
                world.snapshot["site"]["dhcpRange"] = json!("10.0.0.100,10.0.0.250");
                world.fails_next_load = true;
            }
            Story::LostClaim => {
                world.run();
                world.snapshot["mail"] = Value::Null;
                world.snapshot["mailStatus"] = json!("conflict");
            }
            Story::MailRemovedFromSettings => {
                world.run();
                world.groups.retain(|group| *group != Group::Mail);
            }
        }
        world.revision += 1;
        world.steps.clear();
        world.fault = fault;
        world
    }

    fn root(&self) -> Root {
        Root::new(self.directory.path())
    }

    /// Performs the timer's next run, and returns the status after it.
    fn run(&mut self) -> Status {
        self.seconds += 30;
        let now = Now {
            monotonic: Monotonic::from_ms(self.seconds * 1_000),
            wall: Wall::from_unix_ms((self.seconds * 1_000).try_into().unwrap()),
        };
        let facts = BootFacts {
            site: SiteId(1),
            groups: self.groups.clone(),
            is_with_manager: false,
            ca_file: None,
            mail: MailSettings {
                manager: "https://manager.example.com".to_owned(),
                retention: 0,
                ..MailSettings::default()
            },
        };
        let mut latest = Arc::clone(&self.disk);
        let mut agent = Agent::boot(Arc::clone(&latest), facts.clone(), Seed(1), now);
        loop {
            let input = match agent.poll_action().unwrap() {
                Action::Exit => break,
                Action::Note(_) => continue,
                Action::Observe(ticket) => Input::Observed(ticket, self.site.observe()),
                Action::Call(ticket, call) => {
                    Input::Reply(ticket, Ok(self.check_in(&call.request)))
                }
                Action::Store(ticket, durable) => {
                    latest = Arc::clone(&durable);
                    let result = self.begin_step(STORE).map(|()| self.disk = durable);
                    Input::Stored(ticket, result.map_err(|message| StoreFailure { message }))
                }
                Action::Perform(ticket, task, _) => {
                    let result = self.perform(&task).map_err(|message| TaskFailure {
                        message,
                        log_tail: Vec::new(),
                    });
                    Input::Performed(ticket, result)
                }
                other => panic!("unexpected action {other:?}"),
            };
            agent.handle(input, now);
        }
        self.export_units();
        let mut findings = RunFindings::default();
        findings.add_engine(&agent);
        let root = self.root();
        self.runtime.block_on(async {
            let mut status = Status::of_run(&root, "test", now.wall.corrected(0), None);
            status.add_findings(&root, &facts, &latest, &findings).await;
            status.publish(&root, None);
            Status::read(&root).await.unwrap()
        })
    }

    /// Under an alternative root, `status` reads the units' states from these files.
    fn export_units(&self) {
        let directory = self.root().path("/run/pbx-agent/units");
        fs::create_dir_all(&directory).unwrap();
        let states = self.site.observe().states;
        for managed in MANAGED {
            let file = directory.join(managed.unit);
            if states[&managed.service] == UnitState::Active {
                fs::write(file, "").unwrap();
            } else if file.exists() {
                fs::remove_file(file).unwrap();
            }
        }
    }

    fn check_in(&mut self, request: &CheckIn) -> Reply {
        let with_duties = duty_failures(&self.root()).added_to(&request.report);
        let report = with_duties.as_ref().unwrap_or(&request.report);
        self.reported_services = report.services.clone();
        self.reported_volumes.extend(report.volumes.clone());
        let tag: Option<EntityTag> = format!("\"{}\"", self.revision).parse().ok();
        if request.tag == tag {
            return Reply::NotModified;
        }
        let json = serde_json::value::to_raw_value(&self.snapshot).unwrap();
        let snapshot = RawSnapshot::new(json).unwrap();
        Reply::Snapshot { tag, snapshot }
    }

    fn begin_step(&mut self, kind: &'static str) -> Result<(), String> {
        self.steps.push(kind);
        let fails = match self.fault {
            None => false,
            Some(Fault::Once(step)) => self.steps.len() == step + 1,
            Some(Fault::ForGood(step)) => self.steps.get(step) == Some(&kind),
        };
        if fails { Err(ERROR.to_owned()) } else { Ok(()) }
    }

    fn perform(&mut self, task: &Task) -> Result<TaskOutput, String> {
        self.begin_step(kind_of(task))?;
        let effects = &mut self.effects;
        match task {
            Task::Look(request) => return Ok(TaskOutput::Seen(self.inspect(request))),
            Task::Load(..) if self.fails_next_load => {
                self.fails_next_load = false;
                return Err("the start was killed".to_owned());
            }
            Task::ReadMailboxes if !effects.has_removed_mailbox => {
                return Ok(TaskOutput::Mailboxes(MailboxScan {
                    names: vec!["deleted".to_owned()],
                    unclaimed: Unclaimed {
                        seen_accounts: ["deleted".to_owned()].into(),
                        ..Unclaimed::default()
                    },
                    ..MailboxScan::default()
                }));
            }
            Task::Stage(files) => {
                let paths = files.iter().map(|file| file.path.clone());
                effects.temporary_files.extend(paths.clone());
                self.written_paths.extend(paths);
            }
            Task::Clear(files) => effects
                .temporary_files
                .retain(|path| files.iter().all(|file| file.path != *path)),
            Task::Enable(service) => _ = effects.enabled.insert(*service),
            Task::Disable(service) => _ = effects.enabled.remove(service),
            Task::CollectMailboxes(_) => effects.has_removed_mailbox = true,
            Task::MakeDirectory(_) => effects.has_volume = true,
            Task::ReleaseLeases(_) => effects.has_released_lease = true,
            _ => {}
        }
        Ok(self.site.perform_task(task))
    }

    fn inspect(&mut self, request: &InspectRequest) -> Box<HostState> {
        let TaskOutput::Seen(mut state) = self.site.perform_task(&Task::Look(request.clone()))
        else {
            panic!("an inspection returns the host's state");
        };
        let requested = request.files.iter().cloned();
        state.left_over = requested
            .filter(|path| self.effects.temporary_files.contains(path))
            .collect();
        if !self.effects.has_released_lease {
            let lease = "0 02:00:00:00:00:0b 10.0.0.150 * *\n".to_owned();
            let file = File::world_readable(LEASES, lease);
            state.files.insert(LEASES.to_owned(), file.expected_state());
        }
        for managed in MANAGED.iter().filter(|it| it.is_switched) {
            if let Some(status) = state.units.get_mut(managed.unit) {
                status.awaits_agent = !self.effects.enabled.contains(&managed.service);
            }
        }
        state
    }

    fn host_state(
        &mut self,
    ) -> (
        BTreeMap<String, FileState>,
        BTreeMap<Service, UnitState>,
        Effects,
    ) {
        let request = InspectRequest {
            files: self.written_paths.iter().cloned().collect(),
            ..InspectRequest::default()
        };
        let files = self.inspect(&request).files;
        (files, self.site.observe().states, self.effects.clone())
    }

    /// The messages of the failures that the Manager shows.
    fn reported_failures(&self) -> Vec<String> {
        let services = self
            .reported_services
            .values()
            .filter(|it| it.last_apply != LastApply::Success);
        let volumes = self.reported_volumes.values().filter(|it| !it.applied);
        services
            .map(|it| &it.detail)
            .chain(volumes.map(|it| &it.message))
            .map(|message| message.clone().unwrap_or_default())
            .collect()
    }

    fn is_healthy(&self, status: &Status) -> bool {
        status.is_healthy() && self.reported_failures().is_empty()
    }

    /// Runs the agent until the condition has held for [`STABLE_RUNS`], which must be within 30
    /// minutes.
    fn run_until(&mut self, story: Story, condition: impl Fn(&mut Self, &Status) -> bool) {
        let mut stable_runs = 0;
        let mut status = Status::default();
        for _ in 0..RUNS_MAX {
            status = self.run();
            stable_runs = if condition(self, &status) {
                stable_runs + 1
            } else {
                0
            };
            if stable_runs == STABLE_RUNS {
                return;
            }
        }
        let kind = self
            .fault
            .map(|(Fault::Once(step) | Fault::ForGood(step))| self.steps[step]);
        panic!(
            "{story:?}, {:?} {kind:?}\nManager: {:?}\n{status}{:?}",
            self.fault,
            self.reported_failures(),
            self.effects
        );
    }
}

/// The world after a story without a fault. Its steps are those of the runs that had work to do.
fn reference(story: Story) -> World {
    let mut world = World::new(story, None);
    let mut status = world.run();
    if matches!(story, Story::RolledBackChange) {
        status = world.run();
    }
    assert!(world.is_healthy(&status), "{story:?}\n{status}");
    world
}

#[test]
fn every_task_occurs_in_a_story() {
    let occurring: BTreeSet<&str> = STORIES
        .into_iter()
        .flat_map(|story| reference(story).steps)
        .collect();
    assert_eq!(occurring, KINDS.iter().copied().collect());
}

// rule CHK-14
#[test]
fn chk_14_manager_and_status_show_a_task_that_fails_for_good() {
    for story in STORIES {
        for step in 0..reference(story).steps.len() {
            World::new(story, Some(Fault::ForGood(step))).run_until(story, |world, status| {
                let reported = world.reported_failures();
                reported.iter().any(|message| message.contains(ERROR))
                    && !status.is_healthy()
                    && status.to_string().contains(ERROR)
            });
        }
    }
}

// rules CHK-6, CHK-14
#[test]
fn chk_14_agent_recovers_from_a_task_that_fails_once() {
    for story in STORIES {
        let mut reference = reference(story);
        let desired = reference.host_state();
        for step in 0..reference.steps.len() {
            World::new(story, Some(Fault::Once(step))).run_until(story, |world, status| {
                world.is_healthy(status) && world.host_state() == desired
            });
        }
    }
}
