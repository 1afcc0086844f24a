//! The active fault rules, and the decision whether one triggers.
//!
//! The decision depends only on the seed, the rule's name, the agent's node and that node's request
//! count since the rule became active. An agent therefore sees the same faults alone as in a large
//! fleet, regardless of how requests interleave.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use foldhash::fast::FixedState;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, AgentVersion};
use protocol::pbx::operation::Step;
use serde_json::Value;
use twox_hash::XxHash3_64;

use super::catalog::Fault;
use super::rule::{FaultRule, Injection, When};
use super::{FaultSite, RuleDuration};
use crate::fault::pattern::NamePatterns;
use crate::setup::share::Share;

/// The maximum number of stored rules, including expired ones.
pub(crate) const RULES_MAX: usize = 1_000;

/// The active fault rules and their injection counts.
#[derive(Debug, Clone, Default)]
pub struct FaultRules {
    seed: u64,
    last_id: u64,
    rules: Vec<ActiveRule>,
    /// Each node's counters, in the order of the rules. They are stored together because a request
    /// is checked against all rules.
    counters: HashMap<TargetKey, Vec<TargetCounters>, FixedState>,
    /// The scenario's cluster and node names for agents whose tokens give them other names.
    aliases: HashMap<TargetKey, (String, String), FixedState>,
    /// The version that each node reported last, while a rule selects by version.
    versions: HashMap<TargetKey, AgentVersion, FixedState>,
}

/// The number of a rule within its [`FaultRules`], from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaultId(pub u64);

/// A rule that has been added to [`FaultRules`].
#[derive(Debug, Clone)]
pub struct ActiveRule {
    pub id: FaultId,
    pub rule: Arc<FaultRule>,
    /// The rule's source form, as JSON.
    pub written: Value,
    /// When the rule was added, on the caller's clock.
    pub since_ms: u64,
    /// The earliest time at which the rule can trigger.
    from_ms: u64,
    /// The exclusive end, if the rule expires.
    until_ms: Option<u64>,
    /// The number of injections.
    pub struck: u64,
    /// The seed of the rule's random draws, derived from the overall seed and the rule's name.
    seed: u64,
    cleared: ClearedFlag,
}

/// A shared flag that is set when a rule is cleared, so that the requests it holds can be released.
/// Expiry does not set it.
#[derive(Debug, Clone, Default)]
pub struct ClearedFlag(Arc<AtomicBool>);

impl ClearedFlag {
    pub fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Two flags are equal if they belong to the same rule.
impl PartialEq for ClearedFlag {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A hash that identifies a node in counters and random draws.
type TargetKey = u64;

/// One node's counters for one rule.
#[derive(Debug, Clone, Copy, Default)]
struct TargetCounters {
    /// The number of requests that the rule matched.
    requests: u64,
    /// The number of requests for which it triggered.
    triggered: u64,
}

/// The purpose of a random draw. The discriminant is hashed, so the order matters.
#[derive(Debug, Clone, Copy)]
enum DrawPurpose {
    /// Whether a node is in the rule's `share`.
    Share,
    /// Whether the rule triggers for a request.
    Trigger,
    /// The fault's random parameter, such as a position or a delay.
    Parameter,
}

/// An event at which a fault can be injected.
#[derive(Debug, Clone, Copy)]
pub struct FaultContext<'a> {
    pub site: FaultSite,
    /// The affected agent.
    pub subject: AgentIdentifiers<'a>,
    /// For a request, its endpoint, if it has one.
    pub endpoint: Option<Endpoint>,
    /// For a task, its operation step, if it is one.
    pub step: Option<Step>,
    pub at_ms: u64,
}

/// The known identifiers of an agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgentIdentifiers<'a> {
    pub agent: Option<&'a AgentId>,
    pub node: Option<&'a str>,
    pub cluster: Option<&'a str>,
}

