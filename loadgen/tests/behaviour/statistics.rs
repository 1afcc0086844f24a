//! Tests that statistics and verdict lines are not misleading.

use std::fs;

use super::program::TestDir;

/// Twenty agents that enroll within 70 s, with these timeline steps.
fn scenario(top_level: &str, steps: &str) -> TestDir {
    let dir = TestDir::new();
    dir.write(
        "s.toml",
        format!(
            r#"
name = "statistics"
duration = "10m"
referees = []
{top_level}
population = [{{ name = "nodes", count = 20, arrival.ramp.over = "70s", node.boot_time = "0s" }}]
portal.document = {{ release = "2026.11.1", agent_version = "1.4.0" }}
timeline = [{steps}]
expect = [{{ enrolled.exactly = "all" }}]
"#
        ),
    );
    dir
}

fn fault(at: &str, rule: &str) -> String {
    format!(r#"{{ at = "{at}", do.inject = {{ name = "f", {rule} }} }}"#)
}

fn verdict(dir: &TestDir) -> String {
    dir.call(&["sim", "s.toml", "--out=out"])
        .assert_verdict(0, "PASS")
        .to_owned()
}

/// The cells of the lines that start with `enroll`, separated by single spaces.
fn enroll_rows(text: &str) -> Vec<String> {
    let rows = text
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    rows.filter(|row| row.trim_start_matches("| ").starts_with("enroll "))
        .collect()
}

#[test]
fn warm_up_enrollments_have_own_percentiles() {
    let slow = |delay: &str| {
        let rule = format!(r#"fault.delay = "{delay}", when.endpoint = "enroll", lasts = "55s""#);
        scenario(r#"warm_up = "60s""#, &fault("0s", &rule))
    };
    let dir = slow("2s");
    let sim_output = dir.call(&["sim", "s.toml", "--out=out"]);
    let late = dir.result().figures.endpoints[protocol::endpoint::Endpoint::Enroll].ended;
    assert!((1..10).contains(&late), "{late}");
    let rows = enroll_rows(&sim_output.stdout);
    assert!(
        rows[0].starts_with("enroll 20 ") && rows[0].contains(" 0 2.03 s "),
        "{rows:?}"
    );
    assert!(
        rows[1].starts_with(&format!("enroll {late} ")) && !rows[1].contains('~'),
        "{rows:?}"
    );

    let output = |arguments: &[&str]| dir.call(arguments).stdout;
    let rows = enroll_rows(&output(&["report", "out", "--format=markdown"]));
    assert!(
        rows[1].starts_with("| enroll | 20 |") && rows[1].contains("2.03 s"),
        "{rows:?}"
    );
    assert!(output(&["report", "out", "--format=html"]).contains(">2.03 s<"));
    let median = results::requests::whole_run(&dir.result())[0]
        .response
        .unwrap()
        .p50;
    assert!((2_025_000..2_035_000).contains(&median.0), "{median:?}");
    let row = format!(r#""whole_run","enroll","p50_us",{}"#, median.0);
    assert!(output(&["report", "out", "--format=csv"]).contains(&row));
    let rows = enroll_rows(&output(&["view", "out"]));
    assert!(
        rows.iter().any(|it| it.starts_with("enroll 20 2.03 s")),
        "{rows:?}"
    );

    let slower = slow("4s");
    verdict(&slower);
    let rows = enroll_rows(&output(&[
        "compare",
        "out",
        slower.path("out").to_str().unwrap(),
    ]));
    assert!(
        rows[0].starts_with("enroll run_p50 2.03 s 4.03 s +98.") && rows[0].ends_with(" worse"),
        "{rows:?}"
    );
}

#[test]
fn pass_with_hanging_portal_is_qualified_in_every_format() {
    let dir = scenario("", &fault("2m", r#"fault.hang = "before""#));
    let line = verdict(&dir);
    let qualifications = [
        " sync requests failed (most often `timed_out_answer`); agents were failing 7",
        "20 of 20 agents were still failing at the end",
    ];
    assert!(qualifications.iter().all(|it| line.contains(it)), "{line}");
    let mut texts = vec![
        fs::read_to_string(dir.path("out/report.html")).unwrap(),
        fs::read_to_string(dir.path("out/junit.xml")).unwrap(),
    ];
    for arguments in [
        &["report", "out", "--format=markdown"][..],
        &["report", "out", "--format=csv"],
        &["view", "out"],
        &["sim", "s.toml", "--json"],
        &["sim", "s.toml", "--seeds=1..2"],
    ] {
        texts.push(dir.call(arguments).stdout);
    }
    for text in texts {
        assert!(text.contains(qualifications[1]), "{text}");
    }
}

#[test]
fn each_kind_of_widespread_failure_is_named() {
    for (at, rule, qualification) in [
        (
            "2m",
            r#"fault.page = 502, when.share = 0.15"#,
            " sync requests failed (most often HTTP 502)",
        ),
        (
            "2m",
            r#"fault.problem = { code = "too_many_requests", retry_after = "240" }, lasts = "30s""#,
            "; agents were failing ",
        ),
        (
            "590s",
            r#"fault.page = 502"#,
            " of 20 agents were still failing at the end",
        ),
        (
            "592s",
            r#"fault.hang = "before""#,
            " requests at the end never got a response",
        ),
    ] {
        let line = verdict(&scenario("", &fault(at, rule)));
        assert!(line.contains(qualification), "{rule}: {line}");
    }
}

#[test]
fn minor_faults_do_not_qualify_verdict() {
    for steps in [
        String::new(),
        fault("2m", r#"fault.page = 502, lasts = "5s""#),
        fault("6m", r#"fault.delay = "300ms""#),
        // A crash aborts the requests in flight.
        fault("2m", r#"fault.delay = "8s", lasts = "20s""#)
            + r#", { at = "130s", do.crash = { share = 1.0, lasts = "5s" } }"#,
    ] {
        assert_eq!(
            verdict(&scenario("", &steps)),
            "PASS 1 expectation passed",
            "{steps}"
        );
    }
}
