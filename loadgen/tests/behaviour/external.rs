//! Tests against an external portal: token sources, release keys, identities and preflight errors.

mod control_address;
mod correct_portals;
mod diagnosis;
mod errors;
mod first_contact;
mod ownership;
mod redaction;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex};

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;

use super::portal::{Portal, Proxy, ProxyAction, call_control, serve_text};
use super::program::{
    ENROLLED, ProcessOutput, RunningProcess, TestDir, assert_counters_consistent,
    scenario_expecting, small_scenario,
};

/// A desired state document for the control API.
pub(crate) const DOCUMENT: &str = r#"{
  "release": "2026.11.1", "agent_version": "1.4.0",
  "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
  "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "Europe/Berlin"},
  "secrets": {"hcloud_token": "canary-hcloud", "s3": {"endpoint": "https://s3.example", "region": "r", "bucket": "b",
              "folder": "f", "access_key": "canary-access", "secret_key": "canary-secret"}},
  "addons": []
}"#;

#[test]
fn reads_tokens_from_file_command_or_url() {
    let portal = Portal::plain();
    let batches = [portal.tokens(5), portal.tokens(5), portal.tokens(5)];
    let url = serve_text(200, &batches[2]);
    let sources = ["tokens", "cmd:cat tokens", url.as_str()];
    let seeds = ["1", "2", "3"];
    let runs: Vec<_> = sources
        .iter()
        .zip(&batches)
        .zip(seeds)
        .map(|((source, tokens), seed)| {
            let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
            dir.write("tokens", tokens);
            // `--portal` also accepts the agents' URL, which includes the base path.
            let portal_url = &portal.running.agents_url;
            let process = dir.start(&["--portal", portal_url, "--tokens", source, "--seed", seed]);
            (process, dir)
        })
        .collect();
    for (process, dir) in runs {
        let output = process.wait();
        output.assert_verdict(0, "PASS");
        let result = dir.result();
        assert_counters_consistent(&result);
        assert_eq!(
            result.run.portal.as_deref(),
            Some(portal.running.agents_url.as_str())
        );
        assert!(
            result.portal.is_none(),
            "an external portal's counters are not available"
        );
        assert!(!output.stderr.contains("pbxe_") && !result.to_text().contains("pbxe_"));
    }
    assert_eq!(portal.agents().len(), 15);
}

/// The notes cover problems that expectations do not, such as agents that reject their document or
/// never receive one.
#[test]
fn notes_report_rejected_and_missing_documents() {
    let portal = Portal::plain();
    // The second five are in other clusters.
    let all = portal.tokens(10);
    let lines: Vec<_> = all.lines().collect();
    let tokens = [lines[..5].join("\n"), lines[5..].join("\n")];
    for cluster in clusters(&tokens[0]) {
        let path = format!("/clusters/{cluster}/desired");
        call_control(&portal.running.lab_url, "PUT", &path, DOCUMENT);
    }
    let portal_url = portal.running.agents_url.as_str();
    // Without a release key every document is rejected. The second run has the same seed, fresh
    // tokens and no documents.
    let cases = [
        (
            0,
            "PASS",
            "5 agents report `manifest_rejected` for their last document; the first: ",
        ),
        (0, "PASS", "no agent ever received a document"),
    ];
    for ((code, verdict, note), tokens) in cases.into_iter().zip(tokens) {
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        dir.write("tokens", tokens);
        let output = dir.run(&["--portal", portal_url, "--tokens", "tokens"]);
        output.assert_verdict(code, verdict);
        let notes = dir.result().notes;
        assert!(notes.iter().any(|it| it.contains(note)), "{notes:#?}");
        assert!(output.stderr.contains(note), "{output:#?}");
    }
}

/// Asserts that a run with these options aborts for `reason`, without leaking secrets or creating
/// files.
fn assert_not_started(extra: &[&str], reason: &str) {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("empty", "");
    dir.write(
        "broken",
        "{\"token\": \"pbxe_secret\", \"cluster_id\": 7}\n",
    );
    dir.write("few", Portal::plain().tokens(2));
    dir.write("enough", Portal::plain().tokens(5));
    dir.write("keys", "AAAA\n");
    let tokens = Portal::plain().tokens(5);
    let of_one_cluster = tokens.lines().map(|line| {
        let mut token: serde_json::Value = serde_json::from_str(line).unwrap();
        token["cluster_id"] = "clu_1".into();
        format!("{token}\n")
    });
    dir.write("of-one-cluster", of_one_cluster.collect::<String>());
    let before = dir.entries();
    let output = dir.run(extra);
    let last = output.assert_verdict(4, "ABORTED");
    assert!(last.contains(reason), "{extra:?}: {last}");
    assert!(!output.stderr.contains("secret"), "{output:#?}");
    assert_eq!(dir.entries(), before, "{extra:?}");
}

