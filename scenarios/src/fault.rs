//! What goes wrong, as data: one type of rule, which scenario files, the control API and the command line all write alike.
//!
//! - [`kind`]: everything that can go wrong.
//! - this file: a [`FaultRule`], whom it meets and how often.
//! - [`board`]: the rules in force, and the one function that decides whom they strike.
//! - [`profile`]: rules that a portal begins with.
//!
//! Nothing here does anything: portal, wire and nodes do what a [`Fault`] says.

pub mod board;
pub mod kind;
pub mod profile;

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::operation::Step;
use protocol::problem::ProblemCode;
use record::result::Protocol;
use serde_json::Value;
use toml::de::DeValue;

pub use board::{Board, FaultId, InForce, Meeting, Struck};
pub use kind::Fault;
use kind::{Bit, Cut, Http, Json};
pub use profile::Profile;

use crate::form::leaf::{ByName, Count, Name, Positive, Span, as_json, duration_text};
use crate::form::{At, Keyed as _, Node, Reader, Written, syntax, table};
use crate::mistake::{Found, Mistakes, Origin, Suggestion, shown};
use crate::node::Cost;
use crate::population::{Population, protocol_of};
use crate::share::Share;

/// A number of requests.
type Requests = Count<1, 1_000_000_000>;

table! {
    /// A fault with its selection, frequency and duration.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FaultRule {
        /// The name used for counting and clearing. It replaces any rule with the same name.
        name: String as Name, required;
        /// The affected requests or nodes. Default: all.
        when: When as When, or(When::default());
        /// The fault to inject.
        fault: Fault as Fault, required;
        /// The maximum number of injections per agent. Default: unlimited.
        times: Option<u64> as Requests, maybe;
        /// How long the rule is active, or "until_cleared". Default 10m.
        lasts: Lasting as Lasting, or(Lasting::For(FORGOTTEN));
    }
    checked by check
}

table! {
    /// Whom a rule strikes: all that is written must be so.
    #[derive(Debug, Clone, PartialEq, Default)]
    pub struct When {
        /// Requests to this endpoint.
        endpoint: Option<Endpoint> as Endpoint, maybe;
        /// Runs of this step, in any operation.
        step: Option<Step> as Step, maybe;
        /// This agent.
        agent: Option<AgentId> as AgentId, maybe;
        /// One or more node names. A trailing * matches any suffix, and a trailing # a number.
        node: Option<Names> as Names, maybe;
        /// Cluster IDs, with the same patterns as `node`.
        cluster: Option<Names> as Names, maybe;
        /// Nodes of populations with all of these labels. Scenarios only.
        label: Option<BTreeMap<String, String>> as ByName<String>, maybe;
        /// A random but fixed share of the agents, approximately this large.
        share: Option<Share> as Share, maybe;
        /// The first affected request of each agent, counted from the rule's start. Node faults count tasks, writes or starts.
        /// Default 1.
        from: Option<u64> as Requests, maybe;
        /// The last affected request. Default: unlimited.
        to: Option<u64> as Requests, maybe;
        /// Affect every Nth request, starting with the first. Default 1.
        every: Option<u64> as Requests, maybe;
        /// The probability of each injection. Default 1.
        probability: Option<Share> as Share, maybe;
        /// The delay between the rule's start and its first injection. Default 0s.
        after: Duration as Span, or(Duration::ZERO);
    }
}

/// What a fault happens to; it says by what a rule can pick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Site {
    /// A connection to the portal, before anybody knows whose it is.
    Connection,
    /// A request at the portal, and its answer.
    Request,
    /// A request as it leaves its node.
    Departure,
    /// A task of a node.
    Task,
    /// A program or an image that a node fetches.
    Fetch,
    /// A file that a node writes.
    File,
    /// A node's start.
    Start,
    /// The Kubernetes API of a cluster, for as long as the rule is in force.
    Api,
    /// What runs on a node, for as long as the rule is in force.
    Pods,
    /// A node's clock, for as long as the rule is in force.
    NodeClock,
}

impl Site {
    /// Whether it is a node's, and so nothing that a portal can do.
    pub fn is_at_node(self) -> bool {
        !matches!(self, Self::Connection | Self::Request)
    }

    /// Whether it is a state and no occasion: it is so or not, and cannot be counted.
    fn is_state(self) -> bool {
        matches!(self, Self::Api | Self::Pods | Self::NodeClock)
    }
}

