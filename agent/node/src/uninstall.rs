//! Taking the agent off a node (RM-1 to RM-3): its units and its two folders go, and k3s with all that is in it stays.
//!
//! What would go is a list, and that list is worked off: so nothing goes that was not shown.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use agent_drive::crash_point;
use agent_drive::files::Root;

use crate::host::programs::{self, AGENT_UNIT};
use crate::host::systemd::{UNITS, UnitRefused, Units};
use crate::records;
use crate::server_id::Binding;
use crate::state::{self, StateFolder, Unusable};
use crate::status::{FAILURE, REPORT};

/// What the agent has written of units, by how their names begin: its own one, the way back from an update, the way back from
/// an upgrade.
const UNIT_NAMES: [&str; 3] = ["pbx-agent.", "pbx-agent-rollback.", "pbx-upgrade-return."];
/// And restores, by how theirs do.
const RESTORE: &str = "pbx-restore-";
/// The folder of its configuration.
const CONFIGURATION: &str = "/etc/pbx-agent";

/// Something that goes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leftover {
    /// The file of a unit, which is stopped and disabled before.
    Unit(PathBuf),
    /// A file.
    File(PathBuf),
    /// A folder with all that is in it.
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

/// Why the agent stays.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// It would leave the node half way.
    #[error("operation {0} is running on this node; uninstall after it finishes")]
    Operates(String),
    /// Somebody else holds the state directory.
    #[error(transparent)]
    State(#[from] Unusable),
    /// systemd.
    #[error(transparent)]
    Unit(#[from] UnitRefused),
    /// The file system.
    #[error("{}: removing it failed: {error}", .path.display())]
    Io {
        /// What was to go.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
}

/// What is there of the agent, in the order in which it goes.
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
    // The program lies in the last one: until then it can be called again.
    let folders = [CONFIGURATION, state::PATH].map(|path| root.path(path));
    let folders = folders
        .into_iter()
        .filter(|path| path.symlink_metadata().is_ok());
    // The next agent of this node is another one.
    let report = [REPORT, FAILURE].map(|path| root.path(path));
    let report = report.into_iter().filter(|path| path.exists());
    (units.into_iter())
        .chain(report.map(Leftover::File))
        .chain(folders.map(Leftover::Folder))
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

/// Whether the agent has written a unit. Others may have restores of their own.
fn is_ours(unit: &Path) -> bool {
    let name = unit.file_name().unwrap_or_default().to_string_lossy();
    match name.starts_with(RESTORE) {
        true => fs::read_to_string(unit).is_ok_and(|text| text.contains("pbx-agent")),
        false => UNIT_NAMES.iter().any(|begin| name.starts_with(begin)),
    }
}

/// Takes it off. Done again, it does what a crash has left undone.
///
/// # Errors
/// While an operation runs; or where something does not go.
pub async fn uninstall(root: &Root, units: &Units) -> Result<Vec<Leftover>, Refused> {
    let leftovers = leftovers(root);
    let operates = || match records::peek(root).ok().and_then(|it| it.durable.operation) {
        // A clone never continues the operation of the original.
        Some(running) if Binding::read(root).and_then(Binding::mismatch).is_none() => {
            Err(Refused::Operates(running.offer.id.to_string()))
        }
        _ => Ok(()),
    };
    operates()?;
    let unit = Leftover::Unit(root.path(UNITS).join(AGENT_UNIT));
    let has_unit = leftovers.contains(&unit);
    if has_unit {
        units.stop(AGENT_UNIT).await?;
    }
    let has_state = leftovers.contains(&Leftover::Folder(root.path(state::PATH)));
    // Held to the end: nobody else begins anything meanwhile.
    let _held = has_state.then(|| StateFolder::open(root)).transpose()?;
    if let Err(refused) = operates() {
        if has_unit {
            units.start(AGENT_UNIT).await?;
        }
        return Err(refused);
    }
    // One failure must not leave the keys on the node. The binary then stays, so that the command can be repeated.
    let mut result = Ok(());
    for leftover in &leftovers {
        let removed = remove(leftover, units, result.is_err()).await;
        result = result.and(removed);
        crash_point!("uninstall.removed");
    }
    result?;
    units.reload().await?;
    Ok(leftovers)
}

async fn remove(leftover: &Leftover, units: &Units, keep_binaries: bool) -> Result<(), Refused> {
    let (path, removed) = match leftover {
        Leftover::Unit(path) => {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            units.stop(&name).await?;
            units.disable(&name).await?;
            // systemd does not disable a masked unit.
            let link = path.with_file_name("multi-user.target.wants").join(&*name);
            let _ = fs::remove_file(link);
            (path.clone(), fs::remove_file(path))
        }
        // A link in the place of a folder goes itself; what it leads to stays.
        Leftover::File(path) => (path.clone(), fs::remove_file(path)),
        Leftover::Folder(path) if path.is_symlink() => (path.clone(), fs::remove_file(path)),
        Leftover::Folder(path) => (path.clone(), remove_folder(path, keep_binaries)),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Refused::Io { path, error }),
        _ => Ok(()),
    }
}

/// Removes a folder, and the programs in it last.
fn remove_folder(path: &Path, keep_binaries: bool) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        match path.symlink_metadata()?.is_dir() {
            true if path.file_name() == Path::new(programs::FOLDER).file_name() => {}
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    match keep_binaries {
        true => Ok(()),
        false => fs::remove_dir_all(path),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn make(root: &Root, files: &[&str]) {
        for file in files {
            let path = root.path(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "of pbx-agent").unwrap();
        }
    }

    fn is_there(root: &Root, file: &str) -> bool {
        Path::exists(&root.path(file))
    }

    // rules RM-1, RM-2, RM-3
    #[tokio::test]
    async fn what_is_listed_goes_and_k3s_stays() {
        let folder = tempfile::tempdir().unwrap();
        let root = Root::new(folder.path());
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
            "/etc/pbx-agent/config.yaml",
            "/var/lib/pbx-agent/bin/pbx-agent",
        ];
        make(&root, &k3s);
        make(&root, &ours);
        let of_others = "/etc/systemd/system/pbx-restore-db.service";
        fs::write(root.path(of_others), "[Service]").unwrap();
        let listed = leftovers(&root);
        assert_eq!(listed.len(), 6, "{listed:?}");
        assert!(ours.iter().all(|file| is_there(&root, file)));

        let units = Units::of(&root).await.unwrap();
        assert_eq!(uninstall(&root, &units).await.unwrap(), listed);
        assert!(k3s.iter().all(|file| is_there(&root, file)));
        assert!(is_there(&root, of_others));
        assert!(!ours.iter().any(|file| is_there(&root, file)));
        assert_eq!(uninstall(&root, &units).await.unwrap(), []);
    }

    // rule RM-1
    #[tokio::test]
    async fn drop_ins_are_removed_and_a_failure_leaves_no_keys() {
        let folder = tempfile::tempdir().unwrap();
        let root = Root::new(folder.path());
        let drop_in = "/etc/systemd/system/pbx-agent.service.d/override.conf";
        let backup = "/etc/systemd/system/pbx-agent.service.bak";
        let (keys, binary) = (
            "/var/lib/pbx-agent/identity.json",
            "/var/lib/pbx-agent/bin/pbx-agent",
        );
        make(&root, &[drop_in, backup, keys, binary]);
        let listed = leftovers(&root);
        assert!(!listed.iter().any(|it| matches!(it, Leftover::Unit(_))));
        // A directory in the place of this file cannot be removed.
        fs::create_dir_all(root.path(REPORT)).unwrap();
        let units = Units::of(&root).await.unwrap();
        uninstall(&root, &units).await.unwrap_err();
        let left = [drop_in, backup, keys, binary].map(|file| is_there(&root, file));
        assert_eq!(left, [false, false, false, true]);

        fs::remove_dir(root.path(REPORT)).unwrap();
        uninstall(&root, &units).await.unwrap();
        assert_eq!(leftovers(&root), []);
    }

    // rule RM-1
    #[tokio::test]
    async fn a_link_in_the_place_of_a_folder_is_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let root = Root::new(folder.path());
        make(&root, &["/srv/precious", "/etc/hosts"]);
        std::os::unix::fs::symlink(root.path("/srv"), root.path(CONFIGURATION)).unwrap();
        let units = Units::of(&root).await.unwrap();
        uninstall(&root, &units).await.unwrap();
        assert!(is_there(&root, "/srv/precious") && !is_there(&root, CONFIGURATION));
    }
}
