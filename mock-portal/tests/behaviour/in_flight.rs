//! Tests of requests that are delayed, abandoned or ended by a reset, at the portal and at the
//! proxy.

use std::time::Duration;

use agent_drive::BaseUrl;
use agent_drive::client::ClientOptions;
use mock_portal::{Config, RunningServer, Server, Upstream};
use portal_core::Settings;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::*;
use crate::faults::lab;

const TEST_TIMEOUT: Duration = Duration::from_secs(50);

/// The server under test: a portal, or a proxy in front of one.
struct Target {
    portal: RunningServer,
    proxy: Option<RunningServer>,
}

impl Target {
    async fn both() -> [Self; 2] {
        let upstream = server(|_| {}).await;
        let base = BaseUrl::parse_manager(&upstream.manager_url).unwrap();
        let client = ClientOptions::default().load().unwrap();
        let transport = client.transport(base, 1 << 20).unwrap();
        let transports = Upstream {
            with_credentials: transport.clone(),
            anonymous: transport,
        };
        let proxy = Server::start_proxy(Config::new(Settings::of_seed(7)), transports).await;
        [
            (server(|_| {}).await, None),
            (upstream, Some(proxy.unwrap())),
        ]
        .map(|(portal, proxy)| Self { portal, proxy })
    }

    fn front(&self) -> &RunningServer {
        self.proxy.as_ref().unwrap_or(&self.portal)
    }

    async fn connect(&self) -> TcpStream {
        let agents = address(&self.front().agents_url);
        TcpStream::connect(agents).await.unwrap()
    }

    async fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut stream = self.connect().await;
        stream.write_all(bytes).await.unwrap();
        stream
    }

    async fn enroll(&self) -> Agent {
        Agent::enroll(&mut self.connect().await, &self.portal.portal, "n1").await
    }

    async fn call(&self, method: &'static str, path: &str, body: Value) -> (u16, Value) {
        let response = lab(&self.front().lab_url, method, path, body).await;
        (response.status, response.json())
    }

    async fn inject(&self, fault: Value) {
        let rule = json!({"name": "it", "fault": fault});
        assert_eq!(self.call("POST", "/faults", rule).await.0, 200);
    }

    async fn verify_none(&self, matching: Value) -> (u16, Value) {
        let input = json!({"match": matching, "at_most": 0});
        self.call("POST", "/journal/verify", input).await
    }

    /// Polls the journal until `query` selects `count` entries.
    async fn entries(&self, query: &str, count: usize) -> Value {
        let path = format!("/journal?{query}");
        let poll = async {
            loop {
                let page = self.call("GET", &path, json!({})).await.1;
                if page["entries"].as_array().unwrap().len() == count {
                    return page["entries"].clone();
                }
            }
        };
        let entries = timeout(TEST_TIMEOUT, poll).await;
        entries.unwrap_or_else(|_| panic!("{query} does not select {count} entries"))
    }
}

