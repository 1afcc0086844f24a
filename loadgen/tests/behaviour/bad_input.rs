//! Tests that invalid input produces one clear line per error, exit code 2 and no files.

use std::fs;

use super::program::{ENROLLED, RunningProcess, TestDir, scenario_expecting};

/// Asserts that `run` and `check` reject `input.toml` with a one-line error and create no files.
fn assert_rejected(dir: &TestDir, expected: &str) {
    let before = dir.entries();
    for arguments in [
        &["run", "input.toml", "--out", "out"][..],
        &["run", "input.toml"],
        &["check", "input.toml"],
    ] {
        dir.call(arguments).assert_usage_error(&[expected]);
        assert_eq!(dir.entries(), before, "{arguments:?}");
    }
}

#[test]
fn rejects_invalid_scenario_text() {
    let valid = scenario_expecting(ENROLLED);
    let cases = [
        // An unknown key.
        (
            valid.replace("count = 5", "count = 5\ncuont = 5"),
            "input.toml:10:1: population[0].cuont: unknown key; did you mean `count`?",
        ),
        // A negative count.
        (
            valid.replace("count = 5", "count = -5"),
            "input.toml:9:9: population[0].count: expected a whole number from 1 to 1000000, found the number -5",
        ),
        // A duration of zero.
        (
            valid.replace("duration = \"2s\"", "duration = \"0s\""),
            "input.toml:3:12: duration: must be longer than zero",
        ),
        // An empty file.
        (String::new(), "input.toml:1:1: "),
        // Text that is not TOML.
        ("Dear portal,".to_owned(), "input.toml:1:"),
    ];
    for (text, expected) in cases {
        let dir = TestDir::new();
        dir.write("input.toml", text);
        assert_rejected(&dir, expected);
    }
}

#[test]
fn rejects_unreadable_scenario_file() {
    let dir = TestDir::new();
    assert_rejected(&dir, "input.toml: cannot read the file: No such file");

    let dir = TestDir::new();
    fs::create_dir(dir.path("input.toml")).unwrap();
    assert_rejected(
        &dir,
        "input.toml: it is a directory; expected a scenario file",
    );

    let dir = TestDir::new();
    dir.write("input.toml", b"name = \"\xff\xfe\"");
    assert_rejected(&dir, "input.toml: invalid UTF-8 at byte 8");

    // A 100 MB file that starts with a valid scenario.
    let dir = TestDir::new();
    dir.write("input.toml", scenario_expecting(ENROLLED));
    let file = fs::File::options()
        .write(true)
        .open(dir.path("input.toml"))
        .unwrap();
    file.set_len(100_000_000).unwrap();
    assert_rejected(&dir, "input.toml: it is larger than ");
}

#[test]
fn rejects_named_pipes_and_devices() {
    let dir = TestDir::new();
    let status = dir.shell("mkfifo input.toml result").status().unwrap();
    assert!(status.success());
    assert_rejected(
        &dir,
        "input.toml: it is a named pipe; expected a scenario file, or a pipe such as /dev/stdin or <(…)",
    );
    for (file, kind) in [("result", "a named pipe"), ("/dev/zero", "a device")] {
        let expected = format!(
            "{file}: it is {kind}; expected a result file, or a pipe such as /dev/stdin or <(…)"
        );
        dir.call(&["view", file]).assert_usage_error(&[&expected]);
    }
}

#[test]
fn reads_from_already_open_pipe() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&[]).assert_verdict(0, "PASS");
    let program = env!("CARGO_BIN_EXE_loadgen");
    for line in [
        format!("cat out/result.json | {program} view /dev/stdin"),
        format!("{program} view /dev/stdin < out/result.json"),
        format!("exec bash -c '{program} view <(cat out/result.json)'"),
        format!("cat s.toml | {program} run /dev/stdin --out again"),
    ] {
        let output = RunningProcess::start(&mut dir.shell(&line)).wait();
        output.assert_verdict(0, "PASS");
    }
}

#[test]
fn rejects_invalid_option_values() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let run = |extra: &[&'static str]| [&["run", "s.toml"], extra].concat();
    let cases = [
        (
            vec!["run", "stedy"],
            "there is no scenario `stedy`; did you mean `steady`?",
        ),
        (
            run(&["--duration", "0s"]),
            "--duration: must be longer than zero",
        ),
        (
            run(&["--duration", "90"]),
            "--duration: `90` is not a duration",
        ),
        (
            run(&["--duration", "-5s"]),
            "--duration: `-5s` is not a duration: it is negative",
        ),
        (run(&["--agents", "0"]), "--agents: "),
        (run(&["--log", "loud=="]), "invalid --log \"loud==\""),
        (
            run(&["--portal", "ftp://127.0.0.1", "--tokens", "t"]),
            "--portal: ",
        ),
        (
            run(&["--portal", "http://me:pw@127.0.0.1", "--tokens", "t"]),
            "--portal: ",
        ),
        (
            run(&["--portal", "http://127.0.0.1:1"]),
            "--portal: an external portal needs tokens to enroll with (--tokens or --control), or agents that are enrolled \
             (--identities)",
        ),
        // Plain HTTP is allowed only on loopback.
        (
            run(&[
                "--portal",
                "http://portal.example",
                "--i-own-this-target",
                "--tokens",
                "t",
            ]),
            "--portal: ",
        ),
        (
            run(&["--portal", "https://portal.example", "--tokens", "t"]),
            "--portal: https://portal.example is not a loopback address. If you are authorized to load-test it, add --i-own-this-target",
        ),
    ];
    let before = dir.entries();
    for (arguments, expected) in cases {
        dir.call(&arguments).assert_usage_error(&[expected]);
        assert_eq!(dir.entries(), before, "{arguments:?}");
    }
}

