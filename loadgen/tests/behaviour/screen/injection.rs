//! Tests of the faults that a user injects on the dashboard, in a terminal of 80 by 24.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use super::{Pty, RUN, Running, render, start_long_run};
use crate::fault_option::injections;
use crate::portal::Portal;
use crate::program::{DOCUMENT, ENROLLED, TestDir, scenario_expecting};

const ESCAPE: &str = "\u{1b}";
const DOWN: &str = "\u{1b}[B";
const LIVE: &str = "repeat live: loadgen ";
const VIRTUAL: &str = "repeat in virtual time: loadgen ";

impl Pty {
    /// The seconds in the title bar.
    fn second(&self) -> Option<u64> {
        let screen = render(&self.text);
        let (elapsed, _) = screen.lines().next()?.rsplit_once(" s of ")?;
        elapsed.rsplit(' ').next()?.parse().ok()
    }

    /// Waits until the run has advanced by this many seconds.
    fn wait_for_seconds(&mut self, seconds: u64) {
        self.wait_for_screen(" s of ");
        let target = self.second().unwrap() + seconds;
        while self.second().is_none_or(|it| it < target) {
            self.read("a later second");
        }
    }

    /// Opens the dialog, presses `keys`, and confirms once the screen shows `preview`.
    fn inject(&mut self, keys: &str, preview: &str) {
        self.press(&format!("i{keys}"));
        self.wait_for_screen(preview);
        self.press("\r");
        self.wait_for_screen("fault added");
    }
}

/// Quits a changed run, and returns what it printed after the dashboard.
fn quit(mut pty: Pty, running: Running) -> String {
    pty.press("q");
    let (code, verdict) = running.wait();
    assert_eq!(code, Some(130));
    assert!(verdict.contains("the run was changed by hand"), "{verdict}");
    pty.finish()
}

/// The arguments of the printed command that follows `label`.
fn command<'a>(output: &'a str, label: &str) -> Vec<&'a str> {
    let (_, rest) = output.split_once(label).unwrap();
    rest.lines().next().unwrap().split_whitespace().collect()
}

/// The agents whose syncs had this outcome, in the result in `out`.
fn agents_with(dir: &TestDir, out: &str, outcome: &str) -> BTreeSet<String> {
    let result = fs::read(dir.path(out).join("result.json")).unwrap();
    let result: Value = serde_json::from_slice(&result).unwrap();
    let mut agents = BTreeSet::new();
    for symptom in result["details"]["sent"]["symptoms"].as_array().unwrap() {
        if symptom["endpoint"] == "sync" && symptom["symptom"]["outcome"] == outcome {
            for spell in symptom["spells"].as_array().unwrap() {
                let names = spell["names"]["agents"].as_array().unwrap();
                agents.extend(names.iter().map(ToString::to_string));
            }
        }
    }
    agents
}

