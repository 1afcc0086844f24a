//! Finds the CAs that an administrator added to the system's store (OP-6). The portal, a proxy or
//! the bucket may need them.
//!
//! `update-ca-certificates` mixes them with the image's CAs in one bundle. A copy of that bundle
//! would keep trusting a CA that the next image has removed. So each local CA gets a file of its
//! own: the agent and k3s read every file in the store, and a rebuild of the store leaves regular
//! files alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use agent_drive::files::Root;
use protocol::hash::Sha256Hex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{SlotError, io_error};
use crate::pem::certificate_pem;

/// Relative to `/etc`.
pub(super) const STORE: &str = "ssl/certs";
/// The CAs that come with the image.
const SHIPPED: &str = "/usr/share/ca-certificates";

/// The names and contents of the files to restore. `changed` lists the store's local changes,
/// relative to `/etc`.
pub(super) fn files(
    root: &Root,
    changed: &[PathBuf],
) -> Result<BTreeMap<String, String>, SlotError> {
    let mut trusted = BTreeSet::new();
    let mut shipped = BTreeSet::new();
    for path in changed {
        read_file(&root.path("/etc").join(path), &mut trusted)?;
    }
    if !trusted.is_empty() {
        read_tree(&root.path(SHIPPED), &mut shipped)?;
    }
    let file = |der: &Vec<u8>| {
        let hash = Sha256Hex::of(der).to_string();
        (format!("local-ca-{hash:.16}.pem"), certificate_pem(der))
    };
    Ok(trusted.difference(&shipped).map(file).collect())
}

fn read_tree(path: &Path, certificates: &mut BTreeSet<Vec<u8>>) -> Result<(), SlotError> {
    if !path.is_dir() {
        return read_file(path, certificates);
    }
    for entry in fs::read_dir(path).map_err(io_error(path, "reading it"))? {
        read_tree(
            &entry.map_err(io_error(path, "reading it"))?.path(),
            certificates,
        )?;
    }
    Ok(())
}

/// Like a TLS client, skips dangling links and malformed sections.
fn read_file(path: &Path, certificates: &mut BTreeSet<Vec<u8>>) -> Result<(), SlotError> {
    if path.is_file() {
        let text = fs::read(path).map_err(io_error(path, "reading it"))?;
        let sections = CertificateDer::pem_reader_iter(text.as_slice());
        certificates.extend(sections.flatten().map(|it| it.to_vec()));
    }
    Ok(())
}
