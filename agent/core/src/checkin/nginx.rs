//! nginx: the site's names and ports, as the Manager lists them (SVC-10).
//!
//! A name needs the certificate of its domain. Where there is none the name is left out, and whoever asks for it gets the page of
//! an unknown one; all others are served (SVC-8). But what is served already is not taken away because its certificate has broken
//! meanwhile: a running nginx still has the one that it was started with.

mod directives;
mod listed;

use std::collections::{BTreeMap, BTreeSet};

use protocol::checkin::RawSnapshot;
use serde::Serialize;

pub use self::directives::top_level_directives;
use self::listed::{Access, Listed, ListedStream};
use super::facts::BootFacts;
use super::services::{Cannot, Wanted, rendered};
use super::task::{File, Folder, Look, Seen};

/// Its one file.
pub const PATH: &str = "/etc/nginx/nginx.conf";
/// Where the pages and the landing page lie that come with the agent.
pub const SHARE: &str = "/usr/share/opensource-agent";
/// The upstream documentation site. If it is installed, it replaces the landing page.
const DOCUMENTATION: &str = "/opt/opensource-server/mie-opensource-landing/site";
/// nginx makes the last folder of its cache, and no other.
const CACHE: &str = "/var/cache/nginx";
/// Below this no name has pages of its own.
const PAGES_PATH: &str = "/.opensource-agent/";

/// What its configuration depends on.
pub(super) fn looks(snapshot: &RawSnapshot, _: &BootFacts) -> Result<Option<Look>, Cannot> {
    let listed = Listed::read(snapshot)?;
    Ok(Some(Look {
        files: [PATH, CACHE, DOCUMENTATION].map(str::to_owned).into(),
        certificates: listed.domains_needed(),
        nginx: true,
        auth_servers: listed
            .hosts
            .iter()
            .filter_map(|host| match &host.access {
                Access::Authenticated(server) => Some(server.clone()),
                _ => None,
            })
            .collect(),
        ports: listed
            .streams
            .iter()
            .map(|it| (it.port, it.is_udp))
            .collect(),
    }))
}

/// Renders the configuration.
pub(super) fn wants(snapshot: &RawSnapshot, _: &BootFacts, seen: &Seen) -> Result<Wanted, Cannot> {
    let listed = Listed::read(snapshot)?;
    let build = Build::read(&seen.nginx_build, &seen.nginx_modules);
    let (streams, no_ports) = open_ports(&listed, &build, seen);
    // What the running nginx has `loaded` still works, even if it could not be loaded again.
    let render = |loaded: &str| -> Result<File, Cannot> {
        let marks = seen
            .no_certificate
            .keys()
            .map(|domain| {
                (
                    domain.as_str(),
                    mark_in(loaded, &seen.certificate_files(domain).0),
                )
            })
            .collect::<BTreeMap<_, _>>();
        let mark = |domain: &str| match marks.get(domain) {
            Some(mark) => mark.map(str::to_owned),
            None => Some(seen.certificates.get(domain).cloned().unwrap_or_default()),
        };
        let unusable = seen
            .bad_auth_servers
            .keys()
            .filter(|server| !loaded.contains(&format!("proxy_pass {server}/oauth2/auth;")))
            .collect();
        let page = Page::of(&listed, &streams, build, seen, &unusable, &mark);
        Ok(File::open(
            PATH,
            rendered("nginx.conf", &template(&seen.nginx_tuning), &page)?,
        ))
    };
    let current = seen.text(PATH);
    let is_degraded = !seen.no_certificate.is_empty() || !seen.bad_auth_servers.is_empty();
    let stays = seen.nginx_runs && is_degraded && render(&current)?.is(seen.files.get(PATH));
    let loaded = if stays { &current } else { "" };
    let mut lacking = [listed.skipped.0.clone(), no_ports].concat();
    for (domain, why) in &seen.no_certificate {
        let stays = mark_in(loaded, &seen.certificate_files(domain).0).map_or(
            "",
            |_| "; nginx keeps the loaded certificate until it restarts",
        );
        lacking.push(format!("no certificate for {domain}: {why}{stays}"));
    }
    lacking.extend(seen.bad_auth_servers.iter().map(|(server, why)| {
        format!("auth server {server}: {why}; its services return 503 once nginx reloads")
    }));
    Ok(Wanted {
        files: vec![render(loaded)?],
        folders: vec![Folder::open(CACHE)],
        lacking,
    })
}

/// The template without the settings of the `http` block that the operator has set too.
fn template(tuning: &BTreeSet<String>) -> String {
    const TEMPLATE: &str = include_str!("templates/nginx.conf");
    const REPEATABLE: [&str; 5] = [
        "include",
        "log_format",
        "access_log",
        "proxy_cache_path",
        "add_header",
    ];
    let is_overridden = |name: &str| match name {
        // nginx derives a value that fits the operator's buffers.
        "proxy_busy_buffers_size" => [name, "proxy_buffers", "proxy_buffer_size"]
            .iter()
            .any(|it| tuning.contains(*it)),
        _ => tuning.contains(name) && !REPEATABLE.contains(&name),
    };
    let mut in_settings = false;
    TEMPLATE
        .split_inclusive('\n')
        .filter(|line| {
            let name = line.split_whitespace().next().unwrap_or_default();
            in_settings = name == "http" || (in_settings && name != "server");
            !(in_settings && is_overridden(name))
        })
        .collect()
}

