//! One agent and its portal, as a case controls and observes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use fleet::plan::secrets::canaries;
use fleet::plan::{NotStarted, preflight_failed};
use fleet::process::activity::Activity;
use fleet::process::command::{Build, quoted};
use fleet::process::exchange::Exchange;
use fleet::process::node::{Node, NodeSpec};
use fleet::process::releases::Downloads;
use fleet::process::stalls::{STALL, Stalls};
use fleet::process::{Event, Supervisor};
use mock_portal::tls::Certificate;
use mock_portal::{Config, RunningServer, Server};
use portal_core::manager::KeyInput;
use protocol::checkin::SiteId;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentVersion, ServerId};
use protocol::pbx::sync::SyncReport;
use results::Micros;
use results::population::Protocol;
use scenario::Scenario;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, timeout_at};

use super::evidence::Evidence;
use super::routine::Connections;
use super::statistics::INTERVAL_SECONDS_MAX;
use super::{SuiteEvent, SuiteOptions};
use crate::{Check, Finding, failed, precondition, require, untested};

/// How long an agent has for a reaction, in its own seconds: the longest backoff and a few syncs.
pub(super) const REACTION_SECONDS: f64 = 400.0;
/// Added to each timeout for work that a tempo does not shorten.
const SLACK: Duration = Duration::from_secs(10);
/// The time until the first request, with a command and without.
pub(super) const START_TIMEOUT: Duration = Duration::from_mins(2);
const USER_TIMEOUT: Duration = Duration::from_mins(30);
/// An agent that takes longer for its first request is assumed to wait, and not to compute.
pub(super) const BUSY_START: Duration = Duration::from_millis(1500);

pub(super) const IGNORES_TEMPO: &str =
    "the agent does not sync at the stated tempo; omit --tempo for a build that has none";

pub(super) struct Bench {
    pub(super) agent: Supervisor,
    pub(super) portal: RunningServer,
    pub(super) downloads: Downloads,
    pub(super) evidence: Evidence,
    pub(super) build: Arc<Build>,
    /// The source of documents and sites.
    pub(super) scenario: Scenario,
    /// Whether other cases use this agent too.
    is_shared: bool,
    events: UnboundedSender<SuiteEvent>,
    /// Describes the latest exchange.
    latest: Option<String>,
    has_timed_out: bool,
    /// How often the command has been started.
    pub(super) starts: u32,
    pub(super) stalls: Stalls,
    pub(super) disk_stalls: Stalls,
    /// The start of the current lap, and the process's activity up to then.
    lap_started_at: Instant,
    activity_at_lap: Activity,
    /// The process's activity at its latest request, and its longest wait for a processor between
    /// two requests.
    activity_at_request: Activity,
    processor_wait: Duration,
    /// The longest that a process has waited for a processor since its start.
    run_wait: Duration,
    /// Keeps other agents from starting while this one does.
    pub(super) starting: Option<OwnedSemaphorePermit>,
    /// Whether an expected request did not arrive in time.
    pub(super) was_silent: bool,
    /// Set if delays left a part of the case undecided.
    pub(super) undecided: Option<Finding>,
    /// Added to each timeout, for a request timeout of the agent.
    pub(super) extra_timeout: Duration,
    /// Whether it has synced, and has not been rejected since.
    pub(super) is_syncing: bool,
    /// Whether a fault was added, or the agent did more than enroll and sync.
    was_disturbed: AtomicBool,
    was_faulted: AtomicBool,
    /// The most connections before the first fault, or else those at the first request.
    pub(super) connections_before: Connections,
    /// The failed downloads that the monitor knows of.
    failed_downloads: u32,
    /// The agent's version, once it has synced at the stated tempo.
    version: Option<AgentVersion>,
}

