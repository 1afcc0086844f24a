//! Renders nginx's configuration for the site's host names and ports (SVC-10).
//!
//! A host name needs its domain's certificate. Without one the name is omitted and gets the page
//! for unknown hosts, while all other names are served (SVC-8). A name that is already served is
//! not removed just because its certificate has since become invalid: a running nginx still has the
//! certificate that it loaded.

pub(crate) mod capacity;
mod context;
mod directives;
pub(super) mod entries;
pub(crate) mod includes;
mod merge;
pub(crate) mod own_settings;
mod ports;
mod servers;
pub(crate) mod workers;

use std::collections::BTreeMap;

use protocol::checkin::snapshot::RawSnapshot;
use serde::Serialize;

use self::capacity::Capacity;
pub use self::capacity::{FullCounter, UDP_DROP_MINUTES, UDP_LIMIT_LOG, UdpDrop};
use self::context::Inputs;
use self::entries::Entries;
pub use self::includes::{IncludedFile, follow_includes};
use self::merge::{Merged, merge};
use self::own_settings::OwnSettings;
pub use self::own_settings::own_http_directives;
use self::ports::open_ports;
pub use self::workers::{IncompleteReload, MissingWorkers, WorkerCount};
pub use super::certificate::certificate_files;
use super::facts::BootFacts;
use super::host_task::{HostState, InspectRequest};
use super::local_settings::LocalSettings;
use super::probe::Probe;
use super::render::{DesiredFiles, RenderError, Template};
use super::task::{DirectorySpec, File};

static TEMPLATE: Template = Template::new("nginx.conf", include_str!("templates/nginx.conf"));
/// nginx's main file.
pub const PATH: &str = "/etc/nginx/nginx.conf";
/// The systemd drop-in that raises the limit of open files for a master that needs many sockets to
/// start.
pub const LIMITS: &str = "/etc/systemd/system/nginx.service.d/opensource-agent.conf";
/// The number of sockets that safely fits into systemd's default limit of 1,024 open files.
const SOCKETS_WITHOUT_LIMITS_MAX: u64 = 500;
/// The main file's mode if it has a copy of text that other users cannot read.
const PRIVATE_MODE: u32 = 0o600;
/// The directory of the static pages and the landing page that ship with the agent.
pub(crate) const SHARE: &str = "/usr/share/opensource-agent";
/// The upstream documentation site. If it is installed, it replaces the landing page.
const DOCUMENTATION: &str = "/opt/opensource-server/mie-opensource-landing/site";
/// nginx creates only the last component of its cache path, so the agent creates this parent.
const CACHE: &str = "/var/cache/nginx";
/// Up to this many old workers are usual after a reload.
const OLD_WORKERS_USUAL: usize = 2;

/// The inputs that the configuration depends on.
pub(super) fn inspect_request(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
) -> Result<Option<InspectRequest>, RenderError> {
    let entries = Entries::read(snapshot)?;
    Ok(Some(InspectRequest {
        files: [
            PATH,
            LIMITS,
            CACHE,
            DOCUMENTATION,
            LocalSettings::Nginx.path(),
        ]
        .map(str::to_owned)
        .into(),
        certificates: entries.domains_needed(),
        nginx: true,
        ca_file: facts.ca_file.clone(),
        auth_servers: entries
            .auth_servers()
            .into_iter()
            .map(str::to_owned)
            .collect(),
        ports: entries
            .streams
            .iter()
            .map(|it| (it.port, it.is_udp))
            .collect(),
        probes: [Probe::Ipv6]
            .into_iter()
            .chain(servers::probes(&entries, facts))
            .collect(),
        ..InspectRequest::default()
    }))
}

/// Renders the configuration.
pub(super) fn desired_files(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let mut entries = Entries::read(snapshot)?;
    let own = OwnSettings::read(host_state)?;
    entries.skip_oversized_names(&own);
    entries.skip_unverifiable_hosts(&own);
    let build = Build::read(&host_state.nginx_build, &host_state.nginx_modules);
    let (streams, port_problems) = open_ports(&entries, build, &own, host_state);
    let capacity = Capacity::new(&streams, &own, host_state);
    let inputs = Inputs {
        entries: &entries,
        streams: &streams,
        build,
        capacity,
        own: &own,
        facts,
        host_state,
    };

    let current = host_state.text(PATH);
    let is_degraded =
        !host_state.no_certificate.is_empty() || !host_state.bad_auth_servers.is_empty();
    let keep_current =
        host_state.nginx_runs && is_degraded && host_state.has_file(&render(&inputs, &current)?.0);
    let loaded = if keep_current { &current } else { "" };

    let mut problems = [entries.skipped.reasons.clone(), port_problems].concat();
    problems.extend(host_problems(host_state, loaded));
    let ca_error = host_state.ca_file.as_ref().and_then(|it| it.as_ref().err());
    problems.extend(ca_error.map(ToString::to_string));
    problems.extend(servers::certificate_problems(&entries, host_state));

    let (main, warnings) = render(&inputs, loaded)?;
    let mut files = vec![main];
    // The drop-in of an earlier release could lower the operator's limit.
    if capacity.master_sockets > SOCKETS_WITHOUT_LIMITS_MAX || host_state.files.contains_key(LIMITS)
    {
        let limits = include_str!("templates/nginx-limits.conf");
        files.push(File::world_readable(LIMITS, limits.to_owned()));
    }
    Ok(DesiredFiles {
        files,
        folders: vec![DirectorySpec::world_readable(CACHE)],
        lacking: problems,
        warnings,
    })
}