#[test]
fn unusable_tokens_or_keys_abort_run_4() {
    let portal = Portal::plain();
    let portal_url = portal.running.manager_url.as_str();
    let not_found_url = serve_text(404, "");
    let cases: &[(&[&str], &str)] = &[
        (&["--tokens", "nowhere"], "--tokens: nowhere: No such file"),
        (
            &["--tokens", "empty"],
            "--tokens: empty: it contains no tokens",
        ),
        (
            &["--tokens", "broken"],
            "--tokens: broken: line 1: `cluster_id` is invalid",
        ),
        (
            &["--tokens", "few"],
            "2 tokens for 5 agents: make more, or run fewer (--agents 2)",
        ),
        (
            &["--tokens", "cmd:exit 3"],
            "--tokens: cmd:exit 3: it ended with exit status: 3",
        ),
        (&["--tokens", &not_found_url], "HTTP 404, expected 200"),
        (
            &["--tokens", "http://me:secret@127.0.0.1:1/t?key=secret"],
            "--tokens: http://…@127.0.0.1:1/t?…: error sending request: client error (Connect): tcp connect error: ",
        ),
        // The limit is 64 MiB plus 512 bytes for each of the five agents.
        (
            &["--tokens", "cmd:yes"],
            "--tokens: cmd:yes: it is larger than 65538 KiB",
        ),
        // A split cluster would have one leader per shard.
        (
            &["--tokens", "of-one-cluster", "--shards", "2"],
            "--tokens: the servers of cluster clu_1 would be in several shards",
        ),
        (
            &["--tokens", "enough", "--release-key", "/dev/zero"],
            "--release-key: /dev/zero: it is larger than 64 KiB",
        ),
        (
            &["--tokens", "enough", "--release-key", "keys"],
            "--release-key: keys: line 1 is not a key",
        ),
        (
            &["--tokens", "enough", "--release-key", "nowhere"],
            "--release-key: nowhere: No such file",
        ),
    ];
    for (extra, reason) in cases {
        assert_not_started(&[&["--portal", portal_url], *extra].concat(), reason);
    }
    let counters = portal.counters();
    assert_eq!(counters.received.total(), 0, "{counters:?}");
}

#[test]
fn wrong_images_requires_image_bound_tokens_4() {
    let portal = Portal::plain();
    let population = "count = 5";
    let scenario = scenario_expecting(ENROLLED);
    assert!(scenario.contains(population));
    let scenario = scenario.replace(population, &format!("{population}\nwrong_images = 0.2"));
    let dir = TestDir::with_scenario(&scenario);
    dir.write("tokens", portal.tokens(5));
    let portal_url = portal.running.agents_url.as_str();
    let output = dir.run(&["--portal", portal_url, "--tokens", "tokens"]);
    let last = output.assert_verdict(4, "ABORTED");
    assert!(
        last.contains("--tokens: `wrong_images` of population"),
        "{last}"
    );
}

#[test]
fn documents_are_applied_only_with_release_key() {
    let portal = Portal::plain();
    let scenario = small_scenario(&format!(
        "[[expect]]\n{ENROLLED}\n[[expect]]\nshare = {{ endpoint = \"manifest\", outcome = \"ok\", at_least = 1.0, allow_empty = true }}\n"
    ));
    let keys = portal.running.release_keys[0].public.to_string();
    for (with_key, generation) in [(true, 1), (false, 0)] {
        let dir = TestDir::with_scenario(&scenario);
        let tokens = portal.tokens(5);
        dir.write("tokens", &tokens);
        dir.write("keys", format!("# of the mock\n{keys}\n"));
        for cluster in clusters(&tokens) {
            let response = call_control(
                &portal.running.lab_url,
                "PUT",
                &format!("/clusters/{cluster}/desired"),
                DOCUMENT,
            );
            assert_eq!(response.0, 200, "{response:?}");
        }
        let mut arguments = vec![
            "--portal",
            &portal.running.manager_url,
            "--tokens",
            "tokens",
        ];
        if with_key {
            arguments.extend(["--release-key", "keys"]);
        }
        let output = dir.run(&arguments);
        output.assert_verdict(0, "PASS");
        let warned = output
            .stderr
            .contains("so every document will be manifest_rejected (--release-key)");
        assert_eq!(warned, !with_key, "{output:#?}");
        let fetched = dir.result().account.endpoint(Endpoint::Manifest).started;
        assert_eq!(fetched, 5 * u64::from(with_key));
        let agents = portal.agents();
        let newest: Vec<u64> = agents
            .iter()
            .filter(|agent| clusters(&tokens).contains(agent["cluster_id"].as_str().unwrap()))
            .map(|agent| agent["applied_generation"].as_u64().unwrap())
            .collect();
        assert_eq!(newest, [generation; 5], "{with_key}");
        // The next iteration must start with new clusters.
        assert_eq!(portal.control("POST", "/reset").0, 200);
    }
}

