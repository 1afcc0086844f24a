//! Tests of the journal's control calls: verification, waiting, export and redaction.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use mock_portal::clock::Clock;
use mock_portal::connection_gate::ConnectionGate;
use mock_portal::control_api::{BASE_PATH, ControlApi, router};
use protocol::sign::SigningKey;
use scenario::fault::profile::Profile;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tower::ServiceExt as _;

use super::agent_api::{Harness, manager, new_harness};
use super::client::{Agent, address, exchange, post, read_response, server, token};

pub(crate) fn lab(harness: &Harness) -> Router {
    let clock = Clock::start();
    router(Arc::new(ControlApi {
        connection_gates: Arc::new(ConnectionGate::new(
            Arc::clone(&harness.portal),
            clock,
            false,
        )),
        portal: Arc::clone(&harness.portal),
        manager: manager(&harness.portal),
        clock,
        token: None,
        journal: Arc::clone(&harness.journal),
        latencies: Arc::default(),
        check_ins: Arc::default(),
        connections: Arc::default(),
        store: None,
    }))
}

/// Makes a call and returns the status, the content type and the body.
pub(crate) async fn call(
    lab: &Router,
    method: &str,
    path: &str,
    body: Value,
) -> (u16, String, String) {
    let request = Request::builder()
        .method(method)
        .uri(format!("{BASE_PATH}{path}"))
        .header("Host", "127.0.0.1");
    let body = if body.is_null() {
        Body::empty()
    } else {
        Body::from(body.to_string())
    };
    let response = lab.clone().oneshot(request.body(body).unwrap()).await;
    let (head, body) = response.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let content_type = head.headers["content-type"].to_str().unwrap().to_owned();
    (
        head.status.as_u16(),
        content_type,
        String::from_utf8(body.to_vec()).unwrap(),
    )
}

pub(crate) async fn post_json(lab: &Router, path: &str, body: Value) -> (u16, Value) {
    let (status, _, text) = call(lab, "POST", path, body).await;
    (status, serde_json::from_str(&text).unwrap())
}

#[tokio::test]
async fn verifies_exact_count_for_one_agent() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let first = harness.enroll("n1").await;
    let second = harness.enroll("n2").await;
    let new = |seed| SigningKey::from_seed([seed; 32]);
    let exactly_one = |agent: &Agent| json!({"match": {"endpoint": "rotate-key", "agent": agent.id}, "exactly": 1});

    harness.send(&second.rotation(&new(2))).await;
    let (status, result) = post_json(&lab, "/journal/verify", exactly_one(&first)).await;
    assert_eq!((status, &result["count"]), (409, &json!(0)), "{result}");
    let nearest = |index: usize| {
        let miss = &result["nearest"][index];
        (miss["condition"].clone(), miss["came"].clone())
    };
    assert_eq!(nearest(0), (json!("agent"), json!(second.id)), "{result}");
    assert_eq!(nearest(1), (json!("endpoint"), json!("enroll")), "{result}");

    let response = harness.send(&first.rotation(&new(1))).await;
    assert_eq!(response.status(), 200, "{response:?}");
    let (status, result) = post_json(&lab, "/journal/verify", exactly_one(&first)).await;
    assert_eq!(
        (status, &result["matches"][0]["node"]),
        (200, &json!("n1")),
        "{result}"
    );

    harness.send(&first.rotation(&new(3))).await;
    let (status, result) = post_json(&lab, "/journal/verify", exactly_one(&first)).await;
    assert_eq!((status, &result["count"]), (409, &json!(2)), "{result}");
    assert_eq!(result["matches"].as_array().unwrap().len(), 2, "{result}");
}

#[tokio::test]
async fn rejected_enrollment_is_attributed_to_its_node() {
    let harness = new_harness(Profile::Strict);
    let bad_enrollment = Agent::new("n1").enrollment(&"wrong".parse().unwrap());
    assert_eq!(harness.send(&bad_enrollment).await.status(), 401);
    let filter = json!({"match": {"node": "n1", "cluster": "c1", "rule": "ENR", "status": 401}});
    let (status, result) = post_json(&lab(&harness), "/journal/verify", filter).await;
    assert_eq!(status, 200, "{result}");
}

#[tokio::test(start_paused = true)]
async fn wait_returns_match_or_times_out() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let mut agent = harness.enroll("n1").await;
    let second_sync = json!({"match": {"endpoint": "sync", "node": "n1"}, "count": 2});
    let syncs = async {
        harness.send(&agent.sync()).await;
        harness.send(&agent.sync()).await;
    };
    let wait = post_json(&lab, "/journal/wait", second_sync.clone());
    let ((status, result), ()) = tokio::join!(biased; wait, syncs);
    assert_eq!(
        (status, &result["matches"][0]["sequence"]),
        (200, &json!(3)),
        "{result}"
    );

    let started_at = Instant::now();
    let (status, result) = post_json(&lab, "/journal/wait", second_sync).await;
    assert_eq!(
        (status, started_at.elapsed()),
        (409, Duration::from_secs(30)),
        "{result}"
    );
}

