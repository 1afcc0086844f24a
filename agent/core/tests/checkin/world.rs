//! A Manager that answers from a list, and a host whose disk, programs and units are values. Whatever goes wrong on it is said before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use agent_core::checkin::Agent;
use agent_core::checkin::dnsmasq;
use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::{BootFacts, Observation};
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::mailboxes::Found;
use agent_core::checkin::note::{Ending, Note};
use agent_core::checkin::task::{Done, File, Held, Load, Look, Seen, Task};
use agent_core::journal::Recorded;
use agent_core::machine::{Action, Input, Machine as _, StoreFailure, TaskFailure, Unreachable};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now, Wall};
use protocol::checkin::{
    CheckIn, CheckInErrorResponse, Group, RawSnapshot, Reply, Service, SiteId, UnitState,
};
use serde_json::value::RawValue;

/// A host, and who it talks to.
#[derive(Debug, Default)]
pub(crate) struct World {
    pub(crate) disk: Durable,
    pub(crate) groups: Vec<Group>,
    /// Whether its Manager is on the same host.
    pub(crate) is_with_manager: bool,
    /// Services whose units are active.
    pub(crate) running: BTreeSet<Service>,
    /// The files, as they are.
    pub(crate) files: BTreeMap<String, Held>,
    kept: BTreeMap<String, Held>,
    staged: BTreeMap<String, File>,
    /// What each service has loaded: its files, as they were then.
    pub(crate) loaded: BTreeMap<Service, BTreeMap<String, Held>>,
    pub(crate) answers: VecDeque<Result<Reply, Unreachable>>,
    /// What the Manager was asked.
    pub(crate) asked: Vec<CheckIn>,
    /// What was done, in words.
    pub(crate) done: Vec<String>,
    /// Tasks that fail, by their words.
    pub(crate) fails: BTreeSet<&'static str>,
    pub(crate) no_certificate: BTreeMap<String, String>,
    pub(crate) mounts: String,
    pub(crate) notes: Vec<Note>,
    pub(crate) seconds: u64,
    /// The run is cut off before this many effects are had.
    pub(crate) ends_after: Option<usize>,
    effects: usize,
    pub(crate) disk_is_full: bool,
    /// The task after which it is.
    pub(crate) disk_fills_with: Option<&'static str>,
}

/// A snapshot's text as the Manager answers it.
pub(crate) fn snapshot(tag: &str, json: &str) -> Result<Reply, Unreachable> {
    let json = RawValue::from_string(json.to_owned()).unwrap();
    Ok(Reply::Snapshot {
        tag: tag.parse().ok(),
        snapshot: RawSnapshot::new(json).unwrap(),
    })
}

pub(crate) const NOT_MODIFIED: Result<Reply, Unreachable> = Ok(Reply::NotModified);

pub(crate) fn refused(status: u16) -> Result<Reply, Unreachable> {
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
        mail: MailSettings {
            manager: "https://manager.example.com".to_owned(),
            ..MailSettings::default()
        },
    }
}

impl World {
    /// One that is answered so, at some time.
    pub(crate) fn new(answers: impl IntoIterator<Item = Result<Reply, Unreachable>>) -> Self {
        Self {
            answers: answers.into_iter().collect(),
            groups: vec![Group::Nginx, Group::Dnsmasq],
            seconds: 1_771_234_560,
            ..Self::default()
        }
    }

    /// Starts the agent and lets it run to its end. None if it was cut off.
    pub(crate) fn run(&mut self) -> Option<Ending> {
        let now = self.now();
        let facts = BootFacts {
            is_with_manager: self.is_with_manager,
            ..facts(&self.groups)
        };
        let mut agent = Agent::boot(Arc::new(self.disk.clone()), facts, Seed(1), now);
        let mut ending = None;
        loop {
            let action = agent
                .poll_action()
                .expect("a run that waits for nothing is over");
            let input = match action {
                Action::Exit => return ending,
                Action::Note(agent_core::note::Note::CheckIn(note)) => {
                    if let Note::Leaves(how) = &note {
                        ending = Some(how.clone());
                    }
                    self.notes.push(note);
                    continue;
                }
                Action::Observe(ticket) => Input::Observed(ticket, self.observed()),
                Action::Call(ticket, call) => {
                    self.asked.push(call.request);
                    let answer = self.answers.pop_front().unwrap_or(NOT_MODIFIED);
                    Input::Reply(ticket, answer)
                }
                Action::Store(ticket, durable) => {
                    if self.is_cut_off() {
                        return None;
                    }
                    let stored = match self.disk_is_full {
                        true => Err(StoreFailure {
                            message: "state.json: no space left on device".to_owned(),
                        }),
                        false => Ok(()),
                    };
                    if stored.is_ok() {
                        self.disk = Durable::clone(&durable);
                    }
                    Input::Stored(ticket, stored)
                }
                Action::Perform(ticket, task, _) => {
                    let is_read_only = matches!(*task, Task::Look(_) | Task::ReadMounts);
                    if !is_read_only && self.is_cut_off() {
                        return None;
                    }
                    let done = self.perform(&task).map_err(|message| TaskFailure {
                        message,
                        log_tail: Vec::new(),
                    });
                    Input::Performed(ticket, done)
                }
                other => panic!("nobody has a use for {other:?}"),
            };
            agent.handle(input, self.now());
        }
    }

