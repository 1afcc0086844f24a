//! What happens when: actions at moments of the run, or once something is so.

use std::collections::BTreeSet;
use std::time::Duration;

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

use crate::fault::Injection;
use crate::form::leaf::{Count, Span, duration_text, words};
use crate::form::{At, Reader, choice, table};
use crate::mistake::{Found, Origin, Suggestion, shown, suggest};
use crate::population::{Population, check_spoken};
use crate::portal::{DocumentSpec, SiteSpec};
use crate::share::Share;
use crate::written;

/// Something that happens once.
#[derive(Debug, Clone, PartialEq)]
pub struct TimelineEntry {
    /// When, from the start of the run; with a condition, from when on it is looked at, each second.
    pub at: Duration,
    /// A condition.
    pub once: Option<Condition>,
    /// A description.
    pub action: Action,
}

choice! {
    /// What a step of the time line waits for.
    #[derive(Copy, PartialEq)]
    pub enum Condition {
        words {}
        tables {
            /// A share of the agents is in a state.
            Agents(AgentsAre) = "agents";
            /// A number of requests has had an outcome since the start.
            Requests(RequestsEnded) = "requests";
        }
    }
}

table! {
    /// A part of the agents and what they are.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct AgentsAre {
        /// The state: `waiting` (not started), `enrolling`, `healthy` (enrolled, last request succeeded), `updating`,
        /// `backing_off`, `told_to_wait` (obeying Retry-After), `idle` (revoked or given up), `down`; or `operating`,
        /// `converged` (newest document applied), `enrolled`, `connected` (never in virtual time), `in_flight`.
        state: Gauge as Gauge, required;
        /// The minimum share of all agents.
        share: Share as Share, required;
    }
}

table! {
    /// Requests that have ended.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct RequestsEnded {
        /// The endpoint. Default all.
        endpoint: Option<Endpoint> as Endpoint, maybe;
        /// The request outcome. Default ok.
        outcome: Outcome as Outcome, or(Outcome::Ok);
        /// The minimum number of requests.
        count: u64 as Count<1, { i64::MAX }>, required;
    }
}

impl Condition {
    /// Whether a fleet of `agents` with these gauges and counters meets it.
    pub fn is_met(
        &self,
        agents: u64,
        gauges: &ByLabel<Gauge, u64>,
        account: &RequestCounters,
    ) -> bool {
        self.is_reached(agents, self.progress(gauges, account))
    }

    /// The number of agents or requests that count towards it. The numbers of several shards add up.
    pub fn progress(&self, gauges: &ByLabel<Gauge, u64>, account: &RequestCounters) -> u64 {
        match self {
            Self::Agents(it) => gauges[it.state],
            Self::Requests(it) => match it.endpoint {
                Some(endpoint) => account.endpoint(endpoint).ended[it.outcome],
                None => account.total().ended[it.outcome],
            },
        }
    }

    /// Whether this [`progress`](Self::progress) of a whole fleet of `agents` meets it.
    pub fn is_reached(&self, agents: u64, progress: u64) -> bool {
        match self {
            Self::Agents(it) => progress as f64 >= it.share.get() * agents as f64,
            Self::Requests(it) => progress >= it.count,
        }
    }

    /// As a person would say it, behind "once".
    pub fn text(&self) -> String {
        match self {
            Self::Agents(AgentsAre { state, share }) => {
                format!("{share} of the agents are `{}`", state.label())
            }
            Self::Requests(RequestsEnded {
                endpoint,
                outcome,
                count,
            }) => {
                let of = endpoint.map_or_else(String::new, |of| format!(" to {}", of.label()));
                let (count, outcome) = (grouped(*count), outcome.label());
                format!("{count} requests{of} have ended as `{outcome}`")
            }
        }
    }
}

