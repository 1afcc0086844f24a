//! Shards that run as separate commands, and `loadgen merge`.

use std::fs;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use protocol::endpoint::Endpoint;
use protocol::time::Timestamp;
use record::{Outcome, RunResult};
use serde_json::Value;

use super::portal::{Between, Portal};
use super::program::{ENROLLED, Going, Place, adds_up, expecting, small};

/// A start time that leaves a busy machine time to prepare.
fn soon() -> String {
    Timestamp::from_unix_ms(SystemClock::start().now().wall.unix_ms() + 6_000).to_string()
}

/// Runs all shards at once, into the directories `0`, `1` and so on.
fn run_shards(place: &Place, count: u64, options: &[&str]) -> Vec<RunResult> {
    let start_at = soon();
    let start = |index| {
        let (shard, out) = (format!("--shard={index}/{count}"), format!("--out={index}"));
        let arguments = [
            &["run", "s.toml", &shard, &out, "--start-at", &start_at],
            options,
        ]
        .concat();
        Going::start(&mut place.loadgen(&arguments))
    };
    let shards: Vec<Going> = (0..count).map(start).collect();
    let results = shards.into_iter().enumerate().map(|(index, going)| {
        going.end().ended(5, "NO_DATA");
        RunResult::read(&fs::read(place.path(&format!("{index}/result.json"))).unwrap()).unwrap()
    });
    results.collect()
}

#[test]
fn shards_merge_exactly_and_only_together() {
    let crash = "[[timeline]]\nat = \"1s\"\ndo.crash = { share = 0.25, lasts = \"100ms\" }\n";
    let place = Place::with(
        &small(&format!("{crash}[[expect]]\n{ENROLLED}")).replace("count = 5", "count = 8"),
    );
    let portal = Portal::plain();
    place.write("tokens", portal.tokens(8));
    let shards = run_shards(
        &place,
        3,
        &[
            "--portal",
            &portal.running.manager_url,
            "--tokens=tokens",
            "--shards=2",
        ],
    );
    place
        .call(&["merge", "2", "0", "1/result.json", "--out=out"])
        .ended(0, "PASS");
    let merged = place.result();
    assert_eq!((merged.fleet.enrolled, merged.fleet.crashes), (8, 2));
    let syncs = |result: &RunResult| {
        result
            .samples
            .cell(Endpoint::Sync, Outcome::Ok)
            .unwrap()
            .response
            .clone()
    };
    let mut all = record::Histogram::new();
    shards.iter().for_each(|it| all.add(&syncs(it)));
    assert_eq!(syncs(&merged), all);
    assert_eq!(
        merged.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok],
        portal.agents().len() as u64
    );
    adds_up(&merged);

    let done = place.call(&["merge", "0", "2", "--out=partial"]);
    assert!(
        done.ended(3, "OVERLOADED")
            .contains("3 of 8 agents of `nodes` are missing")
    );
    assert!(done.told.contains("missing shards: 1"));
    place
        .call(&["merge", "0", "0", "1"])
        .refused(&["shard 0/3 is given twice"]);
    place
        .call(&["merge", "0", "out"])
        .refused(&["out: it is not the result of a shard"]);
    place
        .call(&["merge", "0", "1", "2", "--out=1"])
        .refused(&["1: --out would replace it"]);

    let edited = |field: &str, value: &str| {
        let mut shard: Value = serde_json::from_str(&shards[2].to_text()).unwrap();
        match field {
            "stopped" => shard[field] = value.into(),
            _ => shard["run"][field] = value.into(),
        }
        place.write("edited.json", shard.to_string());
        place.call(&["merge", "0", "1", "edited.json", "--out=out"])
    };
    edited("started_at", "2026-01-01T00:00:00Z").refused(&["give all of them the same --start-at"]);
    edited("portal", "https://other.example").refused(&["not parts of one run: the portal is"]);
    assert_eq!(
        edited("stopped", "evicted").ended(5, "NO_DATA"),
        "NO_DATA stopped early: evicted"
    );
    assert_eq!(place.result().exit_code, 5);
}

#[test]
fn an_identity_that_two_shards_share_is_detected() {
    let (place, portal) = (Place::with(&expecting(ENROLLED)), Portal::plain());
    place.write("tokens", portal.tokens(2));
    let url = Between::enrolling_all_as_one(portal.address()).url;
    let shards = run_shards(
        &place,
        2,
        &["--portal", &url, "--tokens=tokens", "--agents=2"],
    );
    assert!(shards.iter().all(|it| it.fleet.duplicate_identities == 0));
    place
        .call(&["merge", "0", "1", "--out=out"])
        .ended(6, "FAIL");
    assert_eq!(place.result().fleet.duplicate_identities, 1);
}

#[test]
fn a_shard_that_would_diverge_does_not_start() {
    let place = Place::with(&expecting(ENROLLED));
    let done = place.run(&["--shard=0/2", "--start-at=2020-01-01T00:00:00Z"]);
    assert!(done.ended(4, "ABORTED").contains("after the start time"));
    let step = "[[timeline]]\nonce = { requests = { count = 3 } }\ndo = \"clear_faults\"\n";
    place.write("s.toml", expecting(ENROLLED) + step);
    place
        .run(&["--shard=0/2", "--start-at", &soon()])
        .refused(&["one shard cannot evaluate the condition"]);
}
