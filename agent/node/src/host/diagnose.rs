//! Collects a node's diagnostics (OP-11). The content is limited to the variants of [`Section`]. No
//! file, environment variable or Secret is included, and the document's secrets are removed from the
//! logs.

use std::sync::PoisonError;

use agent_core::machine::LogLine;
use agent_core::pbx::diagnostics::{self, SECTION_LINES_MAX, Section};
use agent_drive::files::Root;
use protocol::pbx::operation::DiagCollectResult;
use protocol::pbx::sync::DesiredState;
use protocol::seal::Secret;
use tokio::process::Command;

use super::binaries::AGENT_UNIT;
use super::systemd::Units;
use super::{NodeInner, TaskError, k3s};
use crate::redact::Redactor;
use crate::{child, records};

pub(super) const JOURNALCTL: &str = "/usr/bin/journalctl";

pub(super) async fn collect(node: &NodeInner<'_>) -> DiagCollectResult {
    let lines = |text: String| text.lines().map(LogLine::from).collect::<Vec<_>>();
    let redactor = document_redactor(node);
    let log = |text: String| match &redactor {
        Ok(redactor) => text
            .lines()
            .map(|line| LogLine::new(redactor.redact(line)))
            .collect(),
        Err(TaskError(cause)) => lines(format!(
            "the log was left out, because it cannot be redacted: {cause}"
        )),
    };
    diagnostics::bundle([
        (Section::Versions, lines(versions(node).await)),
        (Section::Units, lines(units(&node.units).await)),
        (Section::K3sLog, log(journal(&node.root, k3s::UNIT).await)),
        (
            Section::AgentLog,
            log(journal(&node.root, AGENT_UNIT).await),
        ),
    ])
}

/// The API server logs the values of objects that it rejects, and an earlier agent may have logged Helm's errors. The
/// values come from the stored document, because diagnostics must also work while the API is down.
fn document_redactor(node: &NodeInner<'_>) -> Result<Redactor, TaskError> {
    let document = records::peek(&node.root)?.durable.document;
    let desired = document
        .map(|it| serde_json::from_str::<DesiredState>(it.raw.get()))
        .transpose()?;
    let records = node.records.lock().unwrap_or_else(PoisonError::into_inner);
    let secrets: Vec<Secret> = (desired.iter().flat_map(DesiredState::sealed_values))
        .filter_map(|(_, sealed)| records.open_sealed(sealed))
        .collect();
    Ok(Redactor::new(secrets.iter().map(Secret::expose)))
}

async fn versions(node: &NodeInner<'_>) -> String {
    let boot = node.slots.report();
    let kernel = rustix::system::uname();
    let k3s = node.cluster.version().await;
    let k3s = k3s.unwrap_or_else(|error| error.to_string());
    format!(
        "pbx-agent {}\nk3s {k3s}\n{} {}\nimage {} {}",
        node.agent_version,
        kernel.sysname().to_string_lossy(),
        kernel.release().to_string_lossy(),
        boot.entry,
        boot.image_sha256,
    )
}

async fn units(units: &Units) -> String {
    let mut lines = Vec::new();
    for unit in [k3s::UNIT, AGENT_UNIT] {
        let state = units.state(unit).await;
        let state = state.map_or_else(|error| error.to_string(), |state| state.to_string());
        lines.push(format!("{unit} {state}"));
    }
    lines.join("\n")
}

/// The last lines of a unit's journal. An alternative root has no journal.
async fn journal(root: &Root, unit: &str) -> String {
    if !root.is_system_root() {
        return format!("{unit} has no journal under --root");
    }
    let result = child::output(
        Command::new(JOURNALCTL)
            .args(["--unit", unit, "--lines", &SECTION_LINES_MAX.to_string()])
            .args(["--output", "short-iso", "--no-pager", "--quiet"])
            .env_clear(),
        SECTION_LINES_MAX,
    )
    .await;
    match result {
        Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Err(error) => format!("{JOURNALCTL}: {error}"),
    }
}
