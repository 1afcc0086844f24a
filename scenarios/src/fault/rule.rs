//! A fault rule, which selects the affected agents and the frequency of a fault.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::operation::Step;
use protocol::problem::ProblemCode;
use record::result::Protocol;
use serde_json::Value;
use toml::de::DeValue;

use super::catalog::{Bit, Cut, Document, Fault, Http, Json};
use crate::form::leaf::{ByName, Count, Name, Positive, Span, as_json, duration_text};
use crate::form::{FromToml, Keyed as _, Located, Node, Reader, syntax, table};
use crate::node::Cost;
use crate::population::{Population, protocol_of};
use crate::share::Share;
use crate::short_forms::LongForm;
use crate::short_forms::notation::Notation;
use crate::short_forms::schema::with_short_forms;
use crate::validation::{Suggestion, ValidationErrors, sanitize};
use crate::version::VersionRange;

/// A number of requests.
type Requests = Count<1, 1_000_000_000>;

table! {
    /// A fault with its selection, frequency and duration.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FaultRule {
        /// The name used for counting and clearing. In a scenario's timeline it must be unique. It replaces a rule of that name from
        /// the profile or the control API.
        name: String as Name, required;
        /// The affected requests or nodes. Default: all.
        when: When as When, or(When::default());
        /// The fault to inject.
        fault: Fault as Fault, required;
        /// The maximum number of injections per agent. Default: unlimited.
        times: Option<u64> as Requests, maybe;
        /// How long the rule is active, or "until_cleared". Default: until a later step of the scenario clears it, or 10m if
        /// there is no such step.
        lasts: RuleDuration as RuleDuration, or(RuleDuration::For(DEFAULT_DURATION));
    }
    checked by check
}

