//! A step of the timeline, with its condition and its action.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::internal::string_enum;
use protocol::internal::{Kind, Params};
use serde_json::{Map, Value, json};

use protocol::endpoint::Endpoint;
use protocol::id::{AddonName, AgentVersion, NodeName, OperationId, ReleaseVersion};
use protocol::json::JsonError;
use protocol::pbx::operation::{OperationKind, OperationOffer, ParamsError};
use protocol::seal::Sealed;
use record::evaluation::grouped;
use record::label::{ByLabel, Label as _};
use record::result::Protocol;
use record::series::Gauge;
use record::{Outcome, RequestCounters};

use crate::expect::outcomes::{CountedOutcomes, Outcomes};
use crate::fault::rule::Injection;
use crate::form::leaf::{Count, Name, Span, impl_keyword};
use crate::form::{Located, Reader, Slot, choice, table};
use crate::population::{Population, PopulationIndex};
use crate::portal::{DocumentSpec, SiteSpec};
use crate::raw;
use crate::share::{Part, Share};
use crate::validation::{Origin, PendingError, Suggestion, describe_invisible, sanitize};

/// One step of the timeline.
#[derive(Debug, Clone, PartialEq)]
pub struct TimelineEntry {
    /// The time since the start of the run. With a condition, the time from which it is checked
    /// every second.
    pub at: Duration,
    /// The name by which an expectation can refer to it.
    pub name: Option<String>,
    /// A condition to wait for.
    pub once: Option<Condition>,
    pub action: Action,
}

choice! {
    /// The condition that a timeline step waits for.
    #[derive(Copy, PartialEq)]
    pub enum Condition {
        words {}
        tables {
            /// A share of the agents is in a state.
            Agents(AgentsCondition) = "agents";
            /// A number of requests has had an outcome since the start.
            Requests(RequestsCondition) = "requests";
        }
    }
}

table! {
    /// A share of the agents is in a state.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct AgentsCondition {
        /// The agents' state. Each agent is in one of these states: `waiting` (not started), `enrolling`, `healthy` (enrolled, and its
        /// last request succeeded), `updating`, `backing_off` (waiting after a failure), `told_to_wait` (obeying `Retry-After`), `idle`
        /// (revoked, or has given up) or `down`. An agent can also be `enrolled`, `operating` (running an operation), `converged` (has
        /// applied the newest document), `connected` (has an open connection, which never happens in virtual time) or `in_flight`
        /// (waiting for a response).
        state: Gauge as Gauge, required;
        /// The minimum share of all agents.
        share: Share as Share, required;
    }
}

table! {
    /// A number of requests has had an outcome.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct RequestsCondition {
        /// The endpoint. Default all.
        endpoint: Option<Endpoint> as Endpoint, maybe;
        /// The request outcome, a class, or the HTTP status of the portal's own error codes. Default ok.
        outcome: Outcomes as CountedOutcomes, or(Outcome::Ok.into());
        /// The minimum number of requests.
        count: u64 as Count<1, { i64::MAX }>, required;
    }
}

impl Condition {
    /// Whether a fleet of `agents` with these gauges and counters meets the condition.
    pub fn is_met(
        &self,
        agents: u64,
        gauges: &ByLabel<Gauge, u64>,
        counters: &RequestCounters,
    ) -> bool {
        self.is_reached(agents, self.progress(gauges, counters))
    }

    /// The number of agents or requests that count towards the condition. The numbers of several
    /// shards add up.
    pub fn progress(&self, gauges: &ByLabel<Gauge, u64>, counters: &RequestCounters) -> u64 {
        match self {
            Self::Agents(agents) => gauges[agents.state],
            Self::Requests(requests) => {
                let ended = match requests.endpoint {
                    Some(endpoint) => counters.endpoint(endpoint).ended.clone(),
                    None => counters.total().ended,
                };
                let selected = ended
                    .iter()
                    .filter(|(outcome, _)| requests.outcome.matches(*outcome, None));
                selected.map(|(_, count)| count).sum()
            }
        }
    }

    /// Whether this [`progress`](Self::progress) of a whole fleet of `agents` meets the condition.
    pub fn is_reached(&self, agents: u64, progress: u64) -> bool {
        match self {
            Self::Agents(it) => progress as f64 >= it.share.get() * agents as f64,
            Self::Requests(it) => progress >= it.count,
        }
    }

