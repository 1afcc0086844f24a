//! The settings that a run starts with, and its observations of the host.

use core::net::Ipv4Addr;
use std::collections::BTreeMap;

use protocol::checkin::{Group, Service, SiteId};
use protocol::pbx::sync::UnitState;

use super::mail_settings::MailSettings;

/// The settings of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootFacts {
    pub site: SiteId,
    /// The enabled groups, in the configured order (ENV-1).
    pub groups: Vec<Group>,
    /// Whether the Manager runs on this host. If so, nginx must serve the Manager's pages before
    /// the first site exists.
    pub is_with_manager: bool,
    /// The path of the operator's CA certificates.
    pub ca_file: Option<String>,
    pub mail: MailSettings,
}

impl BootFacts {
    /// The services of the enabled groups, in the order in which they are reported.
    pub fn services(&self) -> impl Iterator<Item = Service> {
        Service::ALL
            .iter()
            .copied()
            .filter(|service| self.groups.contains(&service.group()))
    }
}

/// The host's current state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observation {
    /// The kernel's host name.
    pub hostname: String,
    /// The first non-loopback address.
    pub address: Option<Ipv4Addr>,
    /// The states of the services' units. Units that systemd does not report are absent.
    pub states: BTreeMap<Service, UnitState>,
    /// Binaries that the enabled groups need but that are not installed.
    pub missing: Vec<String>,
}
