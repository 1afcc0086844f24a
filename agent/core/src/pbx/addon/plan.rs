//! Reconciles add-ons in rounds. A round observes the cluster, then evaluates the decision table
//! for each add-on in dependency order.
//!
//! The manifest, the observation and the rendered objects live only as long as the round. Between
//! rounds, only the states for the next report and a hash of the last observation remain. While
//! neither the document nor the cluster changes, a round is one observation and one comparison
//! (SYNC-3). A failing add-on does not block the others, and a pending one is checked again in
//! every cycle (ADD-12).
//!
//! Object names are persisted before the objects are applied ([`AddonRecord`]), and no other object
//! is ever deleted (ADD-5).
//!
//! An add-on missing from the document is off. Names of removed objects are remembered, because a
//! restore brings them back. A template that drops an object fails instead of uninstalling a chart
//! by accident. Dependents are removed first, or their removal would hang on missing webhooks.
//! Unchanged objects are not written, to avoid needless Helm jobs.
//!
//! Within an add-on, the Platform is applied only once Helm has deployed the charts, and each kind of object is deleted only once
//! the kinds that depend on it are gone (ADD-18).

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash as _, Hasher as _};
use std::sync::Arc;

use protocol::id::AddonName;
use protocol::pbx::release::{AddonTemplate, Manifest};
use protocol::pbx::sync::{AddonReport, AddonSpec, AddonState, DesiredState};
use protocol::verified::Verified;
use serde_json::{Map, Value};

use super::chart;
use super::object::{Content, NAMESPACE, Object, ObjectId, ObjectKind, PLATFORM_ADDON, labels_of};
use super::observed::{
    AddonQuery, AddonRecord, AppliedObject, ApplyDigest, ObjectRecord, ObservedAddons,
    ObservedObject, Release, Status,
};
use super::order::Requirements;
use super::render::{Inputs, RenderError, render};
use super::table::{
    AddonAction, ClusterState, Comparison, Decision, Facts, Platform, RelatedAddon, ReleaseFailure,
    decide,
};
use super::wait::HelmWait;
use crate::log_event::LogEvent;
use crate::machine::TaskFailure;
use crate::pbx::durable::AcceptedDocument;
use crate::pbx::host_task::{PlatformLookupFailure, Task, TaskOutput};
use crate::pbx::manifest::{ManifestError, check_template_engine};
use crate::pbx::shared::Shared;
use crate::pbx::task::DeletionTarget;

/// The maximum number of add-on records.
const ADDON_RECORDS_MAX: usize = 128;
/// The maximum number of object records per add-on.
const OBJECT_RECORDS_MAX: usize = 64;
/// Defaults for a HelmChart whose template omits them. With helm-controller's own defaults (1000
/// retries, no timeout) a chart never fails.
const BACK_OFF_LIMIT: u64 = 5;
const TIMEOUT: &str = "10m";

/// The sub-state machine that reconciles add-ons.
#[derive(Debug, Default)]
pub(in crate::pbx) struct AddonReconciler {
    /// The states for the next report.
    states: Arc<[AddonReport]>,
    /// Whether a round is needed in every cycle (ADD-12).
    recheck: bool,
    /// Set if those rounds are needed only once a chart or Deployment has changed.
    wait: Option<Box<HelmWait>>,
    /// Whether the next task is the check of `wait`.
    is_checking: bool,
    /// The hash of the last observation, if it required no action.
    settled_hash: Option<u64>,
    /// Whether a round has finished since this agent became the leader.
    has_observed: bool,
    round: Option<Box<Round>>,
}

impl AddonReconciler {
    /// The add-on states for a report. Empty before the first round and on an agent that is not the
    /// leader.
    pub(in crate::pbx) fn reports(&self) -> Arc<[AddonReport]> {
        Arc::clone(&self.states)
    }

    /// Whether the cluster's configuration must be reapplied in this cycle (ADD-12).
    pub(in crate::pbx) fn wants_every_cycle(&self) -> bool {
        self.recheck && self.wait.is_none()
    }

    /// Makes the next task check only the add-ons that wait for Helm, and returns whether there are any (ADD-12).
    pub(in crate::pbx) fn begin_check(&mut self) -> bool {
        self.is_checking = self.wait.is_some();
        self.is_checking
    }

    /// Discards the round in progress, because a new document was accepted.
    pub(in crate::pbx) fn reset(&mut self) {
        self.invalidate();
        self.round = None;
    }

    /// Forces a full round, because the cluster's data may have changed, for example in a restore.
    pub(in crate::pbx) fn invalidate(&mut self) {
        self.settled_hash = None;
        self.wait = None;
        self.is_checking = false;
    }

    /// Returns the round's next task, starting a round if necessary. The task may be issued only
    /// once all state is on disk.
    pub(in crate::pbx) fn task(&mut self, shared: &Shared) -> Task {
        if let Some(wait) = self.wait.as_deref().filter(|_| self.is_checking) {
            return wait.task();
        }
        let round = self.round.get_or_insert_default();
        match &round.stage {
            Stage::Observe => Task::LookAtAddons(observation_query(&shared.journal.addons)),
            Stage::Apply(name) => Task::ApplyAddon {
                addon: name.clone(),
                objects: round.objects.clone(),
            },
            Stage::EmptyPlatform(platform) => Task::EmptyPlatform(Box::new(platform.clone())),
            Stage::Delete(name, targets) => Task::DeleteAddon {
                addon: name.clone(),
                objects: targets.clone(),
            },
        }
    }

