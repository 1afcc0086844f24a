//! Stages, replaces and restores the services' files, and creates their directories.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use agent_core::checkin::task::{DirectorySpec, File, FileReplacement, backup_path, staged};
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, replace, temp_path};

use super::{Host, Owners, TaskError, entry_exists, remove_if_exists};

impl Host<'_> {
    /// The staged and backup files that a run may leave next to `path`, including partly written
    /// ones.
    pub(super) fn temporary_files(&self, path: &str) -> [PathBuf; 4] {
        let staged = self.path(&staged(path));
        let backup = self.path(&backup_path(path));
        [temp_path(&staged), staged, temp_path(&backup), backup]
    }

    pub(super) fn create_directories(
        &self,
        directories: &[DirectorySpec],
    ) -> Result<(), TaskError> {
        let owners = Owners::of(&self.0.root);
        for directory in directories {
            let path = self.path(&directory.path);
            let directory_error =
                |error: io::Error| TaskError(format!("{}: {error}", directory.path));
            let (user, group) = owners.ids(directory.owner)?;
            let mut builder = fs::DirBuilder::new();
            let builder = builder.recursive(true).mode(0o755);
            builder.create(&path).map_err(directory_error)?;
            chown(&path, Some(user.as_raw()), Some(group.as_raw())).map_err(directory_error)?;
            fs::set_permissions(&path, Permissions::from_mode(directory.mode))
                .map_err(directory_error)?;
        }
        Ok(())
    }

    pub(super) fn stage(&self, files: &[File]) -> Result<(), TaskError> {
        let owners = Owners::of(&self.0.root);
        for file in files {
            let staged_path = self.path(&staged(&file.path));
            let directory = staged_path.parent().unwrap_or(Path::new("/"));
            let file_error = |error: io::Error| TaskError(format!("{}: {error}", file.path));
            fs::create_dir_all(directory).map_err(file_error)?;
            // A backup from an earlier run must not be mistaken for this run's.
            remove_if_exists(&self.path(&backup_path(&file.path)))?;
            let bytes = file.content.as_bytes();
            let (user, group) = owners.ids(file.owner)?;
            replace(&staged_path, file.mode, bytes, Durability::PowerLoss)
                .and_then(|()| chown(&staged_path, Some(user.as_raw()), Some(group.as_raw())))
                .and_then(|()| fs::set_permissions(&staged_path, Permissions::from_mode(file.mode)))
                .map_err(file_error)?;
        }
        crash_point!("site.staged");
        Ok(())
    }

    /// Backs up all the files before replacing the first.
    pub(super) fn replace(&self, targets: &[FileReplacement]) -> Result<(), TaskError> {
        let file_error = |target: &FileReplacement, error: io::Error| {
            TaskError(format!("{}: {error}", target.path))
        };
        for target in targets.iter().filter(|target| target.was_there) {
            let live = self.path(&target.path);
            let backup = self.path(&backup_path(&target.path));
            files::link(&live, &backup, Durability::PowerLoss)
                .and_then(|()| self.copy_before_replacing(target))
                .map_err(|error| file_error(target, error))?;
        }
        crash_point!("site.kept");
        for target in targets {
            let live = self.path(&target.path);
            let staged = self.path(&staged(&target.path));
            files::rename(&staged, &live, Durability::PowerLoss)
                .map_err(|error| file_error(target, error))?;
            crash_point!("site.replaced");
        }
        Ok(())
    }

    pub(super) fn restore_backups(&self, targets: &[FileReplacement]) -> Result<(), TaskError> {
        for target in targets {
            let live = self.path(&target.path);
            let backup = self.path(&backup_path(&target.path));
            let result = if target.was_there {
                if entry_exists(&backup) {
                    self.copy_before_rollback(target)
                        .and_then(|()| files::rename(&backup, &live, Durability::PowerLoss))
                } else {
                    // Without a backup, the file was never replaced.
                    Ok(())
                }
            } else if self.path(&staged(&target.path)).exists() {
                // The staged file was never moved into place, so any file there is not the agent's.
                Ok(())
            } else {
                self.copy_before_rollback(target)
                    .and_then(|()| remove_if_exists(&live))
            };
            result.map_err(|error| TaskError(format!("{}: {error}", target.path)))?;
            crash_point!("site.put_back");
        }
        Ok(())
    }
}
