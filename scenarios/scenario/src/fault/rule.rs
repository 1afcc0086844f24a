//! A fault rule, which selects the affected agents and the frequency of a fault.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::operation::Step;
use results::population::Protocol;
use serde_json::{Value, json};
use toml::de::DeValue;

use super::catalog::Fault;
use super::pattern::{NamePatterns, Pattern};
use super::properties::FaultSite;
use super::validation::check;
use crate::format::form::leaf::{ByName, Count, Name, Positive, Span, as_json};
use crate::format::form::{FromToml, Node, Reader, syntax, table};
use crate::format::short_forms::LongForm;
use crate::format::short_forms::notation::Notation;
use crate::format::short_forms::schema::with_short_forms;
use crate::format::validation::{Suggestion, ValidationErrors, sanitize};
use crate::setup::node::Cost;
use crate::setup::population::{Population, protocol_of};
use crate::setup::share::Share;
use crate::setup::version::VersionRange;

/// A number of requests.
type Requests = Count<1, 1_000_000_000>;

table! {
    /// A fault with its selection, frequency and duration.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FaultRule {
        /// The rule's name, by which you clear the rule and find its count. Names must be unique
        /// within a scenario's timeline. The rule replaces a rule of the same name that came from
        /// the profile or the control API.
        name: String as Name, required;
        /// The requests or nodes that the rule affects. Default: all.
        when: When as When, or(When::default());
        /// The fault to inject.
        fault: Fault as Fault, required;
        /// The maximum number of times that the rule triggers for each agent. Default: unlimited.
        times: Option<u64> as Requests, maybe;
        /// How long the rule is active: a duration, or "until_cleared". Default: until a later step
        /// of the scenario clears the rule. Without such a step, and in the control API, the
        /// default is 10m.
        lasts: RuleDuration as RuleDuration, or(RuleDuration::For(DEFAULT_DURATION));
    }
    checked by check
}

table! {
    /// The conditions under which a rule triggers. All that are set must match.
    #[derive(Debug, Clone, PartialEq, Default)]
    pub struct When {
        /// Selects the requests to this endpoint. Default: all, except that a 426 spares
        /// `manifest`, which agents need to update.
        endpoint: Option<Endpoint> as Endpoint, maybe;
        /// Selects the tasks of this operation step, such as `save`, in any kind of operation.
        step: Option<Step> as Step, maybe;
        /// Selects the agent with this agent ID.
        agent: Option<AgentId> as AgentId, maybe;
        /// Selects the requests of `pbx-agent` by its version: one version, or a range such as {
        /// below = "1.5.0" }. If a request carries no version, the rule uses the version in the
        /// agent's latest enrollment or sync since the rule was added.
        agent_version: Option<VersionRange> as VersionRange, maybe;
        /// Selects nodes by one name or a list of names. At the end of a name, `*` matches any
        /// text, and `#` matches a number.
        node: Option<NamePatterns> as NamePatterns, maybe;
        /// Selects clusters by one ID or a list of IDs. `*` and `#` work as in `node`.
        cluster: Option<NamePatterns> as NamePatterns, maybe;
        /// Selects the nodes of this population. Works only in a scenario.
        population: Option<String> as Name, maybe;
        /// Selects the nodes of each population that has all of these labels. Works only in a
        /// scenario.
        label: Option<BTreeMap<String, String>> as ByName<String>, maybe;
        /// Selects this share of the agents that the other conditions match: the nearest whole
        /// number, and at least one. The seed and the rule's name decide which. Each agent is
        /// selected by chance instead in a stand-alone mock portal, with `agent_version`, and for a
        /// fault on connections.
        share: Option<Share> as Share, maybe;
        /// The number of the first request that is affected. Each agent's requests are numbered
        /// from 1, from the rule's start. A fault on a node numbers its tasks, downloads, writes or
        /// boots instead. Default 1.
        from: Option<u64> as Requests, maybe;
        /// The number of the last request that is affected. Default: unlimited.
        to: Option<u64> as Requests, maybe;
        /// Affects every Nth request: 3 affects the first, the fourth, the seventh and so on.
        /// Default 1.
        every: Option<u64> as Requests, maybe;
        /// The probability that the rule triggers, drawn again for each selected request.
        /// Default 1.
        probability: Option<Share> as Share, maybe;
        /// How long the rule waits after its start before it can trigger. Default 0s.
        after: Duration as Span, or(Duration::ZERO);
    }
}

