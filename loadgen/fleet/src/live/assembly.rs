//! Builds the local shards of a run: their agents, their portals or the connection to an external
//! one, and their interpreters.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use crate::plan::population::split;
use crate::plan::preflight::{ResourcePlan, SHARDS_MAX};
use crate::plan::{NotStarted, preflight_failed};
use crate::setup::external::{ConnectedTarget, ValidatedTarget};
use crate::targets::embedded::EmbeddedPortal;
use crate::targets::embedded::agents::MakeTokens;
use crate::targets::embedded::setup::{PortalLaunch, PortalSetup};
use crate::timeline::interpreter::Interpreter;
use crate::timeline::selection::Selection;
use crate::worker::{Program, Service, WorkerHandle, WorkerProcess};
use portal_core::control::TokenLine;
use protocol::dialect::Dialect;
use results::ShardId;
use results::population::{IndexRange, Protocol};
use scenario::Scenario;
use tokio::sync::Mutex;

use super::backend::External;
use super::shard::setup::Setup;
use super::shard::{Shard, ShareSecrets};
use super::shard_handle::{ShardHandle, Target};
use super::shared_worker::SharedWorker;
use crate::live::shard::dialect::UseDialect;
use crate::live::shard::external::UseExternal;
use crate::plan::roster::Roster;
use crate::targets::address::TargetAddress;

/// Replaces engines by real processes, in a run that is not split.
pub(super) trait ProcessSetup {
    fn configure(&self, settings: &mut portal_core::Settings);

    fn attach(
        &self,
        scenario: &Scenario,
        shard: &mut Shard,
        portal: &mut EmbeddedPortal,
    ) -> Result<(), NotStarted>;
}

/// The inputs from which a run's local shards are built.
pub(super) struct Assembly<'a> {
    /// The part of the fleet that runs on this machine.
    pub(super) part: ShardId,
    pub(super) scenario: &'a Arc<Scenario>,
    pub(super) program: Option<&'a Program>,
    pub(super) canaries: Vec<String>,
    pub(super) resources: ResourcePlan,
}

