//! Queries for the progress line and the dashboard.

use crate::content::NO_SECRET_LEAK;
use crate::metrics::collector::{MetricsCollector, lock};
use crate::metrics::sum::CollectorTotals;
use crate::plan::population::clock_offset_ms;
use crate::usage::{self};
use crate::worker::Command;
use results::exposition::Exposition;
use results::population::{AgentName, AgentPage, AgentQuery, Fleet};
use results::snapshot::{LastSyncs, RecentMetrics};
use results::traffic::{Connections, ErrorStatuses, Gauge, RequestCounters, RequestMetrics};
use results::{ByLabel, Micros};
use scenario::expect::{Expectation, Expected, Time};
use serde::{Deserialize, Serialize};

use super::Shard;

/// Samples the shard's gauges and counters. The coordinator sends it once a second.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Look {
    /// The time since the start of the run.
    pub at: Micros,
}

impl Command<Shard> for Look {
    type Response = ShardSample;

    async fn run(self, shard: &mut Shard) -> ShardSample {
        let mut sample = ShardSample::default();
        for collector in &shard.collectors {
            let mut collector = lock(collector);
            sample.recent.add(&collector.recorder.recent());
            sample.recent.waiting.add(collector.waiting(self.at));
            sample
                .recent
                .wrong_responses
                .add(collector.wrong_responses());
            let statuses = ErrorStatuses::of_responses(&collector.fleet.responses);
            sample.recent.error_statuses.add(&statuses);
            sample.account.add(&collector.recorder.metrics().account);
            collector.read_gauges(self.at);
            for (gauge, count) in collector.gauges.iter() {
                sample.gauges[gauge] += count;
            }
        }
        sample
    }
}

/// Returns a page of agent rows, and selects the agent whose events are logged.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Show {
    /// The filter, the page and the agent to follow.
    pub asked: AgentQuery,
    /// The time since the start of the run.
    pub at: Micros,
}

impl Command<Shard> for Show {
    type Response = AgentPage;

    async fn run(self, shard: &mut Shard) -> AgentPage {
        let (page, _) = ShowWithVersions(self).run(shard).await;
        page
    }
}

/// Like [`Show`], with the versions of the listed agents.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShowWithVersions(pub(crate) Show);

impl Command<Shard> for ShowWithVersions {
    type Response = (AgentPage, Vec<(AgentName, String)>);

    async fn run(self, shard: &mut Shard) -> Self::Response {
        let Show { asked: query, at } = self.0;
        let mut versions = Vec::new();
        let mut page = AgentPage {
            filter: query.filter.clone(),
            ..AgentPage::default()
        };
        let mut followed = None;
        let populations = shard.scenario.populations.iter().zip(&shard.rosters);
        for ((population, roster), slots) in populations.zip(&shard.slots) {
            for (index, slot) in (roster.first..).zip(slots) {
                let collector = lock(&shard.collectors[slot.collector]);
                let name = collector.name(slot.index);
                if query.followed.as_ref() == Some(&name) {
                    followed = Some((*slot, name.clone()));
                }
                let (state, idle) = collector.state(slot.index);
                if !query.matches(&name, state, idle) {
                    continue;
                }
                page.matching += 1;
                if page.skipped < query.skip {
                    page.skipped += 1;
                } else if (page.rows.len() as u64) < query.rows {
                    let offset_ms = clock_offset_ms(shard.scenario.seed, population, index);
                    let row = collector.row(slot.index, offset_ms, at);
                    page.rows.push(row);
                    versions.extend(collector.version(slot.index).map(|it| (name, it)));
                }
            }
        }
        for (number, collector) in shard.collectors.iter().enumerate() {
            let followed_here = followed
                .as_ref()
                .filter(|(slot, _)| slot.collector == number);
            let mut collector = lock(collector);
            collector.follow(followed_here.map(|(slot, name)| (slot.index, name.clone())));
            page.followed = page.followed.or_else(|| collector.followed().cloned());
        }
        (page, versions)
    }
}

/// Returns the shard's totals so far, for evaluating expectations during the run.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Weigh {
    /// The time since the start of the run.
    pub at: Micros,
}

impl Command<Shard> for Weigh {
    type Response = Option<ShardTotals>;

    /// Copies one collector at a time and sums the copies on a blocking thread, so that agents do
    /// not wait for the result.
    async fn run(self, shard: &mut Shard) -> Option<ShardTotals> {
        shard.files_peak = shard.files_peak.max(usage::open_files());
        let at = self.at;
        let collectors = shard.collectors.clone();
        let mut buffer = std::mem::take(&mut shard.copy_buffer);
        let task = tokio::task::spawn_blocking(move || {
            let mut last_syncs = LastSyncs::default();
            let mut operations = Fleet::default();
            let mut sum = CollectorTotals::default();
            for collector in &collectors {
                let copy = lock(collector).copy_in(buffer);
                copy.count_operations(at, &mut operations);
                for (ago, interval) in copy.last_syncs(at) {
                    last_syncs.record(ago, interval);
                }
                buffer = sum.add(copy, at);
            }
            let mut fleet = sum.fleet;
            fleet.add(&operations);
            let totals = ShardTotals {
                recorded: sum.recorded,
                fleet,
                last_syncs,
            };
            (totals, buffer)
        });
        let (totals, buffer) = task.await.ok()?;
        shard.copy_buffer = buffer;
        Some(totals)
    }
}