#[tokio::test]
async fn shutdown_fails_pending_waits() {
    let running = server(|_| {}).await;
    let connect = || TcpStream::connect(address(&running.lab_url));
    let mut waiter = connect().await.unwrap();
    let mut other = connect().await.unwrap();
    let wait = post("/_lab/v1/journal/wait", br#"{"match": {}}"#);
    let verify = post("/_lab/v1/journal/verify", br#"{"match": {}}"#);
    assert_eq!(exchange(&mut waiter, &verify).await.unwrap().status, 409);
    waiter.write_all(&wait.bytes()).await.unwrap();
    // Once this response arrives, the server has also read the wait request.
    assert_eq!(exchange(&mut other, &verify).await.unwrap().status, 409);
    let ((), result) = tokio::join!(running.shutdown(), read_response(&mut waiter));
    let result = result.unwrap().json();
    assert!(
        result["detail"].as_str().unwrap().contains("cleared"),
        "{result}"
    );
}

/// The required fields of HTTP Archive 1.2, by JSON pointer.
const REQUIRED: &[(&str, &[&str])] = &[
    ("/log", &["version", "creator", "entries"]),
    ("/log/creator", &["name", "version"]),
    (
        "/log/entries/0",
        &[
            "startedDateTime",
            "time",
            "request",
            "response",
            "cache",
            "timings",
        ],
    ),
    (
        "/log/entries/0/request",
        &[
            "method",
            "url",
            "httpVersion",
            "cookies",
            "headers",
            "queryString",
            "headersSize",
            "bodySize",
        ],
    ),
    ("/log/entries/0/request/postData", &["mimeType", "text"]),
    (
        "/log/entries/0/response",
        &[
            "status",
            "statusText",
            "httpVersion",
            "cookies",
            "headers",
            "content",
            "redirectURL",
            "headersSize",
            "bodySize",
        ],
    ),
    ("/log/entries/0/response/content", &["size", "mimeType"]),
    ("/log/entries/0/timings", &["send", "wait", "receive"]),
];

#[tokio::test]
async fn har_export_has_required_fields() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let export = |query| {
        let path = format!("/journal/export{query}");
        let lab = &lab;
        async move { call(lab, "GET", &path, Value::Null).await.2 }
    };
    assert_eq!(export("").await, "");
    let empty: Value = serde_json::from_str(&export("?format=har").await).unwrap();
    assert_eq!(empty["log"]["entries"], json!([]));

    // More entries than fit on one export page.
    let mut agent = harness.enroll("n1").await;
    for _ in 0..120 {
        harness.send(&agent.sync()).await;
    }
    let har: Value = serde_json::from_str(&export("?format=har&endpoint=sync").await).unwrap();
    assert_eq!(har["log"]["version"], "1.2");
    assert_eq!(har["log"]["entries"].as_array().unwrap().len(), 120);
    for (pointer, fields) in REQUIRED {
        let object = har
            .pointer(pointer)
            .unwrap_or_else(|| panic!("no {pointer} in {har}"));
        for field in *fields {
            assert!(
                object.get(field).is_some(),
                "{pointer} has no {field}: {object}"
            );
        }
    }
    let lines = export("?format=jsonl&since=100").await;
    let numbers: Vec<Value> = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["sequence"].clone())
        .collect();
    assert_eq!(numbers, (101..=121).map(Value::from).collect::<Vec<_>>());
}

/// Collects the string values of all fields called `name`, at any depth.
fn collect_strings<'a>(value: &'a Value, name: &str, output: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            output.extend(fields.get(name).and_then(Value::as_str));
            fields
                .values()
                .for_each(|value| collect_strings(value, name, output));
        }
        Value::Array(values) => values
            .iter()
            .for_each(|value| collect_strings(value, name, output)),
        _ => {}
    }
}

/// Builds a desired-state document with the given cluster secrets and one add-on secret.
fn desired(secrets: &Value, addon: &str) -> Value {
    json!({
        "release": "2026.11.1", "agent_version": "1.4.0", "secrets": secrets,
        "addons": [{"name": "cert-manager", "enabled": true, "options": {}, "secret_options": {"key": addon}}],
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
        "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "UTC"},
    })
}

