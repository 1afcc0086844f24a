//! A run or a check changes only what is the lab's.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use serde_json::{Value, json};

use super::DOCUMENT;
use crate::portal::{Message, Portal, Proxy, ProxyAction, address, call_control, sleep};
use crate::program::{
    self, ENROLLED, HANG_TIMEOUT, ProcessOutput, TestDir, scenario_expecting, small_scenario,
};

const LAB_DOCUMENT: &str = "[portal.document]\nrelease = '2026.11.1'\nagent_version = '1.4.0'\n";
const SAVE: &str =
    "[[timeline]]\nat = '1s'\ndo.operation = { kind = 'snapshot.save', params.name = 'a' }\n";

fn call(portal: &Portal, method: &str, path: &str, body: &str) -> Value {
    let (status, response) = call_control(&portal.running.lab_url, method, path, body);
    assert_eq!(status, 200, "{method} {path}: {response}");
    response
}

fn token(portal: &Portal, cluster: &str, node: &str) -> Value {
    let body = json!({"cluster_id": cluster, "node_name": node}).to_string();
    call(portal, "POST", "/tokens", &body)["tokens"][0].take()
}

fn generation(portal: &Portal) -> Value {
    call(portal, "GET", "/clusters/prod/desired", "")["generation"].take()
}

fn with_steps(steps: &str) -> TestDir {
    TestDir::with_scenario(&small_scenario(&format!("{steps}[[expect]]\n{ENROLLED}\n")))
}

/// Runs one agent as `node` of the cluster `prod`.
fn run_as(portal: &Portal, node: &str, steps: &str, extra: &[&str]) -> ProcessOutput {
    run_with_token(portal, &token(portal, "prod", node), steps, extra)
}

/// A token for `node` of the cluster `prod`, with an ID like a real server's.
fn token_with_id(portal: &Portal, node: &str, server_id: u32) -> Value {
    let mut token = token(portal, "prod", node);
    token["server_id"] = json!(server_id);
    token
}

fn run_with_token(portal: &Portal, token: &Value, steps: &str, extra: &[&str]) -> ProcessOutput {
    let dir = with_steps(steps);
    dir.write("tokens", token.to_string());
    let target = [
        "--portal",
        &portal.running.agents_url,
        "--tokens=tokens",
        "--agents=1",
    ];
    dir.run(&[&target, extra].concat())
}

/// A portal whose cluster `prod` has the server `n1`, with an ID like a real server's.
fn portal_with_server() -> Portal {
    let portal = Portal::plain();
    let token = token_with_id(&portal, "n1", 112_233_445);
    run_with_token(&portal, &token, "", &[]).assert_verdict(0, "PASS");
    portal
}

fn assert_refused(output: &ProcessOutput, reason: &str) {
    let last = output.assert_verdict(4, "ABORTED");
    assert!(
        last.contains(reason) && last.ends_with("--overwrite"),
        "{last}"
    );
}

/// An adapter in front of the mock's, which responds itself if `respond` returns a body. The list
/// has the request lines.
fn adapter(
    portal: &Portal,
    respond: impl Fn(&Message) -> Option<Value> + Send + Sync + 'static,
) -> (String, Arc<Mutex<Vec<String>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&requests);
    let proxy = Proxy::start(address(&portal.running.lab_url), move |_, request| {
        received.lock().unwrap().push(request.start_line.clone());
        respond(request).map_or(ProxyAction::Forward, |body| {
            ProxyAction::Respond(Message::response(
                200,
                "application/json",
                &body.to_string(),
            ))
        })
    });
    (format!("http://{}/_lab/v1", address(&proxy.url)), requests)
}

#[test]
fn document_of_another_is_replaced_only_with_overwrite() {
    let portal = Portal::plain();
    let control = format!("--control={}", portal.running.lab_url);
    token(&portal, "prod", "unused");
    call(&portal, "PUT", "/clusters/prod/desired", DOCUMENT);

    let reason = "cluster prod has a document that the lab did not write";
    assert_refused(&run_as(&portal, "n1", LAB_DOCUMENT, &[&control]), reason);
    let dir = TestDir::new();
    dir.write("tokens", token(&portal, "prod", "n1").to_string());
    let target = [
        "--portal",
        &portal.running.agents_url,
        "--tokens=tokens",
        &control,
    ];
    assert_refused(
        &dir.call(&[&["conformance", "portal"][..], &target].concat()),
        reason,
    );
    assert_refused(&dir.call(&[&["probe"][..], &target].concat()), reason);
    assert!(portal.agents().is_empty());

    // This run replaces nothing.
    run_as(&portal, "n1", SAVE, &[&control]).assert_verdict(0, "PASS");
    assert_eq!(generation(&portal), 1);
    run_as(&portal, "n1", LAB_DOCUMENT, &[&control, "--overwrite"]).assert_verdict(0, "PASS");
    assert_eq!(generation(&portal), 2);
}

