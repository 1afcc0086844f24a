//! What goes wrong at nodes, as the fault rules in force say ([`scenario::fault`]): one board for the nodes of a part of a
//! fleet, whichever world it lives in.
//!
//! A node asks it at each occasion ([`crate::host`]) and does what the fault says. Its agent cannot tell.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use agent_core::time::Monotonic;
use protocol::endpoint::Endpoint;
use protocol::id::{ClusterId, NodeName};
use protocol::pbx::operation::Step;
use scenario::fault::rules::{AgentIdentifiers, TooManyRules};
use scenario::fault::{ActiveRule, FaultContext, FaultRules, FaultSite, Injection, TriggeredFault};

/// The fault rules of nodes. A clone is another handle to the same ones.
#[derive(Debug, Clone, Default)]
pub struct NodeFaults(Arc<Rules>);

#[derive(Debug, Default)]
struct Rules {
    /// Whether there are any: almost always there are none, and then no node waits for another one's look.
    are_there: AtomicBool,
    board: Mutex<FaultRules>,
    /// How often those have struck that were taken back or gave way.
    earlier: Mutex<BTreeMap<String, u64>>,
}

/// A node that something may strike.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exposed<'a> {
    pub(crate) node: &'a NodeName,
    pub(crate) cluster: &'a ClusterId,
}

/// What it is about to do.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Doing {
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) step: Option<Step>,
}

impl NodeFaults {
    /// No rules yet. The same seed and the same rules strike the same nodes at the same occasions.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Rules {
            are_there: AtomicBool::new(false),
            board: Mutex::new(FaultRules::new(seed)),
            earlier: Mutex::default(),
        }))
    }

    /// Lets rules match an agent by the scenario's names too; see [`FaultRules::alias`].
    pub fn alias(&self, real: (&str, &str), alias: (&str, &str)) {
        self.board().alias(real, alias);
    }

    /// Brings a rule into force. One of its name gives way to it.
    ///
    /// # Errors
    /// When there are too many.
    pub fn inject(&self, injection: Injection, now: Monotonic) -> Result<(), TooManyRules> {
        self.board().add(injection, now.as_ms())?;
        self.0.are_there.store(true, Relaxed);
        Ok(())
    }

    /// Takes the rule of this name back, or without a name all of them; answers how many there were.
    pub fn clear(&self, name: Option<&str>) -> usize {
        let mut board = self.board();
        let cleared = board.clear(|held| name.is_none_or(|name| held.rule.name == name));
        self.0.are_there.store(!board.rules().is_empty(), Relaxed);
        count(&mut self.earlier(), &cleared);
        cleared.len()
    }

    /// How often each rule has struck, by its name; those that were taken back as well.
    pub fn struck(&self) -> BTreeMap<String, u64> {
        let mut struck = self.earlier().clone();
        count(&mut struck, self.board().rules());
        struck
    }

    /// Until when something was in force that may have struck somebody, as far as that is behind.
    pub fn last(&self, now: Monotonic) -> Monotonic {
        let board = self.board();
        let ends = board.rules().iter().map(|held| held.active_period());
        let last = ends
            .filter(|(from_ms, _)| *from_ms <= now.as_ms())
            .map(|(_, until_ms)| until_ms.unwrap_or(u64::MAX).min(now.as_ms()));
        Monotonic::from_ms(last.max().unwrap_or_default())
    }

    /// What strikes a node at an occasion, the first rule that does; of the API it is the node's cluster.
    pub(crate) fn strike(
        &self,
        site: FaultSite,
        exposed: Exposed<'_>,
        doing: Doing,
        now: Monotonic,
    ) -> Option<TriggeredFault> {
        if !self.0.are_there.load(Relaxed) {
            return None;
        }
        let who = AgentIdentifiers {
            agent: None,
            node: (site != FaultSite::Api).then(|| exposed.node.as_str()),
            cluster: Some(exposed.cluster.as_str()),
        };
        let meeting = FaultContext {
            site,
            who,
            endpoint: doing.endpoint,
            step: doing.step,
            at_ms: now.as_ms(),
        };
        self.board().trigger_first(&meeting)
    }

    fn earlier(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        let earlier = self.0.earlier.lock();
        earlier.unwrap_or_else(PoisonError::into_inner)
    }

    fn board(&self) -> MutexGuard<'_, FaultRules> {
        self.0.board.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn count(sum: &mut BTreeMap<String, u64>, rules: &[ActiveRule]) {
    for held in rules {
        *sum.entry(held.rule.name.clone()).or_default() += held.struck;
    }
}
