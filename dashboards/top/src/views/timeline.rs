//! The Timeline view: the scenario's steps with their times and outcomes.

use ratatui::text::Line;
use record::timeline::{Step, StepStatus};

use super::Scene;
use crate::text::{first_fitting, line, rule, wrapped};
use crate::theme::Tone;

/// From this width on, a step's times and its description share a row.
const WIDE: usize = 60;
/// The widths of the columns for the scheduled and the actual time.
const DUE_WIDTH: usize = 11;
const DONE_WIDTH: usize = 14;

pub(super) fn lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let steps = &scene.now.timeline;
    if steps.is_empty() {
        let text = " This scenario has no timeline.";
        return std::iter::once(Line::default())
            .chain(
                wrapped(text, usize::from(width), 1)
                    .into_iter()
                    .map(|text| line(theme, Tone::Plain, text)),
            )
            .collect();
    }
    let heading = progress_labels(scene).map(|label| format!("Timeline: {label}"));
    let heading = first_fitting(heading, usize::from(width).saturating_sub(4));
    let mut lines = vec![rule(theme, width, &heading)];
    let width = usize::from(width);
    if width >= WIDE {
        let names = format!(
            " {:<DUE_WIDTH$}{:<DONE_WIDTH$}{}",
            "due", "done", "step and outcome"
        );
        lines.push(line(theme, Tone::Muted, names));
    }
    for step in steps.iter() {
        let (tone, time, description) = describe_step(scene, step);
        let due = step.due.to_string();
        let rows = match width >= WIDE {
            true => {
                let text = format!(" {due:<DUE_WIDTH$}{time:<DONE_WIDTH$}{description}");
                wrapped(&text, width, 1 + DUE_WIDTH + DONE_WIDTH)
            }
            false => {
                let mut rows = vec![format!(" {due}, {time}")];
                rows.extend(wrapped(&format!("   {description}"), width, 3));
                rows
            }
        };
        lines.extend(rows.into_iter().map(|text| line(theme, tone, text)));
    }
    lines
}

/// The number of completed steps and the time until the next one, in a long and a short form.
fn progress_labels(scene: &Scene<'_>) -> [String; 2] {
    let steps = &scene.now.timeline;
    if steps.iter().all(|step| step.became == StepStatus::LeftOut) {
        return ["skipped, the target cannot perform it", "skipped"].map(str::to_owned);
    }
    let is_done = |step: &&Step| step.outcome_at(scene.now.at).is_some();
    let completed = steps.iter().filter(is_done).count();
    let progress = format!("{completed} of {} done", steps.len());
    match (steps.get(completed), &scene.now.end) {
        (Some(next), None) => {
            let wait = next.due.since(scene.now.at);
            [
                format!("{progress}, the next in {wait}"),
                format!("{progress}, next {wait}"),
            ]
        }
        _ => [progress.clone(), progress],
    }
}

/// A step's tone, its actual or expected time, and its description.
fn describe_step(scene: &Scene<'_>, step: &Step) -> (Tone, String, String) {
    let now = scene.now.at;
    let description = step.what.clone();
    match (&step.became, step.outcome_at(now)) {
        (_, Some(execution)) => {
            let tone = match execution.refused {
                0 => Tone::Good,
                _ => Tone::Bad,
            };
            (
                tone,
                format!("at {}", execution.at),
                format!("{description}: {execution}"),
            )
        }
        (StepStatus::LeftOut, None) => (Tone::Pending, "skipped".to_owned(), description),
        (StepStatus::ToCome | StepStatus::Done(_), None) if scene.now.end.is_some() => {
            (Tone::Pending, "not reached".to_owned(), description)
        }
        (StepStatus::ToCome | StepStatus::Done(_), None) => (
            Tone::Muted,
            format!("in {}", step.due.since(now)),
            description,
        ),
    }
}
