//! Tests suites: several scenarios, directories and `--each`.

use std::fs;
use std::os::unix::fs::symlink;

use results::{Exit, RunResult, Suite};
use serde_json::Value;

use super::portal::{Portal, unreachable_url};
use super::program::{ENROLLED, ProcessOutput, RunningProcess, TestDir, scenario_expecting};

const FAILS: &str = r#"count = { endpoint = "enroll", outcome = "ok", at_most = 1 }"#;
const HAS_NO_DATA: &str = r#"latency = { endpoint = "manifest", p95 = "1s" }"#;

fn scenario(name: &str, expected: &str) -> String {
    scenario_expecting(expected).replace("\"small\"", &format!("{name:?}"))
}

/// A passing scenario whose nodes take `boot` to start.
fn with_parameter(name: &str) -> String {
    let text = scenario(name, ENROLLED).replace("boot_time = \"0s\"", "boot_time = \"${boot}\"");
    text + "\n[parameters]\nboot = \"0s\"\n"
}

/// A directory that has `tests/NAME.toml` for each name and expectation.
fn suite_of(scenarios: &[(&str, &str)]) -> TestDir {
    let dir = TestDir::new();
    fs::create_dir(dir.path("tests")).unwrap();
    for (name, expected) in scenarios {
        dir.write(&format!("tests/{name}.toml"), scenario(name, expected));
    }
    dir
}

fn call(dir: &TestDir, line: &str) -> ProcessOutput {
    dir.call(&line.split(' ').collect::<Vec<_>>())
}

fn call_in_shell(dir: &TestDir, line: &str) -> ProcessOutput {
    let line = line.replace("loadgen", env!("CARGO_BIN_EXE_loadgen"));
    RunningProcess::start(&mut dir.shell(&line)).wait()
}

/// Asserts how each row starts, with single spaces. The last line is no row.
fn assert_rows(output: &ProcessOutput, starts: &[&str]) {
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!(lines.len(), starts.len() + 1, "{output:#?}");
    for (line, start) in lines.iter().zip(starts) {
        let row = line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(row.starts_with(start), "{start:?}: {output:#?}");
    }
}

fn files_named(dir: &TestDir, name: &str) -> Vec<String> {
    let entries = dir.entries().into_iter();
    entries.filter(|it| it.ends_with(name)).collect()
}

fn read(dir: &TestDir, file: &str) -> String {
    fs::read_to_string(dir.path(file)).unwrap()
}

fn result(dir: &TestDir, directory: &str) -> RunResult {
    RunResult::read(read(dir, &format!("{directory}/result.json")).as_bytes()).unwrap()
}

fn exits(dir: &TestDir) -> Vec<Exit> {
    let suite: Suite = serde_json::from_str(&read(dir, "out/suite.json")).unwrap();
    suite.runs.iter().map(|run| run.exit).collect()
}

#[test]
fn failure_does_not_stop_the_others_and_decides_the_exit_code() {
    let dir = suite_of(&[("c", ENROLLED), ("a", HAS_NO_DATA), ("b", FAILS)]);
    let output = call(&dir, "sim tests --out out");
    assert_rows(&output, &["NO_DATA a ", "FAIL b ", "PASS c "]);
    let last = output.assert_verdict(1, "FAIL");
    assert!(last.starts_with("FAIL 1 of 3 runs failed: b"), "{last}");

    assert_eq!(files_named(&dir, ".xml"), ["out/junit.xml"]);
    for name in ["a", "b", "c"] {
        let report = format!("{name}/report.html");
        assert!(read(&dir, "out/report.html").contains(&report));
        assert!(dir.path(&format!("out/{report}")).is_file());
    }
    call(&dir, "sim tests/c.toml tests/a.toml").assert_verdict(5, "NO_DATA");
    assert!(dir.path("loadgen-results/suite-1/suite.json").is_file());
}

#[test]
fn last_line_counts_the_qualified_passes() {
    let dir = suite_of(&[("a", ENROLLED)]);
    let fault = r#"[[timeline]]
        at = "500ms"
        do.inject = { name = "busy", fault = 503, when = { endpoint = "sync" }, lasts = "1s" }"#;
    dir.write("b.toml", scenario("b", ENROLLED) + fault);
    for (scenarios, line) in [
        ("tests", "PASS 1 run passed"),
        (
            "tests b.toml",
            "PASS 2 runs passed, 1 of them with qualifications",
        ),
        ("b.toml b.toml", "PASS 2 runs passed with qualifications"),
    ] {
        let output = call(&dir, &format!("sim {scenarios}"));
        assert_eq!(output.assert_verdict(0, "PASS"), line, "{output:#?}");
    }
}

