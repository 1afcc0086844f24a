//! What a site should have, as its Manager tells it.
//!
//! The Manager writes a [`Snapshot`]. An agent keeps the bytes ([`RawSnapshot`]) and reads them part by part, so that it can tell
//! which member is wrong, and go on with what does not need it (CHK-8). Members that it does not know are nothing to it.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{SiteId, VolumeId};
use crate::words::closed_words;

/// A snapshot as the Manager makes it; the order of members is part of its tag (MGR-2).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    /// The site; null while nobody has made it.
    pub site: Option<Site>,
    /// What its web server serves.
    pub nginx: Nginx,
    /// What became of a host's wish to have the mail; only for one that has said it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mail_status: Option<MailStatus>,
    /// What the mail host needs; only for the one that holds the claim (MAIL-1).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mail: Option<Mail>,
}

impl Snapshot {
    /// Its bytes, which are what its tag is about.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a snapshot is made of what JSON has")
    }
}

/// A site's network and what is in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Site {
    /// Its number.
    pub id: SiteId,
    /// A display name.
    pub name: Option<String>,
    /// The internal DNS domain.
    pub internal_domain: Option<String>,
    /// The first and the last address that are handed out: `10.0.0.100,10.0.0.200`.
    pub dhcp_range: Option<String>,
    /// `255.255.255.0`.
    pub subnet_mask: Option<String>,
    /// The default gateway.
    pub gateway: Option<String>,
    /// Upstream DNS servers, separated by commas.
    pub dns_forwarders: Option<String>,
    /// Its machines.
    pub nodes: Vec<Node>,
    /// Directories that have to be there; older Managers do not say. Agents read them one by one: [`RawSnapshot::volumes`].
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Vec<Volume>>,
}

/// A machine of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its address; null while nobody knows it.
    pub ipv4_address: Option<String>,
    /// What runs on it and has an address.
    pub containers: Vec<Container>,
}

/// A container that has an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    /// Its name.
    pub hostname: String,
    /// Its address, which may carry the length of its network: `10.0.0.5/24`.
    pub ipv4_address: String,
    /// Its MAC address.
    pub mac_address: Option<String>,
}

/// A directory that a container keeps its data in (VOL-1).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// Its number.
    pub id: VolumeId,
    /// Its location.
    pub host_path: String,
    /// `rw`; anything else is read only.
    pub mode: String,
    /// Whose it is.
    #[serde(default)]
    pub uid: Option<u32>,
    /// Of which group.
    #[serde(default)]
    pub gid: Option<u32>,
}

/// A volume in a site's list. One that cannot be read has its number all the same, so that somebody can be told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedVolume {
    /// Its number.
    pub id: VolumeId,
    /// What it should be like.
    pub volume: Result<Volume, PartRefused>,
}

/// What a site's web server serves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Nginx {
    /// Hosts behind names.
    pub http_services: Vec<HttpService>,
    /// Ports.
    pub stream_services: Vec<StreamService>,
    /// Every domain that a host or the site itself has.
    pub external_domains: Vec<Domain>,
}

/// A container's web server behind a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpService {
    /// Its number; older Managers do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// The container's port.
    pub internal_port: u16,
    /// The container.
    pub container: Backend,
    /// The first label of its name.
    pub external_hostname: String,
    /// `http` or `https`: what the container speaks.
    pub backend_protocol: String,
    /// Whether requests must be authenticated.
    pub auth_required: bool,
    /// The rest of its name.
    pub external_domain: ServiceDomain,
}

/// Where a service is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    /// Its address, which may carry the length of its network.
    pub ipv4_address: String,
}

/// The domain of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceDomain {
    /// Its name.
    pub name: String,
    /// Who knows people there: an oauth2-proxy's URL.
    pub auth_server: Option<String>,
}

/// A container's port that the site opens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StreamService {
    /// Its number; older Managers do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// The container's port.
    pub internal_port: u16,
    /// The container.
    pub container: Backend,
    /// The site's port.
    pub external_port: u16,
    /// `udp`, or anything else for TCP.
    pub protocol: String,
}

/// A domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// Its name.
    pub name: String,
}

closed_words! {
    /// What became of a host's wish to have the mail (MAIL-2).
    pub enum MailStatus ("mail status") {
        /// It has it.
        Holder = "holder",
        /// Another host has it.
        Conflict = "conflict",
        /// The Manager's database is of a kind that a mail server cannot ask.
        Unsupported = "unsupported",
        /// The host lacks a program.
        MissingPackages = "missing_packages",
    }
}

