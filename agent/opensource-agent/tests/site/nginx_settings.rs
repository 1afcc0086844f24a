//! The defaults of the real nginx, and the operator's settings that change them.

use serde_json::{Value, json};

use crate::containers::{Host, IMAGE};
use crate::invalid_entries::{run, service, snapshot};

const SETTINGS: &str = "/etc/opensource-agent/nginx.conf";

fn new_host() -> Host {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=nginx\n");
    host.sh("mkdir /etc/opensource-agent");
    host
}

fn wait_for_new_workers(host: &Host) {
    host.wait_until("the old workers have exited", |host| {
        !host.sh("ps -o args= -C nginx").contains("shutting down")
    });
}

/// Returns the result and the detail of nginx.
fn apply(host: &Host, site: &Value) -> String {
    let (_, report) = run(host, "", site);
    wait_for_new_workers(host);
    let field = |name| {
        report["services"]["nginx"][name]
            .as_str()
            .unwrap_or_default()
    };
    format!("{} {}", field("lastApply"), field("detail"))
        .trim()
        .to_owned()
}

fn curl(host: &Host, options: &str) -> String {
    host.sh(&format!(
        "head -c 2097152 /dev/zero | curl -sk --http1.1 {options} --resolve web.example.com:443:127.0.0.1 https://web.example.com/"
    ))
}

// rules SVC-10, SVC-15
// https://github.com/NginxProxyManager/nginx-proxy-manager/issues/914
// https://github.com/SteveLTN/https-portal/issues/233
#[test]
fn operators_directive_takes_effect_or_is_named() {
    let host = new_host();
    let site = snapshot(&[service(&host, "web", "example.com", None)]);
    let headers =
        |options| serde_json::from_str::<Value>(&curl(&host, options)).unwrap()["headers"].take();
    let upload = || curl(&host, "--data-binary @- -o /dev/null -w '%{http_code}'");
    assert_eq!(apply(&host, &site), "success");
    assert_eq!(upload(), "200");
    assert_eq!(headers("-d a=1")["connection"], "close");
    let upgrade = headers("-H 'Upgrade: websocket' -H 'Connection: Upgrade'");
    assert_eq!(
        [&upgrade["connection"], &upgrade["upgrade"]],
        ["upgrade", "websocket"]
    );

    host.write(
        SETTINGS,
        "http {
        client_max_body_size 1m;
        add_header X-Frame-Options DENY;
        proxy_set_header X-Forwarded-Proto own;
        include key[[:digit:]];
    }",
    );
    host.write("/etc/nginx/key1", "proxy_set_header X-Key canary;");
    assert_eq!(apply(&host, &site), "success");
    assert_eq!(upload(), "413");
    let sent = headers("");
    assert_eq!(
        [&sent["x-forwarded-proto"], &sent["x-key"], &sent["host"]],
        ["own", "canary", "web.example.com"]
    );
    let response = curl(&host, "-I");
    assert!(
        response.contains("DENY")
            && !response.contains("SAMEORIGIN")
            && response.contains("nosniff"),
        "{response}"
    );
    assert_eq!(host.sh("stat -c %a /etc/nginx/nginx.conf"), "600");

    host.write(SETTINGS, "http { error_page 502 /own.html; }");
    let warning = "`error_page` in /etc/opensource-agent/nginx.conf is ineffective";
    assert!(run(&host, "check", &site).0.contains(warning));
    assert!(apply(&host, &site).starts_with(&format!("success {warning}")));
    assert!(host.sh("opensource-agent status").contains(warning));
    assert_eq!(host.sh("stat -c %a /etc/nginx/nginx.conf"), "644");
}

