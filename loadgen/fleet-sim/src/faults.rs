//! Fault rules ([`scenario::fault`]) for simulated nodes. The nodes of a shard share one rule set,
//! in live and virtual runs alike.
//!
//! A node ([`crate::host`]) consults the rules at each injection site and applies the fault. Its
//! agent cannot distinguish that from a real failure.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use agent_core::time::Monotonic;
use protocol::endpoint::Endpoint;
use protocol::id::{ClusterId, NodeName};
use protocol::pbx::operation::Step;
use scenario::fault::{
    ActiveRule, AgentIdentifiers, Fault, FaultContext, FaultRules, FaultSite, Injection,
    K3s as K3sFault, Nginx as NginxFault, TooManyRules, TriggeredFault,
};

/// A shared handle to the nodes' fault rules.
#[derive(Debug, Clone, Default)]
pub struct NodeFaults(Arc<SharedRules>);

#[derive(Debug, Default)]
struct SharedRules {
    /// Lets nodes skip the lock in the common case that there are no rules.
    has_rules: AtomicBool,
    rules: Mutex<FaultRules>,
    /// The injection counts of rules that were cleared.
    cleared_counts: Mutex<BTreeMap<String, u64>>,
}

/// The node that a fault may target.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TargetNode<'a> {
    pub(crate) node: &'a NodeName,
    pub(crate) cluster: &'a ClusterId,
}

/// The request or step that the node is about to perform.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Activity {
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) step: Option<Step>,
}

