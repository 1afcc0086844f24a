//! Samples a running fleet for the progress line and the dashboard, and applies the dashboard's
//! requests.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use crate::usage::contention::Contention;
use crate::usage::{self, ProcessUsage};
use futures_util::FutureExt as _;
use results::population::{AgentPage, Fleet, Protocol};
use results::snapshot::{Arrivals, GeneratorUsage, LastSync, LastSyncs, Snapshot};
use results::traffic::RequestMetrics;
use results::{Dashboard, Details, Micros};
use scenario::expect::each_agent::Stage;
use scenario::expect::{Evidence, Expectation};
use tokio::sync::Semaphore;

use super::Coordinator;
use crate::live::shard::lifecycle::Hold;
use crate::live::shard::progress::{Look, Scrape, ShardSample, ShardTotals, Show};
use crate::live::shard::{CollectDetails, CollectReactions, InterimTotals, ShowWithVersions};
use crate::live::user_requests::DashboardRequest;

/// How often expectations are evaluated during a run. Each time copies every histogram and every
/// agent's record.
const fn evaluation_interval_seconds(agents: u64) -> u64 {
    if agents < 20_000 { 5 } else { 20 }
}

/// The same, if only the progress lines show the result. At the real pace, every 5 s would copy
/// each agent six times for each sync.
const fn unwatched_interval_seconds(agents: u64) -> u64 {
    if agents < 2_000 { 5 } else { 20 }
}

/// The CPU time that the generator's processes had used at one time.
#[derive(Clone, Copy, Default)]
pub(super) struct CpuSample {
    at: Micros,
    cpu_us: u64,
}

impl Coordinator {
    /// The state of agent arrivals at `now`.
    fn arrivals(&self, now: Micros) -> Arrivals {
        match self.paused_since {
            Some(_) => Arrivals::Held,
            None if now < self.last_arrival_at => Arrivals::GoOn,
            None => Arrivals::Over,
        }
    }

    /// Publishes one second's snapshot.
    pub(super) async fn publish_snapshot(&mut self, second: u64) {
        let sampling = AssertUnwindSafe(self.sample(second));
        if sampling.catch_unwind().await.is_err() {
            self.stop_for_incomplete_sum("the fleet could not be sampled".to_owned());
        }
    }

    /// Publishes the sum of the shards' Prometheus metrics.
    async fn publish_metrics(&mut self) {
        let mut parts = self.send_to_all(Scrape).await;
        // Adding is costly, and most runs have one shard.
        let mut total = parts.pop().unwrap_or_default();
        for part in &parts {
            total.add(part);
        }
        self.metrics.send_replace(total);
    }

    async fn sample(&mut self, second: u64) {
        let at = self.now();
        let mut sample = ShardSample::default();
        for part in self.send_to_all(Look { at }).await {
            sample.add(&part);
        }
        self.collect_rows(at).await;
        if self.metrics.receiver_count() > 0 {
            self.publish_metrics().await;
        }

        let should_evaluate =
            second.is_multiple_of(evaluation_interval_seconds(self.scenario.agents()));
        let generator = self.sample_generator(should_evaluate).await;
        let lateness = sample.recent.lateness().map(|percentiles| percentiles.p99);
        self.generator.lateness = lateness.filter(|_| lateness > self.headroom.lateness.limit);
        // Lateness in the warm-up does not affect the verdict.
        self.sample_pressure(
            (self.is_searching || at > self.window.from) && self.generator.lateness.is_some(),
        );
        self.generator.pressure = self.pressure.recent();

        // Expectations are about the whole fleet, which neither one shard nor a capacity search
        // runs.
        let runs_whole_fleet = self.membership.is_none() && !self.is_searching;
        let is_needed = self.aborts_on_failure
            || self.dashboard.receiver_count() > 0
            || second.is_multiple_of(unwatched_interval_seconds(self.scenario.agents()));
        let evaluated = if should_evaluate && is_needed && runs_whole_fleet {
            self.evaluate_so_far(at).await
        } else {
            None
        };
        let (evaluated_at, (evaluations, last_sync)) = match evaluated {
            Some(evaluated) => (Some(at), evaluated),
            None => {
                let before = self.snapshot.borrow();
                let previous = (before.judgements.clone(), before.last_sync);
                (before.judged_at, previous)
            }
        };

        if self.aborts_on_failure {
            self.abort_if_fleet_failed(second, should_evaluate).await;
        }
        if should_evaluate {
            self.stop_if_manager_is_unusable().await;
        }

        let agents_shown = self.agent_rows(at).await;
        if self.lost_shards > 0 {
            return;
        }
        self.progress_period.send_modify(|period| {
            period.extend_to(at, &sample.recent);
            period.observe_generator(&self.generator);
        });
        self.dashboard.send_modify(|dashboard| {
            dashboard.generator = self.generator.clone();
            dashboard.waiting = sample.recent.waiting;
            dashboard.wrong_responses = sample.recent.wrong_responses;
            dashboard.error_statuses = sample.recent.error_statuses.clone();
        });
        self.snapshot.send_replace(Snapshot {
            at,
            duration: Micros::from(self.scenario.duration),
            agents: self.own_agents(),
            gauges: sample.gauges,
            account: sample.account,
            last_second: sample.recent.rates(),
            lateness: sample.recent.lateness(),
            judged_at: evaluated_at,
            last_sync,
            generator: Some(generator),
            judgements: evaluations,
            timeline: Arc::clone(&self.timeline),
            arrivals: self.arrivals(at),
            agents_shown,
            end: None,
        });
    }