/// A rule that has triggered. If the fault turns out to have no effect, pass it to
/// [`FaultRules::undo_trigger`].
#[derive(Debug, Clone)]
pub struct TriggeredFault {
    /// The rule, with any random position resolved.
    pub rule: Arc<FaultRule>,
    /// When the rule was added.
    pub since_ms: u64,
    /// A value in `[0, 1)` for the fault's random parameter.
    pub draw: f64,
    /// Set once the rule is cleared.
    pub taken_back: ClearedFlag,
    target_key: TargetKey,
}

impl FaultRules {
    /// Creates an empty set. The same seed and the same requests give the same faults.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Creates a set with the first `RULES_MAX` of `rules`.
    pub fn with_rules(seed: u64, rules: &[Injection], at_ms: u64) -> Self {
        let mut fault_rules = Self::new(seed);
        for injection in rules.iter().take(RULES_MAX) {
            // This cannot fail, because the number of rules is capped.
            let _ = fault_rules.add(injection.clone(), at_ms);
        }
        fault_rules
    }

    /// Lets rules match an agent by `alias` as well as by its `real` names. Both are a cluster and
    /// a node. Random draws follow the alias, so a seed selects the same agents regardless of the
    /// names in their tokens.
    pub fn alias(&mut self, real: (&str, &str), alias: (&str, &str)) {
        let (real_cluster, real_node) = real;
        let (alias_cluster, alias_node) = alias;
        for node in [Some(real_node), None] {
            let target = AgentIdentifiers {
                agent: None,
                node,
                cluster: Some(real_cluster),
            };
            self.aliases.insert(
                target.key(),
                (alias_cluster.to_owned(), alias_node.to_owned()),
            );
        }
    }

    /// Activates a rule, replacing any rule with the same name.
    ///
    /// # Errors
    /// If there are already `RULES_MAX` rules.
    pub fn add(&mut self, injection: Injection, at_ms: u64) -> Result<FaultId, TooManyRules> {
        let Injection { rule, written } = injection;
        // Injections are counted by name, so the new rule inherits the count.
        let replaced = self.clear(|active| active.rule.name == rule.name);
        if self.rules.len() >= RULES_MAX {
            return Err(TooManyRules);
        }
        self.last_id += 1;
        let id = FaultId(self.last_id);
        let after = |duration: Duration| {
            let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            at_ms.saturating_add(ms)
        };
        self.rules.push(ActiveRule {
            id,
            from_ms: after(rule.when.after),
            until_ms: match rule.lasts {
                RuleDuration::UntilCleared => None,
                RuleDuration::For(duration) => Some(after(duration)),
            },
            seed: rule_seed(self.seed, &rule),
            rule: Arc::new(rule),
            written,
            since_ms: at_ms,
            struck: replaced.iter().map(|active| active.struck).sum(),
            cleared: ClearedFlag::default(),
        });
        Ok(id)
    }

    /// Removes and returns the rules that match `predicate`.
    pub fn clear(&mut self, predicate: impl Fn(&ActiveRule) -> bool) -> Vec<ActiveRule> {
        for counters in self.counters.values_mut() {
            let mut rules = self.rules.iter();
            counters.retain(|_| !rules.next().is_some_and(&predicate));
        }
        let cleared: Vec<ActiveRule> = self
            .rules
            .extract_if(.., |active| predicate(active))
            .collect();
        for active in &cleared {
            active.cleared.0.store(true, Relaxed);
        }
        if !self.selects_versions() {
            self.versions.clear();
        }
        cleared
    }

    /// Whether a rule depends on [`Self::note_version`].
    pub fn selects_versions(&self) -> bool {
        self.rules
            .iter()
            .any(|active| active.rule.when.agent_version.is_some())
    }

    /// Records the version in an agent's request. Call it before the rules are applied to that
    /// request.
    pub fn note_version(&mut self, sender: AgentIdentifiers<'_>, version: AgentVersion) {
        self.versions.insert(sender.key(), version);
    }

    /// All rules in the order in which they were added, including expired ones.
    pub fn rules(&self) -> &[ActiveRule] {
        &self.rules
    }

