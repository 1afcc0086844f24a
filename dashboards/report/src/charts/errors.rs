//! The chart of failed requests, by their HTTP status or else their outcome.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::traffic::{ErrorStatuses, RequestError, error_name};
use results::{ByLabel, Window};
use serde_json::Value;

use super::TimeCharts;
use crate::palette::COLORS;
use crate::plot::{Line, Unit};
use crate::tables::is_error;

impl TimeCharts<'_> {
    /// The most frequent errors, and the sum of the others.
    pub(super) fn errors(&self, title: String, points: &[Window]) -> Value {
        let mut errors: Vec<_> = self.error_counts(points).into_iter().collect();
        errors.sort_by_key(|(_, counts)| Reverse(counts.iter().sum::<u64>()));
        let rare = errors.split_off(errors.len().min(COLORS.len() - 1));

        let mut named: Vec<_> = errors
            .into_iter()
            .map(|(error, counts)| (error_name(error.outcome, error.status, None), counts))
            .collect();
        let sum = |point: usize| rare.iter().map(|(_, counts)| counts[point]).sum();
        named.push(("other".to_owned(), (0..points.len()).map(sum).collect()));

        let lines = named.iter().map(|(name, counts)| {
            let rates = points.iter().zip(counts);
            let values = rates.map(|(point, count)| point.rate(*count)).collect();
            Line { name, values }
        });
        let plot = self.time_plot(title, points, Unit::Number, lines.collect(), &self.marks);
        plot.colored_by_outcome().lay_out()
    }

    /// For each error, the requests that ended with it at each point.
    fn error_counts(&self, points: &[Window]) -> BTreeMap<RequestError, Vec<u64>> {
        let result = self.result;
        let statuses =
            ErrorStatuses::of_finished_run(&result.fleet.responses, &result.details.sent);
        let total = result.account.total();
        let outcomes = total.ended.counted().map(|(outcome, _)| outcome);
        let outcomes: Vec<_> = outcomes.filter(|outcome| is_error(*outcome)).collect();

        // The series has only outcomes, and their statuses are known from the start of the run on.
        let mut ended = ByLabel::<Outcome, u64>::default();
        let mut before = BTreeMap::new();
        let mut counts = BTreeMap::new();
        for (index, point) in points.iter().enumerate() {
            for bucket in self.buckets(*point) {
                for outcome in &outcomes {
                    let count =
                        |endpoint: &Endpoint| result.series.ended_in(bucket, *endpoint, *outcome);
                    ended[*outcome] += Endpoint::ALL.iter().map(count).sum::<u64>();
                }
            }
            let so_far = statuses.divide(&ended);
            for (error, count) in &so_far {
                let line = counts
                    .entry(*error)
                    .or_insert_with(|| vec![0; points.len()]);
                line[index] = count - before.get(error).unwrap_or(&0);
            }
            before = so_far;
        }
        counts
    }
}
