//! The real nginx verifies an authentication server. A second nginx is that server.

use crate::containers::{Host, IMAGE};
use crate::invalid_entries::{run, service, snapshot};

/// It admits everybody, and logs each request. Port 9443 needs its name, and has a chain with two
/// intermediate CAs. Port 9444 has a self-signed certificate.
const AUTH_SERVER: &str = "
user www-data;
pid /run/auth.pid;
error_log /srv/auth-error.log;
events {}
http {
    access_log /srv/auth.log;
    ssl_certificate /srv/own.crt;
    ssl_certificate_key /srv/own.key;
    server { listen 9443 ssl default_server; ssl_reject_handshake on; return 202; }
    server {
        listen 9443 ssl;
        server_name auth.test;
        ssl_certificate /srv/chain.crt;
        ssl_certificate_key /srv/auth.test.key;
    }
    server { listen 9444 ssl; return 202; }
}";

const CERTIFICATES: &str = r#"set -e; cd /srv
    new() { name=$1; shift; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
        -subj /CN=$name -keyout $name.key -out $name.crt "$@" 2> /dev/null; }
    new root; new second -CA root.crt -CAkey root.key; new third -CA second.crt -CAkey second.key
    new auth.test -CA third.crt -CAkey third.key; cat auth.test.crt third.crt second.crt > chain.crt
    new own -addext subjectAltName=DNS:own.test
    echo '127.0.0.1 auth.test own.test other.test' >> /etc/hosts"#;

// rule SVC-21
#[test]
fn auth_server_is_verified_with_the_system_cas_and_the_operators() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=nginx\n");
    host.sh(CERTIFICATES);
    host.write("/srv/auth.conf", AUTH_SERVER);
    host.sh("nginx -c /srv/auth.conf > /dev/null 2>&1 && mkdir /etc/opensource-agent");
    let servers = [
        ("chain", "https://auth.test:9443"),
        ("own", "https://own.test:9444"),
        ("other", "https://other.test:9444"),
        ("rejecting", "https://other.test:9443"),
        ("local", "https://127.0.0.1:9444"),
    ];
    let site = snapshot(&servers.map(|(name, url)| service(&host, name, "example.com", Some(url))));

    // Applies the site, and asserts that exactly the other servers are reported and get no request.
    let assert_admitted = |expected: &[&str]| {
        let (check, _) = run(&host, "check", &site);
        let (_, report) = run(&host, "", &site);
        let report = report["services"]["nginx"].to_string();
        host.wait_until("the old workers have exited", |host| {
            !host.sh("ps -o args= -C nginx").contains("shutting down")
        });
        for (name, url) in servers {
            let is_admitted = expected.contains(&name);
            let problem = format!("cannot verify auth server {url}: ");
            assert_eq!(check.contains(&problem), !is_admitted, "{name}: {check}");
            assert_eq!(report.contains(&problem), !is_admitted, "{name}: {report}");

            host.sh("rm -rf /var/cache/nginx/auth_cache/*; : > /srv/auth.log");
            let statuses = ["", "oauth2/start"]
                .map(|path| host.status(&format!("https://{name}.example.com/{path}")));
            assert_eq!(
                statuses,
                if is_admitted { [200, 202] } else { [500, 502] },
                "{name}"
            );
            assert_eq!(
                host.sh("cat /srv/auth.log").is_empty(),
                !is_admitted,
                "{name}"
            );
        }
        report
    };

    // The operator's settings for backends do not switch the verification off.
    host.write(
        "/etc/opensource-agent/nginx.conf",
        "http { proxy_ssl_verify off; proxy_ssl_server_name off; }",
    );
    let report = assert_admitted(&["local"]);
    for part in [
        "\"failure\"",
        "self-signed certificate;",
        "name its file in AGENT_CA_FILE",
        "`proxy_ssl_verify` in /etc",
    ] {
        assert!(report.contains(part), "{part}: {report}");
    }

    host.sh("rm /etc/opensource-agent/nginx.conf; cp /srv/root.crt /usr/local/share/ca-certificates && update-ca-certificates");
    assert_admitted(&["local", "chain"]);

    host.write(
        "/etc/opensource-agent/environment",
        "AGENT_CA_FILE=/srv/cas.pem\n",
    );
    let report = assert_admitted(&["local", "chain"]);
    assert!(
        report.contains("cannot use /srv/cas.pem (AGENT_CA_FILE)"),
        "{report}"
    );

    host.sh("install -m 600 /srv/own.crt /srv/cas.pem");
    let report = assert_admitted(&["local", "chain", "own"]);
    assert!(
        report.contains("other.test:9444: hostname mismatch"),
        "{report}"
    );

    // New content takes effect without another change.
    host.sh("cp /srv/root.crt /srv/cas.pem");
    assert_admitted(&["local", "chain"]);

    // A server that is down has no wrong certificate.
    let down = service(&host, "down", "example.com", Some("https://auth.test:9445"));
    let chain = service(&host, "chain", "example.com", Some(servers[0].1));
    let (_, report) = run(&host, "", &snapshot(&[down, chain]));
    assert_eq!(
        report["services"]["nginx"]["lastApply"], "success",
        "{report}"
    );
}