/// The main file, and the operator's directives that are ineffective in it. Everything in `loaded`,
/// the running configuration, still works even if it could not be loaded again.
fn render(inputs: &Inputs<'_>, loaded: &str) -> Result<(File, Vec<String>), RenderError> {
    let host_state = inputs.host_state;
    let loaded_marks: BTreeMap<_, _> = host_state
        .no_certificate
        .keys()
        .map(|domain| {
            let path = host_state.certificate_path(domain);
            (domain.as_str(), recorded_mark(loaded, &path))
        })
        .collect();
    let mark = |domain: &str| match loaded_marks.get(domain) {
        Some(mark) => mark.map(str::to_owned),
        None => Some(
            host_state
                .certificates
                .get(domain)
                .cloned()
                .unwrap_or_default(),
        ),
    };
    let unusable = host_state
        .bad_auth_servers
        .keys()
        .filter(|server| !loaded.contains(&format!("proxy_pass {server}/oauth2/auth;")))
        .collect();

    let rendered = TEMPLATE.render(&inputs.context(&unusable, &mark))?;
    let Merged {
        content,
        is_private,
        ineffective,
    } = merge(inputs.own, &rendered);
    let mut file = File::world_readable(PATH, content);
    if is_private {
        file.mode = PRIVATE_MODE;
    }
    Ok((file, ineffective))
}

/// Describes the unusable or expired certificates and the unusable auth servers. `loaded` is the
/// configuration that nginx keeps running, if any.
fn host_problems(host_state: &HostState, loaded: &str) -> Vec<String> {
    let mut problems = Vec::new();
    for (domain, reason) in &host_state.no_certificate {
        let is_loaded = recorded_mark(loaded, &host_state.certificate_path(domain)).is_some();
        let suffix = if is_loaded {
            "; nginx keeps the loaded certificate until it restarts"
        } else {
            ""
        };
        problems.push(format!("no certificate for {domain}: {reason}{suffix}"));
    }
    problems.extend(host_state.bad_auth_servers.iter().map(|(server, reason)| {
        format!("auth server {server}: {reason}; its services return 503 once nginx reloads")
    }));
    problems.extend(
        host_state
            .certificates
            .keys()
            .filter_map(|it| host_state.expiry(it)),
    );
    problems
}

/// The problem to report if nginx has recently dropped datagrams at the limit that it is to have
/// (SVC-18).
pub(super) fn udp_limit_problem(snapshot: &RawSnapshot, host_state: &HostState) -> Option<String> {
    if host_state.udp_drops.is_empty() {
        return None;
    }
    let entries = Entries::read(snapshot).ok()?;
    let build = Build::read(&host_state.nginx_build, &host_state.nginx_modules);
    let own = OwnSettings::read(host_state).ok()?;
    let (streams, _) = open_ports(&entries, build, &own, host_state);
    Capacity::new(&streams, &own, host_state).udp_problem(&host_state.udp_drops)
}

/// A warning if old workers pile up (SVC-16). It omits their memory, because each new text causes a
/// check-in.
pub(super) fn old_workers_warning(host_state: &HostState) -> Option<String> {
    let count = host_state.nginx_old_workers;
    let path = LocalSettings::Nginx.path();
    (count > OLD_WORKERS_USUAL).then(|| {
        format!(
            "{count} old workers keep their memory until their connections end; `opensource-agent status` lists them, \
             and `worker_shutdown_timeout` in {path} limits their time"
        )
    })
}

/// The fingerprint that a configuration records for a certificate; `None` if it does not use the
/// certificate.
fn recorded_mark<'a>(content: &'a str, certificate: &str) -> Option<&'a str> {
    let line = format!("ssl_certificate {certificate};");
    let (_, rest) = content.split_once(&line)?;
    let comment = rest.lines().next()?;
    Some(comment.trim_start_matches([' ', '#']))
}

/// The capabilities of an nginx build that affect the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Build {
    /// HTTP/2 is a separate directive from version 1.25.1 on.
    pub http2_directive: bool,
    pub http3: bool,
    /// Whether the stream module is built in or enabled as a dynamic module.
    pub stream: bool,
}

impl Build {
    /// Parses the output of `nginx -V` and the file names in the directory of enabled modules.
    pub fn read(version_output: &str, modules: &[String]) -> Self {
        let version = version_output.split("nginx/").nth(1).unwrap_or_default();
        let mut numbers = version
            .split(|c: char| !c.is_ascii_digit())
            .map(|number| number.parse::<u32>().unwrap_or(0));
        let mut number = || numbers.next().unwrap_or(0);
        let version = (number(), number(), number());
        let is_built_with = |option| version_output.split_whitespace().any(|arg| arg == option);
        Self {
            http2_directive: version >= (1, 25, 1),
            http3: version >= (1, 25, 1) && is_built_with("--with-http_v3_module"),
            stream: is_built_with("--with-stream")
                || modules.iter().any(|it| it.contains("stream")),
        }
    }
}