table! {
    /// The conditions under which a rule triggers. All that are set must match.
    #[derive(Debug, Clone, PartialEq, Default)]
    pub struct When {
        /// Requests to this endpoint.
        endpoint: Option<Endpoint> as Endpoint, maybe;
        /// Runs of this step, in any operation.
        step: Option<Step> as Step, maybe;
        /// This agent.
        agent: Option<AgentId> as AgentId, maybe;
        /// Requests of pbx agents that report this version, or one in a range such as { below = "1.5.0" }. A request without a
        /// version has that of the agent's latest enrollment or sync since the rule was added.
        agent_version: Option<VersionRange> as VersionRange, maybe;
        /// One or more node names. A trailing * matches any suffix, and a trailing # a number.
        node: Option<NamePatterns> as NamePatterns, maybe;
        /// Cluster IDs, with the same patterns as `node`.
        cluster: Option<NamePatterns> as NamePatterns, maybe;
        /// Nodes of this population. Scenarios only.
        population: Option<String> as Name, maybe;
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

/// The place at which a fault is injected. It determines which keys of `when` apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultSite {
    /// A new connection to the portal, before the agent is known.
    Connection,
    /// A request at the portal, and its response.
    Request,
    /// A request as it leaves its node.
    Departure,
    /// A task of a node.
    Task,
    /// A binary or image that a node downloads.
    Fetch,
    /// A file that a node writes.
    File,
    /// A node's boot.
    Start,
    /// The Kubernetes API of a cluster, while the rule is active.
    Api,
    /// The workloads on a node, while the rule is active.
    Pods,
    /// A node's clock, while the rule is active.
    NodeClock,
}

impl FaultSite {
    /// Whether the fault is injected at a node, which a portal cannot do.
    pub fn is_at_node(self) -> bool {
        !matches!(self, Self::Connection | Self::Request)
    }

    /// Whether the fault is a continuous state instead of a series of countable events.
    pub(super) fn is_continuous(self) -> bool {
        matches!(self, Self::Api | Self::Pods | Self::NodeClock)
    }
}

impl Fault {
    /// Where the fault is injected.
    pub fn site(&self) -> FaultSite {
        match self {
            Self::Refuse | Self::Tls(_) => FaultSite::Connection,
            Self::Partition => FaultSite::Departure,
            Self::Task(_) | Self::Crash(_) | Self::K3s(_) => FaultSite::Task,
            Self::Fetch(_) => FaultSite::Fetch,
            Self::Disk(_) => FaultSite::File,
            Self::BootDelay(_) => FaultSite::Start,
            Self::ApiDown => FaultSite::Api,
            Self::Unhealthy => FaultSite::Pods,
            Self::NodeClock(_) => FaultSite::NodeClock,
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
            | Self::Snapshot(_) => FaultSite::Request,
        }
    }

    /// The point at which the response is cut off, if this fault does so.
    pub fn cut(&self) -> Option<Cut> {
        match self {
            Self::Reset(cut) | Self::Close(cut) | Self::Hang(cut) => Some(*cut),
            _ => None,
        }
    }

    /// Resolves an `anywhere` position using `draw`, which is in `[0, 1)`. `None` if the fault has
    /// no random position.
    pub(super) fn with_random_position(&self, draw: f64) -> Option<Self> {
        let share = Share::new(draw)?;
        match self {
            Self::Reset(Cut::Anywhere) => Some(Self::Reset(Cut::Part(share))),
            Self::Close(Cut::Anywhere) => Some(Self::Close(Cut::Part(share))),
            Self::Hang(Cut::Anywhere) => Some(Self::Hang(Cut::Part(share))),
            Self::FlipBit(Bit::Anywhere) => Some(Self::FlipBit(Bit::Behind(share))),
            _ => None,
        }
    }

    /// Whether this fault makes `other` unobservable when both affect the same request.
    pub(super) fn masks(&self, other: &Self) -> bool {
        let replaces_response =
            matches!(other, Self::Problem(_) | Self::Page(_) | Self::Redirect(_));
        let alters_content = matches!(
            other,
            Self::Document(_) | Self::Operation(_) | Self::Manifest(_) | Self::Snapshot(_)
        );
        let alters_encoding = matches!(
            other,
            Self::ContentType(_) | Self::Json(_) | Self::DateOffsetMs(_)
        );
        match (self, self.cut()) {
            // No response is sent, but faults that act before the response still take effect.
            (_, Some(Cut::Before | Cut::After)) => !matches!(
                other,
                Self::Revoke | Self::Pause | Self::Delay(_) | Self::Clock(_)
            ),
            (Self::Problem(problem), _) => {
                replaces_response
                    || alters_content
                    || (problem.empty && matches!(other, Self::Json(_)))
            }
            (Self::Page(_) | Self::Redirect(_), _) => {
                replaces_response || alters_content || alters_encoding
            }
            (Self::Snapshot(_), _) => matches!(other, Self::Snapshot(_)),
            (Self::Manifest(_), _) => matches!(other, Self::Manifest(_)),
            (Self::ContentType(_), _) => matches!(other, Self::ContentType(_)),
            (Self::Json(Json::Empty), _) => matches!(other, Self::Json(_)),
            // The second would undo or overwrite the first.
            (Self::Document(first), _) => matches!(
                (first, other),
                (Document::Stale, Self::Document(Document::Ahead))
                    | (Document::Ahead, Self::Document(Document::Stale))
                    | (Document::ClearSecret, Self::Document(Document::OtherKey))
                    | (Document::OtherKey, Self::Document(Document::ClearSecret))
            ),
            (Self::Http(Http::NoDate), _) => matches!(other, Self::DateOffsetMs(_)),
            (Self::Framing(_), _) => matches!(other, Self::Framing(_) | Self::Http(Http::Chunked)),
            _ => false,
        }
    }

    /// The reason why the fault's parameters have no effect, if so.
    fn no_effect_reason(&self) -> Option<&'static str> {
        let is_zero = match self {
            Self::Delay(cost) | Self::BootDelay(cost) => *cost == Cost::Fixed(Duration::ZERO),
            Self::Clock(clock) | Self::NodeClock(clock) => {
                (clock.offset_ms, clock.drift_ppm) == (0, 0)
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

    /// The fault's key in a scenario file, such as `reset`.
    pub fn name(&self) -> &'static str {
        self.key()
    }

    /// Whether the fault can affect requests to `endpoint`. `None` is a request that matches no
    /// endpoint.
    pub(crate) fn applies_to(&self, endpoint: Option<Endpoint>) -> bool {
        match self {
            Self::Document(_) | Self::Operation(_) => endpoint == Some(Endpoint::Sync),
            Self::Manifest(_) => endpoint == Some(Endpoint::Manifest),
            Self::Snapshot(_) => endpoint == Some(Endpoint::CheckIn),
            // An agent that is enrolling has no identity to revoke.
            Self::Revoke => !matches!(endpoint, None | Some(Endpoint::Enroll | Endpoint::CheckIn)),
            // Only these responses contain the portal's time.
            Self::Json(Json::Milliseconds) => {
                matches!(endpoint, Some(Endpoint::Enroll | Endpoint::Sync))
            }
            _ => true,
        }
    }

    /// Whether injections are counted. Connections to a closed port cannot be.
    pub fn is_counted(&self) -> bool {
        *self != Self::Refuse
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
fn check(rule: &FaultRule, node: &Node<'_>, reader: &mut Reader) -> Option<()> {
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
    let mut is_valid = true;
    for (key, selector, _) in keys.into_iter().filter(|(_, _, is_set)| *is_set) {
        if let Some(reason) = rule.fault.unsupported_reason(selector) {
            let message = format!("`when.{key}` does not apply to `{name}`: {reason}");
            let suggestion = (rule.fault == Fault::Refuse).then(|| {
                let reset = reader.notation.show("fault = { reset = \"before\" }");
                Suggestion::Write(format!("{reset} to cut only some requests"))
            });
            reader.report(node, message, suggestion);
            is_valid = false;
        }
    }
    if let Some(reason) = rule.fault.no_effect_reason() {
        reader.report(node, format!("`{name}`: {reason}"), None);
        is_valid = false;
    }
    for (key, share) in [("share", share), ("probability", probability)] {
        if share.is_some_and(|share| share.get() == 0.0) {
            let message = format!("`when.{key}` is 0: it would never trigger");
            reader.report(node, message, None);
            is_valid = false;
        }
    }
    if rule.times.is_some() && rule.fault.site().is_continuous() {
        let message =
            format!("`times` does not apply to `{name}`, which is continuous; use `lasts`");
        reader.report(node, message, None);
        is_valid = false;
    }
    if rule.times.is_some() && rule.fault == Fault::Refuse {
        let message = "`times` does not apply to `refuse`; use `lasts`";
        reader.report(node, message, None);
        is_valid = false;
    }
    if let RuleDuration::For(lasts) = rule.lasts
        && rule.when.after >= lasts
    {
        let after = duration_text(rule.when.after);
        let lasts = duration_text(lasts);
        let message = format!(
            "`when.after` is {after}, but the rule expires after {lasts}: it would never trigger"
        );
        let fix = format!("a longer `lasts`, or `lasts = \"{UNTIL_CLEARED}\"`");
        reader.report(node, message, Some(Suggestion::Write(fix)));
        is_valid = false;
    }
    if let Some(endpoint) = endpoint
        && !rule.fault.applies_to(Some(*endpoint))
    {
        let message = format!("`{name}` does nothing to requests to {}", endpoint.label());
        reader.report(node, message, None);
        is_valid = false;
    }
    let has_no_id = matches!(endpoint, Some(Endpoint::Enroll | Endpoint::CheckIn))
        || matches!(rule.fault, Fault::Snapshot(_));
    if agent.is_some() && has_no_id {
        let message = "`when.agent` cannot match enrollments or check-ins, which carry no agent ID; use `when.node`";
        reader.report(node, message, None);
        is_valid = false;
    }
    if agent_version.is_some() && rule.protocol() == Some(Protocol::CheckIn) {
        reader.report(
            node,
            "`when.agent_version` cannot match check-ins, which carry no version",
            None,
        );
        is_valid = false;
    }
    if label.is_some() && node_patterns.is_some() {
        let message = "`when` names nodes twice, by `node` and by `label`";
        reader.report(node, message, None);
        is_valid = false;
    }
    if let (Some(from), Some(to)) = (from, to)
        && from > to
    {
        let message = format!("`when` selects requests {from} to {to}, an empty range");
        reader.report(node, message, None);
        is_valid = false;
    }
    is_valid.then_some(())
}

/// The default for `lasts`, so that a forgotten rule eventually expires.
pub(super) const DEFAULT_DURATION: Duration = Duration::from_secs(600);

/// How long a rule is active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleDuration {
    For(Duration),
    UntilCleared,
}

pub(super) const UNTIL_CLEARED: &str = "until_cleared";

impl FromToml for RuleDuration {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text.as_ref() == UNTIL_CLEARED => Some(Self::UntilCleared),
            // Text without digits is more likely a misspelled keyword than a duration.
            DeValue::String(text) if !text.contains(|char: char| char.is_ascii_digit()) => {
                let message = format!("`{}` is not a duration", sanitize(text));
                let suggestion = Suggestion::Write(format!(
                    "\"{UNTIL_CLEARED}\", or a duration such as \"10m\""
                ));
                reader.report(node, message, Some(suggestion));
                None
            }
            _ => Positive::read(node, reader).map(|span| Self::For(span.0)),
        }
    }

    fn schema() -> Value {
        serde_json::json!({ "oneOf": [{ "const": UNTIL_CLEARED }, Positive::schema()] })
    }
}

/// One or more name patterns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamePatterns(pub(super) Vec<Pattern>);

impl NamePatterns {
    /// Whether any pattern matches `name`.
    pub fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.matches(name))
    }

    /// The number of names, if no pattern has a wildcard.
    pub(super) fn count(&self) -> Option<u64> {
        let is_exact = |pattern: &Pattern| matches!(pattern, Pattern::Exact(_));
        self.0.iter().all(is_exact).then_some(self.0.len() as u64)
    }
}