    /// A human-readable description, to follow the word "once".
    pub fn text(&self) -> String {
        match self {
            Self::Agents(AgentsCondition { state, share }) => {
                format!("{} are `{}`", share.describe("agents"), state.label())
            }
            Self::Requests(RequestsCondition {
                endpoint,
                outcome,
                count,
            }) => {
                let destination = endpoint.map_or_else(String::new, |destination| {
                    format!(" to {}", destination.label())
                });
                match *count {
                    1 => format!("a request{destination} has ended as `{outcome}`"),
                    count => format!(
                        "{} requests{destination} have ended as `{outcome}`",
                        grouped(count)
                    ),
                }
            }
        }
    }
}

/// The action of a timeline step.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Every cluster gets this document, under a new generation.
    SetDocument {
        document: Box<DocumentSpec>,
        /// Limits the step to the population with this index.
        population: Option<usize>,
    },
    /// Replaces the site of every check-in agent.
    SetSite {
        site: SiteSpec,
        /// Limits the step to the population with this index.
        population: Option<usize>,
    },
    /// A share of the clusters gets an operation.
    Operation(OperationSpec),
    /// A share of the agents is revoked.
    Revoke {
        /// The share of all agents, or of [one population](Share::population).
        share: Share,
    },
    /// Clears the portal's state, except its addresses and keys.
    ResetPortal,
    /// Restarts the portal.
    RestartPortal {
        /// Whether the portal keeps its state.
        with_data: bool,
    },
    /// A release is published.
    Release(ReleaseSpec),
    /// Adds a fault rule.
    Inject(Box<Injection>),
    /// Removes the named fault rule, or all rules if the name is `None`.
    Clear(Option<String>),
    /// A share of the nodes loses power and reboots.
    Crash {
        /// The share of all agents, or of [one population](Share::population).
        share: Share,
        /// The duration of the outage.
        lasts: Duration,
    },
}

/// An operation for a share of the clusters.
#[derive(Debug, Clone, PartialEq)]
pub struct OperationSpec {
    pub kind: OperationKind,
    /// The parameters for the control API, with plaintext secrets. They have been validated against
    /// the kind.
    pub params: Map<String, Value>,
    /// The share of eligible clusters, selected by [`Share::selects`] with the clusters numbered
    /// across all populations.
    pub share: Share,
    /// Limits the operation to this population's clusters.
    pub population: Option<String>,
    /// The server that runs the operation. If `None`, the portal chooses (OPS-10).
    pub target: Option<ServerSelector>,
    /// The server to pass as the `node` parameter, for kinds that have one.
    pub node: Option<ServerSelector>,
    /// The user's consent. Its timestamp is the time at which the operation is queued.
    pub consent: Option<ConsentSpec>,
}

/// Selects one of a cluster's servers by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerSelector {
    /// The server with the lowest number.
    First,
    /// The server with the highest number.
    Last,
}

impl ServerSelector {
    pub(crate) const ALL: [(&'static str, Self); 2] =
        [("first", Self::First), ("last", Self::Last)];
}

/// A user's consent to an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsentSpec {
    /// The consenting user.
    pub by: String,
    /// The statement that the user agreed to.
    pub text: String,
}

/// A release to publish. Its artifacts are generated for the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseSpec {
    pub version: ReleaseVersion,
    /// The agent's version in this release.
    pub agent_version: AgentVersion,
    /// The rollback floor. An agent rejects releases below the highest floor it has seen (UPD-6).
    /// `None` keeps the highest floor so far.
    pub floor: Option<u64>,
    pub addons: Vec<AddonName>,
    /// A defect of the release's agent binary.
    pub defect: Option<Defect>,
}

string_enum! {
    /// A defect of an agent binary.
    pub enum Defect ("binary defect") {
        /// The download does not match the manifest.
        OtherHash = "other_hash",
        /// The binary does not run.
        DoesNotRun = "does_not_run",
        /// The binary prints its version, but crashes at every start.
        DiesAtStart = "dies_at_start",
        /// The binary runs, but never reaches the portal.
        NeverSyncs = "never_syncs",
    }
}
impl_keyword!(Defect);

