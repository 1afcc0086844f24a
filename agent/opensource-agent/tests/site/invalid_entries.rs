//! Invalid entries and the takeover from the Node agent, against the real daemons.

use std::sync::{Arc, Mutex};

use axum::{Json, Router};
use serde_json::{Value, json};

use crate::containers::{Host, IMAGE};

const STATE: &str = "/var/lib/opensource-agent/state.json";

/// Runs the agent against a Manager that returns `snapshot` unchecked. Returns the output and the
/// last report.
pub(crate) fn run(host: &Host, arguments: &str, snapshot: &Value) -> (String, Value) {
    let report = Arc::new(Mutex::new(Value::Null));
    let last = Arc::clone(&report);
    let response = json!({"data": snapshot});
    let router = Router::new().fallback(move |Json(report): Json<Value>| {
        *last.lock().unwrap() = report;
        std::future::ready(Json(response.clone()))
    });
    let listener = host
        .runtime
        .block_on(tokio::net::TcpListener::bind((host.backend.ip(), 0)))
        .unwrap();
    let command = format!(
        "MANAGER_URL=http://{} opensource-agent {arguments} 2>&1",
        listener.local_addr().unwrap()
    );
    host.runtime
        .spawn(async { axum::serve(listener, router).await.unwrap() });
    let output = host.sh(&command);
    eprintln!("{output:.6000}");
    (output, report.lock().unwrap().take())
}

pub(crate) fn service(host: &Host, name: &str, domain: &str, auth: Option<&str>) -> Value {
    json!({
        "internalPort": host.backend.port(), "container": {"ipv4Address": host.backend.ip()}, "backendProtocol": "http",
        "externalHostname": name, "authRequired": auth.is_some(), "externalDomain": {"name": domain, "authServer": auth},
    })
}

pub(crate) fn snapshot(services: &[Value]) -> Value {
    json!({
        "site": {
            "id": 1, "internalDomain": "lab.internal.", "dhcpRange": "10.9.0.100 - 10.9.0.200", "subnetMask": "/24",
            "gateway": "10.9.0.1", "dnsForwarders": "/corp.example/127.0.0.54, 127.0.0.53#5353,", "nodes": [],
        },
        "nginx": {"httpServices": services, "streamServices": [], "externalDomains": [{"name": "example.com"}]},
    })
}

fn assert_named((log, report): &(String, Value), service: &str, parts: &[&str]) {
    let detail = report["services"][service]["detail"].to_string();
    for part in parts {
        assert!(
            log.contains(part) && detail.contains(part),
            "{part}: {detail}"
        );
    }
}

// rule SVC-7
#[test]
fn invalid_entries_are_named_and_the_rest_is_served() {
    let host = Host::new(&IMAGE, "LOG_LEVEL=loud\nMAIL_POSTFIX_DB_PASSWORD=made#up\n");
    host.sh(r"printf '# caf\351\nexport EDITOR=vi\nnonsense\n' >> /etc/environment");
    host.sh(
        "openssl req -x509 -newkey rsa:1024 -nodes -subj /CN=weak.org -keyout \
         /etc/ssl/private/weak.org.key -out /etc/ssl/certs/weak.org.crt 2>&1",
    );
    host.wait_until("dnsmasq has port 53", |host| {
        host.sh("ss -Hltn").contains(":53 ")
    });
    let plain = |name, domain| service(&host, name, domain, None);
    let guarded = |name, auth: &str| service(&host, name, "example.com", Some(auth));
    let mut site = snapshot(&[
        plain("port", "example.com"),
        plain("web", "example.com"),
        plain("", "example.com"),
        plain("a; return 200", "example.com"),
        plain("spaced", "example.com "),
        plain("*.apps", "example.com"),
        plain("web", "weak.org"),
        guarded("auth", &format!("http://lab.test:{} ", host.backend.port())),
        guarded("gone", "http://gone.invalid:4180"),
        guarded("typo", "htp:/x"),
    ]);
    site["nginx"]["httpServices"][0]["internalPort"] = json!(80_800);
    site["nginx"]["streamServices"] = json!([53, 2222, 70_000].map(|port| {
        let mut stream = plain("", "");
        stream["externalPort"] = json!(port);
        stream["protocol"] = json!("tcp");
        stream
    }));
    site["site"]["nodes"] = json!([{"name": "Docker Host", "ipv4Address": "10.9.0.3", "containers": [
        {"hostname": "old", "ipv4Address": "manual"},
        {"hostname": "web", "ipv4Address": "10.9.0.11", "macAddress": "02-00-00-00-00-01"},
    ]}]);
    // Names resolve through /etc/hosts alone, so no query leaves the container.
    host.sh(
        "echo 'hosts: files' > /etc/nsswitch.conf && echo 'passwd: files' >> /etc/nsswitch.conf",
    );
    let first = run(&host, "", &site);
    assert_named(
        &first,
        "nginx",
        &[
            "80800",
            "httpServices[2]",
            "return 200",
            "key too small",
            "gone.invalid",
            "htp:/x",
            "is 53, which another program",
            "70000",
        ],
    );
    assert_named(&first, "dnsmasq", &["Docker Host", "manual"]);
    for name in ["web", "spaced", "a.apps", "auth"] {
        host.wait_until_served(&format!("https://{name}.example.com/"));
    }
    assert_eq!(
        ["gone", "typo", "port"].map(|name| host.status(&format!("https://{name}.example.com/"))),
        [503, 503, 404]
    );
    assert_eq!(
        host.resolve("web.lab.internal"),
        Some([10, 9, 0, 11].into())
    );
    host.wait_until("dnsmasq uses the zone's forwarder", |host| {
        host.sh("journalctl -u dnsmasq")
            .contains("127.0.0.54#53 for domain corp.example")
    });

    let (log, report) = run(&host, "", &site);
    assert!(
        !log.contains("applied") && log.contains("LOG_LEVEL"),
        "{log}"
    );
    let (_, first_report) = &first;
    assert_eq!(report["services"], first_report["services"]);
    assert!(
        host.sh("curl -s http://127.0.0.1:2222/stream")
            .contains("/stream")
    );

    host.create_certificate("weak.org");
    host.sh(&format!(
        "echo '{} gone.invalid' >> /etc/hosts",
        host.backend.ip()
    ));
    let (_, report) = run(&host, "", &site);
    assert!(!report.to_string().contains("gone.invalid"));
    host.wait_until_served("https://web.weak.org/");
}

