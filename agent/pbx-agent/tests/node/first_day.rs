//! An operator's first mistakes: wrong settings, an untrusted or unreachable portal, and waiting
//! for the result.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;

use mock_portal::tls::Certificate;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use serde_json::Value;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

use crate::lab::Lab;

const CONFIG: &str = "etc/pbx-agent/config.yaml";
const CA_FILE: &str = "etc/pbx-agent/ca.pem";
const READY: i32 = 0;
const IDLE: i32 = 4;
const TIMED_OUT: i32 = 5;

impl Lab {
    /// Replaces or adds one key of the configuration.
    fn configure(&self, key: &str, value: &str) {
        let config = self.read(CONFIG);
        let others = config.lines().filter(|line| !line.starts_with(key));
        let others: Vec<&str> = others.collect();
        self.write(CONFIG, &format!("{}\n{key}: {value}\n", others.join("\n")));
    }

    /// Runs `status --wait`, and returns the status and the error line.
    fn wait(&self, timeout: &str, expected: i32) -> (Value, String) {
        let output = self.run_command(&["status", "--wait", "--timeout", timeout]);
        assert_eq!(output.status.code(), Some(expected), "{output:?}");
        let status = serde_json::from_slice(&output.stdout).unwrap();
        (status, String::from_utf8(output.stderr).unwrap())
    }

    /// Waits for a problem that contains `text`, and returns it.
    pub(crate) fn problem(&self, text: &str) -> String {
        let found = std::cell::OnceCell::new();
        self.until(text, |lab| {
            let status = lab.status();
            let problem = status["problems"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(Value::as_str)
                .find(|it| it.contains(text));
            problem.is_some_and(|it| found.set(it.to_owned()).is_ok())
        });
        found.into_inner().unwrap()
    }

    /// Serves HTTP on a free port, with one response for every request.
    fn respond_with(&self, status: u16, body: &'static str) -> String {
        let status = http::StatusCode::from_u16(status).unwrap();
        let router = axum::Router::new().fallback(async move || (status, body));
        let served = crate::lab::serve(Ipv4Addr::LOCALHOST.into(), router);
        self.runtime.block_on(served).to_string()
    }

    /// Serves TLS handshakes for `name` on a free port, with a certificate from `authority` that is
    /// valid in `years`.
    fn serve_tls(&self, authority: &Authority, name: &str, valid_years: Range<i32>) -> String {
        let mut leaf = CertificateParams::new([name.to_owned()]).unwrap();
        leaf.not_before = date_time_ymd(valid_years.start, 1, 1);
        leaf.not_after = date_time_ymd(valid_years.end, 1, 1);
        let key = KeyPair::generate().unwrap();
        let chain = vec![leaf.signed_by(&key, authority).unwrap().into()];
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let acceptor =
            TlsAcceptor::from(Certificate::from_der(chain, key).server_config().unwrap());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0");
        let listener = self.runtime.block_on(listener).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        self.runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = acceptor.accept(stream).await;
            }
        });
        address
    }
}

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
        .distinguished_name
        .push(DnType::OrganizationName, "Lab");
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Lets the agent give up with one wrong setting, corrects it, and returns whether the agent kept
/// its keys.
fn enrolls_after_correction(lab: &Lab, key: &str, wrong: &str, idle_code: &str) -> bool {
    let keys = || {
        let identity = lab.read("var/lib/pbx-agent/identity.json");
        serde_json::from_str::<Value>(&identity).unwrap()["record"]["keys"].clone()
    };
    let correct = lab.read(CONFIG);
    lab.configure(key, wrong);
    for log in ["enrollment abandoned", "starting idle"] {
        let _agent = lab.start();
        let (status, error) = lab.wait("2m", IDLE);
        assert_eq!(status["idle_code"], idle_code);
        assert!(error.contains("rejected three times"), "{error}");
        assert!(!status.to_string().contains("next attempt"), "{status}");
        assert!(lab.read("agent.log").contains(log));
        assert_eq!(lab.status(), status, "without --wait, the exit code is 0");
    }
    let first_keys = keys();
    lab.write(CONFIG, &correct);
    // The stored idle reason is that of an earlier process.
    lab.wait("0s", TIMED_OUT);
    let _agent = lab.start();
    let (status, error) = lab.wait("2m", READY);
    assert_eq!((&status["enrolled"], &*error), (&true.into(), ""));
    assert_eq!(keys().as_array().unwrap().len(), 1);
    keys() == first_keys
}

