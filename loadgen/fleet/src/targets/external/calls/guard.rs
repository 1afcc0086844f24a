//! The calls that keep a run away from clusters, releases and sites that are not the lab's.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, PoisonError};

use protocol::checkin::SiteId;
use protocol::id::{ClusterId, ReleaseVersion};
use protocol::pbx::release::Manifest;
use serde::Deserialize as _;
use serde_json::Value;

use super::{ControlClient, Feature, call};
use crate::targets::control::{ControlError, ControlResult};
use crate::targets::external::adapter::Response;
use crate::targets::external::clusters::{Origin, RunClusters, list};
use crate::targets::external::error::ResponseError;
use crate::targets::external::ownership::{
    ClusterState, ClusterWrites, Foreign, OwnNodes, is_lab_release, is_lab_site,
};

/// The state of a client's checks.
#[derive(Default)]
pub(super) struct Guard {
    /// The value of `--overwrite`.
    may_overwrite: bool,
    writes: OnceLock<ClusterWrites>,
    /// The kinds of objects that the adapter could not show.
    unchecked: Mutex<BTreeSet<&'static str>>,
    refusal: OnceLock<ControlError>,
}

impl Guard {
    pub(super) fn new(may_overwrite: bool) -> Self {
        Self {
            may_overwrite,
            ..Self::default()
        }
    }

    fn refuse(&self, foreign: Option<Foreign>) -> ControlResult {
        let Some(foreign) = foreign.filter(|_| !self.may_overwrite) else {
            return Ok(());
        };
        let error = || ControlError::external(format!("{foreign}, or pass --overwrite"));
        Err(self.refusal.get_or_init(error).clone())
    }

    fn record_unchecked(&self, kind: &'static str) {
        let unchecked = self.unchecked.lock();
        unchecked
            .unwrap_or_else(PoisonError::into_inner)
            .insert(kind);
    }
}

impl ControlClient {
    /// The clusters that this client has created or checked.
    pub fn clusters(&self) -> &RunClusters {
        &self.clusters
    }

    /// Announces what the run may write to its clusters, before any of them is checked.
    pub fn plan_writes(&self, writes: ClusterWrites) {
        self.guard.writes.get_or_init(|| writes);
    }

    /// The first refusal to change something that is not the lab's.
    pub fn refusal(&self) -> Option<&ControlError> {
        self.guard.refusal.get()
    }

    /// Names the checks that the adapter did not allow.
    pub fn unchecked_note(&self) -> Option<String> {
        let unchecked = self.guard.unchecked.lock();
        let unchecked = unchecked.unwrap_or_else(PoisonError::into_inner);
        let kinds: Vec<_> = unchecked.iter().copied().collect();
        (!kinds.is_empty() && !self.guard.may_overwrite).then(|| {
            format!(
                "not checked: whether the run changes {} that are not the lab's (needs the \
                 `inspect` capability in the control adapter)",
                kinds.join(" or ")
            )
        })
    }

    fn can_inspect(&self) -> bool {
        self.declares(Feature::Inspect) == Some(true)
    }

    /// Reads each path. The value is `None` after a 404.
    async fn inspect<T>(
        &self,
        paths: impl Iterator<Item = String>,
        read: impl Fn(&Value) -> Result<T, ResponseError>,
    ) -> ControlResult<Vec<Option<T>>> {
        let calls = paths.map(|path| call("GET", path, Value::Null));
        let read = |response: Response| match response.status {
            404 => Ok(None),
            _ => read(&response.success()?).map(Some),
        };
        self.send_all(calls, read).await.into_iter().collect()
    }

    /// Checks the clusters of nodes whose tokens or identities the user has provided.
    pub async fn check_given_clusters(&self, nodes: &OwnNodes) -> ControlResult {
        for cluster in nodes.keys() {
            self.clusters.record(cluster, Origin::Existing);
        }
        self.check_clusters(nodes).await
    }