impl FromToml for NamePatterns {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Array(_) = node.value else {
            return Pattern::read(node, reader).map(|pattern| Self(vec![pattern]));
        };
        let patterns = Vec::<Located<Pattern>>::read(node, reader)?;
        if patterns.is_empty() {
            reader.report(node, "is empty: the rule would never trigger", None);
            return None;
        }
        Some(Self(patterns.into_iter().map(|at| at.value).collect()))
    }

    fn schema() -> Value {
        serde_json::json!({ "oneOf": [Pattern::schema(), Vec::<Located<Pattern>>::schema()] })
    }
}

/// An exact name or a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pattern {
    Exact(String),
    /// A prefix followed by anything (`*`).
    Prefix(String),
    /// A prefix followed by a number (`#`).
    Numbered(String),
}

impl Pattern {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Exact(name) => name.clone(),
            Self::Prefix(prefix) => format!("{prefix}*"),
            Self::Numbered(prefix) => format!("{prefix}#"),
        }
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == exact,
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Numbered(prefix) => name.strip_prefix(prefix.as_str()).is_some_and(|number| {
                !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
            }),
        }
    }
}

impl FromToml for Pattern {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = String::read(node, reader)?;
        let (prefix, pattern) = match (text.strip_suffix('*'), text.strip_suffix('#')) {
            (Some(prefix), _) => (prefix, Self::Prefix(prefix.to_owned())),
            (None, Some(prefix)) => (prefix, Self::Numbered(prefix.to_owned())),
            (None, None) => (text.as_str(), Self::Exact(text.clone())),
        };
        if prefix.contains(['*', '#']) || text.is_empty() {
            let text = sanitize(&text);
            let message =
                format!("`{text}` is not a valid name: * or # is allowed only at the end");
            reader.report(node, message, None);
            return None;
        }
        Some(pattern)
    }

    fn schema() -> Value {
        serde_json::json!({ "type": "string", "pattern": r"^([^*#]+[*#]?|[*#])$" })
    }
}

