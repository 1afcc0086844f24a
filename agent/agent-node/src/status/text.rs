//! The summary that `status --text` prints. Programs read the JSON instead.

use std::fmt::Display;

use protocol::text::printable;

use super::Health;
use crate::conditions::node::KINDS;

impl Health {
    /// A line for each of the main fields, and one for each condition and its remedy.
    pub fn to_text(&self) -> String {
        let status = &self.status;
        let received = status
            .document
            .as_ref()
            .filter(|it| it.seen_generation.0 > 0 || it.message.is_some());
        let document = received.map(|document| {
            let summary = format!(
                "generation {}: {}",
                document.seen_generation, document.result
            );
            with_message(summary, document.message.as_deref())
        });

        let running = status.operation.as_ref().and_then(|operation| {
            Some(format!(
                "{} ({}) at step {}",
                operation.id, operation.kind, operation.step?
            ))
        });

        let last_operation = self.last_operation.as_ref().map(|last| {
            let summary = format!(
                "{} ({}) {} at {}",
                last.id, last.kind, last.state, last.ended_at
            );
            with_message(summary, last.message.as_deref())
        });

        let mut lines = vec![
            line("version", Some(&status.version)),
            line("node", status.node_name.as_ref()),
            line("enrolled", Some(yes_or_no(status.enrolled))),
            line("ready", Some(yes_or_no(self.is_ready()))),
            line("leader", Some(yes_or_no(status.leader))),
            line("last sync", status.last_sync),
            line("last snapshot", self.last_snapshot),
            line("document", document),
            line("update", status.update.as_ref()),
            line("operation", running),
            line("last operation", last_operation),
        ];

        if let Some(opens_at) = self.restart_waits_until {
            let wait = format!(
                "waits for the maintenance window at {opens_at}; \
                 until then k3s keeps its previous settings"
            );
            lines.push(line("k3s restart", Some(wait)));
        }

        for condition in &self.conditions {
            let kind = KINDS.iter().find(|kind| condition.is(kind));
            let code = kind.map_or("unknown", |kind| kind.code);
            // Some problems begin with their code, for the portal.
            let prefix = format!("{code}: ");
            let message = condition.message.trim_start_matches(&prefix);
            lines.push(line("condition", Some(format!("{prefix}{message}"))));
            lines.extend(
                condition
                    .remedy()
                    .map(|remedy| line("  remedy", Some(remedy))),
            );
        }
        lines.join("\n")
    }
}

fn line(label: &str, value: Option<impl Display>) -> String {
    let value = value.map_or_else(|| "none".to_owned(), |value| printable(&value.to_string()));
    format!("{label:<16}{value}")
}

pub(super) fn with_message(summary: String, message: Option<&str>) -> String {
    match message {
        Some(message) => format!("{summary}: {message}"),
        None => summary,
    }
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}
