//! Tests of the commands other than `run` and `check`, and checks that the committed generated
//! files are up to date.

use std::fs;
use std::path::Path;

use jsonschema::Validator;
use results::Micros;
use results::run::StepStatus;
use serde_json::Value;

use super::program::{
    DOCUMENT, ENROLLED, ProcessOutput, TestDir, scenario_expecting, small_scenario,
};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

fn stdout_of(arguments: &[&str]) -> String {
    let output = TestDir::new().call(arguments);
    assert_eq!(output.status.code(), Some(0), "{output:#?}");
    assert_eq!(output.stderr, "", "{output:#?}");
    output.stdout
}

fn json(arguments: &[&str]) -> Value {
    serde_json::from_str(&stdout_of(arguments)).unwrap()
}

fn schema(kind: &str) -> Validator {
    jsonschema::validator_for(&json(&["schema", kind])).unwrap()
}

/// The schema validation errors of a scenario.
fn schema_errors(schema: &Validator, scenario: &str) -> Vec<String> {
    let scenario: Value = toml::from_str(scenario).unwrap();
    let errors = schema.iter_errors(&scenario);
    errors.map(|error| error.to_string()).collect()
}

#[test]
fn list_matches_shipped_scenario_files() {
    let listed = json(&["list", "--json"]);
    let listed = listed.as_array().unwrap();
    let text = stdout_of(&["list"]);
    assert_eq!(listed.len(), scenario::shipped::shipped().len());
    for (entry, shipped) in listed.iter().zip(scenario::shipped::shipped()) {
        let scenario = scenario::Scenario::parse(shipped.name, shipped.text).unwrap();
        assert_eq!(entry["name"], shipped.name);
        assert_eq!(entry["agents"], scenario.agents());
        assert_eq!(entry["duration_seconds"], scenario.duration.as_secs_f64());
        assert_eq!(entry["about"], scenario.about);
        let is_listed =
            |line: &str| line.starts_with(shipped.name) && line.ends_with(&scenario.about);
        let line = text.lines().find(|line| is_listed(line)).unwrap();
        assert!(line.contains(entry["group"].as_str().unwrap()), "{line}");
    }
    // Scripts read a pipe, which has no headings.
    assert_eq!(text.lines().count(), listed.len(), "{text}");
    assert!(text.starts_with("smoke "), "{text}");
}

#[test]
fn directory_does_not_shadow_shipped_scenario() {
    let dir = TestDir::new();
    fs::create_dir(dir.path("steady")).unwrap();
    let output = dir.call(&["check", "steady"]);
    assert!(output.status.success(), "{output:#?}");
}

#[test]
fn explain_describes_scenario_without_running_it() {
    let dir = TestDir::with_scenario(&small_scenario(&format!(
        "{DOCUMENT}[[timeline]]\nat = \"1s\"\ndo.operation = {{ kind = \"snapshot.save\", params = {{ name = \"n\" }} }}\n\
         [[expect]]\n{ENROLLED}\n"
    )));
    let output = dir.call(&["explain", "s.toml", "--agents", "50", "--seed", "9"]);
    assert_eq!(output.status.code(), Some(0), "{output:#?}");
    for line in [
        "  50 agents in 50 clusters, seed 9",
        "  nodes: 50 agents, 1 server per cluster, a sync every 0.3 s",
        "  2 s long, evaluated from 0 s to 2 s",
        "  in steady state, syncs arrive at 167/s; operations add further requests",
        "  1 s         operation `snapshot.save` for all clusters",
        "  all agents are enrolled",
        "  pacing               sync intervals and backoffs stay within their bounds",
        "  3   1 % of the requests start more than 30 s late, or more than 100 % never start",
    ] {
        assert!(
            output.stdout.lines().any(|actual| actual == line),
            "{line}\n{}",
            output.stdout
        );
    }
    assert!(
        output.stdout.contains("  open files: 300 needed, "),
        "{}",
        output.stdout
    );
    assert_eq!(dir.entries(), ["s.toml".to_owned()].into());

    let output = dir.call(&["explain", "s.toml", "--duration", "1h", "--json"]);
    let explained: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(explained["duration_seconds"], 3_600.0);
    assert_eq!(explained["forecast"]["agents"], 5);
    assert_eq!(explained["referees"][1]["number"], 12);
    // The agents and their portal share one process, as the text output also says.
    assert_eq!(explained["preflight"]["processes"], 1);
}