impl Bench {
    /// An agent without a `name` goes through several cases.
    pub(super) async fn new(
        name: Option<&str>,
        may_update: bool,
        build: Arc<Build>,
        options: &SuiteOptions,
        events: UnboundedSender<SuiteEvent>,
    ) -> Result<Self, NotStarted> {
        let ip = options.listen.ip();
        let mut config = Config::new(mock_portal::keys::settings().map_err(preflight_failed)?);
        build.sign_releases(&mut config.settings);
        config.settings.dialect = options.dialect.clone();
        config.certificate = Some(Certificate::self_signed(Some(ip)).map_err(preflight_failed)?);
        config.chance = false;
        config.check_in_keys = true;
        // Otherwise the portal would end a stalled response for an agent without a timeout.
        config.timeouts.idle = Duration::from_hours(1);
        let mut portal = Server::start(config).await.map_err(preflight_failed)?;

        let input =
            json!({"cluster_id": "clu_conformance", "node_name": name.unwrap_or("conformance")});
        let input = serde_json::from_value(input).map_err(preflight_failed)?;
        let (made, _) = portal
            .control()
            .make_tokens(&input)
            .map_err(preflight_failed)?;
        let spec = NodeSpec {
            protocol: options.protocol,
            name: input.node_name,
            cluster: input.cluster_id,
            server_id: ServerId(42),
            site: SiteId(7),
            credential: match options.protocol {
                Protocol::Pbx => made.tokens[0].token.expose().to_owned(),
                Protocol::CheckIn => portal.manager.make_key(KeyInput { admin: true }).key,
            },
            tempo: options.tempo,
            may_update,
            port_stays_open: false,
            listen: options.listen,
            kubernetes: Default::default(),
        };
        let node =
            Node::create(spec, &build, &mut portal, Box::new(|| 0)).map_err(preflight_failed)?;
        let scenario = Scenario::parse("conformance", include_str!("../scenario.toml"))
            .map_err(preflight_failed)?;
        let downloads =
            Downloads::serve(&mut portal, ip, Arc::clone(&build)).map_err(preflight_failed)?;
        downloads
            .publish_first_release(&portal, None)
            .map_err(preflight_failed)?;
        Ok(Self {
            evidence: Evidence::new(&node),
            agent: Supervisor::new(node, &canaries(&scenario), Instant::now(), Instant::now()),
            downloads,
            is_shared: name.is_none(),
            latest: None,
            has_timed_out: false,
            starts: 0,
            was_silent: false,
            undecided: None,
            stalls: Stalls::default(),
            disk_stalls: Stalls::default(),
            lap_started_at: Instant::now(),
            activity_at_lap: Activity::default(),
            activity_at_request: Activity::default(),
            processor_wait: Duration::ZERO,
            run_wait: Duration::ZERO,
            starting: None,
            extra_timeout: Duration::ZERO,
            is_syncing: false,
            was_disturbed: AtomicBool::new(false),
            was_faulted: AtomicBool::new(false),
            connections_before: Connections::default(),
            failed_downloads: 0,
            version: None,
            portal,
            build,
            scenario,
            events,
        })
    }

    pub(super) fn notify(&self, event: SuiteEvent) {
        // The receiver is gone after an interrupt.
        let _ = self.events.send(event);
    }

