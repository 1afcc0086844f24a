//! The way of one service to its configuration, and the way back (SVC-2, SVC-5, SVC-6).
//!
//! ```text
//! look ─► stage ─► test ─► replace ─► settle ─► load ─► in force
//!           └────────┴─► as before  └───┴─────────┴─► put back ─► settle ─► load ─► as before
//! ```
//!
//! To settle is what has to be done with files in their places: tables are made out of them, and some programs can test them only there.
//!
//! What it replaces is recorded before it begins. A run that finds such a record takes the whole of it back first, whatever has
//! happened of it, and is then a run like any other.

use protocol::checkin::{LastApply, RawSnapshot, Service};
use protocol::hash::Sha256Hex;

use super::durable::Work;
use super::facts::BootFacts;
use super::services::{Managed, Wanted};
use super::task::{Done, File, Folder, Look, Place, Seen, Task};

/// What a report tells of a failure at most, in characters.
const DETAIL_CHARS_MAX: usize = 2_000;

/// A service on its way.
#[derive(Debug)]
pub(super) struct Apply {
    managed: &'static Managed,
    step: Step,
    /// Those of the files that are not like that yet.
    changed: Vec<File>,
    places: Vec<Place>,
    /// What all of them are, so that the same is not tried over and over.
    of: Sha256Hex,
    /// What of the snapshot is not in them.
    lacking: Vec<String>,
    /// What stood in the way.
    failed: Option<String>,
    /// It runs and is started at each boot, or that is none of the agent's business.
    is_on: bool,
    was_loaded: bool,
    /// Folders that are not as they should be.
    folders: Vec<Folder>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Look(Look),
    /// What a run that was cut off has left beside files goes first: it could be taken for what this one keeps, and it may be secret.
    Sweep(Vec<Place>),
    MakeFolders,
    Stage,
    Test,
    Replace,
    /// The number of the command.
    Settle(usize),
    Load,
    Enable,
    PutBack,
    /// The same commands, over the files from before.
    SettleAgain(usize),
    LoadAgain,
    Clear,
}

/// Where a service stands after a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Now {
    /// It goes on.
    OnItsWay,
    /// The files at these places are about to be replaced: to be recorded before the next step.
    Replaces(Vec<Place>),
    /// It is about to be started for good: to be recorded as well, so that somebody ends it one day.
    Enables,
    /// It is through. What it has kept and staged is of no use any more, and `clears` is what is left to do once that is recorded:
    /// taken back without its record, it would put half of the old files back.
    Through { ending: Ending, clears: bool },
}

/// How it ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ending {
    pub(super) last: LastApply,
    pub(super) detail: Option<String>,
    /// All problems for the log, if they do not fit into `detail`.
    pub(super) overflow: Vec<String>,
    /// Something stood in the way. Where there is only something lacking, the rest is in force, and is put right like any other.
    pub(super) has_failed: bool,
    /// What it was about.
    pub(super) of: Sha256Hex,
    /// The files that were replaced and are in force.
    pub(super) replaced: Vec<String>,
    /// The way back is not through: the next run goes on with it.
    pub(super) is_half_done: bool,
}

impl Ending {
    /// Of a service that has no files: there is nothing to do for it, or they cannot be made.
    pub(super) fn without_files(why: Option<String>) -> Self {
        let last = match why {
            None => LastApply::Success,
            Some(_) => LastApply::Failure,
        };
        Self {
            last,
            has_failed: why.is_some(),
            of: Sha256Hex::of(why.as_deref().unwrap_or_default().as_bytes()),
            detail: why,
            overflow: Vec::new(),
            replaced: Vec::new(),
            is_half_done: false,
        }
    }
}

impl Apply {
    pub(super) fn begin(managed: &'static Managed, look: Look, is_on: bool) -> Self {
        Self {
            managed,
            step: Step::Look(look),
            changed: Vec::new(),
            places: Vec::new(),
            of: Sha256Hex::of(b""),
            lacking: Vec::new(),
            failed: None,
            is_on,
            was_loaded: false,
            folders: Vec::new(),
        }
    }

