//! The Manager of the check-in protocol: sites, what their hosts should have, and what these say of themselves.
//!
//! It is the double of a program of others, and its checks come in that program's order with that program's codes (MGR-3). What that
//! one does by accident (a header that says where a request comes from, a tag that is compared byte by byte) is a switch of
//! [`Manners`], so that an agent can be tried against what is and against what should be.
//!
//! - [`site`]: a site as somebody describes it, and the snapshot that becomes of it.
//! - [`mail`]: the mail, and the one host that has it.
//! - `checks`: a check-in, from its bytes to its answer.

mod checks;
pub mod mail;
pub mod site;

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use protocol::checkin::{EntityTag, SiteId, Snapshot, VolumeId};
use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;
use scenario::Profile;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::given::Given;
pub use checks::{Asked, Place, Said};
use mail::MailInput;
use site::{SiteInput, SiteMistake};

/// Characters of a volume's message that fit into the original's table.
const MESSAGE_CHARS_MAX: usize = 2_000;

/// A Manager's habits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manners {
    /// `X-Forwarded-For` and `X-Real-IP` say who asks: whoever can reach the Manager can say that it is its own machine.
    pub believes_forwarded: bool,
    /// `If-None-Match` must be the tag's own bytes; else it is read as RFC 9110 says, with lists, weak tags and `*`.
    pub compares_bytes: bool,
    /// Refusals within five minutes from one address, after which its next ones are answered 429.
    pub refusals_max: Option<u32>,
    /// After so many refusals requests that are right are answered 429 as well: whoever shares the address is locked out.
    pub locks_out_addresses: bool,
    /// Whoever asks from the Manager's own machine needs no key.
    pub trusts_own_machine: bool,
    /// An agent is known by the first key that it has shown, and refused with another.
    pub pins_keys: bool,
}

impl Manners {
    /// Those of a profile: as the original, or as it should be.
    pub fn of(profile: Profile) -> Self {
        let is_faithful = profile == Profile::Faithful;
        Self {
            believes_forwarded: is_faithful,
            compares_bytes: is_faithful,
            refusals_max: (profile != Profile::Friendly).then_some(10),
            locks_out_addresses: is_faithful,
            trusts_own_machine: true,
            pins_keys: true,
        }
    }

    /// What it does that another Manager may not do, a line each.
    pub fn told(&self) -> Vec<String> {
        let refusals_max = self.refusals_max.unwrap_or_default();
        let lines = [
            (
                self.believes_forwarded,
                "the Manager trusts X-Forwarded-For and X-Real-IP from any client".to_owned(),
            ),
            (
                self.compares_bytes,
                "the Manager compares If-None-Match byte for byte, so weak tags and lists do not match".to_owned(),
            ),
            (
                self.refusals_max.is_some() && !self.locks_out_addresses,
                format!("the Manager returns 429 for a wrong key after {refusals_max} rejections of that address in 5 minutes"),
            ),
            (
                self.refusals_max.is_some() && self.locks_out_addresses,
                format!("the Manager returns 429 to an address, even with a valid key, after {refusals_max} rejections in 5 minutes"),
            ),
        ];
        let does = lines.into_iter().filter(|(does, _)| *does);
        does.map(|(_, line)| line).collect()
    }
}

/// A Manager. Shared by reference between threads.
#[derive(Debug)]
pub struct Manager {
    manners: Manners,
    /// What keys are made of.
    seed: [u8; 32],
    /// The secrets that hosts get.
    given: Arc<Given>,
    memory: Mutex<Memory>,
}

/// All that it remembers.
#[derive(Debug, Default)]
struct Memory {
    sites: BTreeMap<SiteId, Site>,
    agents: BTreeMap<(SiteId, String), Host>,
    keys: Vec<Arc<Key>>,
    refusals: BTreeMap<IpAddr, Refusals>,
    mail: Option<MailInput>,
}

#[derive(Debug)]
struct Site {
    input: SiteInput,
    /// What its hosts should have, but for the mail.
    whole: Snapshot,
    /// The same as bytes.
    snapshot: Arc<[u8]>,
    tag: EntityTag,
    volumes: BTreeMap<VolumeId, VolumeState>,
}

