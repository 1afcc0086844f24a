//! Uses the API as a portal's own tests would.

#![cfg(test)]

use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use load_test::{ErrorKind, LoadTest, Outcome, ReportFormat, Target, Verdict};
use mock_portal::{Config, Server};
use portal_core::Settings;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// It tolerates a busy machine.
const SMALL: &str = r#"
name = "small"
duration = "4s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }

[[population]]
name = "nodes"
count = 3
tempo = 0.01
node = { boot_time = "0s" }

[[expect]]
share = { endpoint = "enroll", outcome = "ok", at_least = 1.0 }
"#;

fn saved(outcome: &Outcome) -> Value {
    let directory = tempfile::tempdir().unwrap();
    let file = outcome.save(directory.path().join("new")).unwrap();
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

#[test]
fn every_shipped_scenario_runs_without_a_failure() {
    for name in LoadTest::shipped_names() {
        let outcome = LoadTest::shipped(name).unwrap().agents(12).simulate();
        let outcome = outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
        // Statistical expectations need more agents.
        assert!(
            matches!(outcome.verdict(), Verdict::Pass | Verdict::NoData),
            "{name}: {outcome}"
        );
    }
}

#[test]
fn adjustments_reach_the_result() {
    let test = LoadTest::shipped("steady")
        .unwrap()
        .agents(7)
        .seed(9)
        .tempo(0.1);
    let test = test
        .duration(Duration::from_secs(200))
        .ramp(Duration::from_secs(30));
    let result = saved(&test.simulate().unwrap());
    assert_eq!(result["fleet"]["enrolled"], 7);
    assert_eq!(
        result["run"]["overrides"],
        json!({"--agents": "7", "--seed": "9", "--tempo": "0.1", "--duration": "200000ms", "--ramp": "30s"})
    );
}

#[tokio::test]
async fn live_run_works_inside_an_async_test() {
    LoadTest::from_toml(SMALL)
        .run(&Target::mock())
        .unwrap()
        .assert_passed();
}

/// A gateway that rejects every request, and quotes its credential.
async fn serve_quoting_gateway(listener: tokio::net::TcpListener) {
    let body = r#"{"code": "internal", "detail": "shared-with-the-edge-7 is wrong"}"#;
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/problem+json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    while let Ok((mut stream, _)) = listener.accept().await {
        let _ = stream.read(&mut [0; 1]).await;
        let _ = stream.write_all(response.as_bytes()).await;
        let _ = stream.shutdown().await;
        // Closing with unread data would reset the connection.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_portal_fails_the_test_and_no_output_has_the_credential() {
    let portal = Server::start(Config::new(Settings::of_seed(1)))
        .await
        .unwrap();
    let target = Target::portal(&portal.agents_url).control(&portal.lab_url);
    LoadTest::from_toml(SMALL)
        .run(&target)
        .unwrap()
        .assert_passed();

    let gateway = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::portal(format!("http://{}", gateway.local_addr().unwrap()))
        .control(&portal.lab_url)
        .header("X-Origin-Verify", "shared-with-the-edge-7");
    tokio::spawn(serve_quoting_gateway(gateway));
    let outcome = LoadTest::from_toml(SMALL).seed(2).run(&target).unwrap();
    assert_eq!(outcome.verdict(), Verdict::Fail, "{outcome}");
    let panic = catch_unwind(AssertUnwindSafe(|| outcome.assert_passed())).unwrap_err();
    let message = panic.downcast::<String>().unwrap();
    assert!(
        message.ends_with(&format!("FAIL {}\n", outcome.reason())),
        "{message}"
    );

    let result = saved(&outcome).to_string();
    assert!(result.contains("[redacted] is wrong"), "{outcome}");
    let formats = [
        ReportFormat::Html,
        ReportFormat::Junit,
        ReportFormat::Markdown,
        ReportFormat::Csv,
    ];
    let reports = formats.map(|format| outcome.report(format));
    for text in reports
        .into_iter()
        .chain([result, *message, format!("{target:?}")])
    {
        assert!(
            !text.is_empty() && !text.contains("with-the-edge"),
            "{text}"
        );
    }
}

#[test]
fn invalid_input_is_an_error_that_names_it() {
    let small = || LoadTest::from_toml(SMALL);
    // Nothing is served there.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let portal = || Target::portal(&url);
    for (error, expected) in [
        (LoadTest::shipped("stedy").err(), "steady"),
        (
            LoadTest::from_file("missing.toml").err(),
            "missing.toml: cannot read",
        ),
        (
            LoadTest::from_toml(SMALL.replace("4s", "soon"))
                .simulate()
                .err(),
            "scenario:3:",
        ),
        (small().agents(0).simulate().err(), "agents"),
        (small().tempo(f64::NAN).simulate().err(), "tempo: "),
        (small().ramp(Duration::ZERO).simulate().err(), "ramp: "),
        (small().duration(Duration::MAX).simulate().err(), "duration"),
        (
            small().run(&Target::mock().tokens("tokens.jsonl")).err(),
            "takes no settings",
        ),
        (
            small().run(&portal().api_key_file("key")).err(),
            "needs `Target::manager`",
        ),
        (
            small().run(&portal().control_header("a", "b")).err(),
            "needs `control`",
        ),
        (small().run(&portal().control("cmd:")).err(), "control: "),
        (
            small().run(&Target::manager(&url).dialect("d.toml")).err(),
            "need `Target::portal`",
        ),
    ] {
        let error = error.unwrap_or_else(|| panic!("no error for {expected}"));
        assert_eq!(error.kind(), ErrorKind::Input, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn unwritable_directory_is_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let outcome = LoadTest::from_toml(SMALL).simulate().unwrap();
    assert_eq!(
        outcome.save(file.path()).unwrap_err().kind(),
        ErrorKind::Output
    );
}

#[test]
fn runs_that_start_together_get_different_ids() {
    let threads =
        [(); 4].map(|()| std::thread::spawn(|| [(); 5].map(|()| fleet::setup::external::run_id())));
    let ids: std::collections::BTreeSet<_> = threads
        .into_iter()
        .flat_map(|thread| thread.join().unwrap())
        .collect();
    assert_eq!(ids.len(), 20);
}

#[test]
fn outcome_has_the_numbers_of_the_run() {
    let test = LoadTest::from_toml(
        r#"
name = "numbers"
duration = "5m"
population = [{ name = "nodes", count = 4 }]
timeline = [
  { at = "0s", do.inject = { name = "slow", fault.delay = "2s", when.endpoint = "enroll" } },
  { at = "2m", do.inject = { name = "error", fault.page = 502, when.endpoint = "sync", times = 1 } },
]
expect = [
  { enrolled = { exactly = "all" } },
  { latency = { of = "response", endpoint = "enroll", percentile = 50, at_most = "500ms" } },
]
"#,
    );
    let outcome = test.simulate().unwrap();
    let enrollments = outcome.requests("enroll").unwrap();
    assert_eq!((enrollments.count, enrollments.errors), (4, 0));
    assert_eq!(enrollments.p50.unwrap().as_secs(), 2);
    assert_eq!(outcome.requests("sync").unwrap().errors, 4);
    assert_eq!(outcome.requests("check-in"), None);
    let results = outcome
        .expectations()
        .map(|it| (it.verdict, it.value.unwrap().round(), it.limit));
    assert_eq!(
        results.collect::<Vec<_>>(),
        [(Verdict::Pass, 4.0, 4.0), (Verdict::Fail, 2.0, 0.5)]
    );
    assert_eq!(outcome.to_json().parse::<Value>().unwrap(), saved(&outcome));
}

#[test]
fn declared_failure_passes() {
    let test = LoadTest::from_toml(format!("{SMALL}[[expect]]\nenrolled = {{ exactly = 0 }}"));
    assert_eq!(test.simulate().unwrap().verdict(), Verdict::Fail);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("declarations.toml");
    let test = test.declarations(&file);
    assert_eq!(test.simulate().unwrap_err().kind(), ErrorKind::Input);
    let declaration =
        r#"expected_failure = [{ check = "no agents are enrolled", reason = "They enroll." }]"#;
    std::fs::write(file, declaration).unwrap();
    for outcome in [test.simulate().unwrap(), test.run(&Target::mock()).unwrap()] {
        outcome.assert_passed();
        assert!(outcome.reason().contains("1 expected failure"), "{outcome}");
        assert_eq!(
            outcome.expectations().last().unwrap().verdict,
            Verdict::NoData
        );
    }
}
