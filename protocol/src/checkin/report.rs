//! The body of a check-in, as it is sent.

use core::net::Ipv4Addr;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::checkin::{
    Group, Report, Seconds, Service, ServiceReport, SiteId, VolumeId, VolumeResult,
};

/// The `mailStatus` of a claim holder from which the Manager withholds the `mail` section, because
/// it is remote and uses no TLS.
pub const INSECURE_TRANSPORT: &str = "insecure_transport";

crate::string_enum! {
    /// A daemon in a report, in the order of the original agent. One that is no [`Service`] is
    /// managed together with one.
    pub enum Daemon ("service") {
        Nginx = "nginx",
        Dnsmasq = "dnsmasq",
        Opendkim = "opendkim",
        Dovecot = "dovecot",
        Postsrsd = "postsrsd",
        Postfix = "postfix",
        MailHelper = "opensource-mail-helper",
    }
}

impl Daemon {
    fn of(service: Service) -> Self {
        match service {
            Service::Nginx => Self::Nginx,
            Service::Dnsmasq => Self::Dnsmasq,
            Service::Opendkim => Self::Opendkim,
            Service::Dovecot => Self::Dovecot,
            Service::Postfix => Self::Postfix,
            Service::MailHelper => Self::MailHelper,
        }
    }
}

/// A [`Report`] and the daemons that are no service, in the form in which they are sent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Body<'a> {
    site_id: SiteId,
    hostname: &'a str,
    current_time: Seconds,
    ipv4_address: Option<Ipv4Addr>,
    services: BTreeMap<Daemon, &'a ServiceReport>,
    enabled_services: &'a [Group],
    missing_binaries: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    volumes: &'a BTreeMap<VolumeId, VolumeResult>,
}

impl Report {
    /// Serializes the report as compact, deterministic JSON. `others` are listed among the
    /// services.
    pub fn to_json(&self, others: &[(Daemon, ServiceReport)]) -> Vec<u8> {
        let services = self
            .services
            .iter()
            .map(|(service, status)| (Daemon::of(*service), status));
        let others = others.iter().map(|(daemon, status)| (*daemon, status));
        let body = Body {
            site_id: self.site_id,
            hostname: &self.hostname,
            current_time: self.current_time,
            ipv4_address: self.ipv4_address,
            services: services.chain(others).collect(),
            enabled_services: &self.enabled_services,
            missing_binaries: &self.missing_binaries,
            volumes: &self.volumes,
        };
        serde_json::to_vec(&body).expect("a report's map keys are strings or integers")
    }
}
