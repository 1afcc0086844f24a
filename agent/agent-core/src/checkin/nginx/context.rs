//! The values that nginx's template reads.

use std::collections::BTreeSet;

use serde::Serialize;

use super::capacity::{Capacity, UDP_LIMIT_LOG};
use super::entries::{Access, Entries, StreamEntry};
use super::own_settings::OwnSettings;
use super::{Build, DOCUMENTATION, SHARE, servers};
use crate::checkin::facts::BootFacts;
use crate::checkin::host_task::HostState;
use crate::checkin::last_use;

/// The URL prefix that is reserved for the agent's pages on every host name.
const PAGES_PATH: &str = "/.opensource-agent/";

/// The parts of the configuration that do not depend on the loaded one.
pub(super) struct Inputs<'a> {
    pub(super) entries: &'a Entries,
    pub(super) streams: &'a [&'a StreamEntry],
    pub(super) build: Build,
    pub(super) capacity: Capacity,
    pub(super) own: &'a OwnSettings,
    pub(super) facts: &'a BootFacts,
    pub(super) host_state: &'a HostState,
}

#[derive(Serialize)]
pub(super) struct TemplateContext<'a> {
    build: Build,
    capacity: Capacity,
    udp_limit_log: &'static str,
    share: &'static str,
    pages_path: &'static str,
    last_use_log: &'static str,
    has_host_ids: bool,
    has_stream_ids: bool,
    /// The operator's stream settings may use the agent's log format, also without services.
    has_stream_block: bool,
    /// `access_log off` also disables the logs that the agent reads.
    access_log_is_off: bool,
    stream_log_is_off: bool,
    sends_backend_name: bool,
    intercepts_errors: bool,
    setup_target: Option<String>,
    ca_file: Option<OwnCas<'a>>,
    has_ipv6: bool,
    site: String,
    hosts: Vec<Host<'a>>,
    domains: Vec<Domain<'a>>,
    streams: Vec<Stream>,
}

#[derive(Serialize)]
struct OwnCas<'a> {
    path: &'a str,
    mark: String,
}

#[derive(Serialize)]
struct Host<'a> {
    id: Option<u64>,
    name: &'a str,
    certificate: String,
    mark: String,
    key: String,
    is_https: bool,
    backend: String,
    access: &'static str,
    auth_server: Option<&'a str>,
    /// The name that the authentication server's certificate must have.
    verified_name: Option<&'a str>,
}

#[derive(Serialize)]
struct Domain<'a> {
    name: &'a str,
    certificate: String,
    mark: String,
    key: String,
}

#[derive(Serialize)]
struct Stream {
    id: Option<u64>,
    port: u16,
    is_udp: bool,
    backend: String,
}

impl<'a> Inputs<'a> {
    /// `mark` gives the fingerprint of a domain's certificate; `None` omits the domain.
    pub(super) fn context(
        &self,
        unusable_servers: &BTreeSet<&String>,
        mark: &dyn Fn(&str) -> Option<String>,
    ) -> TemplateContext<'a> {
        let (entries, own, host_state) = (self.entries, self.own, self.host_state);
        let domains = entries.domains.iter().filter_map(|name| {
            let (certificate, key) = host_state.certificate_files(name);
            Some(Domain {
                name,
                certificate,
                mark: mark(name)?,
                key,
            })
        });
        let streams = self.streams.iter().map(|stream| Stream {
            id: stream.id,
            port: stream.port,
            is_udp: stream.is_udp,
            backend: stream.backend.to_string(),
        });
        let ca_file = host_state.ca_file.as_ref().and_then(|it| it.as_ref().ok());

        TemplateContext {
            build: self.build,
            capacity: self.capacity,
            udp_limit_log: UDP_LIMIT_LOG,
            share: SHARE,
            pages_path: PAGES_PATH,
            last_use_log: last_use::LOG,
            has_host_ids: entries.hosts.iter().any(|host| host.id.is_some()),
            has_stream_ids: self.streams.iter().any(|stream| stream.id.is_some()),
            has_stream_block: !self.streams.is_empty() || own.has_stream_block(),
            access_log_is_off: own.sets_to("http", "access_log", "off"),
            stream_log_is_off: own.sets_to("stream", "access_log", "off"),
            sends_backend_name: self.sends_backend_name(),
            intercepts_errors: own.sets_to("http", "proxy_intercept_errors", "on"),
            setup_target: servers::setup_target(entries, self.facts, host_state)
                .filter(|url| url.starts_with("http:") || own.verification_without_cas().is_none()),
            ca_file: ca_file.map(|file| OwnCas {
                path: &file.path,
                mark: format!("{:.16}", file.fingerprint().to_string()),
            }),
            has_ipv6: host_state.has_ipv6(),
            site: if host_state.files.contains_key(DOCUMENTATION) {
                DOCUMENTATION.to_owned()
            } else {
                format!("{SHARE}/site")
            },
            hosts: self.hosts(unusable_servers, mark),
            domains: domains.collect(),
            streams: streams.collect(),
        }
    }

    /// The operator's choice of the name stays. With verification, the name would also change which
    /// certificates nginx accepts (SVC-20).
    fn sends_backend_name(&self) -> bool {
        let own = self.own;
        self.entries.hosts.iter().any(|host| host.is_https)
            && !own.sets("http", "proxy_ssl_name")
            && !own.sets_to("http", "proxy_ssl_server_name", "off")
            && !own.sets_to("http", "proxy_ssl_verify", "on")
    }

    fn hosts(
        &self,
        unusable_servers: &BTreeSet<&String>,
        mark: &dyn Fn(&str) -> Option<String>,
    ) -> Vec<Host<'a>> {
        let hosts = self.entries.hosts.iter().filter_map(|host| {
            let mark = mark(&host.domain)?;
            let (certificate, key) = self.host_state.certificate_files(&host.domain);
            let (access, auth_server) = match &host.access {
                Access::Public => ("public", None),
                Access::Authenticated(server) if !unusable_servers.contains(server) => {
                    ("authenticated", Some(server.as_str()))
                }
                Access::Authenticated(_) | Access::Closed => ("closed", None),
            };
            Some(Host {
                id: host.id,
                name: &host.name,
                certificate,
                mark,
                key,
                is_https: host.is_https,
                backend: host.backend.to_string(),
                access,
                auth_server,
                verified_name: auth_server.and_then(servers::verified_name),
            })
        });
        hosts.collect()
    }
}
