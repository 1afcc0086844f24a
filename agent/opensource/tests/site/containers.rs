//! The host of a site as it is: Debian 13 with systemd, nginx and dnsmasq, and the program as its timer starts it.
//!
//! The site's containers are this process, on the address that the host has its machine at.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::Router;
use axum::extract::Request;
use mock_portal::{Config, RunningServer, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use serde_json::{Value, json};
use testcontainers::ImageExt as _;
use testcontainers::core::Mount;
use tokio::runtime::Runtime;

use crate::container::{Container, image, is_static};
use crate::lab::{PATIENCE, PROGRAM, SITE, rest};

pub(crate) const IMAGE: [&str; 3] = [
    "site-host",
    "trixie",
    "nginx,libnginx-mod-stream,dnsmasq,ssl-cert,openssl,curl",
];
pub(crate) const AGENT: &str = "opensource-agent.service";

pub(crate) struct Host {
    pub(crate) container: Container,
    pub(crate) runtime: Runtime,
    pub(crate) portal: RunningServer,
    /// Where the site's containers are.
    pub(crate) backend: SocketAddr,
}

/// Answers with what it was asked.
async fn echo(request: Request) -> axum::Json<Value> {
    let headers = request.headers().iter();
    let headers = headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap_or("?")));
    let headers: serde_json::Map<_, _> =
        headers.map(|(name, value)| (name, value.into())).collect();
    axum::Json(json!({"path": request.uri().to_string(), "headers": headers}))
}

