//! Renders `docs/benchmarks.md`, with one section per measurement, without I/O.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::Run;
use super::measurements::{BACKGROUND_LOAD, MEASUREMENTS, Measurement, Metric};
use crate::report::{Provenance, group_digits};

const HEADER: &str = "# Benchmarks

`cargo xtask bench` generates this page; its `--help` also lists the measurements that have no current figures. `loadgen` is built as by
`cargo install`, and the agents as by `cargo xtask dist`. Times are CPU time unless marked as wall time.
";

fn heading(measurement: &Measurement) -> String {
    format!("\n## {}\n", measurement.title)
}

/// The values of one metric over several runs.
struct Spread {
    lowest: f64,
    median: f64,
    highest: f64,
}

/// Returns `None` if no run reported the metric.
fn spread(runs: &[Run], name: &str) -> Option<Spread> {
    let mut values: Vec<f64> = runs
        .iter()
        .filter_map(|run| run.get(name).copied())
        .collect();
    values.sort_by(f64::total_cmp);
    Some(Spread {
        lowest: *values.first()?,
        median: values[values.len() / 2],
        highest: *values.last()?,
    })
}

fn is_missed(metric: &Metric, runs: &[Run]) -> bool {
    metric
        .limit
        .zip(spread(runs, metric.name))
        .is_some_and(|(limit, values)| values.median > limit)
}

/// The labels of the figures that exceed their limits.
pub(super) fn missed_limits(measurement: &Measurement, runs: &[Run]) -> Vec<&'static str> {
    let missed = measurement
        .metrics
        .iter()
        .filter(|metric| is_missed(metric, runs));
    missed.map(|metric| metric.label).collect()
}

pub(super) fn section(measurement: &Measurement, provenance: &Provenance, runs: &[Run]) -> String {
    let mut text = heading(measurement);
    let _ = match runs.len() {
        1 => writeln!(text, "\n| Figure | One run | Limit |\n|---|---|---|"),
        count => writeln!(
            text,
            "\n| Figure | Median of {count} runs | Range | Limit |\n|---|---|---|---|"
        ),
    };

    for metric in measurement.metrics {
        let Some(values) = spread(runs, metric.name) else {
            continue;
        };
        let lowest = format_value(values.lowest, metric.unit);
        let mut median = format_value(values.median, metric.unit);
        let highest = format_value(values.highest, metric.unit);
        // Rounding must not hide a narrow miss.
        let limit = metric.limit.map(|limit| format_value(limit, metric.unit));
        if is_missed(metric, runs) && limit.as_ref() == Some(&median) {
            median = format!("just over {median}");
        }

        let range = match runs.len() {
            1 => String::new(),
            _ => format!(" {lowest} to {highest} |"),
        };
        let limit = limit.map_or("–".to_owned(), |limit| {
            let status = if is_missed(metric, runs) {
                "**missed**"
            } else {
                "met"
            };
            format!("{limit}: {status}")
        });
        let _ = writeln!(text, "| {} | {median} |{range} {limit} |", metric.label);
    }

    let _ = write!(
        text,
        "\n{}\n\n`cargo xtask bench {}` at {provenance}.",
        measurement.method, measurement.name
    );
    if let Some(Spread { highest, .. }) = spread(runs, BACKGROUND_LOAD) {
        let _ = write!(
            text,
            " Other programs used up to {} of the CPUs.",
            format_value(highest, "%")
        );
    }
    text + "\n"
}

/// A table of the figures named `COLUMN/STAGE`, in thousands, with the largest stage first. It is
/// empty if there are none. It serves profiling, so it is printed but is not part of the page.
pub(super) fn stage_table(runs: &[Run]) -> String {
    let names = runs.iter().flat_map(Run::keys);
    let (columns, stages): (BTreeSet<_>, BTreeSet<_>) =
        names.filter_map(|it| it.split_once('/')).unzip();
    if columns.is_empty() {
        return String::new();
    }
    let columns: Vec<_> = columns.into_iter().collect();
    let mut stages: Vec<_> = stages.into_iter().collect();
    let row = |stage: &str| -> Vec<f64> {
        let cells = columns
            .iter()
            .map(|it| spread(runs, &format!("{it}/{stage}")));
        cells
            .map(|it| it.map_or(0.0, |values| (values.median / 1e3).round()))
            .collect()
    };
    stages.sort_by(|a, b| f64::total_cmp(&row(b).iter().sum(), &row(a).iter().sum()));
    let mut text = format!(
        "\n| Stage, in thousands | {} |\n|---|{}\n",
        columns.join(" | "),
        "---|".repeat(columns.len())
    );
    for stage in stages {
        let cells: Vec<_> = row(stage)
            .into_iter()
            .map(|it| format_value(it, ""))
            .collect();
        let _ = writeln!(text, "| {stage} | {} |", cells.join(" | "));
    }
    text
}

