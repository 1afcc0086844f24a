//! The virtual backend of the timeline interpreter.

use std::sync::Arc;
use std::time::Duration;

use fleet_sim::simulation::PowerCut;
use futures_util::FutureExt as _;
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, Generation, OperationId};
use protocol::time::Timestamp;
use record::Micros;
use scenario::fault::Injection;

use super::{Part, ms};
use crate::content::Template;
use crate::metrics::tally::moment;
use crate::plan::population::CrashLeaves;
use crate::plan::roster::by_agent;
use crate::target::control::{
    Applied, DescribeSites, Lookup, NewOperation, PortalControl, PortalRefused, Publish,
    SetClusterDocuments,
};
use crate::target::embedded::{
    Clear, Inject, InspectOperations, PostOperations, Revoke, add_counted, struck,
};
use crate::timeline::interpreter::FleetControl;
use crate::worker::Lost;

/// Runs an interpreter call on this backend.
pub(super) fn immediately<T>(call: impl Future<Output = Result<T, Lost>>) -> T {
    call.now_or_never()
        .and_then(Result::ok)
        .expect("the virtual backend never waits and has no worker to lose")
}

impl Part<'_> {
    /// Converts indices by population into the simulation's member numbers.
    fn member_numbers(&self, agents: &[Vec<u64>]) -> Vec<usize> {
        let (mut numbers, mut before) = (Vec::new(), 0);
        for (range, indices) in self.ranges.iter().zip(agents) {
            numbers.extend(
                indices
                    .iter()
                    .map(|index| (before + index - range.first) as usize),
            );
            before += range.count;
        }
        numbers
    }

    fn forget_documents(&mut self) {
        for member in &mut self.members {
            member.wanted = None;
        }
    }
}

impl FleetControl for Part<'_> {
    fn now(&self) -> (Micros, Timestamp) {
        (moment(self.simulation.now()), self.simulation.wall())
    }

    async fn expect_documents(
        &mut self,
        template: Arc<Template>,
        generations: Vec<Vec<Option<Generation>>>,
    ) -> Result<(), Lost> {
        for tally in self.tallies_mut() {
            tally.content.add_template(&template);
        }
        let now = self.simulation.now();
        for (number, (member, generation)) in self
            .members
            .iter_mut()
            .zip(by_agent(&self.clusters, &generations))
            .enumerate()
        {
            if let Some(generation) = generation {
                member.wanted = Some(generation);
                let (tally, seat) = self.simulation.observer_mut().tally(number);
                tally.content.document_set(seat, generation);
                tally.document_set(seat, generation, moment(now.max(member.arrives_at)));
            }
        }
        Ok(())
    }

    async fn expect_snapshots(&mut self, _: Vec<Vec<Option<EntityTag>>>) -> Result<(), Lost> {
        // No agent checks in in virtual time.
        Ok(())
    }

    async fn expect_revocation(&mut self, agents: Vec<Vec<u64>>) -> Result<Vec<AgentId>, Lost> {
        let identities = self
            .member_numbers(&agents)
            .into_iter()
            .filter_map(|number| {
                let (tally, seat) = self.simulation.observer_mut().tally(number);
                tally.expect_revocation(seat)
            });
        Ok(identities.collect())
    }

    async fn cut_power(&mut self, agents: Vec<Vec<u64>>, lasts: Duration) -> Result<u64, Lost> {
        let mut started = 0;
        for number in self.member_numbers(&agents) {
            let (tally, seat) = self.simulation.observer_mut().tally(number);
            started += u64::from(tally.has_begun(seat));
            let CrashLeaves { task, write } = self.members[number].leaves;
            self.simulation.cut_power_at(
                number,
                self.stepped_at,
                PowerCut {
                    task,
                    write,
                    lasts_ms: ms(lasts),
                },
            );
        }
        Ok(started)
    }

    async fn inject_at_nodes(&mut self, injection: Injection) -> Result<Applied, Lost> {
        let faults = &self.simulation.settings().node_faults;
        Ok(faults
            .inject(injection, self.stepped_at)
            .map_err(PortalRefused::of))
    }

    async fn clear_at_nodes(&mut self, name: Option<&str>) -> Result<usize, Lost> {
        Ok(self.simulation.settings().node_faults.clear(name))
    }
}

impl PortalControl for Part<'_> {
    async fn set_documents(
        &mut self,
        request: SetClusterDocuments,
    ) -> Result<Vec<Applied<Generation>>, Lost> {
        Ok(request.at(self.simulation.control()))
    }

    async fn describe_sites(
        &mut self,
        request: DescribeSites,
    ) -> Result<Vec<Applied<EntityTag>>, Lost> {
        let unsupported = Err(PortalRefused::of("virtual time has no Manager"));
        Ok(vec![unsupported; request.sites.len()])
    }

    async fn post_operations(
        &mut self,
        operations: Vec<NewOperation>,
    ) -> Result<Vec<Applied<OperationId>>, Lost> {
        Ok(PostOperations(operations).at(self.simulation.control()))
    }

    async fn look_up_operations(
        &mut self,
        ids: Vec<OperationId>,
    ) -> Result<Vec<Applied<Lookup>>, Lost> {
        let seen = InspectOperations(ids).at(self.simulation.control());
        Ok(seen.into_iter().map(Ok).collect())
    }

    async fn revoke(&mut self, agents: Vec<AgentId>) -> Result<Vec<PortalRefused>, Lost> {
        Ok(Revoke(agents).at(self.simulation.control()))
    }

    async fn publish(&mut self, release: Publish) -> Result<Applied, Lost> {
        Ok(release.at(self.simulation.control()))
    }

    async fn reset(&mut self) -> Result<Applied, Lost> {
        let control = self.simulation.control();
        self.earlier.add(&struck(control));
        add_counted(&mut self.earlier, control.reset().0);
        self.forget_documents();
        Ok(Ok(()))
    }

    async fn restart(&mut self, with_data: bool) -> Result<Applied, Lost> {
        self.simulation.restart_portal(with_data);
        if !with_data {
            self.forget_documents();
        }
        Ok(Ok(()))
    }

    async fn inject(&mut self, injection: Injection) -> Result<Applied, Lost> {
        Ok(Inject(injection.written).at(self.simulation.control()))
    }

    async fn clear(&mut self, name: Option<&str>) -> Result<Applied, Lost> {
        let cleared = Clear(name.map(str::to_owned)).at(self.simulation.control());
        if cleared.is_ok() {
            self.simulation.release_held_requests();
        }
        Ok(cleared)
    }
}