/// What the mail host needs. Who has an account, and with which password, its servers ask the Manager's database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mail {
    /// What it calls itself to other servers; its own name while nobody has said.
    pub hostname: Option<String>,
    /// The server that takes all mail for elsewhere; without one it is sent where it belongs.
    pub relayhost: Option<Relayhost>,
    /// The largest message, in MiB.
    pub message_size_limit_mb: u32,
    /// The room of an account that has no other, in MiB. The database has applied it.
    #[serde(default)]
    pub default_quota_mb: Option<u32>,
    /// The keys that mail is signed with, one a domain.
    pub dkim: Vec<DkimKey>,
    /// Domains whose mail comes here.
    pub receive_domains: Vec<String>,
    /// Every account there is: a folder of any other name is a deleted one's (MAIL-4).
    pub mailbox_ids: Vec<String>,
    /// Where the accounts are.
    pub db: MailDatabase,
    /// What links of unsubscription are made with.
    pub unsubscribe: Unsubscribe,
}

/// A relay for outgoing mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayhost {
    /// `[relay.example.net]:587`.
    pub host: String,
    /// Who sends there, if it wants to know.
    pub username: Option<String>,
    /// The password.
    pub password: Option<InClear>,
}

/// What the mail of a domain is signed with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DkimKey {
    /// The domain.
    pub domain: String,
    /// Where its public half is: `<selector>._domainkey.<domain>`.
    pub selector: String,
    /// PEM.
    pub private_key: InClear,
}

/// The database with the accounts. Its passwords are the host's own affair (ENV-1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MailDatabase {
    /// `postgres`, `mysql` or `mariadb`.
    pub dialect: String,
    /// Its server; the host's own while nobody has said.
    pub host: Option<String>,
    /// Its port.
    pub port: Option<u16>,
    /// Its name.
    pub database: Option<String>,
    /// Whom Dovecot asks as.
    pub dovecot_user: String,
    /// Whom Postfix asks as.
    pub postfix_user: String,
}

/// What links of unsubscription are made with (RFC 8058).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Unsubscribe {
    /// Where they lead, as older Managers have it (MAIL-6).
    pub base_url: Option<String>,
    /// The keys; the active one makes them, all of them open them.
    pub keys: Vec<UnsubscribeKey>,
}

/// A key of links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsubscribeKey {
    /// Its name.
    pub kid: String,
    /// The key.
    pub secret: InClear,
    /// Whether new links are made with it.
    pub active: bool,
}

/// A secret that a Manager sends as it is. It can be written to where it is needed, and is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InClear(pub String);

impl fmt::Debug for InClear {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("InClear(redacted)")
    }
}

/// A snapshot's bytes, of which only the outermost members were looked at. A clone copies them.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawSnapshot(Box<RawValue>);

impl fmt::Debug for RawSnapshot {
    /// A mail host's has secrets in it.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RawSnapshot({} bytes)", self.as_str().len())
    }
}

/// A member that is missing or of another shape.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub struct PartRefused {
    /// Where it stands: `nginx.httpServices[0].externalDomain`.
    pub field: String,
    /// What is wrong with it.
    pub why: String,
}

/// The parts, unread.
#[derive(Debug, Default, Deserialize)]
struct Parts<'a> {
    #[serde(borrow, default)]
    site: Option<&'a RawValue>,
    #[serde(borrow, default)]
    nginx: Option<&'a RawValue>,
    #[serde(borrow, default)]
    mail: Option<&'a RawValue>,
    #[serde(borrow, default, rename = "mailStatus")]
    mail_status: Option<&'a RawValue>,
}

impl RawSnapshot {
    /// Takes bytes that are an object.
    ///
    /// # Errors
    /// When they are not.
    pub fn new(json: Box<RawValue>) -> Result<Self, PartRefused> {
        let raw = Self(json);
        raw.parts()?;
        Ok(raw)
    }

    /// Its text.
    pub fn as_str(&self) -> &str {
        self.0.get()
    }

    fn parts(&self) -> Result<Parts<'_>, PartRefused> {
        serde_json::from_str(self.0.get()).map_err(|error| PartRefused {
            field: "data".to_owned(),
            why: said(&error),
        })
    }

    /// The site; none where the Manager has none, or does not say.
    ///
    /// # Errors
    /// When a member of it is missing or of another shape.
    pub fn site(&self) -> Result<Option<Site>, PartRefused> {
        let part = self.parts()?.site;
        part.map(|part| read("site", part)).transpose()
    }

    /// The site's volumes, each read by itself. What has no number is nobody's.
    pub fn volumes(&self) -> Vec<ListedVolume> {
        #[derive(Default, Deserialize)]
        struct Volumes<'a> {
            #[serde(borrow, default)]
            volumes: Vec<&'a RawValue>,
        }
        #[derive(Deserialize)]
        struct Numbered {
            id: VolumeId,
        }
        let site = self.parts().ok().and_then(|parts| parts.site);
        let listed = site.and_then(|site| serde_json::from_str::<Volumes<'_>>(site.get()).ok());
        let parts = listed.unwrap_or_default().volumes.into_iter().enumerate();
        let volumes = parts.filter_map(|(at, part)| {
            let Numbered { id } = serde_json::from_str(part.get()).ok()?;
            let volume = read(&format!("site.volumes[{at}]"), part);
            Some(ListedVolume { id, volume })
        });
        volumes.collect()
    }

    /// What the web server serves.
    ///
    /// # Errors
    /// When a member of it is missing or of another shape.
    pub fn nginx(&self) -> Result<Nginx, PartRefused> {
        match self.parts()?.nginx {
            Some(part) => read("nginx", part),
            None => Err(PartRefused {
                field: "nginx".to_owned(),
                why: "it is missing".to_owned(),
            }),
        }
    }

    /// What became of the host's wish to have the mail; none where it has not said one.
    ///
    /// # Errors
    /// When it is a word of another time.
    pub fn mail_status(&self) -> Result<Option<MailStatus>, PartRefused> {
        let part = self.parts()?.mail_status;
        part.map(|part| read("mailStatus", part)).transpose()
    }

    /// What the mail host needs; none on any other host.
    ///
    /// # Errors
    /// When a member of it is missing or of another shape.
    pub fn mail(&self) -> Result<Option<Mail>, PartRefused> {
        let part = self.parts()?.mail;
        part.map(|part| read("mail", part)).transpose()
    }
}