    /// Handles a task's result and returns whether the round has ended.
    ///
    /// # Errors
    /// If the cluster could not be observed.
    pub(in crate::pbx) fn handle_result(
        &mut self,
        shared: &mut Shared,
        accepted: &AcceptedDocument,
        desired: &DesiredState,
        result: Result<TaskOutput, TaskFailure>,
    ) -> Result<bool, TaskFailure> {
        if std::mem::take(&mut self.is_checking) {
            // After any change, a round follows.
            return Ok(match (&self.wait, result?) {
                (Some(wait), TaskOutput::AddonsSeen(observed)) => wait.is_unchanged(&observed),
                _ => false,
            });
        }
        let Some(mut round) = self.round.take() else {
            return Ok(true);
        };
        let previous = PreviousRound {
            states: &self.states,
            has_observed: self.has_observed,
        };
        match round.handle_result(shared, desired, result) {
            TaskEffect::Observed if self.settled_hash == Some(round.observation_hash()) => {
                return Ok(true);
            }
            TaskEffect::Observed => round.begin(shared, accepted, desired),
            TaskEffect::Acted => {}
            TaskEffect::ObserveFailed(failure) => return Err(failure),
        }
        if round.advance(shared, desired, &previous) {
            self.round = Some(round);
            return Ok(false);
        }
        self.settled_hash = round.settled_hash();
        self.recheck = !round.waiting.is_empty();
        self.wait = round.helm_wait(shared, desired).map(Box::new);
        self.has_observed = true;
        let states = round.states;
        for state in states.iter().filter(|state| !self.states.contains(state)) {
            shared.log(LogEvent::Addon(state.clone()));
        }
        self.states = states.into();
        Ok(true)
    }
}

/// Builds the query for the releases and Deployments of the recorded add-ons.
fn observation_query(records: &[AddonRecord]) -> AddonQuery {
    AddonQuery {
        releases: records.iter().flat_map(AddonRecord::releases).collect(),
        deployments: records
            .iter()
            .flat_map(|addon| addon.deployments.clone())
            .collect(),
    }
}

/// The results of the previous round.
struct PreviousRound<'a> {
    states: &'a [AddonReport],
    has_observed: bool,
}

impl PreviousRound<'_> {
    fn state(&self, name: &AddonName) -> Option<&AddonState> {
        let state = self.states.iter().find(|state| state.name == *name);
        state.map(|state| &state.state)
    }

    fn found_nothing_of(&self, name: &AddonName) -> bool {
        self.state(name)
            .map_or(self.has_observed, |state| *state == AddonState::Removed)
    }
}

#[derive(Debug, Default)]
struct Round {
    stage: Stage,
    observed: ObservedAddons,
    lookup_failure: Option<PlatformLookupFailure>,
    /// Whether the Platform add-on counts as present, because that failure may hide its Platform.
    assumes_platform: bool,
    /// The hash of the first observation, set when the cluster is observed again to confirm a
    /// removal.
    first_observation_hash: Option<u64>,
    manifest: Option<Verified<Manifest>>,
    /// The processing order: first the disabled add-ons, with dependencies last, then the enabled
    /// ones, with dependencies first.
    names: Vec<AddonName>,
    next: usize,
    /// Releases of add-ons that have neither a HelmChart nor a record.
    unrecorded: Vec<(AddonName, Release)>,
    /// The objects of the add-on that is being applied.
    objects: Vec<Object>,
    /// Whether its Platform is left out of them, and has yet to be applied.
    defers_platform: bool,
    /// The add-ons that were applied in this round. Their observed state is stale.
    applied: BTreeSet<AddonName>,
    states: Vec<AddonReport>,
    /// The add-ons that must be checked again in the next cycle.
    waiting: Vec<AddonName>,
    has_acted: bool,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Observe,
    Apply(AddonName),
    EmptyPlatform(Object),
    Delete(AddonName, Vec<DeletionTarget>),
}

enum TaskEffect {
    Observed,
    Acted,
    ObserveFailed(TaskFailure),
}

/// The result of the last action on an add-on, which is an input to the next evaluation of the
/// table.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum ActionResult {
    Applied,
    Emptied,
    HasApplications(Vec<String>),
    Deleted,
    Failed(String),
}

impl Round {
    /// A hash of the last observation that is stable across process restarts.
    fn observation_hash(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        self.observed.hash(&mut hash);
        self.lookup_failure.hash(&mut hash);
        hash.finish()
    }

    /// Returns the observation's hash if observing the same state again would require no action:
    /// the round changed nothing and used a single observed state.
    fn settled_hash(&self) -> Option<u64> {
        let hash = self.observation_hash();
        let is_single_state = self
            .first_observation_hash
            .is_none_or(|previous| previous == hash);
        (!self.has_acted && is_single_state).then_some(hash)
    }

