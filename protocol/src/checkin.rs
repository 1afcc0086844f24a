//! The check-in protocol: one call, `POST /api/v1/agents`, which tells a Manager how a site's host is and brings back what the
//! host should serve, unless that is what it has.
//!
//! Its other side is a program of others, so what it can see is kept to the byte: the order of members, the tag as it came. And
//! since that program says more with every version, and leaves out what it has no row for, a snapshot is read part by part: a
//! part that cannot be read ends the service that needs it and no other (CHK-8).
//!
//! - [`snapshot`]: what a site should have.
//! - [`reply`]: what an answer says.

pub mod reply;
pub mod snapshot;

use core::net::Ipv4Addr;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use reply::{Refusal, Reply, read_reply};
pub use snapshot::{MailStatus, PartRefused, RawSnapshot, Snapshot};

use crate::hash::Sha256Hex;
pub use crate::pbx::sync::UnitState;
use crate::time::UnixSeconds;
use crate::words::{closed_words, serde_by_text};

/// The path of a check-in. It hangs off the Manager's root, not off the portal's base path (CHK-2).
pub const PATH: &str = "/api/v1/agents";
/// Bytes of an answer (CHK-10).
pub const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Bytes of a check-in's body; the Manager reads no more.
pub const REPORT_BYTES_MAX: usize = 100 * 1024;
/// Bytes of a tag that is kept; the Manager's have 66.
const TAG_BYTES_MAX: usize = 1024;

closed_words! {
    /// Services that are enabled together (ENV-1).
    pub enum Group ("service group") {
        /// The web server.
        Nginx = "nginx",
        /// Names and addresses of the site.
        Dnsmasq = "dnsmasq",
        /// The mail server, on the one host that holds the claim.
        Mail = "mail",
    }
}

closed_words! {
    /// A service that is looked after, in the order in which it is reported.
    pub enum Service ("service") {
        /// nginx.
        Nginx = "nginx",
        /// dnsmasq.
        Dnsmasq = "dnsmasq",
        /// OpenDKIM, which signs mail.
        Opendkim = "opendkim",
        /// Dovecot, which keeps mail.
        Dovecot = "dovecot",
        /// Postfix, which moves mail.
        Postfix = "postfix",
        /// What adds the headers of unsubscription to mail.
        MailHelper = "opensource-mail-helper",
    }
}

impl Service {
    /// The group that it is enabled with.
    pub const fn group(self) -> Group {
        match self {
            Self::Nginx => Group::Nginx,
            Self::Dnsmasq => Group::Dnsmasq,
            Self::Opendkim | Self::Dovecot | Self::Postfix | Self::MailHelper => Group::Mail,
        }
    }
}

closed_words! {
    /// What came of the last try to put a service's configuration into force (SVC-3).
    pub enum LastApply ("result of an apply") {
        /// It is in force.
        Success = "success",
        /// It is not, or not all of it.
        Failure = "failure",
        /// There was none, or nobody knows how it ended.
        Unknown = "unknown",
    }
}

/// A site's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SiteId(pub u64);

impl fmt::Display for SiteId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A volume's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VolumeId(pub u64);

impl fmt::Display for VolumeId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A check-in: the body, and the tag of what the host has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckIn {
    /// What stands in `If-None-Match`; without one a snapshot comes (CHK-3).
    pub tag: Option<EntityTag>,
    /// The body.
    pub report: Arc<Report>,
}

/// The body of a check-in. The order of its members is that of the original (CHK-2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The site that the host serves.
    pub site_id: SiteId,
    /// The host's name, as its kernel has it.
    pub hostname: String,
    /// The host's clock.
    pub current_time: Seconds,
    /// Its address; null while it has none.
    pub ipv4_address: Option<Ipv4Addr>,
    /// How each service of the enabled groups is.
    pub services: BTreeMap<Service, ServiceReport>,
    /// What is enabled there, in the order of its settings.
    pub enabled_services: Vec<Group>,
    /// Programs of these groups that the host does not have.
    pub missing_binaries: Vec<String>,
    /// What came of volumes since the last check-in that was answered (VOL-3).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<VolumeId, VolumeResult>,
}

impl Report {
    /// Its bytes: compact JSON, the same for the same report.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a report's keys are words and numbers")
    }
}

/// Seconds since 1970, as a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Seconds(pub u64);

