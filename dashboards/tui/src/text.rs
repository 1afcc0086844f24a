//! Layout helpers for the views: text, bars and charts at a given width.

use std::cell::Cell;

use bytesize::ByteSize;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;
use ratatui::text::{Line, Span};
use results::{Micros, Quantity, grouped};

use crate::theme::{Theme, Tone};

/// A scroll offset in rows from the top, or for the log from the bottom. It is clamped during
/// drawing, when the content's height is known.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scroll(Cell<usize>);

impl Scroll {
    /// Increases the offset.
    pub(crate) fn forward(&self, rows: usize) {
        self.0.set(self.0.get().saturating_add(rows));
    }

    /// Decreases the offset.
    pub(crate) fn back(&self, rows: usize) {
        self.0.set(self.0.get().saturating_sub(rows));
    }

    /// Clamps the offset for a view of `height` out of `total` rows, and returns it.
    pub(crate) fn clamp(&self, total: usize, height: usize) -> usize {
        self.0.set(self.0.get().min(total.saturating_sub(height)));
        self.0.get()
    }
}

/// Bar characters by height, from empty to full in eighths.
pub(crate) const LEVELS: [&str; 9] = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// Draws lines into `area`. A line that is too wide gets an ellipsis, but never inside a number,
/// which would misread as another one.
pub(crate) fn draw_lines(theme: Theme, buffer: &mut Buffer, area: Rect, lines: &[Line<'_>]) {
    let area = area.intersection(buffer.area);
    for (row, line) in (area.top()..area.bottom()).zip(lines) {
        let text = line.to_string();
        if display_width(text.trim_end()) > usize::from(area.width) {
            let length = truncated_length(theme, &text, usize::from(area.width));
            let line = truncate_line(theme, line, length);
            buffer.set_line(area.left(), row, &line, area.width)
        } else {
            buffer.set_line(area.left(), row, line, area.width)
        };
    }
}

/// The first `chars` characters of a line, followed by an ellipsis.
fn truncate_line(theme: Theme, line: &Line<'_>, mut chars: usize) -> Line<'static> {
    let mut spans = Vec::new();
    let mut style = Style::default();
    for span in &line.spans {
        let text: String = span.content.chars().take(chars).collect();
        chars -= text.chars().count();
        if !text.is_empty() {
            style = span.style;
            spans.push(Span::styled(text, style));
        }
    }
    spans.push(Span::styled(theme.ellipsis(), style));
    Line::from(spans)
}

/// The number of characters that fit into `width` before an ellipsis. A word that contains a digit
/// is never split.
fn truncated_length(theme: Theme, text: &str, width: usize) -> usize {
    let available = width.saturating_sub(display_width(theme.ellipsis()));
    let mut used = 0;
    let fits = |char: &char| {
        used += display_width(char.encode_utf8(&mut [0; 4]));
        used <= available
    };
    let prefix: String = text.chars().take_while(fits).collect();
    let word_tail = text[prefix.len()..].split(' ').next().unwrap_or_default();
    let word_head = prefix.rsplit(' ').next().unwrap_or_default();
    let is_number = word_head
        .chars()
        .chain(word_tail.chars())
        .any(|char| char.is_ascii_digit());
    // Split the word anyway if it alone is wider than the available space.
    let is_only_word = prefix.trim_start().len() == word_head.len();
    let retained = if is_number && !word_tail.is_empty() && !is_only_word {
        &prefix[..prefix.len() - word_head.len()]
    } else {
        &prefix
    };
    retained.trim_end().chars().count()
}

/// The display width of a text.
pub(crate) fn display_width(text: &str) -> usize {
    Span::raw(text).width()
}

/// The first of `wordings` that fits, or else the last one.
pub(crate) fn first_fitting<T: AsRef<str>>(
    wordings: impl IntoIterator<Item = T>,
    width: usize,
) -> String {
    let mut last = String::new();
    for wording in wordings {
        wording.as_ref().clone_into(&mut last);
        if display_width(&last) <= width {
            break;
        }
    }
    last
}

fn finish_row(row: &str) -> String {
    row.trim_end_matches(' ').replace(NO_BREAK_SPACE, " ")
}

/// Wraps text to `width`, at spaces where possible. All rows but the first are indented.
pub(crate) fn wrapped(text: &str, width: usize, indent: usize) -> Vec<String> {
    if display_width(text) <= width || width == 0 {
        return vec![finish_row(text)];
    }
    // Keep a percent sign with its number.
    let text = text.replace(" %", &format!("{NO_BREAK_SPACE}%"));
    // Drop an indent that would leave too little space.
    let indent = if indent > width / 2 { 0 } else { indent };
    let indent = " ".repeat(indent);
    let options = textwrap::Options::new(width)
        .subsequent_indent(&indent)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    let rows = textwrap::wrap(&text, options);
    rows.iter().map(|row| finish_row(row)).collect()
}

/// Like [`wrapped`], as lines with a single tone.
pub(crate) fn wrapped_lines(
    theme: Theme,
    tone: Tone,
    text: &str,
    width: usize,
    indent: usize,
) -> Vec<Line<'static>> {
    let rows = wrapped(text, width, indent).into_iter();
    rows.map(|row| line(theme, tone, row)).collect()
}

/// A no-break space. Wrapping converts it to an ordinary one.
pub(crate) const NO_BREAK_SPACE: char = '\u{a0}';

/// Joins items with commas, so that wrapping never splits an item.
pub(crate) fn list<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    let items = items
        .into_iter()
        .map(|item| item.replace(' ', &NO_BREAK_SPACE.to_string()));
    items.collect::<Vec<_>>().join(", ")
}

