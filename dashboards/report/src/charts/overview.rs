//! The two charts of the first screen: the outcomes of all requests, and how long they waited.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::Window;
use results::diagnosis::{INCIDENTS_SHOWN, Problem};
use serde_json::{Value, json};

use super::{QUANTILES, TimeCharts, micros};
use crate::marks::{self, Kind, Mark};
use crate::palette::COLORS;
use crate::plot::{Line, Unit};

/// Rows of labels that leave room for both charts.
const LANES_MAX: usize = 5;
/// With more outcomes, the last line is the sum of the rare ones.
const OUTCOME_LINES_MAX: usize = COLORS.len() - 2;

impl TimeCharts<'_> {
    /// Empty for the results of 0.4.0 and earlier.
    pub(crate) fn overview(&self) -> Vec<Value> {
        let sent = &self.result.details.sent;
        if sent.is_empty() {
            return Vec::new();
        }
        let points = sent.steps(self.run);
        let marks = self.overview_marks();

        let mut outcomes = sent.counts_by_outcome(&points);
        outcomes.sort_by_key(|(name, counts)| {
            (
                name != Outcome::Ok.label(),
                Reverse(counts.iter().sum::<u64>()),
            )
        });
        if outcomes.len() > OUTCOME_LINES_MAX {
            let rare = outcomes.split_off(OUTCOME_LINES_MAX - 1);
            let sums =
                (0..points.len()).map(|point| rare.iter().map(|(_, counts)| counts[point]).sum());
            outcomes.push(("other".to_owned(), sums.collect()));
        }

        let rates: Vec<_> = outcomes
            .iter()
            .map(|(name, counts)| Line {
                name,
                values: points
                    .iter()
                    .zip(counts)
                    .map(|(point, count)| point.rate(*count))
                    .collect(),
            })
            .collect();
        let times = QUANTILES.map(|(name, quantile)| Line {
            name,
            values: points
                .iter()
                .map(|it| sent.quantile(*it, quantile).map(micros))
                .collect(),
        });

        let title = "Requests sent per second, by outcome".to_owned();
        let plot = self.time_plot(title, &points, Unit::Number, rates, &marks);
        let mut rates = plot.colored_by_outcome().lay_out();

        let title = "Time until their response, failure or timeout".to_owned();
        let plot = self.time_plot(title, &points, Unit::Micros, times.into(), &marks);
        let mut times = plot.lay_out();

        // One set of labels serves both.
        rates["lanes"] = marks::wide_lanes(&marks, self.run.until.as_seconds(), LANES_MAX);
        times["lanes"] = json!({"rows": []});
        vec![rates, times]
    }

    pub(super) fn overview_marks(&self) -> Vec<Mark> {
        let mut marks = self.marks.clone();
        // An incident at another endpoint would only repeat the label of its problem.
        for Problem { index, main, .. } in Problem::gather(&self.result.details.incidents)
            .into_iter()
            .take(INCIDENTS_SHOWN)
        {
            let name = format!("{}. {}", index + 1, main.label().replace('`', ""));
            marks.push(self.mark(Kind::Finding, name, &main.windows()));
        }

        let mut steps = BTreeMap::<&str, Vec<Window>>::new();
        for step in &self.result.timeline {
            // A fault's band already marks the steps that start and end it.
            if let Some(done) = step.outcome_at(self.run.until)
                && !self.fault_edges.contains(&done.at)
            {
                steps.entry(&step.what).or_default().push(Window {
                    from: done.at,
                    until: done.at,
                });
            }
        }
        marks.extend(
            steps
                .iter()
                .map(|(name, times)| self.mark(Kind::Step, name.replace('`', ""), times)),
        );
        marks
    }
}
