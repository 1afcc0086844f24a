//! The live backend of the timeline interpreter, for an embedded portal or an external target.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::content::findings::Unchecked;
use crate::content::{CheckResults, Template, difference, release_summary};
use crate::evidence::offences::Source;
use crate::targets::control::{
    ControlError, ControlResult, DescribeSites, Lookup, NewOperation, PortalControl, Publish,
    SetClusterDocuments,
};
use crate::targets::embedded::agents::Revoke;
use crate::targets::embedded::counters::Count;
use crate::targets::embedded::faults::{Clear, Inject, Reset, Restart};
use crate::targets::embedded::operations::{InspectOperations, PostOperations};
use crate::targets::external::calls::ControlClient;
use crate::targets::external::cancellation::Cancellation;
use crate::timeline::interpreter::FleetControl;
use crate::timeline::reach::StepNotice;
use crate::worker::WorkerLost;
use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, ClusterId, Generation, OperationId};
use protocol::pbx::release::Manifest;
use protocol::time::Timestamp;
use results::Micros;
use results::invariant::Invariant;
use scenario::fault::Injection;

use super::shard::{
    AnnounceStep, ConfirmRevocation, CountInjections, ExpectContent, Shard, SkipDocument,
};
use super::shard_handle::Target;
use super::shared_worker::SharedWorker;
use crate::live::shard::external::UpdateRelay;
use crate::live::shard::steps::{
    ClearAtNodes, CutPower, DocumentsSet, ExpectRevocation, Identify, InjectAtNodes, SitesDescribed,
};

/// A shard's agents and their portal.
pub(super) struct Backend<'a> {
    pub(super) agents: &'a SharedWorker<Shard>,
    pub(super) target: &'a Target,
    pub(super) clock: SystemClock,
}

/// One shard's access to an external target.
#[derive(Clone)]
pub(super) struct External {
    control: Option<Arc<ControlClient>>,
    /// All shards share the target, so only the first one publishes releases and restarts it.
    is_first: bool,
    releases: Arc<Mutex<Releases>>,
}

/// The releases that one shard has published to an external target.
struct Releases {
    /// The highest release floor that this run has published.
    floor: u64,
    /// The releases of which the portal kept its own version.
    not_replaced: Vec<Manifest>,
}

impl External {
    pub(super) fn new(control: Option<Arc<ControlClient>>, shard: usize) -> Self {
        Self {
            control,
            is_first: shard == 0,
            releases: Arc::new(Mutex::new(Releases {
                floor: portal_core::first_release().floor,
                not_replaced: Vec::new(),
            })),
        }
    }

    /// The same access, with control calls that obey `cancellation`.
    pub(super) fn cancellable(&self, cancellation: &Cancellation) -> Self {
        let control = self.control.as_ref();
        Self {
            control: control.map(|it| Arc::new(it.cancellable(cancellation))),
            ..self.clone()
        }
    }

    fn releases(&self) -> MutexGuard<'_, Releases> {
        self.releases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes each release that agents received in place of the scenario's.
    pub(super) fn release_conflicts(&self, results: &CheckResults) -> Vec<String> {
        let conflict = |wanted: &Manifest| {
            let change = difference(
                &release_summary(wanted),
                results.releases.get(&wanted.version)?,
            )?;
            Some(format!(
                "the portal already has a different release {} ({change}); delete it, or use another version",
                wanted.version
            ))
        };
        let releases = self.releases();
        releases.not_replaced.iter().filter_map(conflict).collect()
    }

