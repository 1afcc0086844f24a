//! Tests on a real site host: Debian 13 with systemd, nginx and dnsmasq, and the agent started by
//! its timer.
//!
//! The test process acts as the site's containers, listening on the host's gateway address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::routing::any;
use mock_portal::tls::Certificate;
use mock_portal::{Config, RunningServer, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::container::{Container, image, require_static};
use crate::lab::{BINARY, SITE, TIMEOUT, poll_delay};

pub(crate) const IMAGE: [&str; 3] = [
    "site-host",
    "trixie",
    "nginx,libnginx-mod-stream,libnginx-mod-http-js,dnsmasq,ssl-cert,openssl,curl,busybox",
];
pub(crate) const AGENT: &str = "opensource-agent.service";

pub(crate) struct Host {
    pub(crate) container: Container,
    pub(crate) runtime: Runtime,
    pub(crate) portal: RunningServer,
    /// The address of the site's containers.
    pub(crate) backend: SocketAddr,
}

/// Responds with the request's path, headers and body size.
async fn echo(request: Request) -> axum::Json<Value> {
    let headers = request
        .headers()
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_str().unwrap_or("?")));
    let headers: serde_json::Map<_, _> =
        headers.map(|(name, value)| (name, value.into())).collect();
    let path = request.uri().to_string();
    let body = axum::body::to_bytes(request.into_body(), 8 << 20).await;
    let bytes = body.map(|body| body.len()).ok();
    axum::Json(json!({"path": path, "headers": headers, "bytes": bytes}))
}

impl Host {
    /// Starts a host with the agent installed and configured. Its site does not exist in the
    /// Manager yet.
    pub(crate) fn new(image_spec: &[&str], settings: &str) -> Self {
        Self::with_options(image_spec, settings, &[])
    }

