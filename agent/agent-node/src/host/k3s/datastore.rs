//! The node's etcd datastore: takes snapshots (OP-1) and restores one (OP-3). `prepare` fetches and
//! verifies it, and `aside` keeps the previous data.
//!
//! Destructive steps leave evidence that survives an agent crash and a power loss. A reset runs as
//! its own unit, which continues without the agent and creates a file when it finishes.

mod aside;
mod cleanup;
mod fence;
mod member;
mod prepare;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use agent_core::limits::OPERATION_LOG_BYTES_MAX;
use agent_core::machine::Evidence;
use agent_core::pbx::TaskOutput;
use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use protocol::id::{OperationId, SnapshotName};
use protocol::pbx::sync::UnitState;
use tokio::process::Command;
use tokio::time::sleep;

pub(in crate::host) use self::aside::DataId;
pub(in crate::host) use self::cleanup::CleanupRecord;
pub(in crate::host) use self::fence::FenceRecord;
pub(in crate::host) use self::member::{Condition, condition};
pub(in crate::host) use self::prepare::{SnapshotFile, Workspace};
use super::files::{self, K3sFiles, SNAPSHOTS};
use super::log::exit_reason;
use super::snapshot::current_token_hash;
use crate::child;
use crate::host::bucket::BucketError;
use crate::host::download::FileDigest;
use crate::host::scratch::ScratchError;
use crate::host::support::{file_contains, hash_file};
use crate::host::systemd::{Launch, UNITS, UnitError, Units};
use crate::host::task::LogSink;
use crate::uninstall::{Leftover, leftovers};

/// The possible locations of the k3s binary.
const K3S_BINARIES: [&str; 2] = ["/usr/local/bin/k3s", "/usr/bin/k3s"];
/// The `PATH` of k3s, which does not get the agent's environment.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// etcd's data and its snapshots.
pub(in crate::host) const DATA: &str = "/var/lib/rancher/k3s/server/db";
/// The logs and completion markers of restores.
const RESTORES: &str = "/var/lib/pbx-agent/restore";
/// Holds a downloaded or unpacked snapshot until it is restored.
const FETCHED: &str = "/var/lib/pbx-agent/restore/snapshot";
const RESET_UNIT_PREFIX: &str = "pbx-restore-";
const RESET_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// k3s prints this only after a completed reset. Its exit code alone is not reliable.
const RESET_COMPLETE_MESSAGE: &str = "restart without --cluster-reset flag";
/// k3s needs space for the new data, for the copy that it reads at each start, and for
/// defragmentation.
const SPACE_FACTOR: u64 = 3;
/// etcd allocates two log files, whatever the size of its data.
const LOG_BYTES: u64 = 2 * 64_000_000;

/// The cluster's state on this node. Restores and rejoins work only in the default `data-dir`.
pub(in crate::host) struct Datastore {
    root: Root,
    k3s: K3sFiles,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum DatastoreError {
    #[error("there is no k3s on this node: neither {} nor {}", K3S_BINARIES[0], K3S_BINARIES[1])]
    NoBinary,
    #[error("{}: {action} failed: {error}", .path.display())]
    Io {
        path: PathBuf,
        action: &'static str,
        error: io::Error,
    },
    #[error("k3s ended with {status}: {last}")]
    Failed { status: ExitStatus, last: String },
    /// k3s exited successfully without saving a snapshot.
    #[error("k3s saved no snapshot; see `journalctl -u k3s`")]
    NothingSaved,
    #[error("there is no snapshot {name} on this node, in {}", .directory.display())]
    NoSnapshot {
        name: SnapshotName,
        directory: PathBuf,
    },
    #[error("{}: {link}", .path.display())]
    BrokenLink { path: PathBuf, link: BrokenLink },
    #[error("{0} does not exist; see `pbx-agent snapshot list`")]
    NotInBucket(String),
    #[error("the directory that was {} is gone", .0.display())]
    PreviousGone(PathBuf),
    /// The file is truncated or is not a snapshot.
    #[error("{}: the snapshot is damaged: {reason}", .path.display())]
    Corrupt { path: PathBuf, reason: String },
    #[error("{}: {free} bytes are free, and the new datastore needs {needed}; free some disk space", .path.display())]
    NoSpace {
        path: PathBuf,
        /// In bytes.
        free: u64,
        /// In bytes.
        needed: u64,
    },
    #[error(
        "{} is damaged ({error}); delete it, and then send access.revoke with `everyone`, and node.forget for each stale Node",
        .path.display()
    )]
    DamagedCleanupRecord {
        path: PathBuf,
        error: serde_json::Error,
    },
    #[error("k3s did not reset the cluster: {0}")]
    ResetFailed(String),
    #[error(transparent)]
    Scratch(#[from] ScratchError),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Unit(#[from] UnitError),
}

