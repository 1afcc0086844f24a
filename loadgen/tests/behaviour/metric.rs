//! The `metric` expectation in whole runs. `fleet::live::observer` tests its rules, and
//! `e2e/reference_portal` tests real leaks.

use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

use protocol::time::Timestamp;
use results::Verdict;

use super::observe::Exporter;
use super::program::{ENROLLED, RunningProcess, TestDir, now, scenario_expecting};

const AT_MOST_80: &str = r#"metric = { name = "db_connections", at_most = 80 }"#;
const OPTIONAL: &str = "optional = [\"observe\"]";

fn directory(top: &str, metric: &str) -> TestDir {
    let scenario = scenario_expecting(&format!("{ENROLLED}\n[[expect]]\n{metric}"));
    let scenario = scenario.replace("duration = \"2s\"", "duration = \"12s\"");
    TestDir::with_scenario(&format!("{top}\n{scenario}"))
}

fn read(dir: &TestDir, file: &str) -> String {
    fs::read_to_string(dir.path(file)).unwrap()
}

#[test]
fn failure_has_the_same_value_in_every_output() {
    let exporter = Exporter::with_body("db_connections 80.5\n");
    let dir = directory("", AT_MOST_80);
    let output = dir.run(&[&exporter.option(), "--duration=1h", "--abort-on-failure"]);
    let reason = output.assert_verdict(1, "FAIL");
    assert!(reason.contains("80.5"), "{reason}");
    assert!(output.stdout.contains("db_connections reached 80.5 at "));

    let view = dir.call(&["view", "out"]).stdout;
    let page = read(&dir, "out/report.html");
    assert!(page.contains("upper limit") && page.contains("highest read"));
    for text in [view, page, read(&dir, "out/junit.xml")] {
        assert!(text.contains("80.5 (the highest of "), "{text}");
        assert!(!text.contains("80.5 times"), "{text}");
    }
}

#[test]
fn without_observe_it_is_announced_or_skipped() {
    for command in ["run", "sim"] {
        let arguments = [command, "s.toml", "--out=out"];
        let dir = directory("", AT_MOST_80);
        let output = dir.call(&arguments);
        let reason = output.assert_verdict(5, "NO_DATA");
        assert!(reason.contains("--observe"), "{reason}");
        assert!(output.stderr.contains("this run cannot end in PASS"));
        assert_eq!(dir.result().expectations[1].verdict, Verdict::NoData);

        let dir = directory(OPTIONAL, AT_MOST_80);
        let output = dir.call(&arguments);
        output.assert_verdict(0, "PASS");
        assert!(output.stdout.contains("skipped as optional: 1 expectation"));
        assert!(!output.stderr.contains("cannot end in PASS"));
        assert_eq!(dir.result().expectations[1].verdict, Verdict::Skipped);
    }
}

#[test]
fn only_allow_empty_excuses_a_series_that_the_page_lacks() {
    let exporter = Exporter::with_body("jvm_threads 3\n");
    let optional = directory(OPTIONAL, AT_MOST_80);
    let may_be_empty = AT_MOST_80.replace(" }", ", allow_empty = true }");
    let allowed = directory("", &may_be_empty);
    let unread = directory("", &may_be_empty);
    let broken = Exporter::with_body("<html>");

    let runs = [
        (optional.start(&[&exporter.option()]), 5, "NO_DATA"),
        (allowed.start(&[&exporter.option()]), 0, "PASS"),
        (unread.start(&[&broken.option()]), 5, "NO_DATA"),
    ];
    for (run, code, verdict) in runs {
        run.wait().assert_verdict(code, verdict);
    }
}

#[test]
fn merge_evaluates_the_reads_of_the_one_shard_that_has_them() {
    let exporter = Exporter::with_body("db_connections 7\n");
    let dir = directory(OPTIONAL, AT_MOST_80);
    let now = agent_core::port::Clock::now(&agent_drive::SystemClock::start());
    let start_at = Timestamp::from_unix_ms(now.wall.unix_ms() + 10_000);
    let shards = [0, 1].map(|index| {
        let mut command = dir.loadgen(&[
            "run",
            "s.toml",
            &format!("--shard={index}/2"),
            &format!("--start-at={start_at}"),
            &format!("--out={index}"),
        ]);
        RunningProcess::start(command.args((index == 1).then(|| exporter.option())))
    });
    for shard in shards {
        shard.wait().assert_verdict(5, "NO_DATA");
    }
    dir.call(&["merge", "0", "1", "--out=out"])
        .assert_verdict(0, "PASS");
    assert_eq!(dir.result().expectations[1].verdict, Verdict::Pass);
}

#[test]
fn errors_in_the_table_are_explained() {
    for (keys, message) in [
        ("name = 'a'", "has no limit"),
        ("name = 'a', at_most = 1, at_least = 0", "several limits"),
        ("name = 'rate(a[1m])', at_most = 1", "PromQL"),
        ("name = 'a', at_most = '80'", "a size such as"),
        ("name = 'a', at_most = nan", "a size such as"),
        ("name = 'a', at_most = '512mib'", "in one of KiB, MiB"),
        ("name = 'a', grows_at_most = '20'", "`%` is missing"),
        ("name = 'a', grows_at_most = 20", "a percentage"),
        ("name = 'a', grows_at_most = '-5%'", "a percentage"),
        ("name = 'a', at_most = 1, population = 'nodes'", "not apply"),
    ] {
        let output = directory("", &format!("metric = {{ {keys} }}")).call(&["check", "s.toml"]);
        assert_eq!(output.status.code(), Some(2), "{keys}: {output:#?}");
        assert!(output.stderr.contains(message), "{keys}: {output:#?}");
    }

    let valid = "metric = { name = 'a_bytes', at_most = '1.5 GiB' }";
    let output = directory("", valid).call(&["explain", "s.toml"]);
    assert!(output.stdout.contains("a_bytes is at most 1.5 GiB"));
    assert!(!output.stdout.contains("cannot pass"), "{output:#?}");
}

#[test]
fn each_run_of_a_suite_evaluates_its_own_reads() {
    let exporter = Exporter::with_body("db_connections 7\n");
    let dir = directory(OPTIONAL, AT_MOST_80);
    let output = dir.run(&[&exporter.option(), "--each=agents=2,3"]);
    assert_eq!(output.status.code(), Some(0), "{output:#?}");
    assert!(!output.stderr.contains("skipped"), "{output:#?}");
    let results = dir.entries().into_iter();
    let results: Vec<_> = results.filter(|it| it.ends_with("result.json")).collect();
    assert_eq!(results.len(), 2, "{results:?}");
    for result in results {
        assert!(read(&dir, &result).contains("db_connections is at most 80: 7 ("));
    }
}

#[test]
fn errors_in_the_last_second_of_a_run_do_not_pass() {
    let first_read = OnceLock::new();
    let exporter = Exporter::with_page(move || {
        let elapsed = now() - *first_read.get_or_init(now);
        let has_failed = elapsed > Duration::from_millis(8_100);
        format!("errors_total {}\n", if has_failed { 500 } else { 0 })
    });
    let dir = directory("", "metric = { name = 'errors_total', at_most = 0 }");
    let output = dir.run(&[&exporter.option(), "--duration=9s"]);
    // On a busy machine, the last read can be too late to prove a failure.
    let has_risen = ["errors_total reached ", "had risen beyond the limit"];
    assert!(
        has_risen.iter().any(|it| output.stdout.contains(it)),
        "{output:#?}"
    );
    assert_ne!(dir.result().verdict, Verdict::Pass);
}