    /// Converts the agent's seconds to real time.
    pub(super) fn scaled(&self, seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds * self.agent.node.spec.tempo)
    }

    /// How much may have been added to a wait since the last call: by late timers, and while the
    /// agent was not asleep.
    pub(super) fn lap(&mut self) -> Duration {
        self.lap_with(STALL)
    }

    /// Like [`Self::lap`], with another limit on the time that the agent ran.
    pub(super) fn lap_with(&mut self, running_max: Duration) -> Duration {
        let since = std::mem::replace(&mut self.lap_started_at, Instant::now());
        let before = std::mem::replace(&mut self.activity_at_lap, self.agent.activity());
        self.stalls.delay_since(since) + self.activity_at_lap.since(&before, running_max)
    }

    /// The start of a process does not count, since no timeout of the agent runs yet.
    fn measure_processor_wait(&mut self) {
        let activity = self.agent.activity();
        self.processor_wait = self
            .processor_wait
            .max(activity.longest_wait(&self.activity_at_request));
        self.run_wait = self.run_wait.max(activity.longest_total_wait());
        self.activity_at_request = activity;
    }

    /// The longest wait for a processor between two requests, or after the last one, since the
    /// previous call.
    pub(super) fn take_processor_wait(&mut self) -> Duration {
        self.measure_processor_wait();
        let between_requests = std::mem::take(&mut self.processor_wait);
        let in_run = std::mem::take(&mut self.run_wait);
        // Each run is a new process, whose slow start can look like silence.
        if self.was_silent && self.agent.node.spec.protocol == Protocol::CheckIn {
            in_run
        } else {
            between_requests
        }
    }

    /// Marks a case after which the agent is of no use to others.
    pub(super) fn needs_own_agent(&self) -> Check {
        require(
            !self.is_shared,
            "it needs an agent of its own: pass --command, or select only this case",
        )
    }

    pub(super) fn needs_command(&self) -> Check {
        require(
            self.agent.node.has_command(),
            "it has to restart the agent itself: pass --command",
        )
    }

    /// Replaces the active fault.
    pub(super) fn inject(&self, endpoint: Endpoint, fault: Value) -> Check {
        self.add_rule(json!({"fault": fault, "when": {"endpoint": endpoint}}))
    }

    /// Like [`Self::inject`], for the next requests only.
    pub(super) fn inject_times(&self, times: u32, endpoint: Endpoint, fault: Value) -> Check {
        self.add_rule(json!({"fault": fault, "when": {"endpoint": endpoint}, "times": times}))
    }

    /// A rule without a name replaces the previous one without a name.
    pub(super) fn add_rule(&self, mut rule: Value) -> Check {
        rule["name"] = rule["name"].as_str().unwrap_or("case").into();
        rule["lasts"] = "until_cleared".into();
        self.mark_faulted();
        self.portal.control().add_fault(&rule).map_err(untested)?;
        self.portal.faults_changed();
        Ok(())
    }

    /// Moves the portal's clock. An offset of 0 clears the fault.
    pub(super) fn shift_clock(&self, offset_ms: i64) -> Check {
        match offset_ms {
            0 => self.clear(),
            _ => self.add_rule(json!({"fault": {"clock": {"offset_ms": offset_ms}}}))?,
        }
        Ok(())
    }

    pub(super) fn mark_faulted(&self) {
        self.was_disturbed.store(true, Relaxed);
        self.was_faulted.store(true, Relaxed);
    }

    pub(super) fn connections(&self) -> Connections {
        Connections {
            at_portal: self.portal.open_connections(),
            sockets: self.activity_at_request.open_sockets(),
        }
    }

    /// How often the case's own faults have been injected since [`Self::clear`].
    pub(super) fn injections(&self) -> u64 {
        self.portal
            .control()
            .faults()
            .into_iter()
            .filter(|it| it.name.starts_with("case"))
            .map(|it| it.struck)
            .sum()
    }

    pub(super) fn clear(&self) {
        self.portal.control().clear_faults();
        self.portal.faults_changed();
    }

    /// The next exchange, or `None` at the deadline.
    async fn next(&mut self, deadline: Instant) -> Check<Option<Exchange>> {
        while Instant::now() < deadline
            && let Ok(event) = timeout_at(deadline, self.agent.next()).await
        {
            let (event, checks) =
                event.map_err(|error| untested(format!("cannot run the agent: {error}")))?;
            match &event {
                Event::Exchange(exchange) => {
                    self.observe(exchange);
                    self.latest = Some(self.agent.monitor.redact(&exchange.to_string()));
                }
                Event::Exited(status) if self.latest.is_none() && !self.lacks_server_id() => {
                    return Err(untested(format!(
                        "the agent ended before its first request, with {status}; {}",
                        self.agent.quote_output(!status.success())
                    )));
                }
                // Its unit restarts an agent that cannot start without its server ID, which is a
                // retry too.
                Event::Exited(_) if self.latest.is_none() => continue,
                Event::Started => self.starts += 1,
                Event::Exited(_) | Event::Printed => {}
            }
            if let Some(violation) = checks.0.into_iter().find_map(|(_, violation)| violation) {
                return Err(failed(violation.expected, violation.received));
            }
            if let Event::Exchange(exchange) = event {
                return Ok(Some(*exchange));
            }
        }
        Ok(None)
    }

    fn lacks_server_id(&self) -> bool {
        let requests = self.agent.node.metadata.requests();
        requests.failed > 0 && requests.served == 0
    }

    fn observe(&mut self, exchange: &Exchange) {
        self.measure_processor_wait();
        self.evidence.push(exchange);
        if self.latest.is_none() || !self.was_faulted.load(Relaxed) {
            self.connections_before = self
                .connections_before
                .combine(self.connections(), u64::max);
        }
        let failed_downloads = self.downloads.tap.requests().failed;
        if std::mem::replace(&mut self.failed_downloads, failed_downloads) < failed_downloads {
            self.agent.monitor.download_failed();
        }
        if !exchange.is(Endpoint::Sync)
            && !exchange.is(Endpoint::Enroll)
            && !exchange.is(Endpoint::CheckIn)
        {
            self.was_disturbed.store(true, Relaxed);
        }
        if exchange.is(Endpoint::Sync) && exchange.outcome.is_success() {
            self.is_syncing = true;
        } else if exchange.entry.status == 401 && exchange.code().is_some() {
            self.is_syncing = false;
        }
    }

    pub(super) fn was_disturbed(&self) -> bool {
        self.was_disturbed.load(Relaxed)
    }

    fn output(&self) -> String {
        if self.agent.node.has_command() {
            format!("; {}", self.agent.quote_output(false))
        } else {
            String::new()
        }
    }

    async fn first_request(&mut self) -> Check<Exchange> {
        let timeout = if self.agent.node.has_command() {
            START_TIMEOUT
        } else {
            USER_TIMEOUT
        };
        if !self.has_timed_out {
            if !self.agent.node.has_command() {
                self.notify(SuiteEvent::Message(
                    "start a new agent with these settings:".to_owned(),
                ));
                for (name, value) in self.agent.node.variables() {
                    self.notify(SuiteEvent::Message(format!("  {name}={}", quoted(value))));
                }
            }
            for timeout in [BUSY_START, timeout] {
                let first = self.next(Instant::now() + timeout).await;
                self.starting = None;
                if let Some(exchange) = first? {
                    return Ok(exchange);
                }
            }
        }
        self.has_timed_out = true;
        Err(untested(format!(
            "no request within {}; check that the agent uses LAB_URL and trusts LAB_CA_FILE{}",
            Micros::from(timeout),
            self.output()
        )))
    }

    /// Waits for an exchange that `matches`, for as long as a reaction may take.
    pub(super) async fn wait_for(
        &mut self,
        mut matches: impl FnMut(&Self, &Exchange) -> bool,
    ) -> Check<Option<Exchange>> {
        if self.latest.is_none() {
            let first = self.first_request().await?;
            if matches(self, &first) {
                return Ok(Some(first));
            }
        }
        let deadline = Instant::now() + self.timeout();
        let stalled_before = self.stalls.total();
        if let Some(exchange) = self.wait_until(deadline, &mut matches).await? {
            return Ok(Some(exchange));
        }

        // An agent that hardly gets a processor is late, and not silent. So is one whose portal
        // hardly runs, and the portal can stall again during the extension.
        let busy = self
            .agent
            .activity()
            .since(&Activity::default(), Duration::MAX);
        loop {
            let stalled = self.stalls.total() - stalled_before;
            let extended = deadline + busy.min(START_TIMEOUT) + stalled.min(START_TIMEOUT);
            if extended <= Instant::now() {
                return Ok(None);
            }
            if let Some(exchange) = self.wait_until(extended, &mut matches).await? {
                return Ok(Some(exchange));
            }
        }
    }

    pub(super) async fn wait_until(
        &mut self,
        deadline: Instant,
        mut matches: impl FnMut(&Self, &Exchange) -> bool,
    ) -> Check<Option<Exchange>> {
        while let Some(exchange) = self.next(deadline).await? {
            if matches(self, &exchange) {
                return Ok(Some(exchange));
            }
        }
        Ok(None)
    }

    pub(super) fn timeout(&self) -> Duration {
        self.scaled(REACTION_SECONDS) + SLACK + self.extra_timeout
    }

    /// Describes a wait that has timed out.
    pub(super) fn silence(&self) -> String {
        let latest = self
            .latest
            .as_ref()
            .map(|it| format!("; the last request was {it}"));
        format!(
            "none within {}{}{}",
            Micros::from(self.timeout()),
            latest.unwrap_or_default(),
            self.output()
        )
    }

    /// Like [`Self::wait_for`], and fails the case without such an exchange.
    pub(super) async fn expect(
        &mut self,
        expected: &str,
        matches: impl FnMut(&Self, &Exchange) -> bool,
    ) -> Check<Exchange> {
        let exchange = self.wait_for(matches).await?;
        self.was_silent |= exchange.is_none();
        exchange.ok_or_else(|| failed(expected, self.silence()))
    }

    /// Waits for `count` requests that the fault affects. Without a first one, the case is
    /// untested.
    pub(super) async fn faulted(&mut self, count: usize) -> Check<Vec<Exchange>> {
        let first = self.wait_for(|_, it| it.is_injected()).await?;
        let mut exchanges =
            vec![first.ok_or_else(|| {
                untested(format!("no request met the fault: {}", self.silence()))
            })?];
        for number in 2..=count {
            let expected = format!("attempt {number} of the request");
            exchanges.push(self.expect(&expected, |_, it| it.is_injected()).await?);
        }
        Ok(exchanges)
    }

    /// Lets the monitor check the requests of this many of the agent's seconds.
    pub(super) async fn watch(&mut self, seconds: f64) -> Check {
        let deadline = Instant::now() + self.scaled(seconds);
        self.wait_until(deadline, |_, _| false).await.map(drop)
    }

    pub(super) async fn synced(&mut self) -> Check<Exchange> {
        self.expect("a successful sync", |_, it| {
            it.is(Endpoint::Sync) && it.outcome.is_success()
        })
        .await
    }

    /// Waits for a sync report that `matches`.
    pub(super) async fn reported(
        &mut self,
        expected: &str,
        matches: impl Fn(&SyncReport) -> bool,
    ) -> Check<SyncReport> {
        let exchange = self
            .expect(expected, |_, it| {
                it.outcome.is_success() && it.report().is_some_and(&matches)
            })
            .await?;
        Ok(exchange.report().expect("only a report matches").clone())
    }

    /// Waits until the agent syncs at the stated tempo.
    pub(super) async fn running(&mut self) -> Check<SyncReport> {
        precondition("the first sync", self.synced().await)?;
        // The agent applies its first document in the first interval, and the tempo does not
        // shorten that work.
        for _ in 0..2 {
            let since = Instant::now();
            let report = self.reported("a second sync", |_| true).await;
            if self.agent.node.spec.tempo >= 1.0
                || since.elapsed() <= self.scaled(INTERVAL_SECONDS_MAX) + SLACK
            {
                return precondition("the second sync", report);
            }
            // After a timeout, the rest of the same interval would look like a short one.
            if report.is_err() && self.reported("a second sync", |_| true).await.is_err() {
                break;
            }
        }
        Err(untested(IGNORES_TEMPO))
    }

    /// Like [`Self::running`], but waits only the first time.
    pub(super) async fn version(&mut self) -> Check<AgentVersion> {
        let version = match self.version.take() {
            Some(version) => version,
            None => self.running().await?.agent_version,
        };
        Ok(self.version.insert(version).clone())
    }

    /// Restarts the agent, and waits for a successful sync of the new process.
    pub(super) async fn restart_and_sync(&mut self) -> Check {
        self.restart().await?;
        let started = self.agent.elapsed();
        let is_new = |_: &Self, exchange: &Exchange| {
            exchange.is(Endpoint::Sync) && exchange.outcome.is_success() && exchange.began > started
        };
        self.expect("a successful sync after a restart", is_new)
            .await
            .map(drop)
    }

    /// Kills the agent and starts it again, or asks the user to.
    pub(super) async fn restart(&mut self) -> Check {
        if self.agent.node.has_command() {
            self.agent.kill(Instant::now());
            return Ok(());
        }
        self.notify(SuiteEvent::Message(
            "kill the agent with SIGKILL, and start it again".to_owned(),
        ));
        let deadline = Instant::now() + USER_TIMEOUT;
        loop {
            // Any request may be the new process's first.
            self.agent.monitor.restarted();
            let exchange = self
                .next(deadline)
                .await?
                .ok_or_else(|| untested("the agent was not restarted"))?;
            if exchange.report().is_some_and(|it| it.sequence <= 1) {
                return Ok(());
            }
        }
    }
}

/// The fault that returns a protocol error.
pub(super) fn problem(code: &str) -> Value {
    json!({"problem": {"code": code}})
}

/// The fault that loses the response to a request that the portal has processed.
pub(super) fn lost_response() -> Value {
    json!({"reset": "after"})
}
