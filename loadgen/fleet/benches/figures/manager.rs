//! What a Manager takes to say that nothing has changed, which is what it says nearly always; and what a host takes to make the
//! largest file of a large site.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::services::ManagedService;
use agent_core::checkin::task::HostState;
use anyhow::{Context as _, Result, ensure};
use fleet::usage::{Part, cpu_us};
use mock_portal::{Config, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use protocol::checkin::{Group, RawSnapshot, Service, SiteId};
use serde_json::json;
use serde_json::value::to_raw_value;
use tokio::runtime::Builder;

use crate::Figures;
use crate::machine::thread_cpu_seconds;

const SITE: SiteId = SiteId(1);
/// So many hosts ask at a time, each on its connection, where many do.
const HOSTS: usize = 50;
const QUESTIONS: usize = 20_000;
const SERVICES: u16 = 1_000;
const RENDERINGS: usize = 51;

pub(crate) fn measure() -> Result<Figures> {
    Ok([
        ("answer_us", answer_us(HOSTS)?),
        ("alone_us", answer_us(1)?),
        ("render_ms", render_ms()?),
    ]
    .into())
}

/// So many hosts ask over and over, and all wait for the last answer.
fn answer_us(count: usize) -> Result<f64> {
    let runtime = Builder::new_multi_thread()
        .thread_name(Part::Portal.thread_name())
        .enable_all()
        .build()?;
    let portal = runtime.block_on(Server::start(Config::new(Settings::of_seed(1))))?;
    let site = serde_json::from_value(json!({"name": "One", "domains": []}))?;
    let tag = portal.manager.put_site(SITE, site)?.tag;
    let key = portal.manager.make_key(KeyInput { admin: true }).key;
    let address = portal.manager_url.strip_prefix("http://");
    let address = address.context("a Manager answers over plain HTTP")?;

    let connect = |number| -> Result<Host> {
        let connection = TcpStream::connect(address)?;
        connection.set_nodelay(true)?;
        Ok(Host {
            question: question(number, address, &tag, &key),
            connection,
        })
    };
    let mut hosts = (1..=count).map(connect).collect::<Result<Vec<Host>>>()?;
    let mut ask = || -> Result<()> {
        for host in &mut hosts {
            host.connection.write_all(host.question.as_bytes())?;
        }
        hosts.iter_mut().try_for_each(Host::hear)
    };
    ask()?;
    let before = cpu_us(Part::Portal);
    for _ in 0..QUESTIONS / count {
        ask()?;
    }
    Ok((cpu_us(Part::Portal) - before) as f64 / QUESTIONS as f64)
}

/// A host that knows its site's snapshot.
struct Host {
    question: String,
    connection: TcpStream,
}

impl Host {
    fn hear(&mut self) -> Result<()> {
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            let mut some = [0; 2048];
            let count = self.connection.read(&mut some)?;
            ensure!(count > 0, "the Manager has closed the connection");
            answer.extend(&some[..count]);
        }
        ensure!(
            answer.starts_with(b"HTTP/1.1 304 "),
            "{}",
            answer.escape_ascii()
        );
        Ok(())
    }
}

fn question(host: usize, address: &str, tag: &str, key: &str) -> String {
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

/// nginx's configuration, from the snapshot as it came.
fn render_ms() -> Result<f64> {
    let services: Vec<_> = (0..SERVICES)
        .map(|at| {
            json!({"id": at, "internalPort": 3000, "container": {"ipv4Address": format!("10.0.{}.{}", at / 250, at % 250 + 1)},
                "externalHostname": format!("host-{at}"), "backendProtocol": "http", "authRequired": false,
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
    let wants = ManagedService::of(Service::Nginx).wants;
    let mut times = Vec::new();
    for _ in 0..RENDERINGS {
        let before = thread_cpu_seconds();
        let wanted = wants(&snapshot, &facts, &HostState::default())?;
        times.push((thread_cpu_seconds() - before) * 1e3);
        let last = format!("host-{}.example.com", SERVICES - 1);
        ensure!(
            wanted.files[0].content.contains(&last),
            "{last} is not in it"
        );
    }
    times.sort_by(f64::total_cmp);
    Ok(times[RENDERINGS / 2])
}