// Before a run, the output says which invariants are required, why the others are optional, and
// which cannot get any data.
#[test]
fn invariant_requirements_are_reported_before_run() {
    let plain = scenario_expecting(ENROLLED);
    let by_default = plain.replace("referees = [6, 12]\n", "");
    let required = plain.replace("[6, 12]", "[6, 9]");
    let warning = "invariant no-secret-leak cannot be checked, but the scenario requires it: it needs a document with secrets; otherwise remove it from `invariants`";
    for (scenario, expected_warning) in [
        (&plain, None),
        (&by_default, None),
        (&required, Some(warning)),
    ] {
        let dir = TestDir::with_scenario(scenario);
        for command in ["check", "explain", "run"] {
            let mut arguments = vec![command, "s.toml"];
            if command == "run" {
                arguments.extend(["--out", "out"]);
            }
            let output = dir.call(&arguments);
            let code = match (command, expected_warning) {
                ("run", Some(_)) => 5,
                _ => 0,
            };
            assert_eq!(output.status.code(), Some(code), "{output:#?}");
            let text = output.stdout + &output.stderr;
            assert_eq!(
                text.contains(warning),
                expected_warning.is_some(),
                "{command}: {text}"
            );
        }
    }
    let explained = TestDir::with_scenario(&by_default)
        .call(&["explain", "s.toml"])
        .stdout;
    let (_, optional) = explained.split_once("Optional invariants").unwrap();
    for expected in [
        "  no-secret-leak       no secret appears in logs, state or requests: needs a document with secrets\n",
        "  one-operation        one operation per cluster: needs an operation in the timeline\n",
    ] {
        assert!(optional.contains(expected), "{explained}");
    }
}

#[test]
fn timeline_steps_are_printed_and_recorded() {
    let dir = TestDir::with_scenario(&small_scenario(&format!(
        "{DOCUMENT}[[timeline]]\nat = \"500ms\"\ndo.operation = {{ kind = \"snapshot.save\", params = {{ name = \"n\" }} }}\n\
         [[timeline]]\nat = \"1s\"\ndo.operation = {{ kind = \"cluster.restore\", params = {{ snapshot = \"n\", source = \
         \"local\" }}, consent = {{ by = \"me\", text = \"\" }} }}\n[[expect]]\n{ENROLLED}\n"
    )));
    let output = dir.run(&[]);
    output.assert_verdict(0, "PASS");
    let save = "timeline, 500 ms: operation `snapshot.save` for all clusters: applied to all 5";
    assert_eq!(
        output.stderr.lines().filter(|line| *line == save).count(),
        1,
        "{output:#?}"
    );
    let timeline = dir.result().timeline;
    assert_eq!(timeline.len(), 2);
    for (step, ms) in timeline.iter().zip([500, 1_000]) {
        let StepStatus::Done(details) = &step.became else {
            panic!("{step:?}");
        };
        assert_eq!((step.due, details.meant), (Micros::from_ms(ms), 5));
        assert!(details.at >= step.due, "{step:?}");
    }
}

#[test]
fn explain_shortens_frequent_steps() {
    let dir = TestDir::new();
    let night = dir.call(&["explain", "overnight"]).stdout;
    assert_eq!(night.matches("gets a document").count(), 3, "{night}");
    assert!(
        night.contains("(repeats 93 more times, until 7 h 57 min)"),
        "{night}"
    );
    assert_eq!(
        night.matches("operation `snapshot.save`").count(),
        8,
        "{night}"
    );

    let json = dir.call(&["explain", "overnight", "--json"]).stdout;
    assert_eq!(json.matches("gets a document").count(), 96);
}

#[test]
fn explain_reports_errors_like_check() {
    let dir = TestDir::with_scenario(&scenario_expecting("enroled = { exactly = \"all\" }"));
    for json in [&[][..], &["--json"]] {
        let output_of = |command: &str| {
            let output = dir.call(&[&[command, "s.toml"], json].concat());
            (output.status.code(), output.stdout, output.stderr)
        };
        assert_eq!(output_of("explain"), output_of("check"));
        assert_eq!(output_of("explain").0, Some(2));
    }
}

