//! A shard: a part of the fleet that consists of whole clusters, with its metrics collectors.
//!
//! A small fleet is one shard in the run's own process. A larger one has several worker processes, because a process can
//! hold only so many connections. A shard knows neither the other shards nor the timeline; it executes commands.

mod capacity;
mod content;
mod external;
mod lifecycle;
mod progress;
mod results;
mod steps;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use agent_core::limits::Limits;
use agent_drive::{SystemClock, Transport};
use fleet_sim::faults::NodeFaults;
use fleet_sim::invariants::Context;
use portal_core::control::TokenLine;
use protocol::checkin::SiteId;
use protocol::verified::ReleaseKeys;
use record::result::{IndexRange, Protocol};
use scenario::{Overrides, Population, Scenario};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::capacity::{CloseWindow, OpenWindow, Resize, StartPaused, UnfinishedRequests};
pub(super) use self::content::{CollectContent, ExpectContent};
pub use self::external::{UpdateRelay, UseExternal};
pub use self::lifecycle::{Begin, End, Hold, Living, SharedInstant, Stop};
pub use self::progress::{Look, Scrape, Seen, Show, Violations, Weigh, Weighed};
pub use self::results::{ActiveOperations, CountOperations, OnTheirWay, Taken};
pub use self::steps::{
    ClearAtNodes, CutPower, DocumentsSet, ExpectRevocation, Identify, InjectAtNodes, SitesDescribed,
};
use crate::live::agent::{Arrivals, Home, Outage, Size, Stage};
use crate::live::shelf::Shelf;
pub use crate::metrics::sum::{Report, Reported};
use crate::metrics::tally::{Tally, lock};
use crate::plan::identities::Identities;
use crate::plan::population::{Kind, Member, is_meant_to_be_rejected, site_of};
pub use crate::plan::roster::{Roster, Servers};
pub use crate::target::address::Way;
use crate::target::external::interceptor::Interception;
use crate::usage::{self, Part};
use crate::worker::{InternalCommand as _, Worker, orders, unknown_command};

/// What a shard is to be.
#[derive(Serialize, Deserialize)]
pub struct ShardSetup {
    /// What the whole fleet is to do.
    #[serde(with = "as_text")]
    pub scenario: Arc<Scenario>,
    /// Every secret that the portal is handed in clear, to be found in no text.
    pub canaries: Vec<String>,
    /// The way to its portal.
    pub portal: Way,
    /// Who of each population is in it, in the order of the scenario.
    pub rosters: Vec<Roster>,
    /// Where identities are kept; none where they end with the run.
    pub identities: Option<PathBuf>,
}

/// The agents of a shard.
pub struct Shard {
    scenario: Arc<Scenario>,
    rosters: Vec<IndexRange>,
    transport: Transport,
    release_keys: Arc<ReleaseKeys>,
    way: Way,
    /// Present at an external target.
    external: Option<Arc<Interception>>,
    /// Its clusters, by population.
    clusters: Vec<Vec<Servers>>,
    tallies: Vec<Arc<Mutex<Tally>>>,
    /// By population, by the index in its roster.
    seats: Vec<Vec<Seat>>,
    /// Until they begin.
    waiting: Vec<Waiting>,
    agents: JoinSet<()>,
    stage: watch::Sender<Stage>,
    arrivals: watch::Sender<Arrivals>,
    /// The last cut of power, by population.
    outages: Vec<watch::Sender<Outage>>,
    /// The running part of each population; empty except in a capacity search.
    sizes: Vec<watch::Sender<Size>>,
    /// What goes wrong at its nodes.
    faults: NodeFaults,
    clock: SystemClock,
    files_peak: u64,
}

/// Where a member is counted.
#[derive(Debug, Clone, Copy)]
struct Seat {
    tally: usize,
    member: usize,
}

/// A member that has not begun.
struct Waiting {
    /// The site, if it checks in.
    site: SiteId,
    population: usize,
    member: Arc<Member>,
    seat: Seat,
}

impl Worker for Shard {
    const NAME: &'static str = Part::Agents.thread_name();
    type Setup = ShardSetup;
    /// Its clusters, by population.
    type Ready = Vec<Vec<Servers>>;
    type Order = ShardOrder;

    async fn begin(setup: ShardSetup) -> Result<(Self, Self::Ready), String> {
        usage::raise_files_limit();
        Self::of(setup)
    }

    async fn obey(&mut self, order: ShardOrder) -> serde_json::Result<String> {
        order.done_by(self).await
    }

    async fn run_internal(&mut self, name: &str, arguments: Value) -> serde_json::Result<String> {
        match name {
            ExpectContent::NAME => ExpectContent::run_json(arguments, self).await,
            CollectContent::NAME => CollectContent::run_json(arguments, self).await,
            _ => Err(unknown_command(name)),
        }
    }
}