/// The lines that fit into `height` at the scroll position. If more follow, the last row shows
/// their number.
pub(crate) fn page(
    theme: Theme,
    lines: Vec<Line<'static>>,
    height: u16,
    scroll: &Scroll,
) -> Vec<Line<'static>> {
    let total = lines.len();
    let height = usize::from(height);
    let first = scroll.clamp(total, height);
    let mut page: Vec<_> = lines.into_iter().skip(first).take(height).collect();
    let below = total.saturating_sub(first + height);
    if below > 0
        && let Some(last) = page.last_mut()
    {
        let text = format!(" {} {} more lines: Down", theme.ellipsis(), below + 1);
        *last = line(theme, Tone::Heading, text);
    }
    page
}

/// A line with a single tone.
pub(crate) fn line(theme: Theme, tone: Tone, text: impl Into<String>) -> Line<'static> {
    Line::from(span(theme, tone, text))
}

pub(crate) fn span(theme: Theme, tone: Tone, text: impl Into<String>) -> Span<'static> {
    let text = text.into();
    Span::styled(theme.text(&text).into_owned(), theme.style(tone))
}

/// A heading followed by a horizontal rule.
pub(crate) fn rule(theme: Theme, width: u16, heading: &str) -> Line<'static> {
    let heading = theme.text(heading);
    let rest = usize::from(width).saturating_sub(display_width(&heading) + 4);
    Line::from(vec![
        span(theme, Tone::Muted, "─ "),
        span(theme, Tone::Heading, heading.into_owned()),
        span(theme, Tone::Muted, format!(" {} ", "─".repeat(rest))),
    ])
}

/// A rule with a note at its right end. The heading is truncated to leave space for the note.
pub(crate) fn rule_with_note(theme: Theme, width: u16, heading: &str, note: &str) -> Line<'static> {
    let width = width.saturating_sub(display_width(note) as u16 + u16::from(!note.is_empty()));
    let heading = fit_width(theme, heading, usize::from(width).saturating_sub(4));
    let mut line = rule(theme, width, heading.trim_end());
    line.push_span(span(theme, Tone::Plain, note));
    line
}

