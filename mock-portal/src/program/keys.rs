//! `mock-portal keys`: creates and inspects test key files.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use mock_portal::keys;
use mock_portal::tls::Certificate;
use portal_core::control::ReleaseKeyView;
use protocol::sign::SigningKey;
use serde_json::json;

use super::cli::Keys;
use super::{Failure, print_json, read_file, usage};

const SECRET_MODE: u32 = 0o600;
const PUBLIC_MODE: u32 = 0o644;

struct KeyFile<'a> {
    name: &'static str,
    content: &'a str,
    mode: u32,
}

pub(super) fn run(command: Keys) -> Result<(), Failure> {
    match command {
        Keys::Make { folder: directory } => make(&directory),
        Keys::Show { file } => show(&file),
    }
}

/// Reads a release key file. `option` names the command-line option in error messages.
pub(super) fn read(option: &str, path: &Path) -> Result<SigningKey, Failure> {
    let bytes = zeroize::Zeroizing::new(read_file(option, path)?);
    keys::read_any(&bytes).map_err(|error| usage(format!("{option} {}: {error}", path.display())))
}

fn show(path: &Path) -> Result<(), Failure> {
    Ok(print_json(&public(&read("keys show", path)?))?)
}

/// Writes all key files, or none if any of them already exists.
fn make(directory: &Path) -> Result<(), Failure> {
    let key = keys::new().context("the system's random source failed")?;
    let certificate = Certificate::self_signed(None).context("the TLS files")?;
    let (chain, tls_key) = certificate
        .pem()
        .context("the certificate is not self-signed")?;
    let ca = certificate
        .ca_pem()
        .context("the certificate is not self-signed")?;
    let public = public(&key);
    let release = format!("{}\n", json!({ "release_keys": [public] }));
    let secret = keys::write(&key);
    let file = |name, content, mode| KeyFile {
        name,
        content,
        mode,
    };
    let files = [
        file("release.key", secret.as_str(), SECRET_MODE),
        file("release.json", release.as_str(), PUBLIC_MODE),
        file("ca.pem", ca, PUBLIC_MODE),
        file("tls-cert.pem", chain, PUBLIC_MODE),
        file("tls-key.pem", tls_key, SECRET_MODE),
    ];

    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .with_context(|| format!("cannot create the directory {}", directory.display()))?;
    let existing = files
        .iter()
        .find(|file| directory.join(file.name).symlink_metadata().is_ok());
    if let Some(file) = existing {
        let path = directory.join(file.name);
        return Err(anyhow!(
            "{} already exists; choose another directory",
            path.display()
        )
        .into());
    }
    for file in files {
        write(
            &directory.join(file.name),
            file.content.as_bytes(),
            file.mode,
        )?;
    }
    let path = |name: &str| directory.join(name).display().to_string();
    Ok(print_json(&json!({
        "release_keys": [public],
        "release_key_file": path("release.key"),
        "release_keys_file": path("release.json"),
        "ca_pem_file": path("ca.pem"),
        "tls": format!("{},{}", path("tls-cert.pem"), path("tls-key.pem")),
    }))?)
}

/// Returns the ID and public key, as agents are configured with them.
fn public(key: &SigningKey) -> ReleaseKeyView {
    let public = key.public();
    ReleaseKeyView {
        id: public.key_id(),
        public,
    }
}

fn write(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    let result = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .and_then(|mut file| file.write_all(content).and_then(|()| file.sync_all()));
    result.map_err(|error| anyhow!("{} cannot be written: {error}", path.display()))
}