impl Shard {
    fn of(setup: ShardSetup) -> Result<(Self, Vec<Vec<Servers>>), String> {
        let release_keys = Arc::new(setup.portal.release_keys()?);
        let context = Context {
            release_keys: Arc::clone(&release_keys),
            canaries: setup.canaries.into(),
        };
        let identities = match &setup.identities {
            None => None,
            Some(folder) => Some(Identities::open(folder).map_err(|why| why.to_string())?),
        };
        let mut shard = Self {
            rosters: setup.rosters.iter().map(Roster::range).collect(),
            transport: setup.portal.transport()?,

            release_keys,
            tallies: Vec::new(),
            clusters: Vec::new(),
            external: None,
            way: setup.portal.clone(),
            seats: Vec::new(),
            waiting: Vec::new(),
            agents: JoinSet::new(),
            stage: watch::channel(Stage::Running).0,
            arrivals: watch::channel(Arrivals::default()).0,
            outages: (setup.scenario.populations.iter())
                .map(|_| watch::channel(Outage::default()).0)
                .collect(),
            sizes: Vec::new(),
            faults: NodeFaults::new(setup.scenario.seed),
            clock: SystemClock::start(),
            files_peak: 0,
            scenario: setup.scenario,
        };
        let scenario = Arc::clone(&shard.scenario);
        let mut tally_of = BTreeMap::new();
        // One collector per worker thread and scope: more would cost memory without reducing contention.
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        let mut first_tally_of = BTreeMap::new();
        for (at, (population, roster)) in scenario.populations.iter().zip(setup.rosters).enumerate()
        {
            let scope = scenario.metrics_scope(population);
            let first_tally = *first_tally_of.entry(scope).or_insert_with(|| {
                let tally = |_| {
                    Arc::new(Mutex::new(
                        Tally::for_scenario(&scenario, scope, context.clone()).exporting(),
                    ))
                };
                shard.tallies.extend((0..workers).map(tally));
                shard.tallies.len() - workers
            });
            let limits = Arc::new(Limits::REAL.scaled(population.tempo));
            let (mut seats, mut clusters) = (Vec::new(), Vec::new());
            for (index, token) in (roster.first..).zip(roster.tokens) {
                let site = site_of(&scenario.populations, at, index);
                let member = match population.protocol {
                    Protocol::Pbx => {
                        member(scenario.seed, population, index, token, identities.as_ref())?
                    }
                    Protocol::CheckIn => Member::on_site(scenario.seed, population, index, site)?,
                };
                // A cluster is counted in one place, so that a referee sees all of it.
                let number = tally_of.len();
                let cluster = member.cluster.clone();
                let (tally, cluster) = *tally_of
                    .entry((scope, cluster))
                    .or_insert((first_tally + number % workers, number));
                Servers::count(&mut clusters, &member);
                let seat = shard.admit(&limits, &member, tally, cluster);
                if is_meant_to_be_rejected(population, index) {
                    lock(&shard.tallies[tally]).expect_rejection(seat.member);
                }
                seats.push(seat);
                shard.waiting.push(Waiting {
                    site,
                    population: at,
                    member: Arc::new(member),
                    seat,
                });
            }
            shard.seats.push(seats);
            shard.clusters.push(clusters);
        }
        let ready = shard.clusters.clone();
        Ok((shard, ready))
    }

    fn admit(&self, limits: &Arc<Limits>, member: &Member, tally: usize, cluster: usize) -> Seat {
        Seat {
            tally,
            member: lock(&self.tallies[tally]).admit(
                member.cluster.clone(),
                member.node.clone(),
                cluster,
                limits,
            ),
        }
    }

    /// The home of each population's agents.
    fn homes(&self) -> Vec<Arc<Home>> {
        let shelf = Shelf::default();
        let home = |(population, outages): (&Population, &watch::Sender<Outage>)| Home {
            kind: Kind::new(&self.scenario, population, &self.release_keys, &self.faults),
            transport: self.transport.clone(),
            spoken: self
                .external
                .as_ref()
                .map(|it| it.spoken.clone())
                .unwrap_or_default(),
            api_key: self.way.api_key.clone(),
            clock: self.clock,
            shelf: shelf.clone(),
            stage: self.stage.subscribe(),
            arrivals: self.arrivals.subscribe(),
            outages: outages.subscribe(),
        };
        let populations = self.scenario.populations.iter().zip(&self.outages);
        populations.map(home).map(Arc::new).collect()
    }
}

/// One member, from its token or from what an earlier run has kept.
fn member(
    seed: u64,
    population: &Population,
    index: u64,
    token: Option<TokenLine>,
    identities: Option<&Identities>,
) -> Result<Member, String> {
    match (token, identities) {
        (Some(token), None) => Ok(Member::new(seed, population, index, token)),
        (Some(token), Some(identities)) => {
            let member = Member::new(seed, population, index, token);
            Ok(identities.keep(member, population))
        }
        (None, identities) => {
            let kept = match identities {
                Some(identities) => identities.member(seed, population, index),
                None => Ok(None),
            };
            let nothing = || {
                format!(
                    "agent {index} of `{}` has neither a token nor an identity",
                    population.name
                )
            };
            kept.map_err(|why| why.to_string())?.ok_or_else(nothing)
        }
    }
}

orders! {
    /// What a shard can be asked.
    pub enum ShardOrder of Shard {
        Begin,
        DocumentsSet,
        SitesDescribed,
        InjectAtNodes,
        ClearAtNodes,
        CutPower,
        Identify,
        Look,
        Show,
        Hold,
        Weigh,
        End,
        Living,
        Stop,
        Taken,
        OnTheirWay,
        Report,
        UseExternal,
        UpdateRelay,
        ExpectRevocation,
        ActiveOperations,
        CountOperations,
        Scrape,
        Violations,
        StartPaused,
        Resize,
        OpenWindow,
        CloseWindow,
        UnfinishedRequests,
    }
}

/// A scenario as another process reads it: its text, which has no secrets in it, and the command line.
mod as_text {
    use serde::de::Error as _;

    use super::{Arc, Deserialize, Deserializer, Overrides, Scenario, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Form {
        name: String,
        text: String,
        overrides: Overrides,
    }

    pub(super) fn serialize<S: Serializer>(
        scenario: &Arc<Scenario>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let form = Form {
            name: scenario.name.clone(),
            text: scenario.text.clone(),
            overrides: scenario.overrides.clone(),
        };
        form.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<Scenario>, D::Error> {
        let form = Form::deserialize(deserializer)?;
        Scenario::parse_with(&form.name, &form.text, form.overrides)
            .map(Arc::new)
            .map_err(D::Error::custom)
    }
}