impl Fault {
    /// What it happens to.
    pub fn site(&self) -> Site {
        match self {
            Self::Refuse | Self::Tls(_) => Site::Connection,
            Self::Partition => Site::Departure,
            Self::Task(_) | Self::Crash(_) => Site::Task,
            Self::Fetch(_) => Site::Fetch,
            Self::Disk(_) => Site::File,
            Self::BootDelay(_) => Site::Start,
            Self::ApiDown => Site::Api,
            Self::Unhealthy => Site::Pods,
            Self::NodeClock(_) => Site::NodeClock,
            Self::Revoke
            | Self::Pause
            | Self::Delay(_)
            | Self::Reset(_)
            | Self::Close(_)
            | Self::Hang(_)
            | Self::Slow(_)
            | Self::FlipBit(_)
            | Self::Framing(_)
            | Self::Http(_)
            | Self::Problem(_)
            | Self::Page(_)
            | Self::Redirect(_)
            | Self::ContentType(_)
            | Self::Json(_)
            | Self::Clock(_)
            | Self::DateOffsetMs(_)
            | Self::Document(_)
            | Self::Operation(_)
            | Self::Manifest(_)
            | Self::Snapshot(_) => Site::Request,
        }
    }

    /// How much of the answer is sent, where this ends the connection.
    pub fn cut(&self) -> Option<Cut> {
        match self {
            Self::Reset(cut) | Self::Close(cut) | Self::Hang(cut) => Some(*cut),
            _ => None,
        }
    }

    /// The same with a place in the answer where that is left to chance; nothing where it is not. `draw` is a number from 0 to
    /// 1, below 1.
    fn placed(&self, draw: f64) -> Option<Self> {
        let share = Share::new(draw)?;
        match self {
            Self::Reset(Cut::Anywhere) => Some(Self::Reset(Cut::Part(share))),
            Self::Close(Cut::Anywhere) => Some(Self::Close(Cut::Part(share))),
            Self::Hang(Cut::Anywhere) => Some(Self::Hang(Cut::Part(share))),
            Self::FlipBit(Bit::Anywhere) => Some(Self::FlipBit(Bit::Behind(share))),
            _ => None,
        }
    }

    /// Whether nobody can see anything of another fault of the same request behind this one.
    fn hides(&self, other: &Self) -> bool {
        let is_instead = matches!(other, Self::Problem(_) | Self::Page(_) | Self::Redirect(_));
        let is_said = matches!(
            other,
            Self::Document(_) | Self::Operation(_) | Self::Manifest(_) | Self::Snapshot(_)
        );
        let is_written = matches!(
            other,
            Self::ContentType(_) | Self::Json(_) | Self::DateOffsetMs(_)
        );
        match (self, self.cut()) {
            // Not a byte is sent. What comes before there is an answer has happened all the same.
            (_, Some(Cut::Before | Cut::After)) => !matches!(
                other,
                Self::Revoke | Self::Pause | Self::Delay(_) | Self::Clock(_)
            ),
            (Self::Problem(problem), _) => {
                is_instead || is_said || (problem.empty && matches!(other, Self::Json(_)))
            }
            (Self::Page(_) | Self::Redirect(_), _) => is_instead || is_said || is_written,
            (Self::Snapshot(_), _) => matches!(other, Self::Snapshot(_)),
            (Self::Http(Http::NoDate), _) => matches!(other, Self::DateOffsetMs(_)),
            (Self::Framing(_), _) => *other == Self::Http(Http::Chunked),
            _ => false,
        }
    }

    /// Why it does nothing to anybody, as it is written; nothing where it does.
    fn is_nothing(&self) -> Option<&'static str> {
        let is_nothing = match self {
            Self::Delay(cost) | Self::BootDelay(cost) => *cost == Cost::Fixed(Duration::ZERO),
            Self::Clock(clock) | Self::NodeClock(clock) => {
                (clock.offset_ms, clock.drift_ppm) == (0, 0)
            }
            Self::DateOffsetMs(offset_ms) => *offset_ms == 0,
            _ => false,
        };
        if is_nothing {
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

    /// How it is written: `reset`.
    pub fn name(&self) -> &'static str {
        self.key()
    }

