//! Benchmark fixtures: a document, and the state and messages of a node that has applied it.
//!
//! They come from running the shipped scenario `steady` (the protocol's example plus two add-ons)
//! with a real agent and portal in virtual time.

use std::sync::Arc;

use agent_core::machine::{Action, Input};
use agent_core::pbx::Agent;
use agent_core::pbx::addon::observed::ObservedAddons;
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::{BootFacts, Observation};
use agent_core::pbx::task::TaskOutput;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use anyhow::{Context as _, Result, anyhow, ensure};
use fleet_sim::simulation::{Nodes, Settings, Simulation};
use protocol::id::ClusterId;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::sync::{SyncReport, SyncResponse};
use scenario::{DocumentSpec, Scenario, shipped};

/// Returns the scenario whose fleet and document are measured.
pub(crate) fn steady() -> Result<Scenario> {
    shipped("steady")
}

/// Parses a shipped scenario.
pub(crate) fn shipped(name: &str) -> Result<Scenario> {
    let shipped = shipped::find(name).map_err(|error| anyhow!(error))?;
    Scenario::parse(shipped.name, shipped.text).map_err(|errors| anyhow!("{errors}"))
}

/// Returns the document of `steady`.
pub(crate) fn document() -> Result<DocumentSpec> {
    let document = steady()?.portal.document;
    document.context("the scenario `steady` has a document")
}

/// A node that has applied the document.
pub(crate) struct SettledNode {
    pub(crate) facts: BootFacts,
    pub(crate) durable: Arc<Durable>,
    pub(crate) observation: Observation,
    pub(crate) addons: Box<ObservedAddons>,
    pub(crate) report: Arc<SyncReport>,
    pub(crate) response: Arc<SyncResponse>,
}

/// Simulates a node until it has applied the document and checked its add-ons once more.
pub(crate) fn settled_node() -> Result<SettledNode> {
    const MINUTES: u64 = 15;
    let settings = Settings::new(1);
    let portal = settings.portal();
    let mut simulation = Simulation::new(settings, portal);
    let mut facts = None;
    Nodes::new(1).join(&mut simulation, |_, member| {
        facts = Some(member.facts.clone());
        LatestMessages::default()
    })?;
    let facts = facts.context("one node has joined")?;
    set_document(&simulation, &facts.config.cluster_id, &document()?)?;
    simulation.run_until(Monotonic::from_ms(MINUTES * 60_000))?;
    let durable = simulation.durable(0);
    ensure!(
        durable.in_force && durable.document.is_some(),
        "the document was not applied within {MINUTES} minutes"
    );
    let LatestMessages {
        observation,
        addons,
        report,
        response,
    } = simulation.watch(0).clone();
    Ok(SettledNode {
        facts,
        durable,
        observation: observation.context("the node was observed")?,
        addons: addons.context("the add-ons were observed")?,
        report: report.context("the agent has reported")?,
        response: response.context("the portal responded")?,
    })
}

/// Sets the document of a cluster in a simulation.
pub(crate) fn set_document<W>(
    simulation: &Simulation<W>,
    cluster: &ClusterId,
    document: &DocumentSpec,
) -> Result<()> {
    let input = serde_json::from_value(serde_json::to_value(document)?)?;
    simulation.control().set_desired(cluster, input)?;
    Ok(())
}

/// Records a machine's latest inputs and report.
#[derive(Debug, Clone, Default)]
struct LatestMessages {
    observation: Option<Observation>,
    addons: Option<Box<ObservedAddons>>,
    report: Option<Arc<SyncReport>>,
    response: Option<Arc<SyncResponse>>,
}

impl Watch<Agent> for LatestMessages {
    fn input(&mut self, _: Now, input: &Input<Agent>) {
        match input {
            Input::Observed(_, observation) => self.observation = Some(observation.clone()),
            Input::Performed(_, Ok(TaskOutput::AddonsSeen(addons))) => {
                self.addons = Some(addons.clone());
            }
            Input::Reply(_, Ok(Reply::Done(ResponseBody::Sync(response)))) => {
                self.response = Some(Arc::clone(response));
            }
            _ => {}
        }
    }

    fn action(&mut self, _: Now, action: &Action<Agent>) {
        if let Action::Call(_, call) = action
            && let Request::Sync(report) = &call.request
        {
            self.report = Some(Arc::clone(report));
        }
    }
}
