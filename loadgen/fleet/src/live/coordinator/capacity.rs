//! Runs a capacity search: resizes one fleet, lets it settle, and measures it, for each size that
//! the search chooses.
//!
//! In a distributed run, every shard runs the same search on its own agents. They meet wherever the
//! fleet must act together: each reports to shard 0, which decides the times of the next window, or
//! evaluates the sum of the last one.

use std::sync::Arc;
use std::time::Duration;

use results::capacity::{Measurement, Purpose};
use results::traffic::Gauge;
use results::{ByLabel, Decision, Details, Micros, RunResult, ShardId, Verdict, Window};
use scenario::fault::Injection;
use scenario::timeline::Action;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use verdict::capacity::{Settling, SizeEvaluations};

use super::Coordinator;
use crate::live::capacity::{Event, Plan, running_on};
use crate::live::distributed::{Membership, MessageError, ReportSum, Summable};
use crate::live::shard::capacity::{
    CloseWindow, OpenWindow, Resize, StartPaused, UnfinishedRequests,
};
use crate::live::shard::progress::ShardTotals;
use crate::live::user_requests::Interrupt;

/// The longest wait for requests in flight. They time out before that.
const DRAIN_SECONDS: u64 = protocol::limits::REQUEST_SECONDS_MAX + 5;
/// How far ahead shard 0 sets a time for all shards. It grows with each attempt.
const LEAD_SECONDS: u64 = 5;
/// How often a size is measured if a shard misses the window.
const ATTEMPTS: u64 = 3;

/// The metrics of one or more shards for a window.
#[derive(Serialize, Deserialize)]
struct WindowReport {
    totals: ShardTotals,
    /// Only the cohorts and the reads of `--observe`.
    details: Details,
    /// A shard that learned of the window's start or end too late, and so measured another one.
    late_shard: Option<u64>,
}

impl Summable for WindowReport {
    fn add(&mut self, other: Self) {
        self.totals.add(&other.totals);
        self.details.add(other.details);
        self.late_shard = self.late_shard.or(other.late_shard);
    }
}

/// A search in progress. Its methods return `None` once the run is interrupted or stopped, or loses
/// a shard.
struct Searcher<'a> {
    run: &'a mut Coordinator,
    plan: &'a Plan,
    /// The latest second that was sampled.
    second: u64,
    shard: ShardId,
    /// The number of meetings with the other shards so far.
    round: u64,
    /// The size of the whole fleet.
    running: u64,
    /// The largest size so far. Agents beyond it have yet to enroll.
    enrolled: u64,
}

impl Coordinator {
    pub(crate) async fn search(
        mut self,
        plan: &Plan,
        notify: fn(Event<'_>),
    ) -> (RunResult, Decision) {
        self.is_searching = true;
        let paused = StartPaused {
            with_outages: plan.outage.is_some(),
        };
        self.send_to_all(paused).await;
        let started_at = self.begin().await;

        let notify = {
            let exchange = self.membership.as_ref().map(|it| it.exchange.clone());
            move |event: Event<'_>| match &exchange {
                None => notify(event),
                Some(exchange) => exchange.log(event.to_string()),
            }
        };
        let mut searcher = Searcher {
            shard: self.membership.as_ref().map_or(ShardId::WHOLE, |it| it.id),
            round: 0,
            run: &mut self,
            plan,
            second: 0,
            running: 0,
            enrolled: 0,
        };

        let mut steps: Vec<Measurement> = Vec::new();
        let mut evaluations = Vec::new();
        while let Some((agents, purpose)) =
            verdict::capacity::next_size(&searcher.run.scenario, &plan.search, &steps)
        {
            notify(Event::Started(agents, purpose));
            let after_overload = steps.last().is_some_and(|it| !it.passed());
            let Some((step, evaluated)) = searcher.step(agents, purpose, after_overload).await
            else {
                // The result's window then covers no part of the unfinished step.
                let now = searcher.run.now();
                searcher
                    .open_window(Window {
                        from: now,
                        until: now,
                    })
                    .await;
                evaluations.clear();
                break;
            };
            notify(Event::Measured(&step));
            steps.push(step);
            evaluations.push(evaluated);
        }

        let mut capacity = plan.search.conclude(steps);
        capacity.outage = plan.outage.map(|it| it.lasts.into());
        let deciding = verdict::capacity::deciding_step(&capacity)
            .and_then(|it| evaluations.into_iter().nth(it));
        let SizeEvaluations {
            evaluations,
            captions,
        } = deciding.unwrap_or_default();

        self.end().await;
        let scenario = Arc::clone(&self.scenario);
        let mut result = self.result(started_at).await;
        result.details.captions = captions;
        if let Some(scope) = &scenario.search_scope {
            result
                .details
                .left_out_of_search
                .clone_from(&scope.left_out);
        }
        let decision = match result.shard {
            None => {
                verdict::capacity::evaluate_search(&scenario, &mut result, capacity, evaluations)
            }
            Some(_) => {
                result.capacity = Some(capacity);
                result.expectations = evaluations;
                verdict::Ending::Shard(&result).decide()
            }
        };
        (result, decision)
    }
}