/// A symbolic link that the agent cannot follow.
#[derive(Debug, thiserror::Error)]
#[error(
    "the agent cannot follow this symbolic link to {}; its unit hides /home, /root and /tmp, so replace the link with a copy",
    .target.display()
)]
pub(in crate::host) struct BrokenLink {
    target: PathBuf,
}

impl BrokenLink {
    pub(in crate::host) fn at(path: &Path) -> Option<Self> {
        let target = fs::read_link(path).ok()?;
        (!path.exists()).then_some(Self { target })
    }
}

/// The unit and files of a reset.
struct Reset {
    unit: String,
    /// Created and synced to disk before k3s starts.
    log: PathBuf,
    /// Created once k3s has exited successfully.
    done_marker: PathBuf,
}

impl Reset {
    fn is_complete(&self) -> bool {
        self.done_marker.exists()
            && file_contains(&self.log, RESET_COMPLETE_MESSAGE).unwrap_or(false)
    }

    fn last_line(&self) -> String {
        let log = child::read_log(&self.log).unwrap_or_default();
        last_line(&log)
    }
}

impl Datastore {
    pub(in crate::host) fn of(k3s: &K3sFiles) -> Self {
        Self {
            root: k3s.root().clone(),
            k3s: k3s.clone(),
        }
    }

    /// Whether k3s has stored a cluster, wherever that is.
    pub(in crate::host) fn has_cluster(&self) -> bool {
        !self.is_empty() || self.k3s.has_datastore_elsewhere()
    }

    /// Whether k3s has run on this node before.
    pub(in crate::host) fn exists(&self) -> bool {
        ["etcd", "state.db"]
            .iter()
            .any(|name| self.root.path(DATA).join(name).exists())
    }

    /// Whether k3s has stored no cluster here. A k3s that fails to join leaves only the name of its
    /// member.
    pub(in crate::host) fn is_empty(&self) -> bool {
        !["etcd/member", "state.db"]
            .iter()
            .any(|name| self.root.path(DATA).join(name).exists())
    }

    /// The hash of the token that opens this datastore. `None` if that cannot be read, which can
    /// happen while etcd writes.
    pub(in crate::host) async fn token_hash(&self) -> Option<String> {
        let file = self.root.path(DATA).join("etcd/member/snap/db");
        let hash = tokio::task::spawn_blocking(move || current_token_hash(&file));
        let hash = hash.await.ok()?;
        hash.inspect_err(|error| tracing::debug!("cannot read the datastore: {error}"))
            .ok()?
    }

    /// Deletes the snapshot that was downloaded or unpacked for a restore.
    pub(in crate::host) fn discard_fetched(&self) {
        let _ = fs::remove_dir_all(self.root.path(FETCHED));
    }

    pub(in crate::host) fn binary(&self) -> Result<PathBuf, DatastoreError> {
        let mut programs = K3S_BINARIES.iter().map(|path| self.root.path(path));
        programs
            .find(|path| path.exists())
            .ok_or(DatastoreError::NoBinary)
    }