    /// The charts and Deployments of the waiting add-ons, if no other change can end their wait.
    fn helm_wait(&self, shared: &Shared, desired: &DesiredState) -> Option<HelmWait> {
        if self.waiting.is_empty() || self.settled_hash().is_none() {
            return None;
        }
        let mut charts = Vec::new();
        let mut query = AddonQuery::default();
        for name in &self.waiting {
            let is_enabled = is_enabled(desired, name);
            let waits_for_flux = !is_enabled && name.as_str() == PLATFORM_ADDON;
            if waits_for_flux || self.release_without_chart(shared, name).is_some() {
                return None;
            }
            for (observed, _) in self.objects_of(shared, name) {
                match observed.id.kind() {
                    ObjectKind::HelmChart => charts.push(observed.id.clone()),
                    _ if observed.is_deleting => return None,
                    _ => {}
                }
            }
            let records = shared.journal.addons.iter();
            let records = records.filter(|record| is_enabled && record.name == *name);
            query
                .deployments
                .extend(records.flat_map(|record| record.deployments.clone()));
        }
        Some(HelmWait::new(charts, query, &self.observed))
    }

    fn handle_result(
        &mut self,
        shared: &mut Shared,
        desired: &DesiredState,
        result: Result<TaskOutput, TaskFailure>,
    ) -> TaskEffect {
        let stage = std::mem::take(&mut self.stage);
        let action_result = match (stage, result) {
            (Stage::Observe, Ok(TaskOutput::AddonsSeen(observed))) => {
                self.observed = *observed;
                self.lookup_failure = None;
                return TaskEffect::Observed;
            }
            (Stage::Observe, Ok(TaskOutput::AddonsPartlySeen(observed, failure))) => {
                self.observed = *observed;
                self.lookup_failure = Some(failure);
                return TaskEffect::Observed;
            }
            (Stage::Observe, Ok(other)) => {
                return TaskEffect::ObserveFailed(TaskFailure {
                    message: unexpected_output(&other),
                    log_tail: Vec::new(),
                });
            }
            (Stage::Observe, Err(failure)) => return TaskEffect::ObserveFailed(failure),
            (Stage::Apply(name), Ok(TaskOutput::AddonApplied(applied)))
                if applied.len() == self.objects.len() =>
            {
                self.record_digests(shared, &name, applied);
                ActionResult::Applied
            }
            (Stage::EmptyPlatform(..), Ok(TaskOutput::Applications(applications))) => {
                if applications.is_empty() {
                    ActionResult::Emptied
                } else {
                    ActionResult::HasApplications(applications)
                }
            }
            (Stage::Delete(..), Ok(TaskOutput::Plain)) => ActionResult::Deleted,
            (_, Ok(other)) => ActionResult::Failed(unexpected_output(&other)),
            (_, Err(failure)) => ActionResult::Failed(failure.message),
        };
        self.has_acted = true;
        self.objects = Vec::new();
        if let Some(name) = self.names.get(self.next).cloned() {
            let facts = self.facts_after(shared, desired, &name, action_result);
            self.record_decision(desired, name, decide(&facts));
        }
        TaskEffect::Acted
    }

    /// Records the digest of each applied object.
    fn record_digests(
        &mut self,
        shared: &mut Shared,
        name: &AddonName,
        applied: Vec<AppliedObject>,
    ) {
        let record = record_mut(shared, name);
        for (object, applied) in self.objects.iter().zip(applied) {
            let AppliedObject { uid, fingerprint } = applied;
            if let Some(entry) = record.objects.iter_mut().find(|it| it.id == object.id) {
                entry.form = Some(ApplyDigest::of(object, &uid, fingerprint));
            }
        }
        self.applied.insert(name.clone());
    }

    /// Records objects that have an add-on's labels and were applied by an agent, as if this agent
    /// had applied them. A previous leader on another server may have created them (SYNC-6).
    fn adopt(&self, shared: &mut Shared) {
        for observed in self
            .observed
            .objects
            .iter()
            .filter(|observed| observed.is_applied)
        {
            let Ok(name) = AddonName::new(&observed.addon) else {
                continue;
            };
            // A recorded object keeps its owner, even if its label was edited manually.
            let mut known = shared
                .journal
                .addons
                .iter()
                .flat_map(|record| &record.objects);
            if !known.any(|record| record.id == observed.id) {
                let release_namespace = match &observed.status {
                    Status::Chart { namespace, .. } => Some(namespace.clone()),
                    Status::None | Status::Platform { .. } => None,
                };
                record_mut(shared, &name).objects.push(ObjectRecord {
                    id: observed.id.clone(),
                    form: None,
                    release_namespace,
                    was_deployed: false,
                });
            }
        }
    }

    /// Attributes releases that a previous leader failed to uninstall. Their HelmCharts are gone, so
    /// only the templates show which add-on they belong to. They are not recorded, because the name
    /// is no proof that an agent installed them.
    fn unrecorded_releases(
        &self,
        shared: &Shared,
        desired: &DesiredState,
    ) -> Vec<(AddonName, Release)> {
        let recorded = observation_query(&shared.journal.addons).releases;
        let owner = |release: &Release| {
            let manifest = self.manifest.as_deref()?;
            let installs_it = |template: &&AddonTemplate| {
                match render_template(shared, manifest, template, spec(desired, &template.name)) {
                    Ok(objects) => objects.iter().any(|object| {
                        object.id.name() == release.name
                            && object.release_namespace() == Some(&release.namespace)
                    }),
                    // A disabled add-on may lack the options that its template needs.
                    Err(_) => template.name.as_str() == release.name,
                }
            };
            Some(manifest.addons.iter().find(installs_it)?.name.clone())
        };
        let releases = self.observed.releases.iter();
        releases
            .filter(|release| !recorded.contains(release))
            .filter_map(|release| Some((owner(release)?, release.clone())))
            .collect()
    }