    /// Compares the stored reports with the sent ones. A wrong one is read again for as long as
    /// `wait_for_replicas` returns true.
    pub(super) async fn check_reports(
        &self,
        results: &mut CheckResults,
        wait_for_replicas: impl AsyncFn() -> bool,
    ) {
        let Some(control) = &self.control else {
            return;
        };
        let mut pending: Vec<_> = results.reports.iter().collect();
        let findings = &mut results.findings;
        while !pending.is_empty() {
            let stored = control.last_reports(pending.iter().map(|it| &it.id)).await;
            let mut wrong = Vec::new();
            for (sent, stored) in std::mem::take(&mut pending).into_iter().zip(stored) {
                match stored.map(|it| it.map(|stored| sent.violation(&stored))) {
                    Ok(Some(Some(violation))) => wrong.push((sent, violation)),
                    Ok(Some(None)) => findings.check(Invariant::AcknowledgedStored, None),
                    Ok(None) => {}
                    Err(_) => findings.unchecked(Unchecked::ReportsNotShown),
                }
            }
            if !wrong.is_empty() && wait_for_replicas().await {
                pending.extend(wrong.drain(..).map(|(sent, _)| sent));
            }
            for (sent, violation) in wrong {
                let source = Source::of_agent(sent.agent.name());
                findings.check_at(
                    Invariant::AcknowledgedStored,
                    Some(violation),
                    Some(&source),
                );
            }
        }
    }

    pub(super) async fn clean_up(&self) -> Option<String> {
        self.control.as_ref()?.clean_up().await
    }

    pub(super) fn remainder_note(&self) -> Option<String> {
        self.control.as_ref()?.clusters().remainder_note()
    }

    /// The clusters that may have servers of others.
    pub(super) fn shared_clusters(&self) -> BTreeSet<ClusterId> {
        let control = self.control.as_ref();
        control.map(|it| it.clusters().shared()).unwrap_or_default()
    }

    fn control(&self) -> &ControlClient {
        self.control
            .as_ref()
            .expect("steps that need --control are skipped without it")
    }
}

impl FleetControl for Backend<'_> {
    fn now(&self) -> (Micros, Timestamp) {
        let now = self.clock.now();
        (
            Micros::from_ms(now.monotonic.as_ms()),
            Timestamp::from_unix_ms(now.wall.unix_ms()),
        )
    }

    async fn expect_documents(
        &mut self,
        template: Arc<Template>,
        generations: Vec<Vec<Option<Generation>>>,
    ) -> Result<(), WorkerLost> {
        let (at, _) = self.now();
        let content = ExpectContent {
            template,
            generations: generations.clone(),
        };
        self.agents.send(content).await?;
        self.agents.send(DocumentsSet { generations, at }).await
    }

    async fn expect_snapshots(
        &mut self,
        tags: Vec<Vec<Option<EntityTag>>>,
    ) -> Result<(), WorkerLost> {
        let (at, _) = self.now();
        self.agents.send(SitesDescribed { tags, at }).await
    }

    async fn skip_document(&mut self, agents: Vec<Vec<u64>>) -> Result<(), WorkerLost> {
        self.agents.send(SkipDocument(agents)).await
    }

    async fn expect_revocation(
        &mut self,
        agents: Vec<Vec<u64>>,
    ) -> Result<Vec<AgentId>, WorkerLost> {
        let command = ExpectRevocation(Identify { agents });
        self.agents.send(command).await
    }

    async fn confirm_revocation(&mut self, identities: Vec<AgentId>) -> Result<(), WorkerLost> {
        let (at, _) = self.now();
        self.agents
            .send(ConfirmRevocation {
                identities: identities.into_iter().collect(),
                at,
            })
            .await
    }

    async fn cut_power(
        &mut self,
        agents: Vec<Vec<u64>>,
        duration: Duration,
    ) -> Result<u64, WorkerLost> {
        self.agents
            .send(CutPower {
                agents,
                lasts: duration,
            })
            .await
    }

    async fn announce_step(&mut self, notice: StepNotice) -> Result<(), WorkerLost> {
        let (at, _) = self.now();
        self.agents.send(AnnounceStep { notice, at }).await
    }

    async fn inject_at_nodes(&mut self, injection: Injection) -> Result<ControlResult, WorkerLost> {
        let added = self.agents.send(InjectAtNodes(injection.written)).await?;
        Ok(added.map_err(ControlError::embedded))
    }

    async fn clear_at_nodes(&mut self, name: Option<&str>) -> Result<usize, WorkerLost> {
        self.agents
            .send(ClearAtNodes(name.map(str::to_owned)))
            .await
    }
}

