//! Rejects a rule whose settings do not apply to its fault, or would keep it from ever triggering.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;
use results::population::Protocol;

use super::catalog::Fault;
use super::properties::{Endpoints, FaultSite};
use super::rule::{FaultRule, RuleDuration, UNTIL_CLEARED, When};
use crate::format::form::leaf::duration_text;
use crate::format::form::{Node, Reader};
use crate::format::short_forms::notation::Notation;
use crate::format::validation::Suggestion;
use crate::setup::node::Cost;

/// The property by which a key of `when` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Selector {
    Agent,
    Version,
    /// Node names.
    Node,
    /// Cluster IDs, or a share of the fleet.
    Cluster,
    Endpoint,
    Step,
    /// The sequence number of a request or another event.
    Sequence,
    /// A random draw for each event.
    Probability,
}

/// Reports settings that do not apply to the rule's fault or would keep it from ever triggering.
pub(super) fn check(rule: &FaultRule, node: &Node<'_>, reader: &mut Reader) -> Option<()> {
    let earlier_errors = reader.errors.len();
    check_selectors(rule, node, reader);
    check_effect(rule, node, reader);
    check_selection(rule, node, reader);
    (reader.errors.len() == earlier_errors).then_some(())
}

/// Reports the keys of `when` that do not apply to the fault.
fn check_selectors(rule: &FaultRule, node: &Node<'_>, reader: &mut Reader) {
    let When {
        endpoint,
        step,
        agent,
        agent_version,
        node: node_patterns,
        cluster,
        label,
        share,
        from,
        to,
        every,
        probability,
        after: _,
        // Checked with the scenario, in `timeline::inject`.
        population: _,
    } = &rule.when;
    let keys = [
        ("agent", Selector::Agent, agent.is_some()),
        ("agent_version", Selector::Version, agent_version.is_some()),
        ("node", Selector::Node, node_patterns.is_some()),
        ("cluster", Selector::Cluster, cluster.is_some()),
        ("label", Selector::Node, label.is_some()),
        ("share", Selector::Cluster, share.is_some()),
        ("endpoint", Selector::Endpoint, endpoint.is_some()),
        ("step", Selector::Step, step.is_some()),
        ("from", Selector::Sequence, from.is_some()),
        ("to", Selector::Sequence, to.is_some()),
        ("every", Selector::Sequence, every.is_some()),
        ("probability", Selector::Probability, probability.is_some()),
    ];

    let name = rule.fault.name();
    for (key, selector, _) in keys.into_iter().filter(|(_, _, is_set)| *is_set) {
        if let Some(reason) = rule.fault.unsupported_reason(selector) {
            let message = format!("`when.{key}` does not apply to `{name}`: {reason}");
            let suggestion = (rule.fault == Fault::Refuse).then(|| {
                // The mock portal cannot inject a partition, which happens at the nodes.
                let is_scenario = matches!(reader.notation, Notation::Toml | Notation::FaultOption);
                let selects_nodes = matches!(selector, Selector::Node | Selector::Cluster);
                Suggestion::Write(if is_scenario && selects_nodes {
                    let partition = reader.notation.show("fault = \"partition\"");
                    format!("{partition} for an outage of only some agents")
                } else {
                    let reset = reader.notation.show("fault = { reset = \"before\" }");
                    format!("{reset} to cut only some requests")
                })
            });
            reader.report(node, message, suggestion);
        }
    }
}

/// Reports parameters, shares and limits that would have no effect, or leave the rule without one.
fn check_effect(rule: &FaultRule, node: &Node<'_>, reader: &mut Reader) {
    let name = rule.fault.name();
    let when = &rule.when;
    if let Some(reason) = rule.fault.no_effect_reason() {
        reader.report(node, format!("`{name}`: {reason}"), None);
    }
    for (key, share) in [("share", when.share), ("probability", when.probability)] {
        if share.is_some_and(|share| share.get() == 0.0) {
            let message = format!("`when.{key}` is 0: it would never trigger");
            reader.report(node, message, None);
        }
    }

    if rule.times.is_some() && rule.fault.site().is_continuous() {
        let message =
            format!("`times` does not apply to `{name}`, which is continuous; use `lasts`");
        reader.report(node, message, None);
    }
    if rule.times.is_some() && rule.fault == Fault::Refuse {
        let message = "`times` does not apply to `refuse`; use `lasts`";
        reader.report(node, message, None);
    }

    if let RuleDuration::For(lasts) = rule.lasts
        && rule.when.after >= lasts
    {
        let after = duration_text(rule.when.after);
        let lasts = duration_text(lasts);
        let message = format!(
            "`when.after` is {after}, but the rule expires after {lasts}: it would never trigger"
        );
        let fix = if reader.notation == Notation::FaultOption {
            format!("at={after} to start the fault at that time of the run, or a longer `lasts`")
        } else {
            format!("a longer `lasts`, or `lasts = \"{UNTIL_CLEARED}\"`")
        };
        reader.report(node, message, Some(Suggestion::Write(fix)));
    }
}