impl FaultRule {
    /// The rule's conditions, with the names of its nodes or clusters in place of a population.
    pub(crate) fn when_by_names(&self) -> Cow<'_, When> {
        let Some(population) = &self.when.population else {
            return Cow::Borrowed(&self.when);
        };
        let mut when = When {
            population: None,
            ..self.when.clone()
        };
        // Node and cluster names omit trailing hyphens of the population's name.
        let prefix = population.trim_end_matches('-');
        let numbered = |prefix| Some(NamePatterns(vec![Pattern::Numbered(prefix)]));
        match self.fault.site() {
            FaultSite::Api => when.cluster = numbered(format!("clu_{prefix}-")),
            _ => when.node = numbered(format!("{prefix}-")),
        }
        Cow::Owned(when)
    }

    /// Whether the probability that the rule never triggers exceeds 0.001, assuming one opportunity
    /// for each of `agents`.
    pub fn may_never_trigger(&self, agents: u64) -> bool {
        let When {
            agent,
            node,
            share,
            probability,
            ..
        } = &self.when;
        let named = match agent {
            Some(_) => Some(1),
            None => node.as_ref().and_then(NamePatterns::count),
        };
        let agents = named.map_or(agents, |named| named.min(agents));
        let fraction = |share: &Option<Share>| share.map_or(1.0, Share::get);
        let miss_probability = 1.0 - fraction(share) * fraction(probability);
        miss_probability.powf(agents as f64) > 0.001
    }

    /// The protocol of the agents that the rule can affect, or `None` if it can affect both.
    pub fn protocol(&self) -> Option<Protocol> {
        let applies = |endpoint: &Endpoint| self.fault.applies_to(Some(*endpoint));
        let mut endpoints = Endpoint::ALL.iter().filter(|endpoint| applies(endpoint));
        let first = endpoints.next().filter(|_| !self.fault.site().is_at_node());
        match (first, self.when.endpoint) {
            // Node faults apply only to the nodes of pbx-agent.
            (None, _) => Some(Protocol::Pbx),
            (_, Some(endpoint)) => Some(protocol_of(endpoint)),
            (Some(first), None) => {
                let first = protocol_of(*first);
                let is_single_protocol = endpoints.all(|endpoint| protocol_of(*endpoint) == first);
                is_single_protocol.then_some(first)
            }
        }
    }

    /// The endpoint of all requests that the rule can affect, if they have only one.
    pub(crate) fn only_endpoint(&self) -> Option<Endpoint> {
        let affected = Endpoint::ALL
            .iter()
            .filter(|endpoint| self.fault.applies_to(Some(**endpoint)));
        let by_fault = match affected.into_iter().collect::<Vec<_>>()[..] {
            [only] => Some(*only),
            _ => None,
        };
        self.when.endpoint.or(by_fault)
    }

    /// Whether the rule uses randomness.
    pub fn is_random(&self) -> bool {
        let has_random_delay = matches!(
            &self.fault,
            Fault::Delay(cost) | Fault::BootDelay(cost) if !matches!(cost, Cost::Fixed(_))
        );
        self.when.probability.is_some()
            || has_random_delay
            || self.fault.with_random_position(0.0).is_some()
    }

    /// The JSON Schema of a rule as users may write it, including the short forms.
    pub fn input_schema() -> Value {
        with_short_forms(Self::schema())
    }

    /// The JSON Schema of a rule in its long form.
    pub fn schema() -> Value {
        <Self as FromToml>::schema()
    }

    /// A human-readable description.
    pub fn text(&self) -> String {
        let lasts = match self.lasts {
            RuleDuration::For(duration) => {
                format!("for {}", record::Micros::from(duration).format_elapsed())
            }
            RuleDuration::UntilCleared => "until it is cleared".to_owned(),
        };
        format!("fault `{}`: {}, {lasts}", self.name, self.description())
    }
}