    /// Applies a request from the dashboard, and shows its effect immediately.
    pub(super) async fn apply_dashboard_request(&mut self, request: DashboardRequest) {
        let at = self.now();
        // Arrivals cannot be paused once they are over.
        let paused = request.held && self.arrivals(at) != Arrivals::Over;
        if paused != self.paused_since.is_some() {
            let command = Hold {
                are_held: paused,
                at,
            };
            self.send_to_all(command).await;
            self.record_pause(at);
            self.paused_since = paused.then_some(at);
        }
        self.dashboard_request = request;
        let agents_shown = self.agent_rows(at).await;
        self.snapshot.send_modify(|snapshot| {
            snapshot.arrivals = self.arrivals(at);
            snapshot.agents_shown = agents_shown;
        });
    }

    /// Adds a note about paused arrivals.
    pub(super) fn record_pause(&mut self, until: Micros) {
        if let Some(since) = self.paused_since.take() {
            let pause = until.since(since);
            self.last_arrival_at = self.last_arrival_at + pause;
            self.notes.push(format!(
                "agent starts were paused manually at {since} for {pause}"
            ));
        }
    }

    /// The requested agent rows, filled from one shard after another.
    async fn agent_rows(&mut self, at: Micros) -> Option<AgentPage> {
        let mut query = self.dashboard_request.agents.clone()?;
        let mut page = AgentPage {
            filter: query.filter.clone(),
            ..AgentPage::default()
        };
        let mut versions = Vec::new();
        for shard in &self.shards {
            let show = Show {
                asked: query.clone(),
                at,
            };
            // After an error or a panic, the next sample reports the shard as lost.
            let response = AssertUnwindSafe(shard.agents.send(ShowWithVersions(show)));
            if let Ok(Ok((next, more))) = response.catch_unwind().await {
                versions.extend(more);
                query = query.remaining_after(&next);
                page.add(next);
            }
        }
        self.dashboard
            .send_modify(|it| it.versions = versions.into_iter().collect());
        Some(page)
    }

    async fn process_usage(&mut self, count_files: bool) -> Vec<ProcessUsage> {
        let workers = self
            .broadcast(async |shard| shard.processes(count_files).await)
            .await;
        let mut all: Vec<ProcessUsage> = workers.into_iter().flatten().collect();
        all.push(usage::process(count_files));
        all
    }

    /// Takes the first sample, so that the setup's CPU time does not count as that of the run's
    /// first second.
    pub(super) async fn start_cpu_samples(&mut self) {
        let cpu_us = self
            .process_usage(false)
            .await
            .iter()
            .map(|it| it.cpu_us)
            .sum();
        self.last_cpu_sample = CpuSample {
            at: self.now(),
            cpu_us,
        };
        self.sample_pressure(false);
    }

    fn sample_pressure(&mut self, was_late: bool) {
        let CpuSample { at, cpu_us } = self.last_cpu_sample;
        self.pressure
            .observe(at, cpu_us, Contention::read(), was_late);
    }

    /// The resource use of all processes, with the CPU time since the previous sample.
    async fn sample_generator(&mut self, count_files: bool) -> GeneratorUsage {
        let all = self.process_usage(count_files).await;
        if count_files {
            self.files = all
                .iter()
                .filter_map(|process| process.files)
                .max()
                .unwrap_or(0);
        }
        let cpu_us = all.iter().map(|process| process.cpu_us).sum();
        // The queries above may have been slow.
        let at = self.now();
        let previous = std::mem::replace(&mut self.last_cpu_sample, CpuSample { at, cpu_us });
        let cpu_used_us = cpu_us.saturating_sub(previous.cpu_us);
        let now = GeneratorUsage {
            processes: all.len() as u64,
            // After a late sample, the next interval is very short.
            cpu_share: (cpu_used_us as f64 / at.since(previous.at).0.max(1) as f64)
                .min(self.headroom.cores.limit),
            rss_bytes: all.iter().map(|process| process.rss_bytes).sum(),
            files: self.files,
            files_limit: usage::files_limit(),
        };
        self.headroom.cores.observe(now.cpu_share);
        self.headroom.files.observe(now.files);
        let allocated = now.rss_bytes.saturating_sub(usage::file_backed_bytes());
        self.headroom.memory_bytes.observe(allocated);
        now
    }

