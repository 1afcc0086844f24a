//! Tests of `--tag`, and of the table of several results.

use std::fs;

use serde_json::{Value, json};

use super::program::{ENROLLED, TestDir, scenario_expecting};

const SCENARIO: &str = r#"
name = "sweep"
duration = "10m"
warm_up = "1m"
parameters = { delay = "100ms", limit = "10s" }
population = [{ name = "nodes", count = 10 }]
timeline = [{ at = "0s", do.inject = { name = "slow", fault.delay = "${delay}" } }]
expect = [{ latency = { of = "response", endpoint = "sync", percentile = 50, at_most = "${limit}" } }]
"#;

const RELEASES: [&str; 4] = [
    include_str!("../fixtures/result-63906f7.json"),
    include_str!("../fixtures/result-aff4621.json"),
    include_str!("../fixtures/result-542f69a.json"),
    include_str!("../fixtures/result-8a8ea4d9.json"),
];

/// A directory with a simulated run for each output directory and its options.
fn simulated(runs: &[(&str, &[&str])]) -> TestDir {
    let dir = TestDir::with_scenario(SCENARIO);
    for (out, options) in runs {
        let output = dir.call(&[&["sim", "s.toml", "--out", out], *options].concat());
        assert!(matches!(output.status.code(), Some(0 | 1)), "{output:#?}");
    }
    dir
}

fn stdout(dir: &TestDir, arguments: &[&str]) -> String {
    let output = dir.call(arguments);
    assert_eq!(output.status.code(), Some(0), "{output:#?}");
    output.stdout
}

fn report(dir: &TestDir, format: &str, results: &[&str]) -> String {
    stdout(dir, &[&["report", "--format", format], results].concat())
}

/// The headings and rows of the Markdown table.
fn table(dir: &TestDir, results: &[&str]) -> Vec<Vec<String>> {
    let text = report(dir, "markdown", results);
    let rows = text.lines().filter_map(|line| line.strip_prefix("| "));
    let cells = |row: &str| {
        let cells = row.trim_end_matches('|').split(" | ");
        cells.map(|cell| cell.trim().to_owned()).collect()
    };
    rows.map(cells).collect()
}

/// The cells below a heading. Empty if the table has no such column.
fn column(table: &[Vec<String>], heading: &str) -> Vec<String> {
    let Some(index) = table[0].iter().position(|it| it == heading) else {
        return Vec::new();
    };
    table[1..].iter().map(|row| row[index].clone()).collect()
}

fn result(dir: &TestDir, out: &str) -> Value {
    serde_json::from_slice(&fs::read(dir.path(out).join("result.json")).unwrap()).unwrap()
}

/// Stores a changed copy of the result in `a` as the file `name`.
fn copy(dir: &TestDir, name: &str, change: impl FnOnce(&mut Value)) {
    let mut result = result(dir, "a");
    change(&mut result);
    dir.write(name, result.to_string());
}

fn make_live(result: &mut Value, date: &str) {
    result["details"]["virtual_time"] = json!(false);
    result["run"]["started_at"] = json!(format!("{date}T03:00:00Z"));
    result["run"]["ended_at"] = json!(format!("{date}T03:10:00Z"));
}