/// What can happen.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Every cluster gets this document, under a new generation.
    SetDocument(Box<DocumentSpec>),
    /// Replaces the site of every check-in agent.
    SetSite(SiteSpec),
    /// A share of the clusters gets an operation.
    Operation(OperationSpec),
    /// A share of the agents is revoked.
    Revoke {
        /// The share of all agents.
        share: Share,
    },
    /// Clears the portal's state, except its addresses and keys.
    ResetPortal,
    /// Restarts the portal.
    RestartPortal {
        /// Whether it keeps its state.
        with_data: bool,
    },
    /// A release is published.
    Release(ReleaseSpec),
    /// Adds a fault rule.
    Inject(Box<Injection>),
    /// The fault rule of this name is taken back; without a name, all of them.
    Clear(Option<String>),
    /// A share of the nodes loses power and reboots.
    Crash {
        /// The share of all agents.
        share: Share,
        /// How long they are without.
        lasts: Duration,
    },
}

/// An operation for a share of the clusters.
#[derive(Debug, Clone, PartialEq)]
pub struct OperationSpec {
    /// The operation kind.
    pub kind: OperationKind,
    /// Its parameters, secrets in clear: the body of the control API. Checked against the kind.
    pub params: Map<String, Value>,
    /// Which share of the clusters that it can be for ([`Share::takes`], all populations counted through).
    pub share: Share,
    /// The clusters of this population; of all of them if none is named.
    pub population: Option<String>,
    /// The server that is to run it; without, the portal chooses (OPS-10).
    pub target: Option<ServerOf>,
    /// The server that it is about: the parameter `node` of a kind that has one.
    pub node: Option<ServerOf>,
    /// Who agreed to it; the moment is when it is set.
    pub consent: Option<ConsentSpec>,
}

/// One of a cluster's servers, whatever it is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerOf {
    /// The one with the lowest number.
    First,
    /// The one with the highest.
    Last,
}

impl ServerOf {
    pub(crate) const ALL: [(&'static str, Self); 2] =
        [("first", Self::First), ("last", Self::Last)];
}

/// Who agreed to an operation that needs consent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsentSpec {
    /// The person.
    pub by: String,
    /// What the person agreed to.
    pub text: String,
}

/// A release to publish. Its artifacts are made for the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseSpec {
    /// Its version.
    pub version: ReleaseVersion,
    /// The agent's version in it.
    pub agent_version: AgentVersion,
    /// Its floor: what is below the highest floor that an agent has seen is refused (UPD-6). Without, it has the highest that
    /// there is.
    pub floor: Option<u64>,
    /// The add-ons that it has.
    pub addons: Vec<AddonName>,
    /// What is wrong with the agent's program in it.
    pub defect: Option<Defect>,
}

words! {
    /// What is wrong with a program of the agent.
    pub enum Defect ("binary defect") {
        /// The download does not match the manifest.
        OtherHash = "other_hash";
        /// The binary does not run.
        DoesNotRun = "does_not_run";
        /// It prints its version, but crashes at every start.
        DiesAtStart = "dies_at_start";
        /// It runs, and never reaches the portal.
        NeverSyncs = "never_syncs";
    }
}

impl TimelineEntry {
    pub(crate) fn from_written(written: written::Entry, reader: &mut Reader) -> Option<Self> {
        let at = written.at.or(Span(Duration::ZERO))?.0;
        let once = written.once.optional()?;
        let action = match written.action.value()? {
            written::Action::ResetPortal => Some(Action::ResetPortal),
            written::Action::SetDocument(document) => DocumentSpec::from_written(*document)
                .map(|document| Action::SetDocument(Box::new(document))),
            written::Action::SetSite(site) => SiteSpec::from_written(site).map(Action::SetSite),
            written::Action::Operation(operation) => {
                OperationSpec::from_written(*operation, reader).map(Action::Operation)
            }
            written::Action::Revoke(revoke) => {
                revoke.share.value().map(|share| Action::Revoke { share })
            }
            written::Action::RestartPortal(restart) => restart
                .with_data
                .value()
                .map(|with_data| Action::RestartPortal { with_data }),
            written::Action::Release(release) => {
                ReleaseSpec::from_written(release).map(Action::Release)
            }
            written::Action::Inject(injection) => Some(Action::Inject(injection)),
            written::Action::Clear(name) => Some(Action::Clear(Some(name.0))),
            written::Action::ClearFaults => Some(Action::Clear(None)),
            written::Action::Crash(crash) => {
                let lasts = crash.lasts.or(Span(Duration::ZERO))?.0;
                let share = crash.share.value();
                share.map(|share| Action::Crash { share, lasts })
            }
        };
        Some(TimelineEntry {
            at,
            once,
            action: action?,
        })
    }

