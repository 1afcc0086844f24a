//! The Agents view: a filterable list, and the events of the followed agent.

use std::ops::RangeInclusive;

use protocol::label::Label as _;
use ratatui::layout::Rect;
use ratatui::text::Line;
use results::grouped;
use results::population::{AgentName, AgentPage, AgentQuery, AgentRow, IdleWhy};
use results::traffic::Gauge;

use super::Scene;
use crate::key::Key;
use crate::labels;
use crate::paste::{self, Paste, PasteError};
use crate::text::{fit_width, line, or_none, rule, with_spaces, wrapped};
use crate::theme::Tone;

/// The number of rows that Page Up and Page Down move.
const PAGE: u64 = 10;
/// The width of an event's timestamp column.
const TIME_WIDTH: usize = 15;
/// The number of rows requested on each side of the selection. It exceeds the height of a screen.
const PREFETCH_ROWS: u64 = 100;

/// The filter and selection of the Agents view.
#[derive(Debug, Clone, Default)]
pub(crate) struct AgentBrowser {
    filter: String,
    /// Whether keys edit the filter.
    is_typing: bool,
    /// The index of the selected agent in the filtered list.
    selected: u64,
    followed: Option<AgentName>,
    /// Whether to follow the selected agent once the list for the current filter arrives. Until
    /// then, the displayed list is stale.
    follow_pending: bool,
}

impl AgentBrowser {
    /// The query to send to the fleet.
    pub(crate) fn query(&self) -> AgentQuery {
        AgentQuery {
            filter: self.filter.clone(),
            skip: self.selected.saturating_sub(PREFETCH_ROWS),
            rows: 2 * PREFETCH_ROWS,
            followed: self.followed.clone(),
        }
    }

    /// Whether keys edit the filter.
    pub(crate) fn is_typing(&self) -> bool {
        self.is_typing
    }

    /// Handles the fleet's response to a query.
    pub(crate) fn update(&mut self, page: &AgentPage) {
        if self.is_current(page) && std::mem::take(&mut self.follow_pending) {
            self.follow(page);
        }
    }

    /// Whether `page` is the response for the current filter.
    fn is_current(&self, page: &AgentPage) -> bool {
        page.filter == self.filter
    }

    fn follow(&mut self, page: &AgentPage) {
        self.followed = row_at(self.selected, page).map(|row| row.name.clone());
    }

    /// Appends a paste to the filter.
    pub(crate) fn paste(&mut self, paste: &Paste) -> Result<(), PasteError> {
        paste::append(&mut self.filter, &paste.line()?)?;
        self.selected = 0;
        Ok(())
    }

    /// Handles a key, and returns whether it was consumed.
    pub(crate) fn press(&mut self, key: Key, page: Option<&AgentPage>) -> bool {
        let last = page.map_or(0, |page| page.matching.saturating_sub(1));
        match (key, self.is_typing) {
            (Key::Char(char), true) => {
                self.filter.push(char);
                self.selected = 0;
            }
            (Key::Backspace, true) => {
                self.filter.pop();
                self.selected = 0;
            }
            (Key::Enter | Key::Tab, true) => self.is_typing = false,
            (Key::Escape, true) => {
                *self = Self {
                    followed: self.followed.take(),
                    ..Self::default()
                }
            }
            (Key::Char('/'), false) => self.is_typing = true,
            (Key::Enter, false) => match page {
                Some(page) if self.is_current(page) => self.follow(page),
                _ => self.follow_pending = true,
            },
            (Key::Escape, false) if self.followed.is_some() => self.followed = None,
            (Key::Escape, false) => *self = Self::default(),
            (Key::Up, _) => self.selected = self.selected.saturating_sub(1),
            (Key::Down, _) => self.selected = (self.selected + 1).min(last),
            (Key::PageUp, _) => self.selected = self.selected.saturating_sub(PAGE),
            (Key::PageDown, _) => self.selected = (self.selected + PAGE).min(last),
            (Key::Home, _) => self.selected = 0,
            (Key::End, _) => self.selected = last,
            _ => return false,
        }
        true
    }
}

