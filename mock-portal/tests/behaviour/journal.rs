//! The journal as a test needs it: was there exactly one of those, wait until there is, and take it all home.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use mock_portal::agent_api::Profile;
use mock_portal::clock::Clock;
use mock_portal::control_api::{BASE_PATH, ControlApi, router};
use mock_portal::doors::Doors;
use protocol::sign::SigningKey;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tower::ServiceExt as _;

use super::agent_api::{Bench, bench, manager};
use super::client::{Agent, address, exchange, post, read_answer, server, token};

fn lab(bench: &Bench) -> Router {
    let clock = Clock::start();
    router(Arc::new(ControlApi {
        doors: Arc::new(Doors::new(Arc::clone(&bench.portal), clock, false)),
        portal: Arc::clone(&bench.portal),
        manager: manager(&bench.portal),
        clock,
        token: None,
        journal: Arc::clone(&bench.journal),
        latencies: Arc::default(),
        check_ins: Arc::default(),
        connections: Arc::default(),
        store: None,
    }))
}

/// Calls, and reads status, type and text.
async fn call(lab: &Router, method: &str, path: &str, body: Value) -> (u16, String, String) {
    let request = Request::builder()
        .method(method)
        .uri(format!("{BASE_PATH}{path}"))
        .header("Host", "127.0.0.1");
    let body = if body.is_null() {
        Body::empty()
    } else {
        Body::from(body.to_string())
    };
    let answer = lab.clone().oneshot(request.body(body).unwrap()).await;
    let (head, body) = answer.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let kind = head.headers["content-type"].to_str().unwrap().to_owned();
    (
        head.status.as_u16(),
        kind,
        String::from_utf8(body.to_vec()).unwrap(),
    )
}

async fn ask(lab: &Router, path: &str, body: Value) -> (u16, Value) {
    let (status, _, text) = call(lab, "POST", path, body).await;
    (status, serde_json::from_str(&text).unwrap())
}

#[tokio::test]
async fn was_there_exactly_one_rotation_by_that_agent() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let (first, second) = (bench.enrolled("n1").await, bench.enrolled("n2").await);
    let new = |seed| SigningKey::from_seed([seed; 32]);
    let one = |agent: &Agent| json!({"match": {"endpoint": "rotate-key", "agent": agent.id}, "exactly": 1});

    bench.send(&second.rotation(&new(2))).await;
    let (status, told) = ask(&lab, "/journal/verify", one(&first)).await;
    assert_eq!((status, &told["count"]), (409, &json!(0)), "{told}");
    let nearest = |at: usize| {
        let miss = &told["nearest"][at];
        (miss["condition"].clone(), miss["came"].clone())
    };
    assert_eq!(nearest(0), (json!("agent"), json!(second.id)), "{told}");
    assert_eq!(nearest(1), (json!("endpoint"), json!("enroll")), "{told}");

    let answer = bench.send(&first.rotation(&new(1))).await;
    assert_eq!(answer.status(), 200, "{answer:?}");
    let (status, told) = ask(&lab, "/journal/verify", one(&first)).await;
    assert_eq!(
        (status, &told["matches"][0]["node"]),
        (200, &json!("n1")),
        "{told}"
    );

    bench.send(&first.rotation(&new(3))).await;
    let (status, told) = ask(&lab, "/journal/verify", one(&first)).await;
    assert_eq!((status, &told["count"]), (409, &json!(2)), "{told}");
    assert_eq!(told["matches"].as_array().unwrap().len(), 2, "{told}");
}

#[tokio::test]
async fn a_node_is_known_before_it_has_an_agent() {
    let bench = bench(Profile::Strict);
    let stranger = Agent::new("n1").enrollment(&"wrong".parse().unwrap());
    assert_eq!(bench.send(&stranger).await.status(), 401);
    let refused = json!({"match": {"node": "n1", "cluster": "c1", "rule": "ENR", "status": 401}});
    let (status, told) = ask(&lab(&bench), "/journal/verify", refused).await;
    assert_eq!(status, 200, "{told}");
}

#[tokio::test(start_paused = true)]
async fn a_test_waits_for_what_an_agent_will_do() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let mut agent = bench.enrolled("n1").await;
    let second_sync = json!({"match": {"endpoint": "sync", "node": "n1"}, "count": 2});
    let syncs = async {
        bench.send(&agent.sync()).await;
        bench.send(&agent.sync()).await;
    };
    let waits = ask(&lab, "/journal/wait", second_sync.clone());
    let ((status, told), ()) = tokio::join!(biased; waits, syncs);
    assert_eq!(
        (status, &told["matches"][0]["sequence"]),
        (200, &json!(3)),
        "{told}"
    );

    let begun = Instant::now();
    let (status, told) = ask(&lab, "/journal/wait", second_sync).await;
    assert_eq!(
        (status, begun.elapsed()),
        (409, Duration::from_secs(30)),
        "{told}"
    );
}

