//! Settings of the embedded portal: its profile, its initial document and its sites.
//!
//! An external portal gets the document and the sites through `--control`; the profile's fault
//! rules are injected in front of it.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use protocol::id::{AddonName, AgentVersion, ReleaseVersion};
use protocol::pbx::sync::{HostConfig, IngressMode, MaintenanceWindow, Weekday};

use crate::fault::profile::Profile;
use crate::format::form::leaf::{ByName, Count, JsonTable};
use crate::format::form::{table, values};
use crate::format::raw;

/// Settings of the embedded portal.
#[derive(Debug, Clone, PartialEq)]
pub struct PortalSpec {
    pub profile: Profile,
    /// Whether the profile's random faults are enabled.
    pub chance: bool,
    /// The document that every cluster has from the start, if any.
    pub document: Option<DocumentSpec>,
    /// The site of each check-in agent.
    pub site: SiteSpec,
    /// Whether check-in agents must present an API key.
    pub check_in_keys: bool,
}

/// The site of a check-in agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteSpec {
    /// The number of HTTP services, each with its own host name.
    pub services: u64,
    /// Whether one host name is invalid in a configuration file.
    pub broken: bool,
}

impl Default for SiteSpec {
    fn default() -> Self {
        Self {
            services: 3,
            broken: false,
        }
    }
}

impl SiteSpec {
    pub(crate) fn from_raw(raw: raw::Site) -> Option<Self> {
        let defaults = Self::default();
        Some(Self {
            services: raw
                .services
                .optional()?
                .map_or(defaults.services, Count::get),
            broken: raw.broken.or(defaults.broken)?,
        })
    }

    /// The request body of the control API's `PUT /sites/{id}` for site number `site`.
    pub fn to_json(&self, site: u64) -> Value {
        let services = (1..=self.services).map(|number| {
            let host = if self.broken && number == self.services {
                format!("web-{number};")
            } else {
                format!("web-{number}")
            };
            json!({"type": "http", "port": 8080, "host": host, "domain": "apps.example"})
        });
        let services: Vec<Value> = services.collect();
        json!({
            "name": format!("site {site}"),
            "internal_domain": format!("site-{site}.internal"),
            "dhcp_range": "10.0.0.100,10.0.0.200",
            "subnet_mask": "255.255.255.0",
            "gateway": "10.0.0.1",
            "dns_forwarders": "192.0.2.53",
            "domains": [{"name": "apps.example"}],
            "nodes": [{
                "name": "node-1", "ipv4_address": "10.0.0.2",
                "containers": [{"hostname": "web", "ipv4_address": "10.0.0.11", "services": services}],
            }],
        })
    }

    /// A human-readable description.
    pub(crate) fn text(&self) -> String {
        let broken = if self.broken {
            ", one with a name that cannot be used"
        } else {
            ""
        };
        format!("{}{broken}", results::pluralize(self.services, "service"))
    }
}

/// A document as submitted to a portal, with plaintext secrets and no generation. It serializes to
/// the body of the control API's `PUT /clusters/{id}/desired`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DocumentSpec {
    /// The release that the nodes should run.
    pub release: ReleaseVersion,
    /// The agent's version in that release.
    pub agent_version: AgentVersion,
    pub host: HostConfig,
    /// When k3s may be restarted.
    pub maintenance_window: MaintenanceWindow,
    pub secrets: SecretsSpec,
    pub addons: Vec<AddonSpec>,
}

impl DocumentSpec {
    /// Whether the scenario omits `secrets`. A run then gives each cluster its own.
    pub fn has_default_secrets(&self) -> bool {
        let SecretsSpec { hcloud_token, s3 } = &self.secrets;
        hcloud_token.is_default && s3.access_key.is_default && s3.secret_key.is_default
    }

    /// Every secret of the document.
    pub fn plaintext_secrets(&self) -> impl Iterator<Item = &ClearText> {
        let SecretsSpec { hcloud_token, s3 } = &self.secrets;
        let cluster = [hcloud_token, &s3.access_key, &s3.secret_key];
        let addons = self
            .addons
            .iter()
            .flat_map(|addon| addon.secret_options.values());
        cluster.into_iter().chain(addons)
    }
}

table! {
    /// Secrets of the cluster.
    #[derive(Debug, Clone, PartialEq, Serialize)]
    pub struct SecretsSpec {
        /// The API token for Hetzner Cloud.
        hcloud_token: ClearText as ClearText, required;
        /// The bucket for snapshots.
        s3: S3Spec as S3Spec, required;
    }
}