    /// The sum of all shards' metrics up to `at`, with service and connection times only if an
    /// expectation limits them. It must not be evaluated unless `lost_shards` is still zero.
    pub(super) async fn totals(&mut self, at: Micros) -> ShardTotals {
        let mut total = ShardTotals {
            recorded: RequestMetrics::default(),
            fleet: Fleet::default(),
            last_syncs: LastSyncs::default(),
        };
        // Summing keeps a core busy. If all shards did it at once, their agents would wait for a
        // core, and report that as latency.
        let turns = Semaphore::new((self.headroom.cores.limit as usize / 2).max(1));
        let command = InterimTotals::new(at, &self.scenario.expect);
        let parts = self
            .broadcast(async |shard| {
                let _turn = turns.acquire().await;
                Ok((shard.number, shard.agents.send(command).await?))
            })
            .await;
        for (number, part) in parts {
            match part {
                Some(part) => total.add(&part),
                None => self.stop_for_incomplete_sum(format!(
                    "shard {number} could not add up its metrics"
                )),
            }
        }
        total
    }

    /// The sum of all shards' details. It is empty unless they are `wanted`, or an expectation
    /// needs them.
    pub(super) async fn details(&mut self, wanted: bool) -> Details {
        let mut details = Details::default();
        if wanted || self.scenario.expect.iter().any(Expectation::needs_cohort) {
            for part in self.send_to_all(CollectDetails).await {
                details.add(part);
            }
        }
        let mut expectations = self.scenario.expect.iter();
        if expectations.any(|it| it.each_agent().is_some()) {
            let command = CollectReactions {
                at: self.now(),
                is_final: false,
            };
            for reactions in self.send_to_all(command).await.into_iter().flatten() {
                reactions.add_to(&mut details.reactions);
            }
        }
        details
    }

    /// The evidence in `totals`, for a fleet of `agents`.
    pub(super) fn evidence<'a>(
        &self,
        totals: &'a ShardTotals,
        at: Micros,
        agents: u64,
    ) -> Evidence<'a> {
        Evidence {
            window: self.window_so_far(at),
            agents,
            updatable: self
                .scenario
                .populations
                .iter()
                .filter(|population| population.protocol == Protocol::Pbx)
                .map(|population| population.count)
                .sum(),
            account: &totals.recorded.account,
            samples: &totals.recorded.samples,
            excerpts: &totals.recorded.excerpts,
            series: &totals.recorded.series,
            fleet: &totals.fleet,
        }
    }

    /// What `--observe` has read so far, if an expectation needs it.
    pub(super) fn observed_for_expectations(&self) -> Vec<results::run::ObservedTarget> {
        let targets = self.observed.borrow();
        let needed = targets.iter().filter(|target| !target.expected.is_empty());
        needed.cloned().collect()
    }

    /// Evaluates the expectations so far. With `--abort-on-failure`, stops the run once it can no
    /// longer pass. Returns `None` if a shard is missing.
    async fn evaluate_so_far(
        &mut self,
        at: Micros,
    ) -> Option<(Vec<results::Evaluation>, Option<LastSync>)> {
        let totals = self.totals(at).await;
        if self.lost_shards > 0 {
            return None;
        }

        let has_dashboard = self.dashboard.receiver_count() > 0;
        let mut details = self.details(has_dashboard).await;
        let evidence = self.evidence(&totals, at, self.scenario.agents());
        let scenario = Arc::clone(&self.scenario);
        let skips = scenario.skips(&self.unavailable);
        details.observed.targets = self.observed_for_expectations();
        let mut captions = Vec::new();
        let evaluate = |(index, expected): (usize, &Expectation)| {
            let is_skipped = skips.expectation(expected, true).is_some();
            let metric = scenario.evaluate_metric(index, &details.observed, at, Stage::Running);
            if let Some(metric) = metric.filter(|_| !is_skipped) {
                captions.push(metric.caption);
                return metric.evaluation;
            }
            let mut evaluation = scenario
                .evaluate_each_agent(index, &details, Stage::Running)
                .unwrap_or_else(|| {
                    expected.evaluate_so_far(&scenario.evidence_for(
                        index,
                        &evidence,
                        &details.cohorts,
                    ))
                });
            if is_skipped {
                skips.mark_skipped(expected, &mut evaluation);
            }
            evaluation
        };
        let evaluations: Vec<_> = scenario.expect.iter().enumerate().map(evaluate).collect();
        details.captions = captions;

        if has_dashboard {
            let evaluated = scenario.expect.iter().zip(&evaluations).enumerate();
            let captions = evaluated.map(|(index, (expected, evaluation))| {
                let evidence = scenario.evidence_for(index, &evidence, &details.cohorts);
                verdict::caption_so_far(expected, index, &evidence, evaluation)
            });
            let captions = captions.collect();
            scenario.word_reactions(&mut details, &evaluations);
            let latest = Dashboard::new(&totals.recorded.samples, &details);
            // The other fields are set every second.
            self.dashboard.send_modify(|dashboard| {
                dashboard.responses = latest.responses;
                dashboard.traffic = latest.traffic;
                dashboard.composition = latest.composition;
                dashboard.sentences = details.sentences();
                dashboard.captions = captions;
            });
        }

        if self.generator.overload.is_none() {
            self.generator.overload = self.certain_overload(&totals, at);
        }
        if self.aborts_on_failure {
            self.abort_if_failed(&totals, &details, at).await;
        }
        Some((evaluations, totals.last_syncs.summary()))
    }
}