    /// Verifies the manifest and determines the processing order, after the round's first
    /// observation.
    fn begin(&mut self, shared: &mut Shared, accepted: &AcceptedDocument, desired: &DesiredState) {
        if self.manifest.is_some() {
            return;
        }
        let verified = shared
            .facts
            .release_keys
            .verify(&accepted.manifest, &accepted.release);
        match verified {
            Ok(manifest) => self.manifest = Some(manifest),
            Err(error) => {
                // rule SYNC-4: nothing changes, not even disabled add-ons.
                self.states = desired
                    .addons
                    .iter()
                    .map(|addon| AddonReport {
                        name: addon.name.clone(),
                        state: AddonState::Failed,
                        message: Some(error.to_string()),
                    })
                    .collect();
                return;
            }
        }
        self.adopt(shared);
        self.unrecorded = self.unrecorded_releases(shared, desired);
        let mut all: Vec<AddonName> = Vec::new();
        let listed = desired.addons.iter().map(|addon| &addon.name);
        let recorded = shared.journal.addons.iter().map(|record| &record.name);
        let unrecorded = self.unrecorded.iter().map(|(name, _)| name);
        // A new leader has no record of a Platform that it cannot list.
        let may_hide = self
            .lookup_failure
            .as_ref()
            .is_some_and(|it| it.may_hide_platform);
        let templates = self.addons().iter().map(|addon| &addon.name);
        let hidden = templates.filter(|name| may_hide && name.as_str() == PLATFORM_ADDON);
        for name in listed.chain(recorded).chain(unrecorded).chain(hidden) {
            if !all.contains(name) {
                all.push(name.clone());
            }
        }
        let order = Requirements::new(self.addons()).order(&all);
        let (enabled, disabled): (Vec<_>, Vec<_>) = order
            .into_iter()
            .partition(|name| is_enabled(desired, name));
        self.names = disabled.into_iter().rev().chain(enabled).collect();
    }

    /// Evaluates add-ons until one needs a task, and returns whether one does.
    fn advance(
        &mut self,
        shared: &mut Shared,
        desired: &DesiredState,
        previous: &PreviousRound<'_>,
    ) -> bool {
        if !matches!(self.stage, Stage::Observe) {
            return true;
        }
        self.assumes_platform = self.may_miss_platform(shared, previous);
        while let Some(name) = self.names.get(self.next).cloned() {
            let mut comparison = Comparison::Unknown;
            loop {
                let mut facts = self.facts(shared, desired, &name, comparison);
                facts.cluster_state.is_removal_confirmed =
                    self.first_observation_hash.is_some() || previous.found_nothing_of(&name);
                let decision = decide(&facts);
                match decision.action {
                    AddonAction::Nothing => {
                        self.record_decision(desired, name, decision);
                        break;
                    }
                    AddonAction::Compare => comparison = self.compare(shared, desired, &name),
                    AddonAction::ObserveAgain => {
                        self.first_observation_hash = Some(self.observation_hash());
                        return true;
                    }
                    AddonAction::Apply => {
                        self.record_intent(shared, desired, &name);
                        self.stage = Stage::Apply(name);
                        return true;
                    }
                    AddonAction::EmptyPlatform => {
                        match self.empty_platform(shared, &name) {
                            Some(platform) => self.stage = Stage::EmptyPlatform(platform),
                            None => {
                                self.record_decision(desired, name, decision);
                                break;
                            }
                        }
                        return true;
                    }
                    AddonAction::Delete => {
                        let targets = self.deletion_targets(shared, &name).collect();
                        self.stage = Stage::Delete(name, targets);
                        return true;
                    }
                }
            }
        }
        self.states.sort_by_key(|state| {
            let listed = desired
                .addons
                .iter()
                .position(|addon| addon.name == state.name);
            listed.unwrap_or(usize::MAX)
        });
        false
    }

    /// Records an add-on's state and moves to the next. An add-on that is missing from the document
    /// is reported until it is removed.
    fn record_decision(&mut self, desired: &DesiredState, name: AddonName, decision: Decision) {
        self.next += 1;
        if decision.recheck {
            self.waiting.push(name.clone());
        }
        if decision.state != AddonState::Removed || spec(desired, &name).is_some() {
            self.states.push(AddonReport {
                name,
                state: decision.state,
                message: decision.message,
            });
        }
    }
}

/// Inputs of the decision table.
impl Round {
    fn addons(&self) -> &[AddonTemplate] {
        self.manifest
            .as_ref()
            .map_or(&[], |manifest| &manifest.addons)
    }

    fn template(&self, name: &AddonName) -> Option<&AddonTemplate> {
        self.addons().iter().find(|addon| addon.name == *name)
    }