impl Assembly<'_> {
    /// Builds shards that each have their own embedded portal.
    pub(super) async fn with_portals(
        self,
        dialect: &Dialect,
        messages: &mut Vec<String>,
        processes: Option<&dyn ProcessSetup>,
    ) -> Result<Vec<ShardHandle>, NotStarted> {
        let mut shards = Vec::new();
        for number in 0..self.resources.parts() {
            let tempos = self.scenario.populations.iter().map(|it| it.tempo);
            let setup = PortalSetup {
                tempo: tempos.fold(1.0, f64::min),
                ..PortalSetup::of(
                    &self.scenario.portal,
                    self.scenario.seed,
                    self.global_shard_number(number),
                )
            };
            let launch = PortalLaunch {
                setup,
                dialect: dialect.clone(),
            };
            let mut settings = launch.settings();
            if let Some(processes) = processes {
                processes.configure(&mut settings);
            }

            let start =
                async |launch: PortalLaunch| EmbeddedPortal::start(launch.setup, settings).await;
            let (portal, ready) = self.start_worker(number, launch, start).await?;
            messages.push(format!("portal: embedded, {}", ready.base_url));
            messages.push(format!(
                "to clear its faults: mock-portal fault clear --lab-url {}",
                ready.lab_url
            ));

            let rosters = self.make_rosters(number, &portal).await?;
            // The agents add the dialect's base path themselves.
            let root = ready.base_url.strip_suffix(dialect.base_path());
            let address = TargetAddress {
                url: root.unwrap_or(&ready.base_url).to_owned(),
                is_manager: false,
                ca_pem: Some(ready.ca_pem),
                release_keys: ready.release_keys,
                api_key: Some(ready.api_key),
            };
            let target = Target::Embedded(portal);
            let mut shard = self
                .build_shard(number, address, rosters, None, target)
                .await?;

            if *dialect != Dialect::default() {
                let command = UseDialect(dialect.clone());
                shard.agents.send(command).await.map_err(preflight_failed)?;
            }
            if let (Some(processes), Some(agents), Target::Embedded(portal)) =
                (processes, shard.agents.in_process(), &mut shard.target)
                && let Some(portal) = portal.in_process()
            {
                processes.attach(self.scenario, agents, portal)?;
            }
            shards.push(shard);
        }
        Ok(shards)
    }

    /// The agents of shard `number`, with tokens from its embedded portal.
    async fn make_rosters(
        &self,
        number: usize,
        portal: &SharedWorker<EmbeddedPortal>,
    ) -> Result<Vec<Roster>, NotStarted> {
        let mut rosters = Vec::new();
        for (population, agents) in self.scenario.populations.iter().zip(self.ranges(number)) {
            let mut request = MakeTokens::of(population, agents);
            request.accepts_any_image = self
                .scenario
                .processes
                .populations
                .contains(&population.name);
            let tokens = match (agents.count, population.protocol) {
                (0, _) => Vec::new(),
                (count, Protocol::CheckIn) => vec![None; count as usize],
                (_, Protocol::Pbx) => portal
                    .send(request)
                    .await
                    .map_err(preflight_failed)?
                    .map_err(preflight_failed)?
                    .into_iter()
                    .map(Some)
                    .collect(),
            };
            rosters.push(Roster {
                first: agents.first,
                tokens,
            });
        }
        Ok(rosters)
    }

    /// Builds shards that share an external target.
    pub(super) async fn with_external_target(
        self,
        validated: &ValidatedTarget,
        connected: &ConnectedTarget,
    ) -> Result<Vec<ShardHandle>, NotStarted> {
        check_clusters_are_whole((0..self.resources.parts()).map(|number| {
            let shard_tokens = self.ranges(number).into_iter().zip(&connected.tokens);
            shard_tokens.flat_map(|(agents, tokens)| within(tokens, agents).iter().flatten())
        }))?;
        self.check_images(&connected.tokens)?;
        let mut shards = Vec::new();
        for number in 0..self.resources.parts() {
            let rosters = self.ranges(number).into_iter().zip(&connected.tokens);
            let rosters = rosters.map(|(agents, tokens)| Roster {
                first: agents.first,
                tokens: within(tokens, agents).to_vec(),
            });
            let target = Target::External(External::new(
                connected.control.clone(),
                self.global_shard_number(number),
            ));
            let shard = self
                .build_shard(
                    number,
                    validated.address.clone(),
                    rosters.collect(),
                    validated.identities_dir.clone(),
                    target,
                )
                .await?;
            let secrets = ShareSecrets(agent_drive::secrets::export());
            shard.agents.send(secrets).await.map_err(preflight_failed)?;
            let prepared = shard
                .agents
                .send(UseExternal(Box::new(validated.client.clone())))
                .await;
            prepared
                .map_err(preflight_failed)?
                .map_err(preflight_failed)?;
            shards.push(shard);
        }
        Ok(shards)
    }

    /// Rejects `wrong_images` if the tokens are not bound to an image, because the portal would
    /// then accept any image.
    fn check_images(&self, tokens: &[Vec<Option<TokenLine>>]) -> Result<(), NotStarted> {
        for (population, tokens) in self.scenario.populations.iter().zip(tokens) {
            let mut tokens = (0..).zip(tokens);
            let accepts_any_image = |(index, token): (u64, &Option<TokenLine>)| {
                let token = token
                    .as_ref()
                    .filter(|_| population.wrong_images.selects(index));
                token.is_some_and(|token| token.boot_image_sha256.is_none())
            };
            if tokens.any(accepts_any_image) {
                return Err(preflight_failed(format!(
                    "--tokens: `wrong_images` of population {} needs tokens that are bound to an image; create them with \
                     `boot_image_sha256`, or remove `wrong_images`",
                    population.name
                )));
            }
        }
        Ok(())
    }

    /// The agents of a local shard, by population. For any number of local shards, their ranges add
    /// up to this machine's part.
    fn ranges(&self, number: usize) -> Vec<IndexRange> {
        let parts = self.resources.parts() as u64;
        split(
            &self.scenario.populations,
            self.part.index * parts + number as u64,
            self.part.count * parts,
        )
    }

    /// A local shard's number among those of all machines. Shard 0 performs the steps that must
    /// happen once.
    fn global_shard_number(&self, number: usize) -> usize {
        (self.part.index * SHARDS_MAX) as usize + number
    }

    async fn build_shard(
        &self,
        number: usize,
        portal: TargetAddress,
        rosters: Vec<Roster>,
        identities: Option<PathBuf>,
        target: Target,
    ) -> Result<ShardHandle, NotStarted> {
        let ranges = rosters.iter().map(Roster::range).collect();
        let setup = Setup {
            scenario: Arc::clone(self.scenario),
            canaries: self.canaries.clone(),
            portal,
            rosters,
            identities,
        };
        let (agents, clusters) = self.start_worker(number, setup, Shard::launch).await?;
        // Hosts that check in have no cluster.
        let by_population = self.scenario.populations.iter().zip(clusters);
        let by_population = by_population.map(|(population, clusters)| match population.protocol {
            Protocol::Pbx => clusters,
            Protocol::CheckIn => Vec::new(),
        });
        let shared = match &target {
            Target::Embedded(_) => BTreeSet::new(),
            Target::External(portal) => portal.shared_clusters(),
        };
        Ok(ShardHandle {
            number,
            agents,
            target,
            interpreter: Arc::new(Mutex::new(Interpreter::new(
                Selection::new(ranges, by_population.collect()).with_shared_clusters(shared),
                self.global_shard_number(number),
            ))),
        })
    }

    /// Starts a worker, in a process of its own if the run is split.
    async fn start_worker<W: Service>(
        &self,
        number: usize,
        setup: W::Setup,
        start_here: impl AsyncFnOnce(W::Setup) -> Result<(W, W::Ready), W::Error>,
    ) -> Result<(SharedWorker<W>, W::Ready), NotStarted> {
        let (worker, ready) = match (self.resources.shards, self.program) {
            (1.., Some(program)) => {
                let shard = (number, self.resources.parts());
                let launched = WorkerProcess::launch::<W>(program, shard, &setup).await;
                let (process, ready) = launched.map_err(preflight_failed)?;
                (WorkerHandle::There(process), ready)
            }
            (0, _) | (_, None) => {
                let (worker, ready) = start_here(setup).await.map_err(preflight_failed)?;
                (WorkerHandle::Here(worker), ready)
            }
        };
        Ok((SharedWorker::new(worker, number), ready))
    }
}

/// The items of a population that are in a range.
fn within<T>(all: &[T], range: IndexRange) -> &[T] {
    let at = |index: u64| usize::try_from(index).unwrap_or(usize::MAX).min(all.len());
    &all[at(range.first)..at(range.end())]
}

/// Rejects a cluster whose tokens are in several shards. Its servers would not see each other, and
/// each would lead.
pub(super) fn check_clusters_are_whole<'a>(
    shards: impl Iterator<Item = impl IntoIterator<Item = &'a TokenLine>>,
) -> Result<(), NotStarted> {
    let mut shard_of = BTreeMap::new();
    for (number, tokens) in shards.enumerate() {
        for TokenLine { cluster_id, .. } in tokens {
            if *shard_of.entry(cluster_id).or_insert(number) != number {
                return Err(preflight_failed(format!(
                    "--tokens: the servers of cluster {cluster_id} would be in several shards: give its tokens one after the \
                     other and `servers_per_cluster` in the scenario, or --shards 1"
                )));
            }
        }
    }
    Ok(())
}
