//! Samples a running fleet for the progress line and the dashboard, and applies the dashboard's requests.

use std::sync::Arc;

use record::agents::AgentPage;
use record::exposition::Exposition;
use record::result::Protocol;
use record::snapshot::{Arrivals, GeneratorUsage, LastSync, LastSyncs};
use record::{Fleet, Micros, RequestMetrics, Snapshot};
use scenario::{Evidence, Expectation};
use tokio::sync::watch;

use super::Coordinator;
use crate::live::options::Wanted;
use crate::live::shard::{Hold, Look, Scrape, Seen, Show, Violations, Weigh, Weighed};
use crate::plan::forecast::syncs_per_second;
use crate::usage::{self, Process};

/// How often expectations are evaluated during a run. Each time copies every histogram.
const JUDGED_EVERY_SECONDS: u64 = 5;

impl Coordinator {
    /// Whether agents still arrive.
    fn arrivals(&self, now: Micros) -> Arrivals {
        match self.held_since {
            Some(_) => Arrivals::Held,
            None if now < self.arrived_at => Arrivals::GoOn,
            None => Arrivals::Over,
        }
    }

    /// Publishes one second's snapshot.
    pub(super) async fn look(&mut self, second: u64, snapshot: &watch::Sender<Snapshot>) {
        let at = self.now();
        let mut seen = Seen::default();
        for part in self
            .each(async |pair| pair.agents.ask(Look { at }).await)
            .await
        {
            seen.add(&part);
        }
        if self.metrics.receiver_count() > 0 {
            let mut total = Exposition::default();
            for part in self.each(async |pair| pair.agents.ask(Scrape).await).await {
                total.add(&part);
            }
            self.metrics.send_replace(total);
        }
        let is_judged = second.is_multiple_of(JUDGED_EVERY_SECONDS);
        let generator = self.generator_now(is_judged).await;
        // Expectations are about the whole fleet, which neither one shard nor a capacity search runs.
        let is_whole = self.membership.is_none() && !self.is_searching;
        let (judged_at, (judgements, last_sync)) = match is_judged && is_whole {
            true => (Some(at), self.judged_so_far(at).await),
            false => {
                let before = snapshot.borrow();
                let judged = (before.judgements.clone(), before.last_sync);
                (before.judged_at, judged)
            }
        };
        let agents_shown = self.agents_shown(at).await;
        snapshot.send_replace(Snapshot {
            at,
            duration: Micros::from(self.scenario.duration),
            agents: self
                .membership
                .as_ref()
                .map_or(self.scenario.agents(), |it| it.agents),
            gauges: seen.gauges,
            account: seen.account,
            last_second: seen.recent.rates(),
            lateness: seen.recent.lateness(),
            judged_at,
            last_sync,
            generator: Some(generator),
            judgements,
            timeline: Arc::clone(&self.timeline),
            arrivals: self.arrivals(at),
            agents_shown,
            end: None,
        });
    }

    /// Applies a request from the dashboard, and shows its effect immediately.
    pub(super) async fn want(&mut self, wanted: Wanted, snapshot: &watch::Sender<Snapshot>) {
        let at = self.now();
        // Arrivals cannot be paused once they are over.
        let are_held = wanted.held && self.arrivals(at) != Arrivals::Over;
        if are_held != self.held_since.is_some() {
            let hold = Hold { are_held, at };
            self.each(async |pair| pair.agents.ask(hold).await).await;
            self.note_held(at);
            self.held_since = are_held.then_some(at);
        }
        self.wanted = wanted;
        let agents_shown = self.agents_shown(at).await;
        snapshot.send_modify(|snapshot| {
            snapshot.arrivals = self.arrivals(at);
            snapshot.agents_shown = agents_shown;
        });
    }

    /// Adds a note about paused arrivals.
    pub(super) fn note_held(&mut self, until: Micros) {
        if let Some(since) = self.held_since.take() {
            let held = until.since(since);
            self.arrived_at = self.arrived_at + held;
            self.notes.push(format!(
                "agent starts were paused manually at {since} for {held}"
            ));
        }
    }

