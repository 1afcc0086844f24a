//! One run, from its preflight to its result.
//!
//! [`prepare`] finds out whether the run can be had, says what it will need, and starts what it is made of; [`Prepared::start`]
//! lets it run on threads of its own; [`Run`] is how a face looks on and ends it. A run always ends: its duration, or an
//! interruption, and a grace for the calls under way.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use agent_core::limits::Limits;
use portal_core::control::TokenLine;
use protocol::id::ClusterId;
use record::exposition::Exposition;
use record::result::{IndexRange, Protocol};
use record::timeline::{Capability, Unavailable};
use record::{Decision, RunResult, Snapshot};
use scenario::{Host, Scenario};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::backend::External;
use super::coordinator::Coordinator;
use super::external::{Checked, Connected};
pub use super::options::{ExternalOptions, ForeignPortal, Interrupt, Options, Sharding, Wanted};
use super::pair::{Pair, Target};
use super::shard::{Roster, ShardSetup, UseExternal, Way};
pub use crate::plan::NotStarted;
use crate::plan::population::split;
use crate::plan::preflight::{self, Fit, Need, Split, fit};
use crate::plan::preflight_failed;
use crate::plan::secrets::canaries;
use crate::target::embedded::{Embedded, MakeTokens, PortalSetup};
pub use crate::target::external::adapter::ControlSource;
use crate::timeline::interpreter::Interpreter;
use crate::timeline::selection::Selection;
use crate::usage::{Part, room_for_threads, runtime_threads};
use crate::worker::{Hand, Program, Worker};

/// A run that can be had.
pub struct Prepared {
    runtime: Runtime,
    coordinator: Coordinator,
    interrupt: watch::Sender<Interrupt>,
    told: Vec<String>,
    /// A folder that no other run is to use.
    held: Option<File>,
}

/// Finds out whether a run can be had, and starts what it is made of: the embedded portal, processes of its own where the
/// fleet is split. Waits for the portal; not to be called on a runtime's threads.
///
/// # Errors
/// See [`NotStarted`].
pub fn prepare(scenario: Scenario, options: Options) -> Result<Prepared, NotStarted> {
    prepare_with(scenario, options, &ExternalOptions::default())
}

/// Like [`prepare`], with options for an external target.
///
/// # Errors
/// See [`NotStarted`].
pub fn prepare_with(
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
) -> Result<Prepared, NotStarted> {
    let foreign = match &options.portal {
        None => None,
        Some(portal) => Some(Checked::of(portal, &options, external, &scenario)?),
    };
    let need = need(&scenario, &options, foreign.as_ref());
    let fit = fit(need, preflight::offer());
    if !fit.missing.is_empty() {
        return Err(NotStarted::Preflight(fit.missing));
    }
    room_for_threads(runtime_threads()).map_err(preflight_failed)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name(Part::Agents.thread_name())
        .enable_all()
        .build()
        .map_err(preflight_failed)?;
    let mut told = fit.told.clone();
    let scenario = Arc::new(scenario);
    let making = Making {
        scenario: &scenario,
        program: options.shards.as_ref().map(|shards| &shards.program),
        canaries: canaries(&scenario),
        fit,
    };
    let mut held = None;
    let (shards, unavailable) = match foreign {
        Some(mut foreign) => {
            held = foreign.held.take();
            let connected = runtime.block_on(foreign.connect(&scenario, options.reach_within))?;
            if connected.unavailable.contains_key(&Capability::ReleaseKey) {
                told.push("release keys: none given, so every document will be manifest_rejected (--release-key)".to_owned());
            }
            told.extend(scenario.skips(&connected.unavailable).preflight());
            (
                runtime.block_on(making.at_external(&foreign, &connected))?,
                connected.unavailable,
            )
        }
        None => {
            told.extend(scenario.without_data(Host::Embedded));
            (
                runtime.block_on(making.with_portals(&mut told))?,
                Unavailable::new(),
            )
        }
    };
    let (interrupt, interrupted) = watch::channel(Interrupt::No);
    let is_external = options.portal.is_some();
    let mut coordinator = Coordinator::new(scenario, options, unavailable, shards, interrupted);
    if let Some(error) = runtime
        .block_on(coordinator.set_up())
        .filter(|_| is_external)
    {
        return Err(preflight_failed(error));
    }
    Ok(Prepared {
        coordinator,
        interrupt,
        runtime,
        told,
        held,
    })
}

