//! `--requests`: the rows add up to the summary's table, name their faults, and stay harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::mpsc::channel;

use protocol::time::Timestamp;
use results::requests::{measured, whole_run};
use results::run::RequestFile;
use results::{RunResult, grouped};

use crate::conformance::with_agent;
use crate::portal::{Portal, Proxy, ProxyAction};
use crate::program::{ENROLLED, RunningProcess, TestDir, scenario_expecting};
use crate::shards::{kill, workers};

type Row = BTreeMap<String, String>;

const FILE: &str = "out/requests.csv";

/// Both protocols, and faults at the portal, the connection and the node.
const FAULTS: &str = r#"
name = "faults"
duration = "8s"
warm_up = "1s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
expect = [{ enrolled = { exactly = "all" } }]
population = [
  { name = "nodes", count = 6, tempo = 0.005, node.boot_time = "0s" },
  { name = "hosts", count = 2, tempo = 0.005, node.boot_time = "0s", protocol = "check-in" },
]
timeline = [
  { at = "0s", do.inject = { name = "busy", fault = 503, when = { endpoint = "sync", from = 2 }, times = 1 } },
  { at = "0s", do.inject = { name = "gateway", fault.page = 502, when = { endpoint = "check-in", from = 2 }, times = 1 } },
  { at = "0s", do.inject = { name = "slow", fault.delay = "50ms", when = { endpoint = "sync", from = 4 }, times = 1 } },
  { at = "0s", do.inject = { name = "cut", fault.reset = "after", when = { endpoint = "sync", from = 5 }, times = 1 } },
  { at = "5s", do.inject = { name = "down", fault = "refuse", lasts = "2s" } },
]
"#;

fn rows(dir: &TestDir) -> Vec<Row> {
    let text = fs::read_to_string(dir.path(FILE)).unwrap();
    assert!(text.ends_with('\n'));
    let rows = csv::Reader::from_reader(text.as_bytes()).into_deserialize();
    let rows: Vec<Row> = rows.map(Result::unwrap).collect();
    assert_eq!(rows.len() + 1, text.lines().count());
    assert!(rows.iter().flat_map(Row::values).all(|it| !it.is_empty()));
    rows
}

fn result(dir: &TestDir) -> (RunResult, RequestFile) {
    let result = RunResult::read(&fs::read(dir.path("out/result.json")).unwrap()).unwrap();
    let file = result.details.request_file.clone().unwrap();
    (result, file)
}

fn count(rows: &[Row], cells: &[(&str, &str)]) -> u64 {
    let has_cells = |row: &&Row| cells.iter().all(|(column, value)| row[*column] == *value);
    rows.iter().filter(has_cells).count() as u64
}

fn number(row: &Row, column: &str) -> f64 {
    row[column].parse().unwrap()
}

/// Asserts that the file's rows and the lost ones are those of the table, and returns the former.
fn assert_adds_up(dir: &TestDir) -> Vec<Row> {
    let rows = rows(dir);
    let (result, file) = result(dir);
    assert_eq!(rows.len() as u64, file.written.total());
    assert_eq!(
        file.written.total() + file.lost.total(),
        result.account.total().started
    );
    for line in whole_run(&result) {
        let endpoint = line.endpoint;
        let of_endpoint = ("endpoint", endpoint.label());
        let counted_as = |column| count(&rows, &[of_endpoint, ("counted_as", column)]);
        assert_eq!(
            [
                count(&rows, &[of_endpoint]) + file.lost.requests[endpoint],
                counted_as("error") + file.lost.errors[endpoint],
                counted_as("injected") + file.lost.injected[endpoint],
            ],
            [line.requests, line.errors - line.injected, line.injected],
            "{endpoint}"
        );
    }
    rows
}