    /// As a person would say it.
    pub fn text(&self) -> String {
        match &self.once {
            None => self.action.text(),
            Some(condition) => format!("once {}: {}", condition.text(), self.action.text()),
        }
    }

    /// Tells a moment behind the end, and populations that do not exist.
    pub(crate) fn check(
        written: &written::Entry,
        duration: Option<&At<Duration>>,
        populations: &[Population],
        reader: &mut Reader,
    ) {
        if let (Some(at), Some(duration)) = (written.at.good(), duration)
            && at.value.0 >= duration.value
        {
            let what = format!(
                "{} is not before the end of the run, {}",
                duration_text(at.value.0),
                duration_text(duration.value)
            );
            reader.unfit(&at.set_with(duration), what, None);
        }
        // Without a population at all there is another mistake to mend first.
        let (Some(action), false) = (written.action.good(), populations.is_empty()) else {
            return;
        };
        let spoken = match &action.value {
            written::Action::Operation(_)
            | written::Action::SetDocument(_)
            | written::Action::Revoke(_)
            | written::Action::Release(_) => Some(Protocol::Pbx),
            written::Action::SetSite(_) => Some(Protocol::CheckIn),
            written::Action::Inject(injection) => injection.rule.protocol(),
            _ => None,
        };
        if let Some(spoken) = spoken {
            check_spoken(spoken, action, populations, reader);
        }
        match &action.value {
            written::Action::Operation(operation) => {
                let mut names = populations
                    .iter()
                    .map(|population| population.name.as_str());
                if let Some(name) = operation.population.good()
                    && !names.clone().any(|known| known == name.value.0)
                {
                    let what = format!("there is no population `{}`", name.value.0);
                    let suggestion = suggest(&name.value.0, &mut names);
                    reader.unfit(name, what, Some(suggestion));
                }
            }
            written::Action::Revoke(written::Revoke { share })
            | written::Action::Crash(written::Crash { share, .. }) => {
                let agents: u64 = populations.iter().map(|it| it.count).sum();
                if let Some(share) = share.good()
                    && share.value.of(agents) == 0
                {
                    let what = format!("selects none of the {agents} agents");
                    reader.unfit(share, what, None);
                }
            }
            written::Action::Inject(injection) => {
                if let Some(labels) = &injection.rule.when.label
                    && !populations.iter().any(|it| it.has_labels(labels))
                {
                    let what = "`when.label`: no population has these labels";
                    reader.unfit(action, what, None);
                }
            }
            _ => {}
        }
    }
}

impl Action {
    /// Whether it is done to the run's own portal. The rest is done to nodes, whoever runs the portal.
    pub fn is_at_portal(&self) -> bool {
        match self {
            Action::Crash { .. } => false,
            Action::Inject(injection) => !injection.rule.fault.site().is_at_node(),
            // There may be something to take back on either side.
            Action::Clear(_) => false,
            _ => true,
        }
    }

    /// As a person would say it.
    pub fn text(&self) -> String {
        match self {
            Action::SetDocument(document) => {
                format!(
                    "every cluster gets a document: release {}",
                    document.release
                )
            }
            Action::SetSite(site) => site.text(),
            Action::Operation(operation) => operation.text(),
            Action::Revoke { share } => format!("{share} of the agents are revoked"),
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
                    None => String::new(),
                    Some(defect) => format!(", its agent `{}`", defect.word()),
                };
                let floor = match release.floor {
                    None => String::new(),
                    Some(floor) => format!(", floor {floor}"),
                };
                format!("release {} is published{floor}{defect}", release.version)
            }
            Action::Inject(injection) => injection.rule.text(),
            Action::Clear(Some(name)) => format!("fault `{name}` is cleared"),
            Action::Clear(None) => "all faults are cleared".to_owned(),
            Action::Crash { share, lasts } => {
                let lasts = match lasts.is_zero() {
                    true => "briefly".to_owned(),
                    false => format!("for {}", duration_text(*lasts)),
                };
                format!("{share} of the nodes lose power {lasts}")
            }
        }
    }
}

