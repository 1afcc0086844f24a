//! Current values of [catalogued](crate::catalogue) metrics, and their encoding for Prometheus.

use std::fmt;

use prometheus_client::collector::Collector;
pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::catalogue::{Metric, Type};
use protocol::label::Label as _;

/// Upper bounds of the buckets, in seconds. The encoder writes `f64::MAX` as `+Inf`.
const BOUNDS: [f64; 16] = [
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
    f64::MAX,
];

/// Time series by metric.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Exposition(ByLabel<Metric, Vec<TimeSeries>>);

/// The current value for one combination of labels.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeSeries {
    labels: Vec<String>,
    /// The value of a counter or gauge, or a histogram's number of samples.
    pub count: u64,
    /// A histogram's sum.
    pub sum_seconds: f64,
    /// A histogram's upper bounds, with counts that are not cumulative.
    pub buckets: Vec<(f64, u64)>,
}

impl Exposition {
    /// Finds or creates a series. `labels` are in the order of [`Metric::dimensions`].
    pub fn series(&mut self, metric: Metric, labels: &[&str]) -> &mut TimeSeries {
        let family = &mut self.0[metric];
        let index = family
            .iter()
            .position(|series| series.labels == labels)
            .unwrap_or_else(|| {
                family.push(TimeSeries {
                    labels: labels.iter().map(|it| (*it).to_owned()).collect(),
                    ..TimeSeries::default()
                });
                family.len() - 1
            });
        &mut family[index]
    }

    /// Adds another worker's values. Histograms must have the same bounds.
    pub fn add(&mut self, other: &Self) {
        for (metric, family) in other.0.iter() {
            for theirs in family {
                let labels: Vec<&str> = theirs.labels.iter().map(String::as_str).collect();
                let ours = self.series(metric, &labels);
                ours.count += theirs.count;
                ours.sum_seconds += theirs.sum_seconds;
                ours.buckets.resize(theirs.buckets.len(), (0.0, 0));
                for ((our_bound, our_count), (bound, count)) in
                    ours.buckets.iter_mut().zip(&theirs.buckets)
                {
                    *our_bound = *bound;
                    *our_count += count;
                }
            }
        }
    }

    /// The Prometheus text format.
    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }
}

impl TimeSeries {
    /// Adds a sample to a histogram.
    pub fn observe(&mut self, duration: Micros) {
        if self.buckets.is_empty() {
            self.buckets = BOUNDS.map(|bound| (bound, 0)).into();
        }
        let seconds = duration.as_seconds();
        self.count += 1;
        self.sum_seconds += seconds;
        if let Some((_, count)) = self.buckets.iter_mut().find(|(bound, _)| seconds <= *bound) {
            *count += 1;
        }
    }

    fn encode(&self, kind: Type, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match kind {
            Type::Counter => encoder.encode_counter::<NoLabelSet, _, u64>(&self.count, None),
            Type::Gauge => encoder.encode_gauge(&self.count),
            Type::Histogram => encoder.encode_histogram::<NoLabelSet>(
                self.sum_seconds,
                self.count,
                &self.buckets,
                None,
            ),
        }
    }
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (metric, family) in self.0.iter().filter(|(_, family)| !family.is_empty()) {
            let kind = match metric.kind() {
                Type::Counter => MetricType::Counter,
                Type::Gauge => MetricType::Gauge,
                Type::Histogram => MetricType::Histogram,
            };
            // The encoder appends a counter's suffix itself.
            let mut encoder = encoder.encode_descriptor(
                metric.name().trim_end_matches("_total"),
                metric.help(),
                None,
                kind,
            )?;
            for series in family {
                let names = metric.dimensions().iter().map(|it| it.label());
                let labels: Vec<_> = names
                    .zip(series.labels.iter().map(String::as_str))
                    .collect();
                if labels.is_empty() {
                    series.encode(metric.kind(), &mut encoder)?;
                } else {
                    series.encode(metric.kind(), &mut encoder.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}