#[test]
fn printed_command_repeats_the_run_with_the_same_result() {
    let dir = suite_of(&[("a", ENROLLED), ("b", FAILS)]);
    let suite = call(&dir, "sim tests --each agents=3 --seed 9 --out out");
    assert!(
        !suite.stderr.contains("a agents=3: to repeat"),
        "{suite:#?}"
    );
    let mut lines = suite.stderr.lines();
    let command = lines.find_map(|it| it.strip_prefix("b agents=3: to repeat: loadgen "));

    let alone = call_in_shell(&dir, &format!("loadgen {} --out alone", command.unwrap()));
    let sentence = alone.stdout.lines().last().unwrap().strip_prefix("FAIL ");
    assert_rows(
        &suite,
        &["PASS a", &format!("FAIL b agents=3 {}", sentence.unwrap())],
    );
    // The notes have the digest.
    let notes = |directory| result(&dir, directory).notes;
    assert_eq!(notes("out/b-agents=3"), notes("alone"));
}

#[test]
fn each_makes_all_combinations_that_a_scenario_declares() {
    let dir = suite_of(&[("a", ENROLLED)]);
    dir.write("tests/b.toml", with_parameter("b"));
    let output = call(
        &dir,
        "sim tests --each boot=0s,100ms --each agents=2,3 --out out --json",
    );
    assert_eq!(output.status.code(), Some(0), "{output:#?}");
    let runs: Vec<Value> = serde_json::from_str(&output.stdout).unwrap();
    let files: Vec<_> = runs.iter().map(|run| run["result"].clone()).collect();
    let directories = [
        "a-agents=2",
        "a-agents=3",
        "b-boot=0s-agents=2",
        "b-boot=0s-agents=3",
        "b-boot=100ms-agents=2",
        "b-boot=100ms-agents=3",
    ];
    assert_eq!(files, directories.map(|it| format!("out/{it}/result.json")));
    assert_eq!(runs[5]["parameters"]["boot"], "100ms");
    assert_eq!(runs[5]["verdict"], "pass");
    assert!(read(&dir, "out/junit.xml").contains("boot=100ms"));

    let output = call(&dir, "sim tests --set boot=100ms --out out");
    assert_rows(&output, &["PASS a 1 expectation", "PASS b boot=100ms "]);
}

#[test]
fn scenario_from_a_pipe_serves_all_its_runs() {
    let dir = TestDir::with_scenario(&with_parameter("b"));
    let output = call_in_shell(
        &dir,
        "cat s.toml | loadgen sim /dev/stdin --each boot=0s,1ms",
    );
    assert_rows(&output, &["PASS b boot=0s", "PASS b boot=1ms"]);
}

#[test]
fn wrong_each_is_rejected_before_anything_runs() {
    let dir = suite_of(&[("a", ENROLLED)]);
    dir.write("tests/b.toml", with_parameter("b"));
    let many: Vec<String> = (1..=32).map(|it| it.to_string()).collect();
    let too_many = format!("--each agents={0} --each boot={0}", many.join(","));
    let before = dir.entries();
    for (options, error) in [
        ("--each bot=1s", "--each bot: no scenario of the suite"),
        ("--set bot=1s", "--set bot: no scenario of the suite"),
        ("--each boot=1s,soon", "in the run with boot=soon"),
        ("--each boot=1s,1s", "given twice"),
        ("--each boot=1s,", "a value is empty"),
        ("--each boot", "expected a name and its values"),
        ("--each boot=1s --set boot=2s", "also gives this parameter"),
        (
            &too_many,
            "at most 1,000 runs, and this one would have 1,056",
        ),
    ] {
        let output = call(&dir, &format!("sim tests {options}"));
        assert_eq!(output.status.code(), Some(2), "{output:#?}");
        assert!(output.stderr.contains(error), "{output:#?}");
    }
    assert_eq!(dir.entries(), before);
}

