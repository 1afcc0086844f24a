//! A copy of the return timer that needs neither `/etc` nor `/var` (OP-6).
//!
//! systemd-stub passes the credentials in `IMAGE.extra.d` on the ESP to that image only, so the
//! previous image never gets the timer. systemd imports them in the initrd, and from version 256
//! its debug generator turns them into units.
//!
//! The credentials are made with the old image's `systemd-creds` and the null key, or sealed to the
//! TPM with Secure Boot. systemd versions disagree on their encoding, so they are written twice;
//! from systemd 262 on, the timer is `pbx-upgrade-deadline-base64.timer`. They are removed at the
//! commit, or with the failed image. Like the return timer, this one fires without D-Bus.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use agent_drive::files::{Durability, Root, replace};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use protocol::id::EntryName;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::fallback::TIMER_TARGETS;
use super::{SlotError, io_error, sync_file_system};
use crate::host::boot::efi::{Variable, Variables};
use crate::host::boot::entry::{self, IMAGES};
use crate::host::support::readable_entries;
use crate::host::systemd::{UnitError, Units};

/// The prefixes of the credentials' names.
const UNIT: &str = "systemd.extra-unit.";
const DROP_IN: &str = "systemd.unit-dropin.";

const GENERATOR: &str = "/usr/lib/systemd/system-generators/systemd-debug-generator";
const SYSTEMD_CREDS: &str = "/usr/bin/systemd-creds";
const COMMAND_TIMEOUT: Duration = Duration::from_mins(1);
/// The generator's input and output during [`check`].
const SCRATCH: &str = "/run/pbx-agent/deadline-check";

/// The generator of systemd 257 reads only binary credentials. Since a fix for version 262, it
/// reads only Base64. The new image's version is unknown, so it gets a set of units in each
/// encoding, and ignores one with a warning.
#[derive(Clone, Copy)]
enum Encoding {
    Binary,
    Base64,
}

impl Encoding {
    const ALL: [Self; 2] = [Self::Binary, Self::Base64];

    /// Generated units last until the next boot and hide those in `/etc`. Under the name of the
    /// return timer, they would keep the next upgrade from enabling it.
    fn unit(self, kind: &str) -> String {
        match self {
            Self::Binary => format!("pbx-upgrade-deadline.{kind}"),
            Self::Base64 => format!("pbx-upgrade-deadline-base64.{kind}"),
        }
    }

    /// The credentials of the timer, the service and the drop-ins, in this order.
    fn names(self) -> impl Iterator<Item = String> {
        // Version 256 has no named drop-ins.
        let suffix = match self {
            Self::Binary => "",
            Self::Base64 => "~pbx-upgrade-deadline",
        };
        let units = ["timer", "service"].map(|kind| format!("{UNIT}{}", self.unit(kind)));
        units
            .into_iter()
            .chain(TIMER_TARGETS.map(|target| format!("{DROP_IN}{target}{suffix}")))
    }

    /// systemd ignores plain text from the ESP. It accepts the empty key, unless the machine has
    /// both Secure Boot and a TPM.
    async fn encrypt(self, root: &Root, name: &str, text: &str) -> io::Result<Vec<u8>> {
        let key = match Variables::of(root).read(Variable::SecureBoot)?.as_deref() {
            Some([1]) => "--with-key=auto-initrd",
            _ => "--with-key=tpm2-absent",
        };
        let mut command = Command::new(root.path(SYSTEMD_CREDS));
        command.args(["encrypt", key, &format!("--name={name}"), "-", "-"]);
        let mut encoded = run(&mut command, text).await?;
        encoded.retain(|byte| !byte.is_ascii_whitespace());
        match self {
            Self::Binary => BASE64_STANDARD.decode(encoded).map_err(io::Error::other),
            Self::Base64 => Ok(encoded),
        }
    }
}