    fn is_cut_off(&mut self) -> bool {
        self.effects += 1;
        self.ends_after.is_some_and(|after| self.effects > after)
    }

    fn now(&self) -> Now {
        let ms = self.seconds * 1_000;
        Now {
            monotonic: Monotonic::from_ms(ms),
            wall: Wall::from_unix_ms(i64::try_from(ms).unwrap()),
        }
    }

    fn perform(&mut self, task: &Recorded<Task, Work>) -> Result<Done, String> {
        let words = match &**task {
            Task::Look(look) => return Ok(Done::Seen(Box::new(self.look(look)))),
            Task::ReadMounts => return Ok(Done::Mounts(self.mounts.clone())),
            Task::Stage(_) => "stage".to_owned(),
            Task::Run(words) if words.last().is_some_and(|it| it.ends_with(".staged")) => {
                words[0].clone() + " test"
            }
            Task::Run(words) => words[0].clone(),
            Task::MakeFolders(folders) => format!("make {} folders", folders.len()),
            Task::Enable(service) => format!("enable {service}"),
            Task::Disable(service) => format!("disable {service}"),
            Task::ReadMailboxes => return Ok(Done::Mailboxes(Found::default())),
            Task::CollectMailboxes(collect) => format!("remove {:?}", collect.remove),
            Task::Replace(_) => "replace".to_owned(),
            Task::PutBack(_) => "put back".to_owned(),
            Task::Clear(_) => "clear".to_owned(),
            Task::Load(service, how) => format!("{service} {how:?}").to_lowercase(),
            Task::MakeDirectory(directory) => {
                let verb = if directory.is_in_use { "keep" } else { "make" };
                format!("{verb} {}", directory.names.join("/"))
            }
        };
        let fails = self.fails.contains(&*words);
        self.done.push(words.clone());
        self.disk_is_full |= self.disk_fills_with == Some(&*words);
        match &**task {
            Task::Stage(files) if !fails => {
                for file in files {
                    self.kept.remove(&file.path);
                    self.staged.insert(file.path.clone(), file.clone());
                }
            }
            // Half of it is done when it fails.
            Task::Replace(places) => {
                for place in places {
                    let live = self.files.get(&place.path).cloned();
                    assert_eq!(live.is_some(), place.was_there, "{place:?}");
                    self.kept
                        .extend(live.map(|live| (place.path.clone(), live)));
                }
                let count = if fails {
                    places.len() / 2
                } else {
                    places.len()
                };
                for place in &places[..count] {
                    let new = self.staged[&place.path].held();
                    self.files.insert(place.path.clone(), new);
                }
            }
            Task::PutBack(places) if !fails => {
                for place in places {
                    match self.kept.get(&place.path) {
                        Some(before) => _ = self.files.insert(place.path.clone(), before.clone()),
                        None if place.was_there => {}
                        None => _ = self.files.remove(&place.path),
                    }
                }
            }
            Task::Clear(places) if !fails => {
                for place in places {
                    self.kept.remove(&place.path);
                    self.staged.remove(&place.path);
                }
            }
            Task::Load(service, how) if !fails => {
                self.running.insert(*service);
                let mut loaded = self.files.clone();
                // It reads its lists again, and nothing else.
                if *how == Load::Hangup {
                    let before = self.loaded.remove(service).unwrap_or_default();
                    loaded.extend(before.into_iter().filter(|(path, _)| path == dnsmasq::PATH));
                }
                self.loaded.insert(*service, loaded);
            }
            Task::Enable(service) if !fails => _ = self.running.insert(*service),
            Task::Disable(service) if !fails => _ = self.running.remove(service),
            Task::MakeFolders(folders) if !fails => {
                for folder in folders {
                    self.files.insert(folder.path.clone(), folder.held());
                }
            }
            _ => {}
        }
        match fails {
            true => Err(format!("{words} fails")),
            false => Ok(Done::Plain),
        }
    }

    fn look(&self, look: &Look) -> Seen {
        let files = look.files.iter();
        let files = files.filter_map(|path| Some((path.clone(), self.files.get(path)?.clone())));
        let wanted = |domain: &&String| look.certificates.contains(*domain);
        let missing = self
            .no_certificate
            .iter()
            .filter(|(domain, _)| wanted(domain));
        let is_beside =
            |path: &&String| self.kept.contains_key(*path) || self.staged.contains_key(*path);
        Seen {
            files: files.collect(),
            left_over: look.files.iter().filter(is_beside).cloned().collect(),
            no_certificate: missing.map(|(a, b)| (a.clone(), b.clone())).collect(),
            nginx_build: "nginx version: nginx/1.26.3\n --with-stream".to_owned(),
            nginx_runs: self.running.contains(&Service::Nginx),
            ..Seen::default()
        }
    }

    fn observed(&self) -> Observation {
        let active = |service: &Service| (*service, UnitState::Active);
        Observation {
            hostname: "agent-a".to_owned(),
            states: self.running.iter().map(active).collect(),
            ..Observation::default()
        }
    }

    /// What is reported of a service in the last check-in.
    pub(crate) fn last_report(&self, service: Service) -> String {
        let report = &self.asked.last().unwrap().report.services[&service];
        let detail = report.detail.as_deref().unwrap_or_default();
        format!("{} {detail}", report.last_apply).trim().to_owned()
    }
}
