//! Collects a node's diagnostics (OP-11). The content is limited to the variants of [`Section`]. No
//! file, environment variable or Secret is included, and the node's secrets are removed from the
//! logs.

use agent_core::pbx::diagnostics::{SECTION_LINES_MAX, Section, bundle_redacted};
use agent_drive::files::Root;
use protocol::id::AgentVersion;
use protocol::pbx::operation::DiagCollectResult;
use tokio::process::Command;

use super::cluster::Cluster;
use super::k3s;
use super::k3s::log::{JOURNALCTL, redact_line};
use super::systemd::Units;
use super::updates::binaries::AGENT_UNIT;
use super::updates::slots::Slots;
use crate::child;
use crate::redact::Redactor;

pub(super) struct Diagnostics<'a> {
    pub(super) root: &'a Root,
    pub(super) agent_version: &'a AgentVersion,
    pub(super) units: &'a Units,
    pub(super) slots: &'a Slots,
    pub(super) cluster: &'a Cluster,
}

impl Diagnostics<'_> {
    pub(super) async fn collect(&self, redactor: &Redactor) -> DiagCollectResult {
        let sections = [
            (Section::Versions, self.versions().await),
            (Section::Units, units(self.units).await),
            (Section::K3sLog, journal(self.root, k3s::UNIT).await),
            (Section::AgentLog, journal(self.root, AGENT_UNIT).await),
        ];
        let redact = |text: String| text.lines().map(|it| redact_line(it, redactor)).collect();
        bundle_redacted(sections.map(|(it, text)| (it, redact(text))).into())
    }

    async fn versions(&self) -> String {
        let boot = self.slots.report();
        let kernel = rustix::system::uname();
        let k3s = self.cluster.version().await;
        let k3s = k3s.unwrap_or_else(|error| error.to_string());
        format!(
            "pbx-agent {}\nk3s {k3s}\n{} {}\nimage {} {}",
            self.agent_version,
            kernel.sysname().to_string_lossy(),
            kernel.release().to_string_lossy(),
            boot.entry,
            boot.image_sha256,
        )
    }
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
