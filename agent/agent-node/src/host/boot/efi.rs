//! EFI variables in efivarfs. Each is a file with four bytes of attributes before the value. The
//! agent uses systemd-boot's variables (the Boot Loader Interface), `SecureBoot` and one of its
//! own.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;

use agent_drive::files::Root;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::host::support::if_exists;

const EFIVARS: &str = "/sys/firmware/efi/efivars";
/// systemd-boot's vendor GUID.
const VENDOR: &str = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
/// The GUID of the variables that the UEFI specification defines.
const GLOBAL: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// Non-volatile, with boot service and runtime access.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::host) enum Variable {
    /// The entry that was booted.
    Selected,
    /// The entry to boot unless a one-shot entry is set.
    Default,
    /// The entry for the next boot only.
    OneShot,
    /// The entries that the boot loader found.
    Entries,
    /// A bit mask of the boot loader's features.
    Features,
    /// Written and deleted again, to check that the firmware stores variables.
    Probe,
    /// One byte, which is 1 if the firmware enforces Secure Boot.
    SecureBoot,
}

impl Variable {
    fn name(self) -> &'static str {
        match self {
            Self::Selected => "LoaderEntrySelected",
            Self::Default => "LoaderEntryDefault",
            Self::OneShot => "LoaderEntryOneShot",
            Self::Entries => "LoaderEntries",
            Self::Features => "LoaderFeatures",
            Self::Probe => "PbxAgentProbe",
            Self::SecureBoot => "SecureBoot",
        }
    }
}

/// A node's efivarfs directory.
#[derive(Debug, Clone)]
pub(in crate::host) struct Variables(PathBuf);

impl Variables {
    pub(in crate::host) fn of(root: &Root) -> Self {
        Self(root.path(EFIVARS))
    }

    pub(in crate::host) fn path(&self, variable: Variable) -> PathBuf {
        let vendor = match variable {
            Variable::SecureBoot => GLOBAL,
            _ => VENDOR,
        };
        self.0.join(format!("{}-{vendor}", variable.name()))
    }

    /// The raw value, or `None` if the variable is not set.
    pub(in crate::host) fn read(&self, variable: Variable) -> io::Result<Option<Vec<u8>>> {
        let bytes = if_exists(fs::read(self.path(variable)))?;
        Ok(bytes.map(|bytes| bytes.get(ATTRIBUTES.len()..).unwrap_or_default().into()))
    }

    /// The value decoded as UTF-16.
    pub(in crate::host) fn text(&self, variable: Variable) -> io::Result<Option<String>> {
        let text = self.read(variable)?.map(|value| decode_utf16(&value));
        Ok(text.map(|text| text.split('\0').take(1).collect()))
    }

    /// The value as a list of NUL-terminated strings, which is empty if the variable is not set.
    pub(in crate::host) fn list(&self, variable: Variable) -> io::Result<Vec<String>> {
        let text = decode_utf16(&self.read(variable)?.unwrap_or_default());
        Ok(text.split_terminator('\0').map(str::to_owned).collect())
    }

    /// Sets a variable and reads it back, because some firmware reports success without storing it.
    pub(in crate::host) fn set(&self, variable: Variable, text: &str) -> io::Result<()> {
        let path = self.path(variable);
        make_mutable(&path)?;
        let value = text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
        let bytes: Vec<u8> = ATTRIBUTES.into_iter().chain(value).collect();
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        // efivarfs requires the whole value in a single write.
        file.write_all(&bytes)?;
        // Only the regular files under an alternative root need truncating; efivarfs does not
        // support it.
        let _ = file.set_len(bytes.len() as u64);
        match self.text(variable)? {
            Some(stored) if stored == text => Ok(()),
            stored => Err(io::Error::other(format!(
                "{} was set to {text}, and is {}",
                variable.name(),
                stored.as_deref().unwrap_or("gone")
            ))),
        }
    }

    /// Removes a variable if it exists.
    pub(in crate::host) fn remove(&self, variable: Variable) -> io::Result<()> {
        let path = self.path(variable);
        make_mutable(&path)?;
        if_exists(fs::remove_file(path)).map(drop)
    }
}

/// Clears the immutable flag, which the kernel sets on unknown variables to prevent accidental
/// changes.
fn make_mutable(path: &PathBuf) -> io::Result<()> {
    let Some(file) = if_exists(File::open(path))? else {
        return Ok(());
    };
    match ioctl_getflags(&file) {
        Ok(flags) if flags.contains(IFlags::IMMUTABLE) => {
            Ok(ioctl_setflags(&file, flags - IFlags::IMMUTABLE)?)
        }
        // The flag is not set, or the file system does not support it.
        _ => Ok(()),
    }
}

fn decode_utf16(bytes: &[u8]) -> String {
    let (text, _) = encoding_rs::UTF_16LE.decode_without_bom_handling(bytes);
    text.into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_round_trips() {
        let temp_dir = tempfile::tempdir().unwrap();
        let variables = Variables::of(&Root::new(temp_dir.path()));
        assert_eq!(variables.text(Variable::Default).unwrap(), None);
        fs::create_dir_all(variables.path(Variable::Default).parent().unwrap()).unwrap();
        for entry in ["pbx-2026.12.1-amd64.efi", "pbx-1-amd64.efi"] {
            variables.set(Variable::Default, entry).unwrap();
            assert_eq!(
                variables.text(Variable::Default).unwrap().as_deref(),
                Some(entry)
            );
        }
        let file = fs::read(variables.path(Variable::Default)).unwrap();
        assert_eq!(file[..6], [7, 0, 0, 0, b'p', 0]);
        variables.remove(Variable::Default).unwrap();
        variables.remove(Variable::Default).unwrap();
        assert_eq!(variables.text(Variable::Default).unwrap(), None);
    }
}