impl PortalControl for Backend<'_> {
    async fn injection_count(&mut self, name: &str) -> Result<u64, WorkerLost> {
        let at_portal = match self.target {
            Target::Embedded(portal) => portal.send(Count).await?.struck.remove(name),
            Target::External(_) => None,
        };
        let at_agents = self.agents.send(CountInjections(name.to_owned())).await?;
        Ok(at_portal.unwrap_or(0) + at_agents)
    }

    async fn set_documents(
        &mut self,
        request: SetClusterDocuments,
    ) -> Result<Vec<ControlResult<Generation>>, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => portal.send(request).await,
            Target::External(portal) => Ok(portal.control().set_documents(request).await),
        }
    }

    async fn describe_sites(
        &mut self,
        request: DescribeSites,
    ) -> Result<Vec<ControlResult<EntityTag>>, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => portal.send(request).await,
            Target::External(portal) => Ok(portal.control().describe_sites(request).await),
        }
    }

    async fn post_operations(
        &mut self,
        operations: Vec<NewOperation>,
    ) -> Result<Vec<ControlResult<OperationId>>, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => portal.send(PostOperations(operations)).await,
            Target::External(portal) => Ok(portal.control().post_operations(operations).await),
        }
    }

    async fn look_up_operations(
        &mut self,
        ids: Vec<OperationId>,
    ) -> Result<Vec<ControlResult<Lookup>>, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => {
                let lookups = portal.send(InspectOperations(ids)).await?;
                Ok(lookups.into_iter().map(Ok).collect())
            }
            Target::External(portal) => Ok(portal.control().look_up_operations(ids).await),
        }
    }

    async fn revoke(&mut self, agents: Vec<AgentId>) -> Result<Vec<ControlError>, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => portal.send(Revoke(agents)).await,
            Target::External(portal) => Ok(portal.control().revoke(agents).await),
        }
    }

    async fn publish(&mut self, release: Publish) -> Result<ControlResult, WorkerLost> {
        let portal = match self.target {
            Target::Embedded(portal) => return portal.send(release).await,
            Target::External(portal) => portal,
        };
        let mut manifest = release.manifest.clone();
        let floor = portal.releases().floor;
        if release.keeps_floor {
            manifest.floor = floor;
        }
        portal.releases().floor = floor.max(manifest.floor);
        let update = UpdateRelay::Publish(Box::new(release));
        let at_relay = self.agents.send(update).await?;
        if !portal.is_first {
            return Ok(at_relay);
        }

        let is_new = portal.control().publish(&manifest).await;
        if is_new == Ok(false) {
            portal.releases().not_replaced.push(manifest);
        }
        Ok(is_new.map(drop))
    }

    async fn reset(&mut self) -> Result<ControlResult, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => portal.send(Reset).await.map(Ok),
            Target::External(_) => Ok(Err(ControlError::external(
                "an external target cannot be reset",
            ))),
        }
    }

    async fn restart(&mut self, with_data: bool) -> Result<ControlResult, WorkerLost> {
        match self.target {
            Target::Embedded(portal) => portal.send(Restart { with_data }).await,
            Target::External(portal) if portal.is_first => Ok(portal.control().restart().await),
            Target::External(_) => Ok(Ok(())),
        }
    }

    async fn inject(&mut self, injection: Injection) -> Result<ControlResult, WorkerLost> {
        let inject = Inject(injection.written);
        match self.target {
            Target::Embedded(portal) => portal.send(inject).await,
            Target::External(_) => self.agents.send(UpdateRelay::Inject(inject)).await,
        }
    }

    async fn clear(&mut self, name: Option<&str>) -> Result<ControlResult, WorkerLost> {
        let clear = Clear(name.map(str::to_owned));
        match self.target {
            Target::Embedded(portal) => portal.send(clear).await,
            Target::External(_) => self.agents.send(UpdateRelay::Clear(clear)).await,
        }
    }
}