// rule SVC-15
#[test]
fn accepted_settings_never_block_the_managers_changes() {
    let host = new_host();
    let mut web = service(&host, "web", "example.com", None);
    web["id"] = 1.into();
    let stream = |port: u16, protocol: &str| json!({"id": port, "internalPort": host.backend.port(), "container": {"ipv4Address": host.backend.ip()}, "externalPort": port, "protocol": protocol});
    let empty = snapshot(&[]);
    let mut full = snapshot(&[web]);
    full["nginx"]["streamServices"] = json!([stream(2_001, "tcp"), stream(2_001, "udp")]);

    host.sh("rm /etc/nginx/modules-enabled/*http-js*");
    host.write(
        "/etc/nginx/conf.d/map.conf",
        "map $host $own { default 1; }",
    );
    host.write(
        "/etc/nginx/top",
        &format!(
            "worker_processes 1; stream {{ server {{ listen 2002; proxy_pass {}; }} }}",
            host.backend
        ),
    );
    host.write("/etc/nginx/connections", "worker_connections 900;");
    for settings in [
        "http { map_hash_bucket_size 128; } stream { map_hash_bucket_size 128; }",
        "load_module modules/ngx_http_js_module.so; load_module modules/ngx_stream_module.so; http { js_path /srv; }",
        "http { log_format main $status; } stream { log_format main $status; }",
        "stream { access_log /var/log/nginx/own.log main; }",
        "include top; events { include connections; }",
    ] {
        host.write(SETTINGS, settings);
        for site in [&empty, &full] {
            assert_eq!(apply(&host, site), "success", "{settings}");
        }
        assert_eq!(host.status("https://web.example.com/"), 200, "{settings}");
    }

    // The longest name that fits has 46 bytes.
    host.write(
        SETTINGS,
        "include top; http { server_names_hash_bucket_size 64; }",
    );
    let names = [
        "a".repeat(34),
        "b".repeat(35),
        format!("*.{}", "c".repeat(40)),
    ];
    let mut site = snapshot(
        &names
            .each_ref()
            .map(|name| service(&host, name, "example.com", None)),
    );
    site["nginx"]["streamServices"] = json!([stream(2_002, "tcp"), stream(2_003, "tcp")]);
    let report = apply(&host, &site);
    assert_eq!(
        report,
        format!(
            "failure {}.example.com is too long for `server_names_hash_bucket_size` in {SETTINGS}; remove that directive; \
         nginx.streamServices[0].externalPort is 2002, which a server in /etc/nginx/top uses",
            names[1]
        )
    );
    for name in [&names[0], &names[2].replace('*', "x")] {
        assert_eq!(host.status(&format!("https://{name}.example.com/")), 200);
    }
    for port in [2_002, 2_003] {
        assert!(
            host.sh(&format!("curl -s http://127.0.0.1:{port}/tcp"))
                .contains("/tcp")
        );
    }
}

// rule SVC-22
#[test]
fn site_without_web_services_publishes_only_a_manager_on_this_host() {
    let host = new_host();
    host.configure_site(&[], &[]);
    let (_, manager) = host.portal.manager_url.split_once("://").unwrap();
    host.write("/srv/local.conf", &format!(
        "pid /run/local.pid; events {{}} http {{
            server {{ listen 3000; return 200 dashboard; }}
            server {{ listen 3001; location = / {{ return 200 manager; }} location / {{ proxy_pass http://{manager}; }} }}
        }}"));
    host.sh("nginx -c /srv/local.conf > /dev/null 2>&1");
    let address = host.sh("hostname -I | cut -d ' ' -f 1");
    host.sh(&format!("echo '{address} own.test' >> /etc/hosts"));

    for (authority, is_local) in [
        ("localhost:3001", true),
        (manager, false),
        (&format!("{address}:3001"), true),
        ("own.test:3001", true),
    ] {
        host.sh(&format!(
            "MANAGER_URL=http://{authority} opensource-agent 2>&1"
        ));
        wait_for_new_workers(&host);
        let (status, body) = host.request("https://new.test/");
        assert_eq!(
            (status, body == "manager"),
            (if is_local { 200 } else { 404 }, is_local),
            "{authority}"
        );
    }
}
