//! Colours, and the ASCII fallback for plain terminals.
//!
//! Colour is never the only signal: all coloured information is also stated in text.

use std::borrow::Cow;

use ratatui::buffer::Buffer;
use ratatui::style::{Color, Modifier, Style};

/// A dark grey.
pub(crate) const SHADING: Color = Color::Indexed(236);

/// The display capabilities to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Theme {
    /// Whether to use colours.
    pub color: bool,
    /// Whether to use only ASCII characters.
    pub ascii: bool,
}

/// The role of a text, which determines its style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Heading,
    /// The title bar and the status bar.
    Frame,
    /// Secondary text.
    Muted,
    Good,
    Bad,
    /// Pending or neutral.
    Pending,
    /// An injected fault.
    Fault,
    /// Two further colours without a meaning, to distinguish series and columns.
    Accent,
    Info,
}

impl Theme {
    pub(crate) fn style(self, tone: Tone) -> Style {
        let plain = Style::new();
        let coloured = |color: Color| if self.color { plain.fg(color) } else { plain };
        match tone {
            Tone::Plain => plain,
            Tone::Heading => coloured(Color::Cyan).add_modifier(Modifier::BOLD),
            Tone::Frame => plain.add_modifier(Modifier::REVERSED),
            Tone::Muted => coloured(Color::DarkGray),
            Tone::Good => coloured(Color::Green),
            Tone::Bad => coloured(Color::Red).add_modifier(Modifier::BOLD),
            Tone::Pending => coloured(Color::Yellow),
            Tone::Fault => coloured(Color::Magenta),
            Tone::Accent => coloured(Color::Cyan),
            Tone::Info => coloured(Color::LightBlue),
        }
    }

    /// The background of a fault period in a chart.
    pub(crate) const fn shading(self) -> Style {
        if self.color {
            Style::new().bg(SHADING)
        } else {
            Style::new()
        }
    }

    /// The marker for truncated text.
    pub(crate) const fn ellipsis(self) -> &'static str {
        if self.ascii { "..." } else { "…" }
    }

    /// Applies the substitutions that change a text's width. Call this before layout, so that
    /// measured and drawn widths agree.
    pub(crate) fn text(self, text: &str) -> Cow<'_, str> {
        if self.ascii && text.contains(['…', '≤', '≥']) {
            Cow::Owned(
                text.replace('…', "...")
                    .replace('≤', "<=")
                    .replace('≥', ">="),
            )
        } else {
            Cow::Borrowed(text)
        }
    }

    /// In ASCII mode, replaces the remaining non-ASCII characters in the rendered buffer.
    pub(crate) fn finish(self, buffer: &mut Buffer) {
        if !self.ascii {
            return;
        }
        for cell in &mut buffer.content {
            if !cell.symbol().is_ascii() {
                let replacement = to_ascii(cell.symbol());
                cell.set_char(replacement);
            }
        }
    }
}

/// The ASCII replacement for a character.
fn to_ascii(symbol: &str) -> char {
    match symbol {
        "─" => '-',
        "│" => '|',
        "┌" | "┐" | "└" | "┘" | "┤" | "┬" | "┼" => '+',
        "◆" => '*',
        "━" => '=',
        "┊" => ':',
        "▁" => '.',
        "▂" => ':',
        "▃" => '-',
        "▄" => '=',
        "▅" => '+',
        "▆" => '*',
        "▇" => '%',
        "█" => '#',
        "µ" => 'u',
        "→" => '>',
        _ => '?',
    }
}