    /// Whether there is a rule for `site`, active or expired.
    pub fn has(&self, site: FaultSite) -> bool {
        self.rules
            .iter()
            .any(|active| active.rule.fault.site() == site)
    }

    /// The time from `at_ms` until the triggered rule expires, or `None` if it has expired or was
    /// cleared.
    pub fn remaining(&self, triggered: &TriggeredFault, at_ms: u64) -> Option<Duration> {
        let is_same_rule = |active: &&ActiveRule| active.cleared == triggered.taken_back;
        let active = self.rules.iter().find(is_same_rule)?;
        match active.active_period() {
            _ if active.is_expired(at_ms) => None,
            (_, None) => Some(Duration::MAX),
            (_, Some(until_ms)) => Some(Duration::from_millis(until_ms - at_ms)),
        }
    }

    /// Returns only the first rule that triggers, for sites at which a single fault can apply. The
    /// event still advances the `from`, `to` and `every` of later rules. They count as triggered
    /// only if they are continuous, and so in effect too.
    pub fn trigger_first(&mut self, context: &FaultContext<'_>) -> Option<TriggeredFault> {
        self.trigger_first_of(context, |_| true)
    }

    /// Like [`Self::trigger_first`], among the faults that are applicable.
    pub fn trigger_first_of(
        &mut self,
        context: &FaultContext<'_>,
        is_applicable: impl Fn(&Fault) -> bool,
    ) -> Option<TriggeredFault> {
        let mut candidates = self.candidates(context, is_applicable)?;
        let first = candidates.next().map(Candidate::commit);
        for later in candidates {
            if context.site.is_continuous() {
                later.commit();
            }
        }
        first
    }

    /// Returns the faults that trigger for a request, in the order of the rules. A fault is not
    /// counted if another one masks it, or if `is_applicable` rejects it. If two faults mask each
    /// other, the first one wins.
    pub fn trigger(
        &mut self,
        context: &FaultContext<'_>,
        is_applicable: impl Fn(&Fault) -> bool,
    ) -> Vec<TriggeredFault> {
        let mut visible: Vec<Candidate<'_>> = Vec::new();
        for next in self
            .candidates(context, is_applicable)
            .into_iter()
            .flatten()
        {
            if !visible.iter().any(|earlier| earlier.masks(&next)) {
                visible.retain(|earlier| !next.masks(earlier));
                visible.push(next);
            }
        }
        visible.into_iter().map(Candidate::commit).collect()
    }

    /// Reverts the count of a fault that had no effect, and returns whether its rule still exists.
    /// Faults are counted as soon as they trigger, because otherwise a one-time rule could trigger
    /// again while its effect is unknown.
    pub fn undo_trigger(&mut self, triggered: &TriggeredFault) -> bool {
        let is_same_rule = |active: &ActiveRule| active.rule.name == triggered.rule.name;
        let Some(index) = self.rules.iter().position(is_same_rule) else {
            return false;
        };
        let active = &mut self.rules[index];
        active.struck = active.struck.saturating_sub(1);
        // A rule that has replaced the triggered one inherits its count, but not its `times`.
        let counters = self.counters.get_mut(&triggered.target_key);
        if active.cleared == triggered.taken_back
            && let Some(counters) = counters.and_then(|counters| counters.get_mut(index))
        {
            counters.triggered = counters.triggered.saturating_sub(1);
        }
        true
    }