#[test]
fn second_run_on_a_test_cluster_needs_no_option() {
    for document in [LAB_DOCUMENT, program::DOCUMENT] {
        let portal = Portal::plain();
        let control = format!("--control={}", portal.running.lab_url);
        run_as(&portal, "n0", "", &[]).assert_verdict(0, "PASS");
        for node in ["n1", "n2"] {
            let output = run_as(&portal, node, document, &[&control]);
            output.assert_verdict(0, "PASS");
            assert!(!output.stderr.contains("not checked"), "{output:#?}");
        }
        assert_eq!(generation(&portal), 2);
    }
}

#[test]
fn second_run_with_the_users_server_ids_needs_no_option() {
    let portal = Portal::plain();
    let control = format!("--control={}", portal.running.lab_url);
    for (node, server_id, steps) in [("n1", 1, ""), ("n1", 1, LAB_DOCUMENT), ("n2", 2, SAVE)] {
        let token = token_with_id(&portal, node, server_id);
        run_with_token(&portal, &token, steps, &[&control]).assert_verdict(0, "PASS");
    }
}

#[test]
fn real_server_stops_a_run_despite_its_name_or_a_lab_document() {
    let portal = portal_with_server();
    let control = format!("--control={}", portal.running.lab_url);
    let reason = r#"has the server "n1""#;
    assert_refused(&run_as(&portal, "n1", LAB_DOCUMENT, &[&control]), reason);

    run_as(&portal, "n2", LAB_DOCUMENT, &[&control, "--overwrite"]).assert_verdict(0, "PASS");
    for steps in [LAB_DOCUMENT, SAVE] {
        assert_refused(&run_as(&portal, "n2", steps, &[&control]), reason);
    }
    assert_eq!(generation(&portal), 1);
    // This run sets no document and queues no operation.
    run_as(&portal, "n3", "", &[&control]).assert_verdict(0, "PASS");
}

#[test]
fn server_without_an_id_needs_its_name_or_a_lab_document() {
    let portal = Portal::plain();
    let lab_url = portal.running.lab_url.clone();
    let (url, _) = adapter(&portal, move |request| {
        (request.endpoint() == "prod").then(|| {
            let (_, mut cluster) = call_control(&lab_url, "GET", "/clusters/prod", "");
            cluster["servers"] = json!([{"node_name": "n1"}]);
            cluster
        })
    });
    let run = |node| run_as(&portal, node, LAB_DOCUMENT, &["--control", &url]);
    assert_refused(&run("n2"), r#"has the server "n1""#);
    run("n1").assert_verdict(0, "PASS");
    run("n2").assert_verdict(0, "PASS");
}

#[test]
fn operation_never_goes_to_the_server_of_another() {
    let portal = portal_with_server();
    let targets = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&targets);
    let (url, _) = adapter(&portal, move |request| {
        if request.endpoint() == "operations" {
            let body: Value = serde_json::from_slice(&request.body).unwrap();
            received.lock().unwrap().push(body["target"].clone());
        }
        None
    });
    let control = format!("--control={url}");

    assert_refused(
        &run_as(&portal, "n2", SAVE, &[&control]),
        r#"has the server "n1""#,
    );
    run_as(&portal, "n2", SAVE, &[&control, "--overwrite"]).assert_verdict(0, "PASS");
    // In a cluster that the run creates, the portal chooses.
    let target = [
        "--portal",
        &portal.running.agents_url,
        &control,
        "--agents=1",
    ];
    with_steps(SAVE).run(&target).assert_verdict(0, "PASS");
    assert_eq!(*targets.lock().unwrap(), [json!("n2"), Value::Null]);
}

#[test]
fn release_of_another_is_kept() {
    let portal = Portal::plain();
    let target = [
        "--portal",
        &portal.running.agents_url,
        "--control",
        &portal.running.lab_url,
    ];
    let step = "[[timeline]]\nat = '1s'\ndo.release = { version = '2026.12.1', agent_version = '1.5.0' }\n";
    let dir = with_steps(&format!("{LAB_DOCUMENT}{step}"));
    for _ in 0..2 {
        dir.run(&target).assert_verdict(0, "PASS");
    }

    for version in ["2026.12.1", "2026.11.1"] {
        let path = format!("/releases/{version}");
        let mut own = call(&portal, "GET", &path, "");
        own["agent"]["artifacts"][0]["url"] = json!("https://releases.example/agent");
        call(&portal, "POST", "/releases", &own.to_string());
        assert_refused(&dir.run(&target), &format!("has a release {version}"));
        assert_eq!(call(&portal, "GET", &path, ""), own);
    }
    let check = dir.call(&[&["conformance", "portal"][..], &target].concat());
    assert_refused(&check, "has a release 2026.11.1");
}