/// A rule together with its source form, which is used to display and forward it.
#[derive(Debug, Clone, PartialEq)]
pub struct Injection {
    pub rule: FaultRule,
    /// The rule as JSON in its long form, which is also the request body for the control API.
    pub written: Value,
}

impl FromToml for Injection {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let rule = FaultRule::read(node, reader)?;
        let json = as_json(node, reader)?;
        Some(Self {
            rule,
            written: json,
        })
    }

    fn schema() -> Value {
        FaultRule::schema()
    }
}

impl Injection {
    /// Replaces `when.population` with names, for portals and nodes, which do not know the populations.
    #[must_use]
    pub fn resolve_population(mut self) -> Self {
        if let Cow::Owned(when) = self.rule.when_by_names() {
            if let Some(written) = self.written["when"].as_object_mut() {
                written.remove("population");
                for (key, patterns) in [("node", &when.node), ("cluster", &when.cluster)] {
                    if let Some([pattern]) = patterns.as_ref().map(|it| &it.0[..]) {
                        written.insert(key.to_owned(), pattern.text().into());
                    }
                }
            }
            self.rule.when = when;
        }
        self
    }

    /// Replaces `when.label` with `when.node`, for recipients that do not know the populations.
    /// `node_pattern` maps a population's name to the pattern of its node names.
    #[must_use]
    pub fn resolve_labels(
        &self,
        populations: &[Population],
        node_pattern: impl Fn(&str) -> String,
    ) -> Self {
        let Some(labels) = &self.rule.when.label else {
            return self.clone();
        };
        let matching = populations.iter().filter(|it| it.has_labels(labels));
        let names: Vec<String> = matching.map(|it| node_pattern(&it.name)).collect();
        let mut json = self.written.clone();
        if let Some(when) = json["when"].as_object_mut() {
            when.remove("label");
            when.insert("node".to_owned(), names.into());
        }
        // Scenario validation rejects labels that no population has.
        Self::from_json(&json).unwrap_or_else(|_| self.clone())
    }

