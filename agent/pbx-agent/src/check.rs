//! `pbx-agent check`: reads everything that `run` needs to start, and changes nothing (UPD-9).

use std::ffi::OsString;
use std::path::{self, Path};

use agent_drive::files::Root;
use agent_node::host::Rehearsal;
use agent_node::host::snapshots::AgentView;
use agent_node::records;
use anyhow::Context as _;

use crate::run::{Clients, dialect_in};
use crate::{build, read_config};

const HIDDEN_FILE: &str =
    "pbx-agent.service hides a file that the agent needs; move it to /etc/pbx-agent";

/// Checks with the files that the running agent sees. Self-updates depend on this command, so it
/// only warns if that view is unavailable.
pub(crate) fn check_as_agent(root: &Root, dialect_file: Option<&Path>) -> anyhow::Result<()> {
    // Entering the view changes the working directory.
    let dialect_file = dialect_file.map(path::absolute).transpose()?;
    let dialect_file = dialect_file.as_deref();
    let own_result = check(root, dialect_file);

    let obstacle = match AgentView::enter(root) {
        Ok(Some(_view)) => {
            let result = check(root, dialect_file);
            return match own_result {
                Ok(()) => result.context(HIDDEN_FILE),
                Err(_) => result,
            };
        }
        Ok(None) => "pbx-agent is not running".to_owned(),
        Err(error) => format!("the running agent's view of the files is unavailable ({error})"),
    };
    own_result?;
    tracing::warn!(
        "{obstacle}, so this check also sees files that its unit hides, such as those in /root"
    );
    Ok(())
}

fn check(root: &Root, dialect_file: Option<&Path>) -> anyhow::Result<()> {
    let config = read_config(root, &dialect_in(dialect_file)?)?;
    records::peek(root)?;
    build::release_keys()?;
    Clients::new(root, &config)?;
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
