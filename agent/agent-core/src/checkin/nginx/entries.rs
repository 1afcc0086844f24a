//! The valid nginx entries of a snapshot.

use core::net::SocketAddr;
use std::collections::BTreeSet;

use protocol::checkin::snapshot::RawSnapshot;

use super::own_settings::{OwnSettings, TRUSTED_CAS};
use super::servers::is_unverified_https;
use crate::checkin::field::{Field, Skipped};
use crate::checkin::render::RenderError;
use crate::checkin::values::{address, name, one_of, server};

/// nginx rounds the size of a hash bucket up to the CPU's cache line.
const CACHE_LINE_BYTES: u64 = 64;
/// A bucket with one name also has two pointers and the name's length.
const BUCKET_OVERHEAD_BYTES: u64 = 18;

#[derive(Default)]
pub(crate) struct Entries {
    pub(crate) hosts: Vec<HostEntry>,
    pub(crate) streams: Vec<StreamEntry>,
    pub(crate) domains: Vec<String>,
    pub(crate) skipped: Skipped,
    /// The site has no HTTP service, not even an invalid one. Only then can the default server
    /// lead to the Manager.
    pub(crate) is_new: bool,
}

pub(crate) struct HostEntry {
    pub(crate) id: Option<u64>,
    pub(crate) name: String,
    pub(crate) domain: String,
    pub(crate) is_https: bool,
    pub(crate) backend: SocketAddr,
    pub(crate) access: Access,
}

pub(crate) enum Access {
    Public,
    /// Requests are authenticated by the server at this URL.
    Authenticated(String),
    /// Authentication is required, or might be, but cannot be configured.
    Closed,
}

pub(crate) struct StreamEntry {
    pub(crate) id: Option<u64>,
    pub(crate) field: String,
    pub(crate) port: u16,
    pub(crate) is_udp: bool,
    pub(crate) backend: SocketAddr,
}

impl Entries {
    /// Fails only if a whole list is missing, which must not be taken for an empty one.
    pub(crate) fn read(snapshot: &RawSnapshot) -> Result<Self, RenderError> {
        let nginx = Field::section(snapshot, "nginx");
        if nginx.is_null() {
            return Err(nginx.error("it is missing"));
        }
        let services = nginx.get("httpServices").items()?;
        let mut entries = Self {
            is_new: services.is_empty(),
            ..Self::default()
        };
        let skipped = &mut entries.skipped;
        let mut names = BTreeSet::new();
        for service in &services {
            let Some(host) = host(service, skipped) else {
                continue;
            };
            if names.insert(host.name.clone()) {
                entries.hosts.push(host);
            } else {
                skipped.reasons.push(format!(
                    "{}.externalHostname: another service already uses {}",
                    service.path, host.name
                ));
            }
        }
        entries.streams = nginx
            .get("streamServices")
            .items()?
            .iter()
            .filter_map(|it| skipped.ok(stream(it)))
            .collect();
        let mut domains = BTreeSet::new();
        entries.domains = nginx
            .get("externalDomains")
            .items()?
            .iter()
            .filter_map(|it| skipped.ok(it.get("name").read(name)))
            .filter(|it| domains.insert(it.clone()))
            .collect();
        Ok(entries)
    }

    /// Skips the names that do not fit into the operator's `server_names_hash_bucket_size`. One of
    /// them would make nginx reject the whole file.
    pub(super) fn skip_oversized_names(&mut self, own: &OwnSettings) {
        const DIRECTIVE: &str = "server_names_hash_bucket_size";
        let (Some(setting), Some(size)) = (
            own.get("http", DIRECTIVE).first(),
            own.number("http", DIRECTIVE),
        ) else {
            return;
        };
        let size = size
            .div_ceil(CACHE_LINE_BYTES)
            .saturating_mul(CACHE_LINE_BYTES);
        let mut fits = |name: &str| {
            // nginx stores each label of a wildcard name separately.
            let bytes = match name.strip_prefix("*.") {
                Some(labels) => labels.split('.').map(str::len).max().unwrap_or(0),
                None => name.len(),
            };
            let fits = bytes as u64 + BUCKET_OVERHEAD_BYTES <= size;
            if !fits {
                self.skipped.reasons.push(format!(
                    "{name} is too long for `{DIRECTIVE}` in {}; remove that directive",
                    setting.source.path
                ));
            }
            fits
        };
        self.hosts.retain(|host| fits(&host.name));
        self.domains.retain(|name| fits(name));
    }

