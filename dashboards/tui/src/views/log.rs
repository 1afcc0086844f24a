//! The Log view, with the newest line at the bottom. Long lines are wrapped.

use ratatui::text::Line;

use super::Scene;
use crate::text::{line, wrapped};
use crate::theme::Tone;

/// The indent of continuation rows.
const INDENT: usize = 2;

pub(super) fn lines(scene: &Scene<'_>, width: u16, height: u16) -> Vec<Line<'static>> {
    if scene.log.is_empty() {
        let text = " No log entries yet.";
        return vec![Line::default(), line(scene.theme, Tone::Plain, text)];
    }
    let rows = rows(scene, width);
    let height = usize::from(height);
    let below = scene.scroll.clamp(rows.len(), height);
    tail(scene, &rows[..rows.len() - below], height)
}

/// The last rows of the log, regardless of the scroll position.
pub(super) fn newest(scene: &Scene<'_>, width: u16, height: u16) -> Vec<Line<'static>> {
    tail(scene, &rows(scene, width), usize::from(height))
}

fn rows(scene: &Scene<'_>, width: u16) -> Vec<String> {
    scene
        .log
        .iter()
        .flat_map(|text| wrapped(&scene.theme.text(text), usize::from(width), INDENT))
        .collect()
}

/// The last `height` of `rows`.
fn tail(scene: &Scene<'_>, rows: &[String], height: usize) -> Vec<Line<'static>> {
    let first = rows.len().saturating_sub(height);
    rows[first..]
        .iter()
        .map(|text| line(scene.theme, Tone::Plain, text.as_str()))
        .collect()
}