/// Replaces one measurement's section, and keeps those of the others.
pub(super) fn with_section(page: &str, updated: &Measurement, section: &str) -> String {
    let sections = MEASUREMENTS.iter().filter_map(|measurement| {
        if measurement.name == updated.name {
            return Some(section);
        }
        let rest = &page[page.find(&heading(measurement))?..];
        Some(rest[1..].find("\n## ").map_or(rest, |end| &rest[..=end]))
    });
    HEADER.to_owned() + &sections.collect::<String>()
}

/// Formats a value with about three significant digits and its unit.
fn format_value(value: f64, unit: &str) -> String {
    let digits = match value.abs() {
        size if size >= 100.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 1.0 => 2,
        _ => 3,
    };
    // An empty sum is -0, and adding 0 removes its sign.
    let number = format!("{:.digits$}", value + 0.0);
    let number = if number.contains('.') {
        number
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    } else {
        group_digits(&number)
    };
    match unit {
        "" => number,
        unit => format!("{number} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::measurements::metric;
    use super::*;

    const MEASUREMENT: Measurement = Measurement {
        metrics: &[metric("sync_us", "A sync", "µs").at_most(60.0)],
        ..MEASUREMENTS[0]
    };

    fn runs(values: &[f64]) -> Vec<Run> {
        values
            .iter()
            .map(|value| [("sync_us".to_owned(), *value)].into())
            .collect()
    }

    #[test]
    fn stages_are_a_table_with_the_largest_first() {
        let run = [("A/HTTP", 1_400.0), ("A/TLS", 2e6), ("B/TLS", 600.0)];
        assert_eq!(
            stage_table(&[run.map(|(name, count)| (name.to_owned(), count)).into()]),
            "\n| Stage, in thousands | A | B |\n|---|---|---|\n| TLS | 2,000 | 1 |\n| HTTP | 1 | 0 |\n"
        );
        assert_eq!(stage_table(&runs(&[1.0])), "");
    }

    #[test]
    fn values_are_rounded_by_magnitude() {
        let values = [-0.0, 0.125, 0.5, 4.399, 35.107, 1234.5678];
        assert_eq!(
            values.map(|it| format_value(it, "")),
            ["0", "0.125", "0.5", "4.4", "35.1", "1,235"]
        );
    }

    #[test]
    fn median_is_compared_with_limit_and_one_run_is_not_called_a_median() {
        for (values, row) in [
            (
                &[70.0, 51.26, 49.0][..],
                "| A sync | 51.3 µs | 49 µs to 70 µs | 60 µs: met |",
            ),
            (
                &[70.0, 61.0, 49.0],
                "| A sync | 61 µs | 49 µs to 70 µs | 60 µs: **missed** |",
            ),
            (&[60.0], "| A sync | 60 µs | 60 µs: met |"),
            (&[60.01], "| A sync | just over 60 µs | 60 µs: **missed** |"),
        ] {
            let runs = runs(values);
            let text = section(&MEASUREMENT, &Provenance::example("78842aa"), &runs);
            assert!(text.contains(row) && text.contains("`78842aa`"), "{text}");
            assert_eq!(text.contains("Median"), values.len() > 1);
            assert_eq!(
                missed_limits(&MEASUREMENT, &runs).is_empty(),
                row.contains("met")
            );
        }
    }

    #[test]
    fn page_keeps_latest_section_of_each_measurement_in_order() {
        let section_of = |index: usize, commit| {
            section(
                &MEASUREMENTS[index],
                &Provenance::example(commit),
                &runs(&[1.0]),
            )
        };
        let mut page = "# Benchmarks\n\n## Gone\n".to_owned();
        for (index, commit) in [(2, "a"), (0, "b"), (1, "c"), (0, "d")] {
            page = with_section(&page, &MEASUREMENTS[index], &section_of(index, commit));
        }
        assert_eq!(
            page,
            [
                HEADER,
                &section_of(0, "d"),
                &section_of(1, "c"),
                &section_of(2, "a")
            ]
            .concat()
        );
    }
}
