//! The cheap check that replaces a round while add-ons only wait for Helm or for their Deployments
//! (ADD-12).

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};

use super::object::ObjectId;
use super::observed::{AddonQuery, ObservedAddons};
use crate::pbx::host::host_task::Task;

/// The charts and Deployments that add-ons wait for, and their state at the last round.
#[derive(Debug)]
pub(super) struct HelmWait {
    charts: Vec<ObjectId>,
    query: AddonQuery,
    state_hash: u64,
}

impl HelmWait {
    pub(super) fn new(charts: Vec<ObjectId>, query: AddonQuery, observed: &ObservedAddons) -> Self {
        let mut wait = Self {
            charts,
            query,
            state_hash: 0,
        };
        wait.state_hash = wait.hash_state(observed);
        wait
    }

    pub(super) fn task(&self) -> Task {
        Task::CheckCharts {
            charts: self.charts.clone(),
            query: self.query.clone(),
        }
    }

    pub(super) fn is_unchanged(&self, observed: &ObservedAddons) -> bool {
        self.hash_state(observed) == self.state_hash
    }

    /// Ignores everything else that was observed.
    fn hash_state(&self, observed: &ObservedAddons) -> u64 {
        let mut hash = DefaultHasher::new();
        for chart in &self.charts {
            let found = observed.objects.iter().find(|it| it.id == *chart);
            found.hash(&mut hash);
        }
        for deployment in &self.query.deployments {
            observed.unavailable.contains(deployment).hash(&mut hash);
        }
        hash.finish()
    }
}
