//! The portal that a run starts itself: how strict it is, and the document it gives out.
//!
//! An external portal gets the document and the sites through `--control`; the profile's fault rules are injected in front of it.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use protocol::id::{AddonName, AgentVersion, ReleaseVersion};
use protocol::pbx::sync::{HostConfig, IngressMode, MaintenanceWindow, Weekday};

use crate::fault::Profile;
use crate::form::leaf::Count;
use crate::form::{At, Slot};
use crate::written;

/// The embedded portal.
#[derive(Debug, Clone, PartialEq)]
pub struct PortalSpec {
    /// How it treats what a real portal may refuse.
    pub profile: Profile,
    /// Whether the profile's random faults are enabled.
    pub chance: bool,
    /// The document that every cluster has from the start; none if there is none.
    pub document: Option<DocumentSpec>,
    /// What is in the site of each agent that checks in.
    pub site: SiteSpec,
    /// Whether these have to show a key.
    pub check_in_keys: bool,
}

/// The site of an agent that checks in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteSpec {
    /// Web servers behind names of their own.
    pub services: u64,
    /// Whether one of the names cannot stand in a configuration.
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
    pub(crate) fn from_written(written: written::Site) -> Option<Self> {
        let usual = Self::default();
        Some(Self {
            services: written
                .services
                .optional()?
                .map_or(usual.services, Count::get),
            broken: written.broken.or(usual.broken)?,
        })
    }

    /// The site of this number: the body of the control API's `PUT /sites/{id}`.
    pub fn described(&self, site: u64) -> Value {
        let services = (1..=self.services).map(|number| {
            let host = match self.broken && number == self.services {
                true => format!("web-{number};"),
                false => format!("web-{number}"),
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

    /// As a person would say it.
    pub(crate) fn text(&self) -> String {
        let broken = if self.broken {
            ", one with a name that cannot be used"
        } else {
            ""
        };
        format!("every site has {} services{broken}", self.services)
    }
}

/// A document as it is given to a portal: secrets in clear, no generation. Its JSON is the body of the control API's
/// `PUT /clusters/{id}/desired`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DocumentSpec {
    /// The release that the nodes are to run.
    pub release: ReleaseVersion,
    /// The agent's version in that release.
    pub agent_version: AgentVersion,
    /// Settings of the host.
    pub host: HostConfig,
    /// When k3s may be restarted.
    pub maintenance_window: MaintenanceWindow,
    /// Secrets of the cluster, in clear.
    pub secrets: SecretsSpec,
    /// Add-ons.
    pub addons: Vec<AddonSpec>,
}

impl DocumentSpec {
    /// Whether the scenario omits `secrets`. A run then gives each cluster its own.
    pub fn has_default_secrets(&self) -> bool {
        let SecretsSpec { hcloud_token, s3 } = &self.secrets;
        hcloud_token.is_default && s3.access_key.is_default && s3.secret_key.is_default
    }

    /// Every secret of the document.
    pub fn secrets_in_clear(&self) -> impl Iterator<Item = &ClearText> {
        let SecretsSpec { hcloud_token, s3 } = &self.secrets;
        let cluster = [hcloud_token, &s3.access_key, &s3.secret_key];
        let addons = self
            .addons
            .iter()
            .flat_map(|addon| addon.secret_options.values());
        cluster.into_iter().chain(addons)
    }
}

/// The secrets of a cluster, in clear.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SecretsSpec {
    /// The Hetzner token.
    pub hcloud_token: ClearText,
    /// The bucket for snapshots.
    pub s3: S3Spec,
}

/// A bucket and its keys, in clear.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct S3Spec {
    /// Its URL.
    pub endpoint: String,
    /// Its region.
    pub region: String,
    /// Its name.
    pub bucket: String,
    /// The folder in it.
    pub folder: String,
    /// The access key.
    pub access_key: ClearText,
    /// The secret key.
    pub secret_key: ClearText,
}

/// An add-on, its secrets in clear.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct AddonSpec {
    /// Its name in the release.
    pub name: AddonName,
    /// Whether it is on.
    pub enabled: bool,
    /// Options for its template.
    pub options: Map<String, Value>,
    /// What its chart reads from a Secret, in clear.
    pub secret_options: BTreeMap<String, ClearText>,
}

