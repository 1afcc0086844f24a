//! Invariant 17 for sync reports: the portal's stored report is one that the agent sent last.

use std::sync::Arc;

use protocol::dialect::{Dialect, Message};
use protocol::id::AgentId;
use protocol::pbx::sync::SyncReport;
use results::Micros;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compare::difference;
use super::operations::condense;
use super::{Recipient, Violation};
use results::traffic::ContentKind;

/// How many agents of a collector are compared. Each takes one control call.
pub(super) const SAMPLE: usize = 25;
const UNACKNOWLEDGED_MAX: usize = 64;
/// A portal accepts a signature for 60 s, and may then take the 30 s of a request.
const HANDLED_WITHIN: Micros = Micros::from_ms(90_000);
/// A portal that stores only changes need not update these.
const VOLATILE: [&str; 2] = ["sequence", "clock_offset_ms"];

/// The reports that the portal may have for one agent.
///
/// Those are the last two acknowledged ones, and the recent ones without an acknowledgement. An
/// overloaded portal can handle a request that timed out after the agent's later ones, and each
/// report replaces the stored one whatever its sequence number.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentReports {
    acknowledged: Vec<Arc<SyncReport>>,
    /// With the times at which they were sent, oldest first.
    unacknowledged: Vec<(Micros, Arc<SyncReport>)>,
    /// When the latest report was sent that the portal may have, but for which there was no room.
    dropped_at: Option<Micros>,
}

/// An agent's recent reports at the end of a run.
#[derive(Serialize, Deserialize)]
pub struct SentReports {
    pub id: AgentId,
    pub agent: Recipient,
    reports: Vec<Value>,
}

impl RecentReports {
    pub(super) fn sent(&mut self, report: &Arc<SyncReport>, now: Micros) {
        if self.unacknowledged.len() == UNACKNOWLEDGED_MAX {
            let (sent_at, _) = self.unacknowledged.remove(0);
            self.dropped_at = Some(sent_at);
        }
        self.unacknowledged.push((now, Arc::clone(report)));
    }

    /// Records the acknowledgement of the latest report.
    pub(super) fn acknowledged(&mut self) {
        let Some((latest, report)) = self.unacknowledged.pop() else {
            return;
        };
        self.acknowledged
            .drain(..self.acknowledged.len().saturating_sub(1));
        self.acknowledged.push(report);
        let may_be_handled_later = |sent_at: &Micros| latest.since(*sent_at) <= HANDLED_WITHIN;
        self.unacknowledged
            .retain(|(sent_at, _)| may_be_handled_later(sent_at));
        self.dropped_at = self.dropped_at.filter(may_be_handled_later);
    }

    pub(super) fn finish(
        &self,
        agent: &Recipient,
        id: &AgentId,
        dialect: &Dialect,
    ) -> Option<SentReports> {
        let unacknowledged = self.unacknowledged.iter().map(|(_, report)| report);
        (!self.acknowledged.is_empty() && self.dropped_at.is_none()).then(|| SentReports {
            id: id.clone(),
            agent: agent.clone(),
            // A violation describes the difference from the last one.
            reports: unacknowledged
                .chain(&self.acknowledged)
                .map(|report| report_as_sent(dialect, &json!(report)))
                .collect(),
        })
    }
}

impl SentReports {
    pub fn violation(&self, stored: &Value) -> Option<Violation> {
        let changes: Option<Vec<_>> = self
            .reports
            .iter()
            .map(|sent| report_difference(sent, stored))
            .collect();
        let text = format!(
            "{}: the portal acknowledged a sync report, but its stored {}",
            self.agent,
            changes?.pop()?
        );
        Some((ContentKind::LostReport, text))
    }
}

/// A canonical report without the fields that the dialect omits.
pub fn report_as_sent(dialect: &Dialect, report: &Value) -> Value {
    let sent = dialect.without_omitted(Message::SyncRequest, report.to_string().into_bytes());
    serde_json::from_slice(&sent).unwrap_or_else(|_| report.clone())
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a report every 10 s, of which those marked `+` are acknowledged. Returns the numbers
    /// of those that may be stored.
    fn allowed(outcomes: &str) -> Option<Vec<usize>> {
        let name = |number| format!("n{number}");
        let mut recent = RecentReports::default();
        for (number, outcome) in outcomes.char_indices() {
            let report = json!({"protocol": 1, "sequence": 1, "agent_version": "1.4.0", "arch": "amd64", "node_name": name(number),
                "boot": {"image_sha256": "0".repeat(64), "entry": "pbx.efi"}, "leader": true, "addons": [], "problems": [],
                "k3s": {"version": "v1.34.1+k3s1", "unit": "active", "api": "up"}, "update": {"running": "1.4.0"},
                "document": {"applied_generation": 1, "seen_generation": 1, "result": "applied"},
                "restart_pending": false, "clock_offset_ms": 0, "keys_created_at": "2026-09-01T00:00:00Z"});
            let report = Arc::new(serde_json::from_str(&report.to_string()).unwrap());
            recent.sent(&report, Micros::from_ms(10_000 * number as u64));
            if outcome == '+' {
                recent.acknowledged();
            }
        }
        let agent = Recipient {
            cluster: "c".parse().unwrap(),
            node: "n".parse().unwrap(),
        };
        let sent = recent.finish(&agent, &"agt_1".parse().unwrap(), &Dialect::default())?;
        let is_allowed = |number: &usize| {
            sent.violation(&json!({"node_name": name(*number)}))
                .is_none()
        };
        Some((0..outcomes.len()).filter(is_allowed).collect())
    }

    #[test]
    fn report_that_timed_out_may_replace_later_ones() {
        assert_eq!(allowed("+-+++-"), Some(vec![1, 3, 4, 5]));
    }

    #[test]
    fn old_report_is_a_violation() {
        assert_eq!(allowed("++++"), Some(vec![2, 3]));
        assert_eq!(allowed("-++++++++++"), Some(vec![9, 10]));
    }

    #[test]
    fn agent_is_not_checked_while_a_dropped_report_may_be_stored() {
        let outage = format!("+{}", "-".repeat(UNACKNOWLEDGED_MAX + 1));
        assert_eq!(allowed(&outage), None);
        assert!(allowed(&(outage + "+")).is_some());
    }
}
