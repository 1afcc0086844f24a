//! Reads and validates an `each_agent` table.

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::pbx::operation::{EventState, OperationKind, Reason, Step};
use protocol::pbx::sync::{ApiState, DocumentResult};
use results::population::Protocol;
use serde_json::{Value, json};
use toml::de::DeValue;

use super::pattern::{OperationPattern, ProblemPattern, is_check_in_result};
use super::{EachAgent, Subject, Timing, Trigger};
use crate::expect::each_agent::pattern::RequestPattern;
use crate::expect::outcomes::Outcomes;
use crate::expect::parse_limit::check_nonzero_share;
use crate::expect::time_range::{TimeRange, report_after_end};
use crate::expect::written::read_line;
use crate::format::form::leaf::{Count, Name, Positive, impl_keyword, labels};
use crate::format::form::synonyms::with_synonyms;
use crate::format::form::time::{EndTime, StartTime};
use crate::format::form::{
    FieldSchema, FromToml, Located, Node, Reader, Slot, Table, form, table_schema,
};
use crate::format::raw;
use crate::format::validation::{Suggestion, sanitize};
use crate::setup::population::PopulationIndex;
use crate::setup::share::Share;
use crate::setup::version::VersionRange;
use crate::timeline::schedule::Schedule;

type Ordinal = Count<1, 1_000_000_000>;
type Attempt = Count<2, 1_000_000_000>;

/// The word for a request to any endpoint.
const ANY_REQUEST: &str = "request";

const PATTERN_KEYS: [&str; 8] = [
    "endpoint",
    "outcome",
    "agent_version",
    "document",
    "api",
    "problem",
    "operation",
    "attempt",
];

/// Keys that a tester might guess, by the key that they stand for.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("after", &["when", "trigger", "if", "on", "upon", "given"]),
    (
        "then",
        &["do", "does", "expect", "must", "reaction", "response"],
    ),
    ("never", &["not", "no", "does_not", "must_not"]),
    ("within", &["in", "deadline", "timeout", "at_most"]),
    ("for", &["lasts", "during", "duration"]),
    ("share", &["at_least"]),
    ("after.agent_version", &["agent_version"]),
    ("after.nth", &["first", "nth"]),
];

const PATTERN_SYNONYMS: &[(&str, &[&str])] = &[
    ("outcome", &["status", "code", "response", "error"]),
    ("endpoint", &["request", "sends"]),
    ("agent_version", &["version", "runs", "updated"]),
    ("document", &["result"]),
];

form! {
    /// What each agent does after a trigger.
    pub(crate) struct EachAgentForm {
        #[doc = "The trigger: a request, a step or a fault. In place of a table, you can write an outcome, a status such as \
                 426, the name of a step or a fault, or a time such as \"outage.end\"."]
        after: TriggerForm, required;
        #[doc = "The request that must follow the trigger. In place of a table, you can write an endpoint, an outcome, or \
                 \"request\" for any request."]
        then: ReactionForm, optional;
        /// With `then`, the time limit after the trigger.
        within: Positive, optional;
        /// The request that must not follow the trigger. Use either `then` or `never`.
        never: ReactionForm, optional;
        /// With `never`, how long after the trigger the request is forbidden. Default: the rest of
        /// the run.
        not_for as "for": Positive, optional;
        /// The share of the triggered agents that must comply. Default 1.
        share: Share, optional;
        /// Triggers before this time are ignored. Default: the start of the run.
        from: StartTime, optional;
        /// Triggers after this time are ignored. Reactions after this time still count. Default:
        /// the end of the run.
        to: EndTime, optional;
        /// Whether the expectation passes if no agent meets the trigger. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
    with synonyms SYNONYMS
}

#[derive(Debug, Clone)]
pub(crate) struct TriggerForm {
    source: Source,
    nth: Option<u64>,
}

#[derive(Debug, Clone)]
enum Source {
    Request(RequestPattern),
    /// The name of a step or a fault.
    Named(String),
    /// A word that is no outcome or endpoint. It may be such a name, or a typing error.
    Word(String),
    Time(StartTime),
}

#[derive(Debug, Clone)]
pub(crate) struct ReactionForm {
    pattern: RequestPattern,
    count: u64,
}

