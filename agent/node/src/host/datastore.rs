//! The cluster's state on a node: snapshots of it (OP-1), the reset to one (OP-3), and setting it aside to join another server
//! (OP-12).
//!
//! What destroys leaves evidence that outlives the agent and the power: a reset is a unit of its own, which goes on without the
//! agent and marks its end in a file; a datastore is never deleted, but gets the name of the operation.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use agent_core::limits::OPERATION_LOG_BYTES_MAX;
use agent_core::machine::Evidence;
use agent_core::pbx::task::TaskOutput;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root, replace};
use protocol::hash::Sha256Hex;
use protocol::id::{OperationId, SnapshotName};
use protocol::pbx::sync::UnitState;
use protocol::seal::Secret;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::process::Command;
use zeroize::Zeroizing;

use super::bucket::{Bucket, BucketRefused};
use super::download::Fetched;
use super::k3s::{ENCRYPTION, K3sFiles};
use super::systemd::{UNITS, UnitRefused, Units};
use super::{file_contains, hash_of};
use crate::child;

/// Where the image has k3s.
const PROGRAMS: [&str; 2] = ["/usr/local/bin/k3s", "/usr/bin/k3s"];
/// All that k3s is given of an environment.
const PATHS: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// etcd's files, and the snapshots of them.
pub(super) const DATA: &str = "/var/lib/rancher/k3s/server/db";
pub(super) const SNAPSHOTS: &str = "/var/lib/rancher/k3s/server/db/snapshots";
/// What came of restores.
const RESTORES: &str = "/var/lib/pbx-agent/restore";
/// Where a snapshot lies that was fetched or unpacked, until it is restored.
const FETCHED: &str = "/var/lib/pbx-agent/restore/snapshot";
/// Which server this one joins.
const JOIN: &str = "/etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml";
/// What k3s says at the end of a reset, and at no other; its exit code alone does not tell.
const RESET: &str = "restart without --cluster-reset flag";
/// Behind a snapshot stands the SHA-256 of it.
const HASH_BYTES: u64 = 32;
/// A reset has the snapshot, the data before it and the data after it on the disk.
const ROOM_TIMES: u64 = 3;

/// Tells a line of what happens.
pub(super) type Tell<'a> = &'a mut (dyn FnMut(&str) + Send);

/// The state of the cluster on a node.
#[derive(Debug)]
pub(super) struct Datastore(Root);

