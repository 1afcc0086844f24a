//! The Timeline view: the scenario's steps with their times and outcomes, and its expectations in
//! full.

use std::collections::BTreeMap;

use ratatui::text::Line;
use results::grouped;
use results::run::{Step, StepOutcome, StepStatus};
use results::snapshot::Snapshot;

use super::{Scene, overview};
use crate::fault::{Fault, countdown};
use crate::text::{first_fitting, line, rule, wrapped_lines};
use crate::theme::Tone;

/// From this width on, a step's times and its description share a row.
const WIDE: usize = 60;
/// The widths of the columns for the scheduled and the actual time.
const DUE_WIDTH: usize = 11;
const DONE_WIDTH: usize = 14;

pub(super) fn lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let mut lines = steps(scene, width);
    lines.extend(overview::expectations_in_full(scene, width));
    lines
}

fn steps(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let steps = &scene.now.timeline;
    if steps.is_empty() {
        let text = " This scenario has no timeline.";
        let mut lines = vec![Line::default()];
        lines.extend(wrapped_lines(theme, Tone::Plain, text, width.into(), 1));
        return lines;
    }

    let heading = progress_labels(scene).map(|label| format!("Timeline: {label}"));
    let heading = first_fitting(heading, usize::from(width).saturating_sub(4));
    let mut lines = vec![rule(theme, width, &heading)];
    let width = usize::from(width);
    if width >= WIDE {
        let names = format!(
            " {:<DUE_WIDTH$}{:<DONE_WIDTH$}{}",
            "scheduled", "actual", "step and outcome"
        );
        lines.push(line(theme, Tone::Muted, names));
    }

    let faults: BTreeMap<usize, &Fault> = scene
        .faults
        .iter()
        .filter_map(|fault| Some((fault.step?, fault)))
        .collect();
    for (index, step) in steps.iter().enumerate() {
        let StepRow {
            tone,
            time,
            description,
        } = describe_step(scene, step, faults.get(&index).copied());
        let due = step.due.format_elapsed();
        if width >= WIDE {
            let text = format!(" {due:<DUE_WIDTH$}{time:<DONE_WIDTH$}{description}");
            let indent = 1 + DUE_WIDTH + DONE_WIDTH;
            lines.extend(wrapped_lines(theme, tone, &text, width, indent));
        } else {
            lines.push(line(theme, tone, format!(" {due}, {time}")));
            let text = format!("   {description}");
            lines.extend(wrapped_lines(theme, tone, &text, width, 3));
        }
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
    let progress = format!("{completed} of {} begun", steps.len());
    match next_step(scene.now).filter(|next| next.due > scene.now.at) {
        Some(next) => {
            let wait = countdown(next.due, scene.now.at);
            [
                format!("{progress}, the next in {wait}"),
                format!("{progress}, next {wait}"),
            ]
        }
        None => [progress.clone(), progress],
    }
}

/// The next scheduled step, or else one that is waiting for its condition.
pub(super) fn next_step(now: &Snapshot) -> Option<&Step> {
    let is_pending =
        |step: &&Step| step.became != StepStatus::LeftOut && step.outcome_at(now.at).is_none();
    let pending = now.timeline.iter().filter(is_pending);
    let next = pending.min_by_key(|step| (step.due <= now.at, step.due));
    next.filter(|_| now.end.is_none())
}

/// The tone and the state of a fault rule that was injected successfully.
fn describe_fault(now: &Snapshot, fault: &Fault, execution: &StepOutcome) -> (Tone, String) {
    let agents = fault.agent_count();
    let agents = agents.map_or_else(String::new, |count| format!(", {count}"));
    if now.at < fault.window.from {
        let wait = countdown(fault.window.from, now.at);
        return (Tone::Pending, format!("starts in {wait}{agents}"));
    }
    if fault.is_active(now.at) {
        return (
            Tone::Fault,
            format!("ACTIVE, {}{agents}", fault.time_left(now)),
        );
    }
    let ended = format!(
        "ended at {}{agents}",
        fault.window.until.format_whole_seconds()
    );
    match execution.struck {
        None => (Tone::Plain, ended),
        Some(0) => (Tone::Bad, format!("{ended}, never triggered")),
        Some(1) => (Tone::Plain, format!("{ended}, triggered once")),
        Some(count) => (
            Tone::Plain,
            format!("{ended}, triggered {} times", grouped(count)),
        ),
    }
}

/// A step as the view shows it.
struct StepRow {
    tone: Tone,
    /// The actual or the expected time.
    time: String,
    description: String,
}

fn describe_step(scene: &Scene<'_>, step: &Step, fault: Option<&Fault>) -> StepRow {
    let now = scene.now.at;
    let mut description = step.what.clone();
    let (tone, time) = match (&step.became, step.outcome_at(now)) {
        (_, Some(execution)) => {
            let (tone, state) = match (execution.refused, fault) {
                (0, Some(fault)) => describe_fault(scene.now, fault, execution),
                (0, None) => (Tone::Good, execution.to_string()),
                _ => (Tone::Bad, execution.to_string()),
            };
            description += &format!(": {state}");
            (tone, format!("at {}", execution.at.format_elapsed()))
        }
        (StepStatus::LeftOut, None) => (Tone::Pending, "skipped".to_owned()),
        (StepStatus::ToCome | StepStatus::Done(_), None) if scene.now.end.is_some() => {
            (Tone::Pending, "not reached".to_owned())
        }
        (StepStatus::ToCome | StepStatus::Done(_), None) if step.due <= now => {
            (Tone::Pending, "waiting".to_owned())
        }
        (StepStatus::ToCome | StepStatus::Done(_), None) => {
            (Tone::Muted, format!("in {}", countdown(step.due, now)))
        }
    };
    StepRow {
        tone,
        time,
        description,
    }
}
