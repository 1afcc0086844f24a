//! Removes the agent from a node (RM-1 to RM-3): its units, also those on the ESP, its hooks and
//! its two directories. k3s and all its data are left in place.
//!
//! The preview and the removal use the same list, so only listed items are removed.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use agent_drive::crash_point;
use agent_drive::files::Root;

use crate::conditions::node::HOST_CONDITIONS;
use crate::host::RUNNING_CONFIG;
use crate::host::binaries::{self, AGENT_UNIT};
use crate::host::slots::{ETC_BACKUP_FILES, esp_timer};
use crate::host::systemd::{UNITS, UnitError, Units};
use crate::login_path;
use crate::records;
use crate::server_id::Binding;
use crate::state::{self, StateDir, StateError};
use crate::status::{
    FAILURE, HEARTBEAT, LAST_SNAPSHOT, PHASE, PROGRESS, REPORT, RESTARTS, WATCHDOG_DROP_IN,
};
use crate::textfile;

/// The name prefixes of the agent's units: its own service, the update rollback and the upgrade
/// rollback.
const UNIT_PREFIXES: [&str; 3] = ["pbx-agent.", "pbx-agent-rollback.", "pbx-upgrade-return."];
/// The name prefix of restore units.
const RESTORE_PREFIX: &str = "pbx-restore-";
const CONFIG_DIR: &str = "/etc/pbx-agent";

/// An item that uninstalling removes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leftover {
    /// A unit file. The unit is stopped and disabled first.
    Unit(PathBuf),
    File(PathBuf),
    /// A directory, which is removed recursively.
    Folder(PathBuf),
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unit(path) | Self::File(path) => write!(f, "{}", path.display()),
            Self::Folder(path) => write!(f, "{}/", path.display()),
        }
    }
}