/// Pads or truncates text to exactly `width`. Truncation adds an ellipsis and never splits a
/// number.
pub(crate) fn fit_width(theme: Theme, text: &str, width: usize) -> String {
    let text = theme.text(text);
    let mut fitted: String = if display_width(&text) <= width {
        text.into_owned()
    } else {
        let prefix = text.chars().take(truncated_length(theme, &text, width));
        prefix.chain(theme.ellipsis().chars()).collect()
    };
    while display_width(&fitted) > width {
        fitted.pop();
    }
    let blank = width - display_width(&fitted);
    fitted + &" ".repeat(blank)
}

/// Replaces underscores with spaces.
pub(crate) fn with_spaces(name: &str) -> String {
    name.replace('_', " ")
}

/// Formats a duration, or a dash if there is none.
pub(crate) fn or_none(time: Option<Micros>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| time.to_string())
}

/// Formats a rate per second, or a dash if it is unknown. A rate above zero never reads as zero.
pub(crate) fn format_rate(rate: Option<f64>) -> String {
    match rate {
        None => "-/s".to_owned(),
        Some(rate) if rate > 0.0 && rate < 0.95 => Quantity::PerSecond(rate).to_string(),
        Some(rate) => format!("{}/s", grouped(rate.round() as u64)),
    }
}

/// The width of a table's column with these cells.
pub(crate) fn column_width<'a>(cells: impl Iterator<Item = &'a String>) -> usize {
    cells.map(|cell| display_width(cell)).max().unwrap_or(0)
}

/// Arranges items in indented rows without splitting any. The gaps shrink if that saves wrapping.
pub(crate) fn flow(items: Vec<Span<'static>>, width: u16) -> Vec<Line<'static>> {
    let width = usize::from(width);
    let tight: usize = items.iter().map(|item| 1 + item.width()).sum();
    let gap = if tight <= width && tight + items.len() > width {
        " "
    } else {
        "  "
    };
    let mut rows: Vec<Line<'static>> = Vec::new();
    for item in items {
        match rows.last_mut() {
            Some(row) if row.width() + gap.len() + item.width() <= width => {
                row.extend([Span::raw(gap), item]);
            }
            _ => rows.push(Line::from(vec![Span::raw(" "), item])),
        }
    }
    rows
}

pub(crate) fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Formats a resource limit, where `u64::MAX` means unlimited.
pub(crate) fn format_limit(limit: u64) -> String {
    match limit {
        u64::MAX => "no limit".to_owned(),
        limit => grouped(limit),
    }
}

/// How the values of several seconds are combined into one cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aggregation {
    /// The maximum, so that latency spikes stay visible.
    Max,
    Mean,
}

impl Aggregation {
    /// Combines the values that are present.
    pub(crate) fn of(self, values: impl Iterator<Item = Option<f64>> + Clone) -> Option<f64> {
        let present = values.flatten();
        let count = present.clone().count();
        (count > 0).then(|| match self {
            Aggregation::Max => present.fold(0.0, f64::max),
            Aggregation::Mean => present.sum::<f64>() / count as f64,
        })
    }
}

/// Draws a bar chart as `height` rows from top to bottom, with the newest value on the right. A
/// missing value is blank, and zero is a thin line.
pub(crate) fn bar_chart(
    values: &[Option<f64>],
    max: f64,
    aggregation: Aggregation,
    width: usize,
    height: usize,
) -> Vec<String> {
    let cells = downsample(values, aggregation, width);
    let levels = (height * 8).max(1);
    let eighths: Vec<Option<usize>> = cells
        .iter()
        .map(|value| {
            let share = value.as_ref()? / max.max(f64::MIN_POSITIVE);
            let level = (share.clamp(0.0, 1.0) * levels as f64).round() as usize;
            Some(level.clamp(1, levels))
        })
        .collect();
    let empty = " ".repeat(width.saturating_sub(eighths.len()));
    let row = |row: usize| {
        let below = (height - 1 - row) * 8;
        let cells = eighths
            .iter()
            .map(|level| LEVELS[level.map_or(0, |level| level.saturating_sub(below).min(8))]);
        empty.chars().map(|_| " ").chain(cells).collect()
    };
    (0..height).map(row).collect()
}

