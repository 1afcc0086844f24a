//! The health gate's check of the Deployments in `kube-system` (OP-6).
//!
//! A Deployment that the API no longer lists was removed by the new image or by an administrator,
//! and is not waited for. The cluster's DNS and the enabled add-ons are exceptions: an image that
//! loses one of those is broken.

use crate::pbx::addon::AddonDeployments;
use crate::pbx::host::boot::Rollout;
use crate::pbx::state::durable::PreUpgradeState;

const CLUSTER_DNS: &str = "coredns";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DeploymentProblem {
    #[error("cannot list the Deployments in kube-system")]
    NotListed,
    #[error("Deployment {0} is not available")]
    Unavailable(String),
    #[error("Deployment {0} no longer exists, and the cluster's DNS needs it")]
    DnsMissing(String),
    #[error("Deployment {0} no longer exists, and belongs to an enabled add-on")]
    AddonMissing(String),
    #[error("Deployment {0} no longer exists, and may belong to an enabled add-on")]
    OwnerUnknown(String),
}

/// Returns the Deployments that were removed since the preflight. `addons` verifies a signature, so
/// it is called only if there are any.
pub(super) fn check(
    from: &PreUpgradeState,
    listed: Option<&[Rollout]>,
    addons: impl FnOnce() -> Option<AddonDeployments>,
) -> Result<Vec<String>, DeploymentProblem> {
    let listed = listed.ok_or(DeploymentProblem::NotListed)?;
    if let Some(rollout) = listed.iter().find(|it| !it.available || !it.of_this_boot) {
        return Err(DeploymentProblem::Unavailable(rollout.name.clone()));
    }

    let mut removed = from.deployments.clone();
    removed.retain(|name| listed.iter().all(|it| it.name != *name));
    if !removed.is_empty() {
        let addons = addons();
        for name in &removed {
            check_removal(name, from, addons.as_ref())?;
        }
    }
    Ok(removed)
}

fn check_removal(
    name: &str,
    from: &PreUpgradeState,
    addons: Option<&AddonDeployments>,
) -> Result<(), DeploymentProblem> {
    if name == CLUSTER_DNS {
        return Err(DeploymentProblem::DnsMissing(name.to_owned()));
    }
    let owner_unknown = || DeploymentProblem::OwnerUnknown(name.to_owned());
    let addons = addons.ok_or_else(owner_unknown)?;

    let release = from.helm_releases.as_ref().and_then(|it| it.get(name));
    let release = release.map_or(name, String::as_str);
    if addons.checked.contains(name) || addons.releases.contains(release) {
        Err(DeploymentProblem::AddonMissing(name.to_owned()))
    } else if from.helm_releases.is_none() && addons.has_system_release {
        Err(owner_unknown())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ALL: [&str; 4] = ["coredns", "metrics-server", "shop-web", "csi-controller"];

    /// The state as 0.8.0 stored it.
    fn stored_without_releases() -> PreUpgradeState {
        let booted = json!({"boot_id": "one", "entry": "pbx-2026.11.1-amd64.efi"});
        let stored = json!({"booted": booted, "k3s_version": "v1.34.1+k3s1", "deployments": ALL});
        serde_json::from_value(stored).unwrap()
    }

    fn preflight() -> PreUpgradeState {
        PreUpgradeState {
            helm_releases: Some([("csi-controller".to_owned(), "csi".to_owned())].into()),
            ..stored_without_releases()
        }
    }

    fn enabled() -> AddonDeployments {
        AddonDeployments {
            checked: ["shop-web".to_owned()].into(),
            releases: ["csi".to_owned()].into(),
            has_system_release: true,
        }
    }

    fn check_without(
        name: &str,
        from: &PreUpgradeState,
        addons: Option<AddonDeployments>,
    ) -> Result<Vec<String>, DeploymentProblem> {
        let rest = ALL.into_iter().filter(|it| *it != name);
        let rest = rest.map(|name| Rollout {
            name: name.to_owned(),
            helm_release: None,
            available: true,
            of_this_boot: true,
        });
        check(from, Some(&rest.collect::<Vec<_>>()), || addons)
    }

    // rule OP-6
    #[test]
    fn op_6_only_dns_and_enabled_add_ons_must_still_exist() {
        let check = |name, addons| check_without(name, &preflight(), Some(addons));
        assert_eq!(
            check("metrics-server", enabled()).unwrap(),
            ["metrics-server"]
        );
        assert_eq!(
            check("coredns", AddonDeployments::default()),
            Err(DeploymentProblem::DnsMissing("coredns".into()))
        );
        for name in ["shop-web", "csi-controller"] {
            let problem = DeploymentProblem::AddonMissing(name.into());
            assert_eq!(check(name, enabled()), Err(problem));
            assert_eq!(check(name, AddonDeployments::default()).unwrap(), [name]);
        }
    }

    // rule OP-6
    #[test]
    fn op_6_removal_is_not_accepted_while_its_owner_is_unknown() {
        let name = "metrics-server";
        let unknown = Err(DeploymentProblem::OwnerUnknown(name.into()));
        assert_eq!(check_without(name, &preflight(), None), unknown);
        assert_eq!(check_without("", &preflight(), None), Ok(Vec::new()));

        let earlier = stored_without_releases();
        assert_eq!(check_without(name, &earlier, Some(enabled())), unknown);
        assert_eq!(check_without("", &earlier, Some(enabled())), Ok(Vec::new()));
        let none = Some(AddonDeployments::default());
        assert_eq!(check_without(name, &earlier, none).unwrap(), [name]);
    }
}
