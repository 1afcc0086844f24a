//! Which fault rules acted on which requests, for a load generator that lists every request.
//!
//! A response cannot carry the names, because faults destroy responses and count their bytes. The
//! journal has them, but evicts entries under load, and shows a held request only when it ends.
//!
//! Times are readings of the system's monotonic clock, which all processes share.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use portal_core::Portal;
use portal_core::fault::RequestFaults;
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use rustix::time::{ClockId, clock_gettime};
use scenario::fault::{Fault, FaultId};

use crate::clock::Clock;

/// Bounds the memory if the reader stalls. A request has at most two entries.
const REQUESTS_MAX: usize = 1 << 18;
/// How long an ended rule stays listed. It exceeds the timeout of a request that the rule affected.
const RETENTION: Duration = Duration::from_secs(120);

/// The faults since the log was last read.
#[derive(Debug, Default)]
pub struct LoggedFaults {
    /// In time order.
    pub requests: Vec<FaultedRequest>,
    /// Whether entries are missing from `requests`.
    pub has_overflowed: bool,
    /// The current and the recent rules, in the order in which they were added.
    pub connection_rules: Vec<ConnectionRule>,
}

/// The rules that apply to a request in flight. A later entry for the same request leaves out the
/// rules that turned out to have no effect.
#[derive(Debug)]
pub struct FaultedRequest {
    pub at: Duration,
    pub endpoint: Endpoint,
    pub agent: Option<AgentId>,
    pub cluster: Option<String>,
    pub node: Option<String>,
    pub rules: Vec<String>,
}

/// A rule that acts before an agent has identified itself.
#[derive(Debug, Clone)]
pub struct ConnectionRule {
    pub name: String,
    pub fault: Fault,
    pub from: Duration,
    pub until: Option<Duration>,
}

/// Records nothing until it is started.
#[derive(Debug, Default)]
pub(crate) struct FaultLog(OnceLock<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    requests: Vec<FaultedRequest>,
    has_overflowed: bool,
    connection_rules: BTreeMap<FaultId, ConnectionRule>,
}

impl FaultLog {
    pub(crate) fn start(&self) {
        self.0.get_or_init(Mutex::default);
    }

    pub(crate) fn record_request(&self, endpoint: Option<Endpoint>, faults: &RequestFaults) {
        let (Some(mut state), Some(endpoint)) = (self.state(), endpoint) else {
            return;
        };
        if state.requests.len() >= REQUESTS_MAX {
            state.has_overflowed = true;
            return;
        }
        let sender = faults.sender();
        state.requests.push(FaultedRequest {
            at: monotonic_time(),
            endpoint,
            agent: sender.agent.cloned(),
            cluster: sender.cluster.map(str::to_owned),
            node: sender.node.map(str::to_owned),
            rules: faults.names().map(str::to_owned).collect(),
        });
    }

    /// Records the portal's current connection rules. A rule that is gone ends now.
    pub(crate) fn record_connection_rules(&self, portal: &Portal, clock: Clock) {
        let Some(mut state) = self.state() else {
            return;
        };
        let now = monotonic_time();
        let origin = now.saturating_sub(Duration::from_millis(clock.now().monotonic_ms));
        let time_of = |ms| origin.saturating_add(Duration::from_millis(ms));

        state.connection_rules.retain(|_, rule| {
            let until = rule.until.map_or(now, |until| until.min(now));
            rule.until = Some(until);
            now - until < RETENTION
        });
        for active in portal.connection_rules() {
            let (from_ms, until_ms) = active.active_period();
            let rule = ConnectionRule {
                name: active.rule.name.clone(),
                fault: active.rule.fault.clone(),
                from: time_of(from_ms),
                until: until_ms.map(time_of),
            };
            state.connection_rules.insert(active.id, rule);
        }
    }

    pub(crate) fn take(&self) -> LoggedFaults {
        let Some(mut state) = self.state() else {
            return LoggedFaults::default();
        };
        LoggedFaults {
            requests: std::mem::take(&mut state.requests),
            has_overflowed: std::mem::take(&mut state.has_overflowed),
            connection_rules: state.connection_rules.values().cloned().collect(),
        }
    }

    fn state(&self) -> Option<MutexGuard<'_, State>> {
        Some(self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

fn monotonic_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}
