//! Fits text to the terminal's width.

use std::io::IsTerminal;
use std::os::fd::AsFd;

use agent_drive::secrets::scrub;
use terminal_size::{Width, terminal_size_of};

use crate::output::one_line;

/// A narrower terminal wraps the rows itself.
const WIDTH_MIN: usize = 60;
/// For a terminal that does not report its size.
const WIDTH_DEFAULT: usize = 80;
/// The width of tables and paragraphs in a pipe.
const PIPE_WIDTH: usize = 100;
const NO_BREAK_SPACE: &str = "\u{a0}";
/// These stay on the line of their number.
const UNITS: [&str; 6] = ["µs", "ms", "s", "min", "h", "%"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    Terminal {
        width: usize,
    },
    /// Programs read the verdict and the expectations line by line, so those are not wrapped.
    Pipe,
}

impl Layout {
    pub(crate) fn of_stream(stream: impl IsTerminal + AsFd) -> Self {
        let width = terminal_size_of(stream.as_fd()).map(|it| it.0);
        Self::of(stream.is_terminal(), width)
    }

    fn of(is_terminal: bool, width: Option<Width>) -> Self {
        if !is_terminal {
            return Self::Pipe;
        }
        let width = width.map_or(WIDTH_DEFAULT, |Width(columns)| columns.into());
        Self::Terminal {
            width: width.max(WIDTH_MIN),
        }
    }

    /// The room for a table or a paragraph.
    pub(crate) fn width(self) -> usize {
        match self {
            Self::Terminal { width } => width,
            Self::Pipe => PIPE_WIDTH,
        }
    }

    /// The rows of a line. It keeps its spacing up to the column `indent`, at which its further
    /// rows start.
    pub(crate) fn rows(self, line: &str, indent: usize) -> Vec<String> {
        let line = redacted_line(line);
        if self == Self::Pipe || line.chars().count() <= self.width() {
            return vec![line];
        }

        let column = line
            .char_indices()
            .nth(indent)
            .map_or(0, |(index, _)| index);
        let (head, text) = line.split_at(column);
        if !head.ends_with(' ') {
            return wrap(&line, self.width(), &" ".repeat(indent));
        }
        let starts = std::iter::once(head.to_owned()).chain(std::iter::repeat(" ".repeat(indent)));
        let rows = starts.zip(wrap(text, self.width() - indent, ""));
        rows.map(|(start, row)| start + &row).collect()
    }
}

/// Redacts a text. This must precede wrapping, which could split a credential that contains a
/// space.
pub(crate) fn redacted_line(text: &str) -> String {
    one_line(&scrub(text))
}

/// Breaks lines only at spaces, so that a long name can be copied.
pub(crate) fn wrap(text: &str, width: usize, indent: &str) -> Vec<String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_unit = |word: &str| UNITS.contains(&word.trim_end_matches([',', '.', ';', ':', ')']));
    // A time such as `2 min 4 s` stays on one line.
    let continues_time = |word: &str, next: &str| {
        matches!(word, "h" | "min") && next.starts_with(|it: char| it.is_ascii_digit())
    };
    let groups: Vec<String> = words
        .chunk_by(|word, next| is_unit(next) || continues_time(word, next))
        .map(|group| group.join(NO_BREAK_SPACE))
        .collect();
    if groups.is_empty() {
        return Vec::new();
    }

    let options = textwrap::Options::new(width)
        .subsequent_indent(indent)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .break_words(false);
    textwrap::wrap(&groups.join(" "), options)
        .iter()
        .map(|row| row.replace(NO_BREAK_SPACE, " "))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_wraps_between_words_and_a_pipe_does_not() {
        let line = format!("pass  {}within 2 min 58 s", "word ".repeat(9));
        assert_eq!(Layout::Pipe.rows(&line, 6), [line.as_str()]);
        assert_eq!(
            Layout::of(true, Some(Width(20))).rows(&line, 6),
            [&line[..line.len() - 11], "      2 min 58 s"]
        );
    }

    #[test]
    fn long_word_is_not_broken() {
        let name = "ü".repeat(70);
        let rows = Layout::Terminal { width: 60 }.rows(&format!("FAIL on {name} and more"), 2);
        assert_eq!(rows, ["FAIL on", &format!("  {name}"), "  and more"]);
    }
}
