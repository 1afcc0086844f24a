//! The views and their common frame: the title bar, the status bar and the help.
//!
//! A screen smaller than 60 by 20 shows text only, and one smaller than 20 by 5 shows a single
//! line.

mod agents;
mod chart;
mod endpoints;
mod generator;
mod histories;
mod latency;
mod log;
mod overview;
mod time_axis;
mod timeline;
mod totals;

use std::collections::VecDeque;

pub(crate) use self::agents::AgentBrowser;
pub(crate) use self::histories::has_histories;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::text::Line;
use results::snapshot::{Arrivals, Snapshot, progress_line};
use results::{Dashboard, Micros};

use crate::fault::Fault;
use crate::fault_dialog::FaultDialog;
use crate::history::History;
use crate::outline::Outline;
use crate::text::{Scroll, draw_lines, first_fitting, line, page, span, wrapped, wrapped_lines};
use crate::theme::{Theme, Tone};
use crate::trend::Trend;

/// A view. They are numbered from 1 in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    Overview,
    Endpoints,
    Timeline,
    Agents,
    Generator,
    Log,
}

impl View {
    pub(crate) const ALL: [View; 6] = [
        View::Overview,
        View::Endpoints,
        View::Timeline,
        View::Agents,
        View::Generator,
        View::Log,
    ];

    fn name(self) -> &'static str {
        match self {
            View::Overview => "Overview",
            View::Endpoints => "Endpoints",
            View::Timeline => "Timeline",
            View::Agents => "Agents",
            View::Generator => "Generator",
            View::Log => "Log",
        }
    }

    /// The view that a digit key selects.
    pub(crate) fn from_key(digit: char) -> Option<View> {
        let number = usize::try_from(digit.to_digit(10)?).ok()?;
        Self::ALL.get(number.checked_sub(1)?).copied()
    }

    /// The view `steps` positions further, wrapping around.
    pub(crate) fn next(self, steps: usize) -> View {
        Self::ALL[(self as usize + steps) % Self::ALL.len()]
    }
}

/// The inputs for drawing one frame.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scene<'a> {
    pub(crate) theme: Theme,
    pub(crate) key_hints: &'a KeyHints,
    pub(crate) view: View,
    pub(crate) help: Option<&'a Scroll>,
    pub(crate) fault_dialog: Option<&'a FaultDialog>,
    pub(crate) frozen: bool,
    pub(crate) status: &'a str,
    pub(crate) message: Option<&'a str>,
    pub(crate) browser: &'a AgentBrowser,
    /// The scroll position of the current view.
    pub(crate) scroll: &'a Scroll,
    pub(crate) now: &'a Snapshot,
    pub(crate) history: &'a History,
    pub(crate) trend: &'a Trend,
    pub(crate) details: &'a Dashboard,
    /// Sorted by start.
    pub(crate) faults: &'a [Fault],
    pub(crate) outline: &'a Outline,
    /// Empty before the end of the run.
    pub(crate) findings: &'a [String],
    pub(crate) log: &'a VecDeque<String>,
}

/// The level of detail that fits the screen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// A single progress line.
    Line,
    /// Text without charts.
    TextOnly,
    Full,
}

impl Layout {
    fn for_area(area: Rect) -> Self {
        match (area.width, area.height) {
            (0..20, _) | (_, 0..5) => Layout::Line,
            (20..60, _) | (_, 5..20) => Layout::TextOnly,
            _ => Layout::Full,
        }
    }
}