    /// Skips the hosts whose HTTPS backend or authentication server the operator wants verified,
    /// but without naming CAs. One of them would make nginx reject the whole file.
    pub(super) fn skip_unverifiable_hosts(&mut self, own: &OwnSettings) {
        let Some(setting) = own.verification_without_cas() else {
            return;
        };
        let needs_cas = |host: &mut HostEntry| match &host.access {
            Access::Public => host.is_https,
            Access::Authenticated(url) => host.is_https || is_unverified_https(url),
            Access::Closed => false,
        };
        for host in self.hosts.extract_if(.., needs_cas) {
            self.skipped.reasons.push(format!(
                "{} needs HTTPS, but `proxy_ssl_verify` in {} has no CAs; add `{TRUSTED_CAS}` there",
                host.name, setting.source.path
            ));
        }
    }

    pub(super) fn auth_servers(&self) -> BTreeSet<&str> {
        let urls = self.hosts.iter().filter_map(|host| match &host.access {
            Access::Authenticated(url) => Some(url.as_str()),
            Access::Public | Access::Closed => None,
        });
        urls.collect()
    }

    pub(crate) fn domains_needed(&self) -> BTreeSet<String> {
        self.hosts
            .iter()
            .map(|host| &host.domain)
            .chain(&self.domains)
            .cloned()
            .collect()
    }
}

fn host(service: &Field<'_>, skipped: &mut Skipped) -> Option<HostEntry> {
    let domain = skipped.ok(service.get("externalDomain").get("name").read(name))?;
    let full_name = service
        .get("externalHostname")
        .read(|field, text| match text.trim() {
            "*" => Ok(format!("*.{domain}")),
            text => {
                let (wildcard, host) = text.split_at(if text.starts_with("*.") { 2 } else { 0 });
                let host = name(field, host)?;
                let full_name = name(field, &format!("{host}.{domain}"))?;
                Ok(format!("{wildcard}{full_name}"))
            }
        });
    let name = skipped.ok(full_name)?;
    let scheme = service.get("backendProtocol").read(|field, text| {
        one_of(
            field,
            &text.trim().to_ascii_lowercase(),
            &["http", "https"],
            "backend protocol (http or https)",
        )
        .map(str::to_owned)
    });
    let is_https = skipped.ok_for(&name, scheme)? == "https";
    let backend = skipped.ok_for(&name, backend(service))?;
    let access = skipped
        .ok_for(&name, access(service))
        .unwrap_or(Access::Closed);
    Some(HostEntry {
        id: id(service),
        name,
        domain,
        is_https,
        backend,
        access,
    })
}

/// A service without a valid ID is served, but its use is not reported.
fn id(service: &Field<'_>) -> Option<u64> {
    let id = service.get("id").text().ok()?.trim().parse().ok();
    id.filter(|id| *id > 0)
}

fn access(service: &Field<'_>) -> Result<Access, RenderError> {
    if !service.get("authRequired").flag()? {
        return Ok(Access::Public);
    }
    match service.get("externalDomain").optional("authServer") {
        Some(url) => Ok(Access::Authenticated(url.read(server)?)),
        None => Ok(Access::Closed),
    }
}

fn backend(service: &Field<'_>) -> Result<SocketAddr, RenderError> {
    Ok(SocketAddr::new(
        service.get("container").get("ipv4Address").read(address)?,
        service.get("internalPort").port()?,
    ))
}

fn stream(service: &Field<'_>) -> Result<StreamEntry, RenderError> {
    let port = service.get("externalPort");
    Ok(StreamEntry {
        id: id(service),
        port: port.port()?,
        field: port.path,
        is_udp: service
            .get("protocol")
            .text()?
            .trim()
            .eq_ignore_ascii_case("udp"),
        backend: backend(service)?,
    })
}
