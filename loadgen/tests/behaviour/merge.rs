//! Tests of shards that run as separate commands, and of `loadgen merge`.

use std::fs;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::time::Timestamp;
use results::RunResult;
use serde_json::Value;

use super::portal::{Portal, Proxy};
use super::program::{
    ENROLLED, RunningProcess, TestDir, assert_counters_consistent, scenario_expecting,
    small_scenario,
};

/// A start time that leaves a busy machine time to prepare.
pub(crate) fn start_time() -> String {
    Timestamp::from_unix_ms(SystemClock::start().now().wall.unix_ms() + 6_000).to_string()
}

/// Runs all shards at once, into the directories `0`, `1` and so on.
fn run_shards(dir: &TestDir, count: u64, options: &[&str]) -> Vec<RunResult> {
    let start_at = start_time();
    let start = |index| {
        let shard = format!("--shard={index}/{count}");
        let out = format!("--out={index}");
        let arguments = [
            &["run", "s.toml", &shard, &out, "--start-at", &start_at],
            options,
        ]
        .concat();
        RunningProcess::start(&mut dir.loadgen(&arguments))
    };
    let shards: Vec<RunningProcess> = (0..count).map(start).collect();
    let results = shards.into_iter().enumerate().map(|(index, process)| {
        process.wait().assert_verdict(5, "NO_DATA");
        RunResult::read(&fs::read(dir.path(&format!("{index}/result.json"))).unwrap()).unwrap()
    });
    results.collect()
}

#[test]
fn merges_complete_shard_set_exactly() {
    let crash = "[[timeline]]\nat = \"1s\"\ndo.crash = { share = 0.25, lasts = \"100ms\" }\n";
    let dir = TestDir::with_scenario(
        &small_scenario(&format!("{crash}[[expect]]\n{ENROLLED}"))
            .replace("count = 5", "count = 8"),
    );
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(8));
    let shards = run_shards(
        &dir,
        3,
        &[
            "--portal",
            &portal.running.manager_url,
            "--tokens=tokens",
            "--shards=2",
        ],
    );
    dir.call(&["merge", "2", "0", "1/result.json", "--out=out"])
        .assert_verdict(0, "PASS");
    let merged = dir.result();
    assert_eq!((merged.fleet.enrolled, merged.fleet.crashes), (8, 2));
    let syncs = |result: &RunResult| {
        result
            .samples
            .cell(Endpoint::Sync, Outcome::Ok)
            .unwrap()
            .response
            .clone()
    };
    let mut combined = results::Histogram::new();
    shards.iter().for_each(|it| combined.add(&syncs(it)));
    assert_eq!(syncs(&merged), combined);
    assert_eq!(
        merged.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok],
        portal.agents().len() as u64
    );
    assert_counters_consistent(&merged);

    let output = dir.call(&["merge", "0", "2", "--out=partial"]);
    assert!(
        output
            .assert_verdict(3, "OVERLOADED")
            .contains("3 of 8 agents of `nodes` are missing")
    );
    assert!(output.stderr.contains("missing shards: 1"));
    dir.call(&["merge", "0", "0", "1"])
        .assert_usage_error(&["shard 0/3 is given twice"]);
    dir.call(&["merge", "0", "out"])
        .assert_usage_error(&["out: it is not the result of a shard"]);
    dir.call(&["merge", "0", "1", "2", "--out=1"])
        .assert_usage_error(&["1: --out would replace it"]);

    // The caveat comes from the field, or from the note in a result of version 0.2.0.
    for (field, value) in [
        ("unchecked_content", Value::from(true)),
        ("notes", vec!["unchecked: documents"].into()),
    ] {
        let mut shard: Value = serde_json::from_str(&shards[2].to_text()).unwrap();
        shard[field] = value;
        dir.write("unchecked.json", shard.to_string());
        let output = dir.call(&["merge", "0", "1", "unchecked.json", "--out=caveat"]);
        let verdict = output.assert_verdict(0, "PASS");
        assert!(verdict.contains("not all content was checked"), "{verdict}");
        let stored: Value =
            serde_json::from_slice(&fs::read(dir.path("caveat/result.json")).unwrap()).unwrap();
        assert_eq!(stored["unchecked_content"], true);
    }

    let edited = |field: &str, value: &str| {
        let mut shard: Value = serde_json::from_str(&shards[2].to_text()).unwrap();
        match field {
            "stopped" => shard[field] = value.into(),
            _ => shard["run"][field] = value.into(),
        }
        dir.write("edited.json", shard.to_string());
        dir.call(&["merge", "0", "1", "edited.json", "--out=out"])
    };
    edited("started_at", "2026-01-01T00:00:00Z")
        .assert_usage_error(&["give all of them the same --start-at"]);
    edited("portal", "https://other.example")
        .assert_usage_error(&["not parts of one run: the portal is"]);
    assert_eq!(
        edited("stopped", "evicted").assert_verdict(5, "NO_DATA"),
        "NO_DATA stopped early: evicted; remedy: remove the cause of the early stop and repeat the run, because a partial run \
         cannot pass"
    );
    assert_eq!(dir.result().exit_code, 5);
}

#[test]
fn detects_identity_shared_by_two_shards() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(2));
    let url = Proxy::duplicating_enrollment(portal.address()).url;
    let shards = run_shards(
        &dir,
        2,
        &["--portal", &url, "--tokens=tokens", "--agents=2"],
    );
    assert!(shards.iter().all(|it| it.fleet.duplicate_identities == 0));
    dir.call(&["merge", "0", "1", "--out=out"])
        .assert_verdict(6, "FAIL");
    assert_eq!(dir.result().fleet.duplicate_identities, 1);
}

#[test]
fn shard_that_would_diverge_does_not_start() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let output = dir.run(&["--shard=0/2", "--start-at=2020-01-01T00:00:00Z"]);
    assert!(
        output
            .assert_verdict(4, "ABORTED")
            .contains("after the start time")
    );
    let step = "[[timeline]]\nonce = { requests = { count = 3 } }\ndo = \"clear_faults\"\n";
    dir.write("s.toml", scenario_expecting(ENROLLED) + step);
    dir.run(&["--shard=0/2", "--start-at", &start_time()])
        .assert_usage_error(&["one shard cannot evaluate the condition"]);
}

#[test]
fn merged_result_has_the_tags_of_all_shards_and_its_own() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    run_shards(&dir, 2, &["--tag=host=a", "--tag=pool=1"]);
    let text = fs::read_to_string(dir.path("1/result.json")).unwrap();
    dir.write(
        "1/result.json",
        text.replace(r#""host":"a""#, r#""host":"b""#),
    );

    dir.call(&["merge", "1", "0", "--tag=commit=3fa9c2d", "--out=out"]);
    let text = fs::read_to_string(dir.path("out/result.json")).unwrap();
    let tags = r#""tags":{"commit":"3fa9c2d","host":"a, b","pool":"1"}"#;
    assert!(text.contains(tags));
}