pub(crate) fn draw(scene: &Scene<'_>, buffer: &mut Buffer, area: Rect) {
    let layout = Layout::for_area(area);
    if layout == Layout::Line {
        let progress = line(scene.theme, Tone::Plain, progress_line(scene.now));
        return draw_lines(scene.theme, buffer, area, &[progress]);
    }

    draw_title_bar(scene, buffer, Rect { height: 1, ..area });
    let keys = Rect {
        y: area.bottom() - 1,
        height: 1,
        ..area
    };
    draw_status_bar(scene, buffer, keys);

    let mut body = Rect {
        y: area.y + 1,
        height: area.height - 2,
        ..area
    };
    for warning in warnings(scene).into_iter().flatten() {
        let banner = line(scene.theme, Tone::Bad, format!(" {warning}"));
        draw_lines(scene.theme, buffer, Rect { height: 1, ..body }, &[banner]);
        body.y += 1;
        body.height -= 1;
    }

    let page = |lines| page(scene.theme, lines, body.height, scene.scroll);
    let lines = match (scene.view, layout) {
        (View::Overview, Layout::Full) => {
            overview::draw(scene, buffer, body);
            Vec::new()
        }
        (View::Overview, _) => page(overview::text_lines(scene, body.width)),
        (View::Endpoints, _) => page(endpoints::lines(scene, body.width)),
        (View::Timeline, _) => page(timeline::lines(scene, body.width)),
        (View::Agents, _) if has_histories(scene.now) => page(histories::lines(scene, body.width)),
        (View::Agents, _) => agents::lines(scene, body),
        (View::Generator, Layout::Full) => {
            generator::draw(scene, buffer, body);
            Vec::new()
        }
        (View::Generator, _) => page(generator::lines(scene, body.width)),
        (View::Log, _) => log::lines(scene, body.width, body.height),
    };
    draw_lines(scene.theme, buffer, body, &lines);

    if let Some(scroll) = scene.help {
        draw_help(scene, buffer, body, scroll);
    }
    if let Some(dialog) = scene.fault_dialog {
        draw_fault_dialog(scene.theme, buffer, body, dialog);
    }
}

/// The banners above every view.
fn warnings(scene: &Scene<'_>) -> [Option<String>; 3] {
    let waiting = Some(scene.details.waiting).filter(|it| !it.is_empty());
    let wrong = Some(scene.details.wrong_responses_at(scene.now.at)).filter(|it| !it.is_empty());
    [
        scene.details.generator.warning(),
        waiting.map(|it| it.to_string()),
        wrong.map(|it| format!("{it} so far")),
    ]
}

/// The width of text output when there is no terminal.
const TEXT_WIDTH: u16 = 80;

pub(crate) fn text_summary(scene: &Scene<'_>) -> Vec<String> {
    let requests = endpoints::requests(scene, TEXT_WIDTH);
    let requests = requests.iter().map(Line::to_string);
    let states = overview::states(scene)
        .into_iter()
        .flat_map(|text| wrapped(&text, usize::MAX, 0));
    let lines = states.chain(requests);
    lines.map(|line| line.trim_end().to_owned()).collect()
}

/// The number of columns by which the elapsed time can still become longer.
fn time_growth(scene: &Scene<'_>) -> usize {
    const MINUTE: u64 = 60;
    let minutes = scene.now.duration.0 / Micros::from_seconds(MINUTE).0;
    let longest = Micros::from_seconds(minutes * MINUTE + MINUTE - 1).format_elapsed();
    let elapsed = scene.now.at.format_whole_seconds();
    longest.len().saturating_sub(elapsed.len())
}

/// The right side of the title bar: the progress, preceded by as many status labels as fit beside
/// the view's name. The labels are shortened if that leaves `tabs_width` columns.
fn right_title(scene: &Scene<'_>, width: usize, tabs_width: usize) -> String {
    let frozen = if scene.frozen { "FROZEN" } else { "" };
    let (paused_long, paused_short) = match scene.now.arrivals {
        Arrivals::Held => ("RAMP-UP PAUSED", "PAUSED"),
        Arrivals::GoOn | Arrivals::Over => ("", ""),
    };
    let elapsed = scene.now.at.format_whole_seconds();
    let progress = format!("{elapsed} of {}", scene.now.duration.format_whole_seconds());
    let join = |labels: [&str; 4]| {
        let labels: Vec<_> = labels
            .into_iter()
            .filter(|label| !label.is_empty())
            .collect();
        format!(" {} ", labels.join(" "))
    };
    let long = join([frozen, paused_long, scene.status, &progress]);
    let short = join([frozen, paused_short, scene.status, &progress]);
    let shortest = join([frozen, paused_short, scene.status, &elapsed]);
    let fits = |text: &&String| tabs_width + text.chars().count() <= width;
    // In a live run, `PAUSED` alone could mean the whole run.
    let without_duration = join([frozen, paused_long, scene.status, &elapsed]);
    let variants = [&long, &without_duration, &short, &shortest];
    if let Some(text) = variants.into_iter().find(fits) {
        return text.clone();
    }
    let variants = [
        long,
        short,
        shortest,
        join([frozen, "", "", &progress]),
        join(["", "", "", &progress]),
        join(["", "", "", &elapsed]),
    ];
    first_fitting(variants, width.saturating_sub(scene.view.name().len() + 3))
}