/// The cluster IDs in a token file.
pub(crate) fn clusters(tokens: &str) -> BTreeSet<String> {
    tokens
        .lines()
        .map(|line| {
            let token: serde_json::Value = serde_json::from_str(line).unwrap();
            token["cluster_id"].as_str().unwrap().to_owned()
        })
        .collect()
}

// Each agent enrolls once, with its own keys and connection, and gets the same
// identity in a repeated run.
// See https://github.com/tag1consulting/goose/issues/571
// See https://github.com/puppetlabs/puppetdb/issues/2367
#[test]
fn agents_have_distinct_and_reproducible_identities() {
    let portal = Portal::plain();
    let tokens = portal.tokens(5);
    let recorded = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&recorded);
    let proxy = Proxy::start(portal.address(), move |_, request| {
        log.lock().unwrap().push(request.clone());
        ProxyAction::Forward
    });
    let run = |seed: &str| -> (ProcessOutput, TestDir) {
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        dir.write("tokens", &tokens);
        let output = dir.run(&["--portal", &proxy.url, "--tokens", "tokens", "--seed", seed]);
        (output, dir)
    };
    run("1").0.assert_verdict(0, "PASS");
    let requests = std::mem::take(&mut *recorded.lock().unwrap());
    let mut nodes = Vec::new();
    let mut keys = BTreeSet::new();
    for request in requests
        .iter()
        .filter(|request| request.endpoint() == "enroll")
    {
        let body: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
        nodes.push(body["node_name"].as_str().unwrap().to_owned());
        keys.insert(body["signing_key"].to_string());
        keys.insert(body["sealing_key"].to_string());
    }
    nodes.sort();
    assert_eq!(nodes, ["n-1", "n-2", "n-3", "n-4", "n-5"]);
    assert_eq!(keys.len(), 10, "each agent has two unique keys");
    // The extra connection is the reachability check.
    assert_eq!(proxy.connections(), 5 + 1);

    // The same seed yields the same keys, so the same tokens yield the same identities (ENR-10).
    let before = portal.agents();
    run("1").0.assert_verdict(0, "PASS");
    let ids = |agents: &[serde_json::Value]| -> Vec<String> {
        agents.iter().map(|agent| agent["id"].to_string()).collect()
    };
    assert_eq!(ids(&portal.agents()), ids(&before));
    // Another seed yields other keys, for which the tokens count as already used.
    let (output, dir) = run("2");
    let last = output.assert_verdict(1, "FAIL").to_owned();
    assert!(
        last.starts_with("FAIL no agent enrolled: HTTP 401 token_used: ")
            && last.ends_with("; next: create new tokens, and repeat the run"),
        "{last}"
    );
    let note = "5 agents have given up (`token_refused`) and send no more requests; the first: its last request ended as `token_used`";
    assert!(output.stderr.contains(note), "{output:#?}");
    let line = dir.result().account.endpoint(Endpoint::Enroll).clone();
    let used = Outcome::Problem(protocol::problem::ProblemCode::TokenUsed);
    assert_eq!(line.ended[used], line.started, "{line:?}");
    assert_eq!(portal.agents().len(), 5);
}