/// Like [`assert_adds_up`], for a run that lost no row.
fn assert_complete(dir: &TestDir) -> Vec<Row> {
    let (result, file) = result(dir);
    assert_eq!(file.lost.total(), 0, "{file:?}");
    assert!(!result.notes.iter().any(|it| it.contains("requests.csv")));
    let rows = assert_adds_up(dir);
    assert!(!rows.is_empty());
    rows
}

/// Asserts that these rules are named in as many rows as they fired, with this status.
fn assert_faults(dir: &TestDir, rows: &[Row], rules: &[(&str, &str)]) {
    let (result, _) = result(dir);
    let portal = result.portal.as_ref();
    let fired = portal.map_or(&result.fleet.struck, |portal| &portal.struck);
    for (rule, status) in rules {
        let fired = fired.get(*rule).copied().unwrap_or(0);
        assert_eq!(count(rows, &[("fault", rule)]), fired, "{rule}");
        let named = [("fault", *rule), ("status", status)];
        assert!(count(rows, &named) > 0, "{rule}");
    }
}

#[test]
fn rows_match_both_tables_and_name_the_embedded_portals_faults() {
    for options in [&[][..], &["--shards=2", "--client=go"]] {
        let dir = TestDir::with_scenario(FAULTS);
        let output = dir.run(&[&["--requests"], options].concat());
        let rows = assert_complete(&dir);
        let line = format!("requests: {FILE} ({} rows)", grouped(rows.len() as u64));
        assert!(output.stderr.contains(&line), "{output:#?}");

        let (result, _) = result(&dir);
        for line in measured(&result) {
            let cells = [("endpoint", line.endpoint.label()), ("measured", "true")];
            assert_eq!(count(&rows, &cells), line.requests);
        }
        let agents: BTreeSet<_> = rows.iter().map(|row| &row["agent"]).collect();
        assert_eq!(agents.len(), 8);

        let rules = [
            ("busy", "503"),
            ("gateway", "502"),
            ("slow", "200"),
            ("cut", "0"),
        ];
        assert_faults(&dir, &rows, &rules);
        assert!(count(&rows, &[("fault", "down"), ("outcome", "connect_refused")]) > 0);
        for row in &rows {
            let sent_at: Timestamp = row["sent_at"].parse().unwrap();
            let since_start_ms = sent_at.unix_ms() - result.run.started_at.unix_ms();
            assert!((number(row, "sent_s") * 1e3 - since_start_ms as f64).abs() < 1.001);
            assert!(row["fault"] != "slow" || number(row, "response_ms") >= 50.0);
            assert!(row["outcome"] != "connect_refused" || row["fault"] == "down");
        }
    }
}

#[test]
fn faults_in_front_of_an_external_portal_count_as_injected() {
    let portal = Portal::plain();
    let lines = FAULTS.lines().filter(|line| !line.contains("check-in"));
    let dir = TestDir::with_scenario(&lines.collect::<Vec<_>>().join("\n"));
    dir.write("tokens", portal.tokens(6));
    let url = &portal.running.agents_url;
    dir.run(&["--requests", "--portal", url, "--tokens=tokens"]);

    let rows = assert_complete(&dir);
    assert_faults(
        &dir,
        &rows,
        &[("busy", "503"), ("slow", "200"), ("cut", "0")],
    );
    assert!(count(&rows, &[("fault", "down"), ("counted_as", "injected")]) > 0);
    for row in &rows {
        assert!(row["counted_as"] != "injected" || row["fault"] != "none");
        assert!(row["fault"] != "slow" || number(row, "held_ms") >= 50.0);
    }
}