impl ServerOf {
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
            "operation `{}` for {} of the clusters",
            self.kind, self.share
        );
        if let Some(population) = &self.population {
            text.push_str(&format!(" of `{population}`"));
        }
        if let Some(target) = self.target {
            text.push_str(&format!(", run by {}", target.text()));
        }
        if let Some(node) = self.node {
            text.push_str(&format!(", about {}", node.text()));
        }
        text
    }

    /// Whether clusters of a population can get it. Its share is of all that can, in all populations together.
    pub fn is_for(&self, population: &Population) -> bool {
        let named = self.population.as_ref();
        population.protocol == Protocol::Pbx && named.is_none_or(|name| *name == population.name)
    }

    fn from_written(written: written::Operation, reader: &mut Reader) -> Option<Self> {
        let params = match written.params {
            crate::form::Slot::Absent => written.kind.good().map(|kind| At {
                value: Map::new(),
                path: kind.path.replace(".kind", ".params"),
                origin: kind.origin.clone(),
            }),
            slot => slot.good().map(|at| At {
                value: at.value.0.clone(),
                path: at.path.clone(),
                origin: at.origin.clone(),
            }),
        };
        let kind = written.kind.value();
        let node = written.node.optional()?;
        if let (Some(kind), Some(params)) = (&kind, &params) {
            let mut params = params.clone();
            if node.is_some() {
                // What it stands for is known only once the cluster has servers.
                params.value.insert("node".to_owned(), "any".into());
            }
            check_params(kind, &params, reader);
        }
        let consent = match written.consent.optional()? {
            None => None,
            Some(consent) => Some(ConsentSpec {
                by: consent.by.value()?,
                text: consent.text.value()?,
            }),
        };
        Some(OperationSpec {
            kind: kind?,
            params: params?.value,
            share: written.share.or(Share::ALL)?,
            population: written.population.optional()?.map(|name| name.0),
            target: written.target.optional()?,
            node,
            consent,
        })
    }
}

impl ReleaseSpec {
    fn from_written(written: written::Release) -> Option<Self> {
        Some(ReleaseSpec {
            version: written.version.value()?,
            agent_version: written.agent_version.value()?,
            floor: written.floor.optional()?.map(Count::get),
            addons: written
                .addons
                .optional()?
                .unwrap_or_default()
                .into_iter()
                .map(|at| at.value)
                .collect(),
            defect: written.defect.optional()?,
        })
    }
}

/// Reads the parameters as an agent would. Where one keeps a secret a string stands for the box that the portal will make
/// of it. What is left over after reading is no parameter.
fn check_params(kind: &OperationKind, params: &At<Map<String, Value>>, reader: &mut Reader) {
    let mut sealed = Value::Object(params.value.clone());
    for place in kind.secrets() {
        let pointer: String = place.iter().map(|name| format!("/{name}")).collect();
        let dotted = format!("{}.{}", params.path, place.join("."));
        if let Some(value) = sealed.pointer_mut(&pointer)
            && value.is_string()
        {
            reader.secrets.extend(reader.places.get(&dotted).cloned());
            *value = a_box();
        }
    }
    // Each reading tells one mistake; what would have been right in its place then lets the next one be told.
    let right = right_params(kind);
    let mut told = BTreeSet::new();
    let known = loop {
        match read_params(kind, &sealed) {
            Ok(known) => break known,
            // What is wrong with the whole may come of what was put right.
            Err((path, _)) if path.is_empty() && !told.is_empty() => return,
            Err((path, what)) => {
                tell(params, &path, what, None, reader);
                // A part's mistake is its parameter's.
                let name = path.split(['.', '[']).next().unwrap_or_default().to_owned();
                let (Some(all), true) = (sealed.as_object_mut(), told.insert(name.clone())) else {
                    return;
                };
                match right.get(&name) {
                    Some(right) => all.insert(name, right.clone()),
                    None => all.remove(&name),
                };
            }
        }
    };
    let unknown = params.value.keys().filter(|name| !told.contains(*name));
    for name in unknown.filter(|name| !known.contains_key(*name)) {
        let what = format!("is not a parameter of `{kind}`, or has no effect with the others");
        let suggestion = match known.is_empty() {
            true => Suggestion::Write("`params = {}`: it has none".to_owned()),
            false => suggest(name, known.keys().map(String::as_str)),
        };
        tell(params, &shown(name), what, Some(suggestion), reader);
    }
}