#[test]
fn all_errors_are_shown_and_no_earlier_pass_remains() {
    let dir = suite_of(&[("a", ENROLLED)]);
    call(&dir, "sim tests --out out").assert_verdict(0, "PASS");
    dir.write("tests/b.toml", "Dear portal,");
    dir.write("tests/c.toml", scenario("c", "enroled = { at_most = 0 }"));
    symlink("gone", dir.path("tests/d.toml")).unwrap();

    for command in ["sim", "run"] {
        call(&dir, &format!("{command} tests --out out")).assert_usage_error(&[
            "tests/b.toml:1:",
            "tests/c.toml:",
            "tests/d.toml: cannot read",
            "nothing was run, because 3 of 4 scenarios are invalid",
        ]);
    }
    for file in ["junit.xml", "suite.json", "report.html"] {
        assert!(!dir.path(&format!("out/{file}")).exists(), "{file}");
    }

    let output = call(&dir, "check tests");
    assert_eq!(output.status.code(), Some(2), "{output:#?}");
    assert!(output.stdout.starts_with("tests/a.toml: valid"));
    assert_eq!(output.stderr.lines().count(), 3, "{output:#?}");
    let errors: Vec<Value> =
        serde_json::from_str(&call(&dir, "check tests --json").stdout).unwrap();
    let files: Vec<_> = errors.iter().map(|error| error["file"].clone()).collect();
    assert_eq!(files, ["tests/b.toml", "tests/c.toml", "tests/d.toml"]);
    assert_eq!(call(&dir, "check tests/a.toml smoke --json").stdout, "[]\n");
}

#[test]
fn directory_means_its_visible_toml_files() {
    let dir = suite_of(&[("a", ENROLLED)]);
    dir.write("tests/.hidden.toml", "not a scenario");
    dir.write("tests/README.md", "not a scenario");
    fs::create_dir(dir.path("tests/nested.toml")).unwrap();
    dir.write("tests/nested.toml/b.toml", "not a scenario");
    dir.write("elsewhere.toml", scenario("linked", ENROLLED));
    symlink("../elsewhere.toml", dir.path("tests/z.toml")).unwrap();
    dir.write("tests/b.TOML", scenario("b", FAILS));
    dir.write("tests/c.toml.txt", scenario("c", FAILS));
    let output = call(&dir, "sim tests");
    assert_rows(&output, &["PASS a ", "FAIL b ", "PASS linked "]);
    for name in [".hidden.toml", "nested.toml", "c.toml.txt"] {
        let note = format!("note: tests/{name} is skipped: ");
        assert!(output.stderr.contains(&note), "{output:#?}");
    }
    assert!(!output.stderr.contains("README"), "{output:#?}");

    fs::create_dir(dir.path("smoke")).unwrap();
    assert!(call(&dir, "check smoke").stdout.starts_with("smoke: valid"));
    call(&dir, "sim smoke/").assert_usage_error(&["it has no *.toml files"]);
}

#[test]
fn runs_with_the_same_name_keep_their_own_results() {
    let dir = suite_of(&[("a", ENROLLED)]);
    dir.write("other.toml", scenario("a", FAILS));
    let output = call(&dir, "sim tests other.toml other.toml --out out");
    let rows = ["PASS tests/a.toml", "FAIL other.toml", "FAIL other.toml #2"];
    assert_rows(&output, &rows);
    assert_eq!(files_named(&dir, "/result.json").len(), 3);
}

#[test]
fn earlier_results_never_count_and_other_files_stay() {
    let dir = suite_of(&[("a", ENROLLED), ("b", FAILS)]);
    call(&dir, "sim tests/a.toml --out out/a").assert_verdict(0, "PASS");
    call(&dir, "sim tests/b.toml --out out").assert_verdict(1, "FAIL");
    call(&dir, "sim tests --out out").assert_verdict(1, "FAIL");
    dir.write("out/b/notes.txt", "mine");
    fs::remove_file(dir.path("tests/b.toml")).unwrap();

    call(&dir, "sim tests --out out").assert_verdict(0, "PASS");
    assert_eq!(files_named(&dir, ".xml"), ["out/junit.xml"]);
    assert_eq!(files_named(&dir, "/result.json"), ["out/a/result.json"]);
    assert_eq!(exits(&dir), [Exit::Passed]);
    assert_eq!(read(&dir, "out/b/notes.txt"), "mine");

    call(&dir, "sim tests/a.toml --out out").assert_verdict(0, "PASS");
    assert!(!dir.path("out/suite.json").exists());
    dir.write("out/suite.json", "of another program");
    call(&dir, "sim tests/a.toml --out out").assert_verdict(0, "PASS");
    assert_eq!(read(&dir, "out/suite.json"), "of another program");
}