fn check_in() -> Message {
    post("/api/v1/agents", br#"{"hostname": "h1", "siteId": 1}"#)
}

fn summary(entry: &Value) -> Value {
    json!(["sequence", "node", "status", "lost", "faults"].map(|name| &entry[name]))
}

#[tokio::test]
async fn held_request_is_recorded_on_arrival_and_completed_when_abandoned() {
    for target in Target::both().await {
        let mut agent = target.enroll().await;
        target.inject(json!("pause")).await;
        let enrollment = Agent::new("n2").enrollment(&token(&target.portal.portal, "n2"));
        let rows = [
            (2, "n1", agent.sync()),
            (3, "h1", check_in()),
            (4, "n2", enrollment),
        ];
        for (number, node, message) in rows {
            let stream = target.send(&message.bytes()).await;
            let wait =
                json!({"match": {"node": node}, "since": number - 1, "timeout_seconds": 300});
            let held = timeout(TEST_TIMEOUT, target.call("POST", "/journal/wait", wait)).await;
            let held = held.unwrap().1;
            assert_eq!(
                summary(&held["matches"][0]),
                json!([0, node, 0, false, ["it"]])
            );
            let only = json!({"node": node, "endpoint": held["matches"][0]["endpoint"]});
            assert_eq!(target.verify_none(only.clone()).await.1["count"], 1);
            let later = json!({"match": {}, "timeout_seconds": 0});
            assert_eq!(target.call("POST", "/journal/wait", later).await.0, 409);

            drop(stream);
            let ended = target.entries(&format!("since={}", number - 1), 1).await;
            assert_eq!(summary(&ended[0]), json!([number, node, 0, true, ["it"]]));
            assert_eq!(ended[0]["explanation"]["rule"], "aborted");
            let (status, result) = target.verify_none(only).await;
            assert_eq!((status, &result["count"]), (409, &json!(1)));
        }
        let all = target.entries("bodies=true", 4).await;
        assert!(!all.to_string().contains("pbxe_"), "{all}");
    }
}

#[tokio::test]
async fn request_of_client_that_closes_at_once_is_recorded() {
    for target in Target::both().await {
        for _ in 0..5 {
            drop(target.send(&check_in().bytes()).await);
        }
        target.entries("since=0&node=h1", 5).await;
    }
}

#[tokio::test]
async fn cursor_yields_overtaken_request_once_with_its_outcome() {
    for target in Target::both().await {
        let rule = json!({"name": "it", "fault": "pause", "when": {"endpoint": "sync"}});
        target.call("POST", "/faults", rule).await;
        let mut held = target.send(&post(SYNC, b"{}").bytes()).await;
        target.entries("in_flight=true", 1).await;
        exchange(&mut target.connect().await, &check_in())
            .await
            .unwrap();
        let page = target.call("GET", "/journal?since=0", json!({})).await.1;
        assert_eq!(
            (page["entries"].as_array().unwrap().len(), &page["next"]),
            (1, &json!(1))
        );
        assert_eq!(target.entries("", 2).await[1]["sequence"], 0);
        target.entries("code=ok&endpoint=sync", 0).await;

        target.call("DELETE", "/faults", json!({})).await;
        assert_eq!(read_response(&mut held).await.unwrap().status, 401);
        let next = target.entries("since=1&code=bad_signature", 1).await;
        assert_eq!(summary(&next[0]), json!([2, null, 401, false, ["it"]]));
        target.entries("", 2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn verify_waits_for_outcomes_and_export_includes_held_requests() {
    use crate::journal::{call, post_json};

    let rows = [
        ("2s", "refused", 409, "1 request matches"),
        ("2s", "ok", 200, ""),
        ("1h", "ok", 409, "1 in flight may still match"),
    ];
    for (delay, code, expected_status, detail) in rows {
        let harness = crate::agent_api::new_harness(scenario::fault::profile::Profile::Strict);
        let lab = crate::journal::lab(&harness);
        post_json(
            &lab,
            "/faults",
            json!({"name": "it", "fault": {"delay": delay}}),
        )
        .await;
        let check = async {
            let har = call(&lab, "GET", "/journal/export?format=har", Value::Null)
                .await
                .2;
            let har: Value = serde_json::from_str(&har).unwrap();
            assert_eq!(har["log"]["entries"][0]["comment"], "in flight");
            let unrelated = json!({"match": {"code": code, "endpoint": "events"}, "at_most": 0});
            assert_eq!(post_json(&lab, "/journal/verify", unrelated).await.0, 200);
            post_json(
                &lab,
                "/journal/verify",
                json!({"match": {"code": code}, "at_most": 0}),
            )
            .await
        };
        let message = post(SYNC, b"{}");
        let (_, (status, result)) = tokio::join!(biased; harness.send(&message), check);
        assert_eq!(status, expected_status, "{result}");
        let actual = result["detail"].as_str().unwrap_or_default();
        assert!(actual.contains(detail), "{result}");
    }
}

#[tokio::test]
async fn reset_ends_everything_in_flight() {
    for target in Target::both().await {
        let sync = post(SYNC, b"{}").bytes();
        target.inject(json!({"hang": "after"})).await;
        let hanging = target.send(&sync).await;
        target.entries("since=0", 1).await;
        let rule = json!({"name": "late", "fault": {"delay": "1h"}});
        target.call("POST", "/faults", rule).await;
        let streams = [
            hanging,
            target.send(&sync).await,
            target.send(&check_in().bytes()).await,
            target.send(&sync[..sync.len() - 1]).await,
        ];
        target.entries("in_flight=true", 3).await;

        let (status, before) = target.call("POST", "/reset", json!({})).await;
        assert_eq!((status, &before["journal"]["entries"]), (200, &json!(4)));
        for mut stream in streams {
            let response = timeout(TEST_TIMEOUT, read_response(&mut stream)).await;
            assert_eq!(response.unwrap(), None);
        }
        assert_eq!(target.verify_none(json!({})).await.0, 200);
        assert!(target.front().control().counters().answers.is_empty());
        target.enroll().await;
        target.entries("code=ok", 1).await;
    }
}

#[tokio::test]
async fn entries_name_the_injecting_fault_and_carry_flags() {
    for target in Target::both().await {
        let mut agent = target.enroll().await;
        let mut stream = target.connect().await;
        let mut report = agent.report();
        report["mood"] = json!("good");
        let sync = agent.signed("POST", SYNC, report.to_string().into_bytes());
        exchange(&mut stream, &sync).await.unwrap();
        target.entries("flag=unknown_members&node=n1", 1).await;
        target
            .entries(&format!("agent={}&code=ok", agent.id), 2)
            .await;

        let rule = json!({"name": "late", "fault": {"delay": "1ms"}});
        target.call("POST", "/faults", rule).await;
        target
            .inject(json!({"problem": {"code": "internal"}}))
            .await;
        exchange(&mut stream, &agent.sync()).await.unwrap();
        assert_eq!(
            target.entries("code=internal", 1).await[0]["explanation"]["came"],
            "injected by fault `it`; the request was not processed"
        );
    }
}

#[tokio::test]
async fn proxy_reset_undoes_injected_revocation() {
    let [_, target] = Target::both().await;
    let mut agent = target.enroll().await;
    let mut stream = target.connect().await;
    target.inject(json!("revoke")).await;
    let response = exchange(&mut stream, &agent.sync()).await.unwrap();
    assert_eq!(response.status_and_code().1, "revoked");
    target.call("POST", "/reset", json!({})).await;
    assert_eq!(
        exchange(&mut stream, &agent.sync()).await.unwrap().status,
        200
    );
    target.entries("node=n1", 1).await;
}