    /// Checks each cluster once, before the run writes to it.
    pub(super) async fn check_clusters(&self, nodes: &OwnNodes) -> ControlResult {
        let writes = self.guard.writes.get_or_init(ClusterWrites::default);
        let mut pending = Vec::new();
        for cluster in nodes.keys().filter(|it| !self.clusters.is_admitted(it)) {
            let origin = self.clusters.origin(cluster);
            let may_be_deleted =
                origin == Some(Origin::Unknown) && self.declares(Feature::CleanUp) == Some(true);
            if origin == Some(Origin::Created) || (writes.is_empty() && !may_be_deleted) {
                self.clusters.admit(cluster, false);
            } else if self.can_inspect() {
                pending.push(cluster);
            } else {
                self.guard.record_unchecked("clusters");
                self.clusters.admit(cluster, true);
            }
        }

        let paths = pending.iter().map(|id| format!("/clusters/{id}"));
        let read =
            |body: &Value| ClusterState::deserialize(body).map_err(|_| ResponseError::Cluster);
        let states = self.inspect(paths, read).await.inspect_err(|_| {
            // A cluster that could not be read must not be deleted.
            for cluster in &pending {
                self.clusters.record(cluster, Origin::Existing);
            }
        })?;

        let mut outcome = Ok(());
        for (cluster, state) in pending.into_iter().zip(states) {
            let state = state.unwrap_or_default();
            if !state.is_empty() {
                self.clusters.record(cluster, Origin::Existing);
            }
            let own = &nodes[cluster];
            match self.guard.refuse(state.conflict(cluster, own, writes)) {
                Ok(()) => self.clusters.admit(cluster, state.is_shared(own)),
                refused => outcome = refused,
            }
        }
        outcome
    }

    /// Checks the releases that the run will publish.
    pub async fn check_releases(&self, versions: &[ReleaseVersion]) -> ControlResult {
        let paths = versions.iter().map(|it| format!("/releases/{it}"));
        let is_own =
            |_, body: &Value| Manifest::deserialize(body).is_ok_and(|it| is_lab_release(&it));
        let foreign = self.find_foreign("releases", paths, is_own).await?;
        self.guard
            .refuse(foreign.map(|index| Foreign::Release(versions[index].clone())))
    }

    /// Checks the sites that the run will describe.
    pub(crate) async fn check_sites(&self, sites: &[SiteId]) -> ControlResult {
        let paths = sites.iter().map(|it| format!("/sites/{it}"));
        let is_own = |index: usize, body: &Value| is_lab_site(sites[index], &body["site"]);
        let foreign = self.find_foreign("sites", paths, is_own).await?;
        self.guard
            .refuse(foreign.map(|index| Foreign::Site(sites[index])))
    }

    /// The index of the first path at which the target has something that is not the lab's.
    async fn find_foreign(
        &self,
        kind: &'static str,
        paths: impl ExactSizeIterator<Item = String>,
        is_own: impl Fn(usize, &Value) -> bool,
    ) -> ControlResult<Option<usize>> {
        if paths.len() == 0 || self.guard.may_overwrite {
            return Ok(None);
        }
        if !self.can_inspect() {
            self.guard.record_unchecked(kind);
            return Ok(None);
        }
        let bodies = self.inspect(paths, |body| Ok(body.clone())).await?;
        let is_foreign = |(index, body): (usize, &Option<Value>)| {
            body.as_ref().is_some_and(|body| !is_own(index, body))
        };
        Ok(bodies.iter().enumerate().position(is_foreign))
    }

    /// Deletes the clusters that the run created, if the adapter asks for that, and describes the
    /// outcome.
    pub async fn clean_up(&self) -> Option<String> {
        let (created, existing) = self.clusters.created_and_existing();
        if !self.declares(Feature::CleanUp)? {
            return None;
        }
        let delete = |id: &ClusterId| call("DELETE", format!("/clusters/{id}"), Value::Null);
        let results = self
            .send_each(created.iter().map(delete), |index, response| {
                response.success()?;
                self.clusters.forget(&created[index]);
                Ok(())
            })
            .await;

        let mut parts = Vec::new();
        if !created.is_empty() {
            let deleted = results.iter().flatten().count();
            parts.push(format!("deleted {deleted} of {} clusters", created.len()));
        }
        parts.extend(
            results
                .into_iter()
                .find_map(Result::err)
                .map(|it| it.to_string()),
        );
        if !existing.is_empty() {
            let existing = list(&existing);
            parts.push(format!("kept {existing}, which the run did not create"));
        }
        parts.extend(self.clusters.remainder_note());
        (!parts.is_empty()).then(|| format!("clean-up: {}", parts.join("; ")))
    }
}