impl NodeFaults {
    /// Creates an empty rule set. The same seed and rules trigger at the same nodes and points.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(SharedRules {
            has_rules: AtomicBool::new(false),
            rules: Mutex::new(FaultRules::new(seed)),
            cleared_counts: Mutex::default(),
        }))
    }

    /// Lets rules match an agent by the scenario's names too; see [`FaultRules::alias`].
    pub fn alias(&self, real: (&str, &str), alias: (&str, &str)) {
        self.rules().alias(real, alias);
    }

    /// Activates a rule, replacing any rule of the same name.
    ///
    /// # Errors
    /// If there are too many rules.
    pub fn add_rule(&self, injection: Injection, now: Monotonic) -> Result<(), TooManyRules> {
        self.rules().add(injection, now.as_ms())?;
        self.0.has_rules.store(true, Relaxed);
        Ok(())
    }

    /// Removes the named rule, or all rules if `name` is `None`. Returns the number removed.
    pub fn clear(&self, name: Option<&str>) -> usize {
        let mut rules = self.rules();
        let cleared = rules.clear(|active| name.is_none_or(|name| active.rule.name == name));
        self.0.has_rules.store(!rules.rules().is_empty(), Relaxed);
        add_counts(&mut self.cleared_counts(), &cleared);
        cleared.len()
    }

    /// The number of injections per rule name, including cleared rules.
    pub fn injection_counts(&self) -> BTreeMap<String, u64> {
        let mut counts = self.cleared_counts().clone();
        add_counts(&mut counts, self.rules().rules());
        counts
    }

    /// The sum of the `node_clock` rules that apply to a node.
    pub fn clock_offset_ms(&self, node: &NodeName, cluster: &ClusterId, now: Monotonic) -> i64 {
        // Every input of every agent reads its clock.
        if !self.0.has_rules.load(Relaxed) {
            return 0;
        }
        let triggered = self.trigger_all(FaultSite::NodeClock, TargetNode { node, cluster }, now);
        let offsets = triggered.iter().map(|fault| match &fault.rule.fault {
            Fault::NodeClock(clock) => {
                clock.total_offset_ms(now.as_ms().saturating_sub(fault.since_ms))
            }
            _ => 0,
        });
        offsets.fold(0, i64::saturating_add)
    }

    /// Whether an `api_down` rule applies to a node's cluster.
    pub fn is_api_down(&self, node: &NodeName, cluster: &ClusterId, now: Monotonic) -> bool {
        self.trigger(
            FaultSite::Api,
            TargetNode { node, cluster },
            Activity::default(),
            now,
        )
        .is_some()
    }

    /// The latest time, up to `now`, at which a current rule was active.
    pub fn last_active(&self, now: Monotonic) -> Monotonic {
        let rules = self.rules();
        let ends = rules.rules().iter().map(|active| active.active_period());
        let last = ends
            .filter(|(from_ms, _)| *from_ms <= now.as_ms())
            .map(|(_, until_ms)| until_ms.unwrap_or(u64::MAX).min(now.as_ms()));
        Monotonic::from_ms(last.max().unwrap_or_default())
    }

    /// The first rule that triggers at this site.
    pub(crate) fn trigger(
        &self,
        site: FaultSite,
        target: TargetNode<'_>,
        activity: Activity,
        now: Monotonic,
    ) -> Option<TriggeredFault> {
        let context = self.context(site, target, activity, now)?;
        self.rules().trigger_first_of(&context, |fault| {
            !matches!(fault, Fault::K3s(_)) && !fault.is_at_host()
        })
    }

    /// Whether a rule makes a host's `nginx -t` fail. Call it once per test.
    pub(crate) fn fails_nginx_test(&self, target: TargetNode<'_>, now: Monotonic) -> bool {
        let Some(context) = self.context(FaultSite::Task, target, Activity::default(), now) else {
            return false;
        };
        let fails_test = |fault: &Fault| *fault == Fault::Nginx(NginxFault::TestFails);
        self.rules()
            .trigger_first_of(&context, fails_test)
            .is_some()
    }

    /// The first rule that triggers with one of these faults of k3s.
    pub(crate) fn trigger_k3s(
        &self,
        target: TargetNode<'_>,
        activity: Activity,
        applies: &dyn Fn(K3sFault) -> bool,
        now: Monotonic,
    ) -> Option<TriggeredFault> {
        let context = self.context(FaultSite::Task, target, activity, now)?;
        self.rules().trigger_first_of(
            &context,
            |fault| matches!(fault, Fault::K3s(it) if applies(*it)),
        )
    }

    /// Whether a rule that has triggered has not ended yet.
    pub(crate) fn is_active(&self, name: &str, now: Monotonic) -> bool {
        let lasts = |rule: &ActiveRule| {
            let (_, until_ms) = rule.active_period();
            until_ms.is_none_or(|end| now.as_ms() < end)
        };
        self.rules()
            .rules()
            .iter()
            .any(|it| it.rule.name == name && lasts(it))
    }

    /// Every rule that triggers at a site whose faults add up.
    pub(crate) fn trigger_all(
        &self,
        site: FaultSite,
        target: TargetNode<'_>,
        now: Monotonic,
    ) -> Vec<TriggeredFault> {
        let context = self.context(site, target, Activity::default(), now);
        context.map_or_else(Vec::new, |it| self.rules().trigger(&it, |_| true))
    }

    /// The event to match, or `None` if there are no rules. API faults match the node's cluster,
    /// not the node.
    fn context<'a>(
        &self,
        site: FaultSite,
        target: TargetNode<'a>,
        activity: Activity,
        now: Monotonic,
    ) -> Option<FaultContext<'a>> {
        if !self.0.has_rules.load(Relaxed) {
            return None;
        }
        let subject = AgentIdentifiers {
            agent: None,
            node: (site != FaultSite::Api).then(|| target.node.as_str()),
            cluster: Some(target.cluster.as_str()),
        };
        Some(FaultContext {
            site,
            subject,
            endpoint: activity.endpoint,
            step: activity.step,
            at_ms: now.as_ms(),
        })
    }

    fn cleared_counts(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        let guard = self.0.cleared_counts.lock();
        guard.unwrap_or_else(PoisonError::into_inner)
    }

    fn rules(&self) -> MutexGuard<'_, FaultRules> {
        self.0.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn add_counts(counts: &mut BTreeMap<String, u64>, rules: &[ActiveRule]) {
    for active in rules {
        *counts.entry(active.rule.name.clone()).or_default() += active.struck;
    }
}