/// Like [`Weigh`], without the histograms that the scenario's expectations do not read. Compressing
/// them is most of the cost.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct InterimTotals {
    at: Micros,
    needs_service: bool,
    needs_connect: bool,
}

impl InterimTotals {
    pub(crate) fn new(at: Micros, expectations: &[Expectation]) -> Self {
        let is_read = |time| {
            let mut expected = expectations.iter().map(|it| &it.expected);
            expected.any(|it| matches!(it, Expected::Latency { of, .. } if *of == time))
        };
        Self {
            at,
            needs_service: is_read(Time::Service),
            needs_connect: is_read(Time::Connect),
        }
    }

    fn discard_unread(self, metrics: &mut RequestMetrics) {
        let windows = metrics.excerpts.iter_mut().map(|it| &mut it.samples);
        for samples in windows.chain([&mut metrics.samples]) {
            if !self.needs_service {
                samples.discard_service_times();
            }
            if !self.needs_connect {
                samples.connections = Connections::default();
            }
        }
    }
}

impl Command<Shard> for InterimTotals {
    type Response = Option<ShardTotals>;

    async fn run(self, shard: &mut Shard) -> Option<ShardTotals> {
        let mut totals = Weigh { at: self.at }.run(shard).await?;
        self.discard_unread(&mut totals.recorded);
        Some(totals)
    }
}

/// One second's sample of a shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ShardSample {
    /// The number of agents in each state.
    pub gauges: ByLabel<Gauge, u64>,
    /// The request counters since the start of the run.
    pub account: RequestCounters,
    /// The requests since the previous sample.
    pub recent: RecentMetrics,
}

impl ShardSample {
    /// Adds another shard's sample.
    pub(crate) fn add(&mut self, other: &ShardSample) {
        self.account.add(&other.account);
        self.recent.add(&other.recent);
        for (gauge, count) in other.gauges.iter() {
            self.gauges[gauge] += count;
        }
    }
}

/// A shard's cumulative metrics.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ShardTotals {
    /// Request counters and histograms.
    pub recorded: RequestMetrics,
    /// Fleet statistics.
    pub fleet: Fleet,
    /// The time since each agent's last sync.
    pub last_syncs: LastSyncs,
}

impl ShardTotals {
    pub(crate) fn add(&mut self, other: &ShardTotals) {
        self.recorded.add(&other.recorded);
        self.fleet.add(&other.fleet);
        self.last_syncs.add(&other.last_syncs);
    }
}

/// The current metrics for Prometheus.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Scrape;

impl Command<Shard> for Scrape {
    type Response = Exposition;

    async fn run(self, shard: &mut Shard) -> Exposition {
        MetricsCollector::export(&shard.collectors)
    }
}

/// The numbers of the invariants that have been violated so far.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Violations;

impl Command<Shard> for Violations {
    type Response = Vec<u8>;

    async fn run(self, shard: &mut Shard) -> Vec<u8> {
        let reports = shard.collectors.iter().flat_map(|collector| {
            let collector = lock(collector);
            let mut reports = collector.referees.reports(&[].into());
            // Whether the embedded portal's faults explain wrong content is known only at the end.
            if shard.external.is_some() {
                let findings = collector.content.findings();
                reports.retain(|it| !findings.has_clear_secret || it.number != NO_SECRET_LEAK);
                reports.extend(findings.reports());
            }
            reports
        });
        reports
            .filter(|it| it.breaches > 0)
            .map(|it| it.number)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;
    use protocol::outcome::Outcome;
    use results::traffic::{ConnectTimes, Sample};
    use scenario::Scenario;

    use super::*;

    #[test]
    fn interim_totals_keep_the_histograms_that_an_expectation_reads() {
        let sample = Sample {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            intended: Micros(0),
            started: Micros(1),
            first_byte_out: Some(Micros(3)),
            ended: Micros(9),
            connect: Some(ConnectTimes {
                total: Micros(2),
                dns: None,
                tcp: None,
                tls: None,
            }),
        };
        for (time, kept) in [
            ("response", (0, 0)),
            ("service", (1, 0)),
            ("connect", (0, 1)),
        ] {
            let steady = scenario::shipped::find("steady").unwrap().text;
            let text = format!(
                "{steady}\n[[expect]]\nlatency = {{ of = '{time}', percentile = 99, at_most = '1s' }}\n"
            );
            let scenario = Scenario::parse("test", &text).unwrap();
            let mut metrics = RequestMetrics::default();
            metrics.samples.record(&sample);
            InterimTotals::new(sample.ended, &scenario.expect).discard_unread(&mut metrics);
            let samples = &metrics.samples;
            let cell = samples.cell(Endpoint::Sync, Outcome::Ok).unwrap();
            assert_eq!((cell.service.count(), samples.connections.total()), kept);
            assert_eq!((cell.response.count(), samples.lateness.count()), (1, 1));
        }
    }
}
