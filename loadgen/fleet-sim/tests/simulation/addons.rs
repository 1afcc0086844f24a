//! Add-on fixtures: a release with every kind of add-on, documents that enable and disable them,
//! manual tampering, and the expected final state computed from the document alone.

use std::collections::BTreeSet;

use agent_core::time::Monotonic;
use fleet_sim::cluster::SimCluster;
use protocol::id::{AddonName, ClusterId};
use protocol::pbx::release::{
    AddonTemplate, AgentRelease, DeploymentRef, HealthCheck, ImageRelease, Manifest, TemplateEngine,
};
use protocol::time::Timestamp;
use serde_json::{Value, json};

pub(crate) const RELEASE: &str = "2026.11.9";

fn chart(name: &str) -> String {
    format!(
        "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {{name: {name}, namespace: kube-system}}\n\
         spec: {{chart: {name}, targetNamespace: {name}, valuesContent: '{{{{ options | tojson }}}}'}}\n"
    )
}

fn addon(name: &str, requires: &[&str], conflicts: &[&str], template: String) -> AddonTemplate {
    let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
    AddonTemplate {
        name: name.parse().unwrap(),
        requires: names(requires),
        conflicts: names(conflicts),
        template,
        health: (name == "base" || name == "alt").then(|| HealthCheck {
            deployments: vec![DeploymentRef {
                namespace: name.to_owned(),
                name: "controller".to_owned(),
            }],
        }),
    }
}

/// The release that most documents name.
pub(crate) fn release() -> Manifest {
    let secret = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: '{{ secret_name }}', namespace: kube-system}\n\
                  stringData:\n  values.yaml: |\n    key: {{ secret_options.acme_key }}\n";
    let platform = "---\napiVersion: platform.pbx.io/v1alpha1\nkind: Platform\nmetadata: {name: '{{ platform_name }}'}\n\
                    spec: {components: [database, cache]}\n";
    Manifest {
        version: RELEASE.parse().unwrap(),
        created_at: Timestamp::from_unix_ms(1_793_836_800_000),
        floor: 12,
        template_engine: TemplateEngine::Minijinja,
        agent: AgentRelease {
            version: "1.4.0".parse().unwrap(),
            artifacts: Vec::new(),
        },
        image: ImageRelease {
            k3s_version: "v1.34.1+k3s1".to_owned(),
            artifacts: Vec::new(),
        },
        addons: vec![
            addon("dns", &["base"], &[], chart("dns")),
            addon("base", &[], &[], chart("base") + secret),
            addon("alt", &[], &["base"], chart("alt")),
            addon(
                "flaky",
                &[],
                &[],
                "{% if options.fails %}{{ options.missing }}{% endif %}".to_owned()
                    + &chart("flaky"),
            ),
            // k3s first installs this one from its first-start manifest, whose release is in
            // `kube-system`.
            addon(
                "hcloud-ccm",
                &[],
                &[],
                chart("hcloud-ccm").replace(
                    "targetNamespace: hcloud-ccm",
                    "targetNamespace: kube-system",
                ),
            ),
            addon("platform", &[], &[], chart("platform") + platform),
        ],
    }
}

