//! The lifecycle of an agent that is a real process. A power cut is a SIGKILL.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::metrics::collector::{AgentRecorder, MetricsCollector};
use crate::plan::population::AgentSpec;
use crate::process::activity::Activity;
use crate::process::command::Build;
use crate::process::exchange::Exchange;
use crate::process::host::Host;
use crate::process::monitor::{Checks, Violation};
use crate::process::node::Node;
use crate::process::recent::RecentExchanges;
use crate::process::stalls::{Lateness, Stalls, significant_delay};
use crate::process::{Event, Supervisor};
use agent_core::port::Clock as _;
use fleet_sim::faults::NodeFaults;
use protocol::id::AgentVersion;
use results::invariant::Invariant;
use results::population::Protocol;
use results::traffic::Gauge;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::{Outage, PopulationContext};

/// How long the portal gets to notice that a stopped agent has abandoned its request.
const DRAIN: Duration = Duration::from_millis(500);
/// How often a node follows the faults and the agent's units, at tempo 1.
const TICK: Duration = Duration::from_secs(1);
const TICK_MIN: Duration = Duration::from_millis(50);
/// A smaller change of the clock within a tick is drift.
const JUMP_MS_MIN: u64 = 5_000;

pub(crate) struct ProcessAgent {
    pub(crate) context: Arc<PopulationContext>,
    pub(crate) spec: Arc<AgentSpec>,
    pub(crate) build: Arc<Build>,
    pub(crate) recorder: AgentRecorder,
    pub(crate) host: Option<Host>,
    pub(crate) uses_api: bool,
    /// The defective versions whose rollback counts as tested only once the agent has shown that it
    /// installed them.
    pub(crate) unconfirmed: BTreeSet<AgentVersion>,
    pub(crate) faults: NodeFaults,
    pub(crate) clock_offset_ms: Box<dyn Fn() -> i64 + Send + Sync>,
    pub(crate) stalls: Stalls,
    /// The end of the latest exchange, and the process's activity until then.
    pub(crate) latest: Mutex<Option<(Instant, Activity)>>,
}