    /// The rules that would trigger, or `None` in the common case that no rule matches.
    fn candidates<'a>(
        &'a mut self,
        context: &'a FaultContext<'a>,
        is_applicable: impl Fn(&Fault) -> bool,
    ) -> Option<impl Iterator<Item = Candidate<'a>>> {
        let alias = (!self.aliases.is_empty()).then(|| self.aliases.get(&context.subject.key()));
        let aliased = alias.flatten().map(|(cluster, node)| FaultContext {
            subject: AgentIdentifiers {
                node: context.subject.node.and(Some(node)),
                cluster: Some(cluster),
                ..context.subject
            },
            ..*context
        });
        let version =
            (!self.versions.is_empty()).then(|| self.versions.get(&context.subject.key()));
        let applies = move |active: &ActiveRule| {
            let versions = active.rule.when.agent_version.as_ref();
            (active.matches(context) || aliased.is_some_and(|aliased| active.matches(&aliased)))
                && versions.is_none_or(|range| {
                    version
                        .flatten()
                        .is_some_and(|version| range.contains(version))
                })
        };
        if !self.rules.iter().any(applies) {
            return None;
        }
        let target_key = aliased.unwrap_or(*context).subject.key();
        let counters = self.counters.entry(target_key).or_default();
        counters.resize(self.rules.len(), TargetCounters::default());
        let rules = self.rules.iter_mut().zip(counters);
        let rules = rules.filter(move |(active, _)| applies(active));
        Some(rules.filter_map(move |(active, counters)| {
            active.try_trigger(target_key, counters, &is_applicable)
        }))
    }
}

/// A rule that triggers unless another one masks it.
struct Candidate<'a> {
    active: &'a mut ActiveRule,
    counters: &'a mut TargetCounters,
    fault: TriggeredFault,
}

impl Candidate<'_> {
    fn masks(&self, other: &Self) -> bool {
        self.fault.rule.fault.masks(&other.fault.rule.fault)
    }

    /// Counts the injection. A continuous fault counts once per node, however often it is checked.
    fn commit(self) -> TriggeredFault {
        let is_repeat = self.fault.rule.fault.site().is_continuous() && self.counters.requests > 1;
        self.counters.triggered += 1;
        self.active.struck += u64::from(!is_repeat);
        self.fault
    }
}

impl ActiveRule {
    pub fn is_expired(&self, at_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| until_ms <= at_ms)
    }

    /// The earliest time at which the rule can trigger, and its exclusive end.
    pub fn active_period(&self) -> (u64, Option<u64>) {
        (self.from_ms, self.until_ms)
    }

    /// Whether the rule matches the event, ignoring `share` and the request count.
    fn matches(&self, context: &FaultContext<'_>) -> bool {
        let FaultRule { when, fault, .. } = &*self.rule;
        fault.site() == context.site
            && (context.site != FaultSite::Request || self.rule.affects(context.endpoint))
            && self.from_ms <= context.at_ms
            && !self.is_expired(context.at_ms)
            && when.matches(context)
    }

    /// Counts a matching event, and decides whether the rule triggers for it.
    fn try_trigger<'a>(
        &'a mut self,
        target_key: TargetKey,
        counters: &'a mut TargetCounters,
        is_applicable: impl Fn(&Fault) -> bool,
    ) -> Option<Candidate<'a>> {
        let FaultRule {
            when, fault, times, ..
        } = &*self.rule;
        let seed = self.seed;
        let draw = |purpose, number| draw(seed, purpose, target_key, number);
        let is_outside_share = when
            .share
            .is_some_and(|share| draw(DrawPurpose::Share, 0) >= share.get());
        if is_outside_share {
            return None;
        }

        counters.requests += 1;
        // A continuous fault must give the same result on every check.
        let number = if fault.site().is_continuous() {
            0
        } else {
            counters.requests
        };
        let is_selected = when.from.is_none_or(|from| number >= from)
            && when.to.is_none_or(|to| number <= to)
            && when
                .every
                .is_none_or(|every| (number - when.from.unwrap_or(1)).is_multiple_of(every))
            && times.is_none_or(|times| counters.triggered < times)
            && when.probability.is_none_or(|probability: Share| {
                draw(DrawPurpose::Trigger, number) < probability.get()
            });
        if !is_selected || !is_applicable(fault) {
            return None;
        }

        let parameter = draw(DrawPurpose::Parameter, number);
        let triggered = TriggeredFault {
            rule: match fault.with_random_position(parameter) {
                None => Arc::clone(&self.rule),
                Some(fault) => Arc::new(FaultRule {
                    fault,
                    ..FaultRule::clone(&self.rule)
                }),
            },
            since_ms: self.since_ms,
            draw: parameter,
            taken_back: self.cleared.clone(),
            target_key,
        };
        Some(Candidate {
            active: self,
            counters,
            fault: triggered,
        })
    }
}