/// A rule that is less likely than this to never trigger is treated as certain to trigger.
const NEGLIGIBLE_PROBABILITY: f64 = 0.001;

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
        json!({ "oneOf": [{ "const": UNTIL_CLEARED }, Positive::schema()] })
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
        let (agents, chance_of_selection) = match self.exact_share() {
            Some(share) => (share.nearest_of(agents), 1.0),
            None => (agents, fraction(share)),
        };
        let miss_probability = 1.0 - chance_of_selection * fraction(probability);
        miss_probability.powf(agents as f64) > NEGLIGIBLE_PROBABILITY
    }

    /// Whether the rule can affect requests to `endpoint`. `None` is a request that matches no
    /// endpoint.
    pub(crate) fn affects(&self, endpoint: Option<Endpoint>) -> bool {
        let is_selected = match self.when.endpoint {
            Some(selected) => endpoint == Some(selected),
            // An agent needs the manifest to follow a 426 (ANS-6).
            None => !(endpoint == Some(Endpoint::Manifest) && self.fault.is_upgrade_required()),
        };
        is_selected && self.fault.applies_to(endpoint)
    }

    /// The protocol of the agents that the rule can affect, or `None` if it can affect both.
    pub fn protocol(&self) -> Option<Protocol> {
        let applies = |endpoint: &Endpoint| self.fault.applies_to(Some(*endpoint));
        let mut endpoints = Endpoint::ALL.iter().filter(|endpoint| applies(endpoint));
        let first = endpoints.next().filter(|_| !self.fault.site().is_at_node());
        match (first, self.when.endpoint) {
            (None, _) if self.fault.is_at_host() => Some(Protocol::CheckIn),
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
    pub fn only_endpoint(&self) -> Option<Endpoint> {
        let affected: Vec<_> = Endpoint::ALL
            .iter()
            .filter(|endpoint| self.fault.applies_to(Some(**endpoint)))
            .collect();
        let by_fault = match affected[..] {
            [only] => Some(*only),
            _ => None,
        };
        self.when.endpoint.or(by_fault)
    }

    /// Whether the rule uses randomness.
    pub(crate) fn is_random(&self) -> bool {
        let has_random_delay = self
            .fault
            .delay()
            .is_some_and(|cost| !matches!(cost, Cost::Fixed(_)));
        self.when.probability.is_some()
            || has_random_delay
            || self.fault.with_random_position(0.0).is_some()
    }

    /// The JSON Schema of a rule as [`Injection::from_json`] accepts it, with the short forms and
    /// null fields.
    pub fn input_schema() -> Value {
        let mut schema = with_short_forms(Self::schema());
        allow_null_fields(&mut schema);
        schema
    }

    /// The JSON Schema of a rule in its long form.
    pub fn schema() -> Value {
        <Self as FromToml>::schema()
    }

    /// A human-readable description.
    pub fn text(&self) -> String {
        let lasts = match self.lasts {
            RuleDuration::For(duration) => {
                format!("for {}", results::Micros::from(duration).format_elapsed())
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
    /// Replaces `when.population` with names, for portals and nodes, which do not know the
    /// populations.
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

    pub(super) fn parse_in(
        notation: Notation,
        file: &str,
        text: &str,
    ) -> Result<Self, ValidationErrors> {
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

/// Makes a schema accept each value that it would accept after [`without_nulls`]: any field that is
/// not required may be null, even an unknown one.
fn allow_null_fields(schema: &mut Value) {
    let Some(keywords) = schema.as_object_mut() else {
        return;
    };
    let required = keywords
        .get("required")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("properties" | "patternProperties", Value::Object(fields)) => {
                for (key, field) in fields {
                    allow_null_fields(field);
                    if !required.iter().any(|name| name == key) {
                        allow_null(field);
                    }
                }
            }
            ("additionalProperties", others @ Value::Bool(false)) => {
                *others = json!({ "type": "null" });
            }
            ("additionalProperties", others @ Value::Object(_)) => {
                allow_null_fields(others);
                allow_null(others);
            }
            ("oneOf" | "anyOf", Value::Array(forms)) => {
                forms.iter_mut().for_each(allow_null_fields);
            }
            ("items", item) => allow_null_fields(item),
            _ => {}
        }
    }
}

fn allow_null(schema: &mut Value) {
    let description = schema
        .as_object_mut()
        .and_then(|keywords| keywords.remove("description"));
    *schema = json!({ "anyOf": [schema.take(), { "type": "null" }] });
    if let Some(description) = description {
        schema["description"] = description;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_rules_that_cannot_trigger() {
        let error_for = |overrides: Value| {
            let mut rule = json!({ "name": "x", "fault": { "reset": "before" } });
            for (key, value) in overrides.as_object().unwrap() {
                rule[key] = value.clone();
            }
            Injection::from_json(&rule).unwrap_err().to_string()
        };
        let agent = "agt_00000000000000000000";
        let rows = [
            (
                json!({ "lasts": "forever" }),
                "`forever` is not a duration; write \"until_cleared\", or a duration such as \"10m\"",
            ),
            (json!({ "lasts": 0 }), "lasts: must be longer than zero"),
            (
                json!({ "when": { "endpoint": "enroll", "agent": agent } }),
                "cannot match enrollments or check-ins, which carry no agent ID; use `when.node`",
            ),
            (
                json!({ "fault": { "snapshot": "no_nginx" }, "when": { "agent": agent } }),
                "cannot match enrollments or check-ins, which carry no agent ID; use `when.node`",
            ),
            (
                json!({ "fault": { "reset": "before", "refuse": true } }),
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
    fn schema_and_parser_agree_on_null_fields() {
        let schema = jsonschema::validator_for(&FaultRule::input_schema()).unwrap();
        for (key, value, is_valid) in [
            ("times", json!(null), true),
            ("lasts", json!(null), true),
            ("when", json!(null), true),
            ("unknown", json!(null), true),
            ("when", json!({ "node": null, "unknown": null }), true),
            ("fault", json!({ "reset": "before", "close": null }), true),
            (
                "fault",
                json!({ "problem": { "code": 429, "retry_after": null } }),
                true,
            ),
            (
                "fault",
                json!({ "clock": { "offset": null, "drift_ppm": 5 } }),
                true,
            ),
            ("name", json!(null), false),
            ("fault", json!(null), false),
            ("unknown", json!(1), false),
            ("when", json!({ "node": [null] }), false),
            ("fault", json!({ "reset": null }), false),
            ("fault", json!({ "problem": { "code": null } }), false),
        ] {
            let mut rule = json!({ "name": "x", "fault": 503 });
            rule[key] = value;
            assert_eq!(schema.is_valid(&rule), is_valid, "{rule}");
            assert_eq!(Injection::from_json(&rule).is_ok(), is_valid, "{rule}");
        }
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
            let rule = json!({ "name": "x", "fault": { "reset": "before" }, "when": when });
            Injection::from_json(&rule)
                .unwrap()
                .rule
                .may_never_trigger(1000)
        };
        let half_of = |node: Value| json!({ "probability": 0.5, "node": node });
        assert!(!may_never_trigger(half_of(Value::Null)));
        assert!(!may_never_trigger(half_of("edge-*".into())));
        assert!(may_never_trigger(half_of("edge-1".into())));
        assert!(may_never_trigger(half_of(vec!["edge-1", "edge-2"].into())));
        assert!(!may_never_trigger(json!({ "node": "edge-1" })));
    }
}
