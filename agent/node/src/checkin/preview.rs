//! What a run would change, for people who want to know before (SVC-11). Nothing is changed, and the Manager is told what it knows.

use std::fmt;
use std::sync::Arc;

use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::services::{MANAGED, ManagedService, RenderError};
use agent_core::checkin::task::{File, FileState};
use agent_core::checkin::{Agent, rejection_reason, report};
use agent_core::machine::Call;
use agent_core::port::{Host as _, Portal};
use agent_core::time::Now;
pub use protocol::checkin::RESPONSE_BYTES_MAX;
use protocol::checkin::{CheckIn, Group, RawSnapshot, Reply, Seconds, Service};
use serde::Serialize;
use similar::TextDiff;

use super::host::Host;

/// What would become of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Preview {
    /// The service.
    pub service: Service,
    /// Whether it would be stopped, and started no more (MAIL-3).
    pub ends: bool,
    /// The files that would be replaced.
    pub files: Vec<Change>,
    /// What stands in the way, of a part or of all of it.
    pub lacking: Vec<String>,
}

/// A file that would be replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    /// Where it lies.
    pub path: String,
    /// The difference, as `diff -u` shows it; empty where only owner or mode differ.
    pub diff: String,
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
        for why in &self.lacking {
            writeln!(f, "{service}: {why}")?;
        }
        for Change { path, diff } in &self.files {
            match diff.is_empty() {
                true => writeln!(f, "{service}: {path}: owner and mode would be corrected")?,
                false => write!(f, "{diff}")?,
            }
        }
        Ok(())
    }
}

/// What a Manager is told for a look: the mail is enabled exactly where the host has it, whatever the settings say by now. So nobody
/// gets it for a look, and nobody loses it. `lost` is what cannot be read of the record.
///
/// # Errors
/// When nothing says whether the host has it, in words.
pub fn told(facts: &BootFacts, durable: &Durable, lost: &[String]) -> Result<BootFacts, String> {
    let has_mail = match &durable.snapshot {
        Some(snapshot) => !matches!(snapshot.mail(), Ok(None)),
        None if durable.enabled.is_empty() && !lost.is_empty() => {
            return Err(format!(
                "cannot tell whether this host holds the mail claim, and a check could release it; run the agent once first ({})",
                lost.join("; ")
            ));
        }
        None => !durable.enabled.is_empty(),
    };
    let mut facts = facts.clone();
    facts.groups.retain(|group| *group != Group::Mail);
    facts.groups.extend(has_mail.then_some(Group::Mail));
    Ok(facts)
}

/// Asks a Manager what the host should have. It is told what the last run has left.
///
/// # Errors
/// When it does not say, in words.
pub async fn ask(
    manager: &mut impl Portal<Agent>,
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
                Some(why) => Err(format!("the Manager rejected the check-in: {why}")),
                None => Ok(snapshot),
            }
        }
        Ok(Reply::NotModified) => {
            Err("the Manager returned 304 to a request without an ETag".to_owned())
        }
        Ok(Reply::Refused(refusal)) => Err(format!("the Manager rejected the check-in: {refusal}")),
        Err(unreachable) => Err(format!("cannot reach the Manager: {unreachable}")),
    }
}

/// What would become of the services that are looked after, and of those that would be no more.
pub async fn of(
    host: &Host<'_>,
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    durable: &Durable,
) -> Vec<Preview> {
    let mut previews = Vec::new();
    for managed in MANAGED.iter().filter(|it| {
        facts.groups.contains(&it.service.group()) || durable.enabled.contains(&it.service)
    }) {
        let preview = of_service(host, snapshot, managed, facts, durable).await;
        previews.push(preview.unwrap_or_else(|why| Preview {
            service: managed.service,
            ends: false,
            files: Vec::new(),
            lacking: vec![why],
        }));
    }
    previews
}

async fn of_service(
    host: &Host<'_>,
    snapshot: &RawSnapshot,
    managed: &ManagedService,
    facts: &BootFacts,
    durable: &Durable,
) -> Result<Preview, String> {
    let in_words = |cannot: RenderError| cannot.to_string();
    let missing = host.missing(managed).into_iter();
    let mut preview = Preview {
        service: managed.service,
        ends: false,
        files: Vec::new(),
        lacking: missing.map(|it| format!("{it} is not installed")).collect(),
    };
    let look = match facts.groups.contains(&managed.service.group()) {
        true => (managed.looks)(snapshot, facts).map_err(in_words)?,
        false => None,
    };
    let Some(look) = look else {
        preview.ends = durable.enabled.contains(&managed.service);
        if managed.is_switched && !preview.ends {
            let why = "this host does not hold the mail claim; only a real run requests it";
            preview.lacking.push(why.to_owned());
        }
        preview.lacking.extend(managed.idle(Some(snapshot)));
        return Ok(preview);
    };
    let seen = host.look(&look).await.map_err(|error| error.to_string())?;
    let wanted = (managed.wants)(snapshot, facts, &seen).map_err(in_words)?;
    let files = wanted
        .files
        .iter()
        .map(|file| (file, seen.files.get(&file.path)));
    let changes = files.filter(|(file, held)| !file.matches(*held));
    preview.files = changes.map(|(file, held)| change(file, held)).collect();
    preview.lacking.extend(wanted.lacking);
    Ok(preview)
}

fn change(file: &File, held: Option<&FileState>) -> Change {
    let before = held.and_then(|held| held.content.as_deref());
    let name = if held.is_some() {
        &file.path
    } else {
        "/dev/null"
    };
    let is_shown = before == Some(file.content.as_bytes()) || !file.is_secret();
    let diff = match is_shown {
        true if held.is_none() && file.content.is_empty() => {
            format!("--- {name}\n+++ {}\n", file.path)
        }
        true => {
            let before = String::from_utf8_lossy(before.unwrap_or_default());
            let diff = TextDiff::from_lines(&*before, &file.content);
            diff.unified_diff().header(name, &file.path).to_string()
        }
        false => format!("--- {name}\n+++ {}\nnot shown: it has secrets\n", file.path),
    };
    Change {
        path: file.path.clone(),
        diff,
    }
}