/// Why an image would not start the timer from the ESP. In the messages, "its" refers to the image.
#[derive(Debug, thiserror::Error)]
pub(super) enum TimerObstacle {
    #[error("its initrd does not run systemd")]
    NoSystemdInInitrd,
    #[error("its command line turns off systemd.import_credentials")]
    ImportDisabled,
    #[error("its systemd is older than version 256, or rejects the credential's key")]
    NotGenerated,
    #[error("/proc/cmdline: {error}")]
    CommandLineUnreadable { error: io::Error },
    #[error(transparent)]
    GeneratorFailed(io::Error),
    #[error(transparent)]
    Unit(#[from] UnitError),
}

/// Checks that the running image would start the timer, which is the best prediction for an image
/// that is not downloaded yet.
pub(super) async fn check(root: &Root, units: &Units) -> Result<(), TimerObstacle> {
    if !units.ran_in_initrd().await? {
        return Err(TimerObstacle::NoSystemdInInitrd);
    }
    let command_line = fs::read_to_string(root.path("/proc/cmdline"))
        .map_err(|error| TimerObstacle::CommandLineUnreadable { error })?;
    if !imports_credentials(&command_line) {
        return Err(TimerObstacle::ImportDisabled);
    }
    let scratch = root.path(SCRATCH);
    let generated = generates_timer(root, &scratch).await;
    let _ = fs::remove_dir_all(scratch);
    if generated.map_err(TimerObstacle::GeneratorFailed)? {
        Ok(())
    } else {
        Err(TimerObstacle::NotGenerated)
    }
}

fn imports_credentials(command_line: &str) -> bool {
    let mut settings = command_line
        .split_whitespace()
        .filter_map(|it| it.split_once('='));
    let last = settings.rfind(|(key, _)| {
        key.trim_start_matches("rd.").replace('-', "_") == "systemd.import_credentials"
    });
    !last.is_some_and(|(_, value)| ["0", "no", "n", "false", "f", "off"].contains(&value))
}

/// Runs the image's generator as a boot would.
async fn generates_timer(root: &Root, scratch: &Path) -> io::Result<bool> {
    let _ = fs::remove_dir_all(scratch);
    fs::create_dir_all(scratch)?;
    let timers = Encoding::ALL.map(|encoding| (encoding, encoding.unit("timer")));
    for (encoding, timer) in &timers {
        let name = format!("{UNIT}{timer}");
        fs::write(
            scratch.join(&name),
            encoding.encrypt(root, &name, "[Timer]\n").await?,
        )?;
    }
    let mut generator = Command::new(root.path(GENERATOR));
    // A generator takes three output directories: normal, early and late.
    generator
        .args([scratch; 3])
        .env("ENCRYPTED_CREDENTIALS_DIRECTORY", scratch)
        .env("SYSTEMD_LOG_TARGET", "null");
    run(&mut generator, "").await?;
    Ok(timers.iter().any(|(_, timer)| scratch.join(timer).exists()))
}

/// Gives the units to `entry`. A failure to encrypt them is tolerated only on a node that fails
/// [`check`] too.
pub(super) async fn install(
    root: &Root,
    units: &Units,
    entry: &EntryName,
    timer: &str,
    service: &str,
) -> Result<(), SlotError> {
    let directory = entry::esp(root)
        .join(IMAGES)
        .join(format!("{entry}.extra.d"));
    for encoding in Encoding::ALL {
        let drop_in = format!("[Unit]\nWants={}\n", encoding.unit("timer"));
        let texts = [timer, service]
            .into_iter()
            .chain(std::iter::repeat(drop_in.as_str()));
        for (name, text) in encoding.names().zip(texts) {
            let path = directory.join(format!("{name}.cred"));
            let credential = match encoding.encrypt(root, &name, text).await {
                Ok(credential) => credential,
                Err(error) if check(root, units).await.is_err() => {
                    tracing::warn!("the deadline of this upgrade is only in /etc: {error}");
                    return Ok(());
                }
                Err(error) => return Err(io_error(&path, "encrypting it")(error)),
            };
            fs::create_dir_all(&directory)
                .and_then(|()| replace(&path, 0o600, &credential, Durability::PowerLoss))
                .map_err(io_error(&path, "writing it"))?;
        }
    }
    sync(root)
}

/// Stops the timer, if this boot has it.
pub(crate) async fn stop(units: &Units) -> Result<(), UnitError> {
    for encoding in Encoding::ALL {
        units.stop(&encoding.unit("timer")).await?;
    }
    Ok(())
}

/// The agent's credentials on the ESP, for any image.
pub(crate) fn files(root: &Root) -> Vec<PathBuf> {
    let entries = readable_entries(&entry::esp(root).join(IMAGES));
    let directories = entries.filter(|entry| {
        let name = entry.file_name().to_string_lossy().to_ascii_lowercase();
        name.starts_with("pbx-") && name.ends_with(".efi.extra.d")
    });
    let mut files = Vec::new();
    for directory in directories {
        let names = Encoding::ALL.into_iter().flat_map(Encoding::names);
        let paths: Vec<PathBuf> = names
            .map(|name| directory.path().join(format!("{name}.cred")))
            .collect();
        // Without the timer, drop-ins of these names are an administrator's. So it is written first
        // and removed last.
        if paths.first().is_some_and(|timer| timer.exists()) {
            files.extend(paths.into_iter().rev().filter(|it| it.exists()));
        }
    }
    files
}

/// Removes [`files`], and their directories unless they have other content.
pub(super) fn remove(root: &Root) -> Result<(), SlotError> {
    for file in files(root) {
        super::remove(&file)?;
        let _ = file.parent().map(fs::remove_dir);
    }
    sync(root)
}

/// Also fails if the ESP is not mounted.
fn sync(root: &Root) -> Result<(), SlotError> {
    sync_file_system(&entry::esp(root).join(IMAGES))
}

/// Returns the command's output. Errors name the command.
async fn run(command: &mut Command, input: &str) -> io::Result<Vec<u8>> {
    let program = command.as_std().get_program().display().to_string();
    let finished = async {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        // The input fits into the pipe. If the command has exited already, its message is the
        // better error.
        let written = child
            .stdin
            .take()
            .expect("stdin is piped")
            .write_all(input.as_bytes())
            .await;
        let output = tokio::time::timeout(COMMAND_TIMEOUT, child.wait_with_output()).await??;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!(
                "{} ({})",
                message.trim(),
                output.status
            )));
        }
        written.map(|()| output.stdout)
    };
    finished
        .await
        .map_err(|error| io::Error::other(format!("{program}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTRA: &str = "/efi/EFI/Linux/pbx-2-amd64.efi.extra.d";

    fn write(root: &Root, path: &str, text: &str) {
        let path = root.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    // rule OP-5
    #[tokio::test]
    async fn node_without_credentials_names_the_obstacle_and_still_upgrades() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let units = Units::of(&root).await.unwrap();
        assert!(
            check(&root, &units)
                .await
                .unwrap_err()
                .to_string()
                .contains("initrd")
        );
        let error = generates_timer(&root, &root.path(SCRATCH)).await;
        assert!(error.unwrap_err().to_string().contains(SYSTEMD_CREDS));
        let entry = "pbx-2-amd64.efi".parse().unwrap();
        install(&root, &units, &entry, "", "").await.unwrap();
        assert!(!root.path(EXTRA).exists());
    }

    #[test]
    fn last_setting_of_the_command_line_decides() {
        for (command_line, expected) in [
            ("quiet panic=1\n", true),
            ("quiet systemd.import_credentials=no\n", false),
            ("rd.systemd.import-credentials=0", false),
            (
                "systemd.import_credentials=no systemd.import_credentials=yes",
                true,
            ),
        ] {
            assert_eq!(
                imports_credentials(command_line),
                expected,
                "{command_line}"
            );
        }
    }

    #[test]
    fn keeps_credentials_of_an_administrator() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let foreign = [
            format!("{EXTRA}/ssh.authorized_keys.root.cred"),
            format!("/efi/EFI/Linux/pbx-1-amd64.efi.extra.d/{DROP_IN}rescue.target.cred"),
        ];
        let ours = Encoding::ALL
            .into_iter()
            .flat_map(Encoding::names)
            .map(|name| format!("{EXTRA}/{name}.cred"));
        for path in ours.chain(foreign.clone()) {
            write(&root, &path, "");
        }
        remove(&root).unwrap();
        assert_eq!(fs::read_dir(root.path(EXTRA)).unwrap().count(), 1);
        assert!(foreign.iter().all(|it| root.path(it).exists()));
    }
}