/// Combines adjacent values until there are at most `width`.
fn downsample(values: &[Option<f64>], aggregation: Aggregation, width: usize) -> Vec<Option<f64>> {
    if width == 0 {
        return Vec::new();
    }
    let aggregate = |seconds: &[Option<f64>]| aggregation.of(seconds.iter().copied());
    let chunk_size = values.len().div_ceil(width).max(1);
    values.chunks(chunk_size).map(aggregate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLORS: Theme = Theme {
        color: true,
        ascii: false,
    };

    #[test]
    fn chart_scales_to_maximum() {
        let values = [None, Some(0.0), Some(1.0), Some(4.0), Some(8.0)];
        let render = |height| bar_chart(&values, 8.0, Aggregation::Max, 7, height);
        assert_eq!(render(1), ["   ▁▁▄█"]);
        assert_eq!(render(2), ["      █", "   ▁▂██"]);
        assert_eq!(render(0), [""; 0]);
    }

    #[test]
    fn downsampling_takes_maximum_or_mean() {
        let values = [Some(2.0), Some(8.0), None, None, Some(4.0)];
        assert_eq!(
            downsample(&values, Aggregation::Max, 3),
            [Some(8.0), None, Some(4.0)]
        );
        assert_eq!(
            downsample(&values, Aggregation::Mean, 3),
            [Some(5.0), None, Some(4.0)]
        );
        assert_eq!(downsample(&values, Aggregation::Mean, 0), []);
    }

    #[test]
    fn truncation_adds_ellipsis() {
        for (text, width, expected) in [
            ("abc", 5, "abc  "),
            ("abcdef", 5, "abcd…"),
            ("abcdef", 0, ""),
            // A number is never split.
            ("within 250 ms", 9, "within…  "),
            ("within 250 ms", 11, "within 250…"),
            ("250 within", 8, "250 wit…"),
            ("nodes-1234567", 8, "nodes-1…"),
        ] {
            assert_eq!(fit_width(COLORS, text, width), expected);
        }
        let ascii = Theme {
            ascii: true,
            ..COLORS
        };
        for (text, width, expected) in [
            ("abcdef", 5, "ab..."),
            ("abcdef", 2, ".."),
            // The text already contains an ellipsis.
            ("ab… c", 6, "ab...."),
            ("ab… c", 7, "ab... c"),
        ] {
            assert_eq!(fit_width(ascii, text, width).trim_end(), expected);
        }
    }

    #[test]
    fn wide_line_is_truncated_without_splitting_numbers() {
        let area = Rect::new(0, 0, 12, 1);
        let render = |theme: Theme| {
            let mut buffer = Buffer::empty(area);
            let parts = ["healthy ", "9,920, updating 17"];
            let parts = parts.map(|part| span(theme, Tone::Plain, part));
            draw_lines(theme, &mut buffer, area, &[Line::from_iter(parts)]);
            let cells = buffer.content.iter().map(|cell| cell.symbol());
            cells.collect::<String>()
        };
        assert_eq!(render(COLORS), "healthy…    ");
        let ascii = Theme {
            ascii: true,
            ..COLORS
        };
        assert_eq!(render(ascii), "healthy...  ");
    }

    #[test]
    fn wraps_long_text() {
        let rows: &[(&str, usize, usize, &[&str])] = &[
            ("short", 5, 2, &["short"]),
            ("one two three", 8, 2, &["one two", "  three"]),
            (
                "12:00 /a/long/path",
                8,
                2,
                &["12:00", "  /a/lon", "  g/path"],
            ),
            ("  led by two", 7, 0, &["  led", "by two"]),
            ("all, 100 % of it", 9, 2, &["all,", "  100 %", "  of it"]),
            ("ok 1, reset\u{a0}2", 11, 2, &["ok 1,", "  reset 2"]),
            ("漢字漢字", 4, 0, &["漢字", "漢字"]),
            ("one two", 4, 3, &["one", "two"]),
        ];
        for (text, width, indent, expected) in rows {
            assert_eq!(wrapped(text, *width, *indent), *expected, "{text}");
        }
    }
}
