//! What a run will write to an external target through its control adapter.

use protocol::checkin::SiteId;
use protocol::id::ReleaseVersion;
use protocol::pbx::release::Manifest;
use results::population::IndexRange;
use results::run::{Capability, Unavailable};
use scenario::Scenario;
use scenario::timeline::Action;

use crate::plan::secrets::documents;
use crate::targets::control::ControlResult;
use crate::targets::external::calls::ControlClient;
use crate::targets::external::ownership::ClusterWrites;
use crate::timeline::selection::Selection;

pub(super) struct Writes {
    /// Scenarios rely on the release that a mock portal starts with.
    pub(super) sample_release: Option<Manifest>,
    releases: Vec<ReleaseVersion>,
    sites: Vec<SiteId>,
    clusters: ClusterWrites,
}

impl Writes {
    /// The writes for the agents in `ranges`, without those of skipped steps.
    pub(super) fn of(
        scenario: &Scenario,
        ranges: &[IndexRange],
        unavailable: &Unavailable,
    ) -> Self {
        let has = |capability| !unavailable.contains_key(&capability);
        let sample_release = Some(portal_core::first_release()).filter(|sample| {
            has(Capability::Release) && documents(scenario).any(|it| it.release == sample.version)
        });
        let mut writes = Self {
            releases: sample_release.iter().map(|it| it.version.clone()).collect(),
            sample_release,
            sites: Vec::new(),
            clusters: ClusterWrites::default(),
        };
        if has(Capability::Site) {
            let selection = Selection::new(ranges.to_vec(), Vec::new());
            writes.sites = selection.sites(&scenario.populations).concat();
        }
        if has(Capability::Document) {
            writes.clusters.documents = documents(scenario).cloned().collect();
        }
        for step in &scenario.timeline {
            match &step.action {
                Action::Release(release) if has(Capability::Release) => {
                    writes.releases.push(release.version.clone());
                }
                Action::Operation(_) if has(Capability::Operation) => {
                    writes.clusters.has_operations = true;
                }
                _ => {}
            }
        }
        writes
    }

    /// Checks the releases and sites, and tells `control` what to check the clusters for.
    pub(super) async fn check(&self, control: &ControlClient) -> ControlResult {
        control.plan_writes(self.clusters.clone());
        control.check_releases(&self.releases).await?;
        control.check_sites(&self.sites).await
    }
}
