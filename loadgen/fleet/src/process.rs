//! An agent that is a real process. It gets a port of its own at a mock portal, and is evaluated
//! only by the traffic there.

pub mod activity;
mod child;
pub mod clock;
pub mod command;
pub mod exchange;
pub(crate) mod host;
pub mod monitor;
pub mod node;
mod output;
mod placeholders;
pub(crate) mod recent;
pub mod releases;
pub mod stalls;
pub mod storage;

use std::future::pending;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use results::population::Protocol;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep_until};

use self::activity::Activity;
use self::child::Child;
use self::exchange::Exchange;
use self::monitor::{Checks, Monitor};
use self::node::Node;
use crate::plan::secrets::register;

/// `RestartSec` of the pbx unit (FILE-2).
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// The period of the check-in timer (CHK-1).
const TIMER_PERIOD: Duration = Duration::from_secs(30);

/// Starts an agent as systemd would, and checks its exchanges.
pub struct Supervisor {
    /// Declared before the node, so that it ends before its directory is removed.
    child: Option<Child>,
    pub node: Node,
    pub monitor: Monitor,
    /// The origin of the times in exchanges.
    origin: Instant,
    /// The start of the running process, or else of the next one.
    start: Instant,
    /// A shell command that runs before the next start.
    prelude: &'static str,
}

pub enum Event {
    Started,
    Exchange(Box<Exchange>),
    Exited(ExitStatus),
    Printed,
}

impl Supervisor {
    pub fn new(node: Node, secrets: &[String], origin: Instant, start: Instant) -> Self {
        let spec = &node.spec;
        register(secrets);
        agent_drive::secrets::add(&spec.credential);
        let monitor = Monitor::new(spec.tempo, spec.site, node.release_keys.clone(), secrets);
        Self {
            child: None,
            node,
            monitor,
            origin,
            start,
            prelude: "",
        }
    }

    /// Waits for the next event, and stops an agent that floods. Cancel safe.
    pub async fn next(&mut self) -> io::Result<(Event, Checks)> {
        let (event, checks) = self.next_event().await?;
        if checks.has_flood() {
            self.kill(Instant::now());
            self.stop();
        }
        Ok((event, checks))
    }

    async fn next_event(&mut self) -> io::Result<(Event, Checks)> {
        let is_due = self.child.is_none() && self.node.has_command();
        let exit = async {
            match &mut self.child {
                Some(child) => child.wait().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(capture) = self.node.captures.recv() => {
                let exchange = Exchange::read(capture, &self.node.dialect, self.origin);
                let checks = self.monitor.exchange(&exchange);
                Ok((Event::Exchange(Box::new(exchange)), checks))
            }
            status = exit => self.handle_exit(status?),
            () = sleep_until(self.start), if is_due => {
                self.node.output.drain()?;
                self.node.output.restarted();
                let prelude = std::mem::take(&mut self.prelude);
                self.child = Some(block_in_place(|| Child::spawn(&self.node, prelude))?);
                self.start = Instant::now();
                self.monitor.restarted();
                Ok((Event::Started, Checks::default()))
            }
            bytes = self.node.output.receive() => {
                Ok((Event::Printed, self.monitor.printed(bytes?, self.origin.elapsed())))
            }
        }
    }

    fn handle_exit(&mut self, status: ExitStatus) -> io::Result<(Event, Checks)> {
        self.node.output.drain()?;
        let spec = &self.node.spec;
        let description = format!("{status}; {}", self.quote_output(!status.success()));
        let checks = self.monitor.exited(spec.protocol, &description);
        self.kill(match spec.protocol {
            Protocol::Pbx => Instant::now() + RESTART_DELAY.mul_f64(spec.tempo),
            Protocol::CheckIn => self.start + TIMER_PERIOD.mul_f64(spec.tempo),
        });
        Ok((Event::Exited(status), checks))
    }

    /// The current time, on the scale of exchanges.
    pub fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Quotes the last line that the latest process printed, or the cause of its failure.
    pub fn quote_output(&self, has_failed: bool) -> String {
        self.node
            .output
            .quote(has_failed, agent_drive::secrets::redact)
    }

    pub fn activity(&self) -> Activity {
        let process = self.child.as_ref().and_then(Child::id);
        process.map(Activity::of).unwrap_or_default()
    }

    /// Sends SIGKILL. The agent does not start again before `until`.
    pub fn kill(&mut self, until: Instant) {
        if let Some(child) = self.child.take() {
            block_in_place(|| child.kill());
        }
        self.start = self.start.max(until);
    }

    fn restart_after(&mut self, command: &'static str) {
        self.kill(Instant::now());
        self.prelude = command;
    }

    /// Ends the agent for good. Its remaining exchanges can still be read.
    pub fn stop(&mut self) {
        block_in_place(|| self.child = None);
        self.node.script = None;
        if let Err(error) = self.node.output.drain() {
            tracing::warn!(%error, "cannot store an agent's last output");
        }
    }
}