#[test]
fn committed_schemas_are_up_to_date() {
    for kind in ["scenario", "result", "dialect"] {
        let path = Path::new(DOCS).join(format!("schema/{kind}.json"));
        let committed = fs::read_to_string(&path).unwrap_or_default();
        assert!(
            committed == stdout_of(&["schema", kind]),
            "{} is out of date: cargo run --bin loadgen -- schema {kind} > docs/schema/{kind}.json",
            path.display()
        );
    }
}

#[test]
fn committed_reference_is_up_to_date() {
    let path = Path::new(DOCS).join("scenario.md");
    assert!(
        fs::read_to_string(&path).unwrap_or_default() == stdout_of(&["reference"]),
        "{} is out of date: cargo run --bin loadgen -- reference > docs/scenario.md",
        path.display()
    );
}

#[test]
fn show_prints_valid_scenario() {
    let dir = TestDir::with_scenario(&stdout_of(&["show", "steady"]));
    assert_eq!(dir.call(&["check", "s.toml"]).status.code(), Some(0));
    dir.call(&["show", "stedy"])
        .assert_usage_error(&["there is no scenario `stedy`; did you mean `steady`?"]);
}

#[test]
fn shipped_scenarios_match_schema() {
    let schema = schema("scenario");
    for shipped in scenario::shipped::shipped() {
        assert_eq!(
            schema_errors(&schema, shipped.text),
            [""; 0],
            "{}",
            shipped.name
        );
    }
    assert_eq!(
        schema_errors(&schema, &scenario_expecting(ENROLLED)),
        [""; 0]
    );
}

#[test]
fn schema_rejects_common_typos() {
    let schema = schema("scenario");
    let good = scenario_expecting(ENROLLED);
    let cases = [
        ("duration = \"2s\"", "duraton = \"2s\""),
        ("duration = \"2s\"", "duration = \"2 weeks\""),
        ("count = 5", "count = \"5\""),
        ("count = 5", "count = 0"),
        ("enrolled", "enroled"),
        ("\"all\"", "\"most\""),
        ("count = 5", "count = 5\nprotocol = \"check-out\""),
        ("referees = [6, 12]", "referees = [99]"),
        ("name = \"small\"", ""),
    ];
    for (original, typo) in cases {
        let scenario = good.replacen(original, typo, 1);
        assert_ne!(scenario, good, "{original}");
        assert_ne!(schema_errors(&schema, &scenario), [""; 0], "{typo}");
        assert!(
            scenario::Scenario::parse("s.toml", &scenario).is_err(),
            "{typo}"
        );
    }
}

#[test]
fn top_level_schema_fields_have_descriptions() {
    let properties = |kind: &'static str| {
        let schema = json(&["schema", kind]);
        let fields = schema["properties"].as_object().unwrap().clone();
        fields
            .into_iter()
            .map(move |(name, field)| (format!("{kind} {name}"), field))
    };
    for (name, field) in properties("scenario").chain(properties("result")) {
        assert!(field["description"].is_string(), "{name}");
    }
}

/// Runs a scenario and then `view` with the given arguments.
fn run_and_view(extra: &[&str]) -> (TestDir, ProcessOutput) {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&[]).assert_verdict(0, "PASS");
    let view = dir.call(&[&["view"], extra].concat());
    (dir, view)
}

#[test]
fn result_matches_schema_and_view_prints_summary() {
    let (dir, view) = run_and_view(&["out/result.json"]);
    let result = fs::read(dir.path("out/result.json")).unwrap();
    let result: Value = serde_json::from_slice(&result).unwrap();
    let schema = schema("result");
    let errors: Vec<String> = schema
        .iter_errors(&result)
        .map(|error| error.to_string())
        .collect();
    assert_eq!(errors, [""; 0]);
    let mut corrupted = result;
    corrupted["series"]["latencies"]["lateness"][0] = "none".into();
    assert!(!schema.is_valid(&corrupted));

    view.assert_verdict(0, "PASS");
    let last = view.stdout.lines().last().unwrap();
    assert_eq!(last, format!("PASS {}", dir.result().reason));
    assert_eq!(view.stderr, "");
    for line in [
        "run     small",
        "portal  mock portal",
        " 5 of 5 enrolled",
        "pass    all agents are enrolled: 5 of 5 (at the end)",
    ] {
        assert!(
            view.stdout.lines().any(|actual| actual == line),
            "{line}\n{}",
            view.stdout
        );
    }
}

