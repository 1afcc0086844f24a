//! Tests of the output streams: results on stdout, progress on stderr and details in `result.json`.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;

use results::RunResult;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::{Value, json};

use super::portal::{Portal, Proxy};
use super::program::{ENROLLED, RunningProcess, TestDir, scenario_expecting};

// The verdict in the file, the exit code and the last line agree.
// See https://github.com/grafana/k6-docs/issues/30
#[test]
fn last_line_matches_result_file() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let output = dir.run(&["--seed", "7", "--agents", "3"]);
    output.assert_verdict(0, "PASS");
    let last = output.stdout.lines().last().unwrap();
    let mut result = dir.result();
    assert_eq!(last, format!("PASS {}", result.reason));
    assert_eq!(
        (result.verdict, result.exit_code),
        (results::Verdict::Pass, 0)
    );
    assert!(!result.interrupted);
    // Results go to stdout, and informational messages to stderr.
    assert!(output.stdout.starts_with("endpoint "), "{output:#?}");
    assert_eq!(
        output.stdout.lines().find(|line| line.starts_with("pass")),
        Some("pass    all agents are enrolled: 3 of 3 (at the end)")
    );
    assert!(output.stderr.contains("open files: "), "{output:#?}");
    assert!(output.stderr.contains("\nlatency: "), "{output:#?}");
    assert!(
        output.stderr.contains("result: out/result.json"),
        "{output:#?}"
    );
    // The file records the scenario, so the run can be evaluated again.
    assert_eq!(
        (result.run.seed, result.run.scenario.as_str()),
        (7, "small")
    );
    assert_eq!(result.run.overrides["--agents"], "3");
    let scenario = scenario::Scenario::parse("result", &result.run.scenario_toml).unwrap();
    assert_eq!(verdict::evaluate(&scenario, &mut result).exit.code(), 0);
}

#[test]
fn json_output_is_always_one_object() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let passed = dir.run(&["--json"]);
    let summary: Value = serde_json::from_str(&passed.stdout).unwrap();
    let expected = json!({
        "verdict": "pass", "exit_code": 0, "reason": dir.result().reason, "result": "out/result.json",
    });
    assert_eq!((passed.status.code(), summary), (Some(0), expected));

    fs::write(dir.path("file"), "").unwrap();
    let aborted = dir.call(&["run", "s.toml", "--json", "--out", "file"]);
    let summary: Value = serde_json::from_str(&aborted.stdout).unwrap();
    let actual = (
        &summary["verdict"],
        &summary["exit_code"],
        &summary["result"],
    );
    assert_eq!(actual, (&json!("aborted"), &json!(4), &Value::Null));
}

#[test]
fn new_result_does_not_overwrite_previous() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&["--seed", "1"]).assert_verdict(0, "PASS");
    let file = dir.path("out/result.json");
    let inode = |file: &Path| fs::metadata(file).unwrap().ino();
    let before = inode(&file);

    dir.run(&["--seed", "2"]).assert_verdict(0, "PASS");
    assert_eq!(dir.result().run.seed, 2);
    // The old file was renamed and not overwritten, so a reader that has it open still sees all of
    // it.
    let previous = dir.path("out/result-before.json");
    assert_eq!((inode(&previous), inode(&file) != before), (before, true));
    let old = RunResult::read(&fs::read(previous).unwrap()).unwrap();
    assert_eq!(old.run.seed, 1);
    let expected = [
        "out/".to_owned(),
        "out/junit.xml".to_owned(),
        "out/junit.xml.before".to_owned(),
        "out/report-before.html".to_owned(),
        "out/report.html".to_owned(),
        "out/result-before.json".to_owned(),
        "out/result.json".to_owned(),
        "s.toml".to_owned(),
    ];
    assert_eq!(dir.entries(), expected.into());
}

#[test]
fn each_run_gets_own_default_directory() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let start = || RunningProcess::start(&mut dir.loadgen(&["run", "s.toml"]));
    let runs = [start(), start()];
    for process in runs {
        process.wait().assert_verdict(0, "PASS");
    }
    let results: Vec<String> = dir
        .entries()
        .into_iter()
        .filter(|name| name.ends_with(".json"))
        .collect();
    assert_eq!(
        results,
        [
            "loadgen-results/small-1/result.json",
            "loadgen-results/small-2/result.json"
        ]
    );
}

#[test]
fn unwritable_output_directory_aborts_before_run() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("file", "");
    fs::create_dir_all(dir.path("taken/result.json")).unwrap();
    let before = dir.entries();
    for (out, expected) in [
        ("file", "--out file: cannot create the directory: "),
        ("file/out", "--out file/out: cannot create the directory: "),
        ("taken", "taken/result.json: cannot write: "),
    ] {
        let output = dir.call(&["run", "s.toml", "--out", out]);
        let last = output.assert_verdict(4, "ABORTED");
        assert!(last.starts_with(&format!("ABORTED {expected}")), "{last}");
        // The portal was not started.
        assert!(!output.stderr.contains("portal: "), "{output:#?}");
        assert_eq!(dir.entries(), before);
    }
    // A run that fails its preflight checks does not create the directory.
    let unreachable_portal = ["--portal", "http://127.0.0.1:1", "--tokens", "none"];
    let arguments = [
        &["run", "s.toml", "--out", "deep/er"][..],
        &unreachable_portal,
    ]
    .concat();
    dir.call(&arguments).assert_verdict(4, "ABORTED");
    assert_eq!(dir.entries(), before);
}