impl TimelineEntry {
    /// Builds a step for each of `times`.
    pub(crate) fn from_raw(
        raw: raw::Entry,
        times: &[Duration],
        populations: &PopulationIndex<'_>,
        reader: &mut Reader,
    ) -> Option<Vec<Self>> {
        let scoped = |share: Slot<Share>, population: Slot<Name>| match population.optional()? {
            None => share.value(),
            Some(name) => share.value()?.of_population(populations.position(&name.0)?),
        };
        let once = raw.once.optional()?;
        let name = raw.name.value().map(String::from);
        let action = match raw.action.value()? {
            raw::Action::ResetPortal => Some(Action::ResetPortal),
            raw::Action::SetDocument(scoped) => Some(Action::SetDocument {
                population: scoped.position(populations)?,
                document: Box::new(DocumentSpec::from_raw(scoped.value)?),
            }),
            raw::Action::SetSite(scoped) => Some(Action::SetSite {
                population: scoped.position(populations)?,
                site: SiteSpec::from_raw(scoped.value)?,
            }),
            raw::Action::Operation(operation) => {
                OperationSpec::from_raw(*operation, reader).map(Action::Operation)
            }
            raw::Action::Revoke(revoke) => {
                scoped(revoke.share, revoke.population).map(|share| Action::Revoke { share })
            }
            raw::Action::RestartPortal(restart) => restart
                .with_data
                .value()
                .map(|with_data| Action::RestartPortal { with_data }),
            raw::Action::Release(release) => ReleaseSpec::from_raw(release).map(Action::Release),
            raw::Action::Inject(inject) => Some(Action::Inject(Box::new(inject.injection))),
            raw::Action::Clear(name) => Some(Action::Clear(Some(name.0))),
            raw::Action::ClearFaults => Some(Action::Clear(None)),
            raw::Action::Crash(crash) => {
                let lasts = crash.lasts.or(Span(Duration::ZERO))?.0;
                let share = scoped(crash.share, crash.population);
                share.map(|share| Action::Crash { share, lasts })
            }
        };
        let action = action.filter(|_| !times.is_empty())?;
        let is_split = raw
            .repeat
            .value()
            .is_some_and(|it| it.split.value() == Some(true));
        let count = u32::try_from(times.len()).ok()?;
        let step = |(index, &at)| {
            let mut action = action.clone();
            if is_split && let Action::Operation(operation) = &mut action {
                operation.share = operation.share.with_part(Part { index, count });
            }
            TimelineEntry {
                at,
                name: name.clone(),
                once,
                action,
            }
        };
        Some((0..).zip(times).map(step).collect())
    }

    /// A human-readable description.
    pub fn text(&self) -> String {
        self.text_in(&[])
    }

    /// Like [`Self::text`], with the names of the scenario's `populations`.
    pub fn text_in(&self, populations: &[Population]) -> String {
        let action = self.action.text_in(populations);
        match &self.once {
            None => action,
            Some(condition) => format!("once {}: {action}", condition.text()),
        }
    }

    /// Reports steps that select no existing agents.
    pub(crate) fn check(raw: &raw::Entry, populations: &PopulationIndex<'_>, reader: &mut Reader) {
        // If there are no valid populations, that error must be fixed first.
        if populations.is_empty() {
            return;
        }
        let Some(action) = raw.action.valid() else {
            return;
        };
        let (protocol, name) = match &action.value {
            raw::Action::Operation(operation) => {
                (Some(Protocol::Pbx), operation.population.valid())
            }
            raw::Action::Revoke(revoke) => (Some(Protocol::Pbx), revoke.population.valid()),
            raw::Action::Crash(crash) => (None, crash.population.valid()),
            raw::Action::SetDocument(document) => {
                (Some(Protocol::Pbx), document.population.as_ref())
            }
            raw::Action::Release(_) => (Some(Protocol::Pbx), None),
            raw::Action::SetSite(site) => (Some(Protocol::CheckIn), site.population.as_ref()),
            raw::Action::Inject(inject) => {
                (inject.injection.rule.protocol(), inject.population.as_ref())
            }
            _ => (None, None),
        };
        let population = name.and_then(|name| populations.find(name, reader));
        match (protocol, name.zip(population)) {
            (Some(protocol), Some((name, population))) if population.protocol != protocol => {
                let message = format!(
                    "the step applies to `{protocol}` agents, but `{}` has `{}` agents",
                    population.name, population.protocol
                );
                reader.report_at(name, message, None);
            }
            (Some(protocol), _) => populations.check_protocol_used(protocol, action, reader),
            (None, _) => {}
        }
        match &action.value {
            raw::Action::Revoke(raw::Revoke { share, .. })
            | raw::Action::Crash(raw::Crash { share, .. }) => {
                let agents = population.map_or(populations.agents, |it| it.count);
                if let Some(share) = share.valid()
                    && share.value.of(agents) == 0
                {
                    let message = format!("selects no agent out of {agents}");
                    reader.report_at(share, message, None);
                }
            }
            raw::Action::Inject(inject) => {
                if let Some(labels) = &inject.injection.rule.when.label
                    && !populations.has_labels(labels)
                {
                    let mut message = "`when.label`: no population has these labels".to_owned();
                    let mut texts = labels.iter().flat_map(|(label, value)| [label, value]);
                    if let Some(character) = texts.find_map(|text| describe_invisible(text)) {
                        message += &format!("; they contain the invisible character {character}");
                    }
                    reader.report_at(action, message, None);
                }
            }
            _ => {}
        }
    }
}