#[test]
fn run_that_cannot_start_does_not_stop_the_others() {
    for command in ["sim", "run"] {
        let dir = suite_of(&[("a", ENROLLED), ("b", FAILS)]);
        fs::create_dir(dir.path("out")).unwrap();
        dir.write("out/a", "in the way");
        let output = call(&dir, &format!("{command} tests --out out"));
        assert_rows(&output, &["ABORTED a ", "FAIL b "]);
        output.assert_verdict(4, "ABORTED");
        assert_eq!(read(&dir, "out/a"), "in the way");
    }
}

#[test]
fn options_for_one_run_are_rejected_with_the_reason() {
    let dir = suite_of(&[("a", ENROLLED)]);
    let portal = format!("run --portal {}", unreachable_url());
    let before = dir.entries();
    for (options, error) in [
        ("sim --trace t.jsonl", "--trace cannot"),
        ("sim --history nodes-1", "--history cannot"),
        (
            "run --shard 0/2 --start-at 2027-01-15T10:00:00Z",
            "--shard cannot",
        ),
        ("run --command true --keep agents", "--keep cannot"),
        (&portal, "each run needs new tokens"),
        (&format!("{portal} --tokens t.csv"), "would use up the file"),
        (
            &format!("{portal} --identities kept"),
            "--identities cannot",
        ),
    ] {
        call(&dir, &format!("{options} tests")).assert_usage_error(&[error]);
    }
    call(&dir, "run tests --command true --population x")
        .assert_usage_error(&["no population \"x\"", "nothing was run"]);
    assert_eq!(dir.entries(), before);

    let output = call_in_shell(&dir, "true | loadgen run tests --dialect /dev/stdin");
    output.assert_usage_error(&["--dialect cannot be used in a suite: its file is a pipe"]);
}

#[test]
fn scenario_that_the_target_does_not_serve_stops_the_suite_before_it_starts() {
    let dir = suite_of(&[("a", ENROLLED)]);
    let hosts = r#"
        name = "hosts"
        duration = "3m"
        population = [{ name = "hosts", protocol = "check-in", count = 1 }]
        expect = [{ enrolled = { exactly = "all" } }]
    "#;
    dir.write("tests/b.toml", hosts);
    let url = unreachable_url();
    dir.call(&[
        "run",
        "tests",
        "--portal",
        &url,
        "--tokens",
        "cmd:touch ran",
    ])
    .assert_usage_error(&[
        "tests/b.toml: --portal: population `hosts` uses",
        "nothing was run",
    ]);
    assert!(!dir.path("ran").exists());
}

#[test]
fn unquoted_secret_is_not_taken_for_a_scenario() {
    let dir = suite_of(&[("a", ENROLLED)]);
    dir.write("credentials", "canary = 1");
    let portal = format!("run --portal {}", unreachable_url());
    for options in [
        "tests --header X-Api-Key: canary",
        "--header Authorization: Bearer canary tests",
        "--header Authorization:Bearer canary --each agents=1,2",
        "tests --tokens cmd:cat credentials",
    ] {
        let output = call(&dir, &format!("{portal} {options}"));
        assert_eq!(output.status.code(), Some(2), "{output:#?}");
        assert!(output.stderr.contains("is not shown"), "{output:#?}");
        assert!(!output.stderr.contains("canary"), "{output:#?}");
    }

    let line = format!("{portal} --header A:b tests tests/a.toml smoke");
    call(&dir, &line).assert_usage_error(&["each run needs new tokens"]);
}

#[test]
fn live_suite_runs_twice_against_one_portal() {
    let portal = Portal::plain();
    let dir = suite_of(&[("a", FAILS), ("b", ENROLLED)]);
    let line = format!(
        "run tests --out out --portal {} --control {} --metrics 127.0.0.1:0 --header X-Api-Key:canary",
        portal.running.manager_url, portal.running.lab_url
    );
    for _ in 0..2 {
        let output = call(&dir, &line);
        assert_rows(&output, &["FAIL a ", "PASS b "]);
        assert!(output.stderr.contains("run 2 of 2: b"), "{output:#?}");
        let repeat = "a: to repeat: loadgen run tests/a.toml --portal=";
        assert!(output.stderr.contains(repeat), "{output:#?}");
        assert!(!output.stderr.contains("canary"), "{output:#?}");
        assert_eq!(files_named(&dir, ".xml"), ["out/junit.xml"]);
        assert!(result(&dir, "out/a").run.ended_at <= result(&dir, "out/b").run.started_at);
    }
}

fn long_scenario(name: &str, duration: &str) -> String {
    scenario(name, ENROLLED).replace("\"2s\"", &format!("{duration:?}"))
}

