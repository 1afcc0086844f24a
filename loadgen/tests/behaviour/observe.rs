//! `--observe`: endpoints that misbehave, credentials, and the other commands. `e2e/dashboards`
//! tests real exporters and the charts.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};

use protocol::time::Timestamp;
use results::RunResult;
use results::run::ObservedTarget;

use super::portal::Portal;
use super::program::{ENROLLED, RunningProcess, TestDir, scenario_expecting};

/// An HTTP server on loopback.
pub(super) struct Exporter {
    address: SocketAddr,
    /// The head of each request, in lower case.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Exporter {
    /// Sends the same bytes to each request. It never closes a connection, so an incomplete
    /// response hangs.
    fn sending(response: String) -> Self {
        Self::responding(move || response.clone())
    }

    fn responding(response: impl Fn() -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let exporter = Self {
            address: listener.local_addr().unwrap(),
            requests: Arc::default(),
        };
        let requests = Arc::clone(&exporter.requests);
        std::thread::spawn(move || {
            let mut connections = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<_> = lines.take_while(|it| !it.is_empty()).collect();
                requests
                    .lock()
                    .unwrap()
                    .push(head.join("\n").to_lowercase());
                // The client closes the connection if the response is too large.
                let _ = stream.write_all(response().as_bytes());
                connections.push(stream);
            }
        });
        exporter
    }

    pub(super) fn with_body(body: &str) -> Self {
        let body = body.to_owned();
        Self::with_page(move || body.clone())
    }

    pub(super) fn with_page(page: impl Fn() -> String + Send + 'static) -> Self {
        Self::responding(move || {
            let body = page();
            let length = body.len();
            format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}")
        })
    }

    pub(super) fn option(&self) -> String {
        format!("--observe=http://{}/metrics", self.address)
    }
}

fn small_run() -> TestDir {
    TestDir::with_scenario(&scenario_expecting(ENROLLED))
}

fn targets(dir: &TestDir) -> Vec<ObservedTarget> {
    let result = RunResult::read(&fs::read(dir.path("out/result.json")).unwrap()).unwrap();
    result.details.observed.targets
}

#[test]
fn failed_reads_are_explained_and_leave_the_verdict_alone() {
    let elsewhere = Exporter::with_body("process_open_fds 1\n");
    let empty =
        |head: &str| Exporter::sending(format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n"));
    let cases = [
        (
            Exporter::sending(String::new()),
            "no complete response within 5 s",
        ),
        (
            Exporter::sending(
                "HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\nprocess_open_fds 1".to_owned(),
            ),
            "no complete response within 5 s",
        ),
        (
            Exporter::with_body(&"a 1\n".repeat(3 << 20)),
            "the response is larger than 8 MiB",
        ),
        (
            Exporter::with_body("<html>Sign in</html>"),
            "the response has no metrics",
        ),
        (empty("503 Unavailable"), "HTTP 503"),
        (
            empty(&format!(
                "302 Found\r\nlocation: http://{}/",
                elsewhere.address
            )),
            "HTTP 302, redirected to",
        ),
    ];
    let options: Vec<String> = cases.iter().map(|(it, _)| it.option()).collect();
    let mut arguments: Vec<&str> = options.iter().map(String::as_str).collect();
    arguments.push("--duration=9s");
    let dir = small_run();
    let output = dir.run(&arguments);
    output.assert_verdict(0, "PASS");
    let page = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert_eq!(targets(&dir).len(), cases.len());
    for (target, (_, error)) in targets(&dir).iter().zip(&cases) {
        assert!(
            target.series.is_empty() && target.missing.is_empty(),
            "{target:?}"
        );
        let note = format!("note: --observe {}: no metrics: ", target.url);
        let mut lines = output.stderr.lines();
        assert!(
            lines.any(|it| it.starts_with(&note) && it.contains(error)),
            "{error}: {output:#?}"
        );
        assert!(page.contains(error), "{error}");
    }
    assert!(elsewhere.requests.lock().unwrap().is_empty());
}

#[test]
fn first_failure_is_printed_at_once_and_kept_after_an_interrupt() {
    let silent = Exporter::sending(String::new());
    let dir = small_run();
    let mut run = dir.start(&[&silent.option(), "--duration=1h"]);
    run.wait_for_line("no complete response within 5 s (first read)");
    run.signal("-INT");
    assert_eq!(run.wait().status.code(), Some(130));
    let target = &targets(&dir)[0];
    assert_eq!(target.failed_reads.unwrap().count, target.reads);
}

#[test]
fn credentials_reach_only_their_own_server() {
    let exporter =
        Exporter::with_body("process_open_fds{echo=\"s3cret/Pw9\",query=\"Query-key-7\"} 7\n");
    let portal = Portal::plain();
    let dir = small_run();
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&[
        &format!("--portal={}", portal.running.agents_url),
        "--tokens=tokens",
        "--header=X-Gateway: only-for-the-portal",
        &format!(
            "--observe=http://ann:s3cret%2FPw9@{}/m?token=Query-key-7",
            exporter.address
        ),
        "--observe-header=X-Scope: tenant-1",
        "--log=trace",
        "--duration=4s",
    ]);
    output.assert_verdict(0, "PASS");
    let request = exporter.requests.lock().unwrap()[0].clone();
    assert!(
        request.starts_with("get /m?token=query-key-7 "),
        "{request}"
    );
    let basic = "YW5uOnMzY3JldC9Qdzk=";
    assert!(
        request.contains(&format!("authorization: basic {}", basic.to_lowercase())),
        "{request}"
    );
    assert!(
        request.contains("x-scope: tenant-1") && !request.contains("gateway"),
        "{request}"
    );

    assert_eq!(
        targets(&dir)[0].url,
        format!("http://{}/m?…", exporter.address)
    );
    assert!(targets(&dir)[0].series[0].values.contains(&Some(7.0)));
    let files = ["result.json", "report.html", "junit.xml"];
    let files = files.map(|it| fs::read_to_string(dir.path("out").join(it)).unwrap());
    for text in files.iter().chain([&output.stdout, &output.stderr]) {
        for secret in ["s3cret", "Query-key-7", "ann:", basic] {
            assert!(!text.contains(secret), "{secret}: {text}");
        }
    }
}