/// Why it is not as it was to be.
#[derive(Debug, thiserror::Error)]
pub(super) enum DatastoreRefused {
    /// The image has none.
    #[error("there is no k3s on this node: neither {} nor {}", PROGRAMS[0], PROGRAMS[1])]
    NoProgram,
    /// The file system.
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// What the system says.
        error: io::Error,
    },
    /// k3s has tried.
    #[error("k3s ended with {status}: {last}")]
    Failed {
        /// How it ended.
        status: ExitStatus,
        /// Its last line.
        last: String,
    },
    /// k3s says that all is well, and has done nothing.
    #[error("k3s saved no snapshot; see `journalctl -u k3s`")]
    NothingSaved,
    /// Nothing of that name.
    #[error("there is no snapshot {0} on this node")]
    NoSnapshot(SnapshotName),
    /// Half of one, or another file.
    #[error("{}: the snapshot is damaged: {why}", .path.display())]
    Broken {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The disk is too small.
    #[error("{}: {free} bytes are free, and a reset needs {needed}", .path.display())]
    NoRoom {
        /// Where.
        path: PathBuf,
        /// In bytes.
        free: u64,
        /// In bytes.
        needed: u64,
    },
    /// The reset has run, and did not come to its end.
    #[error("k3s did not reset the cluster: {0}")]
    NotReset(String),
    /// The bucket.
    #[error(transparent)]
    Bucket(#[from] BucketRefused),
    /// systemd.
    #[error(transparent)]
    Unit(#[from] UnitRefused),
}

/// The files of a reset.
struct Reset {
    unit: String,
    /// Is there, also after the power has gone, before k3s is started.
    log: PathBuf,
    /// Is there once k3s has ended well.
    ended: PathBuf,
}

impl Reset {
    fn is_complete(&self) -> bool {
        self.ended.exists() && file_contains(&self.log, RESET).unwrap_or(false)
    }

    fn last_line(&self) -> String {
        let log = child::read_log(&self.log).unwrap_or_default();
        last_line(&log)
    }
}

impl Datastore {
    pub(super) fn of(root: &Root) -> Self {
        Self(root.clone())
    }

    /// Whether k3s has run on this node before.
    pub(super) fn exists(&self) -> bool {
        ["etcd", "state.db"]
            .iter()
            .any(|name| self.0.path(DATA).join(name).exists())
    }

    /// Deletes the snapshot that was downloaded or unpacked for a restore.
    pub(super) fn discard_fetched(&self) {
        let _ = fs::remove_dir_all(self.0.path(FETCHED));
    }

    fn program(&self) -> Result<PathBuf, DatastoreRefused> {
        let mut programs = PROGRAMS.iter().map(|path| self.0.path(path));
        (programs.find(|path| path.exists())).ok_or(DatastoreRefused::NoProgram)
    }

    /// Has k3s take a snapshot; the name that it has in truth. Where it lies besides, k3s's configuration says.
    pub(super) async fn save(
        &self,
        name: &SnapshotName,
        tell: Tell<'_>,
    ) -> Result<SnapshotName, DatastoreRefused> {
        let program = self.program()?;
        let run = child::output(
            Command::new(&program)
                .args(["etcd-snapshot", "save", "--name", name.as_str()])
                .env_clear()
                .env("PATH", PATHS),
            child::LINES_MAX,
        )
        .await;
        let output = run.map_err(failed(&program, "starting it"))?;
        let said = String::from_utf8_lossy(&output.stderr);
        said.lines().for_each(tell);
        if !output.status.success() {
            return Err(DatastoreRefused::Failed {
                status: output.status,
                last: last_line(&said),
            });
        }
        // A line for each copy. Where the node itself could keep none, k3s ends well and says nothing.
        let saved = said.lines().find_map(|line| {
            let (_, behind) = line.split_once("Snapshot ")?;
            behind.split_once(" saved")?.0.parse().ok()
        });
        saved.ok_or(DatastoreRefused::NothingSaved)
    }

    /// The node's own copy of a snapshot.
    pub(super) fn copy_of(&self, name: &SnapshotName) -> Result<Fetched, DatastoreRefused> {
        let path = self.0.path(SNAPSHOTS).join(name.as_str());
        let size = fs::metadata(&path).map_err(|_| DatastoreRefused::NoSnapshot(name.clone()))?;
        Ok(Fetched {
            size: size.len(),
            sha256: hash_of(&path).map_err(failed(&path, "reading it"))?,
        })
    }

    /// Has a snapshot on the node, as etcd reads it, and room for it; where it lies. Where there is a bucket, it comes from
    /// there. Done again, it finds it.
    pub(super) async fn ready(
        &self,
        name: &SnapshotName,
        bucket: Option<&Bucket<'_>>,
    ) -> Result<PathBuf, DatastoreRefused> {
        let folder = self.0.path(FETCHED);
        let mut made = DirBuilder::new();
        made.recursive(true).mode(0o700);
        made.create(&folder)
            .map_err(failed(&folder, "creating it"))?;
        let file = match bucket {
            None => self.0.path(SNAPSHOTS).join(name.as_str()),
            Some(bucket) => {
                let file = folder.join(name.as_str());
                if !file.exists() {
                    bucket.fetch(name, &file).await?;
                }
                file
            }
        };
        if !file.exists() {
            return Err(DatastoreRefused::NoSnapshot(name.clone()));
        }
        let unpacked = unpacked(&file, &folder).and_then(|unpacked| {
            let raw = unpacked.unwrap_or(file);
            whole(&raw).map(|size| (raw, size))
        });
        let (raw, size) = unpacked.inspect_err(|_| {
            // The next try fetches it anew.
            let _ = fs::remove_dir_all(&folder);
        })?;
        let room = rustix::fs::statvfs(&folder)
            .map_err(|error| failed(&folder, "checking free space")(error.into()))?;
        let (free, needed) = (room.f_bavail * room.f_frsize, size * ROOM_TIMES);
        match free < needed {
            true => Err(DatastoreRefused::NoRoom {
                path: folder,
                free,
                needed,
            }),
            false => Ok(raw),
        }
    }

    fn reset_of(&self, operation: &OperationId) -> Reset {
        let folder = self.0.path(RESTORES);
        Reset {
            unit: format!("pbx-restore-{operation}.service"),
            log: folder.join(format!("{operation}.log")),
            ended: folder.join(format!("{operation}.ended")),
        }
    }

    /// Resets the cluster to a snapshot that is ready. k3s must be stopped.
    pub(super) async fn reset(
        &self,
        operation: &OperationId,
        snapshot: &Path,
        units: &Units,
        tell: Tell<'_>,
    ) -> Result<(), DatastoreRefused> {
        let program = self.program()?;
        let reset = self.reset_of(operation);
        self.be_the_first()?;
        let restore = format!("--cluster-reset-restore-path={}", snapshot.display());
        // The keys of the bucket are not k3s's affair here: it refuses them in a Secret, and a command line shows them.
        let words = [
            "server",
            "--cluster-reset",
            &restore,
            "--etcd-s3=false",
            "--server=",
        ];
        let text = format!(
            "\
[Unit]
Description=Resets the cluster to a snapshot, for operation {operation} of pbx-agent

[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=infinity
ExecStartPre=/bin/sync {} {}
ExecStart={} {}
ExecStartPost=/bin/touch {}
StandardOutput=append:{}
",
            reset.log.display(),
            self.0.path(RESTORES).display(),
            program.display(),
            words.join(" "),
            reset.ended.display(),
            reset.log.display(),
        );
        (units.put(&self.0.path(UNITS), &reset.unit, &text)).await?;
        crash_point!("restore.begun");
        let ended = match self.0.is_system_root() {
            true => units
                .start(&reset.unit)
                .await
                .map_err(DatastoreRefused::from),
            // A directory has no systemd; its k3s is a program of the directory.
            false => {
                let log = File::create(&reset.log).map_err(failed(&reset.log, "creating it"))?;
                let mut k3s = Command::new(&program);
                k3s.args(words)
                    .env_clear()
                    .env("PATH", PATHS)
                    .kill_on_drop(true);
                k3s.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
                let status = k3s
                    .status()
                    .await
                    .map_err(failed(&program, "starting it"))?;
                match status.success() {
                    true => File::create(&reset.ended)
                        .map(drop)
                        .map_err(failed(&reset.ended, "creating it")),
                    false => Err(DatastoreRefused::NotReset(reset.last_line())),
                }
            }
        };
        let log = child::read_log(&reset.log).unwrap_or_default();
        log.lines().for_each(tell);
        if fs::metadata(&reset.log).is_ok_and(|it| it.len() > OPERATION_LOG_BYTES_MAX as u64) {
            // The shortened log must still show whether the reset completed.
            let marker = if reset.is_complete() { RESET } else { "" };
            let _ = replace(
                &reset.log,
                0o600,
                format!("{log}\n{marker}\n").as_bytes(),
                Durability::PowerLoss,
            );
        }
        ended?;
        crash_point!("restore.ended");
        if !reset.is_complete() {
            return Err(DatastoreRefused::NotReset(reset.last_line()));
        }
        // What was fetched is in the bucket; here it would only need room.
        self.discard_fetched();
        Ok(())
    }

    /// What the node shows of a reset. One that still runs, since only the agent has ended, is waited for.
    pub(super) async fn reset_evidence(
        &self,
        operation: &OperationId,
        units: &Units,
    ) -> Evidence<TaskOutput> {
        let reset = self.reset_of(operation);
        if matches!(units.state(&reset.unit).await, Ok(UnitState::Activating)) {
            // The job that is under way is this one's as well. How it ends stands in its files.
            let _ = units.start(&reset.unit).await;
        }
        if !reset.log.exists() {
            return Evidence::NotStarted;
        }
        match reset.is_complete() {
            true => Evidence::Completed(TaskOutput::Plain),
            false => Evidence::Unclear(format!(
                "the cluster reset started but did not finish; last output of k3s: {}",
                reset.last_line()
            )),
        }
    }

    /// Has k3s join another server from its next start on, and sets its data, certificates and credentials aside.
    ///
    /// In this order: a k3s that a reboot starts in between must not found a cluster of its own.
    pub(super) fn join(
        &self,
        operation: &OperationId,
        server_url: &str,
        token: &Secret,
        encrypts: Option<bool>,
    ) -> Result<(), DatastoreRefused> {
        let token =
            Zeroizing::new(Value::from(token.expose_text().unwrap_or_default()).to_string());
        let mut text = Zeroizing::new(format!(
            "server: {}\ncluster-init: false\n",
            Value::from(server_url)
        ));
        if let Some(encrypts) = encrypts {
            text.push_str(&format!("{ENCRYPTION}: {encrypts}\n"));
        }
        text.push_str("token: ");
        text.push_str(&token);
        text.push('\n');
        self.write_join(&text)?;
        crash_point!("rejoin.configured");
        // k3s exits if these are newer than the cluster's, and fetches them if they are missing. The datastore goes last,
        // because its new name is the evidence.
        for name in ["tls", "cred"] {
            let directory = self.0.path(DATA).with_file_name(name);
            // A k3s that started since an interrupted attempt has made the directory again.
            let mut aside = directory.with_file_name(format!("{name}-before-{operation}"));
            while aside.exists() {
                aside.add_extension("again");
            }
            if directory.exists() {
                files::rename(&directory, &aside, Durability::PowerLoss)
                    .map_err(failed(&directory, "setting it aside"))?;
            }
        }
        let (data, aside) = (self.0.path(DATA), self.set_aside_for(operation));
        if data.exists() {
            files::rename(&data, &aside, Durability::PowerLoss)
                .map_err(failed(&data, "setting it aside"))?;
        }
        Ok(())
    }

    fn set_aside_for(&self, operation: &OperationId) -> PathBuf {
        self.0
            .path(DATA)
            .with_file_name(format!("db-before-{operation}"))
    }

    /// What the node shows of its datastore's setting aside.
    pub(super) fn join_evidence(&self, operation: &OperationId) -> Evidence<TaskOutput> {
        if self.set_aside_for(operation).exists() {
            Evidence::Completed(TaskOutput::Plain)
        } else if self.0.path(DATA).exists() {
            Evidence::NotStarted
        } else {
            Evidence::Unclear(
                "there is no datastore, and none that was set aside for this operation".to_owned(),
            )
        }
    }

    /// A server that had joined another one founds the cluster from now on; with the token that they share.
    fn be_the_first(&self) -> Result<(), DatastoreRefused> {
        if !K3sFiles::of(&self.0).settings().contains_key("server") {
            return Ok(());
        }
        let text = Zeroizing::new(fs::read_to_string(self.0.path(JOIN)).unwrap_or_default());
        // An empty value overrides a `server` in config.yaml.
        let mut kept = Zeroizing::new("server: \"\"\ncluster-init: true\n".to_owned());
        kept.extend(
            text.split_inclusive('\n')
                .filter(|line| !line.starts_with("server:") && !line.starts_with("cluster-init:")),
        );
        self.write_join(&kept)
    }

    fn write_join(&self, text: &str) -> Result<(), DatastoreRefused> {
        let path = self.0.path(JOIN);
        let folder = path.parent().map_or(Ok(()), fs::create_dir_all);
        let written =
            folder.and_then(|()| replace(&path, 0o600, text.as_bytes(), Durability::PowerLoss));
        written.map_err(failed(&path, "writing it"))
    }
}

fn failed(path: &Path, what: &'static str) -> impl FnOnce(io::Error) -> DatastoreRefused {
    let path = path.to_owned();
    move |error| DatastoreRefused::Io { path, what, error }
}

fn last_line(text: &str) -> String {
    let line = text.lines().rev().find(|line| !line.trim().is_empty());
    line.unwrap_or("nothing").to_owned()
}

/// What is in a compressed snapshot, in a folder; none where it is not compressed. k3s's own unpacking does not find every path.
fn unpacked(file: &Path, folder: &Path) -> Result<Option<PathBuf>, DatastoreRefused> {
    const ZIP: [u8; 4] = *b"PK\x03\x04";
    let mut open = File::open(file).map_err(failed(file, "opening it"))?;
    let mut begin = [0; ZIP.len()];
    if open.read_exact(&mut begin).is_err() || begin != ZIP {
        return Ok(None);
    }
    let broken = |why: String| DatastoreRefused::Broken {
        path: file.to_owned(),
        why,
    };
    let mut archive = zip::ZipArchive::new(open).map_err(|why| broken(why.to_string()))?;
    let mut content = archive.by_index(0).map_err(|why| broken(why.to_string()))?;
    let name = file.file_stem().unwrap_or_default();
    let raw = folder.join(name).with_added_extension("raw");
    let mut out = File::create(&raw).map_err(failed(&raw, "creating it"))?;
    io::copy(&mut content, &mut out).map_err(failed(&raw, "unpacking into it"))?;
    Ok(Some(raw))
}

/// The size of a snapshot, if it is whole: behind etcd's pages stands their hash.
fn whole(file: &Path) -> Result<u64, DatastoreRefused> {
    let read = |error| failed(file, "reading it")(error);
    let broken = |why: &str| DatastoreRefused::Broken {
        path: file.to_owned(),
        why: why.to_owned(),
    };
    let mut open = File::open(file).map_err(read)?;
    let size = open.metadata().map_err(read)?.len();
    let pages = size
        .checked_sub(HASH_BYTES)
        .filter(|pages| *pages > 0 && pages % 512 == 0);
    let pages = pages.ok_or_else(|| broken("it does not end with a hash"))?;
    let mut hash = Sha256::new();
    let (mut left, mut piece) = (pages, vec![0; 64 * 1024]);
    while left > 0 {
        let part = piece.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        open.read_exact(&mut piece[..part]).map_err(read)?;
        hash.update(&piece[..part]);
        left -= part as u64;
    }
    let mut told = [0; HASH_BYTES as usize];
    open.seek(SeekFrom::Start(pages)).map_err(read)?;
    open.read_exact(&mut told).map_err(read)?;
    match Sha256Hex::from_bytes(hash.finalize().into()) == Sha256Hex::from_bytes(told) {
        true => Ok(size),
        false => Err(broken("its checksum does not match")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Two pages as etcd writes a snapshot of them.
    fn snapshot() -> Vec<u8> {
        let mut pages = vec![7; 8192];
        let hash = Sha256::digest(&pages);
        pages.extend_from_slice(&hash);
        pages
    }

    fn node() -> (tempfile::TempDir, Datastore) {
        let folder = tempfile::tempdir().unwrap();
        let datastore = Datastore::of(&Root::new(folder.path()));
        fs::create_dir_all(datastore.0.path(SNAPSHOTS)).unwrap();
        (folder, datastore)
    }

    // rule OP-3
    #[tokio::test]
    async fn op_3_a_snapshot_is_restored_only_if_it_is_whole() {
        let (_folder, datastore) = node();
        let mut zipped = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        let options = zip::write::SimpleFileOptions::default();
        zipped.start_file("nightly", options).unwrap();
        zipped.write_all(&snapshot()).unwrap();
        let zipped = zipped.finish().unwrap().into_inner();
        let mut changed = snapshot();
        changed[17] ^= 1;
        let rows = [
            (snapshot(), Ok(())),
            (zipped.clone(), Ok(())),
            (changed, Err("its checksum does not match")),
            (
                snapshot()[..8192].to_owned(),
                Err("does not end with a hash"),
            ),
            (Vec::new(), Err("does not end with a hash")),
            (
                zipped[..zipped.len() - 30].to_owned(),
                Err("snapshot is damaged"),
            ),
        ];
        let name: SnapshotName = "nightly-n-1-1".parse().unwrap();
        for (content, expected) in rows {
            fs::write(datastore.0.path(SNAPSHOTS).join(name.as_str()), content).unwrap();
            match (datastore.ready(&name, None).await, expected) {
                (Ok(path), Ok(())) => assert_eq!(fs::read(path).unwrap(), snapshot()),
                (Err(refused), Err(part)) => {
                    assert!(refused.to_string().contains(part), "{refused}");
                }
                (came, _) => panic!("{came:?}, expected {expected:?}"),
            }
        }
        let other = "other".parse().unwrap();
        let missing = datastore.ready(&other, None).await.unwrap_err();
        assert_eq!(
            missing.to_string(),
            "there is no snapshot other on this node"
        );
    }

    // A node whose agent ends between the unit and its start would else be left without k3s.
    #[tokio::test]
    async fn a_reset_has_begun_once_its_unit_has_run() {
        let (_folder, datastore) = node();
        let units = Units::of(&datastore.0).await.unwrap();
        let operation = "op_1".parse().unwrap();
        let reset = datastore.reset_of(&operation);
        let folder = datastore.0.path(UNITS);
        units.put(&folder, &reset.unit, "[Unit]\n").await.unwrap();
        let before = datastore.reset_evidence(&operation, &units).await;
        assert_eq!(before, Evidence::NotStarted);

        fs::create_dir_all(datastore.0.path(RESTORES)).unwrap();
        fs::write(&reset.log, "starting\n").unwrap();
        let begun = datastore.reset_evidence(&operation, &units).await;
        assert!(matches!(begun, Evidence::Unclear(why) if why.ends_with("starting")));

        fs::write(&reset.log, RESET).unwrap();
        fs::write(&reset.ended, "").unwrap();
        let ended = datastore.reset_evidence(&operation, &units).await;
        assert_eq!(ended, Evidence::Completed(TaskOutput::Plain));
    }

    // rules OP-12, OPS-4
    #[test]
    fn op_12_a_datastore_is_set_aside_for_one_operation_and_kept() {
        let (_folder, datastore) = node();
        let (first, second): (OperationId, OperationId) =
            ("op_1".parse().unwrap(), "op_2".parse().unwrap());
        fs::write(datastore.0.path(DATA).join("etcd"), "members").unwrap();
        assert_eq!(datastore.join_evidence(&first), Evidence::NotStarted);
        let token = Secret::from(b"a\"b".to_vec());
        let tls = datastore.0.path(DATA).with_file_name("tls");
        for _ in 0..2 {
            fs::create_dir_all(tls.join("etcd")).unwrap();
            datastore
                .join(&first, "https://n-2:6443", &token, None)
                .unwrap();
            assert_eq!(
                datastore.join_evidence(&first),
                Evidence::Completed(TaskOutput::Plain)
            );
        }
        assert!(!tls.exists());
        for name in ["tls-before-op_1", "tls-before-op_1.again"] {
            assert!(tls.with_file_name(name).join("etcd").exists(), "{name}");
        }
        let kept = datastore.set_aside_for(&first).join("etcd");
        assert_eq!(fs::read_to_string(kept).unwrap(), "members");
        assert!(matches!(
            datastore.join_evidence(&second),
            Evidence::Unclear(_)
        ));
        let written = fs::read_to_string(datastore.0.path(JOIN)).unwrap();
        assert_eq!(
            written,
            "server: \"https://n-2:6443\"\ncluster-init: false\ntoken: \"a\\\"b\"\n"
        );
        datastore.be_the_first().unwrap();
        let written = fs::read_to_string(datastore.0.path(JOIN)).unwrap();
        assert_eq!(
            written,
            "server: \"\"\ncluster-init: true\ntoken: \"a\\\"b\"\n"
        );
    }
}