#[test]
fn written_playground_shows_the_same_symptoms_for_the_same_agents() {
    let check = |shards: &str| {
        let dir = TestDir::new();
        let overrides = ["--agents", "8", "--ramp", "1s", "--tempo", "0.02"];
        let options = ["run", "playground", "--out=out", "--screen=on", shards];
        let mut pty = Pty::new(80, 24);
        let running = pty.start(&mut dir.loadgen(&[&options[..], &overrides].concat()));
        pty.wait_for_seconds(4);
        pty.inject(&(DOWN.repeat(4) + ",share=40%"), "40 %: 3 of 8 agents");
        pty.wait_for_screen("1 fault active");
        pty.wait_for_seconds(3);
        pty.inject(
            &(DOWN.repeat(3) + ",share=40%,lasts=5m"),
            "Duration      5 min",
        );
        pty.wait_for_screen("2 faults active");
        pty.wait_for_seconds(5);
        let output = quit(pty, running);

        let sim = command(&output, VIRTUAL);
        assert_eq!(
            sim,
            [&["sim", "out/scenario.toml"][..], &overrides].concat()
        );
        assert!(command(&output, LIVE).contains(&shards), "{output}");
        assert!(!output.contains("masked") && !output.contains("longer than"));
        let repeated = dir.call(&[&sim[..], &["--out=again"]].concat());
        assert!(!repeated.assert_verdict(0, "PASS").contains("by hand"));
        for outcome in ["clock_skew", "protocol_too_old"] {
            let live = agents_with(&dir, "out", outcome);
            assert!((1..8).contains(&live.len()), "{outcome}: {live:?}");
            assert_eq!(agents_with(&dir, "again", outcome), live, "{outcome}");
        }

        let live = dir.result();
        let again = fs::read(dir.path("again/result.json")).unwrap();
        let again = results::RunResult::read(&again).unwrap();
        assert!(!live.fleet.updated.is_empty());
        assert_eq!(again.fleet.updated, live.fleet.updated);
        let end = live.run.window.until.as_seconds().ceil();
        assert_eq!(again.run.window.until.as_seconds(), end);
        for (again, live) in again.timeline.iter().zip(&live.timeline) {
            assert_eq!((again.due, &again.what), (live.due, &live.what));
        }
    };
    std::thread::scope(|scope| {
        for shards in ["--shards=1", "--shards=2"] {
            scope.spawn(move || check(shards));
        }
    });
}

#[test]
fn quitting_summarizes_a_pasted_fault_and_hides_no_failure() {
    let check = |fault: &str, expected: &[&str], unexpected: &str| {
        let dir = TestDir::new();
        let options = "run playground --out=out --screen=on --agents=8 --ramp=1s --tempo=0.02";
        let mut command = dir.loadgen(&options.split(' ').collect::<Vec<_>>());
        let mut pty = Pty::new(80, 24);
        let running = pty.start(command.arg("--summary=compact"));
        pty.wait_for_seconds(4);
        pty.inject(
            &format!("\u{1b}[200~--fault {fault}\n\u{1b}[201~"),
            "8 of 8 agents",
        );
        pty.wait_for_seconds(7);
        pty.press("q");

        let (_, output) = running.wait_with_stdout();
        for text in expected
            .iter()
            .chain(&[super::QUIT, "not evaluated: the remaining 29 min"])
        {
            assert!(output.contains(text), "{text}: {output}");
        }
        assert!(!output.contains(unexpected), "{output}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            check(
                "503,lasts=3s",
                &["injected: ", "× HTTP 503"],
                "and 1 did not",
            );
        });
        scope.spawn(|| check("delay=1s", &["and 1 did not", "\nalso: "], "injected: "));
    });
}

#[test]
fn invalid_input_leaves_the_run_unchanged() {
    let (dir, mut pty, running) = start_long_run();
    pty.wait_for_seconds(1);
    pty.press("e");
    pty.wait_for_screen("no fault that was added by hand is active");
    for (text, error) in [
        // The letter q is text here.
        ("quux", "unknown fault `quux`"),
        ("503,at=0s", "that time has passed"),
        ("503,at=1h", "before the end of the run"),
    ] {
        pty.press(&format!("i{text}\r"));
        pty.wait_for_screen(error);
        pty.press(ESCAPE);
        pty.wait_for_screen("i inject fault");
    }
    pty.press("q");
    assert!(running.wait().1.starts_with(super::QUIT));
    assert!(!pty.finish().contains("repeat"));
    assert!(!dir.path("out/scenario.toml").exists());

    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&["view", "out", "--screen=on"]));
    pty.wait_for_screen("[1 Overview]");
    pty.press("i");
    pty.wait_for_screen("a replay cannot be changed");
    pty.press("q");
    running.wait();
}