impl ProcessAgent {
    /// Runs the agent from its arrival to the end of the run.
    pub(crate) async fn run(mut self, node: Node, secrets: Vec<String>) {
        let mut host = self.host.take();
        tokio::spawn(self.stalls.clone().measure());
        let Self {
            context,
            spec,
            recorder,
            ..
        } = &self;

        let planned = context.kind.start_of(spec.index);
        if context.wait_for_arrival(planned).await.is_none() {
            return;
        }
        recorder.agent_started();

        let mut boots =
            (0..).map(|boot| Instant::now() + context.kind.boot_time(&spec.lineage, boot));
        let mut booted_at = || boots.next().expect("the range has no end");
        let mut agent = Supervisor::new(node, &secrets, context.clock.started(), booted_at());
        let mut recent = RecentExchanges::default();
        let mut outages = context.outages.clone();
        let mut crash_at = context.kind.crash_time(spec);
        outages.mark_unchanged();
        let mut ticks = interval(TICK.mul_f64(agent.node.spec.tempo).clamp(TICK_MIN, TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let needs_ticks = self.uses_api || agent.node.clock.is_some();

        loop {
            if agent.node.has_command()
                && let Err(error) = self.update_node(&mut agent, host.as_mut())
            {
                self.record(&mut agent, &mut recent, Err(error));
            }
            let outage = tokio::select! {
                biased;
                () = context.wait_for_end() => break,
                () = context.sleep_until(crash_at.unwrap_or_default()), if crash_at.is_some() => {
                    crash_at = None;
                    Duration::ZERO
                }
                duration = Outage::wait_for_next(&mut outages, spec.index) => duration,
                _ = ticks.tick(), if needs_ticks => continue,
                event = agent.next() => {
                    self.record(&mut agent, &mut recent, event);
                    continue;
                }
            };

            agent.kill(booted_at() + outage);
            recorder.set_state(Gauge::Down);
        }

        if let Some(exchange) = recent.awaited() {
            recorder
                .record(|collector, index, at| collector.process_is_waiting(index, exchange, at));
        }
        agent.stop();
        while let Ok(event) = timeout(DRAIN, agent.next()).await {
            self.record(&mut agent, &mut recent, event);
        }
        let name = recorder.with_collector(|collector, index| collector.name(index));
        let evidence = recent.evidence(name, self.build.command.as_deref(), &agent.node);
        recorder.with_collector(|collector, _| collector.processes.push(evidence));
    }

    fn update_node(&self, agent: &mut Supervisor, host: Option<&mut Host>) -> io::Result<()> {
        if let Some(clock) = &mut agent.node.clock
            && clock.set((self.clock_offset_ms)())? >= JUMP_MS_MIN
        {
            agent.monitor.clock_jumped();
        }
        if !self.uses_api {
            return Ok(());
        }
        let now = self.context.clock.now().monotonic;
        let is_down = self
            .faults
            .is_api_down(&self.spec.node, &self.spec.cluster, now);
        agent.node.spec.kubernetes.set_down(is_down);
        host.map_or(Ok(()), |host| host.update(agent))
    }

    fn record(
        &self,
        agent: &mut Supervisor,
        recent: &mut RecentExchanges,
        event: io::Result<(Event, Checks)>,
    ) {
        let checks = match event {
            Ok((event, checks)) => {
                self.record_event(agent, &event);
                recent.push(event, &checks);
                checks
            }
            Err(error) => {
                agent.stop();
                let violation = Violation {
                    expected: "a process that can be run".to_owned(),
                    received: error.to_string(),
                };
                Checks(vec![(Invariant::ValidRequests, Some(violation))])
            }
        };
        self.recorder.with_collector(|collector, index| {
            collector.process_checked(index, self.context.clock.now(), checks);
        });
    }

    fn record_event(&self, agent: &Supervisor, event: &Event) {
        match event {
            Event::Started => self.recorder.record(MetricsCollector::process_started),
            Event::Exited(_) if agent.node.spec.protocol == Protocol::Pbx => {
                self.recorder.record(MetricsCollector::process_exited);
                if let Some(version) = agent.monitor.pending_update() {
                    self.recorder
                        .with_collector(|it, index| it.process_installed(index, version));
                }
            }
            Event::Exited(status) if status.success() && agent.monitor.has_checked_in() => {
                self.recorder.record(MetricsCollector::process_run_ended);
            }
            Event::Exited(_) | Event::Printed => {}
            Event::Exchange(exchange) => {
                let offered = agent.monitor.pending_update();
                let update = offered.filter(|version| self.build.updates.contains_key(*version));
                let lateness = self.lateness(agent, exchange);
                let tried = self
                    .unconfirmed
                    .iter()
                    .filter(|it| agent.monitor.has_tried(it));
                let attempted = tried.chain(offered.filter(|it| !self.unconfirmed.contains(*it)));
                self.recorder.with_collector(|collector, index| {
                    for version in attempted {
                        collector.process_offered(version);
                    }
                    collector.process_exchange(
                        index,
                        exchange,
                        agent.monitor.idle(),
                        update,
                        lateness,
                    );
                });
            }
        }
    }

    /// The portal cannot see when a request was due. A delay of this machine counts if it fell into
    /// the request, or if it came since the previous one and was long enough to change what the
    /// agent does.
    fn lateness(&self, agent: &Supervisor, exchange: &Exchange) -> Lateness {
        let origin = self.context.clock.started();
        let activity = agent.activity();
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, waited) = match &*latest {
            Some((ended, earlier)) => (*ended, activity.longest_wait(earlier)),
            None => (origin + exchange.began, Duration::ZERO),
        };
        // Each run is a new process, and all of its waits together can make it miss the timer.
        let waited = if agent.node.spec.protocol == Protocol::CheckIn {
            activity.longest_total_wait()
        } else {
            waited
        };
        *latest = Some((origin + exchange.ended, activity));
        let before = self.stalls.longest_since(since).max(waited);
        let is_significant = before >= significant_delay(agent.node.spec.tempo);
        Lateness {
            before: if is_significant {
                before
            } else {
                Duration::ZERO
            },
            during: self.stalls.noticeable_since(origin + exchange.began),
        }
    }
}