/// Reports keys of `when` that contradict each other, or the requests that the fault can affect.
fn check_selection(rule: &FaultRule, node: &Node<'_>, reader: &mut Reader) {
    let name = rule.fault.name();
    let when = &rule.when;
    if let Some(endpoint) = when.endpoint
        && !rule.fault.applies_to(Some(endpoint))
    {
        let message = format!("`{name}` does nothing to requests to {}", endpoint.label());
        reader.report(node, message, None);
    }

    let has_no_id = matches!(when.endpoint, Some(Endpoint::Enroll | Endpoint::CheckIn))
        || matches!(
            rule.fault.properties().endpoints,
            Endpoints::Only(Endpoint::Enroll | Endpoint::CheckIn)
        );
    if when.agent.is_some() && has_no_id {
        let message = "`when.agent` cannot match enrollments or check-ins, which carry no agent ID; \
                       use `when.node`";
        reader.report(node, message, None);
    }
    if when.agent_version.is_some()
        && rule.protocol() == Some(Protocol::CheckIn)
        && !rule.fault.is_at_host()
    {
        reader.report(
            node,
            "`when.agent_version` cannot match check-ins, which carry no version",
            None,
        );
    }

    if when.label.is_some() && when.node.is_some() {
        let message = "`when` names nodes twice, by `node` and by `label`";
        reader.report(node, message, None);
    }
    if let (Some(from), Some(to)) = (when.from, when.to)
        && from > to
    {
        let message = format!("`when` selects requests {from} to {to}, an empty range");
        reader.report(node, message, None);
    }
}

impl Fault {
    /// The reason why the fault's parameters have no effect, if so.
    fn no_effect_reason(&self) -> Option<&'static str> {
        let is_zero = match self {
            Self::Delay(cost) | Self::BootDelay(cost) => *cost == Cost::Fixed(Duration::ZERO),
            Self::Clock(clock) | Self::NodeClock(clock) => {
                clock.offset_ms == 0 && clock.drift_ppm == 0
            }
            Self::DateOffsetMs(offset_ms) => *offset_ms == 0,
            _ => false,
        };
        if is_zero {
            return Some("all values are zero, so it has no effect");
        }
        match self {
            Self::Problem(problem)
                if problem.release.is_some() && problem.code != ProblemCode::ProtocolTooOld =>
            {
                Some("`release` applies only to `protocol_too_old`")
            }
            Self::Problem(problem)
                if problem.portal_time_offset_ms != 0 && problem.code != ProblemCode::ClockSkew =>
            {
                Some("`portal_time_offset_ms` applies only to `clock_skew`")
            }
            _ => None,
        }
    }

    /// The reason why a rule with this fault cannot use `selector`, if so.
    fn unsupported_reason(&self, selector: Selector) -> Option<&'static str> {
        const UNKNOWN: &str = "the agent and endpoint are unknown when a connection opens";
        const NODE: &str = "node faults select by node name";
        const STATE: &str = "it applies continuously while the rule is active";
        let site = self.site();
        match (site, selector) {
            // A closed port affects all clients.
            (FaultSite::Connection, Selector::Probability) => {
                (*self == Self::Refuse).then_some(UNKNOWN)
            }
            (FaultSite::Connection, _) => Some(UNKNOWN),
            (FaultSite::Request | FaultSite::Departure, Selector::Step) => {
                Some("requests have no step")
            }
            (FaultSite::Request, _) => None,
            (_, Selector::Agent | Selector::Version) => Some(NODE),
            (FaultSite::Api, Selector::Node) => Some("a cluster's servers share one API"),
            (_, Selector::Step) if self.is_at_host() => Some("check-in hosts have no steps"),
            (FaultSite::Departure, _) | (FaultSite::Task, Selector::Step) => None,
            (_, Selector::Endpoint) => Some("it does not affect requests"),
            (_, Selector::Step) => Some("it does not affect steps"),
            (_, Selector::Sequence | Selector::Probability) => {
                site.is_continuous().then_some(STATE)
            }
            (_, Selector::Node | Selector::Cluster) => None,
        }
    }
}