#[test]
fn invalid_options_are_rejected_before_anything_starts() {
    let exporter = Exporter::with_body("a 1\n");
    let valid = exporter.option();
    let with_password = valid.replace("//", "//ann:s3cret@");
    // A server of this test under an address that does not count as loopback.
    let not_loopback = with_password.replace("127.0.0.1", "0.0.0.0");
    let many: Vec<String> = (0..9).map(|it| format!("{valid}{it}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let dir = small_run();
    for (arguments, error) in [
        (
            &[not_loopback.as_str()][..],
            "is not on this machine; if you are authorized to read it, add --i-own-this-target",
        ),
        (
            &[&valid, &with_password.replace("s3cret", "s3cret/x")],
            "--observe: URL 2 is invalid: it has",
        ),
        (
            &[&with_password.replace("http://", "")],
            "--observe: URL 1 is invalid: expected http://",
        ),
        (
            &[&valid, "--observe-series=a,b"],
            "--observe-series: \"a,b\" is not a series",
        ),
        (
            &[
                &with_password,
                "--observe-header=Authorization: Bearer s3cret",
            ],
            "has credentials of its own",
        ),
        (&many, "at most 8 URLs"),
    ] {
        let output = dir.run(arguments);
        output.assert_usage_error(&[error]);
        assert!(!output.stderr.contains("s3cret"), "{output:#?}");
    }
    for (command, reason) in [
        (&["sim", "s.toml"][..], "virtual time has no real target"),
        (
            &[
                "kubernetes",
                "run",
                "s.toml",
                "--shards=1",
                "--image=i",
                "--print",
            ],
            "the pods do not read",
        ),
    ] {
        let output = dir.call(&[command, &[&with_password]].concat());
        assert_eq!(output.status.code(), Some(2));
        assert!(
            output.stderr.contains(reason) && !output.stderr.contains("s3cret"),
            "{output:#?}"
        );
    }
    assert_eq!(dir.entries(), ["s.toml".to_owned()].into());
    assert!(exporter.requests.lock().unwrap().is_empty());
    dir.run(&[&valid, "--i-own-this-target"])
        .assert_verdict(0, "PASS");
}

#[test]
fn merge_keeps_the_series_of_each_shard_apart() {
    let exporter = Exporter::with_body("process_open_fds 7\n");
    let dir = small_run();
    let now = agent_core::port::Clock::now(&agent_drive::SystemClock::start());
    let start_at = Timestamp::from_unix_ms(now.wall.unix_ms() + 10_000);
    let shards = [1, 0].map(|index| {
        RunningProcess::start(&mut dir.loadgen(&[
            "run",
            "s.toml",
            "--duration=4s",
            &format!("--shard={index}/2"),
            &format!("--start-at={start_at}"),
            &format!("--out={index}"),
            &exporter.option(),
        ]))
    });
    for shard in shards {
        shard.wait().assert_verdict(5, "NO_DATA");
    }
    dir.call(&["merge", "1", "0", "--out=out"])
        .assert_verdict(0, "PASS");
    let targets = targets(&dir);
    let shards: Vec<_> = targets.iter().map(|it| it.shard).collect();
    assert_eq!(shards, [Some(0), Some(1)]);
    for target in targets {
        assert!(
            target.series[0]
                .values
                .iter()
                .flatten()
                .all(|it| *it == 7.0),
            "{target:?}"
        );
    }
}