impl Action {
    /// The index of the population to which a document or site is limited.
    pub fn population(&self) -> Option<usize> {
        match self {
            Self::SetDocument { population, .. } | Self::SetSite { population, .. } => *population,
            _ => None,
        }
    }

    /// Whether the action targets the embedded portal. Other actions target nodes, and work with
    /// any portal.
    pub fn is_at_portal(&self) -> bool {
        match self {
            Action::Crash { .. } => false,
            Action::Inject(injection) => !injection.rule.fault.site().is_at_node(),
            // The rules to clear may be on either side.
            Action::Clear(_) => false,
            _ => true,
        }
    }

    /// A human-readable description.
    pub fn text(&self) -> String {
        self.text_in(&[])
    }

    /// Like [`Self::text`], with the names of the scenario's `populations`.
    pub fn text_in(&self, populations: &[Population]) -> String {
        let scope = |population: Option<usize>| match population {
            None => String::new(),
            Some(index) => match populations.get(index) {
                Some(population) => format!(" of `{}`", population.name),
                None => format!(" of population {}", index + 1),
            },
        };
        match self {
            Action::SetDocument {
                document,
                population,
            } => {
                format!(
                    "every cluster{} gets a document: release {}",
                    scope(*population),
                    document.release
                )
            }
            Action::SetSite { site, population } => {
                format!("every site{} has {}", scope(*population), site.text())
            }
            Action::Operation(operation) => operation.text(),
            Action::Revoke { share } => {
                format!(
                    "{}{} are revoked",
                    share.describe("agents"),
                    scope(share.population())
                )
            }
            Action::ResetPortal => {
                "the portal is reset, except for its addresses and keys".to_owned()
            }
            Action::RestartPortal { with_data: true } => {
                "the portal restarts and keeps its state".to_owned()
            }
            Action::RestartPortal { with_data: false } => {
                "the portal restarts and loses its state".to_owned()
            }
            Action::Release(release) => {
                let defect = match release.defect {
                    None => "",
                    Some(Defect::OtherHash) => "; its agent does not match the manifest",
                    Some(Defect::DoesNotRun) => "; its agent does not run",
                    Some(Defect::DiesAtStart) => "; its agent crashes at every start",
                    Some(Defect::NeverSyncs) => "; its agent never syncs",
                };
                let floor = match release.floor {
                    None => String::new(),
                    Some(floor) => format!(" with rollback floor {floor}"),
                };
                format!("release {} is published{floor}{defect}", release.version)
            }
            Action::Inject(injection) => injection.rule.text(),
            Action::Clear(Some(name)) => format!("fault `{name}` is cleared"),
            Action::Clear(None) => "all faults are cleared".to_owned(),
            Action::Crash { share, lasts } => {
                let lasts = if lasts.is_zero() {
                    "briefly".to_owned()
                } else {
                    format!("for {}", record::Micros::from(*lasts).format_elapsed())
                };
                format!(
                    "{}{} lose power {lasts}",
                    share.describe("nodes"),
                    scope(share.population())
                )
            }
        }
    }
}

impl ServerSelector {
    const fn text(self) -> &'static str {
        match self {
            Self::First => "the first server",
            Self::Last => "the last server",
        }
    }
}