impl From<UnixSeconds> for Seconds {
    fn from(seconds: UnixSeconds) -> Self {
        Self(seconds.0)
    }
}

/// How a service is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceReport {
    /// The state of its systemd unit; `unknown` while systemd does not say.
    #[serde(with = "state_or_unknown")]
    pub state: Option<UnitState>,
    /// What came of its configuration.
    pub last_apply: LastApply,
    /// What is missing, or why it failed. The original has no such member, and its Manager keeps it as it comes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

mod state_or_unknown {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::UnitState;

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
        let word = String::deserialize(deserializer)?;
        match word.as_str() {
            UNKNOWN => Ok(None),
            word => word.parse().map(Some).map_err(serde::de::Error::custom),
        }
    }
}

/// What came of a volume's directory (VOL-3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeResult {
    /// Whether it is there as it was wanted.
    pub applied: bool,
    /// Why not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A snapshot's tag, as the Manager wrote it: sent back byte for byte (CHK-3).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EntityTag(String);

/// Bytes that cannot stand in a header again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a tag must have 1 to {TAG_BYTES_MAX} printable ASCII characters")]
pub struct TagRefused;

impl EntityTag {
    /// The Manager's tag of a snapshot: a strong one over its bytes (MGR-2).
    pub fn of(snapshot: &[u8]) -> Self {
        Self(format!("\"{}\"", Sha256Hex::of(snapshot)))
    }

    /// As it stands in a header.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for EntityTag {
    type Err = TagRefused;

    fn from_str(text: &str) -> Result<Self, TagRefused> {
        let is_printable = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        // Space around it is not the header's value.
        let is_whole = text.trim() == text && (1..=TAG_BYTES_MAX).contains(&text.len());
        (is_printable && is_whole)
            .then(|| Self(text.to_owned()))
            .ok_or(TagRefused)
    }
}

impl fmt::Display for EntityTag {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

serde_by_text!(EntityTag, "an entity tag");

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
    fn chk_2_a_report_has_its_members_in_the_order_of_the_original() {
        let mut report = report();
        assert_eq!(
            String::from_utf8(report.to_json()).unwrap(),
            r#"{"siteId":1,"hostname":"agent-a","currentTime":1771234560,"ipv4Address":"10.254.1.5","services":{"nginx":{"state":"active","lastApply":"success"},"dnsmasq":{"state":"unknown","lastApply":"unknown"}},"enabledServices":["nginx","dnsmasq"],"missingBinaries":[]}"#
        );
        let refused = VolumeResult {
            applied: false,
            message: Some("no room".to_owned()),
        };
        let applied = VolumeResult {
            applied: true,
            message: None,
        };
        report.volumes = BTreeMap::from([(VolumeId(43), refused), (VolumeId(42), applied)]);
        let text = String::from_utf8(report.to_json()).unwrap();
        let volumes =
            r#""volumes":{"42":{"applied":true},"43":{"applied":false,"message":"no room"}}}"#;
        assert!(text.ends_with(volumes), "{text}");
        assert_eq!(serde_json::from_str::<Report>(&text).unwrap(), report);
    }

    // rule MGR-2: the original's tag of a site that nobody has made yet.
    #[test]
    fn mgr_2_a_tag_is_the_hash_of_the_snapshots_bytes() {
        let nothing = Snapshot::default().to_json();
        assert_eq!(
            String::from_utf8(nothing.clone()).unwrap(),
            r#"{"site":null,"nginx":{"httpServices":[],"streamServices":[],"externalDomains":[]}}"#
        );
        assert_eq!(
            EntityTag::of(&nothing).as_str(),
            "\"62cbc55442fbf0a477c09061ca318652a9f55564b7b4fa646d7764de7c3ad3b9\""
        );
    }

    // rule CHK-3: whatever a header may hold comes back as it was; what it may not is no tag.
    #[test]
    fn chk_3_a_tag_is_kept_as_it_came() {
        for text in ["\"e1\"", "W/\"e1\"", "e1", "\"a b\", \"c\""] {
            assert_eq!(text.parse::<EntityTag>().unwrap().as_str(), text);
        }
        for text in ["", " \"e1\"", "a\nb", "é", &"x".repeat(1025)] {
            assert_eq!(text.parse::<EntityTag>(), Err(TagRefused), "{text:?}");
        }
    }
}
