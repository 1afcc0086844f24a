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
//! Within an add-on, the Platform is applied only once Helm has deployed the charts, and each kind
//! of object is deleted only once the kinds that depend on it are gone (ADD-18).

mod facts;
mod objects;

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};
use std::sync::Arc;

use protocol::id::AddonName;
use protocol::pbx::release::{AddonTemplate, Manifest};
use protocol::pbx::sync::{AddonReport, AddonSpec, AddonState, DesiredState};
use protocol::verified::Verified;

use super::object::{Object, ObjectKind, PLATFORM_ADDON};
use super::observed::{
    AddonQuery, AddonRecord, AppliedObject, ApplyDigest, ObjectRecord, ObservedAddons, Release,
    Status,
};
use super::order::Requirements;
use super::render::render_template;
use super::table::{AddonAction, Comparison, Decision, decide};
use super::wait::HelmWait;
use crate::log_event::LogEvent;
use crate::machine::TaskFailure;
use crate::pbx::host::host_task::{PlatformLookupFailure, Task, TaskOutput};
use crate::pbx::host::task::DeletionTarget;
use crate::pbx::state::durable::AcceptedDocument;
use crate::pbx::state::shared::Shared;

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
    pub(in crate::pbx) fn needs_reapply(&self) -> bool {
        self.recheck && self.wait.is_none()
    }

    /// Makes the next task check only the add-ons that wait for Helm, and returns whether there are
    /// any (ADD-12).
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
        match round.handle_result(shared, desired, result) {
            TaskEffect::Observed if self.settled_hash == Some(round.observation_hash()) => {
                return Ok(true);
            }
            TaskEffect::Observed => round.begin(shared, accepted, desired),
            TaskEffect::Acted => {}
            TaskEffect::ObserveFailed(failure) => return Err(failure),
        }
        if round.advance(shared, desired, self) {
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

    /// Whether the previous round found nothing of an add-on.
    fn found_nothing_of(&self, name: &AddonName) -> bool {
        match self.states.iter().find(|report| report.name == *name) {
            Some(report) => report.state == AddonState::Removed,
            None => self.has_observed,
        }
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

#[derive(Debug, Default)]
struct Round {
    stage: Stage,
    observed: ObservedAddons,
    lookup_failure: Option<PlatformLookupFailure>,
    are_applications_deleting: bool,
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
        self.are_applications_deleting.hash(&mut hash);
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
            let records = shared
                .journal
                .addons
                .iter()
                .filter(|record| is_enabled && record.name == *name);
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
        if matches!(stage, Stage::Observe) {
            self.are_applications_deleting =
                matches!(result, Ok(TaskOutput::ApplicationsDeleting(_)));
        }

        let action_result = match (stage, result) {
            (
                Stage::Observe,
                Ok(TaskOutput::AddonsSeen(observed) | TaskOutput::ApplicationsDeleting(observed)),
            ) => {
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

    /// Attributes releases that a previous leader failed to uninstall. Their HelmCharts are gone,
    /// so only the templates show which add-on they belong to. They are not recorded, because the
    /// name is no proof that an agent installed them.
    fn unrecorded_releases(
        &self,
        shared: &Shared,
        desired: &DesiredState,
    ) -> Vec<(AddonName, Release)> {
        let recorded = observation_query(&shared.journal.addons).releases;
        let cluster = &shared.facts.config.cluster_id;
        let owner = |release: &Release| {
            let manifest = self.manifest.as_deref()?;
            let installs_it = |template: &&AddonTemplate| {
                match render_template(cluster, manifest, template, spec(desired, &template.name)) {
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
        self.observed
            .releases
            .iter()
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

        let all = self.relevant_names(shared, desired);
        let order = Requirements::new(self.addons()).order(&all);
        let (enabled, disabled): (Vec<_>, Vec<_>) = order
            .into_iter()
            .partition(|name| is_enabled(desired, name));
        self.names = disabled.into_iter().rev().chain(enabled).collect();
    }

    /// The add-ons that the document lists or that may have objects in the cluster, each once.
    fn relevant_names(&self, shared: &Shared, desired: &DesiredState) -> Vec<AddonName> {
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

        let mut all: Vec<AddonName> = Vec::new();
        for name in listed.chain(recorded).chain(unrecorded).chain(hidden) {
            if !all.contains(name) {
                all.push(name.clone());
            }
        }
        all
    }

    /// Evaluates add-ons until one needs a task, and returns whether one does.
    fn advance(
        &mut self,
        shared: &mut Shared,
        desired: &DesiredState,
        reconciler: &AddonReconciler,
    ) -> bool {
        if !matches!(self.stage, Stage::Observe) {
            return true;
        }

        self.assumes_platform = self.may_miss_platform(shared, reconciler);
        while let Some(name) = self.names.get(self.next).cloned() {
            let mut comparison = Comparison::Unknown;
            loop {
                let mut facts = self.facts(shared, desired, &name, comparison);
                facts.cluster_state.is_removal_confirmed =
                    self.first_observation_hash.is_some() || reconciler.found_nothing_of(&name);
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