impl Host {
    /// A host that has started, with the agent installed and its settings; nobody has described its site yet.
    pub(crate) fn new(about: &[&str], settings: &str) -> Self {
        let image = image(env!("CARGO_MANIFEST_DIR"), about);
        // dnsmasq hands out addresses, which takes this right.
        let container = Container::start(&image, |it| {
            it.with_cap_add("NET_ADMIN")
                .with_mount(Mount::volume_mount("", "/mnt/volumes"))
        });
        let address = container.gateway();
        let runtime = Runtime::new().unwrap();
        let mut config = Config::new(Settings::of_seed(1));
        config.agents = (address, 0).into();
        let (portal, backend) = runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind((address, 0)).await.unwrap();
            let backend = listener.local_addr().unwrap();
            let router = Router::new().fallback(echo);
            tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
            (Server::start(config).await.unwrap(), backend)
        });
        let host = Self {
            container,
            runtime,
            portal,
            backend,
        };
        host.until("systemd is up", |host| host.container.is_up());
        let packaging = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/opensource");
        host.container
            .copy(is_static(PROGRAM), "/usr/bin/opensource-agent");
        for unit in [AGENT, "opensource-agent.timer"] {
            host.container
                .copy(&format!("{packaging}/{unit}"), "/etc/systemd/system/");
        }
        host.container
            .copy(&format!("{packaging}/share"), "/usr/share/opensource-agent");
        let key = host.portal.manager.make_key(KeyInput { admin: true }).key;
        host.container.enable_myhostname();
        let manager = host
            .portal
            .manager_url
            .replace(&address.to_string(), "lab.test");
        host.write(
            "/etc/environment",
            &format!("SITE_ID=1\nMANAGER_URL={manager}\nAPI_KEY={key}\n{settings}"),
        );
        host.certify("example.com");
        host
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        self.container.copy(file.path().to_str().unwrap(), path);
    }

    /// Makes a certificate for a domain and its names, as a certificate authority's client would leave it there.
    pub(crate) fn certify(&self, domain: &str) {
        let make = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={domain} \
             -keyout /etc/ssl/private/{domain}.key -out /etc/ssl/certs/{domain}.crt 2> /dev/null"
        );
        self.sh(&make);
    }

    pub(crate) fn sh(&self, script: &str) -> String {
        self.container.exec(&["sh", "-c", script])
    }

    /// The site: a network, two domains, and a service for each name.
    pub(crate) fn describe(&self, names: &[&str], more: &[Value]) {
        let http = names.iter().map(|name| {
            let (host, domain) = name.split_once('.').unwrap();
            json!({"type": "http", "port": self.backend.port(), "host": host, "domain": domain})
        });
        let services: Vec<Value> = http.chain(more.iter().cloned()).collect();
        let volumes = json!([
            {"id": 42, "host_path": "/mnt/volumes/site/web"},
            {"id": 43, "host_path": "/srv/web"},
            {"id": 44, "host_path": "/mnt/volumes/out/x"},
        ]);
        let mut site = crate::lab::site();
        site["domains"] = json!([{"name": "example.com"}, {"name": "example.org"}]);
        site["nodes"][0]["containers"] = json!([{
            "hostname": "web", "ipv4_address": self.backend.ip(), "services": services, "volumes": volumes,
        }]);
        let site = serde_json::from_value(site).unwrap();
        self.portal.manager.put_site(SITE, site).unwrap();
    }

    /// What the Manager has heard last of a service.
    pub(crate) fn told(&self, service: &str) -> String {
        let site = self.portal.manager.site(SITE);
        let host = site.and_then(|site| site.agents.first().cloned());
        let Some(host) = host else {
            return "nothing".to_owned();
        };
        let told = &host.services[service];
        let detail = told["detail"].as_str().unwrap_or_default();
        format!(
            "{} {detail}",
            told["lastApply"].as_str().unwrap_or_default()
        )
        .trim()
        .to_owned()
    }

    /// A run, as the timer starts one; it has ended. One that is on its way may know an older description.
    pub(crate) fn run(&self) {
        self.until("no run is on its way", Self::rests);
        self.container.exec(&["systemctl", "start", AGENT]);
    }

    /// Whether no run is on its way.
    fn rests(&self) -> bool {
        let asks = ["systemctl", "is-active", AGENT];
        self.container.status_of(&asks) == Some(3)
    }

    /// What the host's nginx answers: the status, and what the container behind it was asked.
    pub(crate) fn asks(&self, url: &str) -> (u16, Value) {
        let host = url.split('/').nth(2).unwrap();
        let script = format!(
            "curl -sk --max-time 10 --resolve '{host}:443:127.0.0.1' --resolve '{host}:80:127.0.0.1' -w '\\n%{{http_code}}' '{url}' || true"
        );
        let said = self.sh(&script);
        let (body, status) = said.rsplit_once('\n').unwrap_or(("", &said));
        let body = serde_json::from_str(body).unwrap_or_else(|_| body.into());
        (status.parse().unwrap(), body)
    }

    pub(crate) fn status(&self, url: &str) -> u16 {
        self.asks(url).0
    }

    /// What is new is served once nginx has taken it: a process of before may still take a request right after its reload.
    pub(crate) fn serves(&self, url: &str) {
        self.until(url, |host| host.status(url) == 200);
    }

    /// Asks the host's dnsmasq for the address of a name (RFC 1035).
    pub(crate) fn resolves(&self, name: &str) -> Option<Ipv4Addr> {
        let format = "{{.NetworkSettings.IPAddress}}";
        let address = crate::container::told(&["inspect", "--format", format, &self.container.id]);
        let address: IpAddr = address.parse().unwrap();
        let mut question = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            question.push(u8::try_from(label.len()).unwrap());
            question.extend(label.as_bytes());
        }
        question.extend([0, 0, 1, 0, 1]);
        let socket = std::net::UdpSocket::bind((self.backend.ip(), 0)).unwrap();
        socket
            .set_read_timeout(Some(std::time::Duration::from_secs(5)))
            .unwrap();
        socket.send_to(&question, (address, 53)).unwrap();
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer).ok()?;
        let has_answer = answer[7] > 0;
        // The address is what an answer ends with.
        let last: [u8; 4] = answer[length - 4..length].try_into().unwrap();
        has_answer.then(|| last.into())
    }

    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let begun = tokio::time::Instant::now();
        while !holds(self) {
            assert!(
                begun.elapsed() < PATIENCE,
                "{what}: not within two minutes; the host says:\n{}",
                self.container.journal()
            );
            self.runtime.block_on(rest());
        }
    }
}

