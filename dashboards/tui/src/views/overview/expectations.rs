//! The overview's list of expectations: the state, the title and the value of each, the worst
//! first.

use ratatui::text::Line;
use results::snapshot::Snapshot;
use results::{Bound, Evaluation, Quantity, Verdict};

use super::panels::Panel;
use crate::text::{display_width, fit_width, rule, span, wrapped, wrapped_lines};
use crate::theme::{Theme, Tone};
use crate::views::Scene;

/// The width of the longest [`State::label`].
const LABEL_WIDTH: usize = 7;
/// The columns before an expectation's text.
const INDENT: usize = LABEL_WIDTH + 2;
/// A text is not cut to less than this, even if its value then does not fit.
const TEXT_WIDTH_MIN: usize = 20;

/// How an expectation stands, in the order of the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Failed,
    NoData,
    /// Its value is outside the limit, but it can still pass.
    NotYet,
    /// Its value is within the limit, but it can still fail.
    Passing,
    /// Nothing has been measured yet.
    Pending,
    Skipped,
    Passed,
}

impl State {
    fn of(evaluation: &Evaluation) -> Self {
        match evaluation.verdict {
            Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => Self::Failed,
            Verdict::NoData => Self::NoData,
            Verdict::SoFar => match evaluation.figure {
                Some(value) if evaluation.bound.holds(value) => Self::Passing,
                Some(_) => Self::NotYet,
                None => Self::Pending,
            },
            Verdict::Skipped => Self::Skipped,
            Verdict::Pass => Self::Passed,
        }
    }

    /// A verdict is in capitals, and a state that can still change is not.
    const fn label(self) -> &'static str {
        match self {
            Self::Failed => "FAIL",
            Self::NoData => "NO DATA",
            Self::NotYet => "not yet",
            Self::Passing => "passing",
            Self::Pending => "pending",
            Self::Skipped => "SKIPPED",
            Self::Passed => "PASS",
        }
    }

    /// The word after the number of such expectations.
    const fn word(self) -> &'static str {
        match self {
            Self::Failed => "FAILED",
            Self::NoData => "no data",
            Self::NotYet | Self::Passing | Self::Pending => self.label(),
            Self::Skipped => "skipped",
            Self::Passed => "passed",
        }
    }

    const fn tone(self) -> Tone {
        match self {
            Self::Failed => Tone::Bad,
            Self::NoData | Self::Skipped => Tone::Pending,
            Self::NotYet => Tone::Plain,
            Self::Pending => Tone::Muted,
            Self::Passing | Self::Passed => Tone::Good,
        }
    }
}

/// Only failures are wrapped. The findings follow the expectations that did not pass.
pub(super) fn panel(scene: &Scene<'_>, width: u16) -> Panel {
    let mut sorted: Vec<_> = scene.now.judgements.iter().enumerate().collect();
    sorted.sort_by_key(|(_, evaluation)| State::of(evaluation));
    let (others, passed) =
        sorted.split_at(sorted.partition_point(|(_, it)| State::of(it) != State::Passed));
    let rows_of = |(index, evaluation): &(usize, &Evaluation)| {
        let state = State::of(evaluation);
        let width = usize::from(width).saturating_sub(INDENT);
        let text = scene
            .details
            .sentences
            .get(index)
            .cloned()
            .unwrap_or_else(|| {
                let title = scene.outline.titles.of(*index, evaluation);
                let (evaluation, value) = captioned(scene, *index, evaluation);
                brief(scene.theme, &evaluation, title, value, width)
            });
        let texts = if state == State::Failed {
            wrapped(&scene.theme.text(&text), width, 0)
        } else {
            vec![text]
        };
        labelled(scene.theme, state, texts)
    };
    let findings = scene.findings.iter();
    Panel {
        heading: heading(scene.now),
        rows: others
            .iter()
            .flat_map(rows_of)
            .chain(findings.flat_map(|it| finding(scene, it, width)))
            .chain(passed.iter().flat_map(rows_of))
            .collect(),
    }
}

/// The evaluation with the text of the summary, and its value as the summary shows it.
fn captioned(
    scene: &Scene<'_>,
    index: usize,
    evaluation: &Evaluation,
) -> (Evaluation, Option<String>) {
    let mut captions = scene.details.captions.iter();
    let caption = captions.find(|caption| caption.expectation == index);
    let mut evaluation = evaluation.clone();
    if let Some(requirement) = caption.and_then(|it| it.requirement.as_ref()) {
        requirement.clone_into(&mut evaluation.text);
    }
    let count = caption.and_then(|it| it.value.clone());
    let value = count.or_else(|| evaluation.formatted_value());
    (evaluation, value)
}