#[test]
fn signal_keeps_the_finished_live_runs_and_starts_no_more() {
    for signal in ["-INT", "-TERM", "-HUP"] {
        let dir = suite_of(&[("a", ENROLLED), ("c", ENROLLED)]);
        dir.write("tests/b.toml", long_scenario("b", "10m"));
        let mut suite = RunningProcess::start(&mut dir.loadgen(&["run", "tests", "--out", "out"]));
        suite.wait_for_line("run 2 of 3");
        // A suite that is killed now must not leave a PASS either.
        let unfinished = [Exit::Passed, Exit::Interrupted, Exit::Interrupted];
        assert_eq!(exits(&dir), unfinished);
        suite.signal(signal);

        let output = suite.wait();
        output.assert_verdict(130, "ABORTED");
        assert_rows(&output, &["PASS a ", "ABORTED b ", "ABORTED c not run"]);
        assert_eq!(exits(&dir), unfinished);
        assert!(dir.path("out/a/result.json").is_file());
        assert!(!dir.path("out/c").exists());
        assert!(read(&dir, "out/junit.xml").contains("not run, because"));
    }
}

#[test]
fn signal_ends_the_virtual_runs_in_progress() {
    let dir = suite_of(&[("a", ENROLLED)]);
    dir.write("tests/b.toml", long_scenario("b", "24h"));
    let arguments = ["sim", "tests", "--agents", "1000", "--out", "out"];
    let mut suite = RunningProcess::start(&mut dir.loadgen(&arguments));
    suite.wait_for_line("runs finished: 1 of 2");
    suite.signal("-INT");

    let output = suite.wait();
    output.assert_verdict(130, "ABORTED");
    assert_rows(&output, &["PASS a ", "ABORTED b "]);
    assert!(result(&dir, "out/b").interrupted);
}

#[test]
fn no_typo_leaves_an_earlier_verdict_or_loses_its_result() {
    let dir = suite_of(&[("a", ENROLLED)]);
    for typo in [
        "sim smoek --out out",
        "run tests/a.toml --set missing=1 --out out",
        "capacity smoek --out=out",
        "sim tests/a.toml --agnets 3 --out out",
        "run tests/a.toml --agents three --out=out",
        "merge gone --out out",
        "merge gone --tga a=1 --out out",
        "merge --out=out gone --jsno",
        "kubernetes run smoke --shrads 2 --out out",
        "kubernetes capacity smoke --out out",
        "kubernetes collect test --namepsace load --out=out",
    ] {
        call(&dir, "sim tests/a.toml --out out").assert_verdict(0, "PASS");
        let passed = read(&dir, "out/result.json");
        for reading in [
            "sim smoke --out out --help",
            "view out --out out",
            "kubernetes run smoke --shrads 2 --print --out out",
        ] {
            call(&dir, reading);
            assert!(dir.path("out/junit.xml").exists(), "{reading}");
        }
        for _ in 0..2 {
            assert_eq!(call(&dir, typo).status.code(), Some(2), "{typo}");
            for file in ["out/result.json", "out/junit.xml", "out/report.html"] {
                assert!(!dir.path(file).exists(), "{typo}: {file}");
            }
            assert_eq!(read(&dir, "out/result-before.json"), passed);
        }
    }
}

#[test]
fn merge_never_renames_or_replaces_an_input() {
    let dir = suite_of(&[("a", ENROLLED)]);
    for line in [
        "tests/a.toml --out out",
        "tests/a.toml --out out",
        "tests --out suite",
    ] {
        call(&dir, &format!("sim {line}")).assert_verdict(0, "PASS");
    }
    symlink("out", dir.path("link")).unwrap();
    let entries = dir.entries();
    for line in [
        "merge out other --out out",
        "merge --out=link ./out/result.json",
        "merge out/result-before.json --out out",
        "merge suite/a --out suite",
    ] {
        call(&dir, line).assert_usage_error(&["--out would replace it"]);
        let mistyped = line.replace("merge", "merge --jsno");
        assert_eq!(call(&dir, &mistyped).status.code(), Some(2), "{mistyped}");
        assert_eq!(dir.entries(), entries, "{line}");
    }

    // An input elsewhere in the directory does not keep the earlier verdict in place.
    call(&dir, "sim tests/a.toml --out out/shard").assert_verdict(0, "PASS");
    call(&dir, "merge out/shard --jsno --out out");
    assert!(!dir.path("out/result.json").exists());
    assert!(dir.path("out/shard/result.json").exists());
}