/// What an agent makes of parameters, or the member that it stumbles over first and why.
fn read_params(
    kind: &OperationKind,
    params: &Value,
) -> Result<Map<String, Value>, (String, String)> {
    let raw = serde_json::value::to_raw_value(params).expect("JSON that was read is written again");
    let offer = OperationOffer {
        id: OperationId::new("check").expect("a word of letters is an ID"),
        kind: kind.clone(),
        target: NodeName::new("check").expect("a word of letters is a name"),
        params: raw.into(),
        consent: None,
    };
    match offer.params() {
        Ok(read) => {
            let mut known: Map<String, Value> = serde_json::from_str(read.to_raw().get())
                .expect("parameters are written as an object");
            if *kind == OperationKind::NodeDrain
                && let Value::Object(drain) = json!(offer.drain_options().ok())
                && let Value::Object(eviction) = json!(offer.eviction_options().ok())
            {
                known.extend(drain.into_iter().chain(eviction));
            }
            Ok(known)
        }
        Err(ParamsError::UnsealedSecret { field }) => Err((
            field,
            "is a secret: a string, or a box as {sealed = \"…\"}".to_owned(),
        )),
        Err(ParamsError::Shape {
            why: JsonError::Shape { path, why },
        }) => {
            let what = format!("does not fit `{kind}`: {why}");
            // A member that is missing is no part of its own path.
            let missing = why.strip_prefix("missing field `");
            match missing.and_then(|rest| rest.split('`').next()) {
                Some(member) if path.is_empty() => Err((member.to_owned(), what)),
                _ => Err((path, what)),
            }
        }
        Err(other) => Err((String::new(), other.to_string())),
    }
}

/// Parameters of each kind that can be read: those that must be there, and what may be wrong in the others.
fn right_params(kind: &OperationKind) -> Map<String, Value> {
    let params = match kind {
        OperationKind::SnapshotSave => json!({ "name": "a" }),
        OperationKind::ClusterRestore => json!({ "snapshot": "a", "source": "local" }),
        OperationKind::ClusterUpgrade => json!({ "release": "2026.1.1" }),
        OperationKind::AccessIssue => json!({
            "subject": "a",
            "role": "view",
            "recipient_key": "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
            "lifetime_seconds": 60,
        }),
        OperationKind::S3Verify => json!({
            "endpoint": "https://s3.example",
            "region": "r",
            "bucket": "b",
            "folder": "f",
            "access_key": a_box(),
            "secret_key": a_box(),
        }),
        OperationKind::ServerRejoin => json!({ "server_url": "https://a", "token": a_box() }),
        OperationKind::NodeDrain | OperationKind::NodeForget => json!({ "node": "a" }),
        OperationKind::AccessRevoke => json!({ "subject": "a" }),
        OperationKind::AgentRotateKey | OperationKind::DiagCollect | OperationKind::Unknown(_) => {
            json!({})
        }
    };
    match params {
        Value::Object(params) => params,
        _ => Map::new(),
    }
}

/// A box of the right shape that opens for nobody.
fn a_box() -> Value {
    let sealed: Sealed = Sealed::from_bytes(vec![0; 64]);
    serde_json::to_value(&sealed).expect("a box is written as an object with a string")
}

/// Tells a mistake at the place of a parameter, or of the nearest thing around it that is written.
fn tell(
    params: &At<Map<String, Value>>,
    path: &str,
    what: String,
    suggestion: Option<Suggestion>,
    reader: &mut Reader,
) {
    let key = match path.is_empty() {
        true => params.path.clone(),
        false => format!("{}.{path}", params.path),
    };
    let mut around = key.as_str();
    let origin = loop {
        if let Some(span) = reader.places.get(around) {
            break Origin::File(span.clone());
        }
        match around.rsplit_once('.') {
            Some((outer, _)) if outer.len() >= params.path.len() => around = outer,
            _ => break params.origin.clone(),
        }
    };
    reader.found.push(Found {
        origin,
        key,
        what,
        suggestion,
    });
}
