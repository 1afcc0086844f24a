//! What a node has to say of itself when a fault is looked for (OP-11). What may be in it is the closed list of
//! [`Section`]: no file is read here, no environment, and no Secret.

use agent_core::machine::LogLine;
use agent_core::pbx::diagnostics::{self, SECTION_LINES_MAX, Section};
use agent_drive::files::Root;
use protocol::pbx::operation::DiagCollectResult;
use tokio::process::Command;

use super::programs::AGENT_UNIT;
use super::systemd::Units;
use super::{Parts, k3s};
use crate::child;

const JOURNALCTL: &str = "/usr/bin/journalctl";

pub(super) async fn collect(parts: &Parts<'_>) -> DiagCollectResult {
    let lines = |text: String| text.lines().map(LogLine::from).collect::<Vec<_>>();
    diagnostics::bundle([
        (Section::Versions, lines(versions(parts).await)),
        (Section::Units, lines(units(&parts.units).await)),
        (
            Section::K3sLog,
            lines(journal(&parts.root, k3s::UNIT).await),
        ),
        (
            Section::AgentLog,
            lines(journal(&parts.root, AGENT_UNIT).await),
        ),
    ])
}

async fn versions(parts: &Parts<'_>) -> String {
    let kernel = rustix::system::uname();
    let k3s = parts.cluster.version().await;
    let k3s = k3s.unwrap_or_else(|why| why.to_string());
    format!(
        "pbx-agent {}\nk3s {k3s}\n{} {}\nimage {} {}",
        parts.agent_version,
        kernel.sysname().to_string_lossy(),
        kernel.release().to_string_lossy(),
        parts.boot.entry,
        parts.boot.image_sha256,
    )
}

async fn units(units: &Units) -> String {
    let mut told = Vec::new();
    for unit in [k3s::UNIT, AGENT_UNIT] {
        let state = units.state(unit).await;
        let state = state.map_or_else(|why| why.to_string(), |state| state.to_string());
        told.push(format!("{unit} {state}"));
    }
    told.join("\n")
}

/// The last lines of a unit's log. A directory in a node's place has none.
async fn journal(root: &Root, unit: &str) -> String {
    if !root.is_system_root() {
        return format!("{unit} has no journal under --root");
    }
    let run = child::output(
        Command::new(JOURNALCTL)
            .args(["--unit", unit, "--lines", &SECTION_LINES_MAX.to_string()])
            .args(["--output", "short-iso", "--no-pager", "--quiet"])
            .env_clear(),
        SECTION_LINES_MAX,
    )
    .await;
    match run {
        Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Err(error) => format!("{JOURNALCTL}: {error}"),
    }
}