    fn facts(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
        comparison: Comparison,
    ) -> Facts {
        let template = self.template(name);
        let mut entries = desired.addons.iter().filter(|addon| addon.name == *name);
        let is_enabled = is_enabled(desired, name);
        let related = |name: &AddonName| self.related_addon(shared, desired, name);
        let lists_conflict =
            |addon: &AddonTemplate| addon.name != *name && addon.conflicts.contains(name);
        let conflicts = template
            .into_iter()
            .flat_map(|template| &template.conflicts);
        let conflicts = conflicts.chain(
            self.addons()
                .iter()
                .filter(|it| lists_conflict(it))
                .map(|it| &it.name),
        );
        let requires_it =
            |addon: &&AddonTemplate| addon.name != *name && addon.requires.contains(name);
        Facts {
            is_enabled,
            is_duplicate: entries.nth(1).is_some(),
            is_in_release: template.is_some(),
            cycle: is_enabled
                .then(|| Requirements::new(self.addons()).cycle(name))
                .flatten(),
            requires: template
                .map_or_else(Vec::new, |it| it.requires.iter().map(related).collect()),
            conflicts: conflicts.map(related).collect(),
            required_by: self
                .addons()
                .iter()
                .filter(requires_it)
                .map(|it| related(&it.name))
                .collect(),
            cluster_state: self.cluster_state(shared, name),
            comparison,
            action_error: None,
        }
    }

    /// The facts after an action on the add-on.
    fn facts_after(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
        action_result: ActionResult,
    ) -> Facts {
        let mut facts = self.facts(shared, desired, name, Comparison::Differs);
        let cluster_state = &mut facts.cluster_state;
        match action_result {
            ActionResult::Applied => {
                // A failed release stays failed: the apply may have changed nothing, and Helm has
                // not run yet.
                facts.comparison = if self.defers_platform {
                    Comparison::PlatformWaits
                } else {
                    Comparison::Same
                };
                cluster_state.is_installing = true;
                // A health check can pass only in an observation made after the change.
                cluster_state.is_healthy =
                    self.template(name).is_some_and(|it| it.health.is_none());
            }
            ActionResult::Emptied => {
                if let Some(platform) = &mut cluster_state.platform {
                    platform.is_empty = true;
                    platform.is_cleared = false;
                }
            }
            ActionResult::HasApplications(applications) => {
                if let Some(platform) = &mut cluster_state.platform {
                    platform.applications = applications;
                }
            }
            ActionResult::Deleted => cluster_state.has_deletable = false,
            ActionResult::Failed(error) => facts.action_error = Some(error),
        }
        facts
    }

    fn related_addon(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
    ) -> RelatedAddon {
        let state = self.states.iter().find(|state| state.name == *name);
        RelatedAddon {
            name: name.clone(),
            is_enabled: is_enabled(desired, name),
            is_present: self.applied.contains(name) || self.is_present(shared, name),
            is_applied: state.is_some_and(|state| state.state == AddonState::Applied),
        }
    }