#[test]
fn running_suite_keeps_its_directory_and_a_kill_keeps_its_failures() {
    let dir = suite_of(&[("a", FAILS)]);
    dir.write("tests/b.toml", long_scenario("b", "10m"));
    let mut suite = RunningProcess::start(&mut dir.loadgen(&["run", "tests", "--out", "out"]));
    suite.wait_for_line("run 2 of 2");

    for other in ["sim tests --out out", "sim smoek --out ./out/"] {
        let output = call(&dir, other);
        let line = output.assert_verdict(4, "ABORTED");
        assert!(
            line.contains("another run is using this directory"),
            "{line}"
        );
    }
    call(&dir, "sim --typo --out out");
    suite.signal("-KILL");
    suite.wait();

    assert_eq!(exits(&dir), [Exit::Failed, Exit::Interrupted]);
    assert!(read(&dir, "out/junit.xml").contains("<failure"));
    assert!(read(&dir, "out/report.html").contains("href=\"a/report.html\""));
    // The lock ends with its process.
    call(&dir, "sim tests/a.toml --out out").assert_verdict(1, "FAIL");
}

#[test]
fn earlier_table_links_to_its_own_runs() {
    let dir = suite_of(&[("a", FAILS)]);
    call(&dir, "sim tests --out out").assert_verdict(1, "FAIL");
    call(&dir, "sim tests --set typo=1 --out out");
    dir.write("tests/a.toml", scenario("a", ENROLLED));
    call(&dir, "sim tests --out out").assert_verdict(0, "PASS");

    let table = read(&dir, "out/report-before.html");
    assert!(table.contains("href=\"a/report-before.html\""));
    assert!(read(&dir, "out/a/report-before.html").contains("<span>FAIL</span>"));
    assert!(read(&dir, "out/a/report.html").contains("<span>PASS</span>"));
}

#[test]
fn replaced_result_does_not_get_the_pass_of_its_suite() {
    let dir = suite_of(&[("a", ENROLLED)]);
    call(&dir, "sim tests --out out").assert_verdict(0, "PASS");
    dir.write("other.toml", scenario("a", FAILS));
    call(&dir, "sim other.toml --out out/a").assert_verdict(1, "FAIL");
    let output = call(&dir, "view out");
    assert_eq!(output.status.code(), Some(2), "{output:#?}");
    assert!(
        output
            .stderr
            .contains("another run has replaced its result")
    );
}

#[test]
fn every_scenario_runs_with_every_seed() {
    let dir = suite_of(&[("a", ENROLLED), ("b", FAILS)]);
    call(&dir, "sim tests --seeds 1..2 --out out").assert_verdict(1, "FAIL");
    assert_eq!(
        exits(&dir),
        [Exit::Passed, Exit::Passed, Exit::Failed, Exit::Failed]
    );
}

#[test]
fn only_failed_keeps_the_runs_that_passed() {
    let dir = suite_of(&[("a", ENROLLED), ("b", FAILS)]);
    call(&dir, "run tests --out out").assert_verdict(1, "FAIL");
    let first = result(&dir, "out/a").run.started_at;

    dir.write("tests/b.toml", scenario("b", ENROLLED));
    call(&dir, "run tests --out out --only-failed").assert_verdict(0, "PASS");
    assert_eq!(result(&dir, "out/a").run.started_at, first);
    assert!(read(&dir, "out/report.html").contains("earlier attempt"));

    // An earlier pass says nothing about an edited scenario.
    dir.write("tests/a.toml", scenario("a", FAILS));
    call(&dir, "run tests --out out --only-failed").assert_verdict(1, "FAIL");
}

#[test]
fn jobs_run_side_by_side_but_not_at_one_portal() {
    let dir = suite_of(&[("a", ENROLLED), ("b", ENROLLED)]);
    call(&dir, "run tests --jobs 2 --duration 5s --out out").assert_verdict(0, "PASS");
    let (a, b) = (result(&dir, "out/a").run, result(&dir, "out/b").run);
    assert!(a.started_at < b.ended_at && b.started_at < a.ended_at);
    assert!(read(&dir, "out/report.html").contains("shared"));

    let refused = call(&dir, "run tests --jobs 2 --portal http://127.0.0.1:1");
    assert_eq!(refused.status.code(), Some(2), "{refused:#?}");
    assert!(refused.stderr.contains("--jobs"), "{refused:#?}");
}