/// The horizontal positions in each line of a page's charts.
fn lines(page: &str) -> Vec<Vec<f64>> {
    let paths = page.split(r#"<path class="line" d=""#).skip(1);
    let paths = paths.map(|rest| rest.split('"').next().unwrap());
    let x = |point: &str| point.split(' ').next().unwrap().parse().unwrap();
    paths
        .flat_map(|path| path.split('M').filter(|line| line.contains('L')))
        .map(|line| line.split('L').map(x).collect())
        .collect()
}

#[test]
fn table_has_the_differing_tag_and_the_numbers_of_compare() {
    let dir = simulated(&[
        ("a", &["--tag=workers=1", "--tag=commit=3fa9c2d"]),
        (
            "b",
            &["--tag=workers=4", "--tag=commit=3fa9c2d", "--seed=2"],
        ),
    ]);
    let table = table(&dir, &["a", "b/result.json"]);
    let headings = "workers verdict sync p50 syncs/s errors";
    assert_eq!(table[0].join(" "), headings);
    assert_eq!(column(&table, "workers"), ["1", "4"]);

    let compared = stdout(&dir, &["compare", "a", "b"]);
    let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
    let compared: Vec<_> = compared.lines().map(words).collect();
    for heading in &table[0][2..] {
        let statistic = heading
            .replace("syncs/s", "throughput")
            .replace("sync ", "");
        let start = format!("sync {statistic} {} ", column(&table, heading).join(" "));
        let has_row = compared.iter().any(|line| line.starts_with(&start));
        assert!(has_row, "{start}: {compared:#?}");
    }

    let viewed = stdout(&dir, &["view", "a", "b"]);
    let rows: Vec<_> = viewed.lines().take(3).map(words).collect();
    assert_eq!(rows, Vec::from_iter(table.iter().map(|row| row.join(" "))));
    assert!(viewed.contains("commit=3fa9c2d"), "{viewed}");

    let p50 = &result(&dir, "b")["figures"]["endpoints"]["sync"]["response"]["p50"];
    let csv = report(&dir, "csv", &["a", "b"]);
    let cells: Vec<_> = csv.lines().nth(2).unwrap().split(',').collect();
    assert_eq!([cells[0], cells[4]], ["4", &p50.to_string()]);
}

#[test]
fn one_result_shows_its_tags_and_parameters() {
    let dir = simulated(&[("a", &["--tag=pool=20", "--set=delay=2s"])]);
    for (format, tag, parameter) in [
        ("html", "Tags: pool=20", "Parameters: delay=2s"),
        ("markdown", "Tags: pool=20", "Parameters: delay=2s"),
        (
            "csv",
            r#""tag","pool","value",20"#,
            r#""parameter","delay""#,
        ),
        ("junit", r#"name="pool" value="20""#, r#"classname="sweep""#),
    ] {
        let text = report(&dir, format, &["a"]);
        assert!(text.contains(tag) && text.contains(parameter), "{text}");
    }
    assert!(stdout(&dir, &["view", "a"]).contains("tag     pool=20"));
}

#[test]
fn live_run_stores_its_tags() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.call(&["run", "s.toml", "--out=a", "--tag=pool=20", "--shards=2"]);
    assert_eq!(result(&dir, "a")["details"]["tags"], json!({"pool": "20"}));
}

#[test]
fn invalid_tag_is_rejected_before_the_run() {
    let dir = TestDir::with_scenario(SCENARIO);
    let long_value = format!("a={}", "x".repeat(201));
    let long_name = format!("{}=1", "x".repeat(41));
    let many: Vec<_> = (0..21).map(|number| format!("t{number}=1")).collect();
    let rows: [(Vec<&str>, &str); 10] = [
        (vec!["workers"], "expected NAME=VALUE"),
        (vec!["=4"], "a name starts with a letter"),
        (vec![&long_name], "at most 40"),
        (vec!["commit= "], "the value is empty"),
        (vec![&long_value], "longer than 200"),
        (vec!["a=1", "A=2"], "given twice"),
        (vec!["P99=1"], "built-in column"),
        (vec!["delay=1s"], "--set delay=VALUE"),
        (vec!["agents=5"], "--set agents=VALUE"),
        (many.iter().map(String::as_str).collect(), "at most 20 tags"),
    ];
    for (tags, message) in rows {
        for command in ["sim", "run", "capacity"] {
            let mut arguments = vec![command, "s.toml"];
            arguments.extend(tags.iter().flat_map(|tag| ["--tag", tag]));
            dir.call(&arguments).assert_usage_error(&[message]);
        }
    }
    assert_eq!(dir.entries().len(), 1);

    let mut arguments = vec!["sim", "s.toml", "--tag", &long_value[..202]];
    arguments.extend(many[2..].iter().flat_map(|tag| ["--tag", tag]));
    dir.call(&arguments).assert_verdict(0, "PASS");
}

#[test]
fn secrets_in_tags_are_redacted_and_hashes_are_not() {
    let commit = "8a8ea4d9c0b1f2e3d4c5b6a79881726354a0b1c2";
    let dir = simulated(&[(
        "a",
        &[
            "--tag=api_key=canary-1234",
            "--tag=copy=key canary-1234",
            "--tag=db=postgres://app:canary-pw@db/x",
            "--tag=token_ttl=5m",
            &format!("--tag=commit={commit}"),
        ],
    )]);
    let tags = &result(&dir, "a")["details"]["tags"];
    assert_eq!(tags["api_key"], "[redacted]");
    assert_eq!([&tags["commit"], &tags["token_ttl"]], [commit, "5m"]);
    for file in ["result.json", "report.html", "junit.xml"] {
        let text = fs::read_to_string(dir.path("a").join(file)).unwrap();
        assert!(!text.contains("canary"), "{file}");
    }
}

#[test]
fn tags_stay_text_in_every_format() {
    let dir = simulated(&[("a", &["--tag=x==1+1|<b>\"\u{1b}[2J"])]);
    // A file can contain what the option would have escaped.
    copy(&dir, "b", |it| {
        it["details"]["tags"] = json!({"x": "a\n| \u{1b}[2J", "=<b>": "1"});
    });
    let mut texts = vec![stdout(&dir, &["view", "a", "b"])];
    for format in ["html", "junit", "markdown", "csv"] {
        texts.push(report(&dir, format, &["a", "b"]));
    }
    assert!(texts.iter().all(|text| !text.contains('\u{1b}')));
    let [_, html, junit, markdown, csv] = &texts[..] else {
        unreachable!()
    };
    assert!(html.contains("&lt;b&gt;") && !html.contains("<b>"));
    assert!(junit.contains("&lt;b&gt;") && !junit.contains("<b>"));
    assert!(markdown.contains(r"=1+1\|\<b\>"), "{markdown}");
    assert_eq!(table(&dir, &["a", "b"]).len(), 3);
    assert!(
        csv.starts_with("\"'=<b>\"") && csv.contains("\"'=1+1"),
        "{csv}"
    );
}

#[test]
fn results_of_every_release_share_a_table() {
    let dir = simulated(&[("a", &["--tag=workers=4"])]);
    let names = ["r1", "r2", "r3", "r4", "a"];
    for (name, text) in names.iter().zip(RELEASES) {
        dir.write(name, text);
    }
    let table = table(&dir, &names);
    assert_eq!(column(&table, "workers"), ["-", "-", "-", "-", "4"]);
    assert_eq!(column(&table, "result"), names);
    assert!(column(&table, "p50").iter().all(|it| it.ends_with('s')));
    assert!(report(&dir, "html", &names).contains("<svg"));
    let junit = report(&dir, "junit", &names);
    assert_eq!(junit.matches(r#"name="verdict""#).count(), names.len());
}

#[test]
fn name_that_is_a_tag_in_one_result_and_a_parameter_in_another_gets_two_columns() {
    let dir = simulated(&[("a", &[])]);
    copy(&dir, "b", |it| {
        it["details"]["parameters"] = json!({"limit": "10s"});
        it["details"]["tags"] = json!({"delay": "low", "p50": "x"});
    });
    let table = table(&dir, &["a", "b"]);
    assert_eq!(
        column(&table, "with"),
        ["delay (parameter)=100ms", "delay (tag)=low p50 (tag)=x"]
    );
    let csv = report(&dir, "csv", &["a", "b"]);
    for heading in ["delay (parameter)", "delay (tag)", "p50 (tag)"] {
        assert!(csv.contains(heading), "{csv}");
    }
}

#[test]
fn difference_in_load_is_noted_unless_a_column_shows_it() {
    let dir = simulated(&[("a", &[]), ("same", &["--seed=2"])]);
    let notes = |file: &str, options: &[&str]| {
        dir.call(&[&["sim", file, "--out=b"], options].concat());
        column(&table(&dir, &["b", "a", "same"]), "notes")
    };
    for options in [
        "--set=delay=1s",
        "--set=agents=5",
        "--set=tempo=0.5",
        "--agents=10",
    ] {
        assert_eq!(notes("s.toml", &[options]), [""; 0], "{options}");
    }
    for (options, note) in [
        ("--agents=5", "agents: 5 instead of 10"),
        ("--agents=5 --set=limit=9s", "agents: 5 instead of 10"),
        ("--tempo=0.5", "--tempo: 0.5 instead of the default"),
        ("--duration=5m", "duration: 5 min instead of 10 min"),
        ("--fault=503 --set=delay=1s", "added faults: (at "),
    ] {
        let notes = notes("s.toml", &Vec::from_iter(options.split(' ')));
        assert!(notes[0].starts_with(note), "{options}: {notes:?}");
        assert_eq!(notes[1..], ["", ""], "{options}");
    }

    dir.write("later.toml", SCENARIO.replace("\"0s\"", "\"5s\""));
    assert_eq!(notes("later.toml", &[])[0], "scenario: different timeline");
    dir.write("comment.toml", format!("# Edited.\n{SCENARIO}"));
    assert_eq!(notes("comment.toml", &[]), [""; 0]);
}

#[test]
fn unreliable_runs_are_noted() {
    let dir = simulated(&[("a", &[])]);
    copy(&dir, "live", |it| make_live(it, "2027-01-01"));
    copy(&dir, "late", |it| {
        it["verdict"] = json!("overloaded");
        it["exit_code"] = json!(3);
    });
    copy(&dir, "partial", |it| {
        it["verdict"] = json!("aborted");
        it["exit_code"] = json!(130);
        it["interrupted"] = json!(true);
    });
    let results = ["a", "live", "late", "partial"];
    assert_eq!(
        column(&table(&dir, &results), "notes"),
        [
            "",
            "time: real instead of virtual",
            "overloaded: the numbers are unreliable",
            "partial: interrupted"
        ]
    );
    assert!(report(&dir, "junit", &results).contains(r#"errors="2""#));
}

#[test]
fn chart_follows_the_number_then_the_dates_then_the_given_order() {
    let dir = simulated(&[
        ("a", &["--set=delay=900ms"]),
        ("b", &["--set=delay=2s"]),
        ("c", &["--set=delay=1s"]),
    ]);
    let page = report(&dir, "html", &["a", "b", "c"]);
    assert!(page.contains("<h2>sweep by delay</h2>"));
    assert_eq!(lines(&page)[0], [60.0, 140.0, 940.0]);
    assert!(page.contains(r#"href="b/report.html""#));

    for (name, date) in [
        ("x", "2027-01-11"),
        ("y", "2027-01-01"),
        ("z", "2027-01-02"),
    ] {
        copy(&dir, name, |it| make_live(it, date));
    }
    let page = report(&dir, "html", &["x", "y", "z"]);
    assert!(page.contains("<h2>sweep by start time</h2>"));
    assert_eq!(lines(&page)[0], [60.0, 148.0, 940.0]);

    let page = report(&dir, "html", &["a", "x"]);
    assert!(page.contains("<h2>sweep in the given order</h2>"));
    assert!(lines(&page).is_empty());
}

#[test]
fn line_joins_only_runs_that_differ_in_nothing_else() {
    let dir = simulated(&[("a", &[])]);
    let page = |runs: &[(&str, u32, &str)]| {
        let names: Vec<_> = (0..runs.len()).map(|it| format!("{it}.json")).collect();
        for (name, (scenario, workers, db)) in names.iter().zip(runs) {
            copy(&dir, name, |it| {
                it["run"]["scenario"] = json!(scenario);
                it["details"]["tags"] = json!({"workers": workers.to_string(), "db": db});
            });
        }
        report(
            &dir,
            "html",
            &Vec::from_iter(names.iter().map(String::as_str)),
        )
    };
    let lengths = |runs: &[_]| Vec::from_iter(lines(&page(runs)).iter().map(Vec::len));

    assert_eq!(
        lengths(&[("s", 1, "a"), ("s", 2, "a"), ("s", 3, "a")]),
        [3; 2]
    );
    assert_eq!(
        lengths(&[("s", 1, "a"), ("s", 2, "b"), ("s", 3, "a")]),
        [2; 2]
    );
    assert_eq!(
        lengths(&[("s", 1, "a"), ("t", 2, "a"), ("s", 3, "a")]),
        [2; 2]
    );
    assert!(lengths(&[("s", 1, "a"), ("s", 2, "b"), ("s", 3, "c")]).is_empty());
}

/// A suite in `out`, with a run that passed, one that did not start, and one of an earlier suite.
fn suite() -> TestDir {
    let dir = simulated(&[("out/one", &[]), ("out/earlier", &[])]);
    let runs = json!([
        {"name": "sweep", "parameters": {"delay": "100ms"}, "exit": "held", "reason": "fine", "directory": "one"},
        {"name": "sweep", "parameters": {"delay": "1s"}, "exit": "interrupted", "reason": "not started"},
    ]);
    dir.write("out/suite.json", json!({ "runs": runs }).to_string());
    dir
}

#[test]
fn suite_has_a_row_for_each_listed_run_and_does_not_look_passed() {
    let dir = suite();
    let table = table(&dir, &["out"]);
    assert_eq!(column(&table, "verdict"), ["PASS", "ABORTED"]);
    assert_eq!(column(&table, "notes"), ["", "no result"]);
    let last_line = "ABORTED 1 of 2 runs did not finish: sweep delay=1s\n";
    assert!(stdout(&dir, &["view", "out"]).ends_with(last_line));

    let junit = report(&dir, "junit", &["out/suite.json"]);
    assert!(junit.lines().nth(1).unwrap().contains(r#"errors="1""#));
    assert!(junit.contains(r#"classname="sweep delay=100ms" name="verdict""#));
    assert!(junit.contains(r#"<error message="not started">"#));

    dir.call(&["sim", "s.toml", "--out=out"]);
    assert!(report(&dir, "markdown", &["out"]).starts_with("# PASS: sweep"));
}

#[test]
fn no_row_is_dropped_silently() {
    let dir = suite();
    let fails = |arguments: &[&str], lines: &[&str]| dir.call(arguments).assert_usage_error(lines);
    let remedy = "no table was made";
    dir.write("broken.json", "{");
    fails(
        &["view", "out/one", "missing", "broken.json"],
        &["missing: ", "broken.json: ", remedy],
    );
    fails(
        &["report", "out/one", "out/one/result.json"],
        &["the same result as out/one", remedy],
    );
    fails(
        &["report", "out/one", "out/report.html", "out/suite.json"],
        &["name the directory itself"],
    );
    fails(&["report", "out", "--format=har"], &["name one result"]);
    fails(&["compare", "out", "out/one"], &["out: this is a suite"]);

    let mut shard = result(&dir, "out/one");
    shard["shard"] = json!({"id": {"index": 0, "count": 2}, "identities": []});
    dir.write("shard.json", shard.to_string());
    fails(
        &["report", "out/one", "shard.json"],
        &["`loadgen merge`", remedy],
    );

    fs::remove_file(dir.path("out/one/result.json")).unwrap();
    fails(&["report", "out"], &["out/one/result.json: ", remedy]);
}

#[test]
fn compare_reports_a_candidate_that_no_longer_passes() {
    let dir = simulated(&[
        ("a", &[]),
        ("b", &["--seed=2"]),
        ("failed", &["--set=limit=1ms", "--seed=3"]),
        ("failed-too", &["--set=limit=1ms", "--seed=4"]),
    ]);
    let last_line = |arguments: &str| {
        let arguments = Vec::from_iter(["compare"].into_iter().chain(arguments.split(' ')));
        stdout(&dir, &arguments).lines().last().unwrap().to_owned()
    };
    let lost = "passed, but the candidate failed";
    assert_eq!(last_line("a failed"), format!("the baseline {lost}"));
    assert_eq!(
        last_line("a failed --threshold=50"),
        format!("PASS no regression beyond 50 %; the baseline {lost}")
    );
    assert_eq!(last_line("a b failed"), format!("every baseline {lost}"));
    assert_eq!(
        last_line("a failed-too failed"),
        format!("1 of 2 baselines {lost}")
    );
    for runs in ["a b", "failed a", "failed failed-too"] {
        let line = last_line(&format!("{runs} --threshold=50"));
        assert_eq!(line, "PASS no regression beyond 50 %");
    }
}

#[test]
fn declared_parameter_named_agents_explains_a_different_scenario() {
    let scenario = SCENARIO
        .replace("parameters = {", "parameters = { agents = 10,")
        .replace("count = 10", r#"count = "${agents}""#);
    let dir = TestDir::with_scenario(&scenario);
    dir.call(&["sim", "s.toml", "--out=a"]);
    dir.call(&["sim", "s.toml", "--out=b", "--set=agents=5"]);
    let table = table(&dir, &["a", "b"]);
    assert_eq!(column(&table, "agents"), ["10", "5"]);
    assert_eq!(column(&table, "notes"), [""; 0]);
}

#[test]
fn run_without_syncs_has_no_numbers_and_interrupts_the_line() {
    let dir = simulated(&[("a", &["--set=delay=1s"]), ("c", &["--set=delay=3s"])]);
    let outage = r#"timeline = [{ at = "0s", do.inject = { name = "down", fault = 503 } },"#;
    dir.write("outage.toml", SCENARIO.replace("timeline = [", outage));
    dir.call(&["sim", "outage.toml", "--set=delay=2s", "--out=b"]);

    let table = table(&dir, &["a", "b", "c"]);
    assert_eq!(table[2][2..5], ["-"; 3]);
    let page = report(&dir, "html", &["a", "b", "c"]);
    assert!(page.contains("1 run without syncs has no points"));
    assert!(lines(&page).is_empty());
    assert!(!lines(&report(&dir, "html", &["a", "c"])).is_empty());
}

#[test]
fn edited_load_gets_a_note_although_a_parameter_differs_too() {
    let dir = simulated(&[("a", &[])]);
    let notes = |text: String, assignment: &str| {
        dir.write("edited.toml", text);
        dir.call(&["sim", "edited.toml", "--out=b", "--set", assignment]);
        column(&table(&dir, &["a", "b"]), "notes")
    };
    let faster = SCENARIO.replace("count = 10", "count = 10, tempo = 0.5");
    for assignment in ["limit=9s", "delay=200ms"] {
        let noted = notes(faster.clone(), assignment);
        assert_eq!(noted, ["", "scenario: different populations"]);
        for same_load in [
            format!("# A comment.\n{SCENARIO}"),
            SCENARIO.replace("percentile = 50", "percentile = 90"),
            SCENARIO.replace("\"10m\"", "\"600s\""),
            SCENARIO.replace("100ms", "150ms"),
        ] {
            assert_eq!(notes(same_load, assignment), [""; 0]);
        }
    }

    notes(faster, "limit=9s");
    copy(&dir, "older.json", |result| {
        let details = result["details"].as_object_mut().unwrap();
        details.remove("written_load").unwrap();
    });
    assert_eq!(column(&table(&dir, &["older.json", "b"]), "notes"), [""; 0]);
}

#[test]
fn charts_mark_only_the_run_that_failed() {
    let dir = TestDir::with_scenario(SCENARIO);
    let each = ["--each=delay=100ms,2s", "--each=limit=1s,10s"];
    let output = dir.call(&[&["sim", "s.toml", "--out=out"][..], &each].concat());
    assert!(output.assert_verdict(1, "FAIL").contains("1 of 4 runs"));
    let page = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert!(!page.contains("band failed"));
    let halos = page.matches("<path class=\"failed\" d=\"M").count();
    assert_eq!(halos, page.matches("<figure>").count());
}
