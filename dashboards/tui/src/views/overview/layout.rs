//! Divides the overview's rows among its sections.
//!
//! Each section first gets its minimum, and the remaining rows are assigned in order of usefulness.

use ratatui::layout::Rect;

/// The height of the smallest chart: a heading and three rows.
const CHART_HEIGHT_MIN: usize = 4;

/// The most expectations that take precedence over further rows of the charts.
const SHORT_LIST: usize = 3;

/// The sections from top to bottom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    Latency,
    Errors,
    Requests,
    /// The time axis and the bands.
    Timeline,
    /// A line for each active fault rule.
    Rules,
    NextStep,
    Fleet,
    Activity,
    Expectations,
    Log,
}

const SECTIONS: usize = Section::Log as usize + 1;

/// The number of rows that each section could fill, without its heading.
#[derive(Debug, Clone, Copy)]
pub(super) struct Content {
    pub(super) errors: usize,
    pub(super) bands: usize,
    pub(super) rules: usize,
    pub(super) next_step: usize,
    /// The fleet's rows for versions, clocks and the agents' reactions.
    pub(super) reactions: usize,
    /// Those, and the rows for healthy and starting agents.
    pub(super) current_strips: usize,
    pub(super) strips: usize,
    pub(super) activity: usize,
    pub(super) expectations: usize,
    /// Those of its rows that continue a failure or show a finding.
    pub(super) wrapped_rows: usize,
}

/// The height of each section.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    body: Rect,
    heights: [u16; SECTIONS],
}

impl Layout {
    pub(super) fn new(body: Rect, content: Content) -> Self {
        let mut heights = [0; SECTIONS];
        let mut remaining = body.height;
        for (section, wanted) in wanted_heights(content) {
            let height = &mut heights[section as usize];
            let wanted = u16::try_from(wanted).unwrap_or(u16::MAX);
            let extra = wanted.saturating_sub(*height).min(remaining);
            // The latency's heading has the request rates, so their chart can be left out.
            if section != Section::Requests || usize::from(*height + extra) >= CHART_HEIGHT_MIN {
                *height += extra;
                remaining -= extra;
            }
        }
        Self { body, heights }
    }

    pub(super) fn area(&self, section: Section) -> Rect {
        let above: u16 = self.heights[..section as usize].iter().sum();
        Rect {
            y: self.body.y + above,
            height: self.heights[section as usize],
            ..self.body
        }
    }
}

/// Total heights of sections, the most useful first.
fn wanted_heights(content: Content) -> impl IntoIterator<Item = (Section, usize)> {
    use Section::{
        Activity, Errors, Expectations, Fleet, Latency, Log, NextStep, Requests, Rules, Timeline,
    };
    const ALL: usize = usize::MAX;
    let heading_and = |rows: usize, limit: usize| 1 + rows.min(limit);
    let if_errors = |height: usize| if content.errors > 0 { height } else { 0 };
    // A short list is shown whole. A longer one must scroll anyway, so the charts come first.
    let is_short = content.expectations - content.wrapped_rows <= SHORT_LIST;
    let first_rows = if is_short { SHORT_LIST + 2 } else { 1 };
    [
        (Latency, CHART_HEIGHT_MIN),
        (Errors, CHART_HEIGHT_MIN),
        (Timeline, heading_and(content.bands, 1)),
        (Expectations, heading_and(content.expectations, first_rows)),
        (Fleet, heading_and(content.reactions, 2)),
        (Errors, heading_and(content.errors, 10)),
        (Timeline, heading_and(content.bands, 3)),
        (Fleet, heading_and(content.reactions, 7)),
        (Expectations, heading_and(content.expectations, 2)),
        (Timeline, heading_and(content.bands, 4)),
        (NextStep, content.next_step),
        (Fleet, heading_and(content.current_strips, 9)),
        (Expectations, heading_and(content.expectations, 3)),
        (Latency, 5),
        (Errors, if_errors(5)),
        (Requests, CHART_HEIGHT_MIN),
        (Expectations, heading_and(content.expectations, 5)),
        (Timeline, heading_and(content.bands, 8)),
        (Latency, 6),
        (Errors, if_errors(6)),
        (Expectations, heading_and(content.expectations, 8)),
        (Rules, content.rules.min(4)),
        (Activity, content.activity),
        (Errors, heading_and(content.errors, ALL)),
        (Expectations, heading_and(content.expectations, 12)),
        (Latency, 8),
        (Errors, if_errors(8)),
        (Fleet, heading_and(content.strips, ALL)),
        (Requests, 6),
        (Expectations, heading_and(content.expectations, ALL)),
        (Timeline, heading_and(content.bands, ALL)),
        (Rules, content.rules),
        (Latency, 12),
        (Errors, if_errors(10)),
        (Requests, 8),
        (Log, ALL),
    ]
}