    /// Makes k3s take a snapshot, and returns the name that k3s gave it. k3s's configuration
    /// decides whether it is also uploaded.
    pub(in crate::host) async fn save(
        &self,
        name: &SnapshotName,
        log_line: LogSink<'_>,
    ) -> Result<SnapshotName, DatastoreError> {
        let binary = self.binary()?;
        // The command reads k3s's files, but not its unit.
        let data_directory = self.k3s.custom_data_directory();
        let result = child::output(
            Command::new(&binary)
                .args(["etcd-snapshot", "save", "--name", name.as_str()])
                .env_clear()
                .env("PATH", SEARCH_PATH)
                .envs(data_directory.map(|directory| ("K3S_DATA_DIR", directory))),
            child::LINES_MAX,
        )
        .await;
        let output = result.map_err(io_error(&binary, "starting it"))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        stderr.lines().for_each(log_line);
        if !output.status.success() {
            return Err(DatastoreError::Failed {
                status: output.status,
                last: last_line(&stderr),
            });
        }
        // k3s prints a line for each copy. If it cannot save the local copy, it prints none and
        // still exits successfully.
        let saved = stderr.lines().find_map(|line| {
            let (_, rest) = line.split_once("Snapshot ")?;
            let (name, _) = rest.split_once(" saved")?;
            name.parse().ok()
        });
        saved.ok_or(DatastoreError::NothingSaved)
    }

    /// The directories with local snapshots, the current one first. A snapshot from before
    /// `etcd-snapshot-dir` was set is still in the default directory, which a rejoin sets aside.
    pub(in crate::host) fn snapshot_directories(&self) -> Vec<PathBuf> {
        let mut directories = vec![self.k3s.snapshot_directory(), self.k3s.data_path(SNAPSHOTS)];
        directories.dedup();
        directories.extend(self.directories_aside().map(|db| db.join("snapshots")));
        directories
    }

    pub(in crate::host) fn local_snapshot(
        &self,
        name: &SnapshotName,
    ) -> Result<PathBuf, DatastoreError> {
        let directories = self.snapshot_directories();
        let files = || directories.iter().map(|it| it.join(name.as_str()));
        if let Some(file) = files().find(|file| file.is_file()) {
            return Ok(file);
        }
        let broken_link = files().find_map(|path| {
            let link = BrokenLink::at(&path)?;
            Some(DatastoreError::BrokenLink { path, link })
        });
        Err(broken_link.unwrap_or_else(|| DatastoreError::NoSnapshot {
            name: name.clone(),
            directory: self.directory_for_copies(),
        }))
    }

    /// The configured directory for snapshots if the agent sees it, or else the default one.
    pub(in crate::host) fn directory_for_copies(&self) -> PathBuf {
        let configured = self.k3s.snapshot_directory();
        if configured.is_dir() {
            configured
        } else {
            self.k3s.data_path(SNAPSHOTS)
        }
    }

    /// The size and hash of a snapshot's local copy.
    pub(in crate::host) fn local_copy(
        &self,
        name: &SnapshotName,
    ) -> Result<FileDigest, DatastoreError> {
        let path = self.local_snapshot(name)?;
        let size = fs::metadata(&path).map_err(io_error(&path, "reading it"))?;
        Ok(FileDigest {
            size: size.len(),
            sha256: hash_file(&path).map_err(io_error(&path, "reading it"))?,
        })
    }

    /// Fails unless a new datastore of this size fits beside the current one.
    pub(in crate::host) fn check_space(&self, size: u64) -> Result<(), DatastoreError> {
        let path = self.root.path(DATA);
        let existing = path.ancestors().find(|it| it.exists()).unwrap_or(&path);
        let disk = rustix::fs::statvfs(existing)
            .map_err(|error| io_error(existing, "checking free space")(error.into()))?;
        let free = disk.f_bavail * disk.f_frsize;
        let needed = space_needed(size);
        if free < needed {
            Err(DatastoreError::NoSpace { path, free, needed })
        } else {
            Ok(())
        }
    }