// rules CHK-1, CHK-5, CHK-8, SVC-3, SVC-4, SVC-6, SVC-8, SVC-10, VOL-1, VOL-3, VOL-4
#[test]
fn a_host_with_systemd_serves_its_site() {
    let host = Host::new(&IMAGE, "");
    host.sh("mkdir -p /srv && ln -s /etc /mnt/volumes/out");
    host.describe(&["web.example.com"], &[]);
    host.container.exec(&["systemctl", "daemon-reload"]);
    host.container
        .exec(&["systemctl", "enable", "--now", "opensource-agent.timer"]);
    host.until("the timer fires", |host| host.told("nginx") != "nothing");
    host.until("the run ends", |host| host.told("nginx") != "unknown");

    // One of the two domains has no certificate: the other one is served.
    let told = host.told("nginx");
    assert!(
        told.starts_with("failure no certificate for example.org"),
        "{told}\n{}",
        host.container.journal()
    );
    assert_eq!(host.told("dnsmasq"), "success");
    let (status, asked) = host.asks("https://web.example.com/a?b=1");
    assert_eq!((status, &asked["path"]), (200, &"/a?b=1".into()), "{asked}");
    assert_eq!(asked["headers"]["x-forwarded-proto"], "https");
    assert_eq!(host.status("http://web.example.com/a"), 301);
    assert_eq!(
        host.resolves("web.one.internal"),
        Some(match host.backend.ip() {
            IpAddr::V4(address) => address,
            IpAddr::V6(_) => unreachable!("docker's own network has IPv4"),
        })
    );
    let unknown = host.asks("https://nobody.example.com/");
    assert!(
        unknown.0 == 404 && unknown.1.to_string().contains("<b>nobody.example.com</b>"),
        "{unknown:?}"
    );

    let volumes = serde_json::to_value(host.portal.manager.site(SITE).unwrap().volumes).unwrap();
    assert_eq!(volumes["42"]["status"], "ready", "{volumes}");
    assert!(
        volumes["43"]["message"]
            .to_string()
            .contains("nothing is mounted"),
        "{volumes}"
    );
    assert!(
        volumes["44"]["message"]
            .to_string()
            .contains("/mnt/volumes/out"),
        "{volumes}"
    );
    assert_eq!(host.sh("stat -c %u:%a /mnt/volumes/site/web"), "100000:755");
    assert_ne!(host.container.status_of(&["ls", "/etc/x"]), Some(0));

    // It came later, and nothing else has changed.
    host.certify("example.org");
    host.run();
    assert_eq!(host.told("nginx"), "success");
    host.serves("https://example.org/");

    a_bad_certificate_takes_no_other_domain_with_it(&host);
    a_run_may_take_longer_than_its_timer(&host);
    a_service_that_does_not_run_is_started(&host);
    what_nginx_cannot_use_leaves_the_old_configuration(&host);
    an_agent_that_dies_leaves_a_host_that_serves(&host);
}

fn a_bad_certificate_takes_no_other_domain_with_it(host: &Host) {
    host.sh("cp /etc/ssl/private/example.com.key /etc/ssl/private/example.org.key");
    host.describe(&["web.example.com", "more.example.com"], &[]);
    host.run();
    let told = host.told("nginx");
    assert!(
        told.contains("no certificate for example.org: the key does not match the certificate"),
        "{told}"
    );
    host.serves("https://more.example.com/");
    host.certify("example.org");
    host.run();
    assert_eq!(host.told("nginx"), "success");
    host.serves("https://example.org/");
}

/// Its Manager takes 16 s for an answer, and a run that has something to tell asks it twice: the timer fires in the middle of
/// that one, which goes on, and the next one begins when it is over.
fn a_run_may_take_longer_than_its_timer(host: &Host) {
    let asked = |host: &Host| host.portal.manager.site(SITE).unwrap().agents[0].last_checkin_at;
    let slow = json!({"name": "slow", "fault": {"delay": "16s"}, "when": {"endpoint": "check-in"}});
    host.portal.control().add_fault(&slow).unwrap();
    host.until("no run is on its way", Host::rests);
    host.describe(&["web.example.com", "slow.example.com"], &[]);
    host.run();
    host.portal.control().clear_faults();
    assert_eq!(host.told("nginx"), "success");
    host.serves("https://slow.example.com/");
    let last = asked(host);
    host.until("the timer starts the next one", |host| asked(host) > last);
}

