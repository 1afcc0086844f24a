//! Runs a capacity search: resizes one fleet, lets it settle, and measures it, for each size that the search chooses.

use std::sync::Arc;
use std::time::Duration;

use record::capacity::{Measurement, Purpose};
use record::label::ByLabel;
use record::micros::Window;
use record::series::Gauge;
use record::{Decision, Evaluation, Micros, RunResult, Snapshot};
use scenario::Action;
use scenario::capacity::Settling;
use scenario::fault::Injection;
use serde_json::json;
use tokio::sync::watch;

use super::Coordinator;
use crate::live::capacity::{Event, Plan};
use crate::live::options::Interrupt;
use crate::live::shard::{CloseWindow, OpenWindow, Resize, StartPaused, UnfinishedRequests};

/// The longest wait for requests in flight. They time out before that.
const DRAIN_SECONDS: u64 = protocol::limits::REQUEST_SECONDS_MAX + 5;

/// A search in progress. Its methods return `None` once the run is interrupted or loses a shard.
struct Searcher<'a> {
    run: &'a mut Coordinator,
    snapshot: &'a watch::Sender<Snapshot>,
    plan: &'a Plan,
    /// The latest second that was sampled.
    second: u64,
    running: u64,
    /// The largest size so far. Agents beyond it have yet to enroll.
    enrolled: u64,
}

impl Coordinator {
    pub(in crate::live) async fn search(
        mut self,
        snapshot: &watch::Sender<Snapshot>,
        plan: &Plan,
        notify: fn(Event<'_>),
    ) -> (RunResult, Decision) {
        self.is_searching = true;
        let paused = StartPaused {
            with_outages: plan.outage.is_some(),
        };
        self.broadcast(async |shard| shard.agents.request(paused).await)
            .await;
        let started_at = self.begin().await;
        let mut searcher = Searcher {
            run: &mut self,
            snapshot,
            plan,
            second: 0,
            running: 0,
            enrolled: 0,
        };
        let (mut steps, mut evaluations) = (Vec::<Measurement>::new(), Vec::new());
        while let Some((agents, purpose)) = plan.search.next(&steps) {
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
            evaluations = evaluated;
        }
        let mut capacity = plan.search.conclude(steps);
        capacity.outage = plan.outage.map(|it| it.lasts.into());
        self.end().await;
        let scenario = Arc::clone(&self.scenario);
        let mut result = self.result(started_at).await;
        let decision = scenario.evaluate_capacity(&mut result, capacity, evaluations);
        (result, decision)
    }
}

impl Searcher<'_> {
    async fn step(
        &mut self,
        agents: u64,
        purpose: Purpose,
        after_overload: bool,
    ) -> Option<(Measurement, Vec<Evaluation>)> {
        // Otherwise the portal's backlog and the agents' backoffs would count against the next size.
        if after_overload {
            self.pause_all().await?;
        }
        self.resize(agents).await?;
        let mut settling = Settling::new(agents, self.plan.interval_seconds);
        while !settling.is_over(&self.tick().await?) {}
        self.wait(self.plan.settle_seconds).await?;

        let until = self.measure(purpose).await?;
        let totals = self.run.totals(until).await;
        let evidence = self.run.evidence(&totals, until, agents);
        (self.run.lost_shards == 0).then(|| {
            self.run
                .scenario
                .measure(&evidence, purpose, self.plan.outage)
        })
    }

    async fn pause_all(&mut self) -> Option<()> {
        self.resize(0).await?;
        for _ in 0..DRAIN_SECONDS {
            if self.tick().await?[Gauge::Waiting] == self.run.scenario.agents() {
                break;
            }
        }
        Some(())
    }

    /// Starts or pauses agents, and waits for the end of the ramp.
    async fn resize(&mut self, agents: u64) -> Option<()> {
        let ramp_seconds = self.plan.ramp_seconds(self.running, self.enrolled, agents);
        let ramp = Duration::from_secs(ramp_seconds);
        let at = self.run.now().into();
        let resize = Resize(Plan::sizes(
            &self.run.scenario,
            self.running,
            agents,
            at,
            ramp,
        ));
        self.run
            .broadcast(async |shard| shard.agents.request(resize.clone()).await)
            .await;
        (self.running, self.enrolled) = (agents, self.enrolled.max(agents));
        self.wait(ramp_seconds).await
    }

    /// Records one window, after an outage if the plan has one, and returns its end.
    async fn measure(&mut self, purpose: Purpose) -> Option<Micros> {
        let shortest = self.plan.window_seconds(purpose);
        let (mut from, mut longest) = (self.second + 1, shortest);
        if let Some(outage) = self.plan.outage {
            let rule = json!({"name": "outage", "fault": "refuse", "lasts": format!("{}ms", outage.lasts.as_millis())});
            let rule = Injection::from_json(&rule).expect("the plan has validated the duration");
            let outcome = self.run.perform(&Action::Inject(Box::new(rule))).await;
            from = (Duration::from(outcome.at) + outage.lasts).as_secs() + 1;
            longest = longest.max(outage.within.as_secs() + 1);
        }
        self.open_window(Window {
            from: Micros::from_seconds(from),
            until: Micros::from_seconds(from + longest),
        })
        .await;
        // Once all agents have recovered, a longer window would only dilute the herd.
        loop {
            let is_healthy = self.tick().await?[Gauge::Healthy] >= self.running;
            if self.second + 1 >= from + if is_healthy { shortest } else { longest } {
                break;
            }
        }
        let until = self
            .run
            .window
            .until
            .min(Micros::from_seconds(self.second + 1));
        self.run.window.until = until;
        self.run
            .broadcast(async |shard| shard.agents.request(CloseWindow(until)).await)
            .await;
        // Slow responses are the evidence of an overload, so all requests of the window must finish first.
        for _ in 0..DRAIN_SECONDS {
            self.tick().await?;
            let unfinished = self
                .run
                .broadcast(async |shard| shard.agents.request(UnfinishedRequests).await)
                .await;
            if unfinished.iter().all(|count| *count == 0) {
                break;
            }
        }
        Some(until)
    }

    async fn open_window(&mut self, window: Window) {
        self.run.window = window;
        let open = OpenWindow {
            window,
            after_outage: self.plan.outage.is_some(),
        };
        self.run
            .broadcast(async |shard| shard.agents.request(open).await)
            .await;
    }

    async fn wait(&mut self, seconds: u64) -> Option<()> {
        let until = self.second + seconds;
        while self.second < until {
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
        self.run.publish_snapshot(self.second, self.snapshot).await;
        (self.run.lost_shards == 0).then(|| self.snapshot.borrow().gauges.clone())
    }
}