#[test]
fn requests_without_a_response_name_their_faults() {
    let faults = r#"
        [[timeline]]
        at = "0s"
        do.inject = { name = "silent", fault = "pause", when = { node = "nodes-1", endpoint = "sync" } }
        [[timeline]]
        at = "0s"
        do.inject = { name = "unplugged", fault = "partition", when = { node = "nodes-2", endpoint = "sync" } }
    "#;
    let dir = TestDir::with_scenario(&(scenario_expecting(ENROLLED) + faults));
    dir.run(&["--requests", "--duration=5s"]);

    let rows = assert_complete(&dir);
    for (agent, fault, outcome) in [
        ("nodes-1", "silent", "timed_out_answer"),
        ("nodes-2", "unplugged", "timed_out_connect"),
    ] {
        let cells = [("agent", agent), ("fault", fault), ("outcome", outcome)];
        assert_eq!(count(&rows, &cells), 1, "{fault}");
    }
    assert_eq!(count(&rows, &[("fault", "none")]) + 2, rows.len() as u64);
}

#[test]
fn ids_match_the_portals_log_and_stay_harmless_after_two_interrupts() {
    const SECRET: &str = "s3cr3t-Gateway-Key-77";
    let portal = Portal::plain();
    let (sender, hanging) = channel();
    let proxy = Proxy::start(portal.address(), move |number, request| {
        if number >= 20 {
            let _ = sender.send(request.header("x-trace").unwrap().to_owned());
            return ProxyAction::Hang;
        }
        let id = format!("=cmd(\"a\"),\t{SECRET}");
        ProxyAction::Rewrite(Box::new(move |it| it.with_header("x-request-id", &id)))
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let process = dir.start(&[
        "--requests",
        "--duration=10m",
        "--shards=2",
        "--tokens=tokens",
        &format!("--portal={}", proxy.url),
        &format!("--header=X-Api-Key: {SECRET}"),
        "--header=X-Trace: {request_id}",
    ]);
    let hanging_id = hanging.recv().unwrap();
    process.signal("-INT");
    process.signal("-TERM");
    process.wait().assert_verdict(130, "ABORTED");

    let rows = assert_complete(&dir);
    let hung = [("request_id", hanging_id.as_str()), ("status", "0")];
    assert_eq!(count(&rows, &hung), 1);
    let ids: BTreeSet<_> = rows.iter().map(|row| &row["request_id"]).collect();
    assert_eq!(ids.len(), rows.len());
    let answered = rows.iter().find(|row| row["status"] == "200").unwrap();
    assert_eq!(answered["portal_request_id"], r#"'=cmd("a"),\t[redacted]"#);
    assert!(!fs::read_to_string(dir.path(FILE)).unwrap().contains(SECRET));
}

#[test]
fn agent_processes_have_rows() {
    let dir = with_agent("opensource-agent");
    dir.write(
        "s.toml",
        "name = 'processes'
        duration = '10s'
        generator = { lateness_p99_at_most = '30s', dropped_share_at_most = 1.0 }
        population = [{ name = 'hosts', protocol = 'check-in', count = 2, tempo = 0.05, node.boot_time = '0s' }]
        timeline = [{ at = '0s', do.inject = { name = 'once', fault.page = 502, when.from = 2, times = 1 } }]
        expect = [{ count = { outcome = 502, exactly = 2 } }]",
    );
    dir.run(&["--requests", "--command=./opensource-agent --root {dir}"]);
    assert_faults(&dir, &assert_complete(&dir), &[("once", "502")]);
}

#[test]
fn capacity_search_has_rows() {
    let expected = r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.8 }"#;
    let dir = TestDir::with_scenario(&scenario_expecting(expected));
    dir.call(&["capacity", "s.toml", "--out=out", "--start=5", "--requests"]);
    assert_complete(&dir);
}

#[test]
fn each_run_of_a_suite_has_its_own_file() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&["--requests", "--each=agents=2,3"]);

    let mut files = dir.entries();
    files.retain(|name| name.ends_with("/requests.csv"));
    let enrollments = files.iter().map(|name| {
        let text = fs::read_to_string(dir.path(name)).unwrap();
        text.matches(",enroll,200,").count()
    });
    assert_eq!(Vec::from_iter(enrollments), [2, 3]);
}

