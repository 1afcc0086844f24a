//! The server name that the real nginx sends to HTTPS backends. A second nginx is those backends.

use crate::containers::{Host, IMAGE};
use crate::invalid_entries::{run, service, snapshot};

/// Port 9001 needs a known name, 9002 rejects its site's name, and 9003 accepts every name. At
/// `/closed`, the last two close the connection without a response.
const BACKENDS: &str = r#"
user www-data;
pid /run/backends.pid;
error_log /srv/backends.log;
events {}
http {
    access_log off;
    client_max_body_size 0;
    ssl_certificate /etc/ssl/certs/example.com.crt;
    ssl_certificate_key /etc/ssl/private/example.com.key;
    server { listen 9001 ssl default_server; ssl_reject_handshake on; }
    server { listen 9001 ssl; server_name *.example.com; return 200 "name=$ssl_server_name"; }
    server { listen 9002 ssl default_server; }
    server {
        listen 9002 ssl;
        server_name legacy.example.com;
        ssl_reject_handshake on;
        location / { return 200 "name=$ssl_server_name"; }
        location /closed { access_log /srv/closed.log; return 444; }
        location /upload { proxy_pass http://ECHO; }
    }
    server {
        listen 9003 ssl;
        location / { return 200 "name=$ssl_server_name"; }
        location /closed { access_log /srv/closed.log; return 444; }
        location /failing { return 500 "own page"; }
        location /moved { return 302 https://127.0.0.1:9003/new; }
    }
}
"#;

// rule SVC-20
// https://github.com/nginx-proxy/nginx-proxy/issues/1121
#[test]
fn https_backend_gets_the_server_name_unless_it_rejects_it() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=nginx\n");
    let backends = BACKENDS.replace("ECHO", &host.backend.to_string());
    host.write("/srv/backends.conf", &backends);
    host.sh("nginx -c /srv/backends.conf > /dev/null 2>&1 && mkdir /etc/opensource-agent");
    let services = [
        ("strict", 9001),
        ("*.apps", 9001),
        ("legacy", 9002),
        ("any", 9003),
    ]
    .map(|(name, port)| {
        let mut service = service(&host, name, "example.com", None);
        service["backendProtocol"] = "https".into();
        service["container"]["ipv4Address"] = "127.0.0.1".into();
        service["internalPort"] = port.into();
        service
    });
    let apply = |settings: &str| {
        host.write(
            "/etc/opensource-agent/nginx.conf",
            &format!("worker_processes 1; http {{ {settings} }}"),
        );
        let (_, report) = run(&host, "", &snapshot(&services));
        assert_eq!(
            report["services"]["nginx"]["lastApply"], "success",
            "{report}"
        );
    };
    let curl = |name: &str, path: &str, options: &str| {
        host.sh(&format!(
            "head -c 2097152 /dev/zero | curl -sk {options} --resolve {name}.example.com:443:127.0.0.1 https://{name}.example.com{path}"
        ))
    };

    apply("map_hash_bucket_size 128;");
    // The second round reuses the TLS sessions.
    for _ in 0..2 {
        for name in ["strict", "a.apps", "b.apps", "any"] {
            assert_eq!(curl(name, "/", ""), format!("name={name}.example.com"));
        }
        assert_eq!(curl("legacy", "/", ""), "name=");
    }
    for version in ["--http1.1", "--http2"] {
        let response = curl("legacy", "/upload", &format!("{version} --data-binary @-"));
        assert!(response.contains(r#""bytes":2097152"#), "{response}");
    }
    let location = curl("any", "/moved", "-o /dev/null -w '%{redirect_url}'");
    assert_eq!(location, "https://any.example.com/new");

    for (settings, name) in [
        ("proxy_ssl_server_name on;", "any.example.com"),
        ("proxy_ssl_server_name off;", ""),
        (
            "proxy_ssl_server_name on; proxy_ssl_name own.test;",
            "own.test",
        ),
    ] {
        apply(settings);
        assert_eq!(curl("any", "/", ""), format!("name={name}"), "{settings}");
    }

    // The same settings win from an included file, which may also change later.
    host.sh("mkdir -p /etc/nginx/own/tls");
    host.write("/etc/nginx/own/all.conf", "include own/*/[a-z]*.conf;");
    let verified = "proxy_ssl_verify on; proxy_ssl_server_name on; proxy_ssl_name example.com;
        proxy_ssl_trusted_certificate /etc/ssl/certs/example.com.crt;";
    for (included, name) in [
        ("", "any.example.com"),
        ("proxy_ssl_server_name off;", ""),
        ("# proxy_ssl_server_name off;", "any.example.com"),
        (verified, "example.com"),
    ] {
        host.write("/etc/nginx/own/tls/name.conf", included);
        apply("include /etc/nginx/own/all.conf;");
        assert_eq!(curl("any", "/", ""), format!("name={name}"), "{included}");
    }

    // A request that was sent is not repeated, whether the first or the second attempt sent it.
    let attempts = |name: &str, options: &str| {
        host.sh(": > /srv/closed.log");
        let status = curl(
            name,
            "/closed",
            &format!("{options} -o /dev/null -w '%{{http_code}}'"),
        );
        assert_eq!(status, "502", "{name} {options}");
        host.sh("cat /srv/closed.log").lines().count()
    };
    apply("");
    for options in [
        "",
        "-X DELETE",
        "--http1.1 -X PUT -d a=1",
        "--http1.1 -X PUT --data-binary @-",
        "--http1.1 -d a=1",
        "--http1.1 -X PATCH -d a=1",
    ] {
        for name in ["any", "legacy"] {
            assert_eq!(attempts(name, options), 1, "{name} {options}");
        }
    }
    assert_eq!(
        curl("any", "/failing", "-w ' %{http_code}'"),
        "own page 500"
    );
    for (settings, name) in [
        ("proxy_ssl_server_name off;", ""),
        (
            "proxy_ssl_server_name on; proxy_ssl_name $host;",
            "any.example.com",
        ),
    ] {
        apply(settings);
        assert_eq!(attempts("any", ""), 1, "{settings}");
        assert_eq!(curl("any", "/", ""), format!("name={name}"), "{settings}");
    }
}
