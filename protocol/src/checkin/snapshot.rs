//! A site's desired configuration, as sent by its Manager.
//!
//! The Manager serializes a [`Snapshot`]. An agent stores the bytes as a [`RawSnapshot`] and parses
//! each section separately, so that it can name an invalid field and still apply the other sections
//! (CHK-8). Unknown fields are ignored.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{SiteId, VolumeId};

/// A snapshot as the Manager builds it. Field order affects the entity tag (MGR-2).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    /// Null until the site has been created.
    pub site: Option<Site>,
    pub nginx: Nginx,
    /// The result of the host's claim to run the mail server. Present only if the host made a
    /// claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mail_status: Option<MailStatus>,
    /// The mail configuration. Present only for the host that holds the claim (MAIL-1).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mail: Option<Mail>,
}

impl Snapshot {
    /// Serializes the snapshot. The entity tag is computed from these bytes.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a snapshot always serializes to JSON")
    }
}

/// A site's network and its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Site {
    pub id: SiteId,
    /// A display name.
    pub name: Option<String>,
    /// The internal DNS domain.
    pub internal_domain: Option<String>,
    /// The first and last address of the DHCP pool, such as `10.0.0.100,10.0.0.200`.
    pub dhcp_range: Option<String>,
    /// For example, `255.255.255.0`.
    pub subnet_mask: Option<String>,
    /// The default gateway.
    pub gateway: Option<String>,
    /// Upstream DNS servers, separated by commas.
    pub dns_forwarders: Option<String>,
    pub nodes: Vec<Node>,
    /// Directories that must exist. Older Managers omit this field. Agents parse each entry
    /// separately with [`RawSnapshot::volumes`].
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Vec<Volume>>,
}

/// A machine in a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub name: String,
    /// Null until the address is known.
    pub ipv4_address: Option<String>,
    /// The node's containers that have an address.
    pub containers: Vec<Container>,
}

/// A container that has an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    pub hostname: String,
    /// May include a prefix length, as in `10.0.0.5/24`.
    pub ipv4_address: String,
    pub mac_address: Option<String>,
}

/// A host directory in which a container stores its data (VOL-1).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    pub id: VolumeId,
    pub host_path: String,
    /// `rw` for read-write. Any other value means read-only.
    pub mode: String,
    /// The directory's owner.
    #[serde(default)]
    pub uid: Option<u32>,
    /// The directory's group.
    #[serde(default)]
    pub gid: Option<u32>,
}

/// An entry in a site's volume list. An invalid entry retains its ID, so that the error can be
/// reported to the Manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedVolume {
    pub id: VolumeId,
    pub volume: Result<Volume, SnapshotPartError>,
}

/// The configuration of a site's web server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Nginx {
    /// Name-based virtual hosts.
    pub http_services: Vec<HttpService>,
    /// Forwarded TCP and UDP ports.
    pub stream_services: Vec<StreamService>,
    /// Every domain that belongs to a virtual host or to the site itself.
    pub external_domains: Vec<Domain>,
}

/// A virtual host that proxies to a container's web server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpService {
    /// Older Managers omit the ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// The container's port.
    pub internal_port: u16,
    pub container: Backend,
    /// The first label of the public host name.
    pub external_hostname: String,
    /// The container's protocol: `http` or `https`.
    pub backend_protocol: String,
    /// Whether requests must be authenticated.
    pub auth_required: bool,
    /// The domain part of the public host name.
    pub external_domain: ServiceDomain,
}

/// The address of a service's container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    /// May include a prefix length.
    pub ipv4_address: String,
}

/// The domain of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceDomain {
    pub name: String,
    /// The URL of the oauth2-proxy that authenticates the domain's users.
    pub auth_server: Option<String>,
}

/// A public port that is forwarded to a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StreamService {
    /// Older Managers omit the ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// The container's port.
    pub internal_port: u16,
    pub container: Backend,
    /// The site's port.
    pub external_port: u16,
    /// `udp`, or anything else for TCP.
    pub protocol: String,
}

/// An external domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    pub name: String,
}