fn certificate(domain: &str) -> String {
    format!("/etc/ssl/certs/{domain}.crt")
}

/// The files of a domain's certificate and of its key.
pub fn certificate_files(domain: &str) -> (String, String) {
    (
        certificate(domain),
        format!("/etc/ssl/private/{domain}.key"),
    )
}

/// What the file says of the certificate that a domain had when it was written; nothing if it had none.
fn mark_in<'a>(content: &'a str, certificate: &str) -> Option<&'a str> {
    let line = format!("ssl_certificate {certificate};");
    let rest = content.split_once(&line)?.1.lines().next()?;
    Some(rest.trim_start_matches([' ', '#']))
}

/// The ports that can be opened, and why others cannot: nginx would refuse the whole file for one of them.
fn open_ports<'a>(
    listed: &'a Listed,
    build: &Build,
    seen: &Seen,
) -> (Vec<&'a ListedStream>, Vec<String>) {
    let (mut open, mut lacking) = (Vec::new(), Vec::new());
    if !build.stream && !listed.streams.is_empty() {
        let why = "nginx lacks the stream module; install libnginx-mod-stream";
        return (open, vec![why.to_owned()]);
    }
    let mut taken = BTreeSet::from([(80, false), (443, false)]);
    if build.http3 {
        taken.insert((443, true));
    }
    for stream in &listed.streams {
        let (field, port) = (&stream.field, stream.port);
        if seen.busy_ports.contains(&(port, stream.is_udp)) {
            lacking.push(format!(
                "{field} is {port}, which another program on this host uses"
            ));
        } else if taken.insert((port, stream.is_udp)) {
            open.push(stream);
        } else {
            lacking.push(format!(
                "{field} is {port}, which another service already uses"
            ));
        }
    }
    (open, lacking)
}

/// What an nginx can do, as far as its configuration depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Build {
    /// From 1.25.1 on HTTP/2 is a directive of its own.
    pub http2_directive: bool,
    /// HTTP/3 was built in.
    pub http3: bool,
    /// It can forward ports: built in, or enabled as a module.
    pub stream: bool,
}

impl Build {
    /// Reads what `nginx -V` says, and the names in the folder of enabled modules.
    pub fn read(told: &str, modules: &[String]) -> Self {
        let version = told.split("nginx/").nth(1).unwrap_or_default();
        let mut numbers = version
            .split(|c: char| !c.is_ascii_digit())
            .map(|number| number.parse::<u32>().unwrap_or(0));
        let mut number = || numbers.next().unwrap_or(0);
        let version = (number(), number(), number());
        let is_built_with = |option| told.split_whitespace().any(|word| word == option);
        Self {
            http2_directive: version >= (1, 25, 1),
            http3: version >= (1, 25, 1) && is_built_with("--with-http_v3_module"),
            stream: is_built_with("--with-stream")
                || modules.iter().any(|it| it.contains("stream")),
        }
    }
}

/// What the template is given.
#[derive(Serialize)]
struct Page<'a> {
    build: Build,
    share: &'static str,
    pages_path: &'static str,
    is_new: bool,
    site: String,
    hosts: Vec<Host<'a>>,
    domains: Vec<Domain<'a>>,
    streams: Vec<Stream<'a>>,
}

#[derive(Serialize)]
struct Host<'a> {
    name: &'a str,
    certificate: String,
    mark: String,
    key: String,
    backend: &'a str,
    access: &'static str,
    auth_server: Option<&'a str>,
}

#[derive(Serialize)]
struct Domain<'a> {
    name: &'a str,
    certificate: String,
    mark: String,
    key: String,
}

#[derive(Serialize)]
struct Stream<'a> {
    port: u16,
    is_udp: bool,
    backend: &'a str,
}

impl<'a> Page<'a> {
    fn of(
        listed: &'a Listed,
        streams: &[&'a ListedStream],
        build: Build,
        seen: &'a Seen,
        unusable_servers: &BTreeSet<&String>,
        mark: &dyn Fn(&str) -> Option<String>,
    ) -> Self {
        let hosts = listed.hosts.iter().filter_map(|host| {
            let mark = mark(&host.domain)?;
            let (certificate, key) = seen.certificate_files(&host.domain);
            let (access, auth_server) = match &host.access {
                Access::Public => ("everybody", None),
                Access::Authenticated(server) if !unusable_servers.contains(server) => {
                    ("known", Some(server.as_str()))
                }
                Access::Authenticated(_) | Access::Closed => ("closed", None),
            };
            Some(Host {
                name: &host.name,
                certificate,
                mark,
                key,
                backend: &host.backend,
                access,
                auth_server,
            })
        });
        let domains = listed.domains.iter().filter_map(|name| {
            let (certificate, key) = seen.certificate_files(name);
            Some(Domain {
                name,
                certificate,
                mark: mark(name)?,
                key,
            })
        });
        let streams = streams.iter().map(|stream| Stream {
            port: stream.port,
            is_udp: stream.is_udp,
            backend: &stream.backend,
        });
        Self {
            build,
            share: SHARE,
            pages_path: PAGES_PATH,
            is_new: listed.is_new,
            site: match seen.files.contains_key(DOCUMENTATION) {
                true => DOCUMENTATION.to_owned(),
                false => format!("{SHARE}/site"),
            },
            hosts: hosts.collect(),
            domains: domains.collect(),
            streams: streams.collect(),
        }
    }
}