    /// Whether it can do anything to requests to an endpoint; to none where they go to no endpoint.
    fn is_of(&self, endpoint: Option<Endpoint>) -> bool {
        match self {
            Self::Document(_) | Self::Operation(_) => endpoint == Some(Endpoint::Sync),
            Self::Manifest(_) => endpoint == Some(Endpoint::Manifest),
            Self::Snapshot(_) => endpoint == Some(Endpoint::CheckIn),
            // Who enrolls has no identity yet.
            Self::Revoke => !matches!(endpoint, None | Some(Endpoint::Enroll | Endpoint::CheckIn)),
            // No other answer says what time it is.
            Self::Json(Json::Milliseconds) => {
                matches!(endpoint, Some(Endpoint::Enroll | Endpoint::Sync))
            }
            _ => true,
        }
    }

    /// Whether it is known how often it strikes. At an address that is closed nobody is there to count.
    pub fn is_counted(&self) -> bool {
        *self != Self::Refuse
    }

    /// Why a rule with this fault cannot pick by something; nothing where it can.
    fn is_not_picked_by(&self, picks: Picks) -> Option<&'static str> {
        const UNKNOWN: &str = "the agent and endpoint are unknown when a connection opens";
        const NODE: &str = "node faults select by node name";
        const STATE: &str = "it applies continuously while the rule is active";
        let site = self.site();
        match (site, picks) {
            // An address is closed for everybody or for nobody.
            (Site::Connection, Picks::Chance) => (*self == Self::Refuse).then_some(UNKNOWN),
            (Site::Connection, _) => Some(UNKNOWN),
            (Site::Request | Site::Departure, Picks::Step) => Some("requests have no step"),
            (Site::Request, _) => None,
            (_, Picks::Agent) => Some(NODE),
            (Site::Api, Picks::Node) => Some("a cluster's servers share one API"),
            (Site::Departure, _) | (Site::Task, Picks::Step) => None,
            (_, Picks::Endpoint) => Some("it does not affect requests"),
            (_, Picks::Step) => Some("it does not affect steps"),
            (_, Picks::Occasions | Picks::Chance) => site.is_state().then_some(STATE),
            (_, Picks::Node | Picks::Cluster) => None,
        }
    }
}

/// What a key of `when` picks by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Picks {
    /// An agent's identity.
    Agent,
    /// The names of nodes.
    Node,
    /// Clusters, or a part of all there are.
    Cluster,
    /// An endpoint.
    Endpoint,
    /// A step.
    Step,
    /// The number of an occasion.
    Occasions,
    /// Chance, at each occasion.
    Chance,
}

/// Tells what a rule picks by and its fault cannot be picked by: it would never strike.
fn check(rule: &FaultRule, node: &Node<'_>, reader: &mut Reader) -> Option<()> {
    let When {
        endpoint,
        step,
        agent,
        node: of_node,
        cluster,
        label,
        share,
        from,
        to,
        every,
        probability,
        after: _,
    } = &rule.when;
    let written = [
        ("agent", Picks::Agent, agent.is_some()),
        ("node", Picks::Node, of_node.is_some()),
        ("cluster", Picks::Cluster, cluster.is_some()),
        ("label", Picks::Node, label.is_some()),
        ("share", Picks::Cluster, share.is_some()),
        ("endpoint", Picks::Endpoint, endpoint.is_some()),
        ("step", Picks::Step, step.is_some()),
        ("from", Picks::Occasions, from.is_some()),
        ("to", Picks::Occasions, to.is_some()),
        ("every", Picks::Occasions, every.is_some()),
        ("probability", Picks::Chance, probability.is_some()),
    ];
    let name = rule.fault.name();
    let mut is_right = true;
    for (key, picks, _) in written.into_iter().filter(|(_, _, is_there)| *is_there) {
        if let Some(why) = rule.fault.is_not_picked_by(picks) {
            let what = format!("`when.{key}` does not apply to `{name}`: {why}");
            reader.wrong(node, what, None);
            is_right = false;
        }
    }
    if let Some(why) = rule.fault.is_nothing() {
        reader.wrong(node, format!("`{name}`: {why}"), None);
        is_right = false;
    }
    for (key, share) in [("share", share), ("probability", probability)] {
        if share.is_some_and(|share| share.get() == 0.0) {
            let what = format!("`when.{key}` is 0: it would never trigger");
            reader.wrong(node, what, None);
            is_right = false;
        }
    }
    if rule.times.is_some() && rule.fault.site().is_state() {
        let what = format!("`times` does not apply to `{name}`, which is continuous; use `lasts`");
        reader.wrong(node, what, None);
        is_right = false;
    }
    if rule.times.is_some() && rule.fault == Fault::Refuse {
        let what = "`times` does not apply to `refuse`; use `lasts`";
        reader.wrong(node, what, None);
        is_right = false;
    }
    if let Lasting::For(lasts) = rule.lasts
        && rule.when.after >= lasts
    {
        let (after, lasts) = (duration_text(rule.when.after), duration_text(lasts));
        let what = format!(
            "`when.after` is {after}, but the rule expires after {lasts}: it would never trigger"
        );
        reader.wrong(node, what, None);
        is_right = false;
    }
    if let Some(endpoint) = endpoint
        && !rule.fault.is_of(Some(*endpoint))
    {
        let what = format!("`{name}` does nothing to requests to {}", endpoint.label());
        reader.wrong(node, what, None);
        is_right = false;
    }
    let has_no_id = matches!(endpoint, Some(Endpoint::Enroll | Endpoint::CheckIn))
        || matches!(rule.fault, Fault::Snapshot(_));
    if agent.is_some() && has_no_id {
        let what = "`when.agent` cannot match enrollments or check-ins, which carry no agent ID; use `when.node`";
        reader.wrong(node, what, None);
        is_right = false;
    }
    if label.is_some() && of_node.is_some() {
        let what = "`when` names nodes twice, by `node` and by `label`";
        reader.wrong(node, what, None);
        is_right = false;
    }
    if let (Some(from), Some(to)) = (from, to)
        && from > to
    {
        let what = format!("`when` selects requests {from} to {to}, an empty range");
        reader.wrong(node, what, None);
        is_right = false;
    }
    is_right.then_some(())
}