impl FromToml for TriggerForm {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let source = match node.value {
            DeValue::Table(_) => return Self::read_table(node, reader),
            DeValue::String(text) => match RequestPattern::from_word(text) {
                Some(pattern) => Source::Request(pattern),
                None if is_time(text) => Source::Time(StartTime::read(node, reader)?),
                None => Source::Word(text.to_string()),
            },
            _ => Source::Request(RequestPattern::read_word(node, reader)?),
        };
        Some(Self { source, nth: None })
    }

    fn schema() -> Value {
        pattern_schema([
            (
                "step",
                Name::schema(),
                "The trigger is the timeline step with this `name`, for each agent that the step selects.",
            ),
            (
                "fault",
                Name::schema(),
                "The trigger is the fault rule with this name, for each agent that the rule affects.",
            ),
            (
                "nth",
                Ordinal::schema(),
                "Each agent is triggered only once: when it has met the trigger this many times. Default: each time that it meets the trigger.",
            ),
        ])
    }
}

/// Whether the text is meant as a duration such as `90s`, or as a relative time.
fn is_time(text: &str) -> bool {
    let is_duration =
        text.starts_with(|it: char| it.is_ascii_digit()) && text.ends_with(['s', 'm', 'h', 'd']);
    is_duration || text.contains('.') || text.starts_with("end -")
}

impl TriggerForm {
    fn read_table(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let synonyms: &[(&str, &[&str])] = &[("nth", &["first", "count", "times"])];
        let table = open_pattern(node, &["step", "fault", "nth"], synonyms, reader)?;
        let pattern = RequestPattern::read_keys(&table, node, reader);
        let step = table.optional::<Name>("step", reader).optional();
        let fault = table.optional::<Name>("fault", reader).optional();
        let nth = table.optional::<Ordinal>("nth", reader).optional()?;
        let pattern = pattern?;
        let source = match (step?, fault?) {
            (None, None) => Source::Request(pattern),
            (Some(name), None) | (None, Some(name)) if pattern == RequestPattern::default() => {
                Source::Named(name.0)
            }
            _ => {
                let message = "has more than one trigger; keep either `step`, `fault` \
                               or the keys of a request";
                reader.report(node, message, None);
                return None;
            }
        };
        Some(Self {
            source,
            nth: nth.map(Count::get),
        })
    }
}

impl FromToml for ReactionForm {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        if !matches!(node.value, DeValue::Table(_)) {
            let pattern = RequestPattern::read_word(node, reader)?;
            return Some(Self { pattern, count: 1 });
        }
        let synonyms: &[(&str, &[&str])] = &[("count", &["times", "nth", "at_least"])];
        let table = open_pattern(node, &["count"], synonyms, reader)?;
        let pattern = RequestPattern::read_keys(&table, node, reader);
        let count = table.optional::<Ordinal>("count", reader).or(Count(1))?;
        Some(Self {
            pattern: pattern?,
            count: count.get(),
        })
    }

    fn schema() -> Value {
        pattern_schema([(
            "count",
            Ordinal::schema(),
            "The number of such requests that make up the reaction. Default 1.",
        )])
    }
}

/// Opens a table with the keys of a request and `more_keys`.
fn open_pattern<'a>(
    node: &Node<'a>,
    more_keys: &[&str],
    more_synonyms: &[(&str, &[&str])],
    reader: &mut Reader,
) -> Option<Table<'a>> {
    if matches!(node.value, DeValue::Table(table) if table.is_empty()) {
        let examples =
            format!("a key such as `outcome` or `endpoint`, or \"{ANY_REQUEST}\" for any");
        reader.report(node, "is empty", Some(Suggestion::Write(examples)));
        return None;
    }
    let keys = [&PATTERN_KEYS[..], more_keys].concat();
    let synonyms = [PATTERN_SYNONYMS, more_synonyms].concat();
    with_synonyms(node, &synonyms, reader, |it| Table::open(node, &keys, it))
}