#[test]
fn takeover_from_the_node_agent_loses_nothing() {
    let host = Host::new(&IMAGE, "");
    host.create_certificate("Example.org");
    host.sh("cd /opt && mkdir -p opensource-server/mie-opensource-landing/site/users
        cd opensource-server && printf guide > mie-opensource-landing/site/users/index.html
        install -d -o 100070 -m 700 /mnt/volumes/db && mkdir -p /var/lib/opensource-agent /etc/nginx/snippets");
    host.write(
        "/etc/nginx/conf.d/own.conf",
        "server_names_hash_max_size 2048; include snippets/own;",
    );
    host.write(
        "/etc/nginx/snippets/own",
        "proxy_buffers 4 256k; keepalive_timeout 5;",
    );
    let state = r#"{"etag": "\"t\"", "lastApply": {"nginx": "success"}, "pendingVolumeResults": {"7": {"applied": true}}}"#;
    host.write(STATE, state);
    host.container.copy(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/opensource/deb"),
        "/opt/deb",
    );
    host.write("/opt/upgrade.sh", include_str!("upgrade.sh"));
    let timer = host.sh("sh -eu /opt/upgrade.sh 2>&1");
    assert!(
        timer.contains("opensource-agent check") && timer.ends_with("inactive\ndisabled"),
        "{timer}"
    );

    assert_eq!(
        host.sh("curl -s http://127.0.0.1/script http://127.0.0.1/502.html"),
        "script page"
    );

    let mut site = snapshot(&[service(&host, "web", "Example.org", None)]);
    site["site"]["volumes"] = json!([{"id": 1, "hostPath": "/mnt/volumes/db", "mode": "rw", "uid": 100_000, "gid": 100_000}]);
    let (diff, report) = run(&host, "check", &site);
    assert!(diff.contains("server_name web.example.org;") && !diff.contains("canary"));
    assert_eq!(
        (
            &report["services"]["nginx"]["lastApply"],
            &report["volumes"]["7"]["applied"]
        ),
        (&json!("success"), &json!(true))
    );
    assert_eq!(host.sh(&format!("cat {STATE}")), state);

    let (log, _) = run(&host, "", &site);
    assert!(!log.contains("WARN"), "{log}");
    host.wait_until_served("https://web.example.org/");
    assert_eq!(
        host.request("https://example.com/users/"),
        (200, json!("guide"))
    );
    assert_eq!(host.sh("stat -c %u:%a /mnt/volumes/db"), "100070:700");
    assert_eq!(
        host.sh("cat /var/lib/opensource-agent/state.node.json"),
        state
    );

    // These share the container, to save its start.
    crate::web::run_all(&host);
}

// rule MAIL-3
#[test]
fn mail_stops_only_on_a_host_that_held_the_claim() {
    let host = crate::mail::mail_host();
    let postfix = || host.sh("systemctl is-active postfix || true");
    host.sh(
        "cp -n /usr/share/postfix/main.cf.debian /etc/postfix/main.cf; systemctl start postfix",
    );
    let mut other = snapshot(&[]);
    other["mailStatus"] = json!("conflict");
    run(&host, "", &other);
    assert_eq!(postfix(), "active");

    let key = json!({"domain": "example.com", "selector": "s1", "privateKey": host.sh("openssl genrsa 2048 2> /dev/null")});
    let mut holder = snapshot(&[]);
    holder["mail"] = json!({
        "hostname": "mx.example.com ", "relayhost": {"host": "[relay.example.net]:submission"}, "messageSizeLimitMb": "25",
        "dkim": [{"domain": "a b"}, key, key], "receiveDomains": [null, "Example.com."],
        "mailboxIds": [], "unsubscribe": {"keys": []},
        "db": {"dialect": "postgres", "port": "5432", "database": "accounts", "dovecotUser": "d", "postfixUser": "p"},
    });
    host.write(STATE, r#"{"lastApply": {}, "mailManaged": true}"#);
    let (_, report) = run(&host, "check", &holder);
    assert_eq!(report["enabledServices"], json!(["mail"]));
    let applied = run(&host, "", &holder);
    assert_named(&applied, "opendkim", &["dkim[0]", "dkim[2]"]);
    assert_named(&applied, "postfix", &["receiveDomains[0]"]);
    assert_eq!(
        host.sh("postconf -h myhostname relayhost; \
         postmap -q example.com texthash:/etc/postfix/vdomains"),
        "mx.example.com\n[relay.example.net]:submission\nok"
    );

    let (log, _) = run(&host, "", &other);
    assert_eq!(log.matches("stopped because").count(), 4);
    assert_eq!(postfix(), "inactive");
}