/// An error from [`uninstall`].
#[derive(Debug, thiserror::Error)]
pub enum UninstallError {
    /// Interrupting the operation would leave the node in an inconsistent state.
    #[error("operation {0} is running on this node; uninstall after it finishes")]
    Operates(String),
    /// The state directory cannot be locked.
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Unit(#[from] UnitError),
    #[error("{}: removing it failed: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
}

/// The agent's files on a node, in the order of their removal.
pub fn leftovers(root: &Root) -> Vec<Leftover> {
    let units = fs::read_dir(root.path(UNITS))
        .into_iter()
        .flatten()
        .flatten();
    let mut units: Vec<Leftover> = units
        .map(|file| file.path())
        .filter(|path| is_ours(path))
        .map(classify)
        .collect();
    units.sort();

    // The state directory comes last because it contains the binary, which is needed to repeat the
    // command.
    let directories = [CONFIG_DIR, state::PATH].map(|path| root.path(path));
    let directories = directories
        .into_iter()
        .filter(|path| path.symlink_metadata().is_ok());

    // A later agent on this node must not see this one's report.
    let report = [
        REPORT,
        FAILURE,
        PHASE,
        PROGRESS,
        HEARTBEAT,
        LAST_SNAPSHOT,
        HOST_CONDITIONS,
        RESTARTS,
        crate::host::UNIT_RESTARTS,
        WATCHDOG_DROP_IN,
        RUNNING_CONFIG,
    ]
    .map(|path| root.path(path));
    // Metrics that no longer change would raise an alert.
    let metrics = textfile::recorded_location(&root.path(state::PATH));
    // A mounted disk's record names a file of the machine that it came from.
    let metrics = metrics.filter(|file| {
        std::path::absolute(root.path("/")).is_ok_and(|root| file.starts_with(root))
    });
    let report = report
        .into_iter()
        .chain(metrics)
        .filter(|path| path.exists());

    // The hooks go first, because they would restore the other items.
    let hooks = ETC_BACKUP_FILES.into_iter().map(|path| root.path(path));
    let hooks = hooks.filter(|path| path.symlink_metadata().is_ok());
    let login_script =
        Some(root.path(login_path::SCRIPT)).filter(|path| path.symlink_metadata().is_ok());

    hooks
        .map(Leftover::File)
        .chain(esp_timer::files(root).into_iter().map(Leftover::File))
        .chain(units)
        .chain(report.map(Leftover::File))
        .chain(login_script.map(Leftover::File))
        .chain(directories.map(Leftover::Folder))
        .collect()
}

/// Drop-in directories and backup copies are named after a unit, but systemd rejects their names.
fn classify(path: PathBuf) -> Leftover {
    match path.extension().and_then(|it| it.to_str()) {
        _ if path.is_dir() => Leftover::Folder(path),
        Some("service" | "timer") => Leftover::Unit(path),
        _ => Leftover::File(path),
    }
}

/// Whether the agent wrote a unit. Other software may also use the restore prefix.
fn is_ours(unit: &Path) -> bool {
    let name = unit.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with(RESTORE_PREFIX) {
        fs::read_to_string(unit).is_ok_and(|text| text.contains("pbx-agent"))
    } else {
        UNIT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// Uninstalls the agent and returns the removed items. It can be repeated after a crash.
///
/// # Errors
/// Fails if an operation is running or an item cannot be removed.
pub async fn uninstall(root: &Root, units: &Units) -> Result<Vec<Leftover>, UninstallError> {
    let leftovers = leftovers(root);
    let check_no_operation = || match records::peek(root).ok().and_then(|it| it.durable.operation) {
        // A clone never continues the operation of the original.
        Some(running) if Binding::read(root).and_then(Binding::mismatch).is_none() => {
            Err(UninstallError::Operates(running.offer.id.to_string()))
        }
        _ => Ok(()),
    };
    check_no_operation()?;
    let unit = Leftover::Unit(root.path(UNITS).join(AGENT_UNIT));
    let has_unit = leftovers.contains(&unit);
    if has_unit {
        units.stop(AGENT_UNIT).await?;
    }
    let has_state = leftovers.contains(&Leftover::Folder(root.path(state::PATH)));
    // Hold the lock until the end, so that no agent starts work in the meantime.
    let _lock = has_state.then(|| StateDir::open(root)).transpose()?;
    if let Err(error) = check_no_operation() {
        if has_unit {
            units.start(AGENT_UNIT).await?;
        }
        return Err(error);
    }
    // One failure must not leave the keys on the node. The binary then stays, so that the command
    // can be repeated.
    let mut result = esp_timer::stop(units).await.map_err(UninstallError::from);
    for leftover in &leftovers {
        let removed = remove(leftover, units, result.is_err()).await;
        result = result.and(removed);
        crash_point!("uninstall.removed");
    }
    result?;
    units.forget_removed().await;
    Ok(leftovers)
}

async fn remove(
    leftover: &Leftover,
    units: &Units,
    keep_binaries: bool,
) -> Result<(), UninstallError> {
    let (path, removed) = match leftover {
        Leftover::Unit(path) => {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            units.deactivate(&name).await?;
            // systemd does not disable a masked unit.
            let link = path.with_file_name("multi-user.target.wants").join(&*name);
            let _ = fs::remove_file(link);
            (path.clone(), fs::remove_file(path))
        }
        // A symlink in place of a directory is removed without touching its target.
        Leftover::File(path) => (path.clone(), fs::remove_file(path)),
        Leftover::Folder(path) if path.is_symlink() => (path.clone(), fs::remove_file(path)),
        Leftover::Folder(path) => (path.clone(), remove_directory(path, keep_binaries)),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(UninstallError::Io { path, error })
        }
        _ => Ok(()),
    }
}

/// Removes a directory, deleting the binaries in it last.
fn remove_directory(path: &Path, keep_binaries: bool) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        if !path.symlink_metadata()?.is_dir() {
            fs::remove_file(path)?;
        } else if path.file_name() != Path::new(binaries::DIRECTORY).file_name() {
            fs::remove_dir_all(path)?;
        }
    }
    if keep_binaries {
        Ok(())
    } else {
        fs::remove_dir_all(path)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn create_files(root: &Root, files: &[&str]) {
        for file in files {
            let path = root.path(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "of pbx-agent").unwrap();
        }
    }

    fn exists(root: &Root, file: &str) -> bool {
        Path::exists(&root.path(file))
    }

    // rules RM-1, RM-2, RM-3
    #[tokio::test]
    async fn removes_listed_items_and_leaves_k3s() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::new(temp_dir.path());
        let k3s = [
            "/etc/systemd/system/k3s.service",
            "/etc/rancher/k3s/config.yaml",
            "/etc/rancher/k3s/config.yaml.d/50-pbx-snapshots.yaml",
            "/var/lib/rancher/k3s/server/manifests/pbx-traefik.yaml",
        ];
        let ours = [
            "/etc/systemd/system/pbx-agent.service",
            "/etc/systemd/system/pbx-agent-rollback.timer",
            "/etc/systemd/system/pbx-restore-op_1.service",
            "/etc/systemd/system/pbx-upgrade-return.timer",
            "/efi/EFI/Linux/pbx-2-amd64.efi.extra.d/systemd.extra-unit.pbx-upgrade-deadline.timer.cred",
            "/etc/profile.d/pbx-agent.sh",
            "/etc/pbx-agent/config.yaml",
            "/var/lib/pbx-agent/bin/pbx-agent",
        ];
        create_files(&root, &k3s);
        create_files(&root, &ours);
        let foreign_unit = "/etc/systemd/system/pbx-restore-db.service";
        fs::write(root.path(foreign_unit), "[Service]").unwrap();
        let hook = root.path(ETC_BACKUP_FILES[0]);
        let foreign_hook = "/var/lib/gardenlinux/etc-setup-hooks/ssh";
        create_files(&root, &[foreign_hook]);
        std::os::unix::fs::symlink("missing", &hook).unwrap();
        let listed = leftovers(&root);
        assert_eq!(listed.len(), 9, "{listed:?}");
        assert!(ours.iter().all(|file| exists(&root, file)));

        let units = Units::of(&root).await.unwrap();
        assert_eq!(uninstall(&root, &units).await.unwrap(), listed);
        assert!(k3s.iter().all(|file| exists(&root, file)));
        assert!(exists(&root, foreign_unit) && exists(&root, foreign_hook) && !hook.is_symlink());
        assert!(!ours.iter().any(|file| exists(&root, file)));
        assert_eq!(uninstall(&root, &units).await.unwrap(), []);
    }

