//! Tests of fault rules: adding them through the control API, triggering them over HTTP, listing
//! and clearing them.

use scenario::fault::profile::Profile;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::client::*;

/// Makes a control call over a new connection.
pub(crate) async fn lab(url: &str, method: &'static str, path: &str, body: Value) -> TestResponse {
    let mut stream = TcpStream::connect(address(url)).await.unwrap();
    let mut message = post(&format!("/_lab/v1{path}"), body.to_string().as_bytes());
    message.method = method;
    exchange(&mut stream, &message).await.unwrap()
}

#[tokio::test]
async fn fault_rule_triggers_until_cleared() {
    let running = server(|_| {}).await;
    let url = running.lab_url.clone();
    let mut stream = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    let mut agent = Agent::enroll(&mut stream, &running.portal, "n1").await;

    let problem = json!({"code": "too_many_requests", "retry_after": ["7", "soon"]});
    let storm =
        json!({"name": "storm", "when": {"endpoint": "sync"}, "fault": {"problem": problem}});
    let added = lab(&url, "POST", "/faults", storm.clone()).await;
    assert_eq!((added.status, &added.json()["rule"]), (200, &storm));
    for _ in 0..2 {
        let response = exchange(&mut stream, &agent.sync()).await.unwrap();
        assert_eq!(
            response.status_and_code(),
            (429, "too_many_requests".to_owned())
        );
        assert_eq!(
            response.headers["retry-after"], "soon",
            "both lines are sent"
        );
    }
    let listed = lab(&url, "GET", "/faults", json!({})).await.json();
    assert_eq!(listed["faults"][0]["struck"], 2);
    let description = listed["faults"][0]["description"].as_str().unwrap();
    assert!(
        description.starts_with("HTTP 429 too_many_requests"),
        "{description}"
    );
    let cleared = lab(&url, "DELETE", "/faults", json!({})).await.json();
    assert_eq!(cleared["faults"][0]["name"], "storm");
    assert_eq!(
        running.counters().struck["storm"],
        2,
        "cleared rules remain in the counters"
    );
    let response = exchange(&mut stream, &agent.sync()).await.unwrap();
    assert_eq!(response.status, 200);
    assert_eq!(
        lab(&url, "DELETE", "/faults/storm", json!({})).await.status,
        404
    );
}

// Clearing a rule releases the requests that it delays or hangs. Each fault would outlast the
// test's timeout.
#[tokio::test]
async fn clearing_rule_releases_blocked_requests() {
    let running = server(|_| {}).await;
    let url = running.lab_url.clone();
    let rows = [
        (json!({"delay": "1h"}), Some(401)),
        (json!({"slow": {"every": "1m"}}), Some(401)),
        (json!({"hang": "before"}), None),
    ];
    for (fault, status) in rows {
        let rule = json!({"name": "long", "fault": fault});
        assert_eq!(lab(&url, "POST", "/faults", rule).await.status, 200);
        let mut stream = TcpStream::connect(address(&running.agents_url)).await;
        let message = post("/agent/v1/sync", b"{}");
        let request = async { exchange(stream.as_mut().unwrap(), &message).await };
        let cleared = async {
            while lab(&url, "GET", "/faults", json!({})).await.json()["faults"][0]["struck"] == 0 {}
            lab(&url, "DELETE", "/faults/long", json!({})).await;
        };
        let both = async { tokio::join!(request, cleared).0 };
        let response = tokio::time::timeout(std::time::Duration::from_secs(50), both).await;
        let response = response.unwrap_or_else(|_| panic!("{fault}: the request is still blocked"));
        assert_eq!(response.map(|it| it.status), status, "{fault}");
    }
    let entries = lab(&url, "GET", "/journal", json!({})).await.json();
    assert_eq!(
        entries["entries"][2]["status"], 0,
        "the request got no response"
    );
    let tls = json!({"name": "x", "fault": {"tls": "expired"}});
    assert_eq!(lab(&url, "POST", "/faults", tls).await.status, 400);
}

