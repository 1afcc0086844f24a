//! What a run knows about the clusters that it uses at an external target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use protocol::id::ClusterId;
use results::pluralize;

/// How many clusters a note names.
const NAMED_MAX: usize = 3;

/// The clusters of one run. Its clones share them, so that a front end can still name them after it
/// has abandoned the run.
#[derive(Debug, Clone, Default)]
pub struct RunClusters(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// A part of every cluster ID that the run requests.
    run_id: String,
    origins: BTreeMap<ClusterId, Origin>,
    /// For each cluster that the run may write to, whether it may have servers of others.
    admitted: BTreeMap<ClusterId, bool>,
}

/// Where a cluster comes from. A later variant overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// `POST /tokens` returned it under another ID than requested, and without `created`.
    Unknown,
    /// It existed before the run.
    Existing,
    Created,
}

impl RunClusters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self, run_id: String) {
        *self.state() = State {
            run_id,
            ..State::default()
        };
    }

    /// A short ID that keeps the run's clusters apart from those of other runs.
    pub fn run_id(&self) -> String {
        self.state().run_id.clone()
    }

    pub(super) fn record(&self, cluster: &ClusterId, origin: Origin) {
        let mut state = self.state();
        let known = state.origins.entry(cluster.clone()).or_insert(origin);
        *known = origin.max(*known);
    }

    pub(super) fn origin(&self, cluster: &ClusterId) -> Option<Origin> {
        self.state().origins.get(cluster).copied()
    }

    /// Whether a cluster is known to be older than the run.
    pub fn existed_before(&self, cluster: &ClusterId) -> bool {
        self.origin(cluster) == Some(Origin::Existing)
    }

    pub(super) fn admit(&self, cluster: &ClusterId, is_shared: bool) {
        self.state().admitted.insert(cluster.clone(), is_shared);
    }

    pub(super) fn is_admitted(&self, cluster: &ClusterId) -> bool {
        self.state().admitted.contains_key(cluster)
    }

    /// The clusters that may have servers of others.
    pub fn shared(&self) -> BTreeSet<ClusterId> {
        let state = self.state();
        let shared = state.admitted.iter().filter(|(_, is_shared)| **is_shared);
        shared.map(|(cluster, _)| cluster.clone()).collect()
    }

    /// Records that a cluster was deleted.
    pub fn forget(&self, cluster: &ClusterId) {
        let mut state = self.state();
        state.origins.remove(cluster);
        state.admitted.remove(cluster);
    }

    /// The clusters that a clean-up deletes, and those that it spares.
    pub(super) fn created_and_existing(&self) -> (Vec<ClusterId>, Vec<ClusterId>) {
        let clusters: Vec<_> = self.state().origins.keys().cloned().collect();
        clusters
            .into_iter()
            .partition(|it| !self.existed_before(it))
    }

    /// Tells the user how to find the run's clusters that have not been deleted.
    pub fn remainder_note(&self) -> Option<String> {
        let (remaining, _) = self.created_and_existing();
        let run_id = self.run_id();
        let first = remaining.first()?;
        let description = if remaining.iter().all(|it| it.as_str().contains(&run_id)) {
            format!("with `{run_id}` in the ID, such as {first}")
        } else {
            format!(
                "requested with `{run_id}` in the ID, and returned as {}",
                list(&remaining)
            )
        };
        Some(format!(
            "left at the portal: {} of this run, {description}",
            pluralize(remaining.len() as u64, "cluster")
        ))
    }
}

/// The first few clusters, and the number of the others.
pub(super) fn list(clusters: &[ClusterId]) -> String {
    let named = clusters.iter().take(NAMED_MAX).map(ClusterId::as_str);
    let named = named.collect::<Vec<_>>().join(", ");
    match clusters.len().saturating_sub(NAMED_MAX) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}
