//! The marked ranges of a chart, such as faults and findings: shaded bands, and labels that do not
//! overlap.

use std::collections::BTreeMap;

use results::Window;
use serde::Serialize;
use serde_json::{Value, json};

/// Rows of labels above a chart. Further marks are only shaded.
const LANES_MAX: usize = 6;
/// A generous width of one character of a label, as a share of a chart that is half as wide as the
/// page.
const CHAR_WIDTH: f64 = 1.0 / 64.0;
/// The same, as a share of a chart that is as wide as the page.
const WIDE_CHAR_WIDTH: f64 = CHAR_WIDTH / 2.3;
const LABEL_CHARS_MAX: usize = 56;
/// Beyond this many ranges, gaps that are too narrow to see without zooming are closed.
const RANGES_MAX: usize = 500;

/// The start and the end on the horizontal axis.
type Range = [f64; 2];

/// Determines the colour. Earlier kinds get their labels first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Finding,
    WarmUp,
    Fault,
    /// A timeline step that is no fault.
    Step,
    /// The measurement of one fleet size. It has no label.
    Measurement,
    /// Fleet sizes that did not pass, or the measurement of one. It has no label.
    Failure,
}

#[derive(Clone, Serialize)]
pub(crate) struct Mark {
    kind: Kind,
    name: String,
    /// Sorted, and not overlapping.
    ranges: Vec<Range>,
}

impl Mark {
    pub(crate) fn new(kind: Kind, name: String, range: Range) -> Self {
        let ranges = vec![range];
        Self { kind, name, ranges }
    }

    /// Marks periods in a run of `end` seconds.
    pub(crate) fn during(kind: Kind, name: String, periods: &[Window], end: f64) -> Self {
        let seconds =
            |it: &Window| [it.from, it.until.max(it.from)].map(|at| at.as_seconds().min(end));
        let ranges = union(periods.iter().map(seconds).collect(), end);
        Self { kind, name, ranges }
    }
}

fn union(mut ranges: Vec<Range>, end: f64) -> Vec<Range> {
    ranges.sort_by(|[one, _], [other, _]| one.total_cmp(other));
    for gap in [0.0, end / RANGES_MAX as f64] {
        ranges.dedup_by(|[next_from, next_until], [_, until]| {
            let touches = *next_from <= *until + gap;
            if touches {
                *until = until.max(*next_until);
            }
            touches
        });
        if ranges.len() <= RANGES_MAX {
            break;
        }
    }
    ranges
}

/// An SVG path with a rectangle of height 1 for each range.
fn path(ranges: &[Range]) -> String {
    let rectangle = |[from, until]: &Range| format!("M{from} 0H{until}V1H{from}Z");
    ranges.iter().map(rectangle).collect()
}

pub(crate) fn percent(share: f64) -> f64 {
    (share * 1e5).round() / 1e3
}

/// One shaded path for each kind, on an axis from zero to `end`.
pub(crate) fn bands(marks: &[Mark], end: f64) -> Vec<Value> {
    let mut by_kind = BTreeMap::<Kind, Vec<Range>>::new();
    for mark in marks.iter().filter(|it| !it.ranges.is_empty()) {
        by_kind.entry(mark.kind).or_default().extend(&mark.ranges);
    }
    let band = |(kind, ranges)| json!({"kind": kind, "path": path(&union(ranges, end))});
    by_kind.into_iter().map(band).collect()
}

/// A bar with its text. Positions are shares of the axis.
struct Label<'a> {
    mark: &'a Mark,
    text: String,
    /// The extent of the bar and the text together.
    left: f64,
    right: f64,
    /// A text that would cross the right edge ends there instead.
    is_right_aligned: bool,
}

impl<'a> Label<'a> {
    fn new(mark: &'a Mark, names: &[&str], end: f64, char_width: f64) -> Self {
        let text = label_text(names);
        let width = (text.chars().count() as f64 * char_width).min(1.0);
        let [from, _] = mark.ranges[0];
        let [_, until] = mark.ranges[mark.ranges.len() - 1];
        let start = from / end;
        let left = start.min(1.0 - width);
        let right = (until / end).max(left + width);
        Self {
            mark,
            text,
            left,
            right,
            is_right_aligned: left < start,
        }
    }

    fn is_apart_from(&self, other: &Self) -> bool {
        self.right + CHAR_WIDTH <= other.left || other.right + CHAR_WIDTH <= self.left
    }
}

/// As many names as fit into one label, and at least one. The page wraps a label that is too long.
fn label_text(names: &[&str]) -> String {
    let with = |shown: usize| match names.len() - shown {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..shown].join(", ")),
    };
    (1..=names.len().min(LABEL_CHARS_MAX))
        .rev()
        .map(with)
        .find(|it| it.chars().count() <= LABEL_CHARS_MAX)
        .unwrap_or_else(|| with(1))
}

/// Lays out a labelled bar for each mark, in rows. Marks of one kind with the same ranges share a
/// bar.
pub(crate) fn lanes(marks: &[Mark], end: f64) -> Value {
    lay_out_lanes(marks, end, CHAR_WIDTH, LANES_MAX)
}

/// Like [`lanes`], for a chart that is as wide as the page.
pub(crate) fn wide_lanes(marks: &[Mark], end: f64, lanes_max: usize) -> Value {
    lay_out_lanes(marks, end, WIDE_CHAR_WIDTH, lanes_max)
}