#[test]
fn view_and_reports_show_findings_after_a_pass() {
    let (dir, view) = run_and_view(&["out/result.json"]);
    assert!(view.stdout.contains("(sync p95), peak at "), "{view:#?}");
    let mut result: Value =
        serde_json::from_slice(&fs::read(dir.path("out/result.json")).unwrap()).unwrap();
    let text = "Syncs stopped for 2 s.";
    result["details"]["findings"] = serde_json::json!([{"kind": "stalls", "text": text}]);
    dir.write("out/result.json", result.to_string());
    let view = dir.call(&["view", "out"]);
    view.assert_verdict(0, "PASS");
    let verdict = view.stdout.lines().last().unwrap();
    let end = format!("\n\nfinding (stalls): {text}\n\n{verdict}\n");
    assert!(view.stdout.ends_with(&end), "{}", view.stdout);
    for (format, expected) in [
        ("html", format!("<li><b>Stalls.</b> {text}</li>")),
        (
            "markdown",
            format!("## Findings\n\n1. **Stalls.** {text}\n"),
        ),
        ("junit", format!("\nfinding (stalls): {text}</system-out>")),
        ("csv", format!(r#""finding","stalls","text","{text}""#)),
    ] {
        let report = dir.call(&["report", "out", "--format", format]).stdout;
        assert!(report.contains(&expected), "{report}");
    }
}

// A result file is untrusted input, so its text must not be able to control the terminal.
#[test]
fn view_replaces_control_characters() {
    let (dir, _) = run_and_view(&["out/result.json"]);
    let mut result: Value =
        serde_json::from_slice(&fs::read(dir.path("out/result.json")).unwrap()).unwrap();
    result["run"]["scenario"] = "\u{1b}]0;other\u{7}name".into();
    result["notes"] = serde_json::json!(["\u{9b}31m\nPASS everything"]);
    result["details"]["conclusion"] =
        serde_json::json!({"sentence": "\u{1b}[31mred", "remarks": ["\u{1b}[2J"]});
    dir.write("out/result.json", result.to_string());
    let view = dir.call(&["view", "out/result.json"]);
    assert_eq!(view.assert_verdict(0, "PASS"), "PASS \u{fffd}[31mred");
    let is_control = |char: &char| char.is_control() && *char != '\n';
    assert_eq!(view.stdout.chars().find(is_control), None);
    assert!(
        view.stdout
            .contains("\nnote: \u{fffd}31m\u{fffd}PASS everything\n")
    );
}

// A result file is accepted only if it is internally consistent.
#[test]
fn view_rejects_inconsistent_result_by_field() {
    let (dir, _) = run_and_view(&["out/result.json"]);
    let file = fs::read(dir.path("out/result.json")).unwrap();
    let view = |field: &str, value: Value| {
        let mut result: Value = serde_json::from_slice(&file).unwrap();
        *result.pointer_mut(field).unwrap() = value;
        dir.write("other.json", result.to_string());
        dir.call(&["view", "other.json"])
    };
    let changed = "other.json: the result is inconsistent; it was edited or damaged after the run:";
    view("/exit_code", 1.into()).assert_usage_error(&[
        changed,
        "  verdict: the verdict is `pass`, but exit code 1 means `fail`",
    ]);
    view("/account/sync/ended/ok", u64::MAX.into()).assert_usage_error(&[
        changed,
        "  account.sync.ended.ok: 18446744073709551615 exceeds the limit",
    ]);
    view("/fleet/agents", "five".into()).assert_usage_error(&[
        "other.json: not a result file: fleet.agents: invalid type: string \"five\"",
    ]);
}

// The exit code of `view` reports whether the file was readable, not the run's verdict.
#[test]
fn view_of_failed_run_exits_0() {
    let dir = TestDir::with_scenario(&scenario_expecting("enrolled = { exactly = 4 }"));
    dir.run(&[]).assert_verdict(1, "FAIL");
    dir.call(&["view", "out"]).assert_verdict(0, "FAIL");
}

#[test]
fn view_reads_older_result_without_per_second_data() {
    let (dir, _) = run_and_view(&["out"]);
    let file = dir.path("out/result.json");
    let mut result: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    for field in ["ended", "latencies"] {
        result["series"]
            .as_object_mut()
            .unwrap()
            .remove(field)
            .unwrap();
    }
    fs::write(&file, result.to_string()).unwrap();
    let view = dir.call(&["view", "out"]);
    view.assert_verdict(0, "PASS");
    assert!(view.stdout.contains(" 5 of 5 enrolled"), "{view:#?}");
}

#[test]
fn view_rejects_invalid_result_files() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("newer.json", "{\"schema\": 2}");
    for (file, expected) in [
        ("none.json", "none.json: cannot read the file: "),
        (".", "./result.json: cannot read the file: "),
        ("s.toml", "s.toml: not a result file: "),
        (
            "newer.json",
            "newer.json: result file of schema 2, this version reads 1",
        ),
    ] {
        dir.call(&["view", file]).assert_usage_error(&[expected]);
    }
}

#[test]
fn generates_shell_completions() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = stdout_of(&["completions", shell]);
        for command in [
            "run",
            "sim",
            "check",
            "explain",
            "list",
            "view",
            "schema",
            "completions",
            "man",
        ] {
            assert!(script.contains(command), "{shell}: {command}");
        }
        // The `worker` subcommand is internal.
        assert!(!script.contains("worker"), "{shell}");
    }
    let dir = TestDir::new();
    dir.write("loadgen.bash", stdout_of(&["completions", "bash"]));
    // The typed text, and the completions that Tab offers.
    for (typed, expected) in [
        ("ru", "run"),
        ("run st", "steady storm-426"),
        ("explain two", "two-servers"),
        ("check my.to", ""),
    ] {
        let words = typed.split(' ').count();
        let last = typed.split(' ').next_back().unwrap();
        let script = format!(
            "set -e; bash -n loadgen.bash; exec bash -c 'source ./loadgen.bash; COMP_WORDS=(loadgen {typed}); \
             COMP_CWORD={words}; _loadgen loadgen {last} loadgen; echo \"${{COMPREPLY[@]}}\"'"
        );
        let output = super::program::RunningProcess::start(&mut dir.shell(&script)).wait();
        assert_eq!(
            (output.stdout.trim(), output.stderr.as_str()),
            (expected, "")
        );
    }
}