fn draw_title_bar(scene: &Scene<'_>, buffer: &mut Buffer, area: Rect) {
    let tabs = |other: fn(usize, &str) -> String| {
        View::ALL.map(|view| {
            let number = view as usize + 1;
            if view == scene.view {
                format!("[{number} {}]", view.name())
            } else {
                other(number, view.name())
            }
        })
    };
    let padded = tabs(|number, name| format!(" {number} {name} ")).concat();
    let names = tabs(|_, name| name.to_owned()).join(" ");
    let right = right_title(scene, area.width.into(), names.len());
    let left_width = usize::from(area.width).saturating_sub(right.chars().count());
    // Use the longest variant that fits, to avoid truncated names.
    let numbered = [
        format!(" loadgen {}", padded.trim_end()),
        padded,
        tabs(|number, name| format!("{number} {name}")).join(" "),
    ];
    let short = [names, tabs(|number, _| format!(" {number} ")).concat()];
    // The numbers would otherwise come and go with the length of the time.
    let steady_width = left_width.saturating_sub(time_growth(scene));
    let numbered = numbered.into_iter().find(|it| it.len() <= steady_width);
    let short = short.into_iter().find(|it| it.len() <= left_width);
    let left = numbered.or(short).unwrap_or_else(|| {
        let current = format!(" {} {}", scene.view as usize + 1, scene.view.name());
        current.chars().take(left_width).collect()
    });
    let text = format!("{left:<left_width$}{right}");
    draw_lines(
        scene.theme,
        buffer,
        area,
        &[line(scene.theme, Tone::Frame, text)],
    );
}

fn draw_status_bar(scene: &Scene<'_>, buffer: &mut Buffer, area: Rect) {
    let width = usize::from(area.width);
    let keys = match scene.view {
        _ if scene.fault_dialog.is_some() => FAULT_DIALOG_KEYS,
        View::Agents => scene.key_hints.agents,
        _ => scene.key_hints.line,
    };
    let text = match scene.message {
        Some(message) => format!(" {message}"),
        None => first_fitting(keys, width),
    };
    let text = format!("{text:<width$}");
    draw_lines(
        scene.theme,
        buffer,
        area,
        &[line(scene.theme, Tone::Frame, text)],
    );
}