impl OperationSpec {
    fn text(&self) -> String {
        let mut text = format!(
            "operation `{}` for {}",
            self.kind,
            self.share.describe("clusters")
        );
        if let Some(population) = &self.population {
            text.push_str(&format!(" of `{population}`"));
        }
        if let Some(Part { count, .. }) = self.share.part() {
            text.push_str(&format!(", spread over {count} steps"));
        }
        if let Some(target) = self.target {
            text.push_str(&format!(", run by {}", target.text()));
        }
        if let Some(node) = self.node {
            text.push_str(&format!(", acting on {}", node.text()));
        }
        text
    }

    /// Whether the population's clusters are eligible. `share` applies to the eligible clusters of
    /// all populations together.
    pub fn is_for(&self, population: &Population) -> bool {
        let named = self.population.as_ref();
        population.protocol == Protocol::Pbx && named.is_none_or(|name| *name == population.name)
    }

    fn from_raw(raw: raw::Operation, reader: &mut Reader) -> Option<Self> {
        let params = match raw.params {
            Slot::Absent => raw.kind.valid().map(|kind| Located {
                value: Map::new(),
                path: kind.path.replace(".kind", ".params"),
                origin: kind.origin.clone(),
            }),
            slot => slot.valid().map(|at| Located {
                value: at.value.0.clone(),
                path: at.path.clone(),
                origin: at.origin.clone(),
            }),
        };
        let kind = raw.kind.value();
        let node = raw.node.optional()?;
        if let (Some(kind), Some(params)) = (&kind, &params) {
            let mut params = params.clone();
            if node.is_some() {
                // The node's name is not known until the cluster has servers.
                params.value.insert("node".to_owned(), "any".into());
            }
            check_params(kind, &params, reader);
        }
        let consent = match raw.consent.optional()? {
            None => None,
            Some(consent) => Some(ConsentSpec {
                by: consent.by.value()?,
                text: consent.text.value()?,
            }),
        };
        Some(OperationSpec {
            kind: kind?,
            params: params?.value,
            share: raw.share.or(Share::ALL)?,
            population: raw.population.optional()?.map(|name| name.0),
            target: raw.target.optional()?,
            node,
            consent,
        })
    }
}

impl ReleaseSpec {
    fn from_raw(raw: raw::Release) -> Option<Self> {
        Some(ReleaseSpec {
            version: raw.version.value()?,
            agent_version: raw.agent_version.value()?,
            floor: raw.floor.optional()?.map(Count::get),
            addons: raw
                .addons
                .optional()?
                .unwrap_or_default()
                .into_iter()
                .map(|at| at.value)
                .collect(),
            defect: raw.defect.optional()?,
        })
    }
}

/// Validates the parameters by parsing them as an agent would. Plaintext secrets are replaced with
/// a placeholder for the box that the portal will seal. Keys that the parser ignores are reported
/// as unknown.
fn check_params(kind: &OperationKind, params: &Located<Map<String, Value>>, reader: &mut Reader) {
    let mut sealed = Value::Object(params.value.clone());
    for segments in kind.secrets() {
        let pointer: String = segments.iter().map(|name| format!("/{name}")).collect();
        let dotted = format!("{}.{}", params.path, segments.join("."));
        if let Some(value) = sealed.pointer_mut(&pointer)
            && value.is_string()
        {
            reader.secrets.extend(reader.spans.get(&dotted).cloned());
            *value = placeholder_box();
        }
    }
    // Each parse reports only one error. Substitute a valid value and parse again to find the next.
    let examples = example_params(kind);
    let mut reported = BTreeSet::new();
    let known = loop {
        match read_params(kind, &sealed) {
            Ok(known) => break known,
            // An error about the whole object may be caused by the substitutions.
            Err(ParamError { path, .. }) if path.is_empty() && !reported.is_empty() => return,
            Err(ParamError { path, message }) => {
                report_param(params, &path, message, None, reader);
                // Attribute a nested error to its top-level parameter.
                let name = path.split(['.', '[']).next().unwrap_or_default().to_owned();
                if !reported.insert(name.clone()) {
                    return;
                }
                let Some(object) = sealed.as_object_mut() else {
                    return;
                };
                match examples.get(&name) {
                    Some(example) => object.insert(name, example.clone()),
                    None => object.remove(&name),
                };
            }
        }
    };
    let unknown = params.value.keys().filter(|name| !reported.contains(*name));
    for name in unknown.filter(|name| !known.contains_key(*name)) {
        let message = format!("is not a parameter of `{kind}`, or has no effect with the others");
        let message = match describe_invisible(name) {
            Some(character) => {
                format!("{message}; its name contains the invisible character {character}")
            }
            None => message,
        };
        let suggestion = if known.is_empty() {
            Some(Suggestion::Write("`params = {}`: it has none".to_owned()))
        } else {
            reader.suggest(name, known.keys().map(String::as_str))
        };
        report_param(params, &sanitize(name), message, suggestion, reader);
    }
}