fn pattern_schema<const N: usize>(more: [(&str, Value, &str); N]) -> Value {
    let keys = [
        (
            "endpoint",
            Endpoint::schema(),
            "A request to this endpoint.",
        ),
        (
            "outcome",
            Outcomes::schema(),
            "A request with this outcome, class or HTTP status. With this key, times are measured at the end of the request \
             instead of its start.",
        ),
        (
            "agent_version",
            VersionRange::schema(),
            "The agent reports this version, or one in a range such as { below = \"1.5.0\" }.",
        ),
        (
            "document",
            DocumentResult::schema(),
            "A sync or a check-in reports this result. Only the newest document or site counts as applied.",
        ),
        (
            "api",
            ApiState::schema(),
            "A sync reports this state of the Kubernetes API.",
        ),
        (
            "problem",
            ProblemPattern::schema(),
            "A sync or a check-in reports a problem that contains this text. `true` stands for any problem.",
        ),
        (
            "operation",
            OperationPattern::schema(),
            "The agent reports the result of an operation. It may also be a state, such as \"failed\".",
        ),
        (
            "attempt",
            Attempt::schema(),
            "The agent sends the same request to its endpoint for at least this many times in a row.",
        ),
    ];
    let fields = keys.into_iter().chain(more);
    let fields = fields.map(|(key, schema, help)| FieldSchema::optional(key, schema, help));
    let mut schema = table_schema("A request. All keys must match.", fields.collect());
    schema["type"] = json!(["object", "string", "integer"]);
    schema
}

impl RequestPattern {
    fn words() -> impl Iterator<Item = &'static str> {
        let endpoints = Endpoint::all().iter().map(|it| it.label());
        [ANY_REQUEST]
            .into_iter()
            .chain(endpoints)
            .chain(Outcomes::keywords())
    }

    fn from_word(word: &str) -> Option<Self> {
        let pattern = Self {
            endpoint: Endpoint::from_label(word),
            outcome: Outcomes::from_keyword(word),
            ..Self::default()
        };
        (word == ANY_REQUEST || pattern != Self::default()).then_some(pattern)
    }

    /// Reads the short form: an endpoint, an outcome or a status.
    fn read_word(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let word = match node.value {
            DeValue::String(word) => word,
            DeValue::Integer(_) => {
                return Some(Self {
                    outcome: Some(Outcomes::read(node, reader)?),
                    ..Self::default()
                });
            }
            _ => {
                reader.report_type_error(node, "a table, an endpoint, an outcome or a status");
                return None;
            }
        };
        let pattern = Self::from_word(word);
        if pattern.is_none() {
            let message = format!("`{}` is no endpoint or outcome", sanitize(word));
            let suggestion = suggest_table(word).or_else(|| reader.suggest(word, Self::words()));
            reader.report(node, message, suggestion);
        }
        pattern
    }

    fn read_keys(table: &Table<'_>, node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        // Every key is read first, so that every error is reported.
        let endpoint = table.optional("endpoint", reader).optional();
        let outcome = table.optional("outcome", reader).optional();
        let agent_version = table.optional("agent_version", reader).optional();
        let document = table.optional("document", reader).optional();
        let api = table.optional("api", reader).optional();
        let problem = table.optional("problem", reader).optional();
        let operation = table.optional("operation", reader).optional();
        let attempt = table.optional::<Attempt>("attempt", reader).optional();
        let pattern = Self {
            endpoint: endpoint?,
            outcome: outcome?,
            agent_version: agent_version?,
            document: document?,
            api: api?,
            problem: problem?,
            operation: operation?,
            attempt: attempt?.map(Count::get),
        };
        // A pattern that cannot match would let `never` pass in any run.
        if !Endpoint::all().iter().any(|it| pattern.can_match(*it)) {
            let message = "no request has all of this: `operation` is reported to `events`, `document` and `problem` in a sync \
                           or a check-in, and a check-in has no version, `api` or `attempt`";
            reader.report(node, message, None);
            return None;
        }
        Some(pattern)
    }

    fn can_match(&self, endpoint: Endpoint) -> bool {
        let is_sync = endpoint == Endpoint::Sync;
        let is_check_in = endpoint == Endpoint::CheckIn;
        self.endpoint.is_none_or(|it| it == endpoint)
            && (self.operation.is_none() || endpoint == Endpoint::Events)
            && (self.api.is_none() || is_sync)
            && (self.problem.is_none() || is_sync || is_check_in)
            && self
                .document
                .is_none_or(|it| is_sync || (is_check_in && is_check_in_result(it)))
            && !(is_check_in && (self.agent_version.is_some() || self.attempt.is_some()))
    }
}

