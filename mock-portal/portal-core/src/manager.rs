//! The mock Manager for the check-in protocol: sites, the desired state of their hosts, and the
//! hosts' reports.
//!
//! It imitates a third-party program, and runs its checks in the original's order with the
//! original's error codes (MGR-3). The original's accidental behaviours, such as trusting
//! forwarding headers and comparing entity tags byte for byte, are switches in [`ManagerSettings`].
//! An agent can therefore be tested against both the actual and the correct behaviour.
//!
//! - `site`: site definitions and the snapshots built from them.
//! - `mail`: the mail configuration and the single mail host.
//! - [`last_access`]: the reports that a service was used.
//! - `checks`: check-in request handling.
//! - `faults`: check-ins under fault rules.

mod checks;
mod faults;
pub mod last_access;
mod mail;
mod site;

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use protocol::checkin::snapshot::Snapshot;
use protocol::checkin::{EntityTag, SiteId, VolumeId};
use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;
use scenario::fault::profile::Profile;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::mail::config::{MailInput, MailView};
pub use self::site::SiteInput;
use crate::known_secrets::KnownSecrets;
pub use checks::{ManagerRequest, ManagerResponse, ManagerRoute};
pub use faults::CheckInResponse;
use site::InvalidSite;

/// The length limit of a volume's message in the original's database.
const MESSAGE_CHARS_MAX: usize = 2_000;
/// The length of the original's API keys.
const KEY_CHARS: usize = 43;
/// The default of [`ManagerSettings::refusals_max`].
const REJECTIONS_MAX: u32 = 10;

/// Switches for the Manager's behaviour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerSettings {
    /// Trust `X-Forwarded-For` and `X-Real-IP` for the client address. Any client can then claim to
    /// be local.
    pub trusts_forwarded: bool,
    /// Compare `If-None-Match` byte for byte. Otherwise it is parsed as in RFC 9110, with lists,
    /// weak tags and `*`.
    pub compares_bytes: bool,
    /// The number of rejections of one address within five minutes, after which further rejections
    /// become 429.
    pub refusals_max: Option<u32>,
    /// Beyond that limit, return 429 for valid requests too, which locks out every client that
    /// shares the address.
    pub locks_out_addresses: bool,
    /// Accept check-ins from the Manager's own machine without a key.
    pub trusts_own_machine: bool,
    /// Pin each agent to the first key that it presents, and reject other keys.
    pub pins_keys: bool,
}

impl ManagerSettings {
    /// The settings of a profile, which either imitates the original or corrects it.
    pub fn of(profile: Profile) -> Self {
        let is_faithful = profile == Profile::Faithful;
        Self {
            trusts_forwarded: is_faithful,
            compares_bytes: is_faithful,
            refusals_max: (profile != Profile::Friendly).then_some(REJECTIONS_MAX),
            locks_out_addresses: is_faithful,
            trusts_own_machine: true,
            pins_keys: true,
        }
    }

    /// Describes the enabled behaviours that another Manager might not share, one per line.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.trusts_forwarded {
            lines.push(
                "the Manager trusts X-Forwarded-For and X-Real-IP from any client".to_owned(),
            );
        }
        if self.compares_bytes {
            lines.push(
                "the Manager compares If-None-Match byte for byte, \
                 so weak tags and lists do not match"
                    .to_owned(),
            );
        }
        match self.refusals_max {
            Some(max) if self.locks_out_addresses => lines.push(format!(
                "the Manager returns 429 to an address, even with a valid key, \
                 after {max} rejections in 5 minutes"
            )),
            Some(max) => lines.push(format!(
                "the Manager returns 429 for a wrong key \
                 after {max} rejections of that address in 5 minutes"
            )),
            None => {}
        }
        lines
    }
}

/// The mock Manager. It can be shared by reference between threads.
#[derive(Debug)]
pub struct Manager {
    settings: ManagerSettings,
    /// The seed from which keys are derived.
    seed: [u8; 32],
    /// Tracks the secrets that are sent to hosts.
    known_secrets: Arc<KnownSecrets>,
    state: Mutex<ManagerState>,
    has_tls: bool,
}

#[derive(Debug, Default)]
struct ManagerState {
    sites: BTreeMap<SiteId, Site>,
    agents: BTreeMap<(SiteId, String), Host>,
    keys: Vec<Arc<ApiKey>>,
    rejections: BTreeMap<IpAddr, RejectionWindow>,
    mail: Option<MailInput>,
    last_access: BTreeMap<u64, last_access::LastAccess>,
}

#[derive(Debug)]
struct Site {
    input: SiteInput,
    /// The desired state of the site's hosts, without the mail section.
    snapshot: Snapshot,
    /// The serialized form of `snapshot`.
    snapshot_json: Arc<[u8]>,
    tag: EntityTag,
    volumes: BTreeMap<VolumeId, VolumeState>,
}

/// A host's last check-in.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Host {
    /// Its ID.
    pub id: u64,
    /// Its site.
    pub site_id: u64,
    /// Its name.
    pub hostname: String,
    /// Its address.
    pub ipv4_address: Option<String>,
    /// The reported service states.
    pub services: Value,
    /// The enabled service groups; absent for older agents.
    pub enabled_services: Option<Vec<String>>,
    /// Required programs that are missing; absent for older agents.
    pub missing_binaries: Option<Vec<String>>,
    /// When it obtained the exclusive mail claim.
    pub mail_host_since: Option<Timestamp>,
    /// Whether it connected from the Manager's own machine.
    pub is_local: bool,
    /// Whether it is pinned to an API key.
    pub has_api_key_pin: bool,
    /// The time of its last check-in.
    pub last_checkin_at: Timestamp,
    #[serde(skip)]
    key: Option<u64>,
}