crate::string_enum! {
    /// The result of a host's claim to run the mail server (MAIL-2).
    pub enum MailStatus ("mail status") {
        /// This host holds the claim.
        Holder = "holder",
        /// Another host holds the claim.
        Conflict = "conflict",
        /// The mail server cannot query the Manager's type of database.
        Unsupported = "unsupported",
        /// A required binary is not installed on the host.
        MissingPackages = "missing_packages",
    }
}

/// The mail host's configuration. The mail servers look up accounts and passwords directly in the
/// Manager's database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mail {
    /// The name announced to other mail servers. Defaults to the host's name.
    pub hostname: Option<String>,
    /// The relay for all outgoing mail. Without one, mail is delivered directly.
    pub relayhost: Option<Relayhost>,
    /// The maximum message size, in MiB.
    pub message_size_limit_mb: u32,
    /// The default account quota, in MiB. The database has already applied it.
    #[serde(default)]
    pub default_quota_mb: Option<u32>,
    /// The signing keys, one per domain.
    pub dkim: Vec<DkimKey>,
    /// Domains for which this host accepts mail.
    pub receive_domains: Vec<String>,
    /// All existing accounts. An account that leaves this list was deleted (MAIL-4).
    pub mailbox_ids: Vec<String>,
    pub db: MailDatabase,
    pub unsubscribe: Unsubscribe,
}

/// A relay for outgoing mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayhost {
    /// For example, `[relay.example.net]:587`.
    pub host: String,
    /// Set if the relay requires authentication.
    pub username: Option<String>,
    pub password: Option<PlaintextSecret>,
}

/// A domain's DKIM signing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DkimKey {
    pub domain: String,
    /// The public key is published at `<selector>._domainkey.<domain>`.
    pub selector: String,
    /// In PEM format.
    pub private_key: PlaintextSecret,
}

/// The database that holds the mail accounts. Its passwords are configured on the host (ENV-1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MailDatabase {
    /// `postgres`, `mysql` or `mariadb`.
    pub dialect: String,
    /// The database server. Defaults to the local host.
    pub host: Option<String>,
    pub port: Option<u16>,
    pub database: Option<String>,
    /// The database user for Dovecot.
    pub dovecot_user: String,
    /// The database user for Postfix.
    pub postfix_user: String,
}

/// Settings for one-click unsubscribe links (RFC 8058).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Unsubscribe {
    /// The base URL of the links, as sent by older Managers (MAIL-6).
    pub base_url: Option<String>,
    /// The active key creates new links. Links created with any of the keys are accepted.
    pub keys: Vec<UnsubscribeKey>,
}

/// A key for unsubscribe links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsubscribeKey {
    /// The key ID.
    pub kid: String,
    pub secret: PlaintextSecret,
    /// Whether new links use this key.
    pub active: bool,
}

/// A secret that the Manager sends unencrypted. It can be serialized, but `Debug` redacts it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PlaintextSecret(pub String);

impl fmt::Debug for PlaintextSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PlaintextSecret(redacted)")
    }
}

/// A snapshot's JSON text, of which only the top-level object has been validated. Cloning copies
/// the text.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawSnapshot(Box<RawValue>);

impl fmt::Debug for RawSnapshot {
    /// Omits the content, because a mail host's snapshot contains secrets.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RawSnapshot({} bytes)", self.as_str().len())
    }
}

/// A snapshot field that is missing or has the wrong type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub struct SnapshotPartError {
    /// The field's path, such as `nginx.httpServices[0].externalDomain`.
    pub field: String,
    /// A description of the error.
    pub why: String,
}