/// How long a rule is in force that says nothing about it.
const FORGOTTEN: Duration = Duration::from_secs(600);

/// How long a rule is in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lasting {
    /// So long.
    For(Duration),
    /// Until somebody clears it.
    UntilCleared,
}

const UNTIL_CLEARED: &str = "until_cleared";

impl Written for Lasting {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text.as_ref() == UNTIL_CLEARED => Some(Self::UntilCleared),
            // Whoever writes a word does not mean a number with a unit.
            DeValue::String(text) if !text.contains(|char: char| char.is_ascii_digit()) => {
                let what = format!("`{}` is not a duration", shown(text));
                let write = Suggestion::Write(format!(
                    "\"{UNTIL_CLEARED}\", or a duration such as \"10m\""
                ));
                reader.wrong(node, what, Some(write));
                None
            }
            _ => Positive::read(node, reader).map(|span| Self::For(span.0)),
        }
    }

    fn schema() -> Value {
        serde_json::json!({ "oneOf": [{ "const": UNTIL_CLEARED }, Positive::schema()] })
    }
}

/// One or several names, or how names begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names(Vec<Pattern>);

impl Names {
    /// Whether a name is one of them.
    pub fn mean(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.means(name))
    }

    /// How many there are, where each is written out.
    fn count(&self) -> Option<u64> {
        let is_one = |pattern: &Pattern| matches!(pattern, Pattern::Just(_));
        self.0.iter().all(is_one).then_some(self.0.len() as u64)
    }
}

impl Written for Names {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Array(_) = node.value else {
            return Pattern::read(node, reader).map(|pattern| Self(vec![pattern]));
        };
        let patterns = Vec::<At<Pattern>>::read(node, reader)?;
        if patterns.is_empty() {
            reader.wrong(node, "is empty: the rule would never trigger", None);
            return None;
        }
        Some(Self(patterns.into_iter().map(|at| at.value).collect()))
    }

    fn schema() -> Value {
        serde_json::json!({ "oneOf": [Pattern::schema(), Vec::<At<Pattern>>::schema()] })
    }
}

/// A name, or how names begin.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Pattern {
    /// This one.
    Just(String),
    /// All that begin so.
    Begins(String),
    /// All that begin so and go on with a number.
    Numbered(String),
}

impl Pattern {
    fn means(&self, name: &str) -> bool {
        match self {
            Self::Just(whole) => name == whole,
            Self::Begins(start) => name.starts_with(start),
            Self::Numbered(start) => name.strip_prefix(start.as_str()).is_some_and(|number| {
                !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
            }),
        }
    }
}