    /// The requested agent rows, filled from one shard after another.
    async fn agents_shown(&mut self, at: Micros) -> Option<AgentPage> {
        let mut asked = self.wanted.agents.clone()?;
        let mut shown = AgentPage {
            filter: asked.filter.clone(),
            ..AgentPage::default()
        };
        for pair in &mut self.shards {
            let show = Show {
                asked: asked.clone(),
                at,
            };
            // The next sample reports a lost shard.
            if let Ok(next) = pair.agents.ask(show).await {
                asked = asked.remaining_after(&next);
                shown.add(next);
            }
        }
        Some(shown)
    }

    /// The resource use of all processes, with the CPU time since the previous sample.
    async fn generator_now(&mut self, count_files: bool) -> GeneratorUsage {
        let theirs = self
            .each(async |pair| pair.processes(count_files).await)
            .await;
        let mut all: Vec<Process> = theirs.into_iter().flatten().collect();
        all.push(usage::process(count_files));
        if count_files {
            self.files = all.iter().filter_map(|of| of.files).max().unwrap_or(0);
        }
        let cpu_us = all.iter().map(|of| of.cpu_us).sum();
        // The queries above may have been slow.
        let at = self.now();
        let (since, before) = std::mem::replace(&mut self.cpu, (at, cpu_us));
        let taken = cpu_us.saturating_sub(before);
        let now = GeneratorUsage {
            processes: all.len() as u64,
            // After a late sample, the next interval is very short.
            cpu_share: (taken as f64 / at.since(since).0.max(1) as f64).min(self.headroom.cores.of),
            rss_bytes: all.iter().map(|of| of.rss_bytes).sum(),
            files: self.files,
            files_limit: usage::files_limit(),
        };
        self.headroom.cores.see(now.cpu_share);
        self.headroom.files.see(now.files);
        self.headroom.memory_bytes.see(now.rss_bytes);
        now
    }

    /// The sum of all shards' metrics up to `at`.
    pub(super) async fn totals(&mut self, at: Micros) -> Weighed {
        let mut total = Weighed {
            recorded: RequestMetrics::default(),
            fleet: Fleet::default(),
            last_syncs: LastSyncs::default(),
        };
        let parts = self
            .each(async |pair| pair.agents.ask(Weigh { at }).await)
            .await;
        for part in parts.iter().flatten() {
            total.recorded.add(&part.recorded);
            total.fleet.add(&part.fleet);
            total.last_syncs.add(&part.last_syncs);
        }
        total
    }

    /// The evidence in `totals`, for a fleet of `agents`.
    pub(super) fn evidence<'a>(
        &self,
        totals: &'a Weighed,
        at: Micros,
        agents: u64,
    ) -> Evidence<'a> {
        Evidence {
            window: self.window_so_far(at),
            agents,
            updatable: (self.scenario.populations.iter())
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

    /// Evaluates the expectations so far, and stops the run if it has failed and is to abort.
    async fn judged_so_far(&mut self, at: Micros) -> (Vec<record::Evaluation>, Option<LastSync>) {
        let totals = self.totals(at).await;
        let evidence = self.evidence(&totals, at, self.scenario.agents());
        let scenario = Arc::clone(&self.scenario);
        let skips = scenario.skips(&self.unavailable);
        let judge = |expected: &Expectation| {
            let mut judgement = expected.evaluate_so_far(&evidence);
            if let Some(skip) = skips.expectation(expected, true) {
                skip.apply(&mut judgement);
            }
            judgement
        };
        let judgements = scenario.expect.iter().map(judge).collect();
        if self.aborts_on_failure {
            let has_documents = totals.fleet.responses.agents_with_document > 0;
            let rate = syncs_per_second(&scenario.populations);
            let has_failed = scenario.expect.iter().any(|it| {
                skips.expectation(it, has_documents).is_none()
                    && it.is_lost(&evidence, self.window.until, rate)
            });
            let violated = self
                .each(async |pair| pair.agents.ask(Violations).await)
                .await;
            let is_broken = !violated.concat().is_empty()
                || !totals.fleet.responses.violations.is_empty()
                || totals.fleet.duplicate_identities > 0;
            self.stopped = (has_failed || is_broken)
                .then(|| format!("--abort-on-failure ended the run at {at}"));
        }
        (judgements, totals.last_syncs.summary())
    }
}
