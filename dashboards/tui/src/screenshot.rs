//! Renders the screen as an SVG image for the documentation. The output is deterministic.
//!
//! Cells become text, which keeps the image small and searchable. Adjacent cells with the same
//! style form one element that is stretched to its columns, so that any font fits. Bars, lines and
//! Braille dots are drawn as shapes, because fonts differ in how they fill a cell.

use std::fmt::Write as _;

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};

use crate::screen::Screen;
use crate::theme::SHADING;

/// The size of a cell in pixels.
const CELL_WIDTH: usize = 8;
const CELL_HEIGHT: usize = 17;
/// The distance from the top of a cell to the text baseline.
const BASELINE: usize = 13;
const MARGIN: usize = 10;
/// The default colours, as in a dark terminal theme.
const FOREGROUND: &str = "#d8dee9";
const BACKGROUND: &str = "#1b1f27";
const SHADED_BACKGROUND: &str = "#30303a";
/// The code point of the Braille character without dots.
const BRAILLE_BLANK: u32 = 0x2800;

/// Renders `screen` at this size.
pub fn svg(screen: &Screen, columns: u16, rows: u16) -> String {
    let Ok(mut terminal) = Terminal::new(TestBackend::new(columns, rows));
    let Ok(_) = terminal.draw(|frame| screen.draw(frame));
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
    let key = |cell: &Cell| {
        (
            style(cell),
            level(cell).is_some(),
            strokes(cell),
            dots(cell).is_some(),
        )
    };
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
    if dots(first).is_some() {
        return draw_dots(svg, run, left, top, foreground);
    }
    if let Some(strokes) = strokes(first) {
        for &(x, y, width, height) in strokes {
            // A stroke across a whole cell continues through the run.
            let (count, width) = match width {
                CELL_WIDTH => (1, width * run.len()),
                _ => (run.len(), width),
            };
            for cell in 0..count {
                let from = (left + cell * CELL_WIDTH + x, top + y);
                rectangle(svg, from, (width, height), foreground);
            }
        }
        return;
    }

    draw_text(svg, run, left, top, foreground, bold);
}

fn draw_text(
    svg: &mut String,
    run: &[Cell],
    left: usize,
    top: usize,
    foreground: &str,
    bold: bool,
) {
    let text: String = run.iter().map(Cell::symbol).collect();
    // Browsers collapse repeated spaces, so each phrase is an element of its own.
    let mut column = 0;
    for phrase in text.split("  ") {
        let blank = phrase.len() - phrase.trim_start().len();
        let text = phrase.trim();
        if !text.is_empty() {
            let _ = writeln!(
                svg,
                "<text x=\"{}\" y=\"{}\" fill=\"{foreground}\"{} textLength=\"{}\">{}</text>",
                left + (column + blank) * CELL_WIDTH,
                top + BASELINE,
                if bold { " font-weight=\"bold\"" } else { "" },
                text.chars().count() * CELL_WIDTH,
                escaped(text)
            );
        }
        column += phrase.chars().count() + 2;
    }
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

/// The rectangles of a line-drawing character: left, top, width and height.
fn strokes(cell: &Cell) -> Option<&'static [(usize, usize, usize, usize)]> {
    Some(match cell.symbol() {
        "─" => &[(0, 8, CELL_WIDTH, 1)],
        "━" => &[(0, 7, CELL_WIDTH, 3)],
        "│" => &[(4, 0, 1, CELL_HEIGHT)],
        "┊" => &[(4, 2, 1, 4), (4, 10, 1, 4)],
        "┤" => &[(4, 0, 1, CELL_HEIGHT), (1, 8, 3, 1)],
        "┬" => &[(0, 8, CELL_WIDTH, 1), (4, 8, 1, 6)],
        "┼" => &[(0, 8, CELL_WIDTH, 1), (4, 3, 1, 11)],
        "└" => &[(4, 0, 1, 8), (4, 8, 4, 1)],
        _ => return None,
    })
}

/// The bit pattern of a Braille character.
fn dots(cell: &Cell) -> Option<u8> {
    let code = u32::from(cell.symbol().chars().next()?);
    u8::try_from(code.checked_sub(BRAILLE_BLANK)?).ok()
}

fn draw_dots(svg: &mut String, run: &[Cell], left: usize, top: usize, foreground: &str) {
    /// The position of each bit's dot in its cell.
    const POSITIONS: [(usize, usize); 8] = [
        (2, 2),
        (2, 6),
        (2, 11),
        (6, 2),
        (6, 6),
        (6, 11),
        (2, 15),
        (6, 15),
    ];
    svg.push_str("<path d=\"");
    for (column, pattern) in run.iter().filter_map(dots).enumerate() {
        for (bit, (x, y)) in POSITIONS.iter().enumerate() {
            if pattern & (1 << bit) != 0 {
                let _ = write!(svg, "M{} {}h0", left + column * CELL_WIDTH + x, top + y);
            }
        }
    }
    let _ = writeln!(
        svg,
        "\" stroke=\"{foreground}\" stroke-width=\"3\" stroke-linecap=\"round\"/>"
    );
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Style {
    foreground: &'static str,
    background: &'static str,
    bold: bool,
}

fn style(cell: &Cell) -> Style {
    let foreground = color(cell.fg);
    let (foreground, background) = if cell.modifier.contains(Modifier::REVERSED) {
        (BACKGROUND, foreground)
    } else if cell.bg == SHADING {
        (foreground, SHADED_BACKGROUND)
    } else {
        (foreground, BACKGROUND)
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
        Color::LightBlue => "#6c8cf5",
        Color::Magenta => "#d08ce0",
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
