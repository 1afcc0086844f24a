//! The check-in protocol. Its main request, `POST /api/v1/agents`, reports a host's state to the
//! Manager. The response is the host's desired configuration, unless the host already has it.
//!
//! The Manager is third-party software, so field order and entity tags are preserved byte for byte.
//! New Manager versions add fields, and a Manager omits data that its database lacks. A snapshot is
//! therefore parsed section by section, and an invalid section fails only the service that needs it
//! (CHK-8).
//!
//! - [`snapshot`]: a site's desired configuration.
//! - `reply`: response parsing.

mod reply;
pub mod report;
pub mod snapshot;

use core::net::Ipv4Addr;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use reply::{CheckInErrorResponse, Reply, read_reply};

use crate::hash::Sha256Hex;
use crate::pbx::sync::UnitState;
use crate::string_enum::serde_as_string;
use crate::time::UnixSeconds;

/// The check-in path, relative to the Manager's root URL. The portal's base path does not apply
/// (CHK-2).
pub const PATH: &str = "/api/v1/agents";
/// Maximum size of a response body (CHK-10).
pub const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of a request body that the Manager accepts.
pub const REPORT_BYTES_MAX: usize = 100 * 1024;
/// Maximum length of a stored entity tag. The Manager's tags are 66 bytes long.
const TAG_BYTES_MAX: usize = 1024;

/// The path to which a host posts, without a body, that a service has been used (CHK-12).
pub fn last_access_path(service_id: u64) -> String {
    format!("/api/v1/services/{service_id}/last-access")
}

/// The service ID in a path from [`last_access_path`].
pub fn parse_last_access_path(path: &str) -> Option<u64> {
    let rest = path.strip_prefix("/api/v1/services/")?;
    rest.strip_suffix("/last-access")?.parse().ok()
}

crate::string_enum! {
    /// Services that are enabled together (ENV-1).
    pub enum Group ("service group") {
        /// The web server.
        Nginx = "nginx",
        /// DNS and DHCP for the site.
        Dnsmasq = "dnsmasq",
        /// The mail server, which runs only on the host that holds the mail claim.
        Mail = "mail",
    }
}

crate::string_enum! {
    /// A managed service. Reports list services in this order.
    pub enum Service ("service") {
        Nginx = "nginx",
        Dnsmasq = "dnsmasq",
        /// OpenDKIM, which signs mail.
        Opendkim = "opendkim",
        /// Dovecot, which stores mail.
        Dovecot = "dovecot",
        /// Postfix, which transfers mail.
        Postfix = "postfix",
        /// The helper that adds unsubscribe headers to mail.
        MailHelper = "opensource-mail-helper",
    }
}

impl Service {
    /// The group that enables this service.
    pub const fn group(self) -> Group {
        match self {
            Self::Nginx => Group::Nginx,
            Self::Dnsmasq => Group::Dnsmasq,
            Self::Opendkim | Self::Dovecot | Self::Postfix | Self::MailHelper => Group::Mail,
        }
    }
}

crate::string_enum! {
    /// The result of the last attempt to apply a service's configuration (SVC-3).
    pub enum LastApply ("result of an apply") {
        Success = "success",
        /// The configuration was not applied, or only partly.
        Failure = "failure",
        /// No attempt was made, or its result is unknown.
        Unknown = "unknown",
    }
}

/// The Manager's ID of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SiteId(pub u64);

impl fmt::Display for SiteId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The Manager's ID of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VolumeId(pub u64);

impl fmt::Display for VolumeId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A check-in request: the report and the entity tag of the host's current snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckIn {
    /// The value of `If-None-Match`. Without it, the Manager always sends a snapshot (CHK-3).
    pub tag: Option<EntityTag>,
    pub report: Arc<Report>,
}

/// The body of a check-in. Fields are in the same order as in the original agent (CHK-2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub site_id: SiteId,
    /// The kernel's host name.
    pub hostname: String,
    /// The host's clock.
    pub current_time: Seconds,
    /// Null until the host has an address.
    pub ipv4_address: Option<Ipv4Addr>,
    /// The status of each service in the enabled groups.
    pub services: BTreeMap<Service, ServiceReport>,
    /// The enabled groups, in the order of the host's settings.
    pub enabled_services: Vec<Group>,
    /// Binaries that the enabled groups need but that are not installed.
    pub missing_binaries: Vec<String>,
    /// Volume results since the last successful check-in (VOL-3).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<VolumeId, VolumeResult>,
}

/// A Unix timestamp in seconds, serialized as a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Seconds(pub u64);

impl From<UnixSeconds> for Seconds {
    fn from(seconds: UnixSeconds) -> Self {
        Self(seconds.0)
    }
}

/// The status of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceReport {
    /// The state of the systemd unit. `None` is sent as `unknown`.
    #[serde(with = "state_or_unknown")]
    pub state: Option<UnitState>,
    pub last_apply: LastApply,
    /// The missing prerequisite or the cause of a failure. The original agent does not send this
    /// field, but the Manager stores it unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

mod state_or_unknown {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::pbx::sync::UnitState;

    const UNKNOWN: &str = "unknown";

