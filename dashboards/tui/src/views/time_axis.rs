//! The horizontal axis of the charts, in seconds of the run.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use results::{Micros, Window};

use super::Scene;
use crate::text::display_width;
use crate::theme::{Theme, Tone};

/// The axis covers at least this many seconds, unless the run is shorter.
const SECONDS_MIN: f64 = 30.0;
/// The round numbers of seconds between two labels. Longer steps are whole hours.
const STEPS: [u64; 11] = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800];
/// The minimum number of columns between a label and the next tick.
const LABEL_GAP: usize = 3;

/// Maps the charted time to the columns of a plot.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeAxis {
    pub(super) from: f64,
    pub(super) until: f64,
    now: Micros,
    /// The first column.
    pub(super) x: u16,
    pub(super) width: u16,
}

impl TimeAxis {
    pub(super) fn new(scene: &Scene<'_>, x: u16, width: u16) -> Self {
        let now = scene.now.at.as_seconds();
        let first = now - scene.history.length().as_seconds();
        // Include the start of the run while the history reaches back to it.
        let from = if first <= 2.0 { 0.0 } else { first };
        let shortest = scene.now.duration.as_seconds().clamp(1.0, SECONDS_MIN);
        Self {
            from,
            until: now.max(from + shortest),
            now: scene.now.at,
            x,
            width: width.max(1),
        }
    }

    pub(super) fn column(&self, seconds: f64) -> u16 {
        let share = ((seconds - self.from) / (self.until - self.from)).clamp(0.0, 1.0);
        self.x + (share * f64::from(self.width - 1)).round() as u16
    }

    /// The part of these rows that the axis covers.
    pub(super) fn plot(&self, rows: Rect) -> Rect {
        Rect {
            x: self.x,
            width: self.width,
            ..rows
        }
    }

    /// The first and the last column of a period so far. `None` if it has not begun, or is no
    /// longer charted.
    pub(super) fn columns(&self, window: Window) -> Option<(u16, u16)> {
        let column = |at: Micros| self.column(at.min(self.now).as_seconds());
        let is_charted = window.from <= self.now && window.until.as_seconds() >= self.from;
        is_charted.then(|| (column(window.from), column(window.until.max(window.from))))
    }

    /// Draws the axis in row `y`, with each label to the right of its tick.
    pub(super) fn draw(&self, theme: Theme, buffer: &mut Buffer, y: u16, tick: &str) {
        let muted = theme.style(Tone::Muted);
        buffer.set_string(self.x, y, "─".repeat(self.width.into()), muted);
        for (x, label) in self.labels() {
            buffer.set_string(x, y, tick, muted);
            buffer.set_string(x + 1, y, label, theme.style(Tone::Plain));
        }
    }

    /// The ticks of the shortest step whose labels do not crowd each other.
    fn labels(&self) -> Vec<(u16, String)> {
        let span = self.until - self.from;
        let hours = (0..40).map(|doublings| 3_600 << doublings);
        let steps = STEPS.into_iter().chain(hours);
        let mut steps = steps.filter(|step| span / *step as f64 <= f64::from(self.width));
        let labels = steps.find_map(|step| {
            let columns = step as f64 / span * f64::from(self.width - 1);
            let first = (self.from / step as f64).ceil() as u64;
            let ticks = (first..=(self.until / step as f64) as u64).map(|tick| tick * step);
            let labels: Vec<_> = ticks
                .map(|seconds| {
                    let label = Micros::from_seconds(seconds).format_elapsed();
                    (self.column(seconds as f64), label)
                })
                .collect();
            let fits = |label: &str| (display_width(label) + LABEL_GAP) as f64 <= columns;
            labels
                .iter()
                .all(|(_, label)| fits(label))
                .then_some(labels)
        });
        let mut labels = labels.unwrap_or_default();
        let end = usize::from(self.x + self.width);
        labels.retain(|(x, label)| usize::from(*x) + display_width(label) < end);
        labels
    }

    /// Shades the periods of the faults in these rows. A dotted line marks each start, which also
    /// shows without colours.
    pub(super) fn shade_faults(&self, scene: &Scene<'_>, buffer: &mut Buffer, rows: Rect) {
        let mut shaded_until = None;
        let periods = scene.faults.iter().filter_map(|it| self.columns(it.window));
        for (left, right) in periods {
            let band = Rect {
                x: left,
                width: right - left + 1,
                ..rows
            };
            buffer.set_style(band, scene.theme.shading());
            if shaded_until < Some(left) {
                for position in (Rect { width: 1, ..band }).positions() {
                    if buffer[position].symbol() == " " {
                        let style = scene.theme.style(Tone::Fault);
                        buffer[position].set_symbol("┊").set_style(style);
                    }
                }
            }
            shaded_until = shaded_until.max(Some(right));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(from: u64, until: u64, width: u16) -> Vec<String> {
        let axis = TimeAxis {
            from: from as f64,
            until: until as f64,
            now: Micros::from_seconds(until),
            x: 0,
            width,
        };
        axis.labels().into_iter().map(|it| it.1).collect()
    }

    #[test]
    fn labels_are_written_like_all_other_times() {
        assert_eq!(labels(0, 240, 43), ["0 s", "60 s", "2 min", "3 min"]);
        assert_eq!(
            labels(0, 180, 110),
            ["0 s", "30 s", "60 s", "90 s", "2 min", "2 min 30 s"]
        );
        assert_eq!(labels(7_000, 7_600, 43), ["2 h"]);
    }
}