impl PartialEq for RawSnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for RawSnapshot {}

fn read<T: DeserializeOwned>(name: &str, part: &RawValue) -> Result<T, PartRefused> {
    let mut reader = serde_json::Deserializer::from_str(part.get());
    serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let path = error.path().to_string();
        let field = match path.as_str() {
            "." => name.to_owned(),
            path => format!("{name}.{path}"),
        };
        PartRefused {
            field,
            why: said(error.inner()),
        }
    })
}

/// What serde_json says, without the place in bytes that nobody has before them.
fn said(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((text, _)) => text.to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raw(text: &str) -> RawSnapshot {
        let json = RawValue::from_string(text.to_owned()).unwrap();
        RawSnapshot::new(json).unwrap()
    }

    // rule CHK-8: what one part lacks is told with its place, and the other one is read.
    #[test]
    fn chk_8_a_part_that_cannot_be_read_takes_no_other_with_it() {
        let snapshot = raw(r#"{"site": {"id": 1, "nodes": []}, "later": 1,
                "nginx": {"httpServices": [{"internalPort": 80}], "streamServices": [], "externalDomains": []}}"#);
        assert_eq!(snapshot.site().unwrap().unwrap().id, SiteId(1));
        assert_eq!(
            snapshot.nginx().unwrap_err().to_string(),
            "nginx.httpServices[0]: missing field `container`"
        );
        let rows = [
            ("{}", "nginx: it is missing"),
            (r#"{"nginx": null}"#, "nginx: it is missing"),
            (r#"{"nginx": []}"#, "nginx: missing field `httpServices`"),
        ];
        for (text, why) in rows {
            let refused = raw(text).nginx().unwrap_err().to_string();
            assert!(refused.starts_with("nginx: "), "{refused}, and not {why}");
            assert_eq!(raw(text).site(), Ok(None), "{text}");
        }
    }

    // rule CHK-8
    #[test]
    fn chk_8_a_volume_that_cannot_be_read_takes_nothing_with_it() {
        let snapshot = raw(r#"{"site": {"id": 1, "nodes": [], "volumes": [
                {"id": 7, "hostPath": null, "mode": "rw"}, {"hostPath": "/a", "mode": "rw"}, 8,
                {"id": 9, "hostPath": "/a", "mode": "rw"}]}}"#);
        assert_eq!(snapshot.site().unwrap().unwrap().id, SiteId(1));
        let told = |it: &ListedVolume| match &it.volume {
            Ok(volume) => format!("{}: {}", it.id, volume.host_path),
            Err(why) => format!("{}: {why}", it.id),
        };
        let told: Vec<String> = snapshot.volumes().iter().map(told).collect();
        let refused = "7: site.volumes[0].hostPath: invalid type: null, expected a string";
        assert_eq!(told, [refused, "9: /a"]);
        for text in ["{}", r#"{"site": {"volumes": null}}"#] {
            assert_eq!(raw(text).volumes(), []);
        }
    }

    #[test]
    fn what_the_manager_writes_is_what_an_agent_reads() {
        let service = HttpService {
            id: Some(7),
            internal_port: 3000,
            container: Backend {
                ipv4_address: "10.0.0.5".to_owned(),
            },
            external_hostname: "web".to_owned(),
            backend_protocol: "http".to_owned(),
            auth_required: false,
            external_domain: ServiceDomain {
                name: "example.com".to_owned(),
                auth_server: None,
            },
        };
        let snapshot = Snapshot {
            site: None,
            nginx: Nginx {
                http_services: vec![service],
                ..Nginx::default()
            },
            ..Snapshot::default()
        };
        let text = String::from_utf8(snapshot.to_json()).unwrap();
        assert!(
            text.contains(r#"{"id":7,"internalPort":3000,"container":{"ipv4Address":"#),
            "{text}"
        );
        assert_eq!(raw(&text).nginx().unwrap(), snapshot.nginx);
    }
}