impl FaultRule {
    /// Whether the rule's names and its `share` select the node, in a set of rules with this
    /// `seed`.
    pub fn selects_node(&self, seed: u64, cluster: &str, node: &str) -> bool {
        self.share_draw(seed, cluster, node)
            .is_some_and(|draw| self.when.share.is_none_or(|share| draw < share.get()))
    }

    /// The number in `[0, 1)` that `share` must exceed to select the node, or `None` if the rule's
    /// names do not match it.
    pub fn share_draw(&self, seed: u64, cluster: &str, node: &str) -> Option<f64> {
        let site = self.fault.site();
        let subject = AgentIdentifiers {
            agent: None,
            node: (site != FaultSite::Api).then_some(node),
            cluster: Some(cluster),
        };
        let context = FaultContext {
            site,
            subject,
            endpoint: self.when.endpoint,
            step: self.when.step,
            at_ms: 0,
        };
        let is_match = self.when.matches(&context);
        is_match.then(|| draw(rule_seed(seed, self), DrawPurpose::Share, subject.key(), 0))
    }
}

fn rule_seed(seed: u64, rule: &FaultRule) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, rule.name.as_bytes())
}

impl When {
    /// Whether the agent, endpoint and step conditions all match.
    fn matches(&self, context: &FaultContext<'_>) -> bool {
        let AgentIdentifiers {
            agent,
            node,
            cluster,
        } = context.subject;
        let matches_name = |names: &Option<NamePatterns>, name: Option<&str>| {
            names
                .as_ref()
                .is_none_or(|names| name.is_some_and(|name| names.matches(name)))
        };
        self.endpoint
            .is_none_or(|endpoint| context.endpoint == Some(endpoint))
            && self.step.is_none_or(|step| context.step == Some(step))
            && self
                .agent
                .as_ref()
                .is_none_or(|expected| agent == Some(expected))
            && matches_name(&self.node, node)
            && matches_name(&self.cluster, cluster)
    }
}

impl AgentIdentifiers<'_> {
    /// Hashes the cluster and node names. Without a node name, uses the cluster alone, and without
    /// either, the agent ID.
    fn key(&self) -> TargetKey {
        let names = match (self.node, self.cluster) {
            (Some(node), cluster) => [cluster.unwrap_or_default(), node],
            (None, Some(cluster)) => [cluster, ""],
            (None, None) => ["", self.agent.map_or("", AgentId::as_str)],
        };
        let cluster_hash = XxHash3_64::oneshot(names[0].as_bytes());
        XxHash3_64::oneshot_with_seed(cluster_hash, names[1].as_bytes())
    }
}

/// A deterministic pseudo-random value in `[0, 1)`.
fn draw(seed: u64, purpose: DrawPurpose, target_key: TargetKey, number: u64) -> f64 {
    let mut bytes = [0; 24];
    let inputs = [purpose as u64, target_key, number];
    for (bytes, input) in bytes.chunks_exact_mut(8).zip(inputs) {
        bytes.copy_from_slice(&input.to_le_bytes());
    }
    // An `f64` represents 53 bits exactly.
    (XxHash3_64::oneshot_with_seed(seed, &bytes) >> 11) as f64 / (1_u64 << 53) as f64
}

/// The limit of `RULES_MAX` rules has been reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there are {RULES_MAX} fault rules; clear some first")]
pub struct TooManyRules;