// rules ENR-12, CMD-10
#[test]
fn corrected_token_enrolls_with_new_keys() {
    let lab = Lab::new();
    let wrong = "pbx_enroll_mistyped";
    assert!(!enrolls_after_correction(
        &lab,
        "enrollment_token",
        wrong,
        "token_rejected"
    ));
}

#[test]
fn corrected_metadata_url_is_not_a_cloned_disk() {
    let lab = Lab::new();
    let wrong = format!("http://{}/id", lab.respond_with(200, "7"));
    assert!(!enrolls_after_correction(
        &lab,
        "metadata_url",
        &wrong,
        "token_rejected"
    ));
}

#[test]
fn corrected_node_name_enrolls_with_the_same_keys() {
    assert!(enrolls_after_correction(
        &Lab::new(),
        "node_name",
        "n-2",
        "token_rejected"
    ));
}

#[test]
fn corrected_portal_enrolls_with_the_same_keys() {
    let lab = Lab::new();
    let wrong = format!("http://{}", lab.respond_with(400, ""));
    assert!(enrolls_after_correction(
        &lab,
        "portal",
        &wrong,
        "enrollment_rejected"
    ));
}

// rule CMD-10
#[test]
fn wait_reports_why_the_agent_is_not_ready() {
    let lab = Lab::new();
    let (_, error) = lab.wait("300ms", TIMED_OUT);
    assert!(error.contains("the agent is not running"), "{error}");
    for arguments in [&["--wait", "--timeout", "5"][..], &["--timeout", "5s"]] {
        let output = lab.agent(&["status"]).args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }

    let metadata = format!("http://{}/id", lab.respond_with(404, ""));
    lab.configure("metadata_url", &metadata);
    let agent = lab.start();
    lab.problem(&metadata);
    let (_, error) = lab.wait("0s", TIMED_OUT);
    assert!(error.contains("HTTP 404"), "{error}");
    agent.stop();

    lab.configure("enrollment_token", "null");
    let _agent = lab.start();
    assert_eq!(lab.wait("2m", IDLE).0["idle_code"], "no_token");
}

#[test]
fn status_json_overrides_the_text_setting() {
    let lab = Lab::new();
    let status = |arguments: &[&str]| {
        let mut command = lab.agent(arguments);
        let output = command.env("PBX_AGENT_TEXT", "yes").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let json: Value = serde_json::from_slice(&status(&["status", "--json"])).unwrap();
    assert_eq!(json["enrolled"], false);
    assert!(status(&["status"]).starts_with(b"version "));
}

#[test]
fn stopped_agent_is_not_ready() {
    let lab = Lab::new();
    let agent = lab.start();
    lab.wait("2m", READY);
    agent.stop();
    assert_eq!(lab.wait("0s", TIMED_OUT).0["enrolled"], true);
}

// rules CMD-10, ANS-4: each start checks the revocation again.
#[test]
fn wait_follows_a_revocation_and_its_end() {
    let lab = Lab::new();
    let other = Lab::new();
    for (portal, expected) in [(&lab, READY), (&other, IDLE), (&other, IDLE), (&lab, READY)] {
        lab.configure("portal", &portal.portal.agents_url);
        let _agent = lab.start();
        let (status, _) = lab.wait("2m", expected);
        assert_eq!(status["idle_code"] == "revoked", expected == IDLE);
    }
}

// rule WIRE-8
#[test]
fn renewed_ca_file_is_used_without_a_restart() {
    let lab = Lab::secured(Ipv4Addr::LOCALHOST.into());
    let renewed = lab.read(CA_FILE);
    let old = authority("old").pem();
    lab.write(CA_FILE, &old);
    let _agent = lab.start();
    let problem = lab.problem("add its CA to ca_file");
    assert!(
        problem.contains("CN=mock-portal test authority"),
        "{problem}"
    );

    lab.write(CA_FILE, &format!("{old}{}", &renewed[..100]));
    lab.problem("repair ca_file");
    lab.write(CA_FILE, &format!("{old}{renewed}"));
    lab.wait("2m", READY);
}

// rule WIRE-8
#[test]
fn unusable_ca_file_leaves_the_previous_cas_trusted() {
    let lab = Lab::secured(Ipv4Addr::LOCALHOST.into());
    // The agent waits for the metadata service before its first connection to the portal.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    lab.configure(
        "metadata_url",
        &format!("http://{}/id", silent.local_addr().unwrap()),
    );
    let _agent = lab.start();
    let request = silent.accept().unwrap();
    let not_x509 = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    lab.write(CA_FILE, not_x509);
    drop(request);
    silent.set_nonblocking(true).unwrap();
    lab.runtime.spawn(async {
        let router = axum::Router::new().fallback(async || "42");
        axum::serve(tokio::net::TcpListener::from_std(silent).unwrap(), router).await
    });
    let (status, _) = lab.wait("2m", READY);
    let problem = "certificate 1 is not valid X.509";
    assert_eq!(
        status["problems"].to_string().matches(problem).count(),
        1,
        "{status}"
    );
    assert!(
        lab.read("run/pbx-agent/report.json").contains(problem),
        "the portal learns of it"
    );
}