#[test]
fn stored_identities_work_with_new_seed_and_no_tokens() {
    let portal = Portal::plain();
    let tokens = portal.tokens(5);
    let operations_path = |cluster: &str| format!("/clusters/{cluster}/operations");
    let rotate = || {
        for cluster in clusters(&tokens) {
            let operation = r#"{"kind": "agent.rotate_key", "params": {}}"#;
            let posted = call_control(
                &portal.running.lab_url,
                "POST",
                &operations_path(&cluster),
                operation,
            );
            assert_eq!(posted.0, 200, "{posted:?}");
        }
    };
    let rotated = "[[expect]]\noperations = { kind = \"agent.rotate_key\", state = \"succeeded\", exactly = \"all\" }\n";
    // A rebooted node needs time before it can lead its cluster, so let k3s start before the agent.
    let scenario = format!("{}{rotated}", scenario_expecting(ENROLLED));
    let dir =
        TestDir::with_scenario(&scenario.replace("boot_time = \"0s\"", "boot_time = \"20s\""));
    dir.write("tokens", &tokens);
    let run = |extra: &[&str]| dir.run_with_identities(&portal, extra);

    rotate();
    run(&["--tokens", "tokens", "--seed", "1"]).assert_verdict(0, "PASS");
    let files: Vec<String> = dir
        .entries()
        .into_iter()
        .filter(|name| name.starts_with("kept/"))
        .collect();
    let identity_file = |index| format!("kept/nodes-{index}.json");
    let mut expected = vec!["kept/".to_owned()];
    expected.extend((0..5).map(identity_file));
    assert_eq!(files, expected);
    for file in files {
        let mode = fs::metadata(dir.path(&file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{file}");
    }

    // With another seed, no tokens and rotated keys, no agent enrolls. Each keeps its identity and
    // rotates again.
    let before = portal.agents();
    rotate();
    run(&["--seed", "2"]).assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    assert_eq!(result.account.endpoint(Endpoint::Enroll).started, 0);
    let syncs = result.account.endpoint(Endpoint::Sync);
    assert_eq!(syncs.ended[Outcome::Ok], syncs.started, "{syncs:?}");
    let id = |agents: &[serde_json::Value]| -> Vec<String> {
        agents.iter().map(|agent| agent["id"].to_string()).collect()
    };
    assert_eq!(id(&portal.agents()), id(&before));

    // Each additional agent needs a token that no stored identity has used.
    let output = run(&["--agents", "7", "--tokens", "cmd:head -1 tokens"]);
    let reason =
        "ABORTED 0 tokens and 5 identities for 7 agents: make more, or run fewer (--agents 5)";
    assert_eq!(output.assert_verdict(4, "ABORTED"), reason);

    // The error names an invalid identity file but does not quote its contents.
    for corrupted in [
        "{\"token\": \"pbxe_secret".to_owned(),
        fs::read_to_string(dir.path(&identity_file(3)))
            .unwrap()
            .replace("\"key_seed\":", "\"key_seed\":1"),
    ] {
        dir.write(&identity_file(3), corrupted);
        let output = run(&[]);
        let last = output.assert_verdict(4, "ABORTED");
        let begins = "ABORTED --identities: kept/nodes-3.json: ";
        assert!(
            last.starts_with(begins) && !last.contains("secret"),
            "{last}"
        );
    }
}

/// Looks up a request in the portal's OpenAPI document. Returns its body schema, if any, and its
/// header names.
fn request_spec(request_line: &str) -> (Option<serde_json::Value>, Vec<String>) {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi/agent.json");
    let document: serde_json::Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let (method, path) = request_line.split_once(' ').unwrap();
    let parts: Vec<&str> = path.split(' ').next().unwrap().split('/').collect();
    let is_path = |template: &&String| {
        let template: Vec<&str> = template.split('/').collect();
        let matches = |(pattern, part): (&&str, &&str)| pattern == part || pattern.starts_with('{');
        template.len() == parts.len() && template.iter().zip(&parts).all(matches)
    };
    let paths = document["paths"].as_object().unwrap();
    let template = paths.keys().find(is_path);
    let template = template.unwrap_or_else(|| panic!("{request_line} is not described"));
    let operation = &paths[template][method.to_lowercase()];
    assert!(operation.is_object(), "{request_line} is not described");
    let parameters = operation["parameters"].as_array();
    let headers = parameters.into_iter().flatten().filter_map(|parameter| {
        let name = parameter["name"].as_str().unwrap().to_lowercase();
        (parameter["in"] == "header").then_some(name)
    });
    let body = operation.get("requestBody").map(|body| {
        let mut schema = body["content"]["application/json"]["schema"].clone();
        schema["components"] = document["components"].clone();
        schema
    });
    (body, headers.collect())
}

// Simulated nodes send only valid agent requests, according to the OpenAPI document and a
// third-party validator.
// See https://github.com/fleetdm/fleet/issues/30992
#[test]
fn agent_requests_match_openapi_document() {
    let portal = Portal::plain();
    let tokens = portal.tokens(5);
    for cluster in clusters(&tokens) {
        let control = |method, path: &str, body| {
            let path = format!("/clusters/{cluster}/{path}");
            let response = call_control(&portal.running.lab_url, method, &path, body);
            assert_eq!(response.0, 200, "{response:?}");
        };
        control("PUT", "desired", DOCUMENT);
        let save = r#"{"kind": "snapshot.save", "params": {"name": "nightly"}}"#;
        control("POST", "operations", save);
        // The node has no such snapshot, so it reports `failed` with a message.
        let restore =
            r#"{"kind": "cluster.restore", "params": {"snapshot": "none", "source": "local"}}"#;
        control("POST", "operations", restore);
        let rotate = r#"{"kind": "agent.rotate_key", "params": {}}"#;
        control("POST", "operations", rotate);
    }
    let recorded = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&recorded);
    let proxy = Proxy::start(portal.address(), move |_, request| {
        log.lock().unwrap().push(request.clone());
        ProxyAction::Forward
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"5s\""));
    dir.write("tokens", &tokens);
    dir.write("keys", portal.running.release_keys[0].public.to_string());
    let options = ["--tokens", "tokens", "--release-key", "keys"];
    let output = dir.run(&[&["--portal", proxy.url.as_str()][..], &options].concat());
    output.assert_verdict(0, "PASS");
    let requests = std::mem::take(&mut *recorded.lock().unwrap());
    let mut endpoints = BTreeSet::new();
    // The first request is the reachability check.
    for request in &requests[1..] {
        let (schema, headers) = request_spec(&request.start_line);
        for name in headers {
            assert!(
                request.header(&name).is_some(),
                "{request:?} without {name}"
            );
        }
        let Some(schema) = schema else {
            assert!(request.body.is_empty(), "{request:?}");
            endpoints.insert(request.endpoint().to_owned());
            continue;
        };
        let schema = jsonschema::validator_for(&schema).unwrap();
        let mut body: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
        let errors: Vec<String> = schema.iter_errors(&body).map(|e| e.to_string()).collect();
        assert!(
            errors.is_empty(),
            "{}: {errors:#?}: {body}",
            request.start_line
        );
        // Removing a field must fail validation, which shows that the schema is effective.
        let fields = body.as_object_mut().unwrap();
        let removed = fields.keys().next().unwrap().clone();
        fields.remove(&removed);
        if endpoints.insert(request.endpoint().to_owned()) {
            assert!(!schema.is_valid(&body), "without {removed}: {body}");
        }
    }
    let all = ["enroll", "events", "manifest", "rotate-key", "sync"];
    assert_eq!(endpoints, all.map(str::to_owned).into());
}

// Preparation time is not part of any measurement.
// See https://github.com/wfxr/rlt/issues/20
#[test]
fn run_clock_starts_after_preparation() {
    let portal = Portal::plain();
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let slow = "cmd:sleep 3; cat tokens";
    let output = dir.run(&["--portal", &portal.running.manager_url, "--tokens", slow]);
    output.assert_verdict(0, "PASS");
    let progress = "waiting for the --tokens command";
    assert!(output.stderr.contains(progress), "{}", output.stderr);
    let result = dir.result();
    let elapsed_ms = result.run.ended_at.unix_ms() - result.run.started_at.unix_ms();
    assert!((2_000..4_000).contains(&elapsed_ms), "{elapsed_ms}");
    let latest = result.figures.lateness.unwrap().max;
    assert!(latest < results::Micros::from_seconds(3), "{latest}");
}

#[test]
fn trusts_private_ca_from_ssl_cert_file() {
    let portal = Portal::tls();
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    dir.write("ca.pem", portal.running.ca_pem.as_ref().unwrap());
    let arguments = [
        "run",
        "s.toml",
        "--out",
        "out",
        "--portal",
        &portal.running.agents_url,
        "--tokens",
        "tokens",
        "--identities",
        "kept",
    ];
    let trusting = |extra: &[&str]| {
        let mut command = dir.loadgen(&[&arguments, extra].concat());
        RunningProcess::start(command.env("SSL_CERT_FILE", dir.path("ca.pem")))
    };
    trusting(&["--duration=10m"]).interrupt_once_enrolled(5);
    trusting(&[]).wait().assert_verdict(0, "PASS");
    let connections = dir.result().samples.connections;
    assert_eq!(
        connections.full.count(),
        5,
        "each agent has its own TLS session"
    );

    let untrusted = dir.call(&arguments);
    let last = untrusted.assert_verdict(4, "ABORTED");
    assert!(last.contains("certificate"), "{last}");
    assert!(last.contains("--ca-file (SSL_CERT_FILE"), "{last}");

    let mut misconfigured = dir.loadgen(&arguments);
    misconfigured.env("SSL_CERT_FILE", dir.path("nowhere.pem"));
    let failed = RunningProcess::start(&mut misconfigured).wait();
    assert!(failed.stderr.contains("nowhere.pem"), "{}", failed.stderr);
}

#[test]
fn attempt_that_the_deadline_interrupts_does_not_hide_the_earlier_error() {
    let portal = Portal::plain();
    let proxy = Proxy::start(portal.address(), |count, _| match count {
        0 => ProxyAction::DropResponse,
        _ => ProxyAction::Hang,
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &proxy.url, "--tokens", "tokens"]);
    let last = output.assert_verdict(4, "ABORTED");
    assert!(last.contains("closed"), "{last}");
    assert!(
        last.ends_with("; the next attempt had not ended by then"),
        "{last}"
    );
}

#[test]
fn options_can_be_set_by_environment_variables() {
    let portal = Portal::plain();
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(2));
    dir.write("keys", portal.running.release_keys[0].public.to_string());
    let mut command = dir.loadgen(&["run", "s.toml"]);
    command
        .env("LOADGEN_PORTAL", &portal.running.manager_url)
        .env("LOADGEN_TOKENS", "tokens")
        .env("LOADGEN_RELEASE_KEY", "keys")
        .env("LOADGEN_AGENTS", "2")
        .env("LOADGEN_DURATION", "1s")
        .env("LOADGEN_SEED", "9")
        .env("LOADGEN_OUT", "out")
        .env("LOADGEN_LOG", "info")
        .env("LOADGEN_LOG_FORMAT", "json")
        .env("LOADGEN_I_OWN_THIS_TARGET", "1");
    let output = RunningProcess::start(&mut command).wait();
    output.assert_verdict(0, "PASS");
    assert!(output.stderr.contains("\"level\":\"INFO\""), "{output:#?}");
    assert!(!output.stderr.contains("release keys: none"), "{output:#?}");
    let result = dir.result();
    assert_eq!((result.run.seed, result.fleet.agents), (9, 2));
    assert_eq!(result.run.overrides["--duration"], "1s");

    // A value of `0` leaves the flag off.
    let mut command = dir.loadgen(&[
        "run",
        "s.toml",
        "--portal",
        "https://portal.example",
        "--tokens",
        "tokens",
    ]);
    command.env("LOADGEN_I_OWN_THIS_TARGET", "0");
    RunningProcess::start(&mut command)
        .wait()
        .assert_usage_error(&["add --i-own-this-target"]);
}