impl fmt::Display for FaultId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> Injection {
        Injection::parse("rule.toml", text).unwrap()
    }

    /// Creates a set in which `rules` are active from time zero.
    fn rules_from<const N: usize>(rules: [&str; N]) -> FaultRules {
        let mut fault_rules = FaultRules::new(1);
        for text in rules {
            fault_rules.add(rule(text), 0).unwrap();
        }
        fault_rules
    }

    fn sync_request(node: &str, at_ms: u64) -> FaultContext<'_> {
        FaultContext {
            site: FaultSite::Request,
            subject: AgentIdentifiers {
                node: Some(node),
                cluster: Some("clu_a"),
                agent: None,
            },
            endpoint: Some(Endpoint::Sync),
            step: None,
            at_ms,
        }
    }

    /// The numbers of `node`'s requests that trigger a fault, interleaved with requests from
    /// `others`.
    fn triggered_requests(
        fault_rules: &mut FaultRules,
        node: &str,
        others: &[&str],
        requests: u64,
    ) -> Vec<u64> {
        let triggers = |number: &u64| {
            for other in others {
                fault_rules.trigger(&sync_request(other, *number), |_| true);
            }
            !fault_rules
                .trigger(&sync_request(node, *number), |_| true)
                .is_empty()
        };
        (1..=requests).filter(triggers).collect()
    }

    #[test]
    fn faults_do_not_depend_on_other_agents() {
        let text = "name = \"some\"\nfault.reset = \"before\"\nwhen.probability = 0.3\ntimes = 20";
        let seeded = |seed| {
            let mut fault_rules = FaultRules::new(seed);
            fault_rules.add(rule(text), 0).unwrap();
            fault_rules
        };
        let fresh_rules = || seeded(7);
        let alone = triggered_requests(&mut fresh_rules(), "n-3", &[], 100);
        assert_eq!(alone.len(), 20, "`times` limits the injections: {alone:?}");
        let among = triggered_requests(&mut fresh_rules(), "n-3", &["n-1", "n-2", "n-4"], 100);
        assert_eq!(alone, among);
        assert_ne!(
            alone,
            triggered_requests(&mut fresh_rules(), "n-4", &[], 100)
        );
        assert_ne!(alone, triggered_requests(&mut seeded(8), "n-3", &[], 100));
    }

    #[test]
    fn rule_triggers_only_when_conditions_match() {
        let rows = [
            ("", (1..=10).collect()),
            ("when.from = 3\nwhen.to = 8\nwhen.every = 2", vec![3, 5, 7]),
            ("times = 2", vec![1, 2]),
            ("when.endpoint = \"enroll\"", vec![]),
            ("when.node = \"n-*\"", (1..=10).collect()),
            ("when.node = \"n\"", vec![]),
            ("when.cluster = \"clu_b\"", vec![]),
            ("when.after = \"4ms\"", (4..=10).collect()),
            ("lasts = \"4ms\"", vec![1, 2, 3]),
        ];
        for (extra, expected) in rows {
            let mut fault_rules = FaultRules::new(1);
            let text = format!("name = \"x\"\nfault.reset = \"before\"\n{extra}");
            fault_rules.add(rule(&text), 0).unwrap();
            assert_eq!(
                triggered_requests(&mut fault_rules, "n-1", &[], 10),
                expected,
                "{extra}"
            );
        }
    }

    #[test]
    fn only_a_426_without_an_endpoint_spares_the_manifest() {
        let spared = |text: &str| {
            let mut fault_rules = rules_from([format!("name = 'x'\n{text}").as_str()]);
            let is_spared = |endpoint: &Endpoint| {
                let request = FaultContext {
                    endpoint: Some(*endpoint),
                    ..sync_request("n-1", 1)
                };
                fault_rules.trigger(&request, |_| true).is_empty()
            };
            Endpoint::ALL
                .iter()
                .copied()
                .filter(is_spared)
                .collect::<Vec<_>>()
        };

        for fault in [
            "426",
            "'protocol_too_old'",
            "{ status = 426 }",
            "{ problem = 426 }",
            "{ problem = { code = 'protocol_too_old', release = '2026.12.1', empty = true } }",
            "{ page = 426 }",
        ] {
            assert_eq!(
                spared(&format!("fault = {fault}")),
                [Endpoint::Manifest],
                "{fault}"
            );
            let explicit = spared(&format!("fault = {fault}\nwhen.endpoint = 'manifest'"));
            assert!(!explicit.contains(&Endpoint::Manifest), "{fault}");
        }
        for fault in [
            "429",
            "503",
            "502",
            "{ page = 425 }",
            "{ reset = 'before' }",
        ] {
            assert!(spared(&format!("fault = {fault}")).is_empty(), "{fault}");
        }
    }

    #[test]
    fn first_rule_that_replaces_response_wins() {
        let mut fault_rules = rules_from([
            "name = \"first\"\nfault.problem = { code = \"internal\" }\nwhen.from = 2",
            "name = \"page\"\nfault.page = 502\nwhen.to = 3",
            "name = \"late\"\nfault.delay = \"1s\"",
        ]);
        let trigger = |fault_rules: &mut FaultRules| {
            let triggered = fault_rules.trigger(&sync_request("n-1", 1), |_| true);
            let names = triggered
                .iter()
                .map(|triggered| triggered.rule.name.clone());
            names.collect::<Vec<_>>()
        };
        assert_eq!(trigger(&mut fault_rules), ["page", "late"]);
        assert_eq!(trigger(&mut fault_rules), ["first", "late"]);
        let counts: Vec<u64> = fault_rules
            .rules()
            .iter()
            .map(|active| active.struck)
            .collect();
        assert_eq!(counts, [1, 1, 2]);
    }

    #[test]
    fn masked_fault_is_not_counted() {
        let mut fault_rules = rules_from([
            "name = \"half\"\nfault.json = \"half\"\ntimes = 2",
            "name = \"late\"\nfault.delay = \"1s\"",
            "name = \"page\"\nfault.page = 502\nwhen.from = 2\nwhen.to = 3",
            "name = \"lost\"\nfault.reset = \"after\"\nwhen.from = 3\nwhen.to = 3",
        ]);
        let mut trigger = || {
            let triggered = fault_rules.trigger(&sync_request("n-1", 1), |_| true);
            let names = triggered
                .iter()
                .map(|triggered| triggered.rule.name.clone());
            names.collect::<Vec<_>>()
        };
        assert_eq!(trigger(), ["half", "late"]);
        assert_eq!(trigger(), ["late", "page"]);
        assert_eq!(trigger(), ["late", "lost"]);
        assert_eq!(
            trigger(),
            ["half", "late"],
            "a masked fault does not count towards `times`"
        );
        let counts: Vec<u64> = fault_rules
            .rules()
            .iter()
            .map(|active| active.struck)
            .collect();
        assert_eq!(counts, [2, 4, 1, 1]);
    }

    #[test]
    fn undone_trigger_is_not_counted() {
        let mut fault_rules = rules_from([
            "name = \"other\"\nfault.delay = \"1s\"",
            "name = \"once\"\nfault.flip_bit = 1000\ntimes = 1",
        ]);
        let mut trigger = || fault_rules.trigger(&sync_request("n-1", 1), |_| true);
        let first = trigger();
        assert_eq!(trigger().len(), 1, "the one-time rule is exhausted");
        assert!(fault_rules.undo_trigger(&first[1]));
        let mut trigger = || fault_rules.trigger(&sync_request("n-1", 1), |_| true);
        assert_eq!([trigger().len(), trigger().len()], [2, 1]);
        let counts: Vec<u64> = fault_rules
            .rules()
            .iter()
            .map(|active| active.struck)
            .collect();
        assert_eq!(counts, [4, 1]);
    }

    #[test]
    fn both_cuts_trigger_before_response_length_is_known() {
        let mut fault_rules = rules_from([
            "name = \"far\"\nfault.close = { byte = 100000 }",
            "name = \"near\"\nfault.reset = { byte = 10 }",
        ]);
        assert_eq!(
            fault_rules.trigger(&sync_request("n-1", 1), |_| true).len(),
            2
        );
    }

    #[test]
    fn random_position_varies_between_requests() {
        for fault in [
            "reset = \"anywhere\"",
            "close = \"anywhere\"",
            "hang = \"anywhere\"",
            "flip_bit = \"anywhere\"",
        ] {
            let injection = rule(&format!("name = \"x\"\nfault.{fault}"));
            assert!(injection.rule.is_random());
            let mut fault_rules = FaultRules::new(1);
            fault_rules.add(injection, 0).unwrap();
            let mut byte = || match fault_rules.trigger(&sync_request("n-1", 1), |_| true)[0]
                .rule
                .fault
            {
                Fault::FlipBit(bit) => bit.byte(1_000),
                ref fault => fault.cut().unwrap().bytes_sent(1_000),
            };
            let bytes: Vec<u64> = (0..100).map(|_| byte()).collect();
            let is_in = |range: std::ops::Range<u64>| bytes.iter().any(|byte| range.contains(byte));
            assert!(
                is_in(0..200) && is_in(400..600) && is_in(800..1_000),
                "{fault}: {bytes:?}"
            );
        }
    }

    #[test]
    fn share_selects_stable_subset_of_agents() {
        let mut fault_rules = FaultRules::new(1);
        let text = "name = \"x\"\nfault = \"revoke\"\nwhen.share = 0.25";
        fault_rules.add(rule(text), 0).unwrap();
        let mut affected_nodes = || {
            let nodes = (0..1_000).map(|number| format!("n-{number}"));
            nodes
                .filter(|node| {
                    !fault_rules
                        .trigger(&sync_request(node, 1), |_| true)
                        .is_empty()
                })
                .collect::<Vec<_>>()
        };
        let first = affected_nodes();
        assert!((200..300).contains(&first.len()), "{}", first.len());
        assert_eq!(first, affected_nodes());
    }

    #[test]
    fn rule_can_be_replaced_expired_and_cleared() {
        let mut fault_rules = FaultRules::new(1);
        let first = fault_rules
            .add(rule("name = \"x\"\nfault = \"revoke\""), 0)
            .unwrap();
        let second = fault_rules
            .add(rule("name = \"x\"\nfault.reset = \"after\""), 0)
            .unwrap();
        assert_ne!(first, second);
        assert_eq!(fault_rules.rules().len(), 1);
        let triggers = |fault_rules: &mut FaultRules, at_ms| {
            !fault_rules
                .trigger(&sync_request("n-1", at_ms), |_| true)
                .is_empty()
        };
        assert!(triggers(&mut fault_rules, 599_999));
        assert!(
            !triggers(&mut fault_rules, 600_000),
            "a rule expires after ten minutes by default"
        );
        assert_eq!(fault_rules.clear(|active| active.id == second).len(), 1);
        assert!(!triggers(&mut fault_rules, 0));
    }

    #[test]
    fn clearing_rule_preserves_other_counters() {
        let mut fault_rules = FaultRules::new(1);
        for (name, times) in [("first", 1), ("second", 3), ("third", 2)] {
            let text = format!("name = \"{name}\"\nfault.delay = \"1s\"\ntimes = {times}");
            fault_rules.add(rule(&text), 0).unwrap();
        }
        let names = |fault_rules: &mut FaultRules| {
            let triggered = fault_rules.trigger(&sync_request("n-1", 1), |_| true);
            let names = triggered
                .iter()
                .map(|triggered| triggered.rule.name.to_string());
            names.collect::<Vec<_>>()
        };
        assert_eq!(names(&mut fault_rules), ["first", "second", "third"]);
        fault_rules.clear(|active| active.rule.name.as_str() == "second");
        assert_eq!(names(&mut fault_rules), ["third"]);
        assert_eq!(names(&mut fault_rules), [""; 0]);
    }
}