#[test]
fn site_of_another_is_kept() {
    let portal = Portal::plain();
    let scenario =
        scenario_expecting(ENROLLED).replace("count = 5", "count = 1\nprotocol = 'check-in'");
    let dir = TestDir::with_scenario(&scenario.replace("referees = [6, 12]", ""));
    let target = [
        "--manager",
        &portal.running.manager_url,
        "--control",
        &portal.running.lab_url,
    ];
    for _ in 0..2 {
        dir.run(&target).assert_verdict(0, "PASS");
    }
    let mut site = call(&portal, "GET", "/sites/1", "")["site"].take();
    site["name"] = json!("Head office");
    call(&portal, "PUT", "/sites/1", &site.to_string());
    assert_refused(&dir.run(&target), "has a site 1");
}

#[test]
fn clean_up_spares_a_cluster_that_existed() {
    let rows = [
        (json!(["clean_up"]), json!(false), false),
        (json!(["clean_up", "inspect"]), Value::Null, false),
        (json!(["clean_up"]), json!(true), true),
        // Such an adapter may give each new cluster an ID of its own.
        (json!(["clean_up"]), Value::Null, true),
    ];
    let portal = portal_with_server();
    for (capabilities, created, is_deleted) in rows {
        let tokens = json!({"tokens": [token(&portal, "prod", "n2")], "created": created});
        let (url, requests) = adapter(&portal, move |request| match request.endpoint() {
            "capabilities" => Some(json!({"capabilities": capabilities})),
            "tokens" => Some(tokens.clone()),
            _ => request
                .start_line
                .starts_with("DELETE")
                .then_some(Value::Null),
        });
        let target = [
            "--portal",
            &portal.running.agents_url,
            "--control",
            &url,
            "--agents=1",
        ];
        let output = with_steps("").run(&target);
        output.assert_verdict(0, "PASS");
        let requests = requests.lock().unwrap();
        assert_eq!(
            requests.iter().any(|it| it.starts_with("DELETE")),
            is_deleted,
            "{requests:?}"
        );
        assert_eq!(
            output.stderr.contains("kept prod"),
            !is_deleted,
            "{output:#?}"
        );
    }
}

#[test]
fn conformance_stops_if_the_adapter_returns_the_cluster_of_another() {
    let portal = portal_with_server();
    let tokens = json!({"tokens": [token(&portal, "prod", "n2")]});
    let (url, requests) = adapter(&portal, move |request| match request.endpoint() {
        "capabilities" => Some(json!({"capabilities": ["document", "clean_up", "inspect"]})),
        "tokens" => Some(tokens.clone()),
        _ => None,
    });
    let target = ["--portal", &portal.running.agents_url, "--control", &url];
    let output = TestDir::new().call(&[&["conformance", "portal"][..], &target].concat());
    assert_refused(&output, r#"has the server "n1""#);
    let requests = requests.lock().unwrap();
    let is_harmless = |line: &String| line.starts_with("GET") || line.contains("/tokens");
    assert!(requests.iter().all(is_harmless), "{requests:?}");
}

#[test]
fn adapter_without_inspect_gets_no_new_call_and_one_note() {
    let portal = Portal::plain();
    let (url, requests) = adapter(&portal, |request| {
        (request.endpoint() == "capabilities")
            .then(|| json!({"capabilities": ["document", "release"]}))
    });
    let output = run_as(&portal, "n1", LAB_DOCUMENT, &["--control", &url]);
    output.assert_verdict(0, "PASS");
    let note = "not checked: whether the run changes clusters or releases";
    assert_eq!(output.stderr.matches(note).count(), 1, "{output:#?}");
    let requests = requests.lock().unwrap();
    assert_eq!(
        requests.iter().filter(|it| it.starts_with("GET")).count(),
        1
    );
}

#[test]
fn second_interrupt_names_the_remaining_clusters() {
    let portal = Portal::plain();
    let (deleting, deletions) = mpsc::channel();
    let (url, _) = adapter(&portal, move |request| {
        if request.start_line.starts_with("DELETE") {
            let _ = deleting.send(());
            sleep(Duration::from_secs(60));
        }
        (request.endpoint() == "capabilities").then(|| json!({"capabilities": ["clean_up"]}))
    });
    let dir = with_steps("");
    let mut run = dir.start(&["--portal", &portal.running.agents_url, "--control", &url]);
    deletions
        .recv_timeout(HANG_TIMEOUT)
        .expect("the run never began its clean-up");
    run.signal("-INT");
    run.wait_for_line("interrupt again");
    run.signal("-INT");
    let output = run.wait();
    let cluster = portal.agents()[0]["cluster_id"].take();
    let (_, run_id) = cluster.as_str().unwrap().rsplit_once('-').unwrap();
    let note = format!("left at the portal: 5 clusters of this run, with `{run_id}` in the ID");
    assert!(output.stderr.contains(&note), "{output:#?}");
}