    /// Like [`Self::new`], with further options of `docker create`.
    pub(crate) fn with_options(image_spec: &[&str], settings: &str, options: &[&str]) -> Self {
        let image = image(env!("CARGO_MANIFEST_DIR"), image_spec);
        // dnsmasq needs this capability for DHCP.
        let required = ["--cap-add=NET_ADMIN", "--volume=/mnt/volumes"];
        let container = Container::start(&image, &[&required, options].concat());
        let address = container.gateway();
        let runtime = Runtime::new().unwrap();
        let mut config = Config::new(Settings::of_seed(1));
        config.agents = (address, 0).into();
        // A remote host gets the mail configuration only over TLS.
        config.certificate = settings
            .contains("AGENT_SERVICES=mail")
            .then(|| Certificate::self_signed(Some(address)).unwrap());
        let ca = config
            .certificate
            .as_ref()
            .map(|it| it.ca_pem().unwrap().to_owned());
        let (portal, backend) = runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind((address, 0)).await.unwrap();
            let backend = listener.local_addr().unwrap();
            // As an auth server, it accepts every request except those for the name `denied`.
            let authenticate = |request: Request| async move {
                if request.headers()["host"] == "denied.example.com" {
                    StatusCode::UNAUTHORIZED
                } else {
                    StatusCode::ACCEPTED
                }
            };
            let router = Router::new().route("/oauth2/auth", any(authenticate));
            let router = router.fallback(echo);
            tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
            (Server::start(config).await.unwrap(), backend)
        });
        let host = Self {
            container,
            runtime,
            portal,
            backend,
        };
        host.wait_until("systemd is up", |host| host.container.is_up());
        let packaging = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/opensource");
        host.container
            .copy(require_static(BINARY), "/usr/bin/opensource-agent");
        for unit in [AGENT, "opensource-agent.timer"] {
            host.container
                .copy(&format!("{packaging}/{unit}"), "/etc/systemd/system/");
        }
        host.container
            .copy(&format!("{packaging}/share"), "/usr/share/opensource-agent");
        let key = host.portal.manager.make_key(KeyInput { admin: true }).key;
        host.container.enable_myhostname();
        let mut manager = host.portal.manager_url.clone();
        match ca {
            None => manager = manager.replace(&address.to_string(), "lab.test"),
            Some(ca) => {
                host.write("/usr/local/share/ca-certificates/manager.crt", &ca);
                host.sh("update-ca-certificates");
            }
        }
        host.write(
            "/etc/environment",
            &format!("SITE_ID=1\nMANAGER_URL={manager}\nAPI_KEY={key}\n{settings}"),
        );
        host.create_certificate("example.com");
        host
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        self.container.copy(file.path().to_str().unwrap(), path);
    }

    /// Creates a certificate for a domain at the paths that an ACME client would use.
    pub(crate) fn create_certificate(&self, domain: &str) {
        let script = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={domain} \
             -keyout /etc/ssl/private/{domain}.key -out /etc/ssl/certs/{domain}.crt 2> /dev/null"
        );
        self.sh(&script);
    }

    /// Makes IPv6 sockets fail for these units from their next start, as `ipv6.disable=1` does.
    pub(crate) fn disable_ipv6(&self, units: &str) {
        self.sh(&format!(r"for unit in {units}; do
            printf '[Service]\nRestrictAddressFamilies=\nRestrictAddressFamilies=~AF_INET6\n' | systemctl edit --stdin $unit || exit
            done"));
    }

    pub(crate) fn sh(&self, script: &str) -> String {
        self.container.exec(&["sh", "-c", script])
    }

    /// Configures the site in the Manager, with a network, two domains and one service per name.
    pub(crate) fn configure_site(&self, names: &[&str], extra_services: &[Value]) {
        let http = names.iter().map(|name| {
            let (host, domain) = name.split_once('.').unwrap();
            json!({"type": "http", "port": self.backend.port(), "host": host, "domain": domain})
        });
        let services: Vec<Value> = http.chain(extra_services.iter().cloned()).collect();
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

    /// The last status and detail that the Manager received for a service.
    pub(crate) fn reported_status(&self, service: &str) -> String {
        let site = self.portal.manager.site(SITE);
        let host = site.and_then(|site| site.agents.first().cloned());
        let Some(host) = host else {
            return "nothing".to_owned();
        };
        let report = &host.services[service];
        let detail = report["detail"].as_str().unwrap_or_default();
        format!(
            "{} {detail}",
            report["lastApply"].as_str().unwrap_or_default()
        )
        .trim()
        .to_owned()
    }

    /// Runs the agent's unit to completion. It first waits for a run in progress, which may use an
    /// older configuration.
    pub(crate) fn run(&self) {
        self.wait_until("no run is in progress", Self::is_idle);
        self.container.exec(&["systemctl", "start", AGENT]);
    }

    /// Runs the agent, and asserts that a service is down for this reason.
    #[track_caller]
    pub(crate) fn assert_suspended(&self, service: &str, reason: &str) {
        self.run();
        let status = self.reported_status(service);
        let expected = format!("failure {service}.service {reason} on the host");
        assert!(status.starts_with(&expected), "{status}");
        let is_active = self
            .container
            .status_of(&["systemctl", "is-active", service]);
        assert_eq!(is_active, Some(3), "{service}");
        let status: Value =
            serde_json::from_str(&self.sh("opensource-agent status --json; true")).unwrap();
        let mut conditions = status["conditions"].as_array().unwrap().iter();
        // postsrsd is reported, but is no service of its own.
        let is_down = conditions.any(|it| it["code"] == "service_down" && it["subject"] == service);
        assert!(is_down || service == "postsrsd", "{status}");
    }

    /// The code and subject of each condition that raises an alert, except for the volumes that
    /// [`Self::configure_site`] lets fail.
    pub(crate) fn alerting(&self) -> Vec<String> {
        let status: Value =
            serde_json::from_str(&self.sh("opensource-agent status --json; true")).unwrap();
        status["conditions"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["severity"] != "info" && it["code"] != "volume_failed")
            .map(|it| format!("{} {}", it["code"], it["subject"]).replace('"', ""))
            .collect()
    }

    /// Makes the agent forget the daemons' crashes, as it would after an hour.
    pub(crate) fn forget_crashes(&self) {
        self.sh("rm /run/opensource-agent/last-run.json");
    }

    /// Kills the host, and waits until it has booted again.
    pub(crate) fn reboot(&self) {
        self.container.cut_power();
        self.wait_until("systemd is up again", |host| host.container.is_up());
    }

    /// Whether no run is in progress.
    fn is_idle(&self) -> bool {
        let command = ["systemctl", "is-active", AGENT];
        self.container.status_of(&command) == Some(3)
    }

    /// Sends a request to the host's nginx, and returns the status and the request that the backend
    /// received.
    pub(crate) fn request(&self, url: &str) -> (u16, Value) {
        let host = url.split('/').nth(2).unwrap();
        let script = format!(
            "curl -sk --max-time 10 --resolve '{host}:443:127.0.0.1' --resolve '{host}:80:127.0.0.1' -w '\\n%{{http_code}}' '{url}' || true"
        );
        let output = self.sh(&script);
        let (body, status) = output.rsplit_once('\n').unwrap_or(("", &output));
        let body = serde_json::from_str(body).unwrap_or_else(|_| body.into());
        (status.parse().unwrap(), body)
    }

    pub(crate) fn status(&self, url: &str) -> u16 {
        self.request(url).0
    }

    /// Waits until the URL is served. An old nginx worker may still handle a request right after a
    /// reload.
    pub(crate) fn wait_until_served(&self, url: &str) {
        self.wait_until(url, |host| host.status(url) == 200);
    }

    /// Queries the host's dnsmasq for a name's address (RFC 1035).
    pub(crate) fn resolve(&self, name: &str) -> Option<Ipv4Addr> {
        let format = "{{.NetworkSettings.IPAddress}}";
        let address =
            crate::container::docker_stdout(&["inspect", "--format", format, &self.container.id]);
        let address: IpAddr = address.parse().unwrap();
        let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(u8::try_from(label.len()).unwrap());
            query.extend(label.as_bytes());
        }
        query.extend([0, 0, 1, 0, 1]);
        let socket = std::net::UdpSocket::bind((self.backend.ip(), 0)).unwrap();
        socket
            .set_read_timeout(Some(std::time::Duration::from_secs(5)))
            .unwrap();
        socket.send_to(&query, (address, 53)).unwrap();
        let mut response = [0; 512];
        let length = socket.recv(&mut response).ok()?;
        let has_answer = response[7] > 0;
        // The address is in the last four bytes of the response.
        let last: [u8; 4] = response[length - 4..length].try_into().unwrap();
        has_answer.then(|| last.into())
    }

    pub(crate) fn wait_until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let start = tokio::time::Instant::now();
        while !condition(self) {
            assert!(
                start.elapsed() < TIMEOUT,
                "{description}: timed out after two minutes; host journal:\n{}",
                self.container.journal()
            );
            self.runtime.block_on(poll_delay());
        }
    }
}

