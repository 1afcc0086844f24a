//! `loadgen sim`: a scenario in virtual time.

use std::fs;

use record::Outcome;
use serde_json::Value;

use super::program::{DOCUMENT, Done, ENROLLED, Going, Place, adds_up, expecting, small};

/// The digest that a run has told.
fn digest(done: &Done) -> &str {
    let told = done.told.lines();
    let mut digests = told.filter_map(|line| line.strip_prefix("note: digest: "));
    digests.next().unwrap()
}

fn lines(text: &str) -> Vec<Value> {
    let lines = text.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().unwrap()
}

/// The shipped scenarios that can be run in virtual time.
fn shipped(place: &Place) -> Vec<String> {
    let list = place.call(&["list", "--json"]);
    let list: Value = serde_json::from_str(&list.answered).unwrap();
    let all = list.as_array().unwrap().iter();
    let all = all.filter(|it| it["virtual_time"] == true);
    all.map(|it| it["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn every_shipped_scenario_passes() {
    let place = Place::new();
    for name in &shipped(&place) {
        // A month of a few agents is as long as an hour of all others.
        let agents = if name == "soak" { 4 } else { 60 };
        let count = agents.to_string();
        let done = place.call(&["sim", name, "--agents", &count, "--out", "out"]);
        done.ended(0, "PASS");
        let result = place.result();
        adds_up(&result);
        assert_eq!(result.fleet.agents, agents, "{name}");
        assert_eq!(result.samples.connections.total(), 0, "{name}");
    }
}

// What chance does in a fleet is the larger the fewer agents it has.
#[test]
fn no_shipped_scenario_fails_for_want_of_agents() {
    let place = Place::new();
    for name in shipped(&place).iter().filter(|name| *name != "soak") {
        for agents in ["1", "3", "10"] {
            let done = place.call(&["sim", name, "--agents", agents, "--seeds", "1..5"]);
            assert_ne!(done.status.code(), Some(1), "{name} of {agents}: {done:#?}");
        }
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let place = Place::new();
    for scenario in [
        "steady",
        "two-servers",
        "hostile-portal",
        "restore-and-upgrade",
    ] {
        let run = |more: &[&str]| {
            let arguments = ["sim", scenario, "--agents", "10", "--out", "out"];
            let done = place.call(&[&arguments, more].concat());
            done.ended(0, "PASS");
            (digest(&done).to_owned(), place.result().account)
        };
        let first = run(&[]);
        assert_eq!(run(&[]), first, "{scenario}");
        assert_eq!(run(&["--wire", "json"]), first, "{scenario}");
        assert_eq!(run(&["--wire", "signed"]), first, "{scenario}");
        assert_ne!(run(&["--seed", "2"]).0, first.0, "{scenario}");
    }
}

#[test]
fn what_a_live_run_has_and_this_has_not_is_nothing() {
    for (expected, code, word) in [
        (
            r#"latency = { of = "lateness", percentile = 99, at_most = "1us" }"#,
            0,
            "PASS",
        ),
        (
            r#"latency = { of = "connect", percentile = 99, at_most = "30s" }"#,
            5,
            "NO_DATA",
        ),
        (
            r#"agents = { state = "connected", at_least = 0.1 }"#,
            5,
            "NO_DATA",
        ),
    ] {
        let place = Place::with(&expecting(expected));
        place.call(&["sim", "s.toml"]).ended(code, word);
    }
}

/// Everything that can be done to a portal.
const STEPS: &str = r#"
[[timeline]]
at = "500ms"
do.release = { version = "2026.12.1", agent_version = "1.5.0", floor = 1, addons = [] }
[[timeline]]
at = "600ms"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
[[timeline]]
at = "700ms"
do.restart_portal = { with_data = true }
[[timeline]]
at = "1200ms"
do.revoke = { share = 0.4 }
[[timeline]]
at = "1500ms"
do.restart_portal = { with_data = false }
[[timeline]]
at = "1600ms"
do = "reset_portal"
[[timeline]]
at = "1700ms"
do.operation = { kind = "agent.rotate_key" }

[[expect]]
enrolled = { exactly = "all" }
[[expect]]
operations = { kind = "snapshot.save", state = "succeeded", at_least = 1, allow_empty = true }
"#;

#[test]
fn the_time_line_is_done_as_in_a_live_run() {
    let place = Place::with(&small(&format!("{DOCUMENT}{STEPS}")));
    let told = |result: record::RunResult| {
        adds_up(&result);
        let steps = result.timeline.into_iter();
        let steps = steps.map(|step| match step.became {
            record::timeline::StepStatus::Done(done) => format!("{}: {done}", step.what),
            other => format!("{}: {other:?}", step.what),
        });
        steps.collect::<Vec<_>>()
    };
    place.call(&["sim", "s.toml", "--out", "out"]);
    let simulated = told(place.result());
    place.run(&[]);
    assert_eq!(simulated, told(place.result()));
    assert_eq!(simulated.len(), 7);
}

/// Twenty agents for ten minutes, five times as fast as others.
fn bad_day(steps_and_expectations: &str) -> String {
    format!(
        "name = \"bad-day\"\nduration = \"10m\"\nreferees = []\n[[population]]\nname = \"n\"\ncount = 20\n\
         tempo = 0.2\n{DOCUMENT}{steps_and_expectations}"
    )
}

// case L27: many lost connections are said in words wherever the run is told.
#[test]
fn a_run_of_lost_connections_is_called_suspect() {
    let refused = "[[timeline]]\nat = \"2m\"\ndo.inject = { name = \"x\", fault = \"refuse\", lasts = \"2m\" }\n";
    let place = Place::with(&bad_day(&format!("{refused}[[expect]]\n{ENROLLED}\n")));
    let done = place.call(&["sim", "s.toml", "--out", "out"]);
    done.ended(0, "PASS");
    let viewed = place.call(&["view", "out"]);
    for told in [done.told, viewed.answered] {
        let suspect =
            "note: this run may be unreliable: more than 1 % of its requests failed to connect";
        assert!(told.contains(suspect), "{told}");
    }
}

const UPDATES: &str = r#"
[[timeline]]
at = "1m"
do.release = { version = "2026.12.1", agent_version = "1.5.0" }
[[timeline]]
at = "61s"
do.set_document = { release = "2026.12.1", agent_version = "1.5.0" }
[[timeline]]
at = "4m"
do.set_document = { release = "2026.11.1", agent_version = "1.4.0" }
"#;

const CUT_OFF: &str = r#"
[[timeline]]
at = "2m"
do.inject = { name = "silence", fault = { hang = "after" }, lasts = "4s" }
"#;

const RIGHT_AFTER: &str = r#"
[[expect]]
count = { outcome = "timed_out_answer", exactly = 0 }
[[expect]]
recovery = { after = "125s", within = "15s" }
"#;

#[test]
fn what_happened_is_what_the_verdict_says() {
    let rows = [
        // A portal that ends lets go of what it holds, and so does one whose fault is taken back.
        (
            format!(
                "{CUT_OFF}[[timeline]]\nat = \"125s\"\ndo.restart_portal = {{ with_data = true }}\n{RIGHT_AFTER}"
            ),
            0,
        ),
        (
            format!("{CUT_OFF}[[timeline]]\nat = \"125s\"\ndo.clear = \"silence\"\n{RIGHT_AFTER}").replace("4s", "9m"),
            0,
        ),
        // Its connections end with it: the next ones meet what is wrong with TLS.
        (
            "[[timeline]]\nat = \"2m\"\ndo.inject = { name = \"x\", fault = { tls = \"expired\" }, lasts = \"15s\" }\n\
             [[timeline]]\nat = \"121s\"\ndo.restart_portal = { with_data = true }\n\
             [[expect]]\ncount = { endpoint = \"sync\", outcome = \"ok\", exactly = 0, from = \"123s\", to = \"134s\" }\n\
             [[expect]]\ncount = { outcome = \"tls\", at_least = 20 }\n"
                .to_owned(),
            0,
        ),
        // A short cut of the power in a long one ends nothing.
        (
            "[[timeline]]\nat = \"2m\"\ndo.crash = { share = 1.0, lasts = \"3m\" }\n\
             [[timeline]]\nat = \"3m\"\ndo.crash = { share = 1.0, lasts = \"1s\" }\n\
             [[expect]]\nagents = { state = \"down\", at_least = 1.0, from = \"121s\", to = \"5m\" }\n"
                .to_owned(),
            0,
        ),
        // Who has gone on to another version is not at the one before.
        (
            format!(
                "{UPDATES}[[expect]]\nupdated = {{ to = \"1.4.0\", exactly = \"all\" }}\n\
                 [[expect]]\nupdated = {{ to = \"1.5.0\", exactly = 0 }}\n"
            ),
            0,
        ),
        // Nobody was told to: that is no update, and no want of data.
        (
            "[[expect]]\nupdated = { to = \"1.5.0\", exactly = \"all\" }\n".to_owned(),
            1,
        ),
        // Nobody is known any more.
        (
            format!("[[timeline]]\nat = \"2m\"\ndo = \"reset_portal\"\n[[expect]]\n{ENROLLED}\n"),
            1,
        ),
        // A hundredth of twenty agents is none of them.
        (
            format!("[[timeline]]\nat = \"2m\"\ndo.revoke = {{ share = 0.01 }}\n[[expect]]\n{ENROLLED}\n"),
            2,
        ),
    ];
    for (more, code) in rows {
        let place = Place::with(&bad_day(&more));
        let done = place.call(&["sim", "s.toml"]);
        assert_eq!(done.status.code(), Some(code), "{more}\n{done:#?}");
    }
}

#[test]
fn seeds_that_do_not_pass_are_told_with_how_to_run_them_again() {
    let place = Place::with(&expecting("enrolled = { exactly = 3 }"));
    let run = |more: &[&str]| {
        let arguments = ["sim", "s.toml", "--agents", "4", "--out", "out"];
        place.call(&[&arguments, more].concat())
    };
    let done = run(&["--seeds", "7..9"]);
    let why = "exactly 3 agents are enrolled: 4 of 4 (at the end)";
    let last = done.ended(1, "FAIL");
    assert_eq!(last, format!("FAIL seed 7: {why} (and 2 more)"));
    let told: Vec<&str> = done.answered.lines().collect();
    for (line, seed) in told.iter().zip(7..=9) {
        let again = format!("loadgen sim s.toml --seed {seed} --agents 4");
        assert_eq!(*line, format!("seed {seed}: FAIL {why}; again: {again}"));
    }
    assert_eq!(told.len(), 4, "{done:#?}");
    let first = place.result();
    assert_eq!(first.run.seed, 7);
    // Run again, it is the same.
    run(&["--seed", "7"]).ended(1, "FAIL");
    let again = place.result();
    assert_eq!(
        (&again.account, &again.notes),
        (&first.account, &first.notes)
    );

    let done = run(&["--seeds", "7..8", "--json"]);
    let seeds = lines(&done.answered);
    let told: Vec<_> = seeds
        .iter()
        .map(|seed| (seed["seed"].as_u64(), seed["exit_code"].as_u64()))
        .collect();
    assert_eq!(told, [(Some(7), Some(1)), (Some(8), Some(1))]);
    let kept = seeds.iter().map(|seed| seed["result"].is_string());
    assert_eq!(kept.collect::<Vec<_>>(), [true, false], "{done:#?}");
    assert_eq!(done.status.code(), Some(1));

    let place = Place::with(&expecting(ENROLLED));
    let done = place.call(&["sim", "s.toml", "--trace", "./s.toml"]);
    done.refused(&["--trace ./s.toml: this would overwrite the scenario; choose another file"]);
    let done = place.call(&["sim", "s.toml", "--seeds", "1..20"]);
    assert_eq!(done.answered, "PASS 20 seeds passed\n");
    assert!(place.names().iter().all(|name| !name.contains("result")));
}

#[test]
fn a_trace_has_every_event_in_the_order_of_time() {
    let place = Place::with(&expecting(ENROLLED));
    let run = |file: &str| {
        let done = place.call(&["sim", "s.toml", "--trace", file]);
        done.ended(0, "PASS");
        (
            digest(&done).to_owned(),
            fs::read_to_string(place.path(file)).unwrap(),
        )
    };
    let (digest_of_first, first) = run("first");
    assert_eq!(run("second"), (digest_of_first.clone(), first.clone()));
    let plain = place.call(&["sim", "s.toml"]);
    assert_eq!(digest(&plain), digest_of_first);
    let events = lines(&first);
    let times: Vec<u64> = events
        .iter()
        .map(|event| event["at_ms"].as_u64().unwrap())
        .collect();
    assert!(times.is_sorted());
    for kind in ["starts", "hears", "wants", "waits"] {
        let mut agents: Vec<&str> = events
            .iter()
            .filter(|event| event["kind"] == kind && event["what"].is_string())
            .map(|event| event["agent"].as_str().unwrap())
            .collect();
        agents.sort_unstable();
        agents.dedup();
        assert_eq!(agents.len(), 5, "{kind}");
    }
}

#[test]
fn an_interrupted_run_reports_what_there_is() {
    let place = Place::with(&expecting(ENROLLED));
    let arguments = ["sim", "s.toml", "--duration", "24h", "--out", "out"];
    let mut going = Going::start(&mut place.loadgen(&arguments));
    going.tells(" of 24 h simulated");
    going.signal("-INT");
    going.end().ended(130, "ABORTED");
    let result = place.result();
    adds_up(&result);
    let total = result.account.total();
    assert!(total.ended[Outcome::Ok] > 0);
    assert!(result.interrupted);
}