impl Written for Pattern {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = String::read(node, reader)?;
        let (start, pattern) = match (text.strip_suffix('*'), text.strip_suffix('#')) {
            (Some(start), _) => (start, Self::Begins(start.to_owned())),
            (None, Some(start)) => (start, Self::Numbered(start.to_owned())),
            (None, None) => (text.as_str(), Self::Just(text.clone())),
        };
        if start.contains(['*', '#']) || text.is_empty() {
            let text = shown(&text);
            let what = format!("`{text}` is not a valid name: * or # is allowed only at the end");
            reader.wrong(node, what, None);
            return None;
        }
        Some(pattern)
    }

    fn schema() -> Value {
        serde_json::json!({ "type": "string", "pattern": r"^([^*#]+[*#]?|[*#])$" })
    }
}

impl FaultRule {
    /// Whether all it can strike among so many agents may be spared by chance, where each gives the rule one occasion: once in
    /// a thousand runs or more often.
    pub fn may_spare(&self, agents: u64) -> bool {
        let When {
            agent,
            node,
            share,
            probability,
            ..
        } = &self.when;
        let named = match agent {
            Some(_) => Some(1),
            None => node.as_ref().and_then(Names::count),
        };
        let agents = named.map_or(agents, |named| named.min(agents));
        let some = |share: &Option<Share>| share.map_or(1.0, Share::get);
        let spares_one = 1.0 - some(share) * some(probability);
        spares_one.powf(agents as f64) > 0.001
    }

    /// What those speak whom it can strike; none where all can be.
    pub(crate) fn protocol(&self) -> Option<Protocol> {
        let is_of = |endpoint: &Endpoint| self.fault.is_of(Some(*endpoint));
        let mut endpoints = Endpoint::ALL.iter().filter(|endpoint| is_of(endpoint));
        let first = endpoints.next().filter(|_| !self.fault.site().is_at_node());
        match (first, self.when.endpoint) {
            // What happens to nodes happens to those of pbx-agent.
            (None, _) => Some(Protocol::Pbx),
            (_, Some(endpoint)) => Some(protocol_of(endpoint)),
            (Some(first), None) => {
                let first = protocol_of(*first);
                let is_one = endpoints.all(|endpoint| protocol_of(*endpoint) == first);
                is_one.then_some(first)
            }
        }
    }

    /// Whether it leaves anything to chance.
    pub fn is_of_chance(&self) -> bool {
        let drawn = matches!(
            &self.fault,
            Fault::Delay(cost) | Fault::BootDelay(cost) if !matches!(cost, Cost::Fixed(_))
        );
        self.when.probability.is_some() || drawn || self.fault.placed(0.0).is_some()
    }

    /// The JSON Schema of a rule.
    pub fn schema() -> Value {
        <Self as Written>::schema()
    }

    /// As a person would say it.
    pub fn text(&self) -> String {
        let lasts = match self.lasts {
            Lasting::For(duration) => format!("for {}", duration_text(duration)),
            Lasting::UntilCleared => "until it is cleared".to_owned(),
        };
        let mut text = format!("fault `{}`: {}", self.name, self.fault.name());
        if let Some(endpoint) = self.when.endpoint {
            text.push_str(&format!(" at `{}`", endpoint.label()));
        }
        if let Some(share) = self.when.share {
            text.push_str(&format!(" for about {share} of the agents"));
        }
        format!("{text}, {lasts}")
    }
}

/// A rule and how it was written: what others are shown and handed on.
#[derive(Debug, Clone, PartialEq)]
pub struct Injection {
    /// The rule.
    pub rule: FaultRule,
    /// The same as JSON: the body of the control API.
    pub written: Value,
}

impl Written for Injection {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let rule = FaultRule::read(node, reader)?;
        let written = as_json(node, reader)?;
        Some(Self { rule, written })
    }

    fn schema() -> Value {
        FaultRule::schema()
    }
}

impl Injection {
    /// The same rule with names of nodes in place of labels, for whoever knows no populations. `called` says what the nodes
    /// of a population are called, as `when.node` has it.
    #[must_use]
    pub fn by_names(&self, populations: &[Population], called: impl Fn(&str) -> String) -> Self {
        let Some(labels) = &self.rule.when.label else {
            return self.clone();
        };
        let meant = populations.iter().filter(|it| it.has_labels(labels));
        let names: Vec<String> = meant.map(|it| called(&it.name)).collect();
        let mut written = self.written.clone();
        if let Some(when) = written["when"].as_object_mut() {
            when.remove("label");
            when.insert("node".to_owned(), names.into());
        }
        // A label that no population has is a mistake in its scenario.
        Self::from_json(&written).unwrap_or_else(|_| self.clone())
    }

