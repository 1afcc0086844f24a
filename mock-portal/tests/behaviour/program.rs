//! Tests of the binary: the ready line, signals, exit codes and one-line errors.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::net::TcpStream;

use super::client::{Message, address, exchange, post};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_mock-portal");

pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// A panic in a task does not change a program's exit code.
fn assert_no_panic(stderr: &[u8]) {
    let stderr = String::from_utf8_lossy(stderr);
    assert!(!stderr.contains("panicked at"), "{stderr}");
}

fn run(arguments: &[&str]) -> Output {
    let output = command(arguments).output().unwrap();
    assert_no_panic(&output.stderr);
    output
}

/// Runs a command that is expected to fail, and returns its exit code and stderr.
pub(crate) fn run_failing(arguments: &[&str]) -> (Option<i32>, String) {
    let output = run(arguments);
    assert!(output.stdout.is_empty(), "{arguments:?} wrote to stdout");
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

/// A running `mock-portal serve`. Dropping it kills the process.
pub(crate) struct PortalProcess {
    child: Child,
    pub(crate) ready: Value,
}

impl PortalProcess {
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        let ready = serde_json::from_str(&line).unwrap_or_else(|_| {
            let mut stderr = String::new();
            child
                .stderr
                .take()
                .unwrap()
                .read_to_string(&mut stderr)
                .unwrap();
            panic!("no ready line but {line:?}: {stderr}")
        });
        Self { child, ready }
    }

    pub(crate) fn on_free_ports(arguments: &[&str]) -> Self {
        let serve_args = ["serve", "--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0"];
        Self::start(command(&serve_args).args(arguments))
    }

    pub(crate) fn url(&self, field: &str) -> &str {
        self.ready[field].as_str().unwrap()
    }

    pub(crate) fn stop(self, signal: &str) -> (ExitStatus, String) {
        let sent = Command::new("sh")
            .args(["-c", "kill $0 $1", signal, &self.child.id().to_string()])
            .status()
            .unwrap();
        assert!(sent.success());
        self.wait()
    }

    /// Waits for the process to exit, and returns its status and stderr.
    pub(crate) fn wait(mut self) -> (ExitStatus, String) {
        let status = self.child.wait().unwrap();
        let mut stderr = String::new();
        self.child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut stderr)
            .unwrap();
        assert_no_panic(stderr.as_bytes());
        (status, stderr)
    }
}

impl Drop for PortalProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(mut pipe) = self.child.stderr.take()
            && !std::thread::panicking()
        {
            let mut stderr = Vec::new();
            pipe.read_to_end(&mut stderr).unwrap();
            assert_no_panic(&stderr);
        }
    }
}

#[test]
fn prints_ready_line_and_exits_on_signal() {
    for signal in ["-TERM", "-INT"] {
        let portal = PortalProcess::on_free_ports(&["--seed", "7"]);
        let port = address(portal.url("agents_url")).port();
        assert_eq!(
            portal.url("agents_url"),
            format!("http://127.0.0.1:{port}/agent/v1")
        );
        assert_eq!(
            portal.url("manager_url"),
            format!("http://127.0.0.1:{port}")
        );
        assert!(portal.url("lab_url").ends_with("/_lab/v1"));
        let key = &portal.ready["release_keys"][0];
        assert_eq!(
            (
                key["id"].as_str().unwrap().len(),
                key["public"].as_str().unwrap().len()
            ),
            (16, 44)
        );
        let field_count = portal.ready.as_object().unwrap().len();
        assert_eq!(field_count, 4, "plain http has no CA");
        let (status, stderr) = portal.stop(signal);
        assert_eq!(status.code(), Some(0), "{signal}: {stderr}");
    }
}

#[test]
fn generates_completions_and_man_pages() {
    let bash = String::from_utf8(run(&["completions", "bash"]).stdout).unwrap();
    for fragment in ["serve", "keys", "token", "--lab-token", "strict"] {
        assert!(bash.contains(fragment), "{fragment}: {bash}");
    }
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("pages");
    let output = run(&["man", pages.to_str().unwrap()]);
    let files = String::from_utf8(output.stdout).unwrap();
    assert_eq!(files.lines().count(), 28, "{files}");
    for file in files.lines() {
        let page = std::fs::read_to_string(file).unwrap();
        assert!(page.contains("\n.TH mock"), "{file}: {page}");
        assert!(
            page.contains("\\fBMOCK_PORTAL_LOG\\fR environment variable"),
            "{file}: {page}"
        );
    }
    let main = std::fs::read(pages.join("mock-portal.1")).unwrap();
    assert_eq!(main, run(&["man"]).stdout);
    let main = String::from_utf8(main).unwrap();
    assert!(
        main.contains("\n.SH \"EXIT STATUS\"\n.nf\n  0  done\n"),
        "{main}"
    );
}