/// The table for a word that names something in a report.
fn suggest_table(word: &str) -> Option<Suggestion> {
    let is_version = word.starts_with(|it: char| it.is_ascii_digit()) && word.contains('.');
    let table = match word {
        "update" | "updates" | "updated" => "{ agent_version = \"VERSION\" }".to_owned(),
        _ if is_version => format!("{{ agent_version = \"{}\" }}", sanitize(word)),
        _ if DocumentResult::from_label(word).is_some() => {
            format!("{{ document = \"{word}\" }}")
        }
        _ if EventState::from_label(word).is_some() => {
            format!("{{ operation = \"{word}\" }}")
        }
        _ => return None,
    };
    Some(Suggestion::Write(table))
}

impl FromToml for ProblemPattern {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Boolean(true) => Some(Self::Any),
            DeValue::String(_) => read_line(node, reader).map(Self::Containing),
            _ => {
                reader.report_type_error(node, "a part of the problem's text, or true for any");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "anyOf": [{ "type": "string", "minLength": 1 }, { "const": true }] })
    }
}

form! {
    /// An event of an operation.
    struct OperationForm {
        /// The operation kind. Default: any.
        kind: OperationKind, optional;
        /// The event of this step. Default: the result of the whole operation.
        step: Step, optional;
        /// The reported state. Default: any.
        state: EventState, optional;
        /// The reason for a failure or a refusal. Default: any.
        reason: Reason, optional;
    }
}

impl FromToml for OperationPattern {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let pattern = if let DeValue::String(_) = node.value {
            Self {
                kind: None,
                step: None,
                state: Some(EventState::read(node, reader)?),
                reason: None,
            }
        } else {
            let form = OperationForm::read(node, reader)?;
            Self {
                kind: form.kind.optional()?,
                step: form.step.optional()?,
                state: form.state.optional()?,
                reason: form.reason.optional()?,
            }
        };
        if pattern.state == Some(EventState::Started) && pattern.step.is_none() {
            let message = "only a step is reported as `started`";
            let remedy = "{ step = \"NAME\", state = \"started\" }".to_owned();
            reader.report(node, message, Some(Suggestion::Write(remedy)));
            return None;
        }
        Some(pattern)
    }

    fn schema() -> Value {
        let mut schema = OperationForm::schema();
        schema["type"] = json!(["object", "string"]);
        schema
    }
}

impl_keyword!(DocumentResult, "document result", labels());
impl_keyword!(ApiState, "API state", labels());
impl_keyword!(EventState, "operation state", labels());
impl_keyword!(
    Reason,
    "reason",
    Self::KNOWN
        .iter()
        .map(|it| (it.as_str(), it.clone()))
        .collect()
);

impl EachAgentForm {
    /// The trigger, if it is a time.
    pub(crate) fn trigger_time(&self) -> Slot<StartTime> {
        match self.after.valid().map(|after| (after, &after.value.source)) {
            Some((after, Source::Time(time))) => Slot::Valid(after.with_value(time.clone())),
            _ => Slot::Absent,
        }
    }

    pub(crate) fn set_trigger_time(&mut self, time: Slot<StartTime>) {
        if let (Slot::Valid(after), Some(time)) = (&mut self.after, time.value()) {
            after.value.source = Source::Time(time);
        }
    }

    /// Validates the keys against each other and against the timeline.
    pub(crate) fn validate(
        self,
        location: &Located<()>,
        schedule: &Schedule<'_>,
        reader: &mut Reader,
    ) -> Option<EachAgent> {
        check_nonzero_share(&self.share, reader);
        let timing = self.timing(location, reader);
        let during = TimeRange::from_raw(self.from, self.to, schedule, reader);
        let after = self.after.valid()?;
        let trigger = resolve_trigger(after, schedule, reader)?;
        let reaction = self.then.value().or(self.never.value())?;
        let action = match &trigger {
            Trigger::Step(name) => schedule.action_named(name, after, reader),
            _ => None,
        };
        Some(EachAgent {
            trigger,
            subject: action.and_then(|it| Subject::of(it, &reaction.pattern)),
            nth: after.value.nth,
            reaction: reaction.pattern,
            count: reaction.count,
            timing: timing?,
            share: self.share.or(Share::ALL)?,
            during: during?,
        })
    }

