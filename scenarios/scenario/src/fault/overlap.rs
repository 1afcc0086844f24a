//! Finds rules that hide each other because they are active together and their faults are
//! exclusive.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use results::Window;

use super::FaultSite;
use super::active::RULES_MAX;
use super::catalog::Fault;
use super::catalog::{Document, Operation};
use super::lifetime::Lifetime;
use super::pattern::Pattern;
use super::rule::FaultRule;
use crate::fault::pattern::NamePatterns;
use crate::setup::population::Population;
use crate::setup::version::VersionRange;

/// A period in which `hidden` has no effect on the events that `by` also selects.
#[derive(Debug)]
pub(super) struct Overlap<'a> {
    pub(super) hidden: &'a str,
    pub(super) by: &'a str,
    pub(super) window: Window,
}

/// The first overlap of each hidden timeline rule. A rule that skips some events hides nothing for
/// long, and one with a `probability` is background noise, so neither is reported.
pub(super) fn find<'a>(lifetimes: &[Lifetime<'a>], populations: &[Population]) -> Vec<Overlap<'a>> {
    let mut overlaps = BTreeMap::new();
    let mut active: Vec<&Lifetime<'a>> = Vec::new();
    for later in lifetimes {
        if later.is_from_profile || later.is_empty() || later.rule().when.probability.is_some() {
            continue;
        }
        active.retain(|earlier| earlier.window.until > later.added_at);
        // A run rejects further rules, so they hide nothing.
        if active.len() >= RULES_MAX {
            continue;
        }
        for earlier in &active {
            let window = Window {
                from: earlier.window.from.max(later.window.from),
                until: earlier.window.until.min(later.window.until),
            };
            if window.from < window.until
                && let Some((by, hidden)) = hiding_order(earlier.rule(), later.rule())
                && selects_every_event(by)
                && !overlaps.contains_key(hidden.name.as_str())
                && may_select_same_event(by, hidden, populations)
            {
                let by = by.name.as_str();
                let hidden = hidden.name.as_str();
                overlaps.insert(hidden, Overlap { hidden, by, window });
            }
        }
        active.push(later);
    }
    overlaps.into_values().collect()
}

/// The rule that takes effect and the one that does not, if an event cannot have both faults.
fn hiding_order<'a>(
    earlier: &'a FaultRule,
    later: &'a FaultRule,
) -> Option<(&'a FaultRule, &'a FaultRule)> {
    let first = &earlier.fault;
    let second = &later.fault;
    let site = first.site();
    let takes_one_fault = match site {
        FaultSite::Connection => matches!((first, second), (Fault::Tls(_), Fault::Tls(_))),
        FaultSite::Request => matches!((first, second), (Fault::Slow(_), Fault::Slow(_))),
        FaultSite::Departure | FaultSite::Task | FaultSite::Fetch | FaultSite::File => {
            // A task can have a fault of its own and break k3s as well, before and after.
            let breaks_k3s = |fault: &Fault| match fault {
                Fault::K3s(it) => Some(it.precedes_operation()),
                _ => None,
            };
            site == second.site()
                && first.is_at_host() == second.is_at_host()
                && breaks_k3s(first) == breaks_k3s(second)
        }
        FaultSite::Start | FaultSite::Api | FaultSite::Pods | FaultSite::NodeClock => false,
    };
    if takes_one_fault || prevents(first, second) {
        Some((earlier, later))
    } else if prevents(second, first) || overwrites(second, first) {
        Some((later, earlier))
    } else {
        None
    }
}

/// Whether `other` cannot affect a request that `fault` affects.
fn prevents(fault: &Fault, other: &Fault) -> bool {
    match (fault, other.site()) {
        (Fault::Partition, FaultSite::Connection | FaultSite::Request) => true,
        (Fault::Refuse, FaultSite::Connection) => *other != Fault::Refuse,
        (Fault::Refuse, FaultSite::Request) => true,
        (_, FaultSite::Request) => fault.masks(other),
        _ => false,
    }
}

/// Whether `fault` replaces the content that `earlier` changed.
fn overwrites(fault: &Fault, earlier: &Fault) -> bool {
    use Operation::{Again, Second, Withdrawn};
    matches!(
        (fault, earlier),
        (Fault::Document(Document::Foreign), Fault::Document(_))
            | (
                Fault::Operation(Again | Second | Withdrawn),
                Fault::Operation(Again | Second | Withdrawn)
            )
    )
}

fn selects_every_event(rule: &FaultRule) -> bool {
    rule.times.is_none() && rule.when.to.is_none() && rule.when.every.is_none_or(|it| it == 1)
}

fn may_select_same_event(a: &FaultRule, b: &FaultRule, populations: &[Population]) -> bool {
    /// Whether two conditions can both match. One that is not set matches everything.
    fn agree<T>(a: &Option<T>, b: &Option<T>, intersect: impl Fn(&T, &T) -> bool) -> bool {
        a.as_ref()
            .zip(b.as_ref())
            .is_none_or(|(a, b)| intersect(a, b))
    }
    let a_when = a.when_by_names();
    let b_when = b.when_by_names();
    Endpoint::ALL
        .iter()
        .any(|it| a.affects(Some(*it)) && b.affects(Some(*it)))
        && agree(&a_when.step, &b_when.step, |a, b| a == b)
        && agree(&a_when.agent, &b_when.agent, |a, b| a == b)
        && agree(
            &a_when.agent_version,
            &b_when.agent_version,
            VersionRange::intersects,
        )
        && agree(&a_when.node, &b_when.node, NamePatterns::intersect)
        && agree(&a_when.cluster, &b_when.cluster, NamePatterns::intersect)
        && agree(&a_when.label, &b_when.label, |a, b| {
            populations
                .iter()
                .any(|it| it.has_labels(a) && it.has_labels(b))
        })
}

impl NamePatterns {
    /// Whether some name can match both. Long lists are assumed to intersect, which bounds the
    /// time.
    fn intersect(&self, other: &Self) -> bool {
        const PAIRS_MAX: usize = 1_000;
        let covers = |pattern: &Pattern, other: &Pattern| match other {
            Pattern::Exact(name) => pattern.matches(name),
            Pattern::Prefix(prefix) | Pattern::Numbered(prefix) => {
                pattern.matches(&format!("{prefix}1"))
            }
        };
        self.0.len().saturating_mul(other.0.len()) > PAIRS_MAX
            || self
                .0
                .iter()
                .any(|a| other.0.iter().any(|b| covers(a, b) || covers(b, a)))
    }
}