// rules CHK-1, CHK-5, CHK-8, SVC-3, SVC-4, SVC-6, SVC-8, SVC-10, VOL-1, VOL-3, VOL-4
#[test]
fn systemd_host_serves_its_site() {
    let host = Host::new(&IMAGE, "");
    host.sh("mkdir -p /srv && ln -s /etc /mnt/volumes/out");
    host.configure_site(&["web.example.com"], &[]);
    host.container.exec(&["systemctl", "daemon-reload"]);
    host.container
        .exec(&["systemctl", "enable", "--now", "opensource-agent.timer"]);
    host.wait_until("the timer fires", |host| {
        host.reported_status("nginx") != "nothing"
    });
    host.wait_until("the run ends", |host| {
        host.reported_status("nginx") != "unknown"
    });

    // One of the two domains has no certificate. The other is still served.
    let nginx_status = host.reported_status("nginx");
    assert!(
        nginx_status.starts_with("failure no certificate for example.org"),
        "{nginx_status}\n{}",
        host.container.journal()
    );
    assert_eq!(host.reported_status("dnsmasq"), "success");
    let (status, request) = host.request("https://web.example.com/a?b=1");
    assert_eq!(
        (status, &request["path"]),
        (200, &"/a?b=1".into()),
        "{request}"
    );
    assert_eq!(request["headers"]["x-forwarded-proto"], "https");
    assert_eq!(host.status("http://web.example.com/a"), 301);
    assert_eq!(
        host.resolve("web.one.internal"),
        Some(match host.backend.ip() {
            IpAddr::V4(address) => address,
            IpAddr::V6(_) => unreachable!("docker's own network has IPv4"),
        })
    );
    let unknown = host.request("https://nobody.example.com/");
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

    // The certificate arrives later, without any other change.
    host.create_certificate("example.org");
    host.run();
    assert_eq!(host.reported_status("nginx"), "success");
    host.wait_until_served("https://example.org/");

    bad_certificate_does_not_affect_other_domains(&host);
    run_may_outlast_timer_interval(&host);
    killed_nginx_is_started(&host);
    failed_reload_keeps_old_configuration(&host);
    host_keeps_serving_through_agent_crashes(&host);
}

fn bad_certificate_does_not_affect_other_domains(host: &Host) {
    host.sh("cp /etc/ssl/private/example.com.key /etc/ssl/private/example.org.key");
    host.configure_site(&["web.example.com", "more.example.com"], &[]);
    host.run();
    let nginx_status = host.reported_status("nginx");
    assert!(
        nginx_status
            .contains("no certificate for example.org: the key does not match the certificate"),
        "{nginx_status}"
    );
    host.wait_until_served("https://more.example.com/");
    host.create_certificate("example.org");
    host.run();
    assert_eq!(host.reported_status("nginx"), "success");
    host.wait_until_served("https://example.org/");
}

