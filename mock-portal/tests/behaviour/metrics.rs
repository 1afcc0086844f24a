//! Tests of `/metrics` and `/healthz`. `e2e/python/client.py` also parses the metrics with a
//! third-party parser.

use std::collections::{BTreeMap, BTreeSet};

use mock_portal::control_api::metrics::{HEALTH_PATH, METRICS_PATH};
use portal_core::control::HetznerServer;
use protocol::id::ServerId;
use results::catalogue::Metric;
use serde_json::json;
use tokio::net::TcpStream;

use crate::client::*;
use crate::faults::lab;

/// Values by series name, including the labels.
type Series = BTreeMap<String, f64>;

async fn get(url: &str, path: &str, headers: &str) -> (TestResponse, String) {
    use tokio::io::AsyncWriteExt as _;
    let mut stream = TcpStream::connect(address(url)).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let response = read_response(&mut stream).await.unwrap();
    let text = String::from_utf8(response.body.clone()).unwrap();
    (response, text)
}

fn series(text: &str) -> Series {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, value) = line.rsplit_once(' ').unwrap();
            (name.to_owned(), value.parse().unwrap())
        })
        .collect()
}

#[tokio::test]
async fn metrics_match_activity_and_catalogue() {
    let running = server(|_| {}).await;
    let mut stream = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    let mut agent = Agent::new("n1");
    let token = token(&running.portal, "n1");
    // Enroll with an unreachable server, enroll successfully, sync, replay the sync and request an
    // unknown path.
    let set_reachable = |reachable| {
        let server: HetznerServer =
            serde_json::from_value(json!({"reachable": reachable})).unwrap();
        let control = running.control();
        control.put_hetzner_server(ServerId(42), server).unwrap();
    };
    set_reachable(false);
    let response = exchange(&mut stream, &agent.enrollment(&token))
        .await
        .unwrap();
    assert_eq!(response.status_and_code(), (503, "internal".to_owned()));
    set_reachable(true);
    let response = exchange(&mut stream, &agent.enrollment(&token))
        .await
        .unwrap();
    agent.id = response.json()["agent_id"].as_str().unwrap().to_owned();
    let sync = agent.sync();
    for (message, status) in [
        (sync.clone(), 200),
        (sync, 400),
        (post("/agent/v1/nowhere", b"{}"), 404),
    ] {
        let response = exchange(&mut stream, &message).await.unwrap();
        assert_eq!(response.status, status);
    }
    for kind in ["snapshot.save", "made.up", "made.up.too"] {
        let input = json!({"kind": kind, "params": {"name": "x"}}).to_string();
        let input = serde_json::from_str(&input).unwrap();
        let cluster = "c1".parse().unwrap();
        running.control().post_operation(&cluster, input).unwrap();
    }

    let (response, text) = get(&running.lab_url, METRICS_PATH, "Host: localhost\r\n").await;
    assert_eq!(response.status, 200, "{text}");
    assert_eq!(
        response.headers["content-type"],
        "text/plain; version=0.0.4; charset=utf-8"
    );
    let values = series(&text);
    for (name, value) in [
        (r#"mock_portal_requests_total{endpoint="enroll"}"#, 2.0),
        (r#"mock_portal_requests_total{endpoint="sync"}"#, 2.0),
        (r#"mock_portal_requests_total{endpoint="none"}"#, 1.0),
        (r#"mock_portal_requests_total{endpoint="rotate-key"}"#, 0.0),
        (
            r#"mock_portal_answers_total{endpoint="sync",outcome="replayed"}"#,
            1.0,
        ),
        (
            r#"mock_portal_answers_total{endpoint="enroll",outcome="internal"}"#,
            1.0,
        ),
        (
            r#"mock_portal_answer_seconds_count{endpoint="enroll"}"#,
            2.0,
        ),
        (
            r#"mock_portal_answer_seconds_bucket{endpoint="enroll",le="+Inf"}"#,
            2.0,
        ),
        ("mock_portal_connections", 1.0),
        ("mock_portal_clusters", 1.0),
        (r#"mock_portal_agents{state="active"}"#, 1.0),
        (r#"mock_portal_agents{state="revoked"}"#, 0.0),
        ("mock_portal_tokens", 0.0),
        ("mock_portal_replay_memory_entries", 1.0),
        ("mock_portal_replay_memory_capacity_entries", 1_000_000.0),
        ("mock_portal_seals_total", 5.0),
        (
            r#"mock_portal_operations{kind="snapshot.save",state="queued"}"#,
            1.0,
        ),
        (
            r#"mock_portal_operations{kind="unknown",state="queued"}"#,
            2.0,
        ),
        ("mock_portal_events_repeated_total", 0.0),
    ] {
        assert_eq!(values.get(name), Some(&value), "{name} in\n{text}");
    }
    assert!(values["process_cpu_seconds_total"] > 0.0);
    assert!(values["process_resident_memory_bytes"] > 1e6);
    assert!((5.0..values["process_max_fds"]).contains(&values["process_open_fds"]));
    // The output has exactly the portal's metrics from the catalogue and those of the process, each
    // with help text.
    let exposed: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split(' ').next())
        .collect();
    let catalogue = Metric::ALL.iter().map(|metric| metric.name());
    let expected: BTreeSet<&str> = catalogue
        .filter(|name| name.starts_with("mock_portal_"))
        .chain([
            "process_cpu_seconds_total",
            "process_resident_memory_bytes",
            "process_open_fds",
            "process_max_fds",
            "process_start_time_seconds",
        ])
        .collect();
    assert_eq!(exposed, expected);
    running.shutdown().await;
}

#[tokio::test]
async fn metrics_require_token_but_health_does_not() {
    let token = "correct-horse".parse().unwrap();
    let running = server(|config| config.lab_token = Some(token)).await;
    let rows: &[(&str, &str, u16)] = &[
        (HEALTH_PATH, "Host: portal.example\r\n", 200),
        (METRICS_PATH, "Host: portal.example\r\n", 401),
        (
            METRICS_PATH,
            "Host: portal.example\r\nAuthorization: Bearer correct-horse\r\n",
            200,
        ),
    ];
    for (path, headers, status) in rows {
        let (response, text) = get(&running.lab_url, path, headers).await;
        assert_eq!(response.status, *status, "{path} {headers:?}: {text}");
    }
    let (_, text) = get(&running.lab_url, HEALTH_PATH, "Host: x\r\n").await;
    assert_eq!(text, "{\"status\":\"ok\"}\n");
    running.shutdown().await;
}

#[tokio::test]
async fn injected_429s_and_those_of_the_manager_add_up() {
    let running = server(|_| {}).await;
    let check_in = async || {
        let mut stream = TcpStream::connect(address(&running.agents_url))
            .await
            .unwrap();
        let without_hostname = post("/api/v1/agents", b"{}");
        let response = exchange(&mut stream, &without_hostname).await.unwrap();
        response.status
    };

    // The Manager limits an address after ten rejections.
    for _ in 0..10 {
        assert_eq!(check_in().await, 422);
    }
    assert_eq!(check_in().await, 429);

    let rule = json!({"name": "busy", "fault": {"problem": {"code": "too_many_requests"}}});
    let added = lab(&running.lab_url, "POST", "/faults", rule).await;
    assert_eq!(added.status, 200);
    for _ in 0..2 {
        assert_eq!(check_in().await, 429);
    }

    let (_, text) = get(&running.lab_url, METRICS_PATH, "Host: localhost\r\n").await;
    let limited = r#"mock_portal_answers_total{endpoint="check-in",outcome="too_many_requests"}"#;
    assert_eq!(series(&text)[limited], 3.0, "{text}");
}
