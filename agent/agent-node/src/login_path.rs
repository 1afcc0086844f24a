//! Puts `pbx-agent` on the `PATH` of root's login shell, on a node whose `/usr` does not have it
//! (FILE-2).
//!
//! The agent writes the script at its start, because a self-update runs no installer, and an image
//! upgrade replaces `/usr`.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent_drive::files::{Durability, Root, replace};

use crate::host::binaries;

pub(crate) const SCRIPT: &str = "/etc/profile.d/pbx-agent.sh";
/// The command that the Debian package installs.
const LAUNCHER: &str = "/usr/bin/pbx-agent";

/// Other users cannot enter the state directory, so their `PATH` stays as it is.
const CONTENT: &str = r#"# Written by pbx-agent, and removed by `pbx-agent uninstall`.
if [ -x /var/lib/pbx-agent/bin/pbx-agent ] && ! command -v pbx-agent > /dev/null; then
  PATH="$PATH:/var/lib/pbx-agent/bin"
fi
"#;

/// Writes the script if it is needed and missing. The agent works without it, so a failure is only
/// logged.
pub fn install(root: &Root) {
    let script = root.path(SCRIPT);
    let is_needed = root.path(binaries::DIRECTORY).is_dir() && !root.path(LAUNCHER).exists();
    let has_profile = script.parent().is_some_and(Path::is_dir);
    if is_needed
        && has_profile
        && script.symlink_metadata().is_err()
        && let Err(error) = write(&script)
    {
        tracing::warn!(
            "cannot write {}: {error}; run the agent's commands as {}/pbx-agent",
            script.display(),
            binaries::DIRECTORY
        );
    }
}

fn write(script: &Path) -> io::Result<()> {
    replace(script, 0o644, CONTENT.as_bytes(), Durability::PowerLoss)?;
    // Every user's shell reads the script, and the agent's umask would hide it.
    fs::set_permissions(script, Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule FILE-2
    #[test]
    fn script_is_written_only_where_it_is_needed() {
        let installed = [
            "/etc/profile.d/other.sh",
            "/var/lib/pbx-agent/bin/pbx-agent",
        ];
        let [profile, binary] = installed;
        for (files, expected) in [
            (&installed[..], Some(CONTENT)),
            (&[profile, binary, SCRIPT], Some("edited")),
            (&[profile, binary, LAUNCHER], None),
            (&[profile], None),
            (&[binary], None),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let root = Root::new(directory.path());
            for file in files.iter().map(|file| root.path(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "edited").unwrap();
            }
            install(&root);
            let script = fs::read_to_string(root.path(SCRIPT)).ok();
            assert_eq!(script.as_deref(), expected, "{files:?}");
        }
    }
}
