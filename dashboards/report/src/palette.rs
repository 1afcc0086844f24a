//! The colours of chart lines. Errors are red, and only success is green. All are legible on light
//! and dark backgrounds.

use protocol::label::Label as _;
use protocol::outcome::Outcome;
use serde::Serialize;

/// For lines that are neither good nor bad.
pub(crate) const COLORS: [&str; 8] = [
    "#3b82f6", "#d98200", "#a855f7", "#06acca", "#878c96", "#9c6b3f", "#5b50d6", "#c9b200",
];
const GREEN: &str = "#1a9e55";
/// Few reds can be told apart, so further errors repeat them with dashes.
const REDS: [&str; 4] = ["#e5252a", "#f59090", "#a32645", "#f4602e"];

/// What a line counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meaning {
    Success,
    Error,
    Neutral,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Stroke {
    color: &'static str,
    dashed: bool,
}

impl Meaning {
    /// The meaning of a line of requests with one outcome, such as `ok` or `HTTP 503`.
    pub(crate) fn of_outcome(name: &str) -> Self {
        match Outcome::from_label(name) {
            Some(outcome) if outcome.is_success() => Self::Success,
            Some(Outcome::Aborted) => Self::Neutral,
            Some(_) | None => Self::Error,
        }
    }

    fn colors(self) -> &'static [&'static str] {
        match self {
            Self::Success => &[GREEN],
            Self::Error => &REDS,
            Self::Neutral => &COLORS,
        }
    }
}

/// One stroke for each of a chart's lines.
pub(crate) fn strokes(meanings: &[Meaning]) -> Vec<Stroke> {
    let stroke = |(index, meaning): (usize, &Meaning)| {
        let earlier = meanings[..index].iter().filter(|it| *it == meaning).count();
        let colors = meaning.colors();
        Stroke {
            color: colors[earlier % colors.len()],
            dashed: earlier >= colors.len(),
        }
    };
    meanings.iter().enumerate().map(stroke).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_lines_of_one_meaning_differ_and_none_is_green() {
        for meaning in [Meaning::Error, Meaning::Neutral] {
            let strokes = strokes(&[meaning; 8]);
            for (index, stroke) in strokes.iter().enumerate() {
                assert!(!strokes[..index].contains(stroke));
                assert_ne!(stroke.color, GREEN);
                assert_eq!(REDS.contains(&stroke.color), meaning == Meaning::Error);
            }
        }
    }
}