    /// Takes back what a run before has left half done. Whether it was on then is what `is_on` says.
    pub(super) fn taken_back(managed: &'static Managed, places: Vec<Place>, is_on: bool) -> Self {
        Self {
            step: Step::PutBack,
            places,
            failed: Some("the agent was interrupted while replacing the files".to_owned()),
            was_loaded: true,
            ..Self::begin(managed, Look::default(), is_on)
        }
    }

    pub(super) fn service(&self) -> Service {
        self.managed.service
    }

    /// Whether it is through, but for what it has left lying around.
    pub(super) fn is_clearing(&self) -> bool {
        self.step == Step::Clear
    }

    pub(super) fn work(&self) -> Work {
        match self.step {
            Step::Look(_) | Step::MakeFolders => Work::Anytime,
            Step::Sweep(_) | Step::Clear => Work::Clear(self.service()),
            Step::Enable => Work::Enable(self.service()),
            _ => Work::Apply(self.service()),
        }
    }

    pub(super) fn task(&self) -> Task {
        match &self.step {
            Step::Look(look) => Task::Look(look.clone()),
            Step::Sweep(places) => Task::Clear(places.clone()),
            Step::MakeFolders => Task::MakeFolders(self.folders.clone()),
            Step::Stage => Task::Stage(self.changed.clone()),
            Step::Test => Task::Run(self.managed.test_of(&self.changed).unwrap_or_default()),
            Step::Settle(at) | Step::SettleAgain(at) => {
                let words = self.managed.settles[*at].iter();
                Task::Run(words.map(|word| (*word).to_owned()).collect())
            }
            Step::Enable => Task::Enable(self.service()),
            Step::Replace => Task::Replace(self.places.clone()),
            Step::Load | Step::LoadAgain => {
                Task::Load(self.service(), (self.managed.load)(&self.places))
            }
            Step::PutBack => Task::PutBack(self.places.clone()),
            Step::Clear => Task::Clear(self.places.clone()),
        }
    }

    /// It cannot go on: what it is about to do could not be recorded.
    pub(super) fn without_record(self, why: &str) -> Ending {
        let failed = Some(format!(
            "cannot save the rollback record, so no file was replaced: {why}"
        ));
        Self { failed, ..self }.ending(false)
    }

    /// What came of its task.
    pub(super) fn done(
        &mut self,
        result: Result<Done, String>,
        snapshot: Option<&RawSnapshot>,
        facts: &BootFacts,
    ) -> Now {
        let result = match (&self.step, result) {
            (Step::Look(_), Ok(Done::Seen(seen))) => return self.compare(snapshot, facts, &seen),
            (_, result) => result,
        };
        if let (Err(why), None) = (&result, &self.failed) {
            self.failed = Some(why.clone());
        }
        let is_done = result.is_ok();
        let has_next = |at: usize| at + 1 < self.managed.settles.len();
        let settles = !self.managed.settles.is_empty();
        self.step = match self.step {
            Step::Sweep(_) if is_done => return self.prepares(),
            Step::MakeFolders if is_done => return self.begins(),
            Step::Stage if is_done && self.managed.test_of(&self.changed).is_some() => Step::Test,
            Step::Stage | Step::Test if is_done => Step::Replace,
            Step::Replace if is_done && settles => Step::Settle(0),
            Step::Settle(at) if is_done && has_next(at) => Step::Settle(at + 1),
            Step::Replace | Step::Settle(_) if is_done => {
                self.was_loaded = true;
                Step::Load
            }
            Step::Load if is_done && !self.is_on => return self.enables(),
            Step::Replace | Step::Settle(_) => Step::PutBack,
            Step::Load if !is_done => Step::PutBack,
            Step::PutBack if !is_done => return self.through(true, false),
            Step::PutBack if settles => Step::SettleAgain(0),
            Step::SettleAgain(at) if has_next(at) => Step::SettleAgain(at + 1),
            // What did not run before is not started with what it had then.
            Step::PutBack | Step::SettleAgain(_) if self.was_loaded && self.is_on => {
                Step::LoadAgain
            }
            Step::Enable => {
                let has_replaced = !self.places.is_empty();
                return self.through(false, has_replaced);
            }
            Step::Look(_) | Step::Sweep(_) | Step::MakeFolders | Step::Clear => {
                return self.through(false, false);
            }
            Step::Stage
            | Step::Test
            | Step::Load
            | Step::PutBack
            | Step::SettleAgain(_)
            | Step::LoadAgain => return self.through(false, true),
        };
        Now::OnItsWay
    }