/// The row at `index` in the filtered list, if `page` contains it.
fn row_at(index: u64, page: &AgentPage) -> Option<&AgentRow> {
    let offset = usize::try_from(index.checked_sub(page.skipped)?).ok()?;
    page.rows.get(offset)
}

pub(super) fn lines(scene: &Scene<'_>, body: Rect) -> Vec<Line<'static>> {
    let Some(page) = &scene.now.agents_shown else {
        let text = if scene.key_hints.is_replay() {
            " Individual agents are shown only during a run; results contain totals."
        } else {
            " No agent data yet."
        };
        return vec![Line::default(), line(scene.theme, Tone::Plain, text)];
    };
    let width = body.width;
    // The list and the events share the height.
    let height = match &page.followed {
        Some(_) => body.height / 2,
        None => body.height,
    };
    let mut lines = list(scene, page, width, height);
    if let Some(log) = &page.followed {
        lines.resize(usize::from(height), Line::default());
        let heading = format!("Events of {}", log.name);
        lines.push(rule(scene.theme, width, &heading));
        let event_rows = usize::from(body.height - height).saturating_sub(1);
        let first = log.events.len().saturating_sub(event_rows);
        let last = log.events.iter().skip(first);
        let rows: Vec<String> = last
            .flat_map(|event| {
                let text = format!(" {:>13} {}", event.at.format_precisely(), event.what);
                wrapped(&scene.theme.text(&text), usize::from(width), TIME_WIDTH)
            })
            .collect();
        let first = rows.len().saturating_sub(event_rows);
        let rows = rows[first..].iter();
        lines.extend(rows.map(|row| line(scene.theme, Tone::Plain, row.as_str())));
        if log.events.is_empty() {
            let text = " No events since this agent was selected.";
            lines.push(line(scene.theme, Tone::Muted, text));
        }
    }
    lines
}

fn list(scene: &Scene<'_>, page: &AgentPage, width: u16, height: u16) -> Vec<Line<'static>> {
    let browser = scene.browser;
    let filter = match (browser.is_typing, browser.filter.as_str()) {
        (true, filter) => format!(" with /{filter}_"),
        (false, "") => String::new(),
        (false, filter) => format!(" with /{filter}"),
    };
    let heading = if browser.is_current(page) {
        format!("Agents: {}{filter}", grouped(page.matching))
    } else {
        // The rows below still belong to the previous filter.
        format!("Agents: -{filter}")
    };
    let mut lines = vec![rule(scene.theme, width, &heading)];

    let columns = Columns::for_width(usize::from(width));
    lines.push(line(
        scene.theme,
        Tone::Muted,
        format!(
            "   {}",
            columns.row(scene, |column| column.name().to_owned())
        ),
    ));

    // Scroll by whole pages, so that the selection moves instead of the list.
    let rows = u64::from(height).saturating_sub(2).max(1);
    let first = browser.selected / rows * rows;
    for index in first..first + rows {
        let Some(row) = row_at(index, page) else {
            continue;
        };
        let mark = if index == browser.selected { '>' } else { ' ' };
        let tone = match row.state {
            Gauge::Healthy => Tone::Plain,
            Gauge::Idle | Gauge::Down => Tone::Bad,
            Gauge::Waiting => Tone::Muted,
            _ => Tone::Pending,
        };
        let cells = columns.row(scene, |column| column.cell(scene, row));
        lines.push(line(scene.theme, tone, format!(" {mark} {cells}")));
    }

    if page.matching == 0 {
        lines.push(line(
            scene.theme,
            Tone::Plain,
            " No agents match the filter.",
        ));
    }
    lines
}

/// A column of the agent list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Column {
    Node,
    State,
    Version,
    Synced,
    Document,
    Clock,
    LastRequest,
    Cluster,
}

/// The columns that fit, with their widths, in order of importance. A column is never shown
/// partially.
struct Columns(Vec<(Column, usize)>);

impl Column {
    /// The columns in order of importance.
    const ALL: [Column; 8] = [
        Column::Node,
        Column::State,
        Column::Version,
        Column::Synced,
        Column::Document,
        Column::Clock,
        Column::LastRequest,
        Column::Cluster,
    ];

    /// The minimum and the maximum width.
    const fn widths(self) -> RangeInclusive<usize> {
        match self {
            Column::Node => 11..=30,
            Column::State => 16..=18,
            Column::Version => 8..=12,
            Column::Synced => 9..=9,
            Column::Document => 4..=6,
            Column::Clock => 13..=13,
            Column::LastRequest => 15..=30,
            Column::Cluster => 20..=40,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Column::Node => "node",
            Column::State => "state",
            Column::Version => "version",
            Column::Synced => "last sync",
            Column::Document => "doc",
            Column::Clock => "initial skew",
            Column::LastRequest => "last request",
            Column::Cluster => "cluster",
        }
    }

    /// Numeric columns are right-aligned.
    const fn is_numeric(self) -> bool {
        matches!(self, Column::Synced | Column::Document | Column::Clock)
    }

    fn cell(self, scene: &Scene<'_>, row: &AgentRow) -> String {
        match self {
            Column::Node => row.name.node.clone(),
            Column::Cluster => row.name.cluster.clone(),
            Column::State => match (row.idle, row.operating) {
                // Every 401 of the portal stops an agent as `revoked`.
                (Some(reason), _) => with_spaces(match (reason, row.last_call) {
                    (IdleWhy::Revoked, Some((_, last)))
                        if ["bad_signature", "unknown_agent"].contains(&last.label()) =>
                    {
                        last.label()
                    }
                    _ => reason.label(),
                }),
                (None, true) => format!("{} +op", labels::state(row.state)),
                (None, false) => labels::state(row.state),
            },
            Column::Version => scene
                .details
                .versions
                .get(&row.name)
                .map_or("-", String::as_str)
                .to_owned(),
            Column::Synced => or_none(row.synced_ago),
            Column::Document => match row.generation {
                0 => "-".to_owned(),
                generation => generation.to_string(),
            },
            Column::Clock => match row.clock_offset_ms {
                0 => "0 s".to_owned(),
                ms => {
                    let size = results::Micros::from_ms(ms.unsigned_abs());
                    format!("{}{}", if ms < 0 { '-' } else { '+' }, size.format_span())
                }
            },
            Column::LastRequest => row.last_call.map_or_else(
                || "-".to_owned(),
                |(endpoint, outcome)| format!("{endpoint} {}", labels::outcome(outcome)),
            ),
        }
    }
}

impl Columns {
    fn for_width(width: usize) -> Self {
        // Reserve space for the selection marker.
        let mut remaining = width.saturating_sub(3);
        let mut columns = Vec::new();
        for column in Column::ALL {
            let min = *column.widths().start();
            if min > remaining && !columns.is_empty() {
                break;
            }
            remaining = remaining.saturating_sub(min);
            columns.push(column);
        }
        let grown = columns.into_iter().map(|column| {
            let (min, max) = column.widths().into_inner();
            let extra = remaining.min(max - min);
            remaining -= extra;
            (column, min + extra)
        });
        Self(grown.collect())
    }

    fn row(&self, scene: &Scene<'_>, cell: impl Fn(Column) -> String) -> String {
        let cells = self.0.iter().map(|(column, width)| {
            let text = cell(*column);
            if column.is_numeric() {
                format!("{text:>width$}")
            } else {
                // Leave two spaces after a number, and one after a text.
                let before = usize::from(*column == Column::LastRequest) * 2;
                let room = width - before - 1;
                // `sync 409` reads better than `sync 409 cl…`.
                let status = text
                    .rsplit_once(' ')
                    .map(|(start, _)| start)
                    .filter(|start| {
                        *column == Column::LastRequest
                            && text.len() > room
                            && start.ends_with(|c: char| c.is_ascii_digit())
                    });
                let text = fit_width(scene.theme, status.unwrap_or(&text), room);
                format!("{:before$}{text} ", "")
            }
        });
        cells.collect()
    }
}