#[test]
fn profiles_describe_http_checks_and_manager_behaviour() {
    let stdout = String::from_utf8(run(&["profiles"]).stdout).unwrap();
    for line in [
        "requires exactly one Host (RFC 9112, 3.2)",
        "accepts the HTTP variations that `strict` rejects",
        "X-Forwarded-For",
        "byte for byte",
        "even with a valid key",
    ] {
        assert_eq!(stdout.matches(line).count(), 1, "{line}: {stdout}");
    }
}

#[test]
fn fails_if_stdout_cannot_be_written() {
    for arguments in [
        &["--help"][..],
        &["--version"],
        &["man"],
        &["completions", "zsh"],
        &["openapi", "lab"],
    ] {
        let full = std::fs::File::options()
            .write(true)
            .open("/dev/full")
            .unwrap();
        let output = command(arguments).stdout(full).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {stderr}");
        let expected = "standard output cannot be written: No space left on device";
        assert!(stderr.contains(expected), "{arguments:?}: {stderr}");
    }
}

#[test]
fn self_signed_ca_file_exists_only_while_running() {
    let portal = PortalProcess::on_free_ports(&["--tls", "self-signed"]);
    assert!(portal.url("agents_url").starts_with("https://127.0.0.1:"));
    let file = portal.url("ca_pem_file").to_owned();
    assert!(
        std::fs::read_to_string(&file)
            .unwrap()
            .starts_with("-----BEGIN CERTIFICATE-----")
    );
    assert_eq!(portal.stop("-TERM").0.code(), Some(0));
    assert!(!Path::new(&file).exists());
}

#[test]
fn generated_keys_are_usable_and_never_overwritten() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path().join("keys");
    let directory = directory.to_str().unwrap();
    let output = run(&["keys", "make", directory]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let created: Value = serde_json::from_slice(&output.stdout).unwrap();
    let path = |field: &str| created[field].as_str().unwrap().to_owned();

    for (file, mode) in [
        (path("release_key_file"), 0o600),
        (format!("{directory}/tls-key.pem"), 0o600),
        (directory.to_owned(), 0o700),
    ] {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(
            std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            mode,
            "{file}"
        );
    }
    let key_view: Value =
        serde_json::from_slice(&run(&["keys", "show", &path("release_key_file")]).stdout).unwrap();
    assert_eq!(key_view, created["release_keys"][0]);
    let public: Value =
        serde_json::from_slice(&std::fs::read(path("release_keys_file")).unwrap()).unwrap();
    assert_eq!(public["release_keys"], created["release_keys"]);

    let portal = PortalProcess::on_free_ports(&[
        "--release-key",
        &path("release_key_file"),
        "--tls",
        &path("tls"),
    ]);
    assert_eq!(portal.ready["release_keys"], created["release_keys"]);
    assert_eq!(
        portal.ready.get("ca_pem_file"),
        None,
        "a certificate from files has no CA file"
    );
    drop(portal);

    let before = std::fs::read(path("release_key_file")).unwrap();
    let (code, stderr) = run_failing(&["keys", "make", directory]);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("release.key already exists"), "{stderr}");
    assert_eq!(std::fs::read(path("release_key_file")).unwrap(), before);
}

