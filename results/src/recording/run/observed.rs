//! The series that `--observe` read from a target's Prometheus metrics. The series are only shown.
//! A verdict depends on `metric_reads`, which covers every read.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::metric_reads::MetricReads;
use crate::base::micros::Micros;
use crate::base::text::{grouped, pluralize};

/// The standard metric of a process's CPU time.
pub const PROCESS_CPU: &str = "process_cpu_seconds_total";
/// The standard metric of a process's memory.
pub const PROCESS_MEMORY: &str = "process_resident_memory_bytes";
/// The standard metric of a process's open files.
pub const PROCESS_FILES: &str = "process_open_fds";

/// The number of URLs in a result.
pub const OBSERVED_URLS_MAX: usize = 8;
/// The number of series of one URL.
pub const SERIES_PER_URL_MAX: usize = 64;
/// The number of series with one name, which share a chart.
pub const SERIES_PER_METRIC_MAX: usize = 8;
/// The number of values in a series. A longer run doubles the time that each covers.
pub const OBSERVED_STEPS_MAX: u64 = 512;
/// After a longer read, the time of its values can be too uncertain for a rate over one interval.
pub const SLOW_READ: Micros = Micros::from_ms(500);

/// The metrics that `--observe` read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ObservedMetrics {
    /// One entry for each URL and shard; at most 8.
    pub targets: Vec<ObservedTarget>,
    /// The number of entries that a merge left out.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub omitted_targets: u64,
}

/// The series of one URL.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ObservedTarget {
    /// The URL, without its credentials and its query.
    pub url: String,
    /// The shard that read it, in a run on several machines.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub shard: Option<u64>,
    /// The time between two reads.
    pub interval_us: Micros,
    /// The time that each value covers: the interval times a power of two.
    pub step_us: Micros,
    /// The number of finished reads, including the failed ones.
    pub reads: u64,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub failed_reads: Option<Repeated>,
    /// Why the first failed read failed.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub first_error: Option<String>,
    /// The successful reads that took longer than 500 ms.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub slow_reads: Option<Repeated>,
    /// The reads that were not started, because the previous one was slow or large.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub skipped_reads: Option<Repeated>,
    /// The reads at which a counter had fallen or vanished, or the process had another start time.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub resets: Option<Repeated>,
    /// Set if several processes seem to respond at the URL. `series` then has no rates.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub several_processes: Option<SeveralProcesses>,
    /// The counters of which a series has no rate, because it both fell and jumped.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub erratic_counters: BTreeSet<String>,
    /// The default and the named series for which no read had a value.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub missing: Vec<String>,
    /// The page's metrics whose names are nearest to the missing ones.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub nearest: Vec<String>,
    /// By metric, the number of series that the limits left out. It can be too low if series come
    /// and go.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub omitted_series: BTreeMap<String, u64>,
    /// At most 64, and at most 8 with one name, unless expectations need more.
    pub series: Vec<ObservedSeries>,
    /// One entry for each `metric` expectation.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub expected: Vec<MetricReads>,
}

/// The first sign that several processes respond at one URL, and the time of the read that showed
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SeveralProcesses {
    /// The process's start time returned to an earlier value.
    StartTimeReturnedAt(Micros),
    /// The CPU time fell, although the start time stayed the same.
    CpuTimeFellAt(Micros),
    /// Counters fell for the second time, on a page without a start time.
    CountersFellAgainAt(Micros),
}

/// How often something happened, and when it first did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repeated {
    pub count: u64,
    pub first_at: Micros,
}

/// The values of a metric with one set of labels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ObservedSeries {
    pub name: String,
    /// Redacted, and cut if they are long.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub labels: BTreeMap<String, String>,
    /// Whether the metric is a counter, whose values are its increase per second.
    pub is_rate: bool,
    /// The mean in each step from the start of the run, or null for a gap; at most 512.
    pub values: Vec<Option<f32>>,
}

impl ObservedMetrics {
    /// Adds the targets of another shard. Equal URLs stay apart, because each machine can reach
    /// another process under one URL.
    pub fn add(&mut self, other: Self) {
        self.targets.extend(other.targets);
        self.targets.sort_by_key(|it| it.shard);
        self.omitted_targets = self.omitted_targets.saturating_add(other.omitted_targets);
        while self.targets.len() > OBSERVED_URLS_MAX {
            let is_repeat = |index: &usize| {
                let url = &self.targets[*index].url;
                self.targets[..*index].iter().any(|it| it.url == *url)
            };
            let last = self.targets.len() - 1;
            let surplus = (0..=last).rfind(is_repeat).unwrap_or(last);
            self.targets.remove(surplus);
            self.omitted_targets = self.omitted_targets.saturating_add(1);
        }
    }
}