/// The unparsed sections of a snapshot.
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
    /// Wraps JSON text. Fails unless it is an object.
    pub fn new(json: Box<RawValue>) -> Result<Self, SnapshotPartError> {
        let raw = Self(json);
        raw.parts()?;
        Ok(raw)
    }

    pub fn as_str(&self) -> &str {
        self.0.get()
    }

    fn parts(&self) -> Result<Parts<'_>, SnapshotPartError> {
        serde_json::from_str(self.0.get()).map_err(|error| SnapshotPartError {
            field: "data".to_owned(),
            why: message_without_position(&error),
        })
    }

    /// Parses the `site` section. Returns `None` if it is null or absent.
    pub fn site(&self) -> Result<Option<Site>, SnapshotPartError> {
        let part = self.parts()?.site;
        part.map(|part| parse_part("site", part)).transpose()
    }

    /// Parses each of the site's volumes separately. Entries without an ID are skipped.
    pub fn volumes(&self) -> Vec<ListedVolume> {
        #[derive(Default, Deserialize)]
        struct Volumes<'a> {
            #[serde(borrow, default)]
            volumes: Vec<&'a RawValue>,
        }
        #[derive(Deserialize)]
        struct IdOnly {
            id: VolumeId,
        }
        let site = self.parts().ok().and_then(|parts| parts.site);
        let list = site.and_then(|site| serde_json::from_str::<Volumes<'_>>(site.get()).ok());
        let volumes = list
            .unwrap_or_default()
            .volumes
            .into_iter()
            .enumerate()
            .filter_map(|(index, part)| {
                let IdOnly { id } = serde_json::from_str(part.get()).ok()?;
                let volume = parse_part(&format!("site.volumes[{index}]"), part);
                Some(ListedVolume { id, volume })
            });
        volumes.collect()
    }

    /// Parses the `nginx` section, which is required.
    pub fn nginx(&self) -> Result<Nginx, SnapshotPartError> {
        match self.parts()?.nginx {
            Some(part) => parse_part("nginx", part),
            None => Err(SnapshotPartError {
                field: "nginx".to_owned(),
                why: "it is missing".to_owned(),
            }),
        }
    }

    /// Parses the result of the host's mail claim. Returns `None` if the host made no claim.
    ///
    /// # Errors
    /// Fails if this version does not know the value.
    pub fn mail_status(&self) -> Result<Option<MailStatus>, SnapshotPartError> {
        let part = self.parts()?.mail_status;
        part.map(|part| parse_part("mailStatus", part)).transpose()
    }

    /// Parses the `mail` section. Returns `None` unless this is the mail host.
    pub fn mail(&self) -> Result<Option<Mail>, SnapshotPartError> {
        let part = self.parts()?.mail;
        part.map(|part| parse_part("mail", part)).transpose()
    }
}

impl PartialEq for RawSnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for RawSnapshot {}

fn parse_part<T: DeserializeOwned>(name: &str, part: &RawValue) -> Result<T, SnapshotPartError> {
    let mut reader = serde_json::Deserializer::from_str(part.get());
    serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let path = error.path().to_string();
        let field = match path.as_str() {
            "." => name.to_owned(),
            path => format!("{name}.{path}"),
        };
        SnapshotPartError {
            field,
            why: message_without_position(error.inner()),
        }
    })
}

/// Returns serde_json's message without the line and column, which refer to text that the user
/// never sees.
fn message_without_position(error: &serde_json::Error) -> String {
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

    // rule CHK-8: the error names the invalid field, and the other section still parses.
    #[test]
    fn chk_8_invalid_section_does_not_affect_others() {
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
        for (text, expected) in rows {
            let error = raw(text).nginx().unwrap_err().to_string();
            assert!(error.starts_with("nginx: "), "{error}; expected {expected}");
            assert_eq!(raw(text).site(), Ok(None), "{text}");
        }
    }

    // rule CHK-8
    #[test]
    fn chk_8_invalid_volume_does_not_affect_others() {
        let snapshot = raw(r#"{"site": {"id": 1, "nodes": [], "volumes": [
                {"id": 7, "hostPath": null, "mode": "rw"}, {"hostPath": "/a", "mode": "rw"}, 8,
                {"id": 9, "hostPath": "/a", "mode": "rw"}]}}"#);
        assert_eq!(snapshot.site().unwrap().unwrap().id, SiteId(1));
        let describe = |it: &ListedVolume| match &it.volume {
            Ok(volume) => format!("{}: {}", it.id, volume.host_path),
            Err(error) => format!("{}: {error}", it.id),
        };
        let descriptions: Vec<String> = snapshot.volumes().iter().map(describe).collect();
        let expected_error = "7: site.volumes[0].hostPath: invalid type: null, expected a string";
        assert_eq!(descriptions, [expected_error, "9: /a"]);
        for text in ["{}", r#"{"site": {"volumes": null}}"#] {
            assert_eq!(raw(text).volumes(), []);
        }
    }

    #[test]
    fn snapshot_round_trips_from_manager_to_agent() {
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