fn lay_out_lanes(marks: &[Mark], end: f64, char_width: f64, lanes_max: usize) -> Value {
    let has_label = |mark: &&Mark| {
        !mark.ranges.is_empty()
            && matches!(
                mark.kind,
                Kind::Finding | Kind::WarmUp | Kind::Fault | Kind::Step
            )
    };
    let mut sorted: Vec<&Mark> = marks.iter().filter(has_label).collect();
    sorted.sort_by_cached_key(|mark| {
        // The bits of non-negative numbers are in the order of their values.
        let bounds = mark.ranges.iter().flatten().map(|it| it.to_bits());
        // Findings keep their order, which is that of their importance.
        let bounds = bounds.filter(|_| mark.kind != Kind::Finding);
        (mark.kind, bounds.collect::<Vec<_>>())
    });
    let mut rows = Vec::<Vec<Label<'_>>>::new();
    let mut omitted = 0;
    for group in sorted.chunk_by(|one, other| one.kind == other.kind && one.ranges == other.ranges)
    {
        let names: Vec<&str> = group.iter().map(|it| it.name.as_str()).collect();
        let label = Label::new(group[0], &names, end, char_width);
        let is_free = |row: &Vec<Label<'_>>| row.iter().all(|it| it.is_apart_from(&label));
        match rows.iter().position(is_free) {
            Some(row) => rows[row].push(label),
            None if rows.len() < lanes_max => rows.push(vec![label]),
            None => omitted += names.len(),
        }
    }
    json!({"rows": rows.into_iter().map(lane).collect::<Value>(), "omitted": omitted})
}

/// Gives each text the space up to its neighbour, because it needs a larger share of a narrow
/// chart.
fn lane(mut labels: Vec<Label<'_>>) -> Vec<Value> {
    labels.sort_by(|one, other| one.left.total_cmp(&other.left));
    let start = |index: usize| match labels.get(index) {
        None => 1.0,
        Some(label) if !label.is_right_aligned => label.left,
        Some(_) => labels[..index]
            .last()
            .map_or(0.0, |previous| previous.right),
    };
    let values = labels.iter().enumerate().map(|(index, label)| {
        json!({
            "kind": label.mark.kind,
            "text": label.text,
            "from": percent(start(index)),
            "until": percent(start(index + 1)),
            "right_aligned": label.is_right_aligned,
            "path": path(&label.mark.ranges),
        })
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use results::Micros;

    use super::*;

    fn mark(kind: Kind, name: &str, periods: &[(u64, u64)], end: f64) -> Mark {
        let window = |(from, until): &(u64, u64)| Window {
            from: Micros::from_seconds(*from),
            until: Micros::from_seconds(*until),
        };
        let periods: Vec<_> = periods.iter().map(window).collect();
        Mark::during(kind, name.to_owned(), &periods, end)
    }

    fn fault(name: &str, periods: &[(u64, u64)]) -> Mark {
        mark(Kind::Fault, name, periods, 100.0)
    }

    #[test]
    fn overlapping_faults_get_separate_lanes() {
        let marks = [
            fault("a", &[(9, 30)]),
            fault("b", &[(10, 30)]),
            fault("c", &[(10, 30)]),
            fault("d", &[(60, 65), (50, 55)]),
            fault("at-the-end", &[(99, 200)]),
        ];
        let label = |text: &str, from: f64, until: f64, path: &str| {
            let is_right_aligned = text == "at-the-end";
            json!({"kind": "fault", "text": text, "from": from, "until": until, "right_aligned": is_right_aligned, "path": path})
        };
        let expected = json!([
            [
                label("a", 9.0, 50.0, "M9 0H30V1H9Z"),
                label("d", 50.0, 65.0, "M50 0H55V1H50ZM60 0H65V1H60Z"),
                label("at-the-end", 65.0, 100.0, "M99 0H100V1H99Z"),
            ],
            [label("b, c", 10.0, 100.0, "M10 0H30V1H10Z")],
        ]);
        assert_eq!(lanes(&marks, 100.0)["rows"], expected);
    }

    #[test]
    fn surplus_labels_are_counted_and_findings_come_first() {
        let mut marks: Vec<_> = (0..7).map(|from| fault("f", &[(from, 90)])).collect();
        marks.push(mark(Kind::Finding, "stalls", &[(50, 60)], 100.0));
        marks.push(mark(Kind::Finding, "without periods", &[], 100.0));
        let lanes = lanes(&marks, 100.0);
        assert_eq!(lanes["omitted"], 2);
        assert_eq!(lanes["rows"][0][0]["text"], "stalls");
        let long = "x".repeat(30);
        assert_eq!(
            label_text(&[long.as_str(); 3]),
            format!("{long} and 2 more")
        );
        let longer = "x".repeat(200);
        assert_eq!(label_text(&[&longer]), longer);
    }

    #[test]
    fn narrow_gaps_are_closed_only_if_there_are_too_many() {
        let ranges = |count: u64| {
            let periods: Vec<_> = (0..count).map(|it| (10 * it, 10 * it + 2)).collect();
            mark(Kind::Fault, "f", &periods, 86_400.0).ranges.len()
        };
        assert_eq!([ranges(500), ranges(501)], [500, 1]);
    }
}
