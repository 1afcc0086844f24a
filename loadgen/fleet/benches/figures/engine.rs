//! Measures the memory of the agent engine alone, using thousands of enrolled machines that have
//! applied the same document and synced.
//!
//! Each machine has its own identity and persisted state, and all share the document. The record of
//! applied add-on objects is first shared and then copied per machine; the difference is its size.

use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::machine::{Action, Input, Machine as _};
use agent_core::pbx::Agent;
use agent_core::pbx::addon::observed::AddonRecord;
use agent_core::pbx::durable::{Durable, Identity};
use agent_core::pbx::facts::{BootFacts, Config};
use agent_core::pbx::lease::{Lease, LeaseCall, LeaseReply, ResourceVersion, Servers};
use agent_core::pbx::task::{Task, TaskOutput};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now, Wall};
use anyhow::{Context as _, Result, bail, ensure};
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::pbx::call::{Reply, Request, ResponseBody};

use crate::Measurements;
use crate::example::{SettledNode, settled_node};
use crate::machine::resident_kib;

const ENGINES: usize = 20_000;
/// Enough syncs to allocate a report and every queue.
const SYNCS: u32 = 3;

pub(crate) fn measure() -> Result<Measurements> {
    let template = settled_node()?;
    let applied = serde_json::to_vec(&template.durable.addons)?;
    let with_shared_addons =
        kib_per_engine(&template, || Ok(Arc::clone(&template.durable.addons)))?;
    let with_own_addons = kib_per_engine(&template, || {
        let parsed: Vec<AddonRecord> = serde_json::from_slice(&applied)?;
        // Clone to drop spare capacity, since an agent stores the record without any.
        let addons = parsed.iter().cloned();
        Ok(Arc::new(addons.collect()))
    })?;
    Ok([
        ("engine_kib", with_shared_addons),
        ("addons_kib", with_own_addons - with_shared_addons),
    ]
    .into())
}

/// Returns the memory per engine in KiB. `applied` supplies each engine's add-on record.
fn kib_per_engine(
    template: &SettledNode,
    applied: impl Fn() -> Result<Arc<Vec<AddonRecord>>>,
) -> Result<f64> {
    let limits = Arc::new(Limits::REAL);
    let before = resident_kib("self")?;
    let mut engines = Vec::with_capacity(ENGINES);
    for number in 0..ENGINES {
        // Only the machine is retained; its clock belongs to the benchmark.
        engines.push(Engine::start(template, &limits, number, applied()?)?.machine);
    }
    let after = resident_kib("self")?;
    ensure!(engines.len() == ENGINES, "all engines are alive");
    // Freed memory would be reused by the next measurement and hide its growth.
    std::mem::forget(engines);
    Ok((after - before) / ENGINES as f64)
}

/// A machine and its simulated clock.
struct Engine {
    machine: Agent,
    now: Now,
    syncs: u32,
}

impl Engine {
    fn start(
        template: &SettledNode,
        limits: &Arc<Limits>,
        number: usize,
        addons: Arc<Vec<AddonRecord>>,
    ) -> Result<Self> {
        let identity = template.durable.identity.as_ref();
        let durable = Durable {
            identity: Some(Identity {
                agent_id: AgentId::new(format!("agt_{number:026}"))?,
                ..identity.context("the node is enrolled")?.clone()
            }),
            addons,
            ..Durable::clone(&template.durable)
        };
        let facts = BootFacts {
            config: Config {
                cluster_id: ClusterId::new(format!("clu_{number}"))?,
                node_name: NodeName::new(format!("node-{number}"))?,
                token: None,
            },
            limits: Arc::clone(limits),
            ..template.facts.clone()
        };
        let now = Now {
            monotonic: Monotonic::from_ms(0),
            wall: Wall::from_unix_ms(template.response.portal_time.unix_ms()),
        };
        let mut engine = Self {
            machine: Agent::boot(Arc::new(durable), facts, Seed(number as u64), now),
            now,
            syncs: 0,
        };
        engine.settle(template)?;
        while engine.syncs < SYNCS {
            let wake = engine.machine.poll_wake();
            let at = wake.context("an enrolled agent has a next sync")?.at;
            engine.wait_until(at);
            engine.machine.handle(Input::Tick, engine.now);
            engine.settle(template)?;
        }
        Ok(engine)
    }

    fn wait_until(&mut self, at: Monotonic) {
        let elapsed_ms = at.as_ms().saturating_sub(self.now.monotonic.as_ms());
        self.now.monotonic = self.now.monotonic.plus_ms(elapsed_ms);
        let wall_ms = self.now.wall.unix_ms() + elapsed_ms.cast_signed();
        self.now.wall = Wall::from_unix_ms(wall_ms);
    }

    /// Responds to the machine's actions until it is idle.
    fn settle(&mut self, template: &SettledNode) -> Result<()> {
        while let Some(action) = self.machine.poll_action() {
            let input = match action {
                Action::Note(_) => continue,
                Action::Observe(ticket) => Input::Observed(ticket, template.observation.clone()),
                Action::Store(ticket, _) => Input::Stored(ticket, Ok(())),
                Action::Open(ticket, _) => Input::Opened(ticket, Ok(())),
                Action::Perform(ticket, task, _) => {
                    let output = match *task {
                        Task::LookAtAddons(_) => TaskOutput::AddonsSeen(template.addons.clone()),
                        Task::WriteSecrets(_) => TaskOutput::Plain,
                        _ => bail!("unexpected task from a settled agent: {task:?}"),
                    };
                    Input::Performed(ticket, Ok(output))
                }
                Action::Call(ticket, call) => {
                    let Request::Sync(_) = call.request else {
                        bail!("a settled agent only syncs");
                    };
                    self.syncs += 1;
                    let response = ResponseBody::Sync(Arc::clone(&template.response));
                    Input::Reply(ticket, Ok(Reply::Done(response)))
                }
                Action::Lease(ticket, call, _) => {
                    Input::Leased(ticket, Ok(single_server_reply(call)))
                }
                Action::Exit => bail!("unexpected exit without an update"),
                Action::Probe(..) => bail!("unexpected probe without an interruption"),
            };
            self.machine.handle(input, self.now);
        }
        Ok(())
    }
}

/// Returns the Lease reply of a single-server cluster.
fn single_server_reply(call: LeaseCall) -> LeaseReply {
    match call {
        LeaseCall::Read => LeaseReply::Read {
            lease: None,
            servers: Servers::OnlyThis,
        },
        LeaseCall::Write {
            holder, renewed_at, ..
        } => LeaseReply::Written {
            lease: Arc::new(Lease {
                holder: holder.to_string().into(),
                renewed_at,
                version: ResourceVersion("1".into()),
            }),
            servers: Servers::OnlyThis,
        },
    }
}