    pub(super) fn serialize<S: Serializer>(
        state: &Option<UnitState>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(state.map_or(UNKNOWN, |state| state.as_str()))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<UnitState>, D::Error> {
        let text = String::deserialize(deserializer)?;
        match text.as_str() {
            UNKNOWN => Ok(None),
            text => text.parse().map(Some).map_err(serde::de::Error::custom),
        }
    }
}

/// The result of creating a volume's directory (VOL-3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeResult {
    /// Whether the directory exists as specified.
    pub applied: bool,
    /// The cause of a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A snapshot's `ETag`, which the agent sends back byte for byte (CHK-3).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EntityTag(String);

/// An entity tag that cannot be sent back in a header.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a tag must have 1 to {TAG_BYTES_MAX} printable ASCII characters")]
pub struct InvalidEntityTag;

impl EntityTag {
    /// Computes the strong entity tag of a serialized snapshot, as the Manager does (MGR-2).
    pub fn of(snapshot: &[u8]) -> Self {
        Self(format!("\"{}\"", Sha256Hex::of(snapshot)))
    }

    /// The header value.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for EntityTag {
    type Err = InvalidEntityTag;

    fn from_str(text: &str) -> Result<Self, InvalidEntityTag> {
        let is_printable = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        // Surrounding whitespace is not part of a header value.
        let is_well_formed = text.trim() == text && (1..=TAG_BYTES_MAX).contains(&text.len());
        if is_printable && is_well_formed {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidEntityTag)
        }
    }
}

impl fmt::Display for EntityTag {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

serde_as_string!(EntityTag, "an entity tag");

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let nginx = ServiceReport {
            state: Some(UnitState::Active),
            last_apply: LastApply::Success,
            detail: None,
        };
        let dnsmasq = ServiceReport {
            state: None,
            last_apply: LastApply::Unknown,
            detail: None,
        };
        Report {
            site_id: SiteId(1),
            hostname: "agent-a".to_owned(),
            current_time: Seconds(1_771_234_560),
            ipv4_address: Some([10, 254, 1, 5].into()),
            services: BTreeMap::from([(Service::Dnsmasq, dnsmasq), (Service::Nginx, nginx)]),
            enabled_services: vec![Group::Nginx, Group::Dnsmasq],
            missing_binaries: Vec::new(),
            volumes: BTreeMap::new(),
        }
    }

    // rule CHK-2
    #[test]
    fn chk_2_report_field_order_matches_original_agent() {
        let mut report = report();
        assert_eq!(
            String::from_utf8(report.to_json(&[])).unwrap(),
            r#"{"siteId":1,"hostname":"agent-a","currentTime":1771234560,"ipv4Address":"10.254.1.5","services":{"nginx":{"state":"active","lastApply":"success"},"dnsmasq":{"state":"unknown","lastApply":"unknown"}},"enabledServices":["nginx","dnsmasq"],"missingBinaries":[]}"#
        );
        let failed = VolumeResult {
            applied: false,
            message: Some("no room".to_owned()),
        };
        let applied = VolumeResult {
            applied: true,
            message: None,
        };
        report.volumes = BTreeMap::from([(VolumeId(43), failed), (VolumeId(42), applied)]);
        let text = String::from_utf8(report.to_json(&[])).unwrap();
        let volumes =
            r#""volumes":{"42":{"applied":true},"43":{"applied":false,"message":"no room"}}}"#;
        assert!(text.ends_with(volumes), "{text}");
        assert_eq!(serde_json::from_str::<Report>(&text).unwrap(), report);
    }

    #[test]
    fn postsrsd_is_listed_before_postfix() {
        let mut report = report();
        let status = report.services[&Service::Nginx].clone();
        let misleading = ServiceReport {
            detail: Some(r#""postfix":{"#.to_owned()),
            ..status
        };
        report.services = [
            (Service::Dovecot, misleading),
            (Service::Postfix, status.clone()),
        ]
        .into();
        let text =
            String::from_utf8(report.to_json(&[(report::Daemon::Postsrsd, status)])).unwrap();
        let expected =
            r#"\"postfix\":{"},"postsrsd":{"state":"active","lastApply":"success"},"postfix":{"#;
        assert!(text.contains(expected), "{text}");
    }

    // rule MGR-2: the original Manager's tag for a site that does not exist yet.
    #[test]
    fn mgr_2_tag_is_hash_of_snapshot_bytes() {
        let empty_snapshot = snapshot::Snapshot::default().to_json();
        assert_eq!(
            String::from_utf8(empty_snapshot.clone()).unwrap(),
            r#"{"site":null,"nginx":{"httpServices":[],"streamServices":[],"externalDomains":[]}}"#
        );
        assert_eq!(
            EntityTag::of(&empty_snapshot).as_str(),
            "\"62cbc55442fbf0a477c09061ca318652a9f55564b7b4fa646d7764de7c3ad3b9\""
        );
    }

    // rule CHK-3: any valid header value is preserved, and anything else is rejected.
    #[test]
    fn chk_3_tag_is_preserved_verbatim() {
        for text in ["\"e1\"", "W/\"e1\"", "e1", "\"a b\", \"c\""] {
            assert_eq!(text.parse::<EntityTag>().unwrap().as_str(), text);
        }
        for text in ["", " \"e1\"", "a\nb", "é", &"x".repeat(1025)] {
            assert_eq!(text.parse::<EntityTag>(), Err(InvalidEntityTag), "{text:?}");
        }
    }
}
