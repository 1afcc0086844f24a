//! Previews the changes that a run would make (SVC-11). A preview changes nothing on the host and
//! reports no new state to the Manager.

use std::sync::Arc;
use std::{fmt, io};

use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::task::{File, FileState};
use agent_core::checkin::{MANAGED, ManagedService, RenderError, rejection_reason, report};
use agent_core::machine::Call;
use agent_core::port::{Host as _, Portal};
use agent_core::time::Now;
use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{CheckIn, Group, Reply, Seconds, Service};
use serde::Serialize;
use similar::TextDiff;

use super::host::Host;
use super::secrets::{Secrets, WORLD_READABLE};

/// The changes that a run would make to one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Preview {
    pub service: Service,
    /// Whether the service would be stopped and disabled (MAIL-3).
    pub ends: bool,
    /// The files that would be replaced.
    pub files: Vec<Change>,
    /// Problems that prevent some or all of the changes, and warnings.
    pub lacking: Vec<String>,
}

/// A file that would be replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    pub path: String,
    /// A unified diff. Empty if only the owner or mode differs.
    pub diff: String,
}

/// Why the changes to a service cannot be computed.
#[derive(Debug, thiserror::Error)]
enum PreviewError {
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error(transparent)]
    Inspect(#[from] io::Error),
}

impl fmt::Display for Preview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = self.service;
        if self.ends {
            writeln!(
                f,
                "{service}: would be stopped because this host lost the mail claim"
            )?;
        } else if self.files.is_empty() {
            writeln!(f, "{service}: nothing would change")?;
        }
        for reason in &self.lacking {
            writeln!(f, "{service}: {reason}")?;
        }
        for Change { path, diff } in &self.files {
            if diff.is_empty() {
                writeln!(f, "{service}: {path}: owner and mode would be corrected")?;
            } else {
                write!(f, "{diff}")?;
            }
        }
        Ok(())
    }
}

/// The facts to report to the Manager in a preview. Mail is enabled only if the host holds the mail
/// claim, regardless of the current settings, so that a preview neither acquires nor releases the
/// claim. `load_problems` lists the stored state that could not be read.
///
/// # Errors
/// Fails if the stored state does not show whether the host holds the claim.
pub fn reported_facts(
    facts: &BootFacts,
    durable: &Durable,
    load_problems: &[String],
) -> Result<BootFacts, String> {
    let has_mail = match &durable.snapshot {
        Some(snapshot) => !matches!(snapshot.mail(), Ok(None)) || snapshot.mail_status().is_err(),
        None if durable.enabled.is_empty() && !load_problems.is_empty() => {
            return Err(format!(
                "cannot tell whether this host holds the mail claim, and a check could release it; run the agent once first ({})",
                load_problems.join("; ")
            ));
        }
        None => !durable.enabled.is_empty(),
    };
    let mut facts = facts.clone();
    facts.groups.retain(|group| *group != Group::Mail);
    facts.groups.extend(has_mail.then_some(Group::Mail));
    Ok(facts)
}

/// Requests the host's snapshot from the Manager, reporting the state that the last run stored.
pub async fn fetch_snapshot(
    manager: &mut impl Portal<agent_core::checkin::Agent>,
    host: &Host<'_>,
    facts: &BootFacts,
    durable: &Durable,
    now: Now,
) -> Result<RawSnapshot, String> {
    let time = Seconds(u64::try_from(now.wall.unix_ms() / 1_000).unwrap_or(0));
    let report = report(facts, durable, &host.observe().await, time);
    let call = Call {
        request: CheckIn {
            tag: None,
            report: Arc::new(report),
        },
        stamp: None,
        intended: now.monotonic,
    };
    match manager.call(call).await {
        Ok(Reply::Snapshot { snapshot, .. }) => {
            match rejection_reason(&snapshot, facts, durable.snapshot.as_deref()) {
                Some(reason) => Err(format!("the Manager rejected the check-in: {reason}")),
                None => Ok(snapshot),
            }
        }
        Ok(Reply::NotModified) => {
            Err("the Manager returned 304 to a request without an ETag".to_owned())
        }
        Ok(Reply::Refused(response)) => {
            Err(format!("the Manager rejected the check-in: {response}"))
        }
        Err(error) => Err(format!("cannot reach the Manager: {error}")),
    }
}

/// Previews the managed services, and those that would no longer be managed.
pub async fn of(
    host: &Host<'_>,
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    durable: &Durable,
) -> Vec<Preview> {
    let mut previews = Vec::new();
    let is_affected = |managed: &&ManagedService| {
        facts.groups.contains(&managed.service.group())
            || durable.enabled.contains(&managed.service)
    };
    for managed in MANAGED.iter().filter(is_affected) {
        let preview = preview_service(host, snapshot, managed, facts, durable).await;
        previews.push(preview.unwrap_or_else(|error| Preview {
            service: managed.service,
            ends: false,
            files: Vec::new(),
            lacking: vec![error.to_string()],
        }));
    }
    previews
}

async fn preview_service(
    host: &Host<'_>,
    snapshot: &RawSnapshot,
    managed: &ManagedService,
    facts: &BootFacts,
    durable: &Durable,
) -> Result<Preview, PreviewError> {
    let missing = host.missing(managed).into_iter();
    let mut preview = Preview {
        service: managed.service,
        ends: false,
        files: Vec::new(),
        lacking: missing.map(|it| format!("{it} is not installed")).collect(),
    };
    let query = if facts.groups.contains(&managed.service.group()) {
        managed.inspect_request(snapshot, facts)?
    } else {
        None
    };
    let Some(query) = query else {
        preview.ends = durable.enabled.contains(&managed.service);
        if managed.is_switched && !preview.ends {
            let reason = "this host does not hold the mail claim; only a real run requests it";
            preview.lacking.push(reason.to_owned());
        }
        preview.lacking.extend(managed.idle(Some(snapshot)));
        return Ok(preview);
    };
    let host_state = host.inspect_state(&query).await?;
    let desired = (managed.render)(snapshot, facts, &host_state)?;
    let changes = desired
        .files
        .iter()
        .filter(|file| !host_state.has_file(file));
    let mut secrets = host.secrets();
    secrets.add_snapshot(snapshot);
    preview.files = changes
        .map(|file| change(file, host_state.files.get(&file.path), &secrets))
        .collect();
    let suspension = host_state.suspension(managed.unit);
    preview.lacking.extend(suspension.map(|it| it.to_string()));
    preview.lacking.extend(desired.lacking);
    preview.lacking.extend(desired.warnings);
    Ok(preview)
}

fn change(file: &File, current: Option<&FileState>, secrets: &Secrets) -> Change {
    let before = current.and_then(|current| current.content.as_deref());
    let name = if current.is_some() {
        &file.path
    } else {
        "/dev/null"
    };
    let is_shown = before == Some(file.content.as_bytes()) || !file.is_secret();
    let diff = if !is_shown {
        format!("--- {name}\n+++ {}\nnot shown: it has secrets\n", file.path)
    } else if current.is_none() && file.content.is_empty() {
        format!("--- {name}\n+++ {}\n", file.path)
    } else {
        let before = String::from_utf8_lossy(before.unwrap_or_default());
        let is_world_readable = current.is_some_and(|it| it.mode & WORLD_READABLE != 0);
        let before = secrets.redact_old_file(&before, is_world_readable, &file.content);
        let diff = TextDiff::from_lines(&*before, &file.content);
        diff.unified_diff().header(name, &file.path).to_string()
    };
    Change {
        path: file.path.clone(),
        diff,
    }
}