#[test]
fn lost_worker_is_reported_with_its_rows() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let mut process = dir.start(&["--requests", "--shards=2", "--duration=10m"]);
    process.wait_for_line(" 5/5 enrolled");
    let workers = workers(&process);
    kill(workers.iter().find(|(_, role)| role == "agents").unwrap().0);
    let output = process.wait();
    output.assert_verdict(3, "OVERLOADED");

    let rows = rows(&dir);
    let (result, file) = result(&dir);
    assert_eq!(file.lost_shards, 1);
    let of_lost_shard = ["nodes-1", "nodes-2"].map(|agent| count(&rows, &[("agent", agent)]));
    let of_lost_shard: u64 = of_lost_shard.iter().sum();
    assert_eq!(
        rows.len() as u64,
        result.account.total().started + of_lost_shard
    );
    let explained = format!("while {of_lost_shard} of {} rows came from one", rows.len());
    assert!(output.stderr.contains(&explained), "{output:#?}");
    assert!(output.stderr.contains(" rows, incomplete)"), "{output:#?}");
}

#[test]
fn file_size_limit_loses_whole_rows_and_keeps_the_verdict() {
    // The rules' names make each row long, so that few requests exceed the size of the reports.
    let rules: String = (0..50)
        .map(|number| {
            let name = format!("{number:x<40}");
            format!(
                "[[timeline]]\nat = '0s'\ndo.inject = {{ name = '{name}', fault.delay = '1ms' }}\n"
            )
        })
        .collect();
    let scenario = scenario_expecting(ENROLLED).replace("0.01", "0.002") + &rules;
    let dir = TestDir::with_scenario(&scenario);
    // The unit is 512 bytes.
    let limited = format!(
        "ulimit -f 1024; exec {} run s.toml --out out --requests --duration 15s",
        env!("CARGO_BIN_EXE_loadgen")
    );
    let output = RunningProcess::start(&mut dir.shell(&limited)).wait();
    output.assert_verdict(0, "PASS");

    assert!(!assert_adds_up(&dir).is_empty());
    let (_, file) = result(&dir);
    let note = format!(
        "note: requests.csv lacks {} of ",
        grouped(file.lost.total())
    );
    assert!(output.stderr.contains(&note), "{output:#?}");
    assert!(output.stderr.contains("(ulimit -f)"), "{output:#?}");
}

#[test]
fn file_of_an_earlier_run_is_moved_aside() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&["--requests"]);
    let first = fs::read(dir.path(FILE)).unwrap();
    dir.run(&["--requests"]);
    assert_eq!(
        fs::read(dir.path("out/requests.csv.before")).unwrap(),
        first
    );
    assert_complete(&dir);

    let output = dir.run(&[]);
    assert!(!output.stderr.contains("requests.csv"), "{output:#?}");
    let mut files = dir.entries();
    files.retain(|name| name.contains("requests"));
    assert_eq!(Vec::from_iter(files), ["out/requests.csv.before"]);
}

#[test]
fn commands_that_cannot_write_the_file_give_the_reason() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.call(&["sim", "s.toml", "--requests"])
        .assert_usage_error(&["--trace FILE"]);
    dir.call(&["sim", "s.toml", "--each=agents=2,3", "--requests"])
        .assert_usage_error(&["--trace FILE"]);
    for command in ["run", "capacity"] {
        let options = ["s.toml", "--image=x", "--shards=2", "--print", "--requests"];
        dir.call(&[&["kubernetes", command], &options[..]].concat())
            .assert_usage_error(&["--requests: pods return only their results"]);
    }
    assert_eq!(Vec::from_iter(dir.entries()), ["s.toml"]);

    // A variable that is set for live runs does not stop a simulation.
    let mut sim = dir.loadgen(&["sim", "s.toml", "--out=out"]);
    let output = RunningProcess::start(sim.env("LOADGEN_REQUESTS", "1")).wait();
    output.assert_verdict(0, "PASS");
}
