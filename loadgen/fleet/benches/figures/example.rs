//! A sync report and its response, from a node that has applied the document of `steady` in virtual
//! time.

use std::sync::Arc;

use agent_core::machine::{Action, Input};
use agent_core::pbx::Agent;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use anyhow::{Context as _, Result, anyhow, ensure};
use fleet_sim::simulation::{Nodes, Settings, Simulation};
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::sync::{SyncReport, SyncResponse};
use scenario::Scenario;

/// Returns the scenario whose fleet and document are measured.
pub(crate) fn steady() -> Result<Scenario> {
    let shipped = scenario::shipped::find("steady").map_err(|error| anyhow!(error))?;
    Scenario::parse(shipped.name, shipped.text).map_err(|errors| anyhow!("{errors}"))
}

/// The messages of a node that has applied the document.
pub(crate) struct SettledNode {
    pub(crate) report: Arc<SyncReport>,
    pub(crate) response: Arc<SyncResponse>,
}

/// Simulates a node until it has applied the document and checked its add-ons once more.
pub(crate) fn settled_node() -> Result<SettledNode> {
    const MINUTES: u64 = 15;
    let settings = Settings::new(1);
    let portal = settings.portal();
    let mut simulation = Simulation::<Vec<_>>::new(settings, portal);
    let mut cluster = None;
    Nodes::new(1).add_to(&mut simulation, |_, member| {
        cluster = Some(member.facts.config.cluster_id.clone());
        LatestMessages::default()
    })?;
    let document = serde_json::from_value(serde_json::to_value(steady()?.portal.document)?)?;
    simulation
        .control()
        .set_desired(&cluster.context("no node has joined")?, document)?;
    simulation.run_until(Monotonic::from_ms(MINUTES * 60_000))?;
    let durable = simulation.durable(0);
    ensure!(
        durable.in_force && durable.document.is_some(),
        "the document was not applied within {MINUTES} minutes"
    );
    let LatestMessages { report, response } = simulation.watch(0).clone();
    Ok(SettledNode {
        report: report.context("the agent has not reported")?,
        response: response.context("the portal has not responded")?,
    })
}

/// Records a machine's latest sync.
#[derive(Debug, Clone, Default)]
struct LatestMessages {
    report: Option<Arc<SyncReport>>,
    response: Option<Arc<SyncResponse>>,
}

impl Watch<Agent> for LatestMessages {
    fn input(&mut self, _: Now, input: &Input<Agent>) {
        if let Input::Reply(_, Ok(Reply::Done(ResponseBody::Sync(response)))) = input {
            self.response = Some(Arc::clone(response));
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
