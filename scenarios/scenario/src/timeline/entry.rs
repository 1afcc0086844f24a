//! A step of the timeline, with its condition and its action.

pub(crate) mod condition;
mod params;

use std::rc::Rc;
use std::time::Duration;

use super::schedule::Schedule;
use protocol::string_enum;
use serde_json::{Map, Value};

use protocol::id::{AddonName, AgentVersion, ReleaseVersion};
use protocol::pbx::operation::OperationKind;
use results::population::Protocol;

pub(crate) use self::condition::{Condition, FleetCondition};
use self::params::check_params;
use super::current_documents::{WrittenAction, WrittenStep};
use super::document_change::RELEASE_KEY;
use crate::fault::rule::Injection;
use crate::format::form::leaf::{Count, Name, Span, impl_keyword};
use crate::format::form::{Located, Reader, Slot, table, values};
use crate::format::raw;
use crate::format::validation::describe_invisible;
use crate::setup::population::{Population, PopulationIndex};
use crate::setup::portal::{DocumentSpec, SiteSpec};
use crate::setup::share::{Part, Share};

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

/// The action of a timeline step.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Every cluster gets this document, under a new generation.
    SetDocument {
        document: Box<DocumentSpec>,
        /// Limits the step to the population with this index.
        population: Option<usize>,
        /// The keys of the `change_document` step that results in this document. Empty for
        /// `set_document`.
        changed_keys: Vec<&'static str>,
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
    /// Starts the user's command with this name.
    Command(String),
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

table! {
    /// A user's consent to an operation.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ConsentSpec {
        /// The consenting user.
        by: String as String, required;
        /// The statement that the user agreed to.
        text: String as String, required;
    }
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

impl WrittenStep {
    /// Builds step `index` of the file for each of its times.
    pub(crate) fn from_raw(
        index: usize,
        raw: raw::Entry,
        schedule: &Schedule<'_>,
        populations: &PopulationIndex<'_>,
        reader: &mut Reader,
    ) -> Option<Vec<Self>> {
        let times = schedule.times(index);
        let name = raw.name_or_command().map(|name| name.value.to_owned());
        let after_command = raw
            .at
            .valid()
            .and_then(|at| schedule.after_command(&at.value));
        let once = raw.once.optional()?.map(Condition::Fleet);
        let once = once.or(after_command.map(Condition::AfterCommand));

        let action = WrittenAction::from_raw(raw.action, populations, reader);
        let action = action.filter(|_| !times.is_empty())?;

        let is_split = raw
            .repeat
            .value()
            .is_some_and(|it| it.split.value() == Some(true));
        let count = u32::try_from(times.len()).ok()?;
        let step = |(repetition, &at)| {
            let mut action = action.clone();
            if is_split && let WrittenAction::Complete(Action::Operation(operation)) = &mut action {
                operation.share = operation.share.with_part(Part {
                    index: repetition,
                    count,
                });
            }
            Self {
                index,
                at,
                name: name.clone(),
                once: once.clone(),
                action,
            }
        };
        Some((0..).zip(times).map(step).collect())
    }
}

impl WrittenAction {
    fn from_raw(
        raw: Slot<raw::Action>,
        populations: &PopulationIndex<'_>,
        reader: &mut Reader,
    ) -> Option<Self> {
        let scoped = |share: Slot<Share>, population: Slot<Name>| match population.optional()? {
            None => share.value(),
            Some(name) => share.value()?.of_population(populations.position(&name.0)?),
        };
        let location = raw.valid()?.location();

        let action = match raw.value()? {
            raw::Action::ResetPortal => Some(Action::ResetPortal),
            raw::Action::SetDocument(scoped) => Some(Action::SetDocument {
                population: scoped.position(populations).ok()?,
                document: Box::new(DocumentSpec::from_raw(scoped.value.0)?),
                changed_keys: Vec::new(),
            }),
            raw::Action::ChangeDocument(scoped) => {
                return Some(Self::ChangeDocument {
                    population: scoped.position(populations).ok()?,
                    change: Rc::new(location.with_value(scoped.value)),
                });
            }
            raw::Action::SetSite(scoped) => Some(Action::SetSite {
                population: scoped.position(populations).ok()?,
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
            raw::Action::Command(name) => Some(Action::Command(name.0)),
            raw::Action::ClearFaults => Some(Action::Clear(None)),
            raw::Action::Crash(crash) => {
                let lasts = crash.lasts.or(Span(Duration::ZERO))?.0;
                let share = scoped(crash.share, crash.population);
                share.map(|share| Action::Crash { share, lasts })
            }
        };
        action.map(Self::Complete)
    }
}

impl TimelineEntry {
    /// A human-readable description.
    pub fn text(&self) -> String {
        self.text_in(&[])
    }

    /// Like [`Self::text`], with the names of the scenario's `populations`.
    pub fn text_in(&self, populations: &[Population]) -> String {
        let action = self.action.text_in(populations);
        match &self.once {
            None => action,
            Some(Condition::Fleet(condition)) => format!("once {}: {action}", condition.text()),
            Some(Condition::AfterCommand(time)) => format!("at `{time}`: {action}"),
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
            raw::Action::ChangeDocument(change) => {
                (Some(Protocol::Pbx), change.population.as_ref())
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
                changed_keys,
            } if !changed_keys.is_empty() => {
                let keys: Vec<_> = changed_keys.iter().map(|key| format!("`{key}`")).collect();
                let release = if changed_keys.contains(&RELEASE_KEY) {
                    format!(": release {}", document.release)
                } else {
                    String::new()
                };
                format!(
                    "every cluster{} gets a document that changes {}{release}",
                    scope(*population),
                    keys.join(", ")
                )
            }
            Action::SetDocument {
                document,
                population,
                ..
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
            Action::Command(name) => format!("command `{name}` runs"),
            Action::Crash { share, lasts } => {
                let lasts = if lasts.is_zero() {
                    "briefly".to_owned()
                } else {
                    format!("for {}", results::Micros::from(*lasts).format_elapsed())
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
            slot => slot.valid().map(|at| at.with_value(at.value.0.clone())),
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
        Some(OperationSpec {
            kind: kind?,
            params: params?.value,
            share: raw.share.or(Share::ALL)?,
            population: raw.population.optional()?.map(|name| name.0),
            target: raw.target.optional()?,
            node,
            consent: raw.consent.optional()?,
        })
    }
}

impl ReleaseSpec {
    fn from_raw(raw: raw::Release) -> Option<Self> {
        Some(ReleaseSpec {
            version: raw.version.value()?,
            agent_version: raw.agent_version.value()?,
            floor: raw.floor.optional()?.map(Count::get),
            addons: values(raw.addons.or(Vec::new())?),
            defect: raw.defect.optional()?,
        })
    }
}