    /// An add-on's objects: those that have its label or were applied by an agent, and whose name
    /// was recorded before they were applied (ADD-5).
    fn objects_of<'a>(
        &'a self,
        shared: &'a Shared,
        name: &'a AddonName,
    ) -> impl Iterator<Item = (&'a ObservedObject, &'a ObjectRecord)> {
        let record = record_of(shared, name);
        let record = record.map_or(&[][..], |record| &record.objects);
        // Editing the labels manually does not change an object's owner. The names of add-on
        // Secrets are reserved.
        let is_relabelled = move |observed: &ObservedObject| {
            let others = shared.journal.addons.iter().filter(|it| it.name != *name);
            (observed.is_applied || observed.id.kind() == ObjectKind::Secret)
                && !others
                    .flat_map(|it| &it.objects)
                    .any(|it| it.id == observed.id)
        };
        let owned = self
            .observed
            .objects
            .iter()
            .filter(move |observed| observed.addon == name.as_str() || is_relabelled(observed));
        owned.filter_map(|observed| {
            Some((
                observed,
                record.iter().find(|record| record.id == observed.id)?,
            ))
        })
    }

    /// An add-on's releases that exist without a HelmChart.
    fn orphans_of(&self, shared: &Shared, name: &AddonName) -> impl Iterator<Item = Release> {
        let records = shared.journal.addons.iter();
        let recorded = records
            .filter(move |record| record.name == *name)
            .flat_map(AddonRecord::releases);
        let unrecorded = self
            .unrecorded
            .iter()
            .filter(move |(addon, _)| addon == name);
        recorded
            .chain(unrecorded.map(|(_, release)| release.clone()))
            .filter(|release| self.observed.releases.contains(release))
    }

    /// helm-controller removes a HelmChart when the uninstall Job completes, which it does even if Helm fails.
    fn release_without_chart(&self, shared: &Shared, name: &AddonName) -> Option<Release> {
        let has_chart = |release: &Release| {
            let mut ids = self.observed.objects.iter().map(|it| &it.id);
            ids.any(|id| id.kind() == ObjectKind::HelmChart && id.name() == release.name)
        };
        self.orphans_of(shared, name).find(|it| !has_chart(it))
    }

    /// An unavailable API group alone is no sign of a Platform: that of metrics-server often is.
    fn may_miss_platform(&self, shared: &Shared, previous: &PreviousRound<'_>) -> bool {
        let name = self
            .names
            .iter()
            .find(|name| name.as_str() == PLATFORM_ADDON);
        let (Some(failure), Some(name)) = (&self.lookup_failure, name) else {
            return false;
        };
        let is_recorded = shared
            .journal
            .addons
            .iter()
            .any(|record| record.name == *name);
        (failure.may_hide_platform || is_recorded) && !previous.found_nothing_of(name)
    }

    fn is_present(&self, shared: &Shared, name: &AddonName) -> bool {
        (self.assumes_platform && name.as_str() == PLATFORM_ADDON)
            || self.objects_of(shared, name).next().is_some()
            || self.orphans_of(shared, name).next().is_some()
    }

    fn cluster_state(&self, shared: &Shared, name: &AddonName) -> ClusterState {
        let mut cluster_state = ClusterState {
            is_present: self.is_present(shared, name),
            has_deletable: self.deletion_targets(shared, name).next().is_some(),
            is_healthy: self.is_healthy(shared, name),
            ..ClusterState::default()
        };
        if name.as_str() == PLATFORM_ADDON {
            cluster_state.lookup_error = self.lookup_failure.as_ref().map(|it| it.cause.clone());
            cluster_state.platform = Some(Platform {
                applications: self.observed.applications.clone(),
                removal_blocker: None,
                is_empty: true,
                is_cleared: true,
            });
        }
        if let Some(Release { name, namespace }) = self.release_without_chart(shared, name) {
            let cause = format!(
                "it remains after its HelmChart was deleted, for example because a pre-delete \
                 hook failed; switch the add-on on and off to try again, or run \
                 `helm uninstall --no-hooks -n {namespace} {name}`"
            );
            cluster_state.failed_uninstall = Some(ReleaseFailure {
                release: name,
                cause,
            });
        }
        for (observed, _) in self.objects_of(shared, name) {
            if observed.is_deleting {
                cluster_state.deleting = Some(observed.id.to_string());
            }
            cluster_state.is_installing |= matches!(
                observed.status,
                Status::Chart {
                    is_deployed: false,
                    ..
                }
            );
            match (&observed.status, &mut cluster_state.platform) {
                (
                    Status::Chart {
                        failed: Some(cause),
                        ..
                    },
                    _,
                ) => {
                    let failure = Some(ReleaseFailure {
                        release: observed.id.name().to_owned(),
                        cause: cause.clone(),
                    });
                    if observed.is_deleting {
                        cluster_state.failed_uninstall = failure;
                    } else {
                        cluster_state.failed_release = failure;
                    }
                }
                (
                    Status::Platform {
                        is_empty,
                        is_cleared,
                        refuses,
                    },
                    Some(platform),
                ) => {
                    platform.removal_blocker.clone_from(refuses);
                    platform.is_empty = *is_empty;
                    platform.is_cleared = *is_cleared;
                }
                _ => {}
            }
        }
        cluster_state
    }

    /// Whether an add-on's health check passes: the current version of each chart is deployed, and
    /// its Deployments were queried and are available.
    fn is_healthy(&self, shared: &Shared, name: &AddonName) -> bool {
        let Some(health) = self.template(name).and_then(|it| it.health.as_ref()) else {
            return true;
        };
        let record = record_of(shared, name);
        let were_queried = record.is_some_and(|record| record.deployments == health.deployments);
        let mut unavailable = health.deployments.iter();
        were_queried
            && !unavailable.any(|deployment| self.observed.unavailable.contains(deployment))
            && self
                .objects_of(shared, name)
                .all(|(observed, _)| match observed.status {
                    Status::Chart { is_deployed, .. } => is_deployed,
                    Status::None | Status::Platform { .. } => true,
                })
    }
}

/// Why an add-on's objects must not be applied.
#[derive(Debug, thiserror::Error)]
enum InvalidAddon {
    #[error("the release has no manifest")]
    NoManifest,
    #[error("the release has no such add-on")]
    NotInRelease,
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error("the template no longer contains {id}; the object is kept")]
    ObjectDropped { id: ObjectId },
    #[error("{id} belongs to add-on {owner}")]
    OtherOwner { id: ObjectId, owner: AddonName },
    #[error("its template moves {id} from API group {old} to {new}; it is kept where it is")]
    ApiGroupChanged {
        id: ObjectId,
        old: String,
        new: String,
    },
    #[error(
        "its template moves the release of {id} from namespace {old} to {new}; it is kept where it is"
    )]
    NamespaceChanged {
        id: ObjectId,
        old: String,
        new: String,
    },
}

/// Compares, applies and deletes an add-on's objects.
impl Round {
    /// Renders an add-on's desired objects and compares them with the cluster.
    fn compare(&mut self, shared: &Shared, desired: &DesiredState, name: &AddonName) -> Comparison {
        self.defers_platform = false;
        self.objects = match self.render_objects(shared, desired, name) {
            Ok(objects) => objects,
            Err(error) => return Comparison::Invalid(error.to_string()),
        };
        if self.is_up_to_date(shared, name, &self.objects) {
            return Comparison::Same;
        }
        let has_kind = |kind| self.objects.iter().any(|object| object.id.kind() == kind);
        if has_kind(ObjectKind::Platform) && has_kind(ObjectKind::HelmChart) {
            return self.select_stage(shared, name);
        }
        Comparison::Differs
    }

    /// Selects the objects to apply now, of an add-on that differs and has both charts and a Platform. Before the charts are
    /// deployed, the API server may reject even a dry run of the Platform, because they can bring or change its definition.
    fn select_stage(&mut self, shared: &Shared, name: &AddonName) -> Comparison {
        let (platforms, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.objects)
            .into_iter()
            .partition(|object| object.id.kind() == ObjectKind::Platform);
        if !self.is_up_to_date(shared, name, &others) {
            self.defers_platform = !self.is_up_to_date(shared, name, &platforms);
            self.objects = others;
            return Comparison::Differs;
        }
        if self.cluster_state(shared, name).is_installing {
            return Comparison::PlatformWaits;
        }
        self.objects = platforms;
        Comparison::Differs
    }