table! {
    /// A bucket and its keys.
    #[derive(Debug, Clone, PartialEq, Serialize)]
    pub struct S3Spec {
        /// The endpoint URL.
        endpoint: String as String, required;
        /// The bucket's region.
        region: String as String, required;
        /// The bucket's name.
        bucket: String as String, required;
        /// The key prefix within the bucket.
        folder: String as String, required;
        /// The access key.
        access_key: ClearText as ClearText, required;
        /// The secret key.
        secret_key: ClearText as ClearText, required;
    }
}

table! {
    /// An add-on.
    #[derive(Debug, Clone, PartialEq, Serialize)]
    pub struct AddonSpec {
        /// The add-on's name in the release.
        name: AddonName as AddonName, required;
        /// Whether the add-on is enabled. Default true.
        enabled: bool as bool, or(true);
        /// The options for the add-on's template.
        options: Map<String, Value> as JsonTable, or(Map::new());
        /// The options that the add-on's Helm chart reads from a Kubernetes Secret.
        secret_options: BTreeMap<String, ClearText> as ByName<ClearText>, or(BTreeMap::new());
    }
}

/// A plaintext secret from a scenario. It is sent to the portal's control API and never printed.
#[derive(Clone, Eq, Serialize)]
#[serde(transparent)]
pub struct ClearText {
    text: String,
    /// Whether this is a placeholder for a secret that the scenario omits.
    #[serde(skip)]
    is_default: bool,
}

impl PartialEq for ClearText {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl ClearText {
    pub fn new(text: String) -> Self {
        Self {
            text,
            is_default: false,
        }
    }

    /// Returns the plaintext.
    pub fn expose(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for ClearText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClearText(redacted)")
    }
}

impl Default for PortalSpec {
    fn default() -> Self {
        Self {
            profile: Profile::default(),
            chance: true,
            document: None,
            site: SiteSpec::default(),
            check_in_keys: false,
        }
    }
}

impl PortalSpec {
    pub(crate) fn from_raw(raw: raw::Portal) -> Option<Self> {
        let document = match raw.document.optional()? {
            None => None,
            Some(document) => Some(DocumentSpec::from_raw(document)?),
        };
        Some(PortalSpec {
            profile: raw.profile.or(Profile::default())?,
            chance: raw.chance.or(true)?,
            document,
            site: match raw.site.optional()? {
                None => SiteSpec::default(),
                Some(site) => SiteSpec::from_raw(site)?,
            },
            check_in_keys: raw.check_in_keys.or(false)?,
        })
    }
}

impl DocumentSpec {
    pub(crate) fn from_raw(raw: raw::Document) -> Option<Self> {
        let host = match raw.host.optional()? {
            None => default_host(),
            Some(host) => HostConfig {
                snapshot_schedule: host.snapshot_schedule.value()?,
                snapshot_retention: u32::try_from(host.snapshot_retention.value()?.get()).ok()?,
                ingress_mode: host.ingress_mode.value()?,
            },
        };

        let maintenance_window = match raw.maintenance_window.optional()? {
            None => default_window(),
            Some(window) => MaintenanceWindow {
                days: values(window.days.value()?),
                start: window.start.value()?,
                duration_minutes: u32::try_from(window.duration_minutes.value()?.get()).ok()?,
                time_zone: window.time_zone.value()?,
            },
        };

        Some(DocumentSpec {
            release: raw.release.value()?,
            agent_version: raw.agent_version.value()?,
            host,
            maintenance_window,
            secrets: raw.secrets.or(SecretsSpec::placeholders())?,
            addons: values(raw.addons.or(Vec::new())?),
        })
    }
}

/// The host settings of a document that omits them.
fn default_host() -> HostConfig {
    HostConfig {
        snapshot_schedule: "0 */6 * * *".to_owned(),
        snapshot_retention: 14,
        ingress_mode: IngressMode::Bundled,
    }
}

/// The maintenance window of a document that omits it.
fn default_window() -> MaintenanceWindow {
    MaintenanceWindow {
        days: vec![Weekday::Sunday],
        start: "02:00".parse().expect("02:00 is a valid time of day"),
        duration_minutes: 120,
        time_zone: "Europe/Berlin".to_owned(),
    }
}

impl SecretsSpec {
    /// The placeholder secrets of a document that omits them.
    fn placeholders() -> Self {
        let secret = |name: &str| ClearText {
            text: format!("canary-{name}"),
            is_default: true,
        };
        Self {
            hcloud_token: secret("hcloud-token"),
            s3: S3Spec {
                endpoint: "https://fsn1.example".to_owned(),
                region: "fsn1".to_owned(),
                bucket: "snapshots".to_owned(),
                folder: "made-up".to_owned(),
                access_key: secret("s3-access-key"),
                secret_key: secret("s3-secret-key"),
            },
        }
    }
}