#[tokio::test]
async fn whoever_waits_is_told_that_the_portal_ends() {
    let running = server(|_| {}).await;
    let connect = || TcpStream::connect(address(&running.lab_url));
    let (mut waits, mut asks) = (connect().await.unwrap(), connect().await.unwrap());
    let wait = post("/_lab/v1/journal/wait", br#"{"match": {}}"#);
    let verify = post("/_lab/v1/journal/verify", br#"{"match": {}}"#);
    assert_eq!(exchange(&mut waits, &verify).await.unwrap().status, 409);
    waits.write_all(&wait.bytes()).await.unwrap();
    // Its answer comes after the other call was read.
    assert_eq!(exchange(&mut asks, &verify).await.unwrap().status, 409);
    let ((), told) = tokio::join!(running.shutdown(), read_answer(&mut waits));
    let told = told.unwrap().json();
    assert!(
        told["detail"].as_str().unwrap().contains("cleared"),
        "{told}"
    );
}

/// What an object of HTTP Archive 1.2 must have, by where it stands.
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
async fn an_archive_has_what_its_format_asks_for() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let export = |query| {
        let path = format!("/journal/export{query}");
        let lab = &lab;
        async move { call(lab, "GET", &path, Value::Null).await.2 }
    };
    assert_eq!(export("").await, "");
    let empty: Value = serde_json::from_str(&export("?format=har").await).unwrap();
    assert_eq!(empty["log"]["entries"], json!([]));

    // More than is read at a time.
    let mut agent = bench.enrolled("n1").await;
    for _ in 0..120 {
        bench.send(&agent.sync()).await;
    }
    let har: Value = serde_json::from_str(&export("?format=har&endpoint=sync").await).unwrap();
    assert_eq!(har["log"]["version"], "1.2");
    assert_eq!(har["log"]["entries"].as_array().unwrap().len(), 120);
    for (place, members) in REQUIRED {
        let found = har
            .pointer(place)
            .unwrap_or_else(|| panic!("no {place} in {har}"));
        for member in *members {
            assert!(
                found.get(member).is_some(),
                "{place} has no {member}: {found}"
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

/// Every text below a member of that name.
fn texts<'a>(value: &'a Value, name: &str, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(members) => {
            found.extend(members.get(name).and_then(Value::as_str));
            members.values().for_each(|value| texts(value, name, found));
        }
        Value::Array(values) => values.iter().for_each(|value| texts(value, name, found)),
        _ => {}
    }
}

/// A document with these secrets of its cluster, and one of an add-on.
fn desired(secrets: &Value, addon: &str) -> Value {
    json!({
        "release": "2026.11.1", "agent_version": "1.4.0", "secrets": secrets,
        "addons": [{"name": "cert-manager", "enabled": true, "options": {}, "secret_options": {"key": addon}}],
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
        "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "UTC"},
    })
}

#[tokio::test]
async fn what_is_odd_is_served_flagged_counted_and_shown_with_its_agent() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let (mut newer, mut hasty) = (bench.enrolled("n1").await, bench.enrolled("n2").await);
    let mut report = newer.report();
    report["mood"] = json!("good");
    report["k3s"]["nodes"] = json!(3);
    let sync = newer.signed("POST", "/agent/v1/sync", report.to_string().into_bytes());
    assert_eq!(bench.send(&sync).await.status(), 200);
    // The first report of a start says nothing, and one may come early.
    for _ in 0..4 {
        assert_eq!(bench.send(&hasty.sync()).await.status(), 200);
    }

    let shown = |path: String| {
        let lab = &lab;
        async move {
            let (status, _, text) = call(lab, "GET", &path, Value::Null).await;
            assert_eq!(status, 200, "{text}");
            serde_json::from_str::<Value>(&text).unwrap()
        }
    };
    let seen = shown(format!("/agents/{}", newer.id)).await;
    assert_eq!(seen["flags"], json!(["unknown_members"]));
    assert_eq!(seen["unknown_members"], json!(["k3s.nodes", "mood"]));
    let seen = shown(format!("/agents/{}", hasty.id)).await;
    assert_eq!(seen["flags"], json!(["too_often"]));
    let flagged = json!({"unknown_members": 1, "overlapping": 0, "too_often": 1, "no_jitter": 0});
    assert_eq!(shown("/counters".to_owned()).await["flagged"], flagged);
    let meant = json!({"match": {"flag": "too_often", "node": "n2"}, "exactly": 1});
    assert_eq!(ask(&lab, "/journal/verify", meant).await.0, 200);
}

// The journal is what people paste into tickets, and logs are where secrets leak.
#[tokio::test]
async fn no_secret_that_the_portal_gave_is_shown_where_an_agent_leaks_it() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let mut agent = bench.enrolled("n1").await;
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
        assert_eq!(bench.send(&message).await.status(), 200);
    }
    for path in ["?bodies=true", "/export?format=jsonl", "/export?format=har"] {
        let (_, _, text) = call(&lab, "GET", &format!("/journal{path}"), Value::Null).await;
        assert!(text.contains("hcloud: 401 for (redacted), then"), "{text}");
        assert!(!text.contains("canary"), "{path}: {text}");
    }
}