/// A secret of a scenario, in clear. It is written to the portal's control API and printed nowhere.
#[derive(Clone, Eq, Serialize)]
#[serde(transparent)]
pub struct ClearText {
    text: String,
    /// Whether it stands in for a secret that the scenario omits.
    #[serde(skip)]
    is_default: bool,
}

impl PartialEq for ClearText {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl ClearText {
    /// Takes a secret.
    pub fn new(text: String) -> Self {
        Self {
            text,
            is_default: false,
        }
    }

    /// The secret itself.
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
    pub(crate) fn from_written(written: written::Portal) -> Option<Self> {
        let document = match written.document {
            Slot::Absent => None,
            Slot::Bad => return None,
            Slot::Good(at) => Some(DocumentSpec::from_written(at.value)?),
        };
        Some(PortalSpec {
            profile: written.profile.or(Profile::default())?,
            chance: written.chance.or(true)?,
            document,
            site: match written.site.optional()? {
                None => SiteSpec::default(),
                Some(site) => SiteSpec::from_written(site)?,
            },
            check_in_keys: written.check_in_keys.or(false)?,
        })
    }
}

impl DocumentSpec {
    pub(crate) fn from_written(written: written::Document) -> Option<Self> {
        let host = match written.host.optional()? {
            None => usual_host(),
            Some(host) => HostConfig {
                snapshot_schedule: host.snapshot_schedule.value()?,
                snapshot_retention: u32::try_from(host.snapshot_retention.value()?.get()).ok()?,
                ingress_mode: host.ingress_mode.value()?,
            },
        };
        let maintenance_window = match written.maintenance_window.optional()? {
            None => usual_window(),
            Some(window) => MaintenanceWindow {
                days: values(window.days.value()?),
                start: window.start.value()?,
                duration_minutes: u32::try_from(window.duration_minutes.value()?.get()).ok()?,
                time_zone: window.time_zone.value()?,
            },
        };
        let secrets = match written.secrets.optional()? {
            None => SecretsSpec::made_up(),
            Some(secrets) => {
                let s3 = secrets.s3.value()?;
                SecretsSpec {
                    hcloud_token: secrets.hcloud_token.value()?,
                    s3: S3Spec {
                        endpoint: s3.endpoint.value()?,
                        region: s3.region.value()?,
                        bucket: s3.bucket.value()?,
                        folder: s3.folder.value()?,
                        access_key: s3.access_key.value()?,
                        secret_key: s3.secret_key.value()?,
                    },
                }
            }
        };
        let addons = written.addons.optional()?.unwrap_or_default();
        Some(DocumentSpec {
            release: written.release.value()?,
            agent_version: written.agent_version.value()?,
            host,
            maintenance_window,
            secrets,
            addons: addons
                .into_iter()
                .map(|addon| AddonSpec::from_written(addon.value))
                .collect::<Option<Vec<_>>>()?,
        })
    }
}

/// What a document says of the host that says nothing about it.
fn usual_host() -> HostConfig {
    HostConfig {
        snapshot_schedule: "0 */6 * * *".to_owned(),
        snapshot_retention: 14,
        ingress_mode: IngressMode::Bundled,
    }
}

/// When k3s may be restarted if a document does not say it.
fn usual_window() -> MaintenanceWindow {
    MaintenanceWindow {
        days: vec![Weekday::Sunday],
        start: "02:00".parse().expect("this is a time of day"),
        duration_minutes: 120,
        time_zone: "Europe/Berlin".to_owned(),
    }
}

impl SecretsSpec {
    /// Those of a document that names none.
    fn made_up() -> Self {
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

impl AddonSpec {
    fn from_written(written: written::Addon) -> Option<Self> {
        Some(AddonSpec {
            name: written.name.value()?,
            enabled: written.enabled.or(true)?,
            options: written
                .options
                .optional()?
                .map_or_else(Map::new, |table| table.0),
            secret_options: written
                .secret_options
                .optional()?
                .map_or_else(BTreeMap::new, |m| m.0),
        })
    }
}

fn values(list: Vec<At<Weekday>>) -> Vec<Weekday> {
    list.into_iter().map(|at| at.value).collect()
}
