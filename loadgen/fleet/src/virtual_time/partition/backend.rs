//! The virtual backend of the timeline interpreter.

use std::sync::Arc;
use std::time::Duration;

use fleet_sim::simulation::PowerCut;
use futures_util::FutureExt as _;
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, Generation, OperationId};
use protocol::time::Timestamp;
use results::Micros;
use scenario::fault::Injection;

use super::{Partition, ms};
use crate::content::Template;
use crate::metrics::collector::run_time;
use crate::plan::population::CrashRemnants;
use crate::plan::roster::by_agent;
use crate::targets::control::{
    ControlError, ControlResult, DescribeSites, Lookup, NewOperation, PortalControl, Publish,
    SetClusterDocuments,
};
use crate::targets::embedded::agents::Revoke;
use crate::targets::embedded::faults::{Clear, Inject};
use crate::targets::embedded::operations::{InspectOperations, PostOperations};
use crate::targets::embedded::reset_portal;
use crate::timeline::interpreter::FleetControl;
use crate::timeline::reach::StepNotice;
use crate::worker::WorkerLost;

/// Runs an interpreter call on this backend.
pub(super) fn immediately<T>(call: impl Future<Output = Result<T, WorkerLost>>) -> T {
    call.now_or_never()
        .and_then(Result::ok)
        .expect("the virtual backend never waits and has no worker to lose")
}

impl Partition<'_> {
    /// Converts indices by population into the simulation's agent numbers.
    fn agent_numbers(&self, agents: &[Vec<u64>]) -> Vec<usize> {
        let mut numbers = Vec::new();
        let mut offset = 0;
        for (range, indices) in self.ranges.iter().zip(agents) {
            numbers.extend(
                indices
                    .iter()
                    .map(|index| (offset + index - range.first) as usize),
            );
            offset += range.count;
        }
        numbers
    }

    fn forget_documents(&mut self) {
        for agent in &mut self.agents {
            agent.expected_generation = None;
        }
    }
}

impl FleetControl for Partition<'_> {
    fn now(&self) -> (Micros, Timestamp) {
        (run_time(self.simulation.now()), self.simulation.wall())
    }

    async fn expect_documents(
        &mut self,
        template: Arc<Template>,
        generations: Vec<Vec<Option<Generation>>>,
    ) -> Result<(), WorkerLost> {
        for collector in self.collectors_mut() {
            collector.content.add_template(&template);
        }
        let now = self.simulation.now();
        for (number, (agent, generation)) in self
            .agents
            .iter_mut()
            .zip(by_agent(&self.clusters, &generations))
            .enumerate()
        {
            if let Some(generation) = generation {
                agent.expected_generation = Some(generation);
                let (collector, index) = self.simulation.observer_mut().collector(number);
                collector.content.document_set(index, generation);
                collector.document_set(index, generation, run_time(now.max(agent.arrives_at)));
            }
        }
        Ok(())
    }

    async fn expect_snapshots(
        &mut self,
        tags: Vec<Vec<Option<EntityTag>>>,
    ) -> Result<(), WorkerLost> {
        let now = self.simulation.now();
        let described = self.ranges.iter().zip(&tags);
        let described: Vec<Vec<u64>> = described
            .map(|(range, tags)| (range.first..).take(tags.len()).collect())
            .collect();
        for (number, tag) in self
            .agent_numbers(&described)
            .into_iter()
            .zip(tags.into_iter().flatten())
        {
            if let Some(tag) = tag {
                let since = run_time(now.max(self.agents[number].arrives_at));
                let (collector, index) = self.simulation.observer_mut().collector(number);
                collector.site_described(index, tag, since);
            }
        }
        Ok(())
    }

    async fn skip_document(&mut self, agents: Vec<Vec<u64>>) -> Result<(), WorkerLost> {
        for number in self.agent_numbers(&agents) {
            let (collector, index) = self.simulation.observer_mut().collector(number);
            collector.document_skipped(index);
        }
        Ok(())
    }

    async fn expect_revocation(
        &mut self,
        agents: Vec<Vec<u64>>,
    ) -> Result<Vec<AgentId>, WorkerLost> {
        let identities = self
            .agent_numbers(&agents)
            .into_iter()
            .filter_map(|number| {
                let (collector, index) = self.simulation.observer_mut().collector(number);
                collector.expect_revocation(index)
            });
        Ok(identities.collect())
    }

    async fn confirm_revocation(&mut self, identities: Vec<AgentId>) -> Result<(), WorkerLost> {
        let identities = identities.into_iter().collect();
        let (at, _) = self.now();
        for collector in self.collectors_mut() {
            collector.revoked(&identities, at);
        }
        Ok(())
    }

    async fn cut_power(
        &mut self,
        agents: Vec<Vec<u64>>,
        duration: Duration,
    ) -> Result<u64, WorkerLost> {
        let mut started = 0;
        for number in self.agent_numbers(&agents) {
            let (collector, index) = self.simulation.observer_mut().collector(number);
            started += u64::from(collector.has_begun(index));
            let CrashRemnants { task, write } = self.agents[number].crash_remnants;
            self.simulation.cut_power_at(
                number,
                self.stepped_at,
                PowerCut {
                    task,
                    write,
                    lasts_ms: ms(duration),
                },
            );
        }
        Ok(started)
    }

    async fn inject_at_nodes(&mut self, injection: Injection) -> Result<ControlResult, WorkerLost> {
        let faults = &self.simulation.settings().node_faults;
        Ok(faults
            .add_rule(injection, self.stepped_at)
            .map_err(ControlError::embedded))
    }

    async fn clear_at_nodes(&mut self, name: Option<&str>) -> Result<usize, WorkerLost> {
        Ok(self.simulation.settings().node_faults.clear(name))
    }

    async fn announce_step(&mut self, notice: StepNotice) -> Result<(), WorkerLost> {
        let (at, _) = self.now();
        match notice {
            StepNotice::Reached {
                name,
                phase,
                agents,
            } => {
                for number in self.agent_numbers(&agents) {
                    let (collector, index) = self.simulation.observer_mut().collector(number);
                    collector.step_reached(index, &name, phase, at);
                }
            }
            StepNotice::Queued { name, operations } => {
                let operations = Arc::new(operations);
                for collector in self.collectors_mut() {
                    collector.operations_queued(&name, &operations);
                }
            }
            StepNotice::Removed(removal) => {
                for collector in self.collectors_mut() {
                    collector.faults_removed(&removal, at);
                }
            }
        }
        Ok(())
    }
}

