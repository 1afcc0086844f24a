//! The servers that nginx reaches by URL: authentication servers, and the Manager of a new site.

use core::net::IpAddr;
use std::collections::BTreeSet;

use super::entries::Entries;
use super::ports::{HTTP_PORT, HTTPS_PORT};
use crate::checkin::ca_file::CA_FILE_VARIABLE;
use crate::checkin::facts::BootFacts;
use crate::checkin::host_task::HostState;
use crate::checkin::probe::Probe;
use crate::checkin::values::{server, split_port};

/// The parts of a URL that [`server`] has accepted.
struct ServerUrl<'a> {
    is_https: bool,
    /// An IPv6 address has its brackets.
    host: &'a str,
    port: u16,
    has_path: bool,
}

impl<'a> ServerUrl<'a> {
    fn new(url: &'a str) -> Self {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = split_port(authority);
        let is_https = scheme == "https";
        let default_port = if is_https { HTTPS_PORT } else { HTTP_PORT };
        Self {
            is_https,
            host: host.trim_end_matches('.'),
            port: port.and_then(|it| it.parse().ok()).unwrap_or(default_port),
            has_path: !path.is_empty(),
        }
    }

    fn address(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.address().is_some_and(|it| it.is_loopback())
    }

    fn needs_verification(&self) -> bool {
        self.is_https && !self.is_loopback()
    }

    fn certificate_probe(&self) -> Probe {
        Probe::ServerCertificate {
            host: self.host.to_owned(),
            port: self.port,
        }
    }
}

/// The name that an authentication server's certificate must have; `None` if it is not verified
/// (SVC-21).
pub(super) fn verified_name(url: &str) -> Option<&str> {
    let url = ServerUrl::new(url);
    url.needs_verification().then_some(url.host)
}

/// Whether nginx uses HTTPS for an authentication server, but gets no CAs for it from the agent.
pub(super) fn is_unverified_https(url: &str) -> bool {
    let url = ServerUrl::new(url);
    url.is_https && !url.needs_verification()
}

pub(super) fn probes(entries: &Entries, facts: &BootFacts) -> BTreeSet<Probe> {
    let urls = entries.auth_servers().into_iter().map(ServerUrl::new);
    let verified = urls.filter(ServerUrl::needs_verification);
    let mut probes: BTreeSet<_> = verified.map(|it| it.certificate_probe()).collect();
    probes.extend(manager(entries, facts).and_then(|(_, probe)| probe));
    probes
}

/// Describes the authentication servers whose certificate nginx rejects.
pub(super) fn certificate_problems(entries: &Entries, host_state: &HostState) -> Vec<String> {
    let problem = |text: &str| {
        let url = ServerUrl::new(text);
        let failure = host_state.probe_result(&url.certificate_probe())?.err()?;
        let note = if url.address().is_some() {
            "; nginx ignores a certificate's IP addresses, so prefer a host name in the URL"
        } else {
            ""
        };
        url.is_https.then(|| format!(
            "cannot verify auth server {text}: {failure}; its services admit nobody until it has a valid certificate for {}; \
             to trust a private CA or a self-signed certificate, name its file in {CA_FILE_VARIABLE}{note}",
            url.host
        ))
    };
    let urls = entries.auth_servers().into_iter();
    urls.filter_map(problem).collect()
}

/// Where the default server forwards to. A site without HTTP services gets the Manager's pages for
/// its setup, but only if the Manager is on this host (SVC-22).
pub(super) fn setup_target(
    entries: &Entries,
    facts: &BootFacts,
    host_state: &HostState,
) -> Option<String> {
    let (target, probe) = manager(entries, facts)?;
    let is_local = probe.is_none_or(|probe| host_state.probe_result(&probe) == Some(Ok(())));
    is_local.then_some(target)
}

/// The target for the Manager's pages, and the probe that must pass first.
fn manager(entries: &Entries, facts: &BootFacts) -> Option<(String, Option<Probe>)> {
    let text = server(String::new, &facts.mail.manager).ok()?;
    let url = ServerUrl::new(&text);
    // On its own ports, nginx would forward to itself.
    if !entries.is_new || [HTTP_PORT, HTTPS_PORT].contains(&url.port) {
        return None;
    }
    let probe = (!url.is_loopback()).then(|| Probe::IsThisHost(url.host.to_owned()));
    // nginx replaces the location's `/` with the path.
    let slash = if url.has_path { "/" } else { "" };
    Some((format!("{text}{slash}"), probe))
}