impl ObservedTarget {
    /// Explains each gap and each absent series.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks: Vec<String> = self.failure_remark().into_iter().collect();
        if let Some(slow) = self.slow_reads {
            remarks.push(format!(
                "{} took longer than {SLOW_READ}, {}; rates there have fewer points",
                pluralize(slow.count, "read"),
                slow.when()
            ));
        }
        if let Some(skipped) = self.skipped_reads {
            remarks.push(format!(
                "skipped {} after a slow or large one, {}",
                pluralize(skipped.count, "read"),
                skipped.when()
            ));
        }
        remarks.extend(self.rate_remarks());
        remarks.extend(self.missing_remark());
        remarks.extend(self.omitted_series.iter().map(|(name, count)| {
            format!(
                "left out {} series of {name}, because the limit is {SERIES_PER_METRIC_MAX} per metric and {SERIES_PER_URL_MAX} \
                 per URL; select some by their labels with --observe-series",
                grouped(*count)
            )
        }));
        remarks
    }

    fn rate_remarks(&self) -> Vec<String> {
        if let Some(sign) = self.several_processes {
            return vec![format!(
                "no rates, such as CPU: {}. Each value of a gauge is from whichever process responded. Export the sum of all workers, \
                 as the multiprocess mode of Python's client does",
                sign.describe()
            )];
        }

        let resets = self.resets.map(|resets| {
            format!(
                "a counter fell or vanished, or the process's start time changed, in {}, {}; the rate has a gap there",
                pluralize(resets.count, "read"),
                resets.when()
            )
        });
        let erratic = self.erratic_counters.iter().map(|name| {
            format!(
                "no rate for a series of {name}: it both fell and jumped, so its values may be from different processes"
            )
        });
        resets.into_iter().chain(erratic).collect()
    }

    fn missing_remark(&self) -> Option<String> {
        if self.missing.is_empty() {
            return None;
        }
        let mut remark = format!("no values for {}", self.missing.join(", "));
        if !self.nearest.is_empty() {
            let nearest = self.nearest.join(", ");
            remark += &format!("; the nearest that the page has for --observe-series: {nearest}");
        }
        Some(remark)
    }

    fn failure_remark(&self) -> Option<String> {
        if self.reads == 0 {
            return Some("no metrics: no read had finished when the run ended".to_owned());
        }
        let failed = self.failed_reads?;
        let error = self.first_error.as_deref().unwrap_or("unknown error");
        let reads = pluralize(self.reads, "read");
        let summary = if failed.count == self.reads {
            format!("no metrics: {} of {reads}", grouped(failed.count))
        } else {
            format!("{} of {reads}", grouped(failed.count))
        };
        Some(format!("{summary} failed, {}: {error}", failed.when()))
    }
}

impl SeveralProcesses {
    pub fn describe(self) -> String {
        const SHARED: &str = "so several processes respond at this URL";
        match self {
            Self::StartTimeReturnedAt(at) => format!(
                "the process's start time returned to an earlier value at {}, {SHARED}",
                at.format_whole_seconds()
            ),
            Self::CpuTimeFellAt(at) => format!(
                "the CPU time fell at {} without a new start time, {SHARED}",
                at.format_whole_seconds()
            ),
            Self::CountersFellAgainAt(at) => format!(
                "counters fell for the second time at {}, and the page has no start time that tells a restart from another worker",
                at.format_whole_seconds()
            ),
        }
    }
}

impl Repeated {
    /// Counts an occurrence at `at`.
    pub fn record(total: &mut Option<Self>, at: Micros) {
        let total = total.get_or_insert(Self {
            count: 0,
            first_at: at,
        });
        total.count += 1;
    }

    fn when(self) -> String {
        let second = self.first_at.format_whole_seconds();
        if self.count == 1 {
            format!("at {second}")
        } else {
            format!("the first at {second}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_shard(shard: u64, urls: &[&str]) -> ObservedMetrics {
        let target = |url: &&str| ObservedTarget {
            url: (*url).to_owned(),
            shard: Some(shard),
            ..ObservedTarget::default()
        };
        ObservedMetrics {
            targets: urls.iter().map(target).collect(),
            omitted_targets: 0,
        }
    }

    #[test]
    fn merge_is_bounded_and_leaves_out_repeated_urls_first() {
        let mut shards: Vec<_> = (0..20).map(|it| of_shard(it, &["a", "b"])).collect();
        shards.push(of_shard(20, &["c"]));
        let mut forwards = ObservedMetrics::default();
        let mut backwards = ObservedMetrics::default();
        shards.iter().for_each(|it| forwards.add(it.clone()));
        shards.into_iter().rev().for_each(|it| backwards.add(it));
        assert_eq!(forwards, backwards);
        let urls: String = forwards.targets.iter().map(|it| it.url.as_str()).collect();
        assert_eq!(urls, "abababac");
        assert_eq!(forwards.omitted_targets, 33);
    }
}