#[tokio::test]
async fn no_secret_that_the_manager_gave_is_shown_where_a_host_leaks_it() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let (_, made) = ask(&lab, "/api-keys", json!({"admin": true})).await;
    let key = made["key"].as_str().unwrap();
    let dkim = "-----BEGIN PRIVATE KEY-----\ncanary-dkim\n-----END PRIVATE KEY-----\n";
    let mail = json!({
        "domains": [{"name": "example.com", "selector": "s1", "private_key": dkim}],
        "relay": {"host": "[relay.example.net]:587", "username": "site", "password": "canary-relay"},
    });
    let (status, _, text) = call(&lab, "PUT", "/mail", mail).await;
    assert_eq!(status, 200, "{text}");

    // Of the key it quotes a line.
    let said = format!("opendkim: canary-dkim; 401 for {key}, 535 for canary-relay");
    let report = json!({"siteId": 1, "hostname": "web", "services": {"mail": said}});
    let report = report.to_string();
    bench
        .send(&post(protocol::checkin::PATH, report.as_bytes()))
        .await;
    for path in ["?bodies=true", "/export?format=jsonl", "/export?format=har"] {
        let (_, _, text) = call(&lab, "GET", &format!("/journal{path}"), Value::Null).await;
        let shown = "opendkim: (redacted); 401 for (redacted), 535 for (redacted)";
        assert!(text.contains(shown), "{path}: {text}");
    }
}

#[tokio::test]
async fn an_export_has_no_secret_whatever_agents_wrote() {
    let bench = bench(Profile::Strict);
    let lab = lab(&bench);
    let (used, unused) = (token(&bench.portal, "n1"), token(&bench.portal, "n2"));
    let secrets = json!({
        "hcloud_token": "canary-hcloud", "s3": {
            "endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "c1", "access_key": "canary-access",
            "secret_key": "canary-secret",
        },
    });
    let desired = desired(&secrets, "canary-addon");
    let (status, _, text) = call(&lab, "PUT", "/clusters/c1/desired", desired).await;
    assert_eq!(status, 200, "{text}");

    // An agent that gives away whatever it has, in bodies, messages, paths and queries.
    let mut agent = Agent::new("n1");
    let mut sent = vec![agent.enrollment(&used)];
    let enrolled = bench.send(&sent[0]).await.into_body();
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
    let mut wrong = agent.sync();
    wrong.path.push_str("?password=canary-query");
    sent.push(wrong);
    // Its token in a path and in JSON, with a letter that is written otherwise; and in a path that was not signed.
    let (_, rest) = unused.expose().split_at("pbxe_".len());
    let escaped = format!(r#"{{"x": "\u0070bxe_{rest}"}}"#);
    sent.push(post(&format!("/agent/v1/%70bxe_{rest}"), b"{}"));
    sent.push(agent.signed("POST", "/agent/v1/sync", escaped.into_bytes()));
    let mut unsigned = agent.sync();
    unsigned.path = format!("/agent/v1/operations/{}/events", unused.expose());
    sent.push(unsigned);
    let mut answers = vec![enrolled];
    for message in &sent[1..] {
        answers.push(bench.send(message).await.into_body());
    }

    let mut canaries = vec!["canary-", used.expose(), rest];
    for answer in &answers {
        texts(answer, "sealed", &mut canaries);
    }
    let rotation: Value = serde_json::from_slice(&sent[4].body).unwrap();
    texts(&rotation, "proof", &mut canaries);
    for message in &sent {
        let signature = message
            .headers
            .iter()
            .find(|(name, _)| *name == "Pbx-Signature");
        canaries.extend(signature.map(|(_, value)| value.as_str()));
    }
    assert!(canaries.len() > 12, "{canaries:?}");

    for (format, kind) in [("jsonl", "application/jsonl"), ("har", "application/json")] {
        let path = format!("/journal/export?format={format}");
        let (status, came, text) = call(&lab, "GET", &path, Value::Null).await;
        assert_eq!((status, came.as_str()), (200, kind));
        assert!(
            text.contains(r#"\"sequence\":1"#),
            "bodies are in it: {text}"
        );
        let leaked: Vec<_> = canaries
            .iter()
            .filter(|canary| text.contains(**canary))
            .collect();
        assert!(leaked.is_empty(), "{format} has {leaked:?}: {text}");
    }
}