impl Searcher<'_> {
    async fn step(
        &mut self,
        agents: u64,
        purpose: Purpose,
        after_overload: bool,
    ) -> Option<(Measurement, SizeEvaluations)> {
        // Otherwise the portal's backlog and the agents' backoffs would count against the next
        // size.
        if after_overload {
            self.pause_all().await?;
        }
        self.resize(agents).await?;
        for attempt in 1.. {
            let mut settling = Settling::new(self.running_here(), self.plan.interval_seconds);
            while !settling.is_over(&self.tick().await?) {}

            let lead = LEAD_SECONDS * attempt * attempt;
            let (until, is_on_time) = self.measure(purpose, lead).await?;
            let report = WindowReport {
                totals: self.run.totals(until).await,
                details: self.details().await,
                late_shard: (!is_on_time).then_some(self.shard.index),
            };
            if self.run.lost_shards > 0 {
                break;
            }
            let evaluate = |searcher: &Self, report: WindowReport| {
                let run = &*searcher.run;
                let evidence = run.evidence(&report.totals, until, agents);
                let step = verdict::capacity::measure(
                    &run.scenario,
                    &evidence,
                    &report.details,
                    purpose,
                    searcher.plan.outage,
                );
                (step, report.late_shard)
            };
            let ((mut step, evaluations), late_shard) = self.meet(report, evaluate).await?;
            if let Some(shard) = late_shard {
                let problem = format!("shard {shard} missed the measurement window");
                if let Some(membership) =
                    self.run.membership.as_ref().filter(|_| attempt < ATTEMPTS)
                {
                    membership
                        .exchange
                        .log(format!("  {problem}; measuring again"));
                    continue;
                }
                step.verdict = Verdict::Overloaded;
                step.reason = format!("{problem} {ATTEMPTS} times");
            }
            return Some((step, evaluations));
        }
        None
    }

    async fn details(&mut self) -> Details {
        let mut details = Details {
            cohorts: self.run.details(false).await.cohorts,
            ..Details::default()
        };
        details.observed.targets = self.run.observed_for_expectations();
        details
    }

    /// The running agents of this shard.
    fn running_here(&self) -> u64 {
        running_on(&self.run.scenario, self.shard, self.running)
            .iter()
            .sum()
    }

    /// Waits for the reports of all shards, and returns shard 0's decision about their sum.
    async fn meet<R: Summable, T: Serialize + DeserializeOwned>(
        &mut self,
        report: R,
        rule: impl FnOnce(&Self, R) -> T,
    ) -> Option<T> {
        let Some(exchange) = self.run.membership.as_ref().map(|it| it.exchange.clone()) else {
            return Some(rule(self, report));
        };
        self.round += 1;
        if self.shard.index > 0 {
            exchange.report(self.round, &report);
            loop {
                self.tick().await?;
                if let Some(ruling) = self.or_stop(exchange.ruling_for(self.round))? {
                    return Some(ruling);
                }
            }
        }
        let mut sum = ReportSum::default();
        while !self.or_stop(sum.receive(&exchange, self.round, self.shard.count))? {
            self.tick().await?;
        }
        let ruling = rule(self, sum.finish(report));
        exchange.rule(self.round, &ruling);
        Some(ruling)
    }

    /// Waits for all shards, and returns a common second that is `ahead` of the last one's arrival.
    async fn agree_on_second(&mut self, ahead: u64) -> Option<u64> {
        self.meet((), |searcher, ()| searcher.second + ahead).await
    }

    fn or_stop<T>(&mut self, result: Result<T, MessageError>) -> Option<T> {
        result
            .map_err(|error| self.run.stop_reason = Some(error.to_string()))
            .ok()
    }

    async fn pause_all(&mut self) -> Option<()> {
        self.resize(0).await?;
        for _ in 0..DRAIN_SECONDS {
            if self.tick().await?[Gauge::Waiting] == self.run.own_agents() {
                break;
            }
        }
        self.agree_on_second(0).await.map(drop)
    }

    /// Starts or pauses agents, and waits for the end of the ramp.
    async fn resize(&mut self, agents: u64) -> Option<()> {
        let ramp_seconds = self.plan.ramp_seconds(self.running, self.enrolled, agents);
        let ramp = Duration::from_secs(ramp_seconds);
        let at = self.run.now().into();
        let resize = Resize(Plan::sizes(
            &self.run.scenario,
            self.shard,
            self.running,
            agents,
            at,
            ramp,
        ));
        self.run.send_to_all(resize).await;
        self.running = agents;
        self.enrolled = self.enrolled.max(agents);
        self.wait_until(self.second + ramp_seconds).await
    }

    /// Lets the fleet settle and records one window, after an outage if the plan has one. Returns
    /// the window's end, and whether this shard kept the times that all shards agreed on `lead`
    /// seconds ahead.
    async fn measure(&mut self, purpose: Purpose, lead: u64) -> Option<(Micros, bool)> {
        let is_alone = self.shard.count == 1;
        let lead = if is_alone { 0 } else { lead };
        let mut start = self
            .agree_on_second(self.plan.settle_seconds.max(lead))
            .await?;
        self.wait_until(start).await?;
        let has_passed = |run: &Coordinator, second| run.now() > Micros::from_seconds(second);
        if is_alone {
            start = self.second;
        }
        let mut is_on_time = !has_passed(self.run, start + 1);

        let shortest = self.plan.window_seconds(purpose);
        let mut from = start + 1;
        let mut longest = shortest;
        if let Some(outage) = self.plan.outage {
            // A late outage would reach into the next attempt.
            if is_on_time || is_alone {
                let lasts = format!("{}ms", outage.lasts.as_millis());
                let rule = json!({"name": "outage", "fault": "refuse", "lasts": lasts});
                let rule =
                    Injection::from_json(&rule).expect("the plan has validated the duration");
                let outcome = self.run.perform(&Action::Inject(Box::new(rule))).await;
                is_on_time = !has_passed(self.run, start + 1);
                if is_alone {
                    start = Duration::from(outcome.at).as_secs();
                }
            }
            from = start + outage.lasts.as_secs() + 1;
            longest = longest.max(outage.within.as_secs() + 1);
        }
        self.open_window(Window {
            from: Micros::from_seconds(from),
            until: Micros::from_seconds(from + longest),
        })
        .await;
        is_on_time &= !has_passed(self.run, from);

        // Once all agents have recovered, a longer window would only dilute the herd. In the first
        // half of the shortest window, an agent may not have noticed the outage yet.
        let earliest = shortest - lead.min(shortest / 2);
        let running = self.running_here();
        loop {
            let is_healthy = self.tick().await?[Gauge::Healthy] >= running;
            let length = if is_healthy { earliest } else { longest };
            if self.second + 1 >= from + length {
                break;
            }
        }
        let end = if longest > shortest {
            (self.agree_on_second(lead).await? + 1).clamp(from + shortest, from + longest)
        } else {
            from + longest
        };
        let until = Micros::from_seconds(end);
        self.run.window.until = until;
        self.run.observed.set_window(self.run.window);
        self.run.send_to_all(CloseWindow(until)).await;
        is_on_time &= end == from + longest || !has_passed(self.run, end);
        self.wait_until(end - 1).await?;
        // Slow responses are the evidence of an overload, so all requests of the window must finish
        // first.
        for _ in 0..DRAIN_SECONDS {
            self.tick().await?;
            let unfinished = self.run.send_to_all(UnfinishedRequests).await;
            if unfinished.iter().all(|count| *count == 0) {
                break;
            }
        }
        self.run.wait_for_last_reads(until).await;
        Some((until, is_on_time || is_alone))
    }

    async fn open_window(&mut self, window: Window) {
        self.run.window = window;
        self.run.observed.set_window(window);
        let open = OpenWindow {
            window,
            after_outage: self.plan.outage.is_some(),
        };
        self.run.send_to_all(open).await;
    }

    async fn wait_until(&mut self, second: u64) -> Option<()> {
        while self.second < second {
            self.tick().await?;
        }
        Some(())
    }

    /// Waits for the next second, samples it, and returns the gauges.
    async fn tick(&mut self) -> Option<ByLabel<Gauge, u64>> {
        self.second = self.second.max(Duration::from(self.run.now()).as_secs()) + 1;
        let mut interrupted = self.run.interrupted.clone();
        tokio::select! {
            biased;
            _ = interrupted.wait_for(|it| *it != Interrupt::No) => return None,
            () = self.run.sleep_until(Duration::from_secs(self.second)) => {}
        }
        self.run.publish_snapshot(self.second).await;
        let peers = self.run.membership.as_ref().and_then(Membership::peers);
        self.run.stop_reason = self.run.stop_reason.take().or(peers.and_then(|it| it.stop));
        let is_running = self.run.lost_shards == 0 && self.run.stop_reason.is_none();
        is_running.then(|| self.run.snapshot.borrow().gauges.clone())
    }
}
