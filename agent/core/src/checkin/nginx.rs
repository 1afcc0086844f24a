//! nginx: the site's names and ports, as the Manager lists them (SVC-10).
//!
//! A name needs the certificate of its domain. Where there is none the name is left out, and whoever asks for it gets the page of
//! an unknown one; all others are served (SVC-8). But what is served already is not taken away because its certificate has broken
//! meanwhile: a running nginx still has the one that it was started with.

use std::collections::{BTreeMap, BTreeSet};

use protocol::checkin::RawSnapshot;
use protocol::checkin::snapshot::Nginx;
use serde::Serialize;

use super::facts::BootFacts;
use super::services::{Cannot, Wanted, rendered};
use super::task::{File, Folder, Look, Seen};
use super::values::{address, name, server, word};

/// Its one file.
pub const PATH: &str = "/etc/nginx/nginx.conf";
/// Where the pages and the landing page lie that come with the agent.
pub const SHARE: &str = "/usr/share/opensource-agent";
/// nginx makes the last folder of its cache, and no other.
const CACHE: &str = "/var/cache/nginx";
/// Below this no name has pages of its own.
const PAGES_PATH: &str = "/.opensource-agent/";

/// What its configuration depends on.
pub(super) fn looks(snapshot: &RawSnapshot, _: &BootFacts) -> Result<Option<Look>, Cannot> {
    Ok(Some(Look {
        files: vec![PATH.to_owned(), CACHE.to_owned()],
        certificates: Listed::read(&snapshot.nginx()?)?.domains_needed(),
        nginx: true,
    }))
}

/// What stands in its configuration.
pub(super) fn wants(snapshot: &RawSnapshot, _: &BootFacts, seen: &Seen) -> Result<Wanted, Cannot> {
    let listed = Listed::read(&snapshot.nginx()?)?;
    let build = Build::read(&seen.nginx_build, &seen.nginx_modules);
    let (streams, no_ports) = open_ports(&listed, &build);
    let mut lacking = listed.lacking.clone();
    lacking.extend(no_ports);
    let usable = |domain: &str| match seen.no_certificate.contains_key(domain) {
        true => None,
        false => Some(seen.certificates.get(domain).cloned().unwrap_or_default()),
    };
    let held = seen.files.get(PATH);
    let content = held.and_then(|held| held.content.as_deref());
    let content = String::from_utf8_lossy(content.unwrap_or_default());
    let served: BTreeMap<&str, &str> = (seen.no_certificate.keys())
        .filter(|_| seen.nginx_runs)
        .filter_map(|domain| Some((domain.as_str(), mark_in(&content, domain)?)))
        .collect();
    let file = |mark: &dyn Fn(&str) -> Option<String>| -> Result<File, Cannot> {
        let page = Page::of(&listed, &streams, build, mark);
        let content = rendered("nginx.conf", include_str!("templates/nginx.conf"), &page)?;
        Ok(File::open(PATH, content))
    };
    for (domain, why) in &seen.no_certificate {
        let stays = if served.contains_key(&**domain) {
            "; nginx keeps the loaded certificate until it restarts"
        } else {
            ""
        };
        lacking.push(format!("no certificate for {domain}: {why}{stays}"));
    }
    if !served.is_empty() {
        let kept = |domain: &str| served.get(domain).map(|mark| (*mark).to_owned());
        let as_it_is = file(&|domain| usable(domain).or_else(|| kept(domain)))?;
        if as_it_is.is(held) {
            return Ok(Wanted {
                files: vec![as_it_is],
                folders: vec![Folder::open(CACHE)],
                lacking,
            });
        }
    }
    Ok(Wanted {
        files: vec![file(&usable)?],
        folders: vec![Folder::open(CACHE)],
        lacking,
    })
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
fn mark_in<'a>(content: &'a str, domain: &str) -> Option<&'a str> {
    let line = format!("ssl_certificate {};", certificate(domain));
    let rest = content.split_once(&line)?.1.lines().next()?;
    Some(rest.trim_start_matches([' ', '#']))
}

/// What the Manager lists, every value checked.
struct Listed {
    hosts: Vec<ListedHost>,
    streams: Vec<ListedStream>,
    domains: Vec<String>,
    /// Entries that nginx would refuse the whole file for, or serve nobody.
    lacking: Vec<String>,
}