/// The key descriptions for the status bar and the help.
#[derive(Debug)]
pub(crate) struct KeyHints {
    /// Variants of the status bar, from longest to shortest.
    line: [&'static str; 3],
    /// The variants for the Agents view.
    agents: [&'static str; 3],
    /// One line per key.
    help: &'static [&'static str],
}

impl KeyHints {
    /// Whether these are the keys of a replay.
    pub(crate) fn is_replay(&self) -> bool {
        std::ptr::eq(self, &REPLAY_KEYS)
    }
}

/// The keys of a live run.
pub(crate) static RUN_KEYS: KeyHints = KeyHints {
    line: [
        " 1-6 Tab  i inject fault  e end faults  p pause  f freeze  q stop  ? help",
        " 1-6 Tab  i inject  e end  f freeze  q stop  ? help",
        " 1-6 Tab i e p f s q Q  ? help",
    ],
    agents: [
        " 1-6 Tab  / filter  Enter follow  Esc  p pause  f freeze  s snapshot  q  ? help",
        " 1-6 Tab  / filter  Enter Esc  p pause  f s q  ? help",
        " 1-6 Tab / Enter Esc p f s q ? help",
    ],
    help: &[
        "1 to 6       select a view",
        "Tab          next view; Shift-Tab: previous view",
        "Up, Down     scroll; also PgUp, PgDn, Home, End",
        "/            filter by node, cluster, state; Esc clears",
        "Enter        show an agent's events; Esc goes back",
        "i            inject a fault",
        "e            end the faults that were added by hand",
        "p            pause or resume starting new agents",
        "f            freeze or unfreeze the display",
        "s            save the current snapshot to a file",
        "q, Ctrl-C    stop after requests in flight",
        "Q            stop immediately",
        "?            show this help; any key closes it",
    ],
};

/// The keys of a replay.
pub(crate) static REPLAY_KEYS: KeyHints = KeyHints {
    line: [
        " 1-6 Tab  Space play  Left Right step  + - speed  f freeze  q quit  ? help",
        " 1-6 Tab  Space play  f freeze  q quit  ? help",
        " 1-6 Tab Space f q  ? help",
    ],
    agents: [
        " 1-6 Tab  Space play  Left Right step  + - speed  q quit  ? help",
        " 1-6 Tab  Space play  q quit  ? help",
        " 1-6 Tab Space q  ? help",
    ],
    help: &[
        "1 to 6       select a view",
        "Tab          next view; Shift-Tab: previous view",
        "Up, Down     scroll; also PgUp, PgDn",
        "Space        play and pause; at the end, play again",
        "Left, Right  step back or forward",
        "Home, End    jump to the start or end",
        "+, -         double or halve the speed",
        "f            freeze or unfreeze the display",
        "q, Ctrl-C    quit",
        "?            show this help; any key closes it",
    ],
};

const FAULT_DIALOG_KEYS: [&str; 3] = [
    " Up Down choose  Backspace edit  Enter inject  Esc cancel",
    " Up Down  Enter inject  Esc cancel",
    " Up Down Enter Esc",
];

/// The maximum width of the fault dialog, including its border.
const FAULT_DIALOG_WIDTH: u16 = 80;
/// The maximum width of the help, including its border.
const HELP_WIDTH: u16 = 60;
/// The width of its key column.
const HELP_KEY_WIDTH: usize = 13;

fn draw_help(scene: &Scene<'_>, buffer: &mut Buffer, body: Rect, scroll: &Scroll) {
    let theme = scene.theme;
    let width = HELP_WIDTH.min(body.width);
    let inside = usize::from(width).saturating_sub(4);
    let rows: Vec<Line<'_>> = scene
        .key_hints
        .help
        .iter()
        .flat_map(|text| wrapped_lines(theme, Tone::Plain, text, inside, HELP_KEY_WIDTH))
        .collect();
    let height = (rows.len() as u16 + 2).min(body.height);
    let area = Rect {
        x: body.x + (body.width - width) / 2,
        y: body.y + (body.height - height) / 2,
        width,
        height,
    };
    let rows = page(theme, rows, height.saturating_sub(2), scroll);
    draw_box(theme, buffer, area, " Keys ", rows);
}

/// At the bottom, so that the charts stay visible.
fn draw_fault_dialog(theme: Theme, buffer: &mut Buffer, body: Rect, dialog: &FaultDialog) {
    let width = FAULT_DIALOG_WIDTH.min(body.width);
    let inside = usize::from(width).saturating_sub(4);
    let rows = dialog.lines(theme, inside, body.height.saturating_sub(2).into());
    let height = (rows.len() as u16 + 2).min(body.height);
    let area = Rect {
        x: body.x + (body.width - width) / 2,
        y: body.bottom() - height,
        width,
        height,
    };
    draw_box(theme, buffer, area, " Inject a fault ", rows);
}

/// Draws rows within a border, over the view.
fn draw_box(theme: Theme, buffer: &mut Buffer, area: Rect, title: &str, rows: Vec<Line<'_>>) {
    let inside = usize::from(area.width).saturating_sub(4);
    let border = |left: &str, heading: &str, right: &str| {
        let rule = "─".repeat((inside + 2).saturating_sub(heading.chars().count()));
        line(
            theme,
            Tone::Heading,
            format!("{left}{heading}{rule}{right}"),
        )
    };
    let mut lines = vec![border("┌", title, "┐")];
    for row in rows {
        let blank = inside.saturating_sub(row.width());
        let mut line = line(theme, Tone::Heading, "│ ");
        line.extend(row.spans);
        line.push_span(span(theme, Tone::Heading, " ".repeat(blank) + " │"));
        lines.push(line);
    }
    lines.push(border("└", "", "┘"));
    // Clear the area, so that the view does not show through.
    for position in area.intersection(buffer.area).positions() {
        buffer[position].reset();
    }
    draw_lines(theme, buffer, area, &lines);
}
