//! `pbx-agent check`: reads everything that `run` needs to start, and changes nothing (UPD-9).

use std::ffi::OsString;
use std::path::Path;

use agent_drive::files::Root;
use agent_node::host::Rehearsal;
use agent_node::records;

use crate::run::{Clients, dialect_in};
use crate::{build, read_config};

pub(crate) fn check(root: &Root, dialect_file: Option<&Path>) -> anyhow::Result<()> {
    let config = read_config(root, &dialect_in(dialect_file)?)?;
    records::peek(root)?;
    build::release_keys()?;
    Clients::new(root, &config.base)?;
    Ok(())
}

/// The check that precedes a self-update, with the options of this process.
pub(crate) fn rehearsal(root: &Root, dialect_file: Option<&Path>) -> Rehearsal {
    let mut arguments: Vec<OsString> = vec!["--root".into(), root.path("/").into(), "check".into()];
    if let Some(file) = dialect_file {
        arguments.extend(["--dialect".into(), file.into()]);
    }
    let root = root.clone();
    let dialect_file = dialect_file.map(Path::to_owned);
    Rehearsal {
        arguments,
        own_check: Box::new(move || Ok(check(&root, dialect_file.as_deref())?)),
    }
}