    pub(in crate::host) fn was_reset_by(&self, operation: &OperationId) -> bool {
        self.reset_files(operation).is_complete()
    }

    fn reset_files(&self, operation: &OperationId) -> Reset {
        let directory = self.root.path(RESTORES);
        Reset {
            unit: format!("{RESET_UNIT_PREFIX}{operation}.service"),
            log: directory.join(format!("{operation}.log")),
            done_marker: directory.join(format!("{operation}.ended")),
        }
    }

    /// Resets the cluster to a prepared snapshot. k3s must be stopped.
    pub(in crate::host) async fn reset(
        &self,
        operation: &OperationId,
        snapshot: &Path,
        units: &Units,
        log_line: LogSink<'_>,
    ) -> Result<(), DatastoreError> {
        let binary = self.binary()?;
        let reset = self.reset_files(operation);
        let restore = format!("--cluster-reset-restore-path={}", snapshot.display());
        // S3 is disabled, because during a reset k3s rejects credentials in a Secret, and a command
        // line would expose them.
        let arguments = ["--cluster-reset", &restore, "--etcd-s3=false", "--server="];
        let text = format!(
            "\
[Unit]
Description=Resets the cluster to a snapshot, for operation {operation} of pbx-agent
CollectMode=inactive-or-failed

[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=infinity
ExecStartPre=/bin/sync {} {}
{}
ExecStartPost=/bin/touch {}
StandardOutput=append:{}
",
            reset.log.display(),
            self.root.path(RESTORES).display(),
            launch_lines(&binary, &units.launch(files::UNIT).await?, &arguments),
            reset.done_marker.display(),
            reset.log.display(),
        );
        units
            .install(&self.root.path(UNITS), &reset.unit, &text)
            .await?;

        crash_point!("restore.begun");
        let result = if self.root.is_system_root() {
            units.start(&reset.unit).await.map_err(DatastoreError::from)
        } else {
            // An alternative root has no systemd, so its k3s binary is run directly.
            let log = File::create(&reset.log).map_err(io_error(&reset.log, "creating it"))?;
            let mut k3s = Command::new(&binary);
            k3s.arg("server")
                .args(arguments)
                .env_clear()
                .env("PATH", SEARCH_PATH)
                .kill_on_drop(true);
            k3s.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
            let status = k3s
                .status()
                .await
                .map_err(io_error(&binary, "starting it"))?;
            if status.success() {
                File::create(&reset.done_marker)
                    .map(drop)
                    .map_err(io_error(&reset.done_marker, "creating it"))
            } else {
                Err(DatastoreError::ResetFailed(reset.last_line()))
            }
        };

        let log = child::read_log(&reset.log).unwrap_or_default();
        log.lines().for_each(log_line);
        if fs::metadata(&reset.log).is_ok_and(|it| it.len() > OPERATION_LOG_BYTES_MAX as u64) {
            // The shortened log must still show whether the reset completed.
            let marker = if reset.is_complete() {
                RESET_COMPLETE_MESSAGE
            } else {
                ""
            };
            let _ = replace(
                &reset.log,
                0o600,
                format!("{log}\n{marker}\n").as_bytes(),
                Durability::PowerLoss,
            );
        }

        // systemd knows only that the unit failed.
        if matches!(result, Err(DatastoreError::Unit(UnitError::Job { .. })))
            && !log.trim().is_empty()
        {
            return Err(DatastoreError::ResetFailed(reset.last_line()));
        }
        result?;

        crash_point!("restore.ended");
        if !reset.is_complete() {
            return Err(DatastoreError::ResetFailed(reset.last_line()));
        }
        // The bucket still has the snapshot, so the download only wastes space.
        self.discard_fetched();
        Ok(())
    }

    /// Checks how far a reset got. Waits for a reset that is still running after an agent restart.
    pub(in crate::host) async fn reset_evidence(
        &self,
        operation: &OperationId,
        units: &Units,
    ) -> Evidence<TaskOutput> {
        let reset = self.reset_files(operation);
        // While the unit's state cannot be read, the reset may still run. The files checked below
        // show its outcome.
        while !matches!(units.state(&reset.unit).await, Ok(state) if !is_busy(state)) {
            sleep(RESET_POLL_INTERVAL).await;
        }
        if !reset.log.exists() {
            return Evidence::NotStarted;
        }
        if reset.is_complete() {
            Evidence::Completed(TaskOutput::Plain)
        } else {
            Evidence::Unclear(format!(
                "the cluster reset started but did not finish; last output of k3s: {}",
                reset.last_line()
            ))
        }
    }

    /// The installed units of resets.
    pub(in crate::host) fn reset_units(&self) -> Vec<String> {
        let units = leftovers(&self.root)
            .into_iter()
            .filter_map(|leftover| match leftover {
                Leftover::Unit(path) => Some(path.file_name()?.to_str()?.to_owned()),
                _ => None,
            });
        units
            .filter(|name| name.starts_with(RESET_UNIT_PREFIX))
            .collect()
    }

    pub(in crate::host) async fn is_resetting(
        &self,
        units: &Units,
    ) -> Result<bool, DatastoreError> {
        for unit in self.reset_units() {
            if is_busy(units.state(&unit).await?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Ends a reset that is still running.
    pub(in crate::host) async fn stop_resets(&self, units: &Units) -> Result<(), DatastoreError> {
        for unit in self.reset_units() {
            units.stop(&unit).await?;
        }
        Ok(())
    }

    /// Removes those of these units that have ended. Anyone who started one would reset the cluster
    /// again.
    pub(in crate::host) async fn remove_reset_units(
        &self,
        names: &[String],
        units: &Units,
    ) -> Result<(), DatastoreError> {
        for unit in names {
            if !is_busy(units.state(unit).await?) {
                units
                    .uninstall(&self.root.path(UNITS), [unit, unit])
                    .await?;
            }
        }
        Ok(())
    }
}

/// The free bytes that a new datastore of this size needs.
pub(in crate::host) fn space_needed(size: u64) -> u64 {
    size.saturating_mul(SPACE_FACTOR).saturating_add(LOG_BYTES)
}

/// Whether the process of a reset unit in this state may still run.
fn is_busy(state: UnitState) -> bool {
    matches!(state, UnitState::Activating | UnitState::Deactivating)
}

/// The lines of a unit that runs `k3s server` as k3s's own unit does, with further arguments.
/// Without that unit's flags, a reset could give the etcd member another address or name.
fn launch_lines(binary: &Path, k3s: &Launch, arguments: &[&str]) -> String {
    let variables = k3s
        .environment
        .iter()
        .map(|it| format!("Environment={}\n", quote_for_unit(it)));
    let files = k3s.environment_files.iter().map(|(path, is_optional)| {
        let prefix = if *is_optional { "-" } else { "" };
        format!("EnvironmentFile={prefix}{}\n", path.replace('%', "%%"))
    });
    let flags = k3s
        .command_line
        .iter()
        .skip_while(|it| *it != "server")
        .skip(1);
    // k3s rejects a flag that is given in both of its forms.
    let flags = flags.map(|flag| match flag.split('=').next() {
        Some("-s") => flag.replacen("-s", "--server", 1),
        _ => flag.clone(),
    });
    let words = flags.chain(arguments.iter().map(|it| it.replace('$', "$$")));
    let words: Vec<_> = words.map(|it| quote_for_unit(&it)).collect();
    let command = format!("ExecStart={} server {}", binary.display(), words.join(" "));
    variables.chain(files).chain([command]).collect()
}

/// One word in a unit. In a command line, systemd still expands its variables.
fn quote_for_unit(word: &str) -> String {
    let word = word.replace('\\', r"\\").replace('"', r#"\""#);
    format!("\"{}\"", word.replace('%', "%%").replace('\n', r"\n"))
}

fn io_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> DatastoreError {
    let path = path.to_owned();
    move |error| DatastoreError::Io {
        path,
        action,
        error,
    }
}

fn store_json(path: &Path, record: &impl serde::Serialize) -> Result<(), DatastoreError> {
    serde_json::to_vec(record)
        .map_err(io::Error::from)
        .and_then(|text| replace(path, 0o600, &text, Durability::PowerLoss))
        .map_err(io_error(path, "writing it"))
}

/// The reason with which k3s ended, or else its last line.
fn last_line(text: &str) -> String {
    let lines = || text.lines().rev().filter(|line| !line.trim().is_empty());
    let line = lines().find_map(exit_reason).or_else(|| lines().next());
    line.unwrap_or("nothing").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> (tempfile::TempDir, Datastore) {
        let directory = tempfile::tempdir().unwrap();
        let datastore = Datastore::of(&K3sFiles::of(&Root::new(directory.path())));
        fs::create_dir_all(datastore.root.path(SNAPSHOTS)).unwrap();
        (directory, datastore)
    }

    // Otherwise, an agent crash between writing the unit and starting it would leave the node
    // without k3s.
    #[tokio::test]
    async fn reset_counts_as_started_only_after_unit_ran() {
        let (_temp_dir, datastore) = node();
        let units = Units::of(&datastore.root).await.unwrap();
        let operation = "op_1".parse().unwrap();
        let reset = datastore.reset_files(&operation);
        let directory = datastore.root.path(UNITS);
        units
            .install(&directory, &reset.unit, "[Unit]\n")
            .await
            .unwrap();
        let before = datastore.reset_evidence(&operation, &units).await;
        assert_eq!(before, Evidence::NotStarted);

        fs::create_dir_all(datastore.root.path(RESTORES)).unwrap();
        fs::write(&reset.log, "starting\n").unwrap();
        let started = datastore.reset_evidence(&operation, &units).await;
        assert!(matches!(started, Evidence::Unclear(reason) if reason.ends_with("starting")));

        fs::write(&reset.log, RESET_COMPLETE_MESSAGE).unwrap();
        fs::write(&reset.done_marker, "").unwrap();
        let finished = datastore.reset_evidence(&operation, &units).await;
        assert_eq!(finished, Evidence::Completed(TaskOutput::Plain));
    }

    #[test]
    fn reset_runs_with_the_flags_and_environment_of_k3s() {
        let words = [
            "/bin/k3s",
            "server",
            "--node-ip",
            "${IP}",
            "-s",
            "https://a",
        ];
        let k3s = Launch {
            command_line: words.map(str::to_owned).into(),
            environment: vec!["A=$b 5%".to_owned()],
            environment_files: vec![("/etc/k3s.env".to_owned(), true)],
        };
        let expected = r#"Environment="A=$b 5%%"
EnvironmentFile=-/etc/k3s.env
ExecStart=/k3s server "--node-ip" "${IP}" "--server" "https://a" "/a b/%%i$$c\"\\""#;
        assert_eq!(
            launch_lines(Path::new("/k3s"), &k3s, &[r#"/a b/%i$c"\"#]),
            expected
        );
    }

    #[test]
    fn unreadable_etcd_config_is_not_a_missing_member() {
        let (_directory, datastore) = node();
        let config = datastore.root.path(DATA).join("etcd/config");
        assert_eq!(datastore.client_url().unwrap(), None);

        // Even root cannot read a directory as a file.
        fs::create_dir_all(&config).unwrap();
        let error = datastore.client_url().unwrap_err().to_string();
        assert!(error.contains("etcd/config"), "{error}");

        fs::remove_dir(&config).unwrap();
        fs::write(&config, "advertise-client-urls: https://10.0.0.1:2379").unwrap();
        let url = datastore.client_url().unwrap();
        assert_eq!(url.as_deref(), Some("https://10.0.0.1:2379"));
    }
}