#[test]
fn failure_to_write_result_aborts_passing_run() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(5));
    let (proxy, requests) = Proxy::observing(portal.address());
    let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
    assert!(requests.iter().any(|endpoint| endpoint == "sync"));
    fs::remove_dir(dir.path("out")).unwrap();
    let output = process.wait();
    let last = output.assert_verdict(4, "ABORTED");
    assert!(
        last.starts_with("ABORTED out/result.json: the result was not written: ")
            && last.ends_with("; 1 expectation passed"),
        "{last}"
    );
}

#[test]
fn failure_to_write_stdout_exits_4() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let cases: [&[&str]; 10] = [
        &["run", "s.toml", "--out", "out"],
        &["check", "s.toml"],
        &["explain", "s.toml"],
        &["list"],
        &["schema", "result"],
        &["completions", "bash"],
        &["man"],
        &["--help"],
        &["help", "run"],
        &["--version"],
    ];
    for arguments in cases {
        let output = dir.loadgen(arguments).stdout(full()).output().unwrap();
        assert_eq!(output.status.code(), Some(4), "{arguments:?}: {output:#?}");
        let stderr = String::from_utf8(output.stderr).unwrap();
        let expected = "standard output cannot be written: No space left on device";
        assert!(stderr.contains(expected), "{arguments:?}: {stderr}");
    }
}

#[test]
fn closed_stdout_pipe_is_not_an_error() {
    let dir = TestDir::new();
    let cases: [&[&str]; 4] = [&["--help"], &["list"], &["man"], &["schema", "result"]];
    for arguments in cases {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = dir.loadgen(arguments).stdout(writer).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {output:#?}");
        assert_eq!(output.stderr, b"", "{arguments:?}");
    }
}

// `loadgen run … | head -1` must complete like any other run.
#[test]
fn closed_pipes_do_not_end_run() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let mut child = dir
        .loadgen(&["run", "s.toml", "--out", "out"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop((child.stdout.take(), child.stderr.take()));
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(dir.result().exit_code, 0);
}

/// Runs `loadgen` with stdout and stderr on a pseudoterminal, and returns its output.
fn terminal_output(dir: &TestDir, arguments: &[&str], no_color: Option<&str>) -> String {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let secondary = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
    let mut command = dir.loadgen(arguments);
    command.env("TERM", "xterm-256color");
    if let Some(value) = no_color {
        command.env("NO_COLOR", value);
    }
    let mut child = command
        .stdout(Stdio::from(secondary.try_clone().unwrap()))
        .stderr(Stdio::from(secondary))
        .spawn()
        .unwrap();
    // `command` still holds the child's end of the terminal open.
    drop(command);
    let mut text = Vec::new();
    // Once the child's end is closed, reading returns an error instead of EOF.
    let _ = File::from(terminal).read_to_end(&mut text);
    child.wait().unwrap();
    let text = String::from_utf8(text).unwrap();
    super::program::assert_no_panic(&text);
    text
}

// Any non-empty value of `NO_COLOR` disables colour, and an empty one is ignored.
// See https://github.com/hatoo/oha/pull/886
#[test]
fn terminal_output_respects_no_color() {
    let cases = [
        (None, true),
        (Some(""), true),
        (Some("0"), false),
        (Some("1"), false),
    ];
    let check = |(no_color, coloured): (Option<&str>, bool)| {
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        let run = ["run", "s.toml", "--duration", "1s", "--log", "info"];
        for (arguments, expected) in [(&run[..], "enrolled as"), (&["--help"], "Usage:")] {
            let text = terminal_output(&dir, arguments, no_color);
            assert!(text.contains(expected), "{text}");
            let has_colour = text.contains('\u{1b}');
            assert_eq!(has_colour, coloured, "NO_COLOR={no_color:?}: {text}");
        }
    };
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

#[test]
fn json_log_format_writes_one_object_per_line() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let output = dir.run(&["--duration", "1s", "--log", "info", "--log-format", "json"]);
    let logged: Vec<&str> = output
        .stderr
        .lines()
        .filter(|line| line.starts_with('{'))
        .collect();
    assert!(!logged.is_empty(), "{output:#?}");
    for line in logged {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(
            line["fields"].is_object() && line["level"] == "INFO",
            "{line}"
        );
        assert!(
            line["span"]["node"].is_string(),
            "the log line names its node: {line}"
        );
    }
    // Logs must not contain tokens.
    assert!(!output.stderr.contains("pbxe_"), "{output:#?}");
}

#[test]
fn version_and_result_identify_the_same_build() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(0, "PASS");
    let run = dir.result().run;
    let (version, build) = run.versions["loadgen"].split_once('+').unwrap();
    assert_eq!((version, build.len()), (env!("CARGO_PKG_VERSION"), 12));
    let commit = run
        .commit
        .map(|commit| format!(", commit {commit}"))
        .unwrap_or_default();
    assert_eq!(
        dir.call(&["--version"]).stdout,
        format!("loadgen {version} (build {build}{commit})\n")
    );
}