impl PortalControl for Partition<'_> {
    async fn set_documents(
        &mut self,
        request: SetClusterDocuments,
    ) -> Result<Vec<ControlResult<Generation>>, WorkerLost> {
        Ok(request.apply(self.simulation.control()))
    }

    async fn describe_sites(
        &mut self,
        request: DescribeSites,
    ) -> Result<Vec<ControlResult<EntityTag>>, WorkerLost> {
        Ok(request.apply(self.simulation.manager()))
    }

    async fn post_operations(
        &mut self,
        operations: Vec<NewOperation>,
    ) -> Result<Vec<ControlResult<OperationId>>, WorkerLost> {
        Ok(PostOperations(operations).apply(self.simulation.control()))
    }

    async fn look_up_operations(
        &mut self,
        ids: Vec<OperationId>,
    ) -> Result<Vec<ControlResult<Lookup>>, WorkerLost> {
        let lookups = InspectOperations(ids).apply(self.simulation.control());
        Ok(lookups.into_iter().map(Ok).collect())
    }

    async fn revoke(&mut self, agents: Vec<AgentId>) -> Result<Vec<ControlError>, WorkerLost> {
        Ok(Revoke(agents).apply(self.simulation.control()))
    }

    async fn publish(&mut self, release: Publish) -> Result<ControlResult, WorkerLost> {
        Ok(release.apply(self.simulation.control()))
    }

    async fn reset(&mut self) -> Result<ControlResult, WorkerLost> {
        reset_portal(self.simulation.control(), &mut self.counters_before_reset);
        self.forget_documents();
        Ok(Ok(()))
    }

    async fn restart(&mut self, with_data: bool) -> Result<ControlResult, WorkerLost> {
        self.simulation.restart_portal(with_data);
        if !with_data {
            self.forget_documents();
        }
        Ok(Ok(()))
    }

    async fn injection_count(&mut self, name: &str) -> Result<u64, WorkerLost> {
        let at_portal = self.simulation.control().injection_counts();
        let at_nodes = self.simulation.settings().node_faults.injection_counts();
        Ok([&self.counters_before_reset.struck, &at_portal, &at_nodes]
            .iter()
            .filter_map(|it| it.get(name))
            .sum())
    }

    async fn inject(&mut self, injection: Injection) -> Result<ControlResult, WorkerLost> {
        Ok(Inject(injection.written).apply(self.simulation.control()))
    }

    async fn clear(&mut self, name: Option<&str>) -> Result<ControlResult, WorkerLost> {
        let cleared = Clear(name.map(str::to_owned)).apply(self.simulation.control());
        if cleared.is_ok() {
            self.simulation.release_held_requests();
        }
        Ok(cleared)
    }
}