/// What a run is about to need.
fn need(scenario: &Scenario, options: &Options, foreign: Option<&Checked>) -> Need {
    let populations = scenario.populations.iter();
    let interval = Limits::REAL.sync_interval_ms as f64 / 1e3;
    let a_second = |population: &scenario::Population| {
        population.count as f64 / (interval * population.tempo).max(1e-3)
    };
    Need {
        agents: scenario.agents(),
        clusters: populations
            .clone()
            .map(scenario::Population::clusters)
            .sum(),
        syncs_a_second: populations.map(a_second).sum(),
        embedded: foreign.is_none(),
        loopback: foreign.is_none_or(|foreign| foreign.is_loopback),
        split: match &options.shards {
            None => Split::Never,
            Some(Sharding { count: None, .. }) => Split::AsNeeded,
            Some(Sharding {
                count: Some(count), ..
            }) => Split::Into(*count),
        },
    }
}

/// What shards are made from.
struct Making<'a> {
    scenario: &'a Arc<Scenario>,
    program: Option<&'a Program>,
    canaries: Vec<String>,
    fit: Fit,
}

impl Making<'_> {
    /// Shards that each have a portal of their own.
    async fn with_portals(self, told: &mut Vec<String>) -> Result<Vec<Pair>, NotStarted> {
        let mut shards = Vec::new();
        for number in 0..self.fit.parts() {
            let tempos = self.scenario.populations.iter().map(|it| it.tempo);
            let setup = PortalSetup {
                tempo: tempos.fold(1.0, f64::min),
                ..PortalSetup::of(&self.scenario.portal, self.scenario.seed, number)
            };
            let (mut portal, ready) = self.hand::<Embedded>(number, setup).await?;
            told.push(format!("portal: embedded, {}", ready.base_url));
            told.push(format!(
                "to clear its faults: mock-portal fault clear --lab-url {}",
                ready.lab_url
            ));
            let mut rosters = Vec::new();
            for (population, agents) in self.scenario.populations.iter().zip(self.part(number)) {
                let tokens = match (agents.count, population.protocol) {
                    (0, _) => Vec::new(),
                    (count, Protocol::CheckIn) => vec![None; count as usize],
                    (_, Protocol::Pbx) => portal
                        .ask(MakeTokens::of(population, agents))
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
            let way = Way {
                url: ready.base_url,
                is_manager: false,
                ca_pem: Some(ready.ca_pem),
                release_keys: ready.release_keys,
                api_key: Some(ready.api_key),
            };
            shards.push(
                self.pair(
                    number,
                    way,
                    rosters,
                    None,
                    Target::Embedded(Box::new(portal)),
                )
                .await?,
            );
        }
        Ok(shards)
    }

    /// Shards that share an external target.
    async fn at_external(
        self,
        checked: &Checked,
        connected: &Connected,
    ) -> Result<Vec<Pair>, NotStarted> {
        self.check_clusters(&connected.tokens)?;
        self.check_images(&connected.tokens)?;
        let mut shards = Vec::new();
        for number in 0..self.fit.parts() {
            let rosters = self.part(number).into_iter().zip(&connected.tokens);
            let rosters = rosters.map(|(agents, tokens)| Roster {
                first: agents.first,
                tokens: within(tokens, agents).to_vec(),
            });
            let target = Target::External(External::new(connected.control.clone(), number));
            let mut pair = self
                .pair(
                    number,
                    checked.way.clone(),
                    rosters.collect(),
                    checked.folder.clone(),
                    target,
                )
                .await?;
            let prepared = pair
                .agents
                .ask(UseExternal(Box::new(checked.client.clone())))
                .await;
            prepared
                .map_err(preflight_failed)?
                .map_err(preflight_failed)?;
            shards.push(pair);
        }
        Ok(shards)
    }

    /// Tells a cluster whose servers would be in several shards: none of these would know of the others, and each would lead.
    fn check_clusters(&self, tokens: &[Vec<Option<TokenLine>>]) -> Result<(), NotStarted> {
        let mut shards: BTreeMap<&ClusterId, usize> = BTreeMap::new();
        for number in 0..self.fit.parts() {
            let here = self.part(number).into_iter().zip(tokens);
            let here = here.flat_map(|(agents, tokens)| within(tokens, agents).iter().flatten());
            for TokenLine { cluster_id, .. } in here {
                if *shards.entry(cluster_id).or_insert(number) != number {
                    return Err(preflight_failed(format!(
                        "--tokens: the servers of cluster {cluster_id} would be in several shards: give its tokens one after the \
                         other and `servers_per_cluster` in the scenario, or --shards 1"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Tells of nodes that are to have booted another image than their tokens name, where these name none: any is right then.
    fn check_images(&self, tokens: &[Vec<Option<TokenLine>>]) -> Result<(), NotStarted> {
        for (population, tokens) in self.scenario.populations.iter().zip(tokens) {
            let mut tokens = (0..).zip(tokens);
            let is_for_any = |(index, token): (u64, &Option<TokenLine>)| {
                let token = token
                    .as_ref()
                    .filter(|_| population.wrong_images.takes(index));
                token.is_some_and(|token| token.boot_image_sha256.is_none())
            };
            if tokens.any(is_for_any) {
                return Err(preflight_failed(format!(
                    "--tokens: `wrong_images` of population {} needs tokens that are bound to an image; create them with \
                     `boot_image_sha256`, or remove `wrong_images`",
                    population.name
                )));
            }
        }
        Ok(())
    }

    /// The agents of a shard, by population.
    fn part(&self, number: usize) -> Vec<IndexRange> {
        split(
            &self.scenario.populations,
            number as u64,
            self.fit.parts() as u64,
        )
    }

    async fn pair(
        &self,
        number: usize,
        portal: Way,
        rosters: Vec<Roster>,
        identities: Option<PathBuf>,
        target: Target,
    ) -> Result<Pair, NotStarted> {
        let ranges = rosters.iter().map(Roster::range).collect();
        let setup = ShardSetup {
            scenario: Arc::clone(self.scenario),
            canaries: self.canaries.clone(),
            portal,
            rosters,
            identities,
        };
        let (agents, clusters) = self.hand(number, setup).await?;
        // Hosts that check in are in none that the portal could know.
        let known = self.scenario.populations.iter().zip(clusters);
        let known = known.map(|(population, clusters)| match population.protocol {
            Protocol::Pbx => clusters,
            Protocol::CheckIn => Vec::new(),
        });
        Ok(Pair {
            agents,
            target,
            interpreter: Interpreter::new(Selection::new(ranges, known.collect()), number),
        })
    }

    /// A worker where the run fits it.
    async fn hand<W: Worker>(
        &self,
        number: usize,
        setup: W::Setup,
    ) -> Result<(Hand<W>, W::Ready), NotStarted> {
        let hand = match (self.fit.shards, self.program) {
            (1.., Some(program)) => Hand::there(program, number, &setup).await,
            (0, _) | (_, None) => Hand::here(setup).await,
        };
        hand.map_err(preflight_failed)
    }
}

/// Those of a population that are in a range.
fn within<T>(all: &[T], range: IndexRange) -> &[T] {
    let at = |index: u64| usize::try_from(index).unwrap_or(usize::MAX).min(all.len());
    &all[at(range.first)..at(range.end())]
}

/// A run that is on its way.
#[derive(Debug)]
pub struct Run {
    snapshots: watch::Receiver<Snapshot>,
    metrics: watch::Sender<Exposition>,
    wanted: watch::Sender<Wanted>,
    interrupt: watch::Sender<Interrupt>,
    thread: JoinHandle<(RunResult, Decision)>,
}

impl Run {
    /// The metrics for Prometheus, updated every second.
    pub fn metrics(&self) -> watch::Receiver<Exposition> {
        self.metrics.subscribe()
    }

    /// The run at its last second.
    pub fn snapshots(&self) -> watch::Receiver<Snapshot> {
        self.snapshots.clone()
    }

    /// How to say what is wanted of it.
    pub fn wanted(&self) -> watch::Sender<Wanted> {
        self.wanted.clone()
    }

    /// How to end it.
    pub fn interrupt(&self) -> watch::Sender<Interrupt> {
        self.interrupt.clone()
    }

    /// Waits for its end.
    ///
    /// # Panics
    /// With the panic of the run's own thread.
    pub fn wait(self) -> (RunResult, Decision) {
        match self.thread.join() {
            Ok(ended) => ended,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

impl std::fmt::Debug for Prepared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prepared")
            .field("told", &self.told)
            .finish_non_exhaustive()
    }
}

impl Prepared {
    /// What should be known before it starts, a line each.
    pub fn told(&self) -> &[String] {
        &self.told
    }

    /// Runs it.
    ///
    /// # Errors
    /// When the system gives no threads.
    pub fn start(self) -> Result<Run, NotStarted> {
        let (snapshot, snapshots) = watch::channel(Snapshot::default());
        let (wanted, wants) = watch::channel(Wanted::default());
        let Self {
            runtime,
            coordinator,
            interrupt,
            held,
            ..
        } = self;
        let metrics = coordinator.metrics.clone();
        let thread = std::thread::Builder::new()
            .name(Part::Agents.thread_name().to_owned())
            .spawn(move || {
                let _until_its_end = held;
                runtime.block_on(coordinator.run(&snapshot, wants))
            })
            .map_err(preflight_failed)?;
        Ok(Run {
            metrics,
            snapshots,
            wanted,
            interrupt,
            thread,
        })
    }
}