/// A host's last check-in.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Host {
    /// Its number.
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
struct Key {
    id: u64,
    sha256: Sha256Hex,
    is_admin: bool,
    /// The session that whoever shows it gets.
    session: Sha256Hex,
}

/// Refusals of one address since a moment.
#[derive(Debug, Clone, Copy)]
struct Refusals {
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
    /// It is not.
    Failed {
        /// The host's error message.
        message: String,
    },
}

/// A site and its state.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct SiteView {
    /// Its number.
    pub id: u64,
    /// The site's definition.
    pub site: SiteInput,
    /// The tag of its snapshot.
    pub tag: String,
    /// Its volumes, by number.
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

/// A key, shown once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct KeyMade {
    /// Its number.
    pub id: u64,
    /// The value for the agent's `API_KEY`.
    pub key: String,
}

impl Manager {
    /// One that knows nothing yet. The same seed makes the same keys. What it gives away is `given` from then on.
    pub fn new(manners: Manners, seed: [u8; 32], given: Arc<Given>) -> Self {
        Self {
            manners,
            seed,
            given,
            memory: Mutex::default(),
        }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes a site, in the place of what was said of it before. What is known of its volumes stays.
    ///
    /// # Errors
    /// When the description does not hold together; nothing is changed then.
    pub fn put_site(&self, id: SiteId, input: SiteInput) -> Result<SiteView, SiteMistake> {
        let whole = input.snapshot(id)?;
        let snapshot = whole.to_json();
        let mut memory = self.memory();
        let before = memory.sites.remove(&id);
        let before = before.map(|site| site.volumes).unwrap_or_default();
        let state = |id| before.get(&id).cloned().unwrap_or(VolumeState::Pending);
        let volumes = input.volumes().map(|volume| (volume.id, state(volume.id)));
        let site = Site {
            volumes: volumes.collect(),
            tag: EntityTag::of(&snapshot),
            snapshot: snapshot.into(),
            whole,
            input,
        };
        memory.sites.insert(id, site);
        Ok(memory.view(id).expect("it was put there just now"))
    }

    /// Shows a site.
    pub fn site(&self, id: SiteId) -> Option<SiteView> {
        self.memory().view(id)
    }

    /// Makes a key.
    pub fn make_key(&self, input: KeyInput) -> KeyMade {
        let mut memory = self.memory();
        let id = memory.keys.len() as u64 + 1;
        let text = Sha256Hex::of(&[&self.seed[..], &id.to_be_bytes()].concat()).to_string();
        // As long as the original's.
        let key = text[..43].to_owned();
        self.given.learn_text(&key);
        memory.keys.push(Arc::new(Key {
            id,
            sha256: Sha256Hex::of(key.as_bytes()),
            is_admin: input.admin,
            session: Sha256Hex::of(&[&self.seed[..], &id.to_le_bytes()].concat()),
        }));
        KeyMade { id, key }
    }

    /// Forgets everything.
    pub fn reset(&self) {
        *self.memory() = Memory::default();
    }
}

impl Memory {
    fn view(&self, id: SiteId) -> Option<SiteView> {
        let site = self.sites.get(&id)?;
        let volumes = site.volumes.iter();
        let agents = self.agents.iter().filter(|((of, _), _)| *of == id);
        Some(SiteView {
            id: id.0,
            site: site.input.clone(),
            tag: site.tag.to_string(),
            volumes: volumes.map(|(id, state)| (id.0, state.clone())).collect(),
            agents: agents.map(|(_, host)| host.clone()).collect(),
        })
    }

    /// What a host has said of its volumes, each read on its own; what it cannot know is not listened to.
    fn hear(&mut self, site: SiteId, results: &Value) {
        let site = self.sites.get_mut(&site);
        for (id, state) in site.into_iter().flat_map(|site| &mut site.volumes) {
            let Some(result) = results.get(id.0.to_string()) else {
                continue;
            };
            let is_ready = result["applied"] == true || result["applied"] == "true";
            *state = match is_ready {
                true => VolumeState::Ready,
                false => {
                    let message = result["message"].as_str();
                    let message = message.unwrap_or("the host gave no reason");
                    let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
                    VolumeState::Failed { message }
                }
            };
        }
    }
}