    /// Reads a rule from TOML, as it stands behind `inject` in a scenario. `file` is what the mistakes call it.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn parse(file: &str, text: &str) -> Result<Self, Mistakes> {
        let mut reader = Reader::default();
        let read = syntax::with_tree(text, &mut reader, Self::read);
        match read {
            Some(read) if reader.found.is_empty() => Ok(read),
            _ => Err(Mistakes::new(file, text, reader.found)),
        }
    }

    /// Reads a rule from JSON of the same form. Members that are null are left out.
    ///
    /// # Errors
    /// Everything that is wrong with it; its places are the members' names.
    pub fn from_json(json: &Value) -> Result<Self, Mistakes> {
        let unsaid = |what: String| {
            let found = Found {
                origin: Origin::File(0..0),
                key: String::new(),
                what,
                suggestion: None,
            };
            Mistakes::new("body", "", vec![found])
        };
        let why = match json {
            Value::Object(members) if !members.is_empty() => None,
            Value::Object(_) => Some("is empty: a rule needs a name and a fault"),
            _ => Some("is not an object: a rule needs a name and a fault"),
        };
        if let Some(why) = why {
            return Err(unsaid(why.to_owned()));
        }
        let text = toml::to_string(&without_nulls(json)).map_err(|why| unsaid(why.to_string()))?;
        Self::parse("body", &text)
    }
}

/// Takes a text that a rule can be called by.
///
/// # Errors
/// What is wrong with it.
pub fn name(text: &str) -> Result<String, String> {
    Name::new(text.to_owned()).map(|name| name.0)
}

/// TOML has no null; where it is written in JSON nothing is said.
fn without_nulls(json: &Value) -> Value {
    match json {
        Value::Object(members) => {
            let said = members.iter().filter(|(_, value)| !value.is_null());
            said.map(|(name, value)| (name.clone(), without_nulls(value)))
                .collect()
        }
        Value::Array(values) => values.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_never_strike_is_refused_with_what_was_meant() {
        let refused = |more: Value| {
            let mut rule = serde_json::json!({ "name": "x", "fault": { "reset": "before" } });
            for (key, value) in more.as_object().unwrap() {
                rule[key] = value.clone();
            }
            Injection::from_json(&rule).unwrap_err().to_string()
        };
        let agent = "agt_00000000000000000000";
        let rows = [
            (
                serde_json::json!({ "lasts": "forever" }),
                "`forever` is not a duration; write \"until_cleared\", or a duration such as \"10m\"",
            ),
            (
                serde_json::json!({ "lasts": 0 }),
                "lasts: must be longer than zero",
            ),
            (
                serde_json::json!({ "when": { "endpoint": "enroll", "agent": agent } }),
                "cannot match enrollments or check-ins, which carry no agent ID; use `when.node`",
            ),
            (
                serde_json::json!({ "fault": { "snapshot": "no_nginx" }, "when": { "agent": agent } }),
                "cannot match enrollments or check-ins, which carry no agent ID; use `when.node`",
            ),
            (
                serde_json::json!({ "fault": { "reset": "before", "refuse": true } }),
                "refuse: takes no parameters; write \"refuse\" in place of the table",
            ),
        ];
        for (more, due) in rows {
            let told = refused(more);
            assert!(told.ends_with(due), "{told}");
        }
    }

    #[test]
    fn chance_spares_the_few_that_a_rule_names_and_not_a_fleet() {
        let may_spare = |when: Value| {
            let rule =
                serde_json::json!({ "name": "x", "fault": { "reset": "before" }, "when": when });
            Injection::from_json(&rule).unwrap().rule.may_spare(1000)
        };
        let half_of = |node: Value| serde_json::json!({ "probability": 0.5, "node": node });
        assert!(!may_spare(half_of(Value::Null)));
        assert!(!may_spare(half_of("edge-*".into())));
        assert!(may_spare(half_of("edge-1".into())));
        assert!(may_spare(half_of(vec!["edge-1", "edge-2"].into())));
        assert!(!may_spare(serde_json::json!({ "node": "edge-1" })));
    }
}