#[test]
fn token_command_prints_json_lines() {
    let mut serve = command(&["serve", "--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0"]);
    let portal = PortalProcess::start(serve.env("MOCK_PORTAL_LAB_TOKEN", "correct-horse"));
    let lab = portal.url("lab_url");
    let arguments = [
        "token",
        "--lab-url",
        lab,
        "--cluster",
        "c",
        "--node",
        "n",
        "--count",
        "3",
        "--servers-per-cluster",
        "2",
    ];
    let output = command(&arguments)
        .env("MOCK_PORTAL_LAB_TOKEN", "correct-horse")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let lines: Vec<Value> = String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let nodes: Vec<_> = lines
        .iter()
        .map(|line| {
            (
                line["cluster_id"].as_str().unwrap(),
                line["node_name"].as_str().unwrap(),
            )
        })
        .collect();
    assert_eq!(nodes, [("c-1", "n-1"), ("c-1", "n-2"), ("c-2", "n-3")]);
    assert!(
        lines
            .iter()
            .all(|line| line["token"].as_str().unwrap().starts_with("pbxe_"))
    );

    let (code, stderr) = run_failing(&arguments);
    assert_eq!(code, Some(1));
    assert!(
        stderr.contains("requires a token") && stderr.contains("Authorization: Bearer"),
        "{stderr}"
    );
    let (status, stderr) = portal.stop("-TERM");
    assert_eq!(status.code(), Some(0));
    assert!(
        !stderr.contains("pbxe_") && !stderr.contains("correct-horse"),
        "a secret is in the log: {stderr}"
    );
}

#[tokio::test]
async fn serves_dialect_from_file() {
    let temporary = tempfile::tempdir().unwrap();
    let file = temporary.path().join("dialect.toml");
    std::fs::write(&file, "base_path = \"/v9\"\nmember_code = \"error\"\n").unwrap();
    let portal = PortalProcess::on_free_ports(&["--dialect", file.to_str().unwrap()]);
    let url = portal.url("agents_url").to_owned();
    assert!(url.ends_with("/v9"), "{url}");
    let mut stream = TcpStream::connect(address(&url)).await.unwrap();
    let response = exchange(&mut stream, &post("/v9/sync", b"{}"))
        .await
        .unwrap();
    assert_eq!(
        (response.status, response.json()["error"].as_str()),
        (401, Some("bad_signature"))
    );
    let response = exchange(&mut stream, &post("/agent/v1/sync", b"{}"))
        .await
        .unwrap();
    assert_eq!(
        (response.status, response.json()["error"].as_str()),
        (404, Some("not_found"))
    );
}

#[tokio::test]
async fn journal_command_lists_and_verifies_requests() {
    let portal = PortalProcess::on_free_ports(&["--journal", "2"]);
    let lab = portal.url("lab_url").to_owned();
    let mut stream = TcpStream::connect(address(portal.url("agents_url")))
        .await
        .unwrap();
    let journal = |extra: &[&str]| {
        let output = run(&[&["journal"], extra, &["--lab-url", &lab]].concat());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let code = output.status.code().unwrap();
        (code, text(output.stdout), text(output.stderr))
    };
    assert_eq!(journal(&["verify", "--at-most", "0"]).0, 0);
    for path in ["/agent/v1/sync", "/agent/v1/rotate-key"] {
        let response = exchange(&mut stream, &post(path, b"{}")).await.unwrap();
        assert_eq!(response.status, 401);
    }

    let (code, lines, _) = journal(&[]);
    let lines: Vec<&str> = lines.lines().collect();
    assert_eq!((code, lines.len()), (0, 2), "{lines:?}");
    assert!(
        lines[1].contains("rotate-key  401 bad_signature  SIGN-3: expected"),
        "{lines:?}"
    );
    let (_, json, _) = journal(&["--json", "--endpoint", "sync"]);
    let entry: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(entry["sequence"], 1);

    let exactly_1 = ["verify", "--endpoint", "rotate-key", "--exactly", "1"];
    let (code, lines, stderr) = journal(&exactly_1);
    assert_eq!((code, lines.lines().count()), (0, 1), "{lines}{stderr}");
    let (code, lines, stderr) = journal(&[&exactly_1[..], &["--code", "ok"]].concat());
    assert_eq!(code, 1, "{stderr}");
    assert!(lines.contains("(its code is bad_signature)"), "{lines}");
    assert!(
        stderr.contains("no request matches, and exactly 1 was expected; request 2 is the nearest"),
        "{stderr}"
    );
    let (code, _, stderr) = journal(&["verify", "--at-least", "2", "--at-most", "1"]);
    assert_eq!(code, 2, "{stderr}");
    let (code, _, stderr) = journal(&[&exactly_1[..], &["--at-most", "1"]].concat());
    assert_eq!(code, 2, "{stderr}");

    // A third request evicts the first.
    exchange(&mut stream, &post("/agent/v1/sync", b"{}")).await;
    let (code, json, stderr) =
        journal(&["verify", "--json", "--endpoint", "sync", "--exactly", "1"]);
    let result: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (code, &result["forgotten"]["count"]),
        (1, &1.into()),
        "{json}"
    );
    assert!(stderr.contains("larger --journal"), "{stderr}");
    let (code, lines, stderr) = journal(&["--node", "n1"]);
    assert_eq!((code, lines.as_str()), (0, ""));
    assert!(stderr.contains("requests=1"), "one was dropped: {stderr}");
}