#[test]
fn every_command_has_man_page_with_examples() {
    let dir = TestDir::new();
    let output = dir.call(&["man", "pages"]);
    let mut pages = 0;
    for file in output.stdout.lines() {
        let page = fs::read_to_string(dir.path(file)).unwrap();
        assert!(page.contains("\n.TH loadgen"), "{file}: {page}");
        assert!(
            page.contains("\n.SH EXAMPLES\n.nf\n  loadgen "),
            "{file}: {page}"
        );
        assert!(
            page.contains("\\fBNO_COLOR\\fR environment variable"),
            "{file}: {page}"
        );
        pages += 1;
    }
    assert_eq!(pages, 26, "{output:#?}");
    let main = stdout_of(&["man"]);
    assert_eq!(
        main,
        fs::read_to_string(dir.path("pages/loadgen.1")).unwrap()
    );
    let run = fs::read_to_string(dir.path("pages/loadgen-run.1")).unwrap();
    for page in [&main, &run] {
        assert!(
            page.contains(
                "\n.SH \"EXIT STATUS\"\n.nf\n  0    all expectations passed\n  1    an expectation failed\n"
            ),
            "{page}"
        );
    }
    assert!(
        run.contains("\\fBLOADGEN_TOKENS\\fR environment variable"),
        "{run}"
    );
    for command in ["run", "view", "man"] {
        assert!(
            main.contains(&format!("loadgen\\-{command}(1)")),
            "{command}: {main}"
        );
    }
    dir.write("file", "");
    dir.call(&["man", "file/pages"])
        .assert_usage_error(&["file/pages: cannot write the manual pages: "]);
}

#[test]
fn usage_line_omits_options_from_the_environment() {
    let dir = TestDir::new();
    for (arguments, usage) in [
        (&["run"][..], "loadgen run [OPTIONS] <FILE|NAME>"),
        (&["run", "--agnets"], "loadgen run [OPTIONS] <FILE|NAME>"),
        (&["kubernetes", "run"], "loadgen kubernetes run [OPTIONS]"),
    ] {
        let output = dir
            .loadgen(arguments)
            .env("TERM", "xterm")
            .output()
            .unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(
            message.contains(&format!("Usage: {usage}")) && !message.contains("--term"),
            "{message}"
        );
    }
}
