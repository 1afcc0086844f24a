//! Invariant 17 for sync reports: the portal's stored report is one that the agent sent last.

use std::sync::Arc;

use protocol::id::AgentId;
use protocol::pbx::sync::SyncReport;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compare::difference;
use super::operations::condense;
use super::{ContentKind, Recipient, Violation};

/// How many agents of a collector are compared. Each takes one control call.
pub(super) const SAMPLE: usize = 25;
const REPORTS_MAX: usize = 8;
/// A portal that stores only changes need not update these.
const VOLATILE: [&str; 2] = ["sequence", "clock_offset_ms"];

/// The reports that the portal may have for one agent: the last acknowledged one, the one before, and any later ones.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentReports {
    reports: Vec<Arc<SyncReport>>,
    has_acknowledged: bool,
}

/// An agent's recent reports at the end of a run.
#[derive(Serialize, Deserialize)]
pub struct SentReports {
    pub id: AgentId,
    pub agent: Recipient,
    reports: Vec<Arc<SyncReport>>,
}

impl RecentReports {
    pub(super) fn sent(&mut self, report: &Arc<SyncReport>) {
        if self.reports.len() == REPORTS_MAX {
            *self = Self::default();
        }
        self.reports.push(Arc::clone(report));
    }

    pub(super) fn acknowledged(&mut self) {
        self.reports.drain(..self.reports.len().saturating_sub(2));
        self.has_acknowledged = true;
    }

    pub(super) fn finish(&self, agent: &Recipient, id: &AgentId) -> Option<SentReports> {
        self.has_acknowledged.then(|| SentReports {
            id: id.clone(),
            agent: agent.clone(),
            reports: self.reports.clone(),
        })
    }
}

impl SentReports {
    pub fn violation(&self, stored: &Value) -> Option<Violation> {
        let changes: Option<Vec<_>> = self
            .reports
            .iter()
            .map(|sent| report_difference(&json!(sent), stored))
            .collect();
        let text = format!(
            "{}: the portal acknowledged a sync report, but its stored {}",
            self.agent,
            changes?.pop()?
        );
        Some((ContentKind::LostReport, text))
    }
}

/// Compares the top-level fields that `stored` has.
pub fn report_difference(sent: &Value, stored: &Value) -> Option<String> {
    let fields = sent
        .as_object()?
        .iter()
        .filter(|(name, _)| !VOLATILE.contains(&name.as_str()));
    let mut shown = fields
        .filter_map(|(name, sent)| Some((name, sent, stored.get(name)?)))
        .peekable();
    if shown.peek().is_none() {
        return Some("last_report is missing".to_owned());
    }
    shown.find_map(|(name, sent, stored)| match (sent, stored) {
        (Value::Null, Value::Object(_)) => Some(format!("{name} was not cleared")),
        _ => difference(
            &condense(json!({name: sent})),
            &condense(json!({name: stored})),
        ),
    })
}