#[tokio::test]
async fn anomalous_requests_are_served_flagged_and_counted() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let mut newer = harness.enroll("n1").await;
    let mut frequent = harness.enroll("n2").await;
    let mut report = newer.report();
    report["mood"] = json!("good");
    report["k3s"]["nodes"] = json!(3);
    let sync = newer.signed("POST", "/agent/v1/sync", report.to_string().into_bytes());
    assert_eq!(harness.send(&sync).await.status(), 200);
    // The first report after a start is excused, and one sync may be early.
    for _ in 0..4 {
        assert_eq!(harness.send(&frequent.sync()).await.status(), 200);
    }

    let get_json = |path: String| {
        let lab = &lab;
        async move {
            let (status, _, text) = call(lab, "GET", &path, Value::Null).await;
            assert_eq!(status, 200, "{text}");
            serde_json::from_str::<Value>(&text).unwrap()
        }
    };
    let view = get_json(format!("/agents/{}", newer.id)).await;
    assert_eq!(view["flags"], json!(["unknown_members"]));
    assert_eq!(view["unknown_members"], json!(["k3s.nodes", "mood"]));
    let view = get_json(format!("/agents/{}", frequent.id)).await;
    assert_eq!(view["flags"], json!(["too_often"]));
    let flagged = json!({"unknown_members": 1, "overlapping": 0, "too_often": 1, "no_jitter": 0});
    assert_eq!(get_json("/counters".to_owned()).await["flagged"], flagged);
    let filter = json!({"match": {"flag": "too_often", "node": "n2"}, "exactly": 1});
    assert_eq!(post_json(&lab, "/journal/verify", filter).await.0, 200);
}

// Users paste the journal into tickets, and agents can leak secrets through their log messages.
#[tokio::test]
async fn redacts_portal_secrets_leaked_by_agent() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let mut agent = harness.enroll("n1").await;
    let s3 = |secret_key: &str| {
        json!({"endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "c1",
               "access_key": "canary-access", "secret_key": secret_key})
    };
    let first = desired(
        &json!({"hcloud_token": "canary-first", "s3": s3("canary/s3+\"key\"")}),
        "canary-addon\nof two lines",
    );
    let second = desired(
        &json!({"hcloud_token": "canary-second", "s3": s3("canary-next")}),
        "x",
    );
    let verify = json!({"kind": "s3.verify", "params": s3("canary-operation")});
    for (method, path, body) in [
        ("PUT", "/clusters/c1/desired", first),
        ("POST", "/clusters/c1/operations", verify),
        ("PUT", "/clusters/c1/desired", second),
    ] {
        let (status, _, text) = call(&lab, method, path, body).await;
        assert_eq!(status, 200, "{text}");
    }

    let mut report = agent.report();
    report["problems"] = json!([
        "hcloud: 401 for canary-first, then for canary-second",
        "canary/s3+\"key\"",
        "(canary-next)",
        "s3: canary-access:canary-operation",
        "canary-addon\nof two lines",
    ]);
    let escaped = report.to_string().replace("canary/", r"can\u0061ry\/");
    for body in [report.to_string(), escaped] {
        let message = agent.signed("POST", "/agent/v1/sync", body.into_bytes());
        assert_eq!(harness.send(&message).await.status(), 200);
    }
    for path in ["?bodies=true", "/export?format=jsonl", "/export?format=har"] {
        let (_, _, text) = call(&lab, "GET", &format!("/journal{path}"), Value::Null).await;
        assert!(text.contains("hcloud: 401 for (redacted), then"), "{text}");
        assert!(!text.contains("canary"), "{path}: {text}");
    }
}

#[tokio::test]
async fn redacts_manager_secrets_leaked_by_host() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let (_, created) = post_json(&lab, "/api-keys", json!({"admin": true})).await;
    let key = created["key"].as_str().unwrap();
    let dkim = "-----BEGIN PRIVATE KEY-----\ncanary-dkim\n-----END PRIVATE KEY-----\n";
    let mail = json!({
        "domains": [{"name": "example.com", "selector": "s1", "private_key": dkim}],
        "relay": {"host": "[relay.example.net]:587", "username": "site", "password": "canary-relay"},
    });
    let (status, _, text) = call(&lab, "PUT", "/mail", mail).await;
    assert_eq!(status, 200, "{text}");

    // The report quotes only one line of the DKIM key.
    let message = format!("opendkim: canary-dkim; 401 for {key}, 535 for canary-relay");
    let report = json!({"siteId": 1, "hostname": "web", "services": {"mail": message}});
    let report = report.to_string();
    harness
        .send(&post(protocol::checkin::PATH, report.as_bytes()))
        .await;
    for path in ["?bodies=true", "/export?format=jsonl", "/export?format=har"] {
        let (_, _, text) = call(&lab, "GET", &format!("/journal{path}"), Value::Null).await;
        let expected = "opendkim: (redacted); 401 for (redacted), 535 for (redacted)";
        assert!(text.contains(expected), "{path}: {text}");
    }
}