/// The first invalid field of an operation's parameters.
struct ParamError {
    /// Empty if the error is about the whole object.
    path: String,
    message: String,
}

/// Parses parameters as an agent would.
fn read_params(kind: &OperationKind, params: &Value) -> Result<Map<String, Value>, ParamError> {
    let raw = serde_json::value::to_raw_value(params).expect("a JSON value is serializable");
    let offer = OperationOffer {
        id: OperationId::new("check").expect("the literal is a valid ID"),
        kind: kind.clone(),
        target: NodeName::new("check").expect("the literal is a valid name"),
        params: raw.into(),
        consent: None,
    };
    match Params::of(&offer) {
        Ok(parsed) => {
            Ok(serde_json::from_str(parsed.to_raw().get())
                .expect("parameters serialize to an object"))
        }
        Err(ParamsError::UnsealedSecret { field }) => Err(ParamError {
            path: field,
            message: "is a secret: a string, or a box as {sealed = \"…\"}".to_owned(),
        }),
        Err(ParamsError::Shape {
            why: JsonError::Shape { path, why: reason },
        }) => {
            let message = format!("does not fit `{kind}`: {reason}");
            // The error path of a missing field does not include the field.
            let missing = reason.strip_prefix("missing field `");
            let path = match missing.and_then(|rest| rest.split('`').next()) {
                Some(field) if path.is_empty() => field.to_owned(),
                _ => path,
            };
            Err(ParamError { path, message })
        }
        Err(other) => Err(ParamError {
            path: String::new(),
            message: other.to_string(),
        }),
    }
}

/// Valid example values for the required parameters of `kind`.
fn example_params(kind: &OperationKind) -> Map<String, Value> {
    let Some(kind) = Kind::of(kind) else {
        return Map::new();
    };
    let params = match kind {
        Kind::SnapshotSave => json!({ "name": "a" }),
        Kind::ClusterRestore => json!({ "snapshot": "a", "source": "local" }),
        Kind::ClusterUpgrade => json!({ "release": "2026.1.1" }),
        Kind::AccessIssue => json!({
            "subject": "a",
            "role": "view",
            "recipient_key": "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
            "lifetime_seconds": 60,
        }),
        Kind::S3Verify => json!({
            "endpoint": "https://s3.example",
            "region": "r",
            "bucket": "b",
            "folder": "f",
            "access_key": placeholder_box(),
            "secret_key": placeholder_box(),
        }),
        Kind::ServerRejoin => {
            json!({ "server_url": "https://a", "token": placeholder_box() })
        }
        Kind::NodeDrain | Kind::NodeForget => json!({ "node": "a" }),
        Kind::AccessRevoke => json!({ "subject": "a" }),
        Kind::AgentRotateKey | Kind::DiagCollect => {
            json!({})
        }
    };
    match params {
        Value::Object(params) => params,
        _ => Map::new(),
    }
}

/// A well-formed sealed box that no key opens.
fn placeholder_box() -> Value {
    let sealed: Sealed = Sealed::from_bytes(vec![0; 64]);
    serde_json::to_value(&sealed).expect("a sealed box is serializable")
}

/// Reports an error at a parameter, or at its nearest ancestor that is present in the file.
fn report_param(
    params: &Located<Map<String, Value>>,
    path: &str,
    message: String,
    suggestion: Option<Suggestion>,
    reader: &mut Reader,
) {
    let key = if path.is_empty() {
        params.path.clone()
    } else {
        format!("{}.{path}", params.path)
    };
    let mut ancestor = key.as_str();
    let origin = loop {
        if let Some(span) = reader.spans.get(ancestor) {
            break Origin::File(span.clone());
        }
        match ancestor.rsplit_once('.') {
            Some((outer, _)) if outer.len() >= params.path.len() => ancestor = outer,
            _ => break params.origin.clone(),
        }
    };
    reader.errors.push(PendingError {
        origin,
        key,
        message,
        suggestion,
    });
}