fn a_service_that_does_not_run_is_started(host: &Host) {
    host.container
        .exec(&["systemctl", "stop", "dnsmasq", "nginx"]);
    host.describe(&["web.example.com", "shop.example.org"], &[]);
    host.run();
    assert_eq!(
        (host.told("nginx"), host.told("dnsmasq")),
        ("success".into(), "success".into())
    );
    host.serves("https://shop.example.org/");
    // The power of nginx alone: what it has left behind keeps nobody from starting it.
    host.container
        .exec(&["systemctl", "kill", "--signal=KILL", "nginx"]);
    host.describe(&["web.example.com"], &[]);
    host.run();
    assert_eq!(
        host.told("nginx"),
        "success",
        "{}",
        host.container.journal()
    );
    assert_eq!(host.status("https://web.example.com/"), 200);
}

fn what_nginx_cannot_use_leaves_the_old_configuration(host: &Host) {
    let taken = "systemd-run --unit=taken systemd-socket-activate --listen=8099 sleep infinity 2> /dev/null";
    host.sh(taken);
    host.until("the port is taken", |host| {
        host.sh("ss -Hltn").contains(":8099 ")
    });
    host.write("/etc/nginx/conf.d/own.conf", "server { listen 8099; }");
    host.describe(&["web.example.com", "new.example.com"], &[]);
    host.run();
    let told = host.told("nginx");
    assert!(
        told.contains("rejected its new configuration") && told.contains("Address already in use"),
        "{told}"
    );
    assert_eq!(host.status("https://web.example.com/"), 200);
    assert_eq!(host.status("https://new.example.com/"), 404);
    host.container.exec(&["systemctl", "stop", "taken"]);
    host.until("it is tried again", |host| host.told("nginx") == "success");
    host.serves("https://new.example.com/");

    // Without systemd nothing can be loaded, and everybody is told so.
    host.describe(&["web.example.com"], &[]);
    let run = "set -a; . /etc/environment; DBUS_SYSTEM_BUS_ADDRESS=unix:path=/nowhere opensource-agent 2>&1";
    host.until("no other run is on its way", |host| {
        let said = host.container.status_of(&["sh", "-c", run]);
        said == Some(0)
    });
    assert!(
        host.told("nginx").contains("cannot reload"),
        "{}",
        host.told("nginx")
    );
    host.serves("https://new.example.com/");
    host.until("it is tried again", |host| host.told("nginx") == "success");
}

fn an_agent_that_dies_leaves_a_host_that_serves(host: &Host) {
    host.container
        .exec(&["systemctl", "stop", "opensource-agent.timer"]);
    host.until("no run is on its way", Host::rests);
    host.describe(&["web.example.com", "last.example.com"], &[]);
    host.sh("mkdir -p /var/lib/deaths");
    let run = "set -a; . /etc/environment; PBX_CRASH_ONCE=/var/lib/deaths opensource-agent";
    let mut deaths = 0;
    while host.container.status_of(&["sh", "-c", run]) != Some(0) {
        deaths += 1;
        assert!(deaths < 100, "{}", host.container.journal());
        assert_eq!(
            host.status("https://web.example.com/"),
            200,
            "after {deaths} deaths"
        );
        if deaths == 20 {
            host.container.cut_power();
            host.until("systemd is up again", |host| host.container.is_up());
            host.until("it serves again", |host| {
                host.status("https://web.example.com/") == 200
            });
            host.container
                .exec(&["systemctl", "stop", "opensource-agent.timer"]);
            host.until("no run is on its way", Host::rests);
        }
    }
    assert!(deaths > 10, "{deaths} deaths");
    host.container
        .exec(&["systemctl", "start", "opensource-agent.timer"]);
    host.until("it is in force", |host| {
        host.status("https://last.example.com/") == 200
    });
    assert_eq!(host.told("nginx"), "success");
}