#[tokio::test]
async fn export_contains_no_leaked_secrets() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    let used = token(&harness.portal, "n1");
    let unused = token(&harness.portal, "n2");
    let secrets = json!({
        "hcloud_token": "canary-hcloud", "s3": {
            "endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "c1", "access_key": "canary-access",
            "secret_key": "canary-secret",
        },
    });
    let desired = desired(&secrets, "canary-addon");
    let (status, _, text) = call(&lab, "PUT", "/clusters/c1/desired", desired).await;
    assert_eq!(status, 200, "{text}");

    // This agent leaks all its secrets in bodies, messages, paths and queries.
    let mut agent = Agent::new("n1");
    let mut sent = vec![agent.enrollment(&used)];
    let enrolled = harness.send(&sent[0]).await.into_body();
    agent.id = enrolled["agent_id"].as_str().unwrap().to_owned();
    let mut report = agent.report();
    report["secrets"] = secrets.clone();
    report["seen"] = json!([{"deep": enrolled}]);
    report["problems"] = json!([format!("cannot use {}", unused.expose())]);
    sent.extend([
        agent.signed("POST", "/agent/v1/sync", report.to_string().into_bytes()),
        agent.signed(
            "POST",
            "/agent/v1/sync?password=canary-query",
            b"{}".to_vec(),
        ),
        agent.signed("POST", "/agent/v1/sync", b"canary-no-json".to_vec()),
        agent.rotation(&SigningKey::from_seed([1; 32])),
        post(&format!("/agent/v1/{}", unused.expose()), b"canary-nowhere"),
    ]);
    let mut bad_query = agent.sync();
    bad_query.path.push_str("?password=canary-query");
    sent.push(bad_query);
    // Leak the token with one escaped letter in a path and in JSON, and in a path that the
    // signature does not cover.
    let (_, rest) = unused.expose().split_at("pbxe_".len());
    let escaped = format!(r#"{{"x": "\u0070bxe_{rest}"}}"#);
    sent.push(post(&format!("/agent/v1/%70bxe_{rest}"), b"{}"));
    sent.push(agent.signed("POST", "/agent/v1/sync", escaped.into_bytes()));
    let mut unsigned = agent.sync();
    unsigned.path = format!("/agent/v1/operations/{}/events", unused.expose());
    sent.push(unsigned);
    let mut responses = vec![enrolled];
    for message in &sent[1..] {
        responses.push(harness.send(message).await.into_body());
    }

    let mut canaries = vec!["canary-", used.expose(), rest];
    for response in &responses {
        collect_strings(response, "sealed", &mut canaries);
    }
    let rotation: Value = serde_json::from_slice(&sent[4].body).unwrap();
    collect_strings(&rotation, "proof", &mut canaries);
    for message in &sent {
        let signature = message
            .headers
            .iter()
            .find(|(name, _)| *name == "Pbx-Signature");
        canaries.extend(signature.map(|(_, value)| value.as_str()));
    }
    assert!(canaries.len() > 12, "{canaries:?}");

    for (format, content_type) in [("jsonl", "application/jsonl"), ("har", "application/json")] {
        let path = format!("/journal/export?format={format}");
        let (status, actual_type, text) = call(&lab, "GET", &path, Value::Null).await;
        assert_eq!((status, actual_type.as_str()), (200, content_type));
        assert!(
            text.contains(r#"\"sequence\":1"#),
            "the export includes bodies: {text}"
        );
        let leaked: Vec<_> = canaries
            .iter()
            .filter(|canary| text.contains(**canary))
            .collect();
        assert!(leaked.is_empty(), "{format} has {leaked:?}: {text}");
    }
}

#[tokio::test]
async fn export_hides_the_whole_of_a_token_that_contains_a_secret() {
    let harness = new_harness(Profile::Strict);
    let lab = lab(&harness);
    token(&harness.portal, "n1");
    let secrets = json!({
        "hcloud_token": "Hunter2000", "s3": {
            "endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "c1", "access_key": "canary-access",
            "secret_key": "canary-secret",
        },
    });
    let desired = desired(&secrets, "canary-addon");
    let (status, _, text) = call(&lab, "PUT", "/clusters/c1/desired", desired).await;
    assert_eq!(status, 200, "{text}");

    let path = "/agent/v1/pbxe_headHunter2000tail/kept/Hunter2000";
    harness.send(&post(path, b"{}")).await;

    for format in ["jsonl", "har"] {
        let export = format!("/journal/export?format={format}");
        let (status, _, text) = call(&lab, "GET", &export, Value::Null).await;
        assert_eq!(status, 200, "{text}");
        assert!(
            text.contains("/agent/v1/(redacted)/kept/(redacted)\""),
            "{format}: {text}"
        );
    }
}