/// The title or the formula, the value and the limit. The text before the value is cut to fit
/// `width`, unless further details follow.
fn brief(
    theme: Theme,
    evaluation: &Evaluation,
    title: Option<&str>,
    value: Option<String>,
    width: usize,
) -> String {
    let text = title.map_or_else(|| evaluation.headline(), str::to_owned);
    let value = value.map_or_else(String::new, |value| format!(": {value}"));
    let fitted = |end: String| {
        let room = width.saturating_sub(display_width(&end));
        let text = fit_width(theme, &text, room.max(TEXT_WIDTH_MIN));
        format!("{}{end}", text.trim_end())
    };
    let value_and_limit = format!("{value} (expected {})", evaluation.bound);
    // A formula states its own limit, unless it is cut.
    let is_whole_formula = title.is_none() && display_width(&text) + display_width(&value) <= width;
    match State::of(evaluation) {
        State::Failed => {
            let value = if title.is_some() && !value.is_empty() {
                value_and_limit
            } else {
                value
            };
            let violation = evaluation.naming_few();
            let violation = violation.violation().map(|it| format!(", violated {it}"));
            format!("{text}{value}{}", violation.unwrap_or_default())
        }
        State::NoData | State::Skipped => format!("{text}{value} ({})", evaluation.place),
        _ if is_whole_formula => fitted(value),
        State::NotYet => fitted(value_and_limit),
        // A limit of "all" is still zero while there is nothing to count.
        State::Pending
            if matches!(
                evaluation.bound,
                Bound::AtLeast(Quantity::Count(0)) | Bound::Exactly(Quantity::Count(0))
            ) =>
        {
            fitted(value)
        }
        State::Pending if title.is_none() => fitted(value),
        State::Passing | State::Pending | State::Passed => {
            fitted(format!("{value} ({})", evaluation.bound))
        }
    }
}

/// Each expectation with its formula, its period and the details of a failure, in the order of the
/// scenario.
pub(in crate::views) fn in_full(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    if scene.now.judgements.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![rule(theme, width, &heading(scene.now))];
    let width = usize::from(width).saturating_sub(INDENT);
    for (index, evaluation) in scene.now.judgements.iter().enumerate() {
        let text = scene
            .details
            .sentences
            .get(&index)
            .cloned()
            .unwrap_or_else(|| {
                let (evaluation, value) = captioned(scene, index, evaluation);
                evaluation.message_with_value(value)
            });
        let texts = wrapped(&theme.text(&text), width, 0);
        lines.extend(labelled(theme, State::of(evaluation), texts));
    }
    lines
}

/// The rows of one expectation, of which the first has its state.
fn labelled(theme: Theme, state: State, texts: Vec<String>) -> Vec<Line<'static>> {
    let labels = std::iter::once(state.label()).chain(std::iter::repeat(""));
    let row = |(label, text): (&str, String)| {
        Line::from(vec![
            span(theme, state.tone(), format!(" {label:<LABEL_WIDTH$} ")),
            span(theme, Tone::Plain, text),
        ])
    };
    labels.zip(texts).map(row).collect()
}

fn finding(scene: &Scene<'_>, text: &str, width: u16) -> Vec<Line<'static>> {
    let text = format!(" FINDING {}", scene.theme.text(text));
    wrapped_lines(scene.theme, Tone::Pending, &text, width.into(), 3)
}

/// The final verdict, or a summary of the latest evaluation and its time.
fn heading(now: &Snapshot) -> String {
    let counts = counts(&now.judgements);
    match (&now.end, now.judged_at) {
        (Some(end), _) => format!("Expectations: {} {}", end.verdict.capitals(), end.reason),
        (None, Some(at)) if at > now.at => format!("Expectations at the end of the run: {counts}"),
        (None, Some(at)) => format!("Expectations at {}: {counts}", at.format_whole_seconds()),
        (None, None) => "Expectations: not evaluated yet".to_owned(),
    }
}

/// Such as `1 FAILED, 3 passing, 1 pending`.
fn counts(evaluations: &[Evaluation]) -> String {
    let mut states: Vec<State> = evaluations.iter().map(State::of).collect();
    states.sort_unstable();
    let counts: Vec<String> = states
        .chunk_by(PartialEq::eq)
        .map(|alike| format!("{} {}", alike.len(), alike[0].word()))
        .collect();
    if counts.is_empty() {
        "none".to_owned()
    } else {
        counts.join(", ")
    }
}