    fn compare(&mut self, snapshot: Option<&RawSnapshot>, facts: &BootFacts, seen: &Seen) -> Now {
        let wanted = match snapshot.map(|snapshot| (self.managed.wants)(snapshot, facts, seen)) {
            Some(Ok(wanted)) => wanted,
            Some(Err(why)) => {
                let why = why.to_string();
                self.of = Sha256Hex::of(why.as_bytes());
                self.failed = Some(why);
                return self.through(false, false);
            }
            None => Wanted::default(),
        };
        let whole: String = (wanted.files.iter())
            .map(|file| format!("{} {:o}\n{}\n", file.path, file.mode, file.content))
            .collect();
        self.of = Sha256Hex::of(whole.as_bytes());
        self.lacking = wanted.lacking;
        self.changed = (wanted.files.into_iter())
            .filter(|file| !file.is(seen.files.get(&file.path)))
            .collect();
        let place = |file: &File| Place {
            path: file.path.clone(),
            was_there: seen.files.contains_key(&file.path),
        };
        self.places = self.changed.iter().map(place).collect();
        let is_other = |folder: &Folder| !folder.is(seen.files.get(&folder.path));
        self.folders = wanted.folders.into_iter().filter(is_other).collect();
        if seen.left_over.is_empty() {
            return self.prepares();
        }
        let left = seen.left_over.iter().map(|path| Place {
            path: path.clone(),
            was_there: false,
        });
        self.step = Step::Sweep(left.collect());
        Now::OnItsWay
    }

    /// There is nothing beside its files.
    fn prepares(&mut self) -> Now {
        if self.folders.is_empty() {
            return self.begins();
        }
        self.step = Step::MakeFolders;
        Now::OnItsWay
    }

    /// Its folders are there.
    fn begins(&mut self) -> Now {
        if self.changed.is_empty() {
            return match self.is_on {
                true => self.through(false, false),
                false => self.enables(),
            };
        }
        self.step = Step::Stage;
        Now::Replaces(self.places.clone())
    }

    fn enables(&mut self) -> Now {
        self.step = Step::Enable;
        Now::Enables
    }

    /// What it is about, once it has compared.
    pub(super) fn of(&self) -> Sha256Hex {
        self.of
    }

    fn through(&mut self, is_half_done: bool, clears: bool) -> Now {
        let rest = Self {
            step: Step::Clear,
            places: self.places.clone(),
            ..Self::begin(self.managed, Look::default(), true)
        };
        let ending = std::mem::replace(self, rest).ending(is_half_done);
        Now::Through { ending, clears }
    }

    fn ending(self, is_half_done: bool) -> Ending {
        let has_failed = self.failed.is_some();
        let replaced = match &self.failed {
            None => self.changed.into_iter().map(|file| file.path).collect(),
            Some(_) => Vec::new(),
        };
        let why: Vec<String> = self.failed.into_iter().chain(self.lacking).collect();
        let (detail, overflow) = match why.join("; ") {
            all if all.chars().count() <= DETAIL_CHARS_MAX => (all, Vec::new()),
            all => (
                format!("{} problems, all in the host's log: {all}", why.len())
                    .chars()
                    .take(DETAIL_CHARS_MAX)
                    .collect(),
                why,
            ),
        };
        Ending {
            overflow,
            last: match detail.is_empty() {
                true => LastApply::Success,
                false => LastApply::Failure,
            },
            detail: Some(detail).filter(|detail| !detail.is_empty()),
            has_failed,
            of: self.of,
            replaced,
            is_half_done,
        }
    }
}
