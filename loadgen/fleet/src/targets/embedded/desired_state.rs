//! Commands that set documents, sites and releases.

use portal_core::control::Control;
use portal_core::manager::Manager;
use protocol::checkin::{EntityTag, SiteId};
use protocol::id::{ClusterId, Generation};
use serde_json::Value;

use super::EmbeddedPortal;
use crate::targets::control::{
    ControlError, DescribeSites, Publish, SetClusterDocuments, SetDocuments,
};
use crate::worker::Command;

impl Command<EmbeddedPortal> for SetDocuments {
    type Response = Vec<Result<Generation, ControlError>>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        let running = portal.running.lock().await;
        let set = |cluster| set_document(running.control(), cluster, self.document.clone());
        self.clusters.iter().map(set).collect()
    }
}

impl Command<EmbeddedPortal> for SetClusterDocuments {
    type Response = Vec<Result<Generation, ControlError>>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        self.apply(portal.running.lock().await.control())
    }
}

impl SetClusterDocuments {
    pub(crate) fn apply(&self, control: Control<'_>) -> Vec<Result<Generation, ControlError>> {
        let set = |cluster| set_document(control, cluster, self.template.for_cluster(cluster));
        self.clusters.iter().map(set).collect()
    }
}

fn set_document(
    control: Control<'_>,
    cluster: &ClusterId,
    document: Value,
) -> Result<Generation, ControlError> {
    let input = serde_json::from_value(document).map_err(ControlError::embedded)?;
    let (set, _) = control
        .set_desired(cluster, input)
        .map_err(ControlError::embedded)?;
    Ok(set.generation)
}

impl Command<EmbeddedPortal> for DescribeSites {
    /// The tag of each site's snapshot.
    type Response = Vec<Result<EntityTag, ControlError>>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        self.apply(portal.running.lock().await.manager())
    }
}

impl DescribeSites {
    pub(crate) fn apply(&self, manager: &Manager) -> Vec<Result<EntityTag, ControlError>> {
        let describe = |site: &SiteId| {
            let input = serde_json::from_value(self.spec.to_json(site.0));
            let input = input.map_err(ControlError::embedded)?;
            let put = manager.put_site(*site, input);
            put.map_err(ControlError::embedded)?
                .tag
                .parse()
                .map_err(ControlError::embedded)
        };
        self.sites.iter().map(describe).collect()
    }
}

impl Command<EmbeddedPortal> for Publish {
    type Response = Result<(), ControlError>;

    async fn run(mut self, portal: &mut EmbeddedPortal) -> Self::Response {
        if let Some(edit) = &portal.before_publish {
            edit(&mut self.manifest);
        }
        self.apply(portal.running.lock().await.control())
    }
}

impl Publish {
    pub fn apply(&self, control: Control<'_>) -> Result<(), ControlError> {
        let mut manifest = self.manifest.clone();
        if self.keeps_floor {
            let floors = control.releases().into_iter().map(|it| it.floor);
            manifest.floor = floors.max().unwrap_or_default();
        }
        let payload = serde_json::to_vec(&manifest).map_err(ControlError::embedded)?;
        let published = control.publish_release(&payload);
        published.map(drop).map_err(ControlError::embedded)
    }
}