#[tokio::test]
async fn journal_follow_prints_new_entries() {
    let portal = PortalProcess::on_free_ports(&[]);
    let mut follow = command(&["journal", "--follow", "--lab-url", portal.url("lab_url")]);
    let mut follower = follow.args(["--code", "refused"]).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let mut stream = TcpStream::connect(address(portal.url("agents_url")))
        .await
        .unwrap();
    for number in 1..=2 {
        exchange(&mut stream, &post("/agent/v1/sync", b"{}")).await;
        let line = lines.next().unwrap().unwrap();
        assert!(
            line.trim_start().starts_with(&format!("{number} ")),
            "{line}"
        );
    }
    // The shutdown does not wait for followers, which exit with an error.
    let (status, stderr) = portal.stop("-TERM");
    assert_eq!(status.code(), Some(0), "{stderr}");
    assert_eq!(follower.wait().unwrap().code(), Some(1));
}

fn serve<'a>(extra: &[&'a str]) -> Vec<&'a str> {
    [
        &["serve", "--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0"],
        extra,
    ]
    .concat()
}

#[test]
fn errors_are_one_line_with_matching_exit_code() {
    let portal = PortalProcess::on_free_ports(&[]);
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path().to_str().unwrap().to_owned();
    let file = |name: &str, content: &[u8]| {
        let path = temporary.path().join(name);
        std::fs::write(&path, content).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let dialect = file("dialect.toml", b"\nbase_pth = \"/v9\"\n");
    let not_text = file("not-text", b"\xff\xfe");
    let empty = file("empty", b"");
    let used_address = address(portal.url("agents_url")).to_string();
    let closed_port = "http://127.0.0.1:1/_lab/v1";
    let agents = portal.url("agents_url");

    // Each row has the arguments, the exit code and fragments of the expected message.
    let rows: Vec<(Vec<&str>, i32, Vec<&str>)> = vec![
        (
            vec!["serve", "--listen", &used_address, "--lab", "127.0.0.1:0"],
            1,
            vec![&used_address, "in use", "another port"],
        ),
        (
            vec!["serve", "--listen", "192.0.2.1:0", "--lab", "127.0.0.1:0"],
            1,
            vec!["192.0.2.1:0", "does not have"],
        ),
        (
            vec!["serve", "--listen", "127.0.0.1:0", "--lab", "0.0.0.0:0"],
            2,
            vec!["--lab-token", "loopback"],
        ),
        (
            serve(&["--dialect", "/nonexistent/d.toml"]),
            2,
            vec!["--dialect", "/nonexistent/d.toml", "No such file"],
        ),
        (
            serve(&["--dialect", &directory]),
            2,
            vec!["--dialect", "directory"],
        ),
        // An endless file is read only up to the size limit.
        (
            serve(&["--dialect", "/dev/zero"]),
            2,
            vec!["--dialect /dev/zero", "larger than 1024 KiB"],
        ),
        (
            serve(&["--dialect", &dialect]),
            2,
            vec![&dialect, "line 2", "base_pth"],
        ),
        (
            serve(&["--dialect", &not_text]),
            2,
            vec![&not_text, "UTF-8"],
        ),
        (
            serve(&["--release-key", &empty]),
            2,
            vec![&empty, "no key found"],
        ),
        (
            serve(&["--release-key", &not_text]),
            2,
            vec![&not_text, "UTF-16; convert it"],
        ),
        (
            serve(&["--tls", "/nonexistent/c.pem,/nonexistent/k.pem"]),
            2,
            vec!["--tls", "/nonexistent/c.pem"],
        ),
        (
            serve(&["--log", "nonsense=loud"]),
            2,
            vec!["--log", "nonsense=loud", "level"],
        ),
        (
            vec!["keys", "show", &empty],
            2,
            vec![&empty, "no key found"],
        ),
        (
            vec![
                "token",
                "--lab-url",
                closed_port,
                "--cluster",
                "c",
                "--node",
                "n",
            ],
            1,
            vec![closed_port, "running"],
        ),
        (
            vec![
                "token",
                "--lab-url",
                agents,
                "--cluster",
                "c",
                "--node",
                "n",
            ],
            1,
            vec![agents, "status 404", "lab_url"],
        ),
    ];
    for (arguments, code, expected) in rows {
        let (exit_code, stderr) = run_failing(&arguments);
        assert_eq!(exit_code, Some(code), "{arguments:?}: {stderr}");
        assert_eq!(
            stderr.trim_end().lines().count(),
            1,
            "{arguments:?}: {stderr}"
        );
        for fragment in expected {
            assert!(
                stderr.contains(fragment),
                "{arguments:?}: {fragment:?} is not in {stderr:?}"
            );
        }
    }
    // Errors from clap span several lines.
    for (arguments, expected) in [
        (vec!["serve", "--listen", "nowhere"], "127.0.0.1:8470"),
        (vec!["serve", "--tls", "cert.pem"], "self-signed"),
        (vec!["serve", "--profile", "kind"], "friendly"),
        (vec!["serve", "--lab-token", "short"], "8 to 200"),
        (vec!["serve", "--seed", "-1"], "--seed"),
        (vec!["serv"], "serve"),
        (vec!["token", "--cluster", "a b", "--node", "n"], "A-Z a-z"),
        (vec![], "Usage"),
    ] {
        let (exit_code, stderr) = run_failing(&arguments);
        assert_eq!(exit_code, Some(2), "{arguments:?}: {stderr}");
        assert!(
            stderr.contains(expected),
            "{arguments:?}: {expected:?} is not in {stderr:?}"
        );
    }
}

#[test]
fn raises_soft_open_file_limit() {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "ulimit -S -n 64 && exec \"$0\" serve --listen 127.0.0.1:0 --lab 127.0.0.1:0",
        PROGRAM,
    ]);
    let portal = PortalProcess::start(
        shell
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", portal.child.id())).unwrap();
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .unwrap();
    let numbers: Vec<&str> = line.split_whitespace().skip(3).take(2).collect();
    assert_eq!(numbers[0], numbers[1], "{line}");
}