#[tokio::test]
async fn journal_distinguishes_delivered_and_lost_responses() {
    let running = server(|_| {}).await;
    let url = running.lab_url.clone();
    let mut agent = Agent::new("n1");
    let enrollment = agent.enrollment(&token(&running.portal, "n1"));
    let send_with_fault = async |fault: Value, message: Message| {
        let rule = json!({"name": "it", "fault": fault});
        assert_eq!(lab(&url, "POST", "/faults", rule).await.status, 200);
        let since = lab(&url, "GET", "/journal", json!({})).await.json()["next"].clone();
        let mut stream = TcpStream::connect(address(&running.agents_url)).await;
        let response = exchange(stream.as_mut().unwrap(), &message).await;
        let mut pages = Vec::new();
        for filter in ["", "&code=ok", "&code=refused"] {
            let path = format!("/journal?since={since}{filter}");
            pages.push(lab(&url, "GET", &path, json!({})).await.json()["entries"].clone());
        }
        let entry = &pages[0][0];
        let has_entry = |index: usize| pages[index][0].is_object();
        let summary = json!([
            entry["status"],
            entry["code"],
            entry["lost"],
            has_entry(1),
            has_entry(2)
        ]);
        (summary, response)
    };
    let (summary, enrolled) = send_with_fault(json!({"delay": "1ms"}), enrollment).await;
    assert_eq!(summary, json!([200, null, false, true, false]));
    agent.id = enrolled.unwrap().json()["agent_id"]
        .as_str()
        .unwrap()
        .to_owned();

    // Each row has a fault, then the expected status, code and `lost`, and whether `code=ok` and
    // `code=refused` match.
    let busy = json!({"problem": {"code": "too_many_requests"}});
    let rows = [
        (
            busy.clone(),
            json!([429, "too_many_requests", false, false, true]),
        ),
        (json!({"page": 502}), json!([502, null, false, false, true])),
        (
            json!({"page": 200}),
            json!([200, null, false, false, false]),
        ),
        (
            json!({"reset": "before"}),
            json!([0, null, true, false, false]),
        ),
        (
            json!({"reset": "after"}),
            json!([200, null, true, false, false]),
        ),
        (
            json!({"close": {"share": 0.5}}),
            json!([200, null, true, false, false]),
        ),
        (
            json!({"close": {"share": 1}}),
            json!([200, null, false, true, false]),
        ),
    ];
    for (fault, expected) in rows {
        assert_eq!(
            send_with_fault(fault.clone(), agent.sync()).await.0,
            expected,
            "{fault}"
        );
    }
    let counters = lab(&url, "GET", "/counters", json!({})).await.json()["answers"].clone();
    let line = |status, code: Value, count| json!({"endpoint": "sync", "status": status, "code": code, "count": count});
    let syncs = [
        line(0, Value::Null, 3),
        line(200, Value::Null, 3),
        line(429, json!("too_many_requests"), 1),
    ];
    assert_eq!(
        counters.as_array().unwrap()[1..],
        syncs,
        "each request is counted once"
    );

    let check_in = || post("/api/v1/agents", br#"{"hostname": "h2", "siteId": 77}"#);
    let rows = [
        (
            json!({"delay": "1ms"}),
            json!([200, null, false, true, false]),
        ),
        (busy, json!([429, "too_many_requests", false, false, true])),
    ];
    for (fault, expected) in rows {
        assert_eq!(
            send_with_fault(fault.clone(), check_in()).await.0,
            expected,
            "{fault}"
        );
    }
    let malformed = send_with_fault(json!({"delay": "1ms"}), post("/api/v1/agents", b"{")).await;
    assert_eq!(
        malformed.0,
        json!([400, null, false, false, true]),
        "the Manager rejects the body itself"
    );
}

#[tokio::test]
async fn profile_rules_apply_at_start_and_after_reset() {
    let running = server(|config| {
        config.profile = Profile::Storm;
        config.chance = false;
    })
    .await;
    let url = running.lab_url.clone();
    let names = async || {
        let listed = lab(&url, "GET", "/faults", json!({})).await.json();
        let faults = listed["faults"].as_array().unwrap().clone();
        faults
            .iter()
            .map(|fault| fault["name"].clone())
            .collect::<Vec<_>>()
    };
    let deterministic_rules = ["first-of-all"];
    assert_eq!(names().await, deterministic_rules);
    lab(&url, "DELETE", "/faults", json!({})).await;
    assert!(names().await.is_empty());
    lab(&url, "POST", "/reset", json!({})).await;
    assert_eq!(names().await, deterministic_rules);
}

// rule MGR-6
#[tokio::test]
async fn mgr_6_faults_apply_to_manager_responses() {
    let running = server(|_| {}).await;
    let url = running.lab_url.clone();
    let site = json!({"name": "One", "domains": [{"name": "example.com"}]});
    assert_eq!(lab(&url, "PUT", "/sites/1", site).await.status, 200);
    let report = json!({"siteId": 1, "hostname": "a", "services": {}}).to_string();
    let check_in = async || {
        let mut stream = TcpStream::connect(address(&running.manager_url)).await;
        let message = post("/api/v1/agents", report.as_bytes());
        exchange(stream.as_mut().unwrap(), &message).await.unwrap()
    };
    let tag = |response: &TestResponse| response.headers["etag"].clone();
    let unmodified = check_in().await;
    assert_eq!(tag(&check_in().await), tag(&unmodified));
    let counters = lab(&url, "GET", "/counters", json!({})).await.json();
    let line = json!({"endpoint": "check-in", "status": 200, "code": null, "count": 2});
    assert_eq!(counters["answers"], json!([line]));
    let journal = lab(&url, "GET", "/journal?node=a&bodies=true", json!({})).await;
    let entries = journal.json()["entries"].clone();
    assert_eq!(entries[1]["cluster"], "site_1");
    assert_eq!(entries[1]["body"], report);

    let rule = |fault: Value| json!({"name": "bad", "fault": fault});
    let rows = [
        json!({"snapshot": "flapping_tag"}),
        json!({"snapshot": "no_nginx"}),
        json!({"snapshot": "other_site"}),
    ];
    for fault in rows {
        let added = lab(&url, "POST", "/faults", rule(fault.clone())).await;
        assert_eq!(added.status, 200, "{fault}");
        let one = check_in().await;
        let other = check_in().await;
        assert_ne!(tag(&one), tag(&other), "{fault}");
        let data = &one.json()["data"];
        let other_site = fault["snapshot"] == "other_site";
        assert_eq!(data["site"]["id"], if other_site { 2 } else { 1 });
        let no_nginx = fault["snapshot"] == "no_nginx";
        assert_eq!(data.get("nginx").is_none(), no_nginx, "{fault}");
        lab(&url, "DELETE", "/faults/bad", json!({})).await;
    }
    for (fault_name, start) in [("odd_tag", "\"a,b/"), ("weak_tag", "W/\"")] {
        lab(
            &url,
            "POST",
            "/faults",
            rule(json!({"snapshot": fault_name})),
        )
        .await;
        let tagged = tag(&check_in().await);
        assert!(tagged.starts_with(start), "{tagged}");
        let mut stream = TcpStream::connect(address(&running.manager_url)).await;
        let mut message = post("/api/v1/agents", report.as_bytes());
        message.headers.push(("If-None-Match", tagged.clone()));
        let same = exchange(stream.as_mut().unwrap(), &message).await.unwrap();
        assert_eq!((same.status, tag(&same)), (304, tagged), "{fault_name}");
        lab(&url, "DELETE", "/faults/bad", json!({})).await;
    }
    lab(&url, "POST", "/faults", rule(json!({"page": 200}))).await;
    let page = check_in().await;
    assert!(page.headers["content-type"].starts_with("text/html"));
    assert_eq!(page.status, 200);
}