/// The Manager takes 16 s per response, and a run with changes checks in twice. The timer fires
/// during that run, which continues, and the next run starts afterwards.
fn run_may_outlast_timer_interval(host: &Host) {
    let last_check_in =
        |host: &Host| host.portal.manager.site(SITE).unwrap().agents[0].last_checkin_at;
    let slow = json!({"name": "slow", "fault": {"delay": "16s"}, "when": {"endpoint": "check-in"}});
    host.portal.control().add_fault(&slow).unwrap();
    host.wait_until("no run is in progress", Host::is_idle);
    host.configure_site(&["web.example.com", "slow.example.com"], &[]);
    host.run();
    host.portal.control().clear_faults();
    assert_eq!(host.reported_status("nginx"), "success");
    host.wait_until_served("https://slow.example.com/");
    let last = last_check_in(host);
    host.wait_until("the timer starts the next one", |host| {
        last_check_in(host) > last
    });
}

fn killed_nginx_is_started(host: &Host) {
    host.configure_site(&["web.example.com", "shop.example.org"], &[]);
    host.run();
    host.wait_until_served("https://shop.example.org/");
    // Kill only nginx. Its leftover files must not prevent a restart.
    host.container
        .exec(&["systemctl", "kill", "--signal=KILL", "nginx"]);
    host.configure_site(&["web.example.com"], &[]);
    host.run();
    assert_eq!(
        host.reported_status("nginx"),
        "success",
        "{}",
        host.container.journal()
    );
    assert_eq!(host.status("https://web.example.com/"), 200);
}

fn failed_reload_keeps_old_configuration(host: &Host) {
    let occupy_port = "systemd-run --unit=taken systemd-socket-activate --listen=8099 sleep infinity 2> /dev/null";
    host.sh(occupy_port);
    host.wait_until("the port is taken", |host| {
        host.sh("ss -Hltn").contains(":8099 ")
    });
    host.write("/etc/nginx/conf.d/own.conf", "server { listen 8099; }");
    host.configure_site(&["web.example.com", "new.example.com"], &[]);
    host.run();
    let nginx_status = host.reported_status("nginx");
    assert!(
        nginx_status.contains("rejected its new configuration")
            && nginx_status.contains("Address already in use"),
        "{nginx_status}"
    );
    assert_eq!(host.status("https://web.example.com/"), 200);
    assert_eq!(host.status("https://new.example.com/"), 404);
    host.container.exec(&["systemctl", "stop", "taken"]);
    host.wait_until("the apply is retried", |host| {
        host.reported_status("nginx") == "success"
    });
    host.wait_until_served("https://new.example.com/");

    // Without systemd nothing can be reloaded, and the failure is reported.
    host.configure_site(&["web.example.com"], &[]);
    let run = "set -a; . /etc/environment; DBUS_SYSTEM_BUS_ADDRESS=unix:path=/nowhere opensource-agent 2>&1";
    host.wait_until("no other run is in progress", |host| {
        let exit_code = host.container.status_of(&["sh", "-c", run]);
        exit_code == Some(0)
    });
    assert!(
        host.reported_status("nginx").contains("cannot reload"),
        "{}",
        host.reported_status("nginx")
    );
    host.wait_until_served("https://new.example.com/");
    host.wait_until("the apply is retried", |host| {
        host.reported_status("nginx") == "success"
    });
}

fn host_keeps_serving_through_agent_crashes(host: &Host) {
    host.container
        .exec(&["systemctl", "stop", "opensource-agent.timer"]);
    host.wait_until("no run is in progress", Host::is_idle);
    host.configure_site(&["web.example.com", "last.example.com"], &[]);
    host.sh("mkdir -p /var/lib/deaths");
    let run = "set -a; . /etc/environment; PBX_CRASH_ONCE=/var/lib/deaths opensource-agent";
    let mut crashes = 0;
    while host.container.status_of(&["sh", "-c", run]) != Some(0) {
        crashes += 1;
        assert!(crashes < 100, "{}", host.container.journal());
        assert_eq!(
            host.status("https://web.example.com/"),
            200,
            "after {crashes} crashes"
        );
        if crashes == 20 {
            host.reboot();
            host.wait_until("the site is served again", |host| {
                host.status("https://web.example.com/") == 200
            });
            host.container
                .exec(&["systemctl", "stop", "opensource-agent.timer"]);
            host.wait_until("no run is in progress", Host::is_idle);
        }
    }
    assert!(crashes > 10, "{crashes} crashes");
    host.container
        .exec(&["systemctl", "start", "opensource-agent.timer"]);
    host.wait_until("the change is applied", |host| {
        host.status("https://last.example.com/") == 200
    });
    assert_eq!(host.reported_status("nginx"), "success");
}