    // rule RM-1
    #[tokio::test]
    async fn removes_drop_ins_and_keys_despite_failure() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::new(temp_dir.path());
        let drop_in = "/etc/systemd/system/pbx-agent.service.d/override.conf";
        let backup = "/etc/systemd/system/pbx-agent.service.bak";
        let keys = "/var/lib/pbx-agent/identity.json";
        let binary = "/var/lib/pbx-agent/bin/pbx-agent";
        create_files(&root, &[drop_in, backup, keys, binary]);
        let listed = leftovers(&root);
        assert!(!listed.iter().any(|it| matches!(it, Leftover::Unit(_))));
        // A directory in the place of this file cannot be removed.
        fs::create_dir_all(root.path(REPORT)).unwrap();
        let units = Units::of(&root).await.unwrap();
        uninstall(&root, &units).await.unwrap_err();
        let remaining = [drop_in, backup, keys, binary].map(|file| exists(&root, file));
        assert_eq!(remaining, [false, false, false, true]);

        fs::remove_dir(root.path(REPORT)).unwrap();
        uninstall(&root, &units).await.unwrap();
        assert_eq!(leftovers(&root), []);
    }

    // rule RM-1
    #[tokio::test]
    async fn does_not_follow_symlinked_directory() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::new(temp_dir.path());
        create_files(&root, &["/srv/precious", "/etc/hosts"]);
        std::os::unix::fs::symlink(root.path("/srv"), root.path(CONFIG_DIR)).unwrap();
        let units = Units::of(&root).await.unwrap();
        uninstall(&root, &units).await.unwrap();
        assert!(exists(&root, "/srv/precious") && !exists(&root, CONFIG_DIR));
    }
}