    /// Parses a rule from TOML, in the format of a scenario's `inject`. `file` is the name used in
    /// errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ValidationErrors> {
        Self::parse_in(Notation::Toml, file, text)
    }

    /// Like [`Self::parse`], for a rule that was assembled from arguments. Its errors show their examples as arguments.
    pub fn from_arguments(text: &str) -> Result<Self, ValidationErrors> {
        Self::parse_in(Notation::CommandLine, "rule", text)
    }

    fn parse_in(notation: Notation, file: &str, text: &str) -> Result<Self, ValidationErrors> {
        let long = LongForm::of_rule(text, notation);
        let mut reader = Reader {
            notation,
            ..Reader::default()
        };
        let parsed = syntax::with_tree(long.text(), syntax::BYTES_MAX, &mut reader, Self::read);
        match parsed {
            Some(injection) if reader.errors.is_empty() => Ok(injection),
            _ => Err(long.errors(file, reader.errors)),
        }
    }

    /// Parses a rule from the equivalent JSON, ignoring null fields. Errors are located by field
    /// name.
    pub fn from_json(json: &Value) -> Result<Self, ValidationErrors> {
        let body_error = |message: String| ValidationErrors::of_file("body", message);
        let reason = match json {
            Value::Object(fields) if !fields.is_empty() => None,
            Value::Object(_) => Some("is empty: a rule needs a name and a fault"),
            _ => Some("is not an object: a rule needs a name and a fault"),
        };
        if let Some(reason) = reason {
            return Err(body_error(reason.to_owned()));
        }
        let text =
            toml::to_string(&without_nulls(json)).map_err(|error| body_error(error.to_string()))?;
        Self::parse_in(Notation::Json, "body", &text)
    }
}

