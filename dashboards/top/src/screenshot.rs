//! Renders the screen as an SVG image for the documentation. The output is deterministic.
//!
//! Cells become text, which keeps the image small and searchable. Adjacent cells with the same
//! style form one element that is stretched to its columns, so that any font fits. Bars are drawn
//! as rectangles, because fonts differ in how they fill a cell.

use std::fmt::Write as _;

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};

use crate::screen::Screen;

/// The size of a cell in pixels.
const CELL_WIDTH: usize = 8;
const CELL_HEIGHT: usize = 17;
/// The distance from the top of a cell to the text baseline.
const BASELINE: usize = 13;
const MARGIN: usize = 10;
/// The default colours, as in a dark terminal theme.
const FOREGROUND: &str = "#d8dee9";
const BACKGROUND: &str = "#1b1f27";

/// Renders `screen` at this size.
pub fn svg(screen: &Screen, columns: u16, rows: u16) -> String {
    let mut terminal = match Terminal::new(TestBackend::new(columns, rows)) {
        Ok(terminal) => terminal,
        Err(never) => match never {},
    };
    match terminal.draw(|frame| screen.draw(frame)) {
        Ok(_) => {}
        Err(never) => match never {},
    }
    render_buffer(terminal.backend().buffer())
}

fn render_buffer(buffer: &Buffer) -> String {
    let columns = usize::from(buffer.area.width);
    let width = columns * CELL_WIDTH + 2 * MARGIN;
    let height = usize::from(buffer.area.height) * CELL_HEIGHT + 2 * MARGIN;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         viewBox=\"0 0 {width} {height}\">\n\
         <rect width=\"{width}\" height=\"{height}\" rx=\"6\" fill=\"{BACKGROUND}\"/>\n\
         <g font-family=\"ui-monospace, 'DejaVu Sans Mono', Menlo, Consolas, monospace\" font-size=\"13\" \
         xml:space=\"preserve\">\n"
    );
    for (row, cells) in buffer.content.chunks(columns.max(1)).enumerate() {
        let top = MARGIN + row * CELL_HEIGHT;
        let mut column = 0;
        for run in cells.chunk_by(can_merge) {
            draw_run(&mut svg, run, MARGIN + column * CELL_WIDTH, top);
            column += run.len();
        }
    }
    svg.push_str("</g>\n</svg>\n");
    svg
}

/// Whether two adjacent cells can be drawn as one element.
fn can_merge(one: &Cell, other: &Cell) -> bool {
    let key = |cell: &Cell| (style(cell), level(cell).is_some(), is_rule(cell));
    key(one) == key(other)
}

fn draw_run(svg: &mut String, run: &[Cell], left: usize, top: usize) {
    let Some(first) = run.first() else {
        return;
    };
    let Style {
        foreground,
        background,
        bold,
    } = style(first);
    let width = run.len() * CELL_WIDTH;
    if background != BACKGROUND {
        rectangle(svg, (left, top), (width, CELL_HEIGHT), background);
    }
    if level(first).is_some() {
        return draw_bars(svg, run, left, top, foreground);
    }
    if is_rule(first) {
        return rectangle(svg, (left, top + CELL_HEIGHT / 2), (width, 1), foreground);
    }
    let text: String = run.iter().map(Cell::symbol).collect();
    let blank = text.len() - text.trim_start().len();
    let text = text.trim();
    if text.is_empty() {
        return;
    }
    let _ = writeln!(
        svg,
        "<text x=\"{}\" y=\"{}\" fill=\"{foreground}\"{} textLength=\"{}\">{}</text>",
        left + blank * CELL_WIDTH,
        top + BASELINE,
        if bold { " font-weight=\"bold\"" } else { "" },
        text.chars().count() * CELL_WIDTH,
        escaped(text)
    );
}

/// Draws bars, merging adjacent ones of the same height.
fn draw_bars(svg: &mut String, run: &[Cell], left: usize, top: usize, foreground: &str) {
    let mut column = 0;
    for bar in run.chunk_by(|one, other| level(one) == level(other)) {
        let height = bar.first().and_then(level).unwrap_or(0) * CELL_HEIGHT / 8;
        let from = (left + column * CELL_WIDTH, top + CELL_HEIGHT - height);
        rectangle(svg, from, (bar.len() * CELL_WIDTH, height), foreground);
        column += bar.len();
    }
}

fn rectangle(
    svg: &mut String,
    (left, top): (usize, usize),
    (width, height): (usize, usize),
    foreground: &str,
) {
    let _ = writeln!(
        svg,
        "<rect x=\"{left}\" y=\"{top}\" width=\"{width}\" height=\"{height}\" fill=\"{foreground}\"/>"
    );
}

/// The height of a bar in eighths of a cell, or `None` if the cell is not a bar.
fn level(cell: &Cell) -> Option<usize> {
    let bars = "▁▂▃▄▅▆▇█".chars().map(String::from);
    bars.zip(1..)
        .find_map(|(bar, level)| (bar == cell.symbol()).then_some(level))
}

fn is_rule(cell: &Cell) -> bool {
    cell.symbol() == "─"
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Style {
    foreground: &'static str,
    background: &'static str,
    bold: bool,
}

fn style(cell: &Cell) -> Style {
    let foreground = color(cell.fg);
    let (foreground, background) = match cell.modifier.contains(Modifier::REVERSED) {
        true => (BACKGROUND, foreground),
        false => (foreground, BACKGROUND),
    };
    Style {
        foreground,
        background,
        bold: cell.modifier.contains(Modifier::BOLD),
    }
}

/// Maps the dashboard's colours to values for a dark background.
fn color(color: Color) -> &'static str {
    match color {
        Color::Cyan => "#88c0d0",
        Color::DarkGray => "#6b7689",
        Color::Green => "#a3be8c",
        Color::Red => "#e06c75",
        Color::Yellow => "#ebcb8b",
        _ => FOREGROUND,
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