/// Errors from clap span several lines, because they include usage help.
#[test]
fn invalid_arguments_print_usage() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let cases: &[(&[&str], &str)] = &[
        (&[], "Usage: loadgen [OPTIONS] <COMMAND>"),
        (&[], "list, show, check"),
        (&["--no-color"], "list, show, check"),
        (&["sail"], "unrecognized subcommand 'sail'"),
        (&["run"], "<FILE|NAME>"),
        (&["run", "s.toml", "--seed", "-1"], "-1"),
        (
            &["run", "s.toml", "--agents", "many"],
            "invalid value 'many'",
        ),
        (&["run", "s.toml", "--agnets", "5"], "'--agents'"),
        (&["run", "s.toml", "--tokens", "t"], "--portal <URL>"),
        (&["run", "s.toml", "--i-own-this-target"], "--portal <URL>"),
        (
            &[
                "run",
                "s.toml",
                "--portal",
                "http://127.0.0.1",
                "--tokens",
                "cmd: ",
            ],
            "the command after `cmd:` is missing",
        ),
    ];
    for (arguments, expected) in cases {
        let output = dir.call(arguments);
        assert_eq!(output.status.code(), Some(2), "{output:#?}");
        assert_eq!(output.stdout, "", "{output:#?}");
        assert!(output.stderr.contains(expected), "{output:#?}");
        // The `worker` subcommand is internal.
        assert!(!output.stderr.contains("worker"), "{output:#?}");
        assert_eq!(dir.entries(), ["s.toml".to_owned()].into());
    }
}

#[test]
fn check_reports_result_as_text_and_json() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let valid = dir.call(&["check", "s.toml"]);
    assert_eq!(valid.status.code(), Some(0), "{valid:#?}");
    assert_eq!(valid.stdout, "s.toml: valid: 5 agents, 1 expectation\n");
    assert_eq!(dir.call(&["check", "s.toml", "--json"]).stdout, "[]\n");

    for (name, expected) in [
        (
            "stedy",
            "there is no scenario `stedy`; did you mean `steady`?",
        ),
        ("none.toml", "none.toml: cannot read the file: No such file"),
    ] {
        for command in ["check", "explain"] {
            let missing = dir.call(&[command, name, "--json"]);
            assert_eq!(
                (missing.status.code(), missing.stderr.as_str()),
                (Some(2), "")
            );
            let errors: serde_json::Value = serde_json::from_str(&missing.stdout).unwrap();
            assert_eq!(errors[0]["file"], name);
            let message = errors[0]["what"].as_str().unwrap();
            assert!(message.starts_with(expected), "{message}");
        }
    }

    let invalid = dir.call(&["check", "s.toml", "--json", "--agents", "0"]);
    assert_eq!(invalid.status.code(), Some(2), "{invalid:#?}");
    let errors: serde_json::Value = serde_json::from_str(&invalid.stdout).unwrap();
    assert_eq!(errors[0]["option"], "--agents");
    assert_eq!(
        (errors.as_array().unwrap().len(), invalid.stderr.as_str()),
        (1, "")
    );
}

#[test]
fn error_about_a_kubeconfig_quotes_no_credential() {
    let with_user = |user: &str| {
        format!(
            "current-context: c\n\
             contexts: [{{name: c, context: {{cluster: c, user: u}}}}]\n\
             clusters: [{{name: c, cluster: {{server: 'http://127.0.0.1:1'}}}}]\n\
             users: [{{name: u, user: {user}}}]\n"
        )
    };
    let exec = "{exec: {apiVersion: client.authentication.k8s.io/v1, command: echo, \
                args: ['{\"status\": {\"token\": \"canary\"']}}";
    for (user, message) in [
        ("{token: canary", "the file is invalid at line 4"),
        ("canary", "the file is invalid at line 4"),
        (exec, "the output of its `exec` command is invalid"),
    ] {
        let dir = TestDir::new();
        dir.write("kubeconfig", with_user(user));
        for context in [&[][..], &["--context=c"]] {
            let mut command = dir.loadgen(&[&["kubernetes", "collect", "run"], context].concat());
            let output = command.env("KUBECONFIG", "kubeconfig").output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(text.contains(message) && !text.contains("canary"), "{text}");
        }
    }
}