#[test]
fn fault_in_front_of_a_portal_is_ended_and_written_without_secrets() {
    let dir = TestDir::with_scenario(&(scenario_expecting(ENROLLED) + DOCUMENT));
    let portal = Portal::plain();
    dir.write("tokens.jsonl", portal.tokens(5));
    fs::create_dir(dir.path("out")).unwrap();
    dir.write("out/scenario.toml", "mine");
    let target = [
        &format!("--portal={}", portal.running.agents_url),
        "--tokens=tokens.jsonl",
        "--header=Authorization: Bearer hunter2-hunter2",
        "--duration=10m",
    ];
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&[&RUN[..], &target].concat()));
    pty.wait_for_seconds(1);
    // The tokens give the nodes other names.
    pty.inject(
        "503,node=nodes-2,lasts=until_cleared",
        "100 %: 1 of 5 agents",
    );
    pty.wait_for_screen("1 fault active");
    pty.wait_for_seconds(2);
    pty.press("e");
    pty.wait_for_screen("no fault active");
    pty.wait_for_seconds(1);
    let output = quit(pty, running);

    assert!(injections(&dir.result(), "manual-1") > 0);
    assert_eq!(agents_with(&dir, "out", "internal").len(), 1);
    assert_eq!(fs::read(dir.path("out/scenario.toml")).unwrap(), b"mine");
    let written = fs::read_to_string(dir.path("out/scenario-2.toml")).unwrap();
    assert!(written.contains("do.clear = \"manual-1\""), "{written}");
    assert!(!written.contains("canary"), "{written}");
    assert!(output.contains("its secrets are masked"), "{output}");
    assert!(!output.contains("hunter2"), "{output}");
    assert!(command(&output, LIVE).contains(&target[1]), "{output}");
    let advice = "fill in the real value for `[redacted]` in --header Authorization";
    assert!(output.contains(advice), "{output}");

    dir.call(&[&command(&output, VIRTUAL)[..], &["--out=again"]].concat())
        .assert_verdict(0, "PASS");
    let affected = agents_with(&dir, "again", "internal");
    assert_eq!(affected, ["\"nodes-2\"".to_owned()].into());
}

#[test]
fn one_shard_of_several_machines_takes_no_fault() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let start = crate::merge::start_time();
    let shard = ["--duration=10m", "--shard=0/2", "--start-at", &start];
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&[&RUN[..], &shard].concat()));
    pty.wait_for_screen("[1 Overview]");
    pty.press("i");
    pty.wait_for_screen("one shard cannot inject a fault");
    pty.press("Q");
    running.wait();
}

#[test]
fn written_file_has_the_values_of_parameters() {
    let parameters = "[parameters]\nnodes = 5\n[[population]]";
    let scenario = scenario_expecting(ENROLLED)
        .replace("\"2s\"", "\"10m\"")
        .replace("count = 5", "count = \"${nodes}\"")
        .replace("[[population]]", parameters);
    let dir = TestDir::with_scenario(&scenario);
    let mut pty = Pty::new(80, 24);
    let options = ["--set", "nodes=3", "--set", "tempo=0.02"];
    let running = pty.start(&mut dir.loadgen(&[&RUN[..], &options].concat()));
    pty.wait_for_seconds(1);
    pty.press("i503\r");
    pty.wait_for_screen("1 fault active");
    let output = quit(pty, running);

    assert!(!output.contains("--set"), "{output}");
    let sim = command(&output, VIRTUAL);
    assert_eq!(sim, ["sim", "out/scenario.toml", "--tempo", "0.02"]);
    let checked = dir.call(&["check", "out/scenario.toml"]);
    assert!(checked.stdout.contains("valid: 3 agents"), "{checked:#?}");
}

#[test]
fn playground_passes_with_each_choice() {
    let choices =
        "partition 503 429 426,endpoint=sync,agent_version.below=1.5.0 node_clock=5m delay=150ms";
    for choice in choices.split(' ') {
        for share in ["", ",share=30%"] {
            let dir = TestDir::new();
            let command = format!(
                "sim playground --agents=20 --duration=3m --out=out --fault={choice}{share}"
            );
            let output = dir.call(&command.split(' ').collect::<Vec<_>>());
            output.assert_verdict(0, "PASS");
            assert!(!output.stderr.contains("`failed`"), "{output:#?}");
            let has_updated = !dir.result().fleet.updated.is_empty();
            assert_eq!(has_updated, choice.starts_with("426"), "{command}");
        }
    }
}
