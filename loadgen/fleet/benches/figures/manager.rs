//! Measures the Manager's cost of a 304, its most common response, and a host's cost of rendering
//! the largest file of a large site.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::services::ManagedService;
use agent_core::checkin::task::HostState;
use anyhow::{Context as _, Result, ensure};
use fleet::usage::{ThreadGroup, cpu_us};
use mock_portal::{Config, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use protocol::checkin::{Group, RawSnapshot, Service, SiteId};
use serde_json::json;
use serde_json::value::to_raw_value;
use tokio::runtime::Builder;

use crate::Measurements;
use crate::machine::thread_cpu_seconds;

const SITE: SiteId = SiteId(1);
/// The number of hosts in the concurrent measurement, each with its own connection.
const HOSTS: usize = 50;
const REQUESTS: usize = 20_000;
const SERVICES: u16 = 1_000;
const RENDERINGS: usize = 51;

pub(crate) fn measure() -> Result<Measurements> {
    Ok([
        ("answer_us", response_us(HOSTS)?),
        ("alone_us", response_us(1)?),
        ("render_ms", render_ms()?),
    ]
    .into())
}

/// Returns the Manager's CPU time per response. In each round, all `count` hosts send a request and
/// then read their responses.
fn response_us(count: usize) -> Result<f64> {
    let runtime = Builder::new_multi_thread()
        .thread_name(ThreadGroup::Portal.thread_name())
        .enable_all()
        .build()?;
    let portal = runtime.block_on(Server::start(Config::new(Settings::of_seed(1))))?;
    let site = serde_json::from_value(json!({"name": "One", "domains": []}))?;
    let tag = portal.manager.put_site(SITE, site)?.tag;
    let key = portal.manager.make_key(KeyInput { admin: true }).key;
    let address = portal.manager_url.strip_prefix("http://");
    let address = address.context("the Manager's URL uses plain HTTP")?;

    let connect = |number| -> Result<Host> {
        let connection = TcpStream::connect(address)?;
        connection.set_nodelay(true)?;
        Ok(Host {
            request: check_in_request(number, address, &tag, &key),
            connection,
        })
    };
    let mut hosts = (1..=count).map(connect).collect::<Result<Vec<Host>>>()?;
    let mut run_round = || -> Result<()> {
        for host in &mut hosts {
            host.connection.write_all(host.request.as_bytes())?;
        }
        hosts.iter_mut().try_for_each(Host::read_response)
    };
    run_round()?;
    let before = cpu_us(ThreadGroup::Portal);
    for _ in 0..REQUESTS / count {
        run_round()?;
    }
    Ok((cpu_us(ThreadGroup::Portal) - before) as f64 / REQUESTS as f64)
}

/// A host that already has its site's current snapshot.
struct Host {
    request: String,
    connection: TcpStream,
}

impl Host {
    fn read_response(&mut self) -> Result<()> {
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            let mut buffer = [0; 2048];
            let count = self.connection.read(&mut buffer)?;
            ensure!(count > 0, "the Manager has closed the connection");
            response.extend(&buffer[..count]);
        }
        ensure!(
            response.starts_with(b"HTTP/1.1 304 "),
            "{}",
            response.escape_ascii()
        );
        Ok(())
    }
}

fn check_in_request(host: usize, address: &str, tag: &str, key: &str) -> String {
    let service = json!({"state": "active", "lastApply": "success"});
    let report = json!({
        "siteId": SITE, "hostname": format!("host-{host}"), "currentTime": 1_771_234_560,
        "ipv4Address": format!("10.0.0.{host}"),
        "services": {"nginx": service, "dnsmasq": service},
        "enabledServices": ["nginx", "dnsmasq"], "missingBinaries": []})
    .to_string();
    format!(
        "POST /api/v1/agents HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nIf-None-Match: {tag}\r\n\
         Authorization: Bearer {key}\r\nContent-Length: {}\r\n\r\n{report}",
        report.len()
    )
}

/// Returns the median time to render nginx's configuration from a raw snapshot.
fn render_ms() -> Result<f64> {
    let services: Vec<_> = (0..SERVICES)
        .map(|index| {
            json!({"id": index, "internalPort": 3000, "container": {"ipv4Address": format!("10.0.{}.{}", index / 250, index % 250 + 1)},
                "externalHostname": format!("host-{index}"), "backendProtocol": "http", "authRequired": false,
                "externalDomain": {"name": "example.com", "authServer": null}})
        })
        .collect();
    let snapshot = json!({"site": null, "nginx": {
        "httpServices": services, "streamServices": [], "externalDomains": [{"name": "example.com"}]}});
    let snapshot = RawSnapshot::new(to_raw_value(&snapshot)?)?;
    let facts = BootFacts {
        site: SITE,
        groups: vec![Group::Nginx],
        is_with_manager: false,
        mail: MailSettings::default(),
    };
    let render = ManagedService::of(Service::Nginx).wants;
    let mut times = Vec::new();
    for _ in 0..RENDERINGS {
        let before = thread_cpu_seconds();
        let rendered = render(&snapshot, &facts, &HostState::default())?;
        times.push((thread_cpu_seconds() - before) * 1e3);
        let last = format!("host-{}.example.com", SERVICES - 1);
        ensure!(
            rendered.files[0].content.contains(&last),
            "{last} is missing from the rendered file"
        );
    }
    times.sort_by(f64::total_cmp);
    Ok(times[RENDERINGS / 2])
}