#[derive(Debug)]
struct ApiKey {
    id: u64,
    sha256: Sha256Hex,
    is_admin: bool,
    /// The session ID issued to clients that present this key.
    session: Sha256Hex,
}

/// The number of rejections of one address in the current window.
#[derive(Debug, Clone, Copy)]
struct RejectionWindow {
    since: Timestamp,
    count: u32,
}

/// A volume's state (VOL-3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "status")]
pub enum VolumeState {
    /// Not reported yet.
    Pending,
    /// Its directory exists, so its container can start.
    Ready,
    /// The host could not create it.
    Failed {
        /// The host's error message.
        message: String,
    },
}

/// A site and its state.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct SiteView {
    /// Its ID.
    pub id: u64,
    /// The site's definition.
    pub site: SiteInput,
    /// The tag of its snapshot.
    pub tag: String,
    /// Its volumes, by ID.
    pub volumes: BTreeMap<u64, VolumeState>,
    /// The hosts that have checked in.
    pub agents: Vec<Host>,
}

/// Options for a new API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyInput {
    /// Whether it has administrator rights. Default: true.
    #[serde(default = "yes")]
    pub admin: bool,
}

fn yes() -> bool {
    true
}

/// A new API key, which is shown only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct KeyMade {
    /// Its ID.
    pub id: u64,
    /// The value for the agent's `API_KEY`.
    pub key: String,
}

impl Manager {
    /// Creates an empty Manager. The same seed yields the same keys. Every secret that it issues is
    /// recorded in `known_secrets`.
    pub fn new(
        settings: ManagerSettings,
        seed: [u8; 32],
        known_secrets: Arc<KnownSecrets>,
    ) -> Self {
        Self {
            settings,
            seed,
            known_secrets,
            state: Mutex::default(),
            has_tls: true,
        }
    }

    /// Without TLS, a remote host does not get the mail configuration.
    pub fn with_tls(self, has_tls: bool) -> Self {
        Self { has_tls, ..self }
    }

    fn state(&self) -> MutexGuard<'_, ManagerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates or replaces a site's definition. Existing volumes keep their state.
    ///
    /// # Errors
    /// Fails without changing anything if the definition is inconsistent.
    pub fn put_site(&self, id: SiteId, input: SiteInput) -> Result<SiteView, InvalidSite> {
        let snapshot = input.snapshot(id)?;
        let snapshot_json = snapshot.to_json();
        let mut state = self.state();
        let previous = state.sites.remove(&id);
        let previous = previous.map(|site| site.volumes).unwrap_or_default();
        let volume_state = |id| previous.get(&id).cloned().unwrap_or(VolumeState::Pending);
        let volumes = input
            .volumes()
            .map(|volume| (volume.id, volume_state(volume.id)));
        let site = Site {
            volumes: volumes.collect(),
            tag: EntityTag::of(&snapshot_json),
            snapshot_json: snapshot_json.into(),
            snapshot,
            input,
        };
        state.sites.insert(id, site);
        Ok(state.view(id).expect("the site was just inserted"))
    }

    pub fn site(&self, id: SiteId) -> Option<SiteView> {
        self.state().view(id)
    }

    /// Creates an API key.
    pub fn make_key(&self, input: KeyInput) -> KeyMade {
        let mut state = self.state();
        let id = state.keys.len() as u64 + 1;
        let text = Sha256Hex::of(&[&self.seed[..], &id.to_be_bytes()].concat()).to_string();
        let key = text[..KEY_CHARS].to_owned();
        self.known_secrets.record_text(&key);
        state.keys.push(Arc::new(ApiKey {
            id,
            sha256: Sha256Hex::of(key.as_bytes()),
            is_admin: input.admin,
            session: Sha256Hex::of(&[&self.seed[..], &id.to_le_bytes()].concat()),
        }));
        KeyMade { id, key }
    }

    /// Discards all state.
    pub fn reset(&self) {
        *self.state() = ManagerState::default();
    }
}

impl ManagerState {
    fn view(&self, id: SiteId) -> Option<SiteView> {
        let site = self.sites.get(&id)?;
        let volumes = site.volumes.iter();
        let agents = self.agents.range((id, String::new())..);
        let agents = agents.take_while(|((site_id, _), _)| *site_id == id);
        Some(SiteView {
            id: id.0,
            site: site.input.clone(),
            tag: site.tag.to_string(),
            volumes: volumes.map(|(id, state)| (id.0, state.clone())).collect(),
            agents: agents.map(|(_, host)| host.clone()).collect(),
        })
    }

    /// Records a host's volume results. Each is parsed independently, and results for volumes
    /// outside the site are ignored.
    fn record_volume_results(&mut self, site: SiteId, results: &Value) {
        let site = self.sites.get_mut(&site);
        for (id, state) in site.into_iter().flat_map(|site| &mut site.volumes) {
            let Some(result) = results.get(id.0.to_string()) else {
                continue;
            };
            let is_ready = result["applied"] == true || result["applied"] == "true";
            *state = if is_ready {
                VolumeState::Ready
            } else {
                let message = result["message"].as_str();
                let message = message.unwrap_or("the host gave no reason");
                let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
                VolumeState::Failed { message }
            };
        }
    }
}