struct ListedHost {
    name: String,
    domain: String,
    backend: String,
    access: Access,
}

/// Who gets in.
enum Access {
    Everybody,
    /// Whom this server knows.
    Known(String),
    /// Nobody: people are to be known, and there is no server that knows them.
    Closed,
}

struct ListedStream {
    field: String,
    port: u16,
    is_udp: bool,
    backend: String,
}

impl Listed {
    fn read(nginx: &Nginx) -> Result<Self, Cannot> {
        let mut hosts = Vec::with_capacity(nginx.http_services.len());
        let (mut lacking, mut names) = (Vec::new(), BTreeSet::new());
        for (at, service) in nginx.http_services.iter().enumerate() {
            let field = |member: &str| format!("nginx.httpServices[{at}].{member}");
            let host = name(|| field("externalHostname"), &service.external_hostname)?;
            let domain = name(
                || field("externalDomain.name"),
                &service.external_domain.name,
            )?;
            let scheme = word(
                || field("backendProtocol"),
                &service.backend_protocol,
                &["http", "https"],
                "backend protocol (http or https)",
            )?;
            let place = address(
                || field("container.ipv4Address"),
                &service.container.ipv4_address,
            )?;
            let place = core::net::SocketAddr::new(place, service.internal_port);
            let auth_server = service.external_domain.auth_server.as_deref();
            let access = match auth_server.filter(|url| !url.is_empty()) {
                _ if !service.auth_required => Access::Everybody,
                Some(url) => Access::Known(server(|| field("externalDomain.authServer"), url)?),
                None => Access::Closed,
            };
            let host = format!("{host}.{domain}");
            if service.internal_port == 0 {
                lacking.push(format!(
                    "{} is 0, which is not a valid port",
                    field("internalPort")
                ));
                continue;
            }
            if !names.insert(host.clone()) {
                let field = field("externalHostname");
                lacking.push(format!("{field}: another service already uses {host}"));
                continue;
            }
            hosts.push(ListedHost {
                name: host,
                domain,
                backend: format!("{scheme}://{place}"),
                access,
            });
        }
        let mut streams = Vec::with_capacity(nginx.stream_services.len());
        for (at, service) in nginx.stream_services.iter().enumerate() {
            let field = |member: &str| format!("nginx.streamServices[{at}].{member}");
            let place = address(
                || field("container.ipv4Address"),
                &service.container.ipv4_address,
            )?;
            if service.internal_port == 0 {
                lacking.push(format!(
                    "{} is 0, which is not a valid port",
                    field("internalPort")
                ));
                continue;
            }
            streams.push(ListedStream {
                field: field("externalPort"),
                port: service.external_port,
                is_udp: service.protocol == "udp",
                backend: core::net::SocketAddr::new(place, service.internal_port).to_string(),
            });
        }
        let domains = nginx.external_domains.iter().enumerate();
        let domains = domains
            .map(|(at, domain)| name(|| format!("nginx.externalDomains[{at}].name"), &domain.name));
        Ok(Self {
            hosts,
            streams,
            domains: domains.collect::<Result<_, _>>()?,
            lacking,
        })
    }

    fn domains_needed(&self) -> BTreeSet<String> {
        let of_hosts = self.hosts.iter().map(|host| &host.domain);
        of_hosts.chain(&self.domains).cloned().collect()
    }
}

/// The ports that can be opened, and why others cannot: nginx would refuse the whole file for one of them.
fn open_ports<'a>(listed: &'a Listed, build: &Build) -> (Vec<&'a ListedStream>, Vec<String>) {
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
        if port == 0 {
            lacking.push(format!("{field} is 0, which is not a valid port"));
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
        mark: &dyn Fn(&str) -> Option<String>,
    ) -> Self {
        let hosts = listed.hosts.iter().filter_map(|host| {
            let mark = mark(&host.domain)?;
            let (certificate, key) = certificate_files(&host.domain);
            let (access, auth_server) = match &host.access {
                Access::Everybody => ("everybody", None),
                Access::Known(server) => ("known", Some(server.as_str())),
                Access::Closed => ("closed", None),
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
            let (certificate, key) = certificate_files(name);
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
            is_new: listed.hosts.is_empty(),
            hosts: hosts.collect(),
            domains: domains.collect(),
            streams: streams.collect(),
        }
    }
}