// rule WIRE-8: the clients for downloads, the bucket and the metadata service share their trust.
#[test]
fn download_client_uses_the_renewed_ca_file() {
    let lab = Lab::secured(Ipv4Addr::LOCALHOST.into());
    let renewed = authority("renewed");
    let server = lab.serve_tls(&renewed, "127.0.0.1", 2000..2999);
    lab.configure("metadata_url", &format!("https://{server}/id"));
    let _agent = lab.start();
    lab.problem(r#"TLS to 127.0.0.1 failed: the certificate was issued by "CN=renewed, O=Lab""#);
    lab.write(CA_FILE, &renewed.pem());
    // The server closes the connection after the handshake.
    lab.problem("error sending request");
}

// rule WIRE-9
#[test]
fn connection_errors_name_the_host_the_cause_and_a_remedy() {
    let servers = Lab::new();
    let trusted = authority("trusted");
    let tls = |authority: &Authority| servers.serve_tls(authority, "127.0.0.1", 2000..2999);
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let closed = closed.local_addr().unwrap().to_string();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    let forbidding = servers.respond_with(403, "");
    let rows = [
        (
            silent.clone(),
            None,
            "timed out while connecting; check the route",
        ),
        (
            closed.clone(),
            Some(&silent),
            "timed out while connecting; check `proxy`",
        ),
        (closed.clone(), None, "refused; check the port in `portal`"),
        (closed.clone(), Some(&closed), "refused; check `proxy`"),
        (closed.clone(), Some(&forbidding), "HTTP 403 for CONNECT"),
        (
            forbidding.clone(),
            None,
            "check that this port serves HTTPS",
        ),
        (
            tls(&authority("other\n\u{1b}[2J")),
            None,
            r#""CN=other\n\u001b[2J, O=Lab", which is not trusted"#,
        ),
        (
            tls(&authority("trusted")),
            None,
            "the trusted CA of that name has another key",
        ),
        (
            servers.serve_tls(&trusted, "other.invalid", 2000..2999),
            None,
            "other.invalid",
        ),
        (
            servers.serve_tls(&trusted, "127.0.0.1", 2000..2001),
            None,
            "expired at 2001-01-01T00:00:00Z, and this node's clock shows 2",
        ),
        (
            servers.serve_tls(&trusted, "127.0.0.1", 2998..2999),
            None,
            "not valid before 2998-01-01T00:00:00Z, and this node's clock shows 2",
        ),
    ];
    let started = rows.map(|(address, proxy, expected)| {
        let lab = Lab::new();
        lab.write(CA_FILE, &trusted.pem());
        lab.configure("ca_file", CA_FILE);
        lab.configure("portal", &format!("https://{address}"));
        if let Some(proxy) = proxy {
            lab.configure("proxy", &format!("http://{proxy}"));
        }
        (lab.start(), lab, address, expected)
    });
    for (_agent, lab, address, expected) in &started {
        let problem = lab.problem(&format!("enroll failed: {address}"));
        assert!(problem.contains(expected), "{problem}");
        assert!(problem.contains("; next attempt at 2"), "{problem}");
        lab.until(expected, |lab| lab.read("agent.log").contains(expected));
    }
}
