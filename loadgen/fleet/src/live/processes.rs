//! Prepares a run in which populations are real processes. They use the embedded portal, each on a
//! port of its own.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, OnceLock};

use crate::plan::secrets::canaries;
use crate::plan::{NotStarted, preflight_failed};
use crate::process::clock::FakeClock;
use crate::process::command::Build;
use crate::process::host::Host;
use crate::process::node::{Node, NodeSpec};
use crate::process::releases::Downloads;
use crate::process::stalls::Stalls;
use crate::process::storage::Storage;
use crate::setup::options::Options;
use crate::targets::embedded::EmbeddedPortal;
use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use mock_portal::kubernetes::Kubernetes;
use portal_core::Settings;
use protocol::dialect::Dialect;
use protocol::id::EnrollmentToken;
use results::ShardId;
use results::population::Protocol;
use scenario::{NodeUse, Scenario};

use super::agent::process::ProcessAgent;
use super::assembly::ProcessSetup;
use super::run::{PreparedRun, prepare_part};
use super::shard::Shard;

/// Prepares a run in which the populations in `scenario.processes` run `build`. Its preflight
/// messages begin with `messages`.
pub fn prepare_with_build(
    mut scenario: Scenario,
    mut options: Options,
    build: Arc<Build>,
    messages: Vec<String>,
) -> Result<PreparedRun, NotStarted> {
    options.shards = None;
    let storage = Storage::redirect(&mut scenario).map_err(preflight_failed)?;
    let setup = Setup { build, storage };
    let mut run = prepare_part(
        scenario,
        options,
        None,
        &Dialect::default(),
        ShardId::WHOLE,
        Some(&setup),
    )?;
    run.prepend_messages(messages);
    Ok(run)
}

struct Setup {
    build: Arc<Build>,
    storage: Storage,
}

impl ProcessSetup for Setup {
    fn configure(&self, settings: &mut Settings) {
        self.build.sign_releases(settings);
    }

    fn attach(
        &self,
        scenario: &Scenario,
        shard: &mut Shard,
        portal: &mut EmbeddedPortal,
    ) -> Result<(), NotStarted> {
        let mut server = portal.running.try_lock().map_err(preflight_failed)?;
        let mut downloads = Downloads::serve(
            &mut server,
            Ipv4Addr::LOCALHOST.into(),
            Arc::clone(&self.build),
        )
        .map_err(preflight_failed)?;
        downloads
            .publish_first_release(&server, scenario.processes.agent_version.as_ref())
            .map_err(preflight_failed)?;
        downloads.defects.extend(
            scenario
                .releases()
                .filter(|it| !scenario.processes.cut_off.contains(&it.agent_version))
                .filter_map(|it| Some((it.version.clone(), it.defect?))),
        );
        portal.before_publish = Some(Box::new(move |manifest| downloads.attach(manifest)));

        let contexts = shard.population_contexts();
        let secrets = canaries(scenario);
        let mut clusters = BTreeMap::<_, Kubernetes>::new();
        let mut roots = BTreeMap::<_, Vec<_>>::new();
        let stalls = Stalls::default();
        for pending in &mut shard.pending {
            let context = &contexts[pending.population];
            let spec = Arc::clone(&pending.spec);
            let population = &context.kind.population;
            if !scenario.processes.populations.contains(&population.name) {
                continue;
            }
            let credential = match population.protocol {
                Protocol::Pbx => spec.token.as_ref().map(EnrollmentToken::expose),
                Protocol::CheckIn => context.kind.api_key(spec.index, context.api_key.as_deref()),
            };
            let node = NodeSpec {
                protocol: population.protocol,
                name: spec.node.clone(),
                cluster: spec.cluster.clone(),
                server_id: spec.server_id,
                site: pending.site,
                credential: credential
                    .expect("the embedded portal issues a credential for every agent")
                    .to_owned(),
                tempo: population.tempo,
                may_update: scenario.releases().next().is_some()
                    || scenario.processes.agent_version.is_none(),
                port_stays_open: true,
                listen: (Ipv4Addr::LOCALHOST, 0).into(),
                kubernetes: clusters.entry(spec.cluster.clone()).or_default().clone(),
            };
            // The run's clock starts later.
            let clock = Arc::new(OnceLock::<SystemClock>::new());
            let clock_offset_ms = {
                let clock = Arc::clone(&clock);
                let spec = Arc::clone(&spec);
                let faults = shard.faults.clone();
                let (offset_ms, drift_ppm) = context.kind.clock(&spec.lineage);
                move || {
                    let now = clock.get().map(|it| it.now().monotonic).unwrap_or_default();
                    let drift_ms = drift_ppm.saturating_mul(now.as_ms().cast_signed()) / 1_000_000;
                    faults
                        .clock_offset_ms(&spec.node, &spec.cluster, now)
                        .saturating_add(offset_ms)
                        .saturating_add(drift_ms)
                }
            };
            let has_own_clock = scenario.processes.has_own_clock;
            let at_portal: Box<dyn Fn() -> i64 + Send + Sync> = if has_own_clock {
                Box::new(|| 0)
            } else {
                Box::new(clock_offset_ms.clone())
            };
            let mut node = Node::create(node, &self.build, &mut server, at_portal)
                .map_err(preflight_failed)?;
            let own_clock = has_own_clock.then(|| FakeClock::create(node.directory()));
            node.clock = own_clock.transpose().map_err(preflight_failed)?;
            let node_use = scenario.processes.node_use;
            let unconfirmed = scenario.own_rollbacks();
            let host = (node_use == NodeUse::Whole).then(|| Host::install(&node));
            let host = host.transpose().map_err(preflight_failed)?;
            let cluster_roots = roots.entry(spec.cluster.clone()).or_default();
            cluster_roots.push(node.directory().to_owned());
            let build = Arc::clone(&self.build);
            let secrets = secrets.clone();
            let faults = shard.faults.clone();
            let stalls = stalls.clone();
            pending.process = Some(Box::new(move |context, recorder| {
                clock.get_or_init(|| context.clock);
                Box::pin(
                    ProcessAgent {
                        context,
                        spec,
                        build,
                        recorder,
                        host,
                        uses_api: node_use >= NodeUse::Api,
                        unconfirmed,
                        faults,
                        clock_offset_ms: Box::new(clock_offset_ms),
                        stalls,
                        latest: Mutex::default(),
                    }
                    .run(node, secrets),
                )
            }));
        }
        self.storage
            .serve(&mut server, &roots)
            .map_err(preflight_failed)
    }
}