#[test]
fn unquoted_header_is_not_repeated_in_the_error() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let target = ["run", "--portal", &super::portal::unreachable_url()];
    for option in ["--header", "--control-header", "--observe-header"] {
        let arguments = [&target[..], &["s.toml", option, "X-Api-Key:", "canary"]].concat();
        let output = dir.call(&arguments);
        assert_eq!(output.status.code(), Some(2), "{output:#?}");
        assert!(
            output.stderr.contains(option) && !output.stderr.contains("canary"),
            "{output:#?}"
        );
    }
    dir.call(&[&target[..], &["--header", "X-Api-Key:", "canary"]].concat())
        .assert_usage_error(&["is not shown because it may be a secret"]);
}

#[test]
fn printed_paths_exist_although_a_credential_is_part_of_them() {
    let portal = Portal::plain();
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let output = dir.call(&[
        "run",
        "s.toml",
        "--portal",
        &portal.running.agents_url,
        "--control",
        &portal.running.lab_url,
        "--control-header",
        "Authorization: Bearer load-test",
        "--out",
        "load-test",
    ]);
    for label in ["report: ", "result: "] {
        let path = output.stderr.lines().find_map(|it| it.strip_prefix(label));
        assert!(path.is_some_and(|it| dir.path(it).is_file()), "{output:#?}");
    }
}
