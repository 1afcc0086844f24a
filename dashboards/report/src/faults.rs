//! The fault periods of a report: labels that do not overlap, the shaded ranges, and the table.

use std::collections::BTreeMap;

use record::Micros;
use record::micros::Window;
use serde_json::{Value, json};

use crate::FaultBand;
use crate::charts::{PLOT_LEFT, PLOT_RIGHT};
use crate::tables::Table;

/// Rows of labels above a chart. Further faults appear only in the table.
const LANES_MAX: usize = 5;
const LANE_HEIGHT: usize = 19;
/// A generous width of one character of a label, in the chart's units.
const CHAR_WIDTH: f64 = 7.2;
const LABEL_CHARS_MAX: usize = 56;
/// Periods of one fault that the table lists.
const PERIODS_MAX: usize = 3;

/// The periods of each fault, in the order of first appearance.
fn by_name(faults: &[FaultBand]) -> Vec<(&str, Vec<Window>)> {
    let mut positions = BTreeMap::new();
    let mut named: Vec<(&str, Vec<Window>)> = Vec::new();
    for fault in faults {
        let position = *positions.entry(&fault.name).or_insert(named.len());
        if position == named.len() {
            named.push((&fault.name, Vec::new()));
        }
        named[position].1.push(fault.window);
    }
    named
}

/// The periods in which any fault was active. Gaps that are too short to see in a run of length `end` are closed.
pub(crate) fn union(windows: impl Iterator<Item = Window>, end: Micros) -> Vec<Window> {
    let mut windows: Vec<_> = windows.collect();
    windows.sort();
    windows.dedup_by(|next, kept| {
        let touches = next.from <= kept.until + Micros(end.0 / 500);
        if touches {
            kept.until = kept.until.max(next.until);
        }
        touches
    });
    windows
}

/// As many names as fit into one label.
fn label(names: &[&str]) -> String {
    let with = |shown: usize| match names.len() - shown {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..shown].join(", ")),
    };
    (1..=names.len().min(LABEL_CHARS_MAX))
        .rev()
        .map(with)
        .find(|it| it.chars().count() <= LABEL_CHARS_MAX)
        .unwrap_or_else(|| {
            with(1)
                .chars()
                .take(LABEL_CHARS_MAX - 1)
                .chain(['…'])
                .collect()
        })
}

/// Lays out a labelled bar for each fault, in the coordinates of the charts. Faults with the same periods share a bar.
pub(crate) fn lanes(faults: &[FaultBand], end: Micros) -> Value {
    let mut groups = BTreeMap::<Vec<Window>, Vec<&str>>::new();
    for (name, windows) in by_name(faults) {
        groups
            .entry(union(windows.into_iter(), end))
            .or_default()
            .push(name);
    }
    let x = |at: Micros| {
        let share = at.min(end).0 as f64 / end.0.max(1) as f64;
        (PLOT_LEFT + share * (PLOT_RIGHT - PLOT_LEFT)).round()
    };
    let mut occupied_until = Vec::<f64>::new();
    let (mut labels, mut omitted) = (Vec::new(), 0);
    for (windows, names) in groups {
        let bars: Vec<_> = (windows.iter())
            .map(|it| [x(it.from), (x(it.until) - x(it.from)).max(3.0)])
            .collect();
        let text = label(&names);
        let width = (text.chars().count() as f64 * CHAR_WIDTH).round();
        let left = bars[0][0].min(PLOT_RIGHT - width);
        let right = bars
            .iter()
            .map(|it| it[0] + it[1])
            .fold(left + width, f64::max);
        let free = occupied_until.iter().position(|it| it + CHAR_WIDTH <= left);
        let lane = free.unwrap_or(occupied_until.len());
        if lane == LANES_MAX {
            omitted += names.len();
            continue;
        }
        occupied_until.resize(occupied_until.len().max(lane + 1), 0.0);
        occupied_until[lane] = right;
        // A label that would cross the right edge ends there instead.
        let (anchor, at) = if left < bars[0][0] {
            ("end", PLOT_RIGHT)
        } else {
            ("start", left)
        };
        labels.push(
            json!({"text": text, "x": at, "anchor": anchor, "y": lane * LANE_HEIGHT, "bars": bars}),
        );
    }
    json!({"labels": labels, "omitted": omitted, "height": occupied_until.len() * LANE_HEIGHT})
}

pub(crate) fn table(faults: &[FaultBand], descriptions: &BTreeMap<String, String>) -> Table {
    let rows = by_name(faults).into_iter().map(|(name, windows)| {
        let periods = windows.iter().take(PERIODS_MAX).map(|it| {
            let [from, until] = [it.from, it.until].map(Micros::format_elapsed);
            if it.from == it.until {
                format!("at {from}")
            } else {
                format!("{from} to {until}")
            }
        });
        let mut periods = periods.collect::<Vec<_>>().join(", ");
        if windows.len() > PERIODS_MAX {
            periods += &format!(" and {} more", windows.len() - PERIODS_MAX);
        }
        [
            name.to_owned(),
            periods,
            descriptions.get(name).cloned().unwrap_or_default(),
        ]
    });
    Table::new("Faults", ["Fault", "Active", "Effect"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lay_out(faults: &[(&str, u64, u64)]) -> Value {
        let bands = faults.iter().map(|(name, from, until)| FaultBand {
            name: (*name).to_owned(),
            window: Window {
                from: Micros::from_seconds(*from),
                until: Micros::from_seconds(*until),
            },
        });
        lanes(&bands.collect::<Vec<_>>(), Micros::from_seconds(100))
    }

    #[test]
    fn overlapping_faults_get_separate_lanes() {
        let lanes = lay_out(&[
            ("a", 9, 30),
            ("b", 10, 30),
            ("c", 10, 30),
            ("d", 50, 55),
            ("d", 60, 65),
            ("at-the-end", 99, 100),
        ]);
        let labels = lanes["labels"].as_array().unwrap();
        let found: Vec<_> = (labels.iter())
            .map(|it| {
                json!([
                    it["text"],
                    it["y"],
                    it["anchor"],
                    it["bars"].as_array().unwrap().len()
                ])
            })
            .collect();
        let expected = json!([
            ["a", 0, "start", 1],
            ["b, c", 19, "start", 1],
            ["d", 0, "start", 2],
            ["at-the-end", 0, "end", 1]
        ]);
        assert_eq!(json!(found), expected);
    }

    #[test]
    fn surplus_labels_are_counted() {
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        let faults: Vec<_> = names
            .into_iter()
            .zip(0..)
            .map(|(name, from)| (name, from, 90))
            .collect();
        assert_eq!(lay_out(&faults)["omitted"], 2);
        let long = "x".repeat(30);
        assert_eq!(label(&[long.as_str(); 3]), format!("{long} and 2 more"));
    }
}