/// Validates a rule name.
pub fn name(text: &str) -> Result<String, String> {
    Name::new(text.to_owned())
        .map(|name| name.0)
        .map_err(|error| error.to_string())
}

/// Removes null fields, which TOML cannot represent. They are treated as absent.
fn without_nulls(json: &Value) -> Value {
    match json {
        Value::Object(fields) => {
            let present = fields.iter().filter(|(_, value)| !value.is_null());
            present
                .map(|(name, value)| (name.clone(), without_nulls(value)))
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
    fn rejects_rules_that_cannot_trigger() {
        let error_for = |overrides: Value| {
            let mut rule = serde_json::json!({ "name": "x", "fault": { "reset": "before" } });
            for (key, value) in overrides.as_object().unwrap() {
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
                "refuse: takes no parameters; write \"fault\": \"refuse\"",
            ),
        ];
        for (overrides, expected) in rows {
            let message = error_for(overrides);
            assert!(message.ends_with(expected), "{message}");
        }
    }

    fn fault(written: &str) -> Result<Fault, ValidationErrors> {
        let parsed = Injection::parse("rule", &format!("name = 'r'\nfault = {written}"));
        parsed.map(|injection| injection.rule.fault)
    }

    #[test]
    fn durations_stand_for_numbers() {
        for (written, number) in [
            ("{ clock.offset = '5m' }", "{ clock.offset_ms = 300_000 }"),
            (
                "{ node_clock.offset_ms = '-1.5s' }",
                "{ node_clock.offset_ms = -1_500 }",
            ),
            (
                "{ date_offset = '+400d' }",
                "{ date_offset_ms = 34_560_000_000 }",
            ),
            (
                "{ problem = { code = 'internal', retry_after = '1m30s' } }",
                "{ problem = { code = 'internal', retry_after = '90' } }",
            ),
            (
                "{ problem = { code = 'internal', retry_after = 90 } }",
                "{ problem = { code = 'internal', retry_after = ['90'] } }",
            ),
        ] {
            assert_eq!(fault(written).unwrap(), fault(number).unwrap());
        }
    }

    #[test]
    fn ambiguous_numbers_get_a_remedy() {
        for (written, expected) in [
            ("{ clock.offset = 300 }", "has a number without a unit"),
            (
                "{ clock = { offset = '1s', offset_ms = 5 } }",
                "keep only one",
            ),
            ("{ clock.offset = '1us' }", "whole number of milliseconds"),
            ("{ clock.offset = '99999d' }", "is more than 36525d"),
            ("{ clock.drift_ppm = '5m' }", "a whole number"),
            ("{ problem.code = '401' }", "\"revoked\" or"),
            ("{ problem.code = 502 }", "write fault = 502"),
        ] {
            let error = fault(written).unwrap_err().to_string();
            assert!(error.contains(expected), "{written}: {error}");
        }
    }

    #[test]
    fn only_narrow_random_rules_may_never_trigger() {
        let may_never_trigger = |when: Value| {
            let rule =
                serde_json::json!({ "name": "x", "fault": { "reset": "before" }, "when": when });
            Injection::from_json(&rule)
                .unwrap()
                .rule
                .may_never_trigger(1000)
        };
        let half_of = |node: Value| serde_json::json!({ "probability": 0.5, "node": node });
        assert!(!may_never_trigger(half_of(Value::Null)));
        assert!(!may_never_trigger(half_of("edge-*".into())));
        assert!(may_never_trigger(half_of("edge-1".into())));
        assert!(may_never_trigger(half_of(vec!["edge-1", "edge-2"].into())));
        assert!(!may_never_trigger(serde_json::json!({ "node": "edge-1" })));
    }
}
