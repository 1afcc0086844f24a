//! Finds the Deployments in `kube-system` that belong to the enabled add-ons (OP-6).

use std::collections::BTreeSet;

use super::object::{NAMESPACE, ObjectKind};
use super::render::render_template;
use crate::pbx::host::facts::BootFacts;
use crate::pbx::state::durable::Durable;

/// What the enabled add-ons install.
#[derive(Debug, Default)]
pub(in crate::pbx) struct AddonDeployments {
    /// The Deployments in `kube-system` that their health checks name.
    pub(in crate::pbx) checked: BTreeSet<String>,
    /// The Helm releases that they install or configure.
    pub(in crate::pbx) releases: BTreeSet<String>,
    /// Whether one of those releases is in `kube-system`.
    pub(in crate::pbx) has_system_release: bool,
}

impl AddonDeployments {
    /// Reads the document, because only the leader has records of the add-ons. `None` if its
    /// manifest does not verify, or the template of an enabled add-on does not render.
    pub(in crate::pbx) fn of(durable: &Durable, facts: &BootFacts) -> Option<Self> {
        let mut found = Self::default();
        let Some(document) = &durable.document else {
            return Some(found);
        };
        let desired = document.desired()?;
        let keys = &facts.release_keys;
        let manifest = keys.verify(&document.manifest, &document.release).ok()?;

        for spec in desired.addons.iter().filter(|spec| spec.enabled) {
            let template = manifest.addons.iter().find(|it| it.name == spec.name)?;
            let checked = template.health.iter().flat_map(|it| &it.deployments);
            let checked = checked.filter(|it| it.namespace == NAMESPACE);
            found.checked.extend(checked.map(|it| it.name.clone()));

            let cluster = &facts.config.cluster_id;
            for object in render_template(cluster, &manifest, template, Some(spec)).ok()? {
                if let ObjectKind::HelmChart | ObjectKind::HelmChartConfig = object.id.kind() {
                    found.releases.insert(object.id.name().to_owned());
                    found.has_system_release |=
                        object.release_namespace().is_none_or(|it| it == NAMESPACE);
                }
            }
        }
        Some(found)
    }
}