    fn timing(&self, location: &Located<()>, reader: &mut Reader) -> Option<Timing> {
        let is_set = |slot: &Slot<Positive>| !matches!(slot, Slot::Absent);
        let (message, remedy) = match (&self.then, &self.never) {
            (Slot::Absent, Slot::Absent) => ("has no reaction", "`then` with `within`, or `never`"),
            (_, Slot::Absent) if is_set(&self.not_for) => {
                ("has `then` with `for`", "`within` in place of `for`")
            }
            (_, Slot::Absent) if !is_set(&self.within) => (
                "has `then` without a time limit",
                "a limit such as `within = \"60s\"`",
            ),
            (_, Slot::Absent) => return Some(Timing::Within(self.within.valid()?.value.0)),
            (Slot::Absent, _) if is_set(&self.within) => {
                ("has `never` with `within`", "`for` in place of `within`")
            }
            (Slot::Absent, _) => {
                let limit = self.not_for.clone().optional()?;
                return Some(limit.map_or(Timing::Never, |it| Timing::NotFor(it.0)));
            }
            _ => ("has both `then` and `never`", "two expectations"),
        };
        reader.report_at(
            location,
            message,
            Some(Suggestion::Write(remedy.to_owned())),
        );
        None
    }

    /// Reports requests that no agent of the scenario can send.
    pub(crate) fn check_protocols(&self, populations: &PopulationIndex<'_>, reader: &mut Reader) {
        let trigger = self
            .after
            .valid()
            .and_then(|after| match &after.value.source {
                Source::Request(pattern) => Some((pattern.protocol()?, after.location())),
                _ => None,
            });
        let reaction = self.then.valid().or(self.never.valid());
        let reaction = reaction.and_then(|it| Some((it.value.pattern.protocol()?, it.location())));
        if let (Some((first, _)), Some((second, location))) = (&trigger, &reaction)
            && first != second
        {
            let message =
                format!("applies to `{second}` agents, but the trigger to `{first}` agents");
            return reader.report_at(location, message, None);
        }
        let needed: Option<(Protocol, _)> = trigger.or(reaction);
        if let Some((protocol, location)) = needed {
            populations.check_protocol_used(protocol, &location, reader);
        }
    }
}

fn resolve_trigger(
    after: &Located<TriggerForm>,
    schedule: &Schedule<'_>,
    reader: &mut Reader,
) -> Option<Trigger> {
    match &after.value.source {
        Source::Request(pattern) => Some(Trigger::Request(pattern.clone())),
        Source::Time(time) => {
            let time = Slot::Valid(after.clone()).map(|_| time.clone());
            let time = schedule.start_time(time, reader).value()?.0;
            if let Some(duration) = schedule.duration.filter(|it| time >= it.value) {
                report_after_end(&after.location(), time, duration, reader);
            }
            Some(Trigger::Time(time))
        }
        Source::Word(word) if !schedule.names().any(|name| name == word) => {
            let message = format!(
                "`{}` is no outcome, endpoint, step or fault",
                sanitize(word)
            );
            let mut known: Vec<&str> = RequestPattern::words().collect();
            known.extend(schedule.names());
            let suggestion = suggest_table(word).or_else(|| reader.suggest(word, known));
            reader.report_at(after, message, suggestion);
            None
        }
        Source::Named(name) | Source::Word(name) => {
            let action = schedule.action_named(name, after, reader)?;
            let raw::Action::Inject(inject) = action else {
                return Some(Trigger::Step(name.clone()));
            };
            let rule = &inject.injection.rule;
            Some(if rule.has_known_requests() {
                Trigger::FaultyRequest(rule.name.clone())
            } else {
                Trigger::FaultStart(rule.name.clone())
            })
        }
    }
}