// A portal without free descriptors must not spin either.
// See https://github.com/nghttp2/nghttp2/issues/932
#[tokio::test]
async fn recovers_from_descriptor_exhaustion() {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "ulimit -n 32 && exec \"$0\" serve --listen 127.0.0.1:0 --lab 127.0.0.1:0",
        PROGRAM,
    ]);
    let portal = PortalProcess::start(
        shell
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let agents_address = address(portal.url("agents_url"));
    let mut lab = TcpStream::connect(address(portal.url("lab_url")))
        .await
        .unwrap();
    let message = Message {
        method: "GET",
        path: "/_lab/v1/counters".to_owned(),
        headers: vec![],
        body: vec![],
    };
    let mut counters =
        async || exchange(&mut lab, &message).await.unwrap().json()["connections"].clone();
    assert_eq!(counters().await["out_of_descriptors"], 0);

    let mut connections = Vec::new();
    for _ in 0..60 {
        // The kernel completes the connection, but the process cannot accept it.
        connections.push(TcpStream::connect(agents_address).await.unwrap());
    }
    let started_at = tokio::time::Instant::now();
    while counters().await["out_of_descriptors"] == 0 {
        assert!(
            started_at.elapsed() < Duration::from_secs(60),
            "60 connections fit into 32 descriptors"
        );
    }
    let before = counters().await["out_of_descriptors"].as_u64().unwrap();
    let second = tokio::time::timeout(Duration::from_secs(1), std::future::pending::<()>()).await;
    assert!(second.is_err());
    let tries = counters().await["out_of_descriptors"].as_u64().unwrap() - before;
    assert!(
        (1..=50).contains(&tries),
        "{tries} retries in one second: the accept loop is stalled or spinning"
    );

    drop(connections);
    let mut stream = TcpStream::connect(agents_address).await.unwrap();
    let response = tokio::time::timeout(
        Duration::from_secs(60),
        exchange(&mut stream, &post("/agent/v1/sync", b"{}")),
    )
    .await;
    assert_eq!(response.unwrap().unwrap().status, 401);
    let (status, stderr) = portal.stop("-TERM");
    assert_eq!(status.code(), Some(0), "{stderr}");
    assert_eq!(
        stderr.matches("no descriptor left").count(),
        1,
        "the warning is logged once: {stderr}"
    );
}
