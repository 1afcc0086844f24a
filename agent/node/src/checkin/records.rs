//! What a run leaves for the next one: `state.json`, and the last snapshot in `snapshot.json` (CHK-4, CHK-11). What nginx has said of
//! its build lies in `nginx-build`; whoever cannot read that asks nginx again.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use agent_core::checkin::durable::Durable;
use agent_drive::files::{Durability, replace};
use protocol::checkin::{EntityTag, RawSnapshot};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::state::{Broken, Found, RecordFile, StateFolder, Unusable, parsed};

const STATE: &str = "state.json";
const SNAPSHOT: &str = "snapshot.json";
const NGINX_BUILD: &str = "nginx-build";

/// These files, open.
#[derive(Debug)]
pub struct Records<'a> {
    state: RecordFile<'a>,
    snapshot: RecordFile<'a>,
    /// What stands in the second one.
    written: (Option<EntityTag>, Option<Arc<RawSnapshot>>),
    nginx_build: PathBuf,
}

/// The last snapshot with its own tag, whatever `state.json` says: beside another one it would keep the right one away.
#[derive(Serialize, Deserialize)]
struct Tagged<S> {
    tag: Option<EntityTag>,
    snapshot: S,
}

impl<'a> Records<'a> {
    /// Opens both files of a state directory: them, what a run begins with, and what was lost, in words. Nothing that is lost keeps
    /// a run from beginning: without its snapshot a host asks for it again.
    ///
    /// # Errors
    /// When a file cannot be read at all.
    pub fn open(folder: &'a StateFolder) -> Result<(Self, Durable, Vec<String>), Unusable> {
        Self::read(folder, Broken::GoesAside)
    }

    /// The same for whoever only looks: what is broken stays where it is.
    ///
    /// # Errors
    /// When a file cannot be read at all.
    pub fn look_at(folder: &'a StateFolder) -> Result<(Self, Durable, Vec<String>), Unusable> {
        Self::read(folder, Broken::Stays)
    }

    fn read(
        folder: &'a StateFolder,
        broken: Broken,
    ) -> Result<(Self, Durable, Vec<String>), Unusable> {
        let mut problems = Vec::new();
        let inherited =
            super::takeover::inherit(&folder.path().join(STATE), broken == Broken::GoesAside)?;
        let is_takeover = inherited.is_some();
        let (state, found) = folder.file(
            STATE,
            parsed,
            if is_takeover { Broken::Stays } else { broken },
        )?;
        let kept = inherited
            .or_else(|| whole(STATE, found, &mut problems))
            .unwrap_or_default();
        let (snapshot, found) = folder.file(SNAPSHOT, parsed, broken)?;
        let known: Option<Tagged<RawSnapshot>> = whole(SNAPSHOT, found, &mut problems);
        // A snapshot from before a return to the Node agent is stale.
        let (tag, last) = known
            .filter(|_| !is_takeover)
            .map(|it| (it.tag, Arc::new(it.snapshot)))
            .unzip();
        let durable = Durable {
            seen: tag.flatten(),
            snapshot: last,
            ..kept
        };
        let records = Self {
            state,
            snapshot,
            written: (durable.seen.clone(), durable.snapshot.clone()),
            nginx_build: folder.path().join(NGINX_BUILD),
        };
        Ok((records, durable, problems))
    }

    /// Keeps the engine's record. The snapshot comes first: what is recorded of it is of no use without it.
    ///
    /// # Errors
    /// As the file system has it; the record before is there then.
    pub fn store(&mut self, durable: &Durable) -> Result<(), Unusable> {
        let known = (durable.seen.clone(), durable.snapshot.clone());
        if known != self.written {
            if let (tag, Some(snapshot)) = known.clone() {
                let snapshot = &*snapshot;
                self.snapshot.write(&raw(&Tagged { tag, snapshot }))?;
            }
            self.written = known;
        }
        self.state.write(&raw(durable))
    }

    /// What nginx has said of its build, if it is the same program still.
    pub fn nginx_build(&self, program: &Metadata) -> Option<String> {
        let kept = fs::read_to_string(&self.nginx_build).ok()?;
        let said = kept.strip_prefix(&*mark(program))?;
        Some(said.to_owned())
    }

    /// Keeps what a program said.
    pub fn keep_nginx_build(&self, program: &Metadata, said: &str) {
        let text = mark(program) + said;
        // The next run asks again then.
        let _ = replace(
            &self.nginx_build,
            0o600,
            text.as_bytes(),
            Durability::PowerLoss,
        );
    }
}

/// A line that no other program has, and none that was changed: whoever writes to a file cannot keep its last moment.
fn mark(program: &Metadata) -> String {
    let (file, bytes) = (program.ino(), program.size());
    let (seconds, ns) = (program.ctime(), program.ctime_nsec());
    format!("{file} {bytes} {seconds}.{ns:09}\n")
}

fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("its keys are words and numbers")
}

/// A record that is as it was written last; an older one is of no use, since the Manager has a newer one.
fn whole<T>(name: &str, found: Found<T>, problems: &mut Vec<String>) -> Option<T> {
    let lost = match found {
        Found::Nothing => return None,
        Found::Whole(record) => return Some(record),
        Found::Previous { lost, .. } | Found::Lost { lost, .. } => lost,
    };
    problems.push(format!("{name}: {lost}; starting with empty state"));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CHK-11: a host whose tag is not its snapshot's would be told that nothing has changed, and serve something else.
    #[test]
    fn chk_11_a_tag_lies_beside_its_own_snapshot_wherever_a_write_ends() {
        let place = tempfile::tempdir().unwrap();
        let of = |name: &str| {
            let json = RawValue::from_string(format!("{{\"site\":{{\"name\":\"{name}\"}}}}"));
            Durable {
                seen: format!("\"{name}\"").parse().ok(),
                snapshot: Some(Arc::new(RawSnapshot::new(json.unwrap()).unwrap())),
                ..Durable::default()
            }
        };
        let folder = StateFolder::of("opensource-agent", place.path().to_owned(), 0o711).unwrap();
        for ends_at in [STATE, SNAPSHOT] {
            let (mut records, ..) = Records::open(&folder).unwrap();
            records.store(&of("a")).unwrap();
            // Nothing can be written where a folder is in the way.
            let in_the_way = place.path().join(format!("{ends_at}.new"));
            fs::create_dir(&in_the_way).unwrap();
            assert!(records.store(&of("b")).is_err());
            fs::remove_dir(&in_the_way).unwrap();
            let (_, found, _) = Records::open(&folder).unwrap();
            assert!([of("a"), of("b")].contains(&found), "{found:?}");
        }
    }
}
