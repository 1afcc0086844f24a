//! The Agents view of a stored result: the histories of the agents that failed expectations name.

use ratatui::text::Line;
use results::population::HistoryEventKind;
use results::snapshot::Snapshot;

use super::Scene;
use crate::text::{rule, wrapped_lines};
use crate::theme::Tone;

/// The width of the time and the marker before an event's description.
const INDENT: usize = 12;

/// Whether the snapshot has histories, and no agent list to show instead.
pub(crate) fn has_histories(now: &Snapshot) -> bool {
    now.agents_shown.is_none() && now.judgements.iter().any(|it| !it.histories().is_empty())
}

pub(super) fn lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let rows = |tone: Tone, text: &str, indent: usize| {
        wrapped_lines(theme, tone, &theme.text(text), width.into(), indent)
    };
    let mut lines = Vec::new();
    for evaluation in &scene.now.judgements {
        if !evaluation.histories().is_empty() {
            lines.extend(rows(Tone::Bad, &format!(" {evaluation}"), 9));
        }
        for history in evaluation.histories() {
            lines.push(rule(
                theme,
                width,
                &format!("History of {}", history.title()),
            ));
            for event in &history.events {
                let tone = match event.kind {
                    HistoryEventKind::Problem => Tone::Bad,
                    HistoryEventKind::Timeline => Tone::Pending,
                    _ => Tone::Plain,
                };
                lines.extend(rows(tone, &event.line(), INDENT));
            }
            lines.push(Line::default());
        }
    }
    lines
}