    fn render_objects(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
    ) -> Result<Vec<Object>, InvalidAddon> {
        let Some(manifest) = &self.manifest else {
            return Err(InvalidAddon::NoManifest);
        };
        // rule WIRE-5: only the add-ons fail, not the whole document.
        check_template_engine(manifest)?;
        let (Some(template), Some(spec)) = (self.template(name), spec(desired, name)) else {
            return Err(InvalidAddon::NotInRelease);
        };
        let mut objects = render_template(shared, manifest, template, Some(spec))?;
        for object in &mut objects {
            self.check_ownership(shared, name, object)?;
            self.set_failure_handling(shared, name, object);
        }
        chart::adapt(&mut objects, self.observed.offers_retry);
        let mut owned = self
            .objects_of(shared, name)
            .filter(|(observed, _)| !observed.is_deleting);
        if let Some((dropped, _)) =
            owned.find(|(observed, _)| !objects.iter().any(|it| it.id == observed.id))
        {
            return Err(InvalidAddon::ObjectDropped {
                id: dropped.id.clone(),
            });
        }
        Ok(objects)
    }

    /// Fails if the object belongs to another add-on, or if it would move to another API group or its
    /// release to another namespace.
    fn check_ownership(
        &self,
        shared: &Shared,
        name: &AddonName,
        object: &Object,
    ) -> Result<(), InvalidAddon> {
        let id = &object.id;
        let mut others = shared
            .journal
            .addons
            .iter()
            .filter(|record| record.name != *name);
        let owner = others.find(|other| {
            let mut theirs = self.objects_of(shared, &other.name);
            theirs.any(|(observed, _)| observed.id == *id)
        });
        if let Some(owner) = owner {
            return Err(InvalidAddon::OtherOwner {
                id: id.clone(),
                owner: owner.name.clone(),
            });
        }
        let mut owned = self.objects_of(shared, name);
        let existing = owned.find(|(observed, _)| observed.id == *id);
        if let Some((observed, _)) = existing
            && observed.id.api_group() != id.api_group()
        {
            return Err(InvalidAddon::ApiGroupChanged {
                id: id.clone(),
                old: observed.id.api_group().to_owned(),
                new: id.api_group().to_owned(),
            });
        }
        let old_namespace = existing.and_then(|(_, record)| record.release_namespace.as_deref());
        // An empty `targetNamespace` means the chart's own.
        let old_namespace = old_namespace.map(|it| if it.is_empty() { NAMESPACE } else { it });
        match (old_namespace, object.release_namespace()) {
            (Some(old), Some(new)) if old != new => Err(InvalidAddon::NamespaceChanged {
                id: id.clone(),
                old: old.to_owned(),
                new: new.to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Sets a HelmChart's failure handling, so that a failure neither uninstalls a running release
    /// nor retries forever. `reinstall` is used only if helm-controller lacks `retry` and the
    /// release was never deployed.
    fn set_failure_handling(&self, shared: &Shared, name: &AddonName, object: &mut Object) {
        if object.id.kind() != ObjectKind::HelmChart {
            return;
        }
        let mut owned = self.objects_of(shared, name);
        let was_deployed = owned.any(|(observed, record)| {
            let is_deployed = matches!(
                observed.status,
                Status::Chart {
                    is_deployed: true,
                    ..
                }
            );
            observed.id == object.id && (record.was_deployed || is_deployed)
        });
        let Content::Spec(spec) = &mut object.content else {
            return;
        };
        let policy = match (self.observed.offers_retry, was_deployed) {
            (true, _) => "retry",
            (false, true) => "abort",
            (false, false) => "reinstall",
        };
        spec.insert("failurePolicy".to_owned(), policy.into());
        spec.entry("backOffLimit").or_insert(BACK_OFF_LIMIT.into());
        spec.entry("timeout").or_insert(TIMEOUT.into());
    }

    /// Whether every object is unchanged since it was applied, and renders the same as it did then.
    fn is_up_to_date(&self, shared: &Shared, name: &AddonName, objects: &[Object]) -> bool {
        let record = record_of(shared, name);
        let deployments = self.template(name).and_then(|it| it.health.as_ref());
        let deployments = deployments.map_or(&[][..], |health| &health.deployments);
        let has_none = objects.is_empty() && deployments.is_empty();
        record.map_or(has_none, |record| record.deployments == deployments)
            && objects.iter().all(|object| {
                let mut owned = self.objects_of(shared, name);
                let Some((observed, record)) = owned.find(|(observed, _)| observed.id == object.id)
                else {
                    return false;
                };
                observed.addon == name.as_str()
                    && record.form
                        == Some(ApplyDigest::of(object, &observed.uid, observed.fingerprint))
            })
    }

    /// Records the names of the objects that are about to be applied.
    fn record_intent(&self, shared: &mut Shared, desired: &DesiredState, name: &AddonName) {
        let deployments = self.template(name).and_then(|it| it.health.as_ref());
        let deployments = deployments.map_or_else(Vec::new, |health| health.deployments.clone());
        let deployed: Vec<ObjectId> = self
            .objects_of(shared, name)
            .filter(|(observed, _)| {
                matches!(
                    observed.status,
                    Status::Chart {
                        is_deployed: true,
                        ..
                    }
                )
            })
            .map(|(observed, _)| observed.id.clone())
            .collect();
        let existing: Vec<ObjectId> = self
            .objects_of(shared, name)
            .map(|(observed, _)| observed.id.clone())
            .collect();
        self.evict_old_record(shared, desired, name);
        let record = record_mut(shared, name);
        record.deployments = deployments;
        for object in &self.objects {
            let index = record
                .objects
                .iter()
                .position(|record| record.id == object.id);
            let mut entry = match index {
                Some(index) => record.objects.remove(index),
                None => ObjectRecord {
                    id: object.id.clone(),
                    form: None,
                    release_namespace: None,
                    was_deployed: false,
                },
            };
            entry.release_namespace = object.release_namespace().map(str::to_owned);
            entry.was_deployed |= deployed.contains(&entry.id);
            record.objects.push(entry);
        }
        // Evict the oldest records, which come first, of objects that no longer exist.
        while record.objects.len() > OBJECT_RECORDS_MAX {
            let is_obsolete = |record: &ObjectRecord| {
                !existing.contains(&record.id) && !self.objects.iter().any(|it| it.id == record.id)
            };
            match record.objects.iter().position(is_obsolete) {
                Some(index) => drop(record.objects.remove(index)),
                None => break,
            }
        }
        record.objects.shrink_to_fit();
    }

    /// Enforces the limit on add-on records by evicting the oldest that is in neither the document
    /// nor the cluster.
    fn evict_old_record(&self, shared: &mut Shared, desired: &DesiredState, name: &AddonName) {
        let addons = &shared.journal.addons;
        if addons.len() < ADDON_RECORDS_MAX || addons.iter().any(|record| record.name == *name) {
            return;
        }
        let obsolete = addons.iter().position(|record| {
            spec(desired, &record.name).is_none() && !self.is_present(shared, &record.name)
        });
        if let Some(index) = obsolete {
            Arc::make_mut(&mut shared.journal.change().addons).remove(index);
        }
    }

    /// Returns a version of the cluster's Platform that installs nothing (ADD-15).
    fn empty_platform(&self, shared: &Shared, name: &AddonName) -> Option<Object> {
        let mut owned = self.objects_of(shared, name);
        let (platform, _) =
            owned.find(|(observed, _)| observed.id.kind() == ObjectKind::Platform)?;
        let mut spec = Map::new();
        spec.insert("components".to_owned(), Value::Array(Vec::new()));
        Some(Object {
            id: platform.id.clone(),
            labels: labels_of(name).into(),
            annotations: BTreeMap::new(),
            content: Content::Spec(spec),
        })
    }

    /// The add-on's objects to delete now, each with its observed UID: those of the last kind in the order of installation.
    fn deletion_targets<'a>(
        &'a self,
        shared: &'a Shared,
        name: &'a AddonName,
    ) -> impl Iterator<Item = DeletionTarget> + 'a {
        let last_kind = self
            .objects_of(shared, name)
            .map(|(observed, _)| observed.id.kind())
            .max_by_key(|kind| kind.install_order());
        let owned = self.objects_of(shared, name).filter(move |(observed, _)| {
            !observed.is_deleting && Some(observed.id.kind()) == last_kind
        });
        owned.map(|(observed, _)| DeletionTarget {
            id: observed.id.clone(),
            uid: observed.uid.clone(),
        })
    }
}

/// Renders a template with the document's options, or with none if the document omits the add-on.
fn render_template(
    shared: &Shared,
    manifest: &Manifest,
    template: &AddonTemplate,
    spec: Option<&AddonSpec>,
) -> Result<Vec<Object>, RenderError> {
    render(Inputs {
        addon: &template.name,
        template: &template.template,
        options: spec.map_or(&Map::new(), |spec| &spec.options),
        secret_options: spec.map_or(&BTreeMap::new(), |spec| &spec.secret_options),
        cluster: &shared.facts.config.cluster_id,
        release: &manifest.version,
    })
}

fn unexpected_output(output: &TaskOutput) -> String {
    format!("unexpected task result: {}", output.name())
}

fn spec<'a>(desired: &'a DesiredState, name: &AddonName) -> Option<&'a AddonSpec> {
    desired.addons.iter().find(|addon| addon.name == *name)
}

fn is_enabled(desired: &DesiredState, name: &AddonName) -> bool {
    spec(desired, name).is_some_and(|addon| addon.enabled)
}

fn record_of<'a>(shared: &'a Shared, name: &AddonName) -> Option<&'a AddonRecord> {
    shared
        .journal
        .addons
        .iter()
        .find(|record| record.name == *name)
}

/// Returns an add-on's record for modification, creating it if necessary.
fn record_mut<'a>(shared: &'a mut Shared, name: &AddonName) -> &'a mut AddonRecord {
    let addons = Arc::make_mut(&mut shared.journal.change().addons);
    let index = addons.iter().position(|record| record.name == *name);
    let index = index.unwrap_or_else(|| {
        addons.push(AddonRecord {
            name: name.clone(),
            objects: Vec::new(),
            deployments: Vec::new(),
        });
        addons.len() - 1
    });
    &mut addons[index]
}