/// The add-ons of a document.
#[derive(Debug, Clone, Default)]
pub(crate) struct DesiredAddons {
    pub(crate) release: &'static str,
    /// Whether each add-on is enabled. Unlisted add-ons are absent from the document.
    addons: Vec<(&'static str, bool)>,
    flaky_fails: bool,
}

/// The offset added to the number of a run's last document.
pub(crate) const LAST_DOCUMENT_OFFSET: u32 = 1_000;

impl DesiredAddons {
    /// The add-ons of a run's numbered document. The last document has no conflicts or missing
    /// requirements.
    pub(crate) fn of(seed: u64, number: u32) -> Self {
        if number == 1 {
            return Self {
                release: "2026.11.1",
                addons: vec![("cert-manager", true), ("metrics", true)],
                flaky_fails: false,
            };
        }
        // SplitMix64. Any mixing function would do.
        let mut mixed = (seed << 20 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bit = |index: u32| mixed >> (20 + index) & 1 == 1;
        let is_last = number > LAST_DOCUMENT_OFFSET;
        let base = bit(0);
        let addons = vec![
            ("base", base),
            ("dns", if is_last { base && bit(1) } else { bit(1) }),
            ("alt", if is_last { !base } else { bit(2) }),
            ("flaky", bit(3)),
            ("hcloud-ccm", bit(4)),
            ("platform", bit(5)),
        ];
        // Omit some add-ons from the document entirely.
        let is_listed =
            |&(name, is_enabled): &(&str, bool)| is_enabled || name != "flaky" || bit(6);
        Self {
            release: RELEASE,
            addons: addons.into_iter().filter(is_listed).collect(),
            flaky_fails: bit(7),
        }
    }

    /// The document's `addons` field.
    pub(crate) fn specs(&self) -> Value {
        let spec = |(name, is_enabled): &(&str, bool)| {
            json!({"name": name, "enabled": is_enabled, "options": {"replicas": 2, "fails": self.flaky_fails},
                   "secret_options": {"acme_key": "canary-acme-key"}})
        };
        self.addons.iter().map(spec).collect()
    }

    /// The add-on states that the leader must finally report.
    pub(crate) fn states(
        &self,
        existing: &BTreeSet<String>,
        applications: &[String],
    ) -> Vec<String> {
        let is_platform = |id: &String| id.starts_with("Platform/") || id == "HelmChart/platform";
        let has_platform = existing.iter().any(is_platform);
        let state = |&(name, is_enabled): &(&str, bool)| match is_enabled {
            true if self.fails(name) => {
                format!(
                    "{name} failed: template error: undefined value: `options.missing` is undefined (in {name}:1)"
                )
            }
            true => format!("{name} applied"),
            // A restore has brought an application back.
            false if name == "platform" && has_platform && !applications.is_empty() => {
                let names = applications.join(", ");
                format!("{name} failed: SaaSApplications exist: {names}; delete them first")
            }
            false => format!("{name} removed"),
        };
        self.addons.iter().map(state).collect()
    }

    fn fails(&self, name: &str) -> bool {
        name == "flaky" && self.flaky_fails
    }

    /// Asserts that the cluster has the objects of enabled add-ons and none of disabled ones. A
    /// failing add-on may keep its objects.
    pub(crate) fn check_objects(
        &self,
        existing: &BTreeSet<String>,
        applications: &[String],
        cluster: &ClusterId,
    ) {
        let platform = cluster.as_str().to_lowercase().replace('_', "-");
        for (name, objects) in [
            (
                "base",
                vec![
                    "HelmChart/base".to_owned(),
                    "Secret/pbx-addon-base".to_owned(),
                ],
            ),
            ("dns", vec!["HelmChart/dns".to_owned()]),
            ("alt", vec!["HelmChart/alt".to_owned()]),
            ("flaky", vec!["HelmChart/flaky".to_owned()]),
            (
                "platform",
                vec![
                    "HelmChart/platform".to_owned(),
                    format!("Platform/{platform}"),
                ],
            ),
            ("cert-manager", vec!["HelmChart/cert-manager".to_owned()]),
            ("metrics", vec!["HelmChart/metrics".to_owned()]),
        ] {
            let is_enabled = self
                .addons
                .iter()
                .any(|(it, is_enabled)| *it == name && *is_enabled);
            let is_blocked = name == "platform" && !applications.is_empty();
            if is_enabled && self.fails(name) || !is_enabled && is_blocked {
                continue;
            }
            for object in objects {
                assert_eq!(
                    existing.contains(&object),
                    is_enabled,
                    "{object} of {existing:?}"
                );
            }
        }
        let is_enabled = self.addons.contains(&("hcloud-ccm", true));
        assert!(!is_enabled || existing.contains("HelmChart/hcloud-ccm"));
    }
}

/// Edits some objects, deletes others, and creates or deletes an application on the Platform.
pub(crate) fn tamper(cluster: &mut SimCluster, number: u64, now: Monotonic) {
    let obstacles = &mut cluster.obstacles;
    obstacles.platform_refuses = (number % 5 == 1).then(|| "a database needs it".to_owned());
    obstacles.is_old_controller = number % 7 == 1;
    let Ok(mut api) = cluster.addons() else {
        return;
    };
    let ids: Vec<_> = api.objects().cloned().collect();
    for (index, id) in (0..).zip(&ids) {
        match (number + index) % 4 {
            0 => api.edit(id, now),
            1 => api.delete_by_hand(id, now),
            _ => {}
        }
    }
    match number % 3 {
        0 => api.create_application("shop/web"),
        _ => api.delete_application("shop/web"),
    }
    let base: AddonName = "base".parse().unwrap();
    let foreign = "Secret/pbx-addon-base-of-somebody".parse().unwrap();
    api.create_by_hand(&foreign, &base, now);
}

/// Removes the injected failures and the application.
pub(crate) fn stop_tampering(cluster: &mut SimCluster) {
    cluster.obstacles = fleet_sim::addons::Obstacles::default();
    if let Ok(mut api) = cluster.addons() {
        api.delete_application("shop/web");
    }
}
