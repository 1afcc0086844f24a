//! The output names the cause when an external target is set up wrongly, and prints no password or
//! control character.

use crate::portal::{Message, Portal, Proxy, ProxyAction, address, unreachable_url};
use crate::program::{ENROLLED, TestDir, scenario_expecting};

/// Runs against a portal whose syncs are handled by `action`. Returns the terminal output and the
/// result file.
fn output_with(action: impl Fn() -> ProxyAction + Send + Sync + 'static) -> [String; 2] {
    let portal = Portal::plain();
    let proxy = Proxy::start(portal.address(), move |_, request| {
        match request.endpoint() {
            "sync" => action(),
            _ => ProxyAction::Forward,
        }
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &proxy.url, "--tokens", "tokens"]);
    [output.stderr + &output.stdout, dir.result().to_text()]
}

fn problem(status: u16, code: &str, detail: &str) -> ProxyAction {
    let body = serde_json::json!({"code": code, "detail": detail}).to_string();
    ProxyAction::Respond(Message::response(status, "application/json", &body))
}

#[test]
fn stale_connection_is_attributed_to_idle_timeout() {
    for text in output_with(|| ProxyAction::DropResponse) {
        assert!(text.contains("likely cause is the idle timeout"), "{text}");
        assert!(text.contains("Keep-Alive: timeout=SECONDS"), "{text}");
    }
}

#[test]
fn rejected_signature_is_not_reported_as_revocation() {
    let [terminal, _] = output_with(|| problem(401, "bad_signature", "no"));
    assert!(
        terminal.contains("5 agents have stopped because the portal rejected their signature"),
        "{terminal}"
    );
    assert!(!terminal.contains("revoked"), "{terminal}");
}

#[test]
fn portal_text_is_escaped_and_masked() {
    let detail = "a\u{1b}[2J\nPASS \u{9b} at https://me:hunter2@db.example";
    let [terminal, result] = output_with(|| problem(503, "internal", detail));
    assert!(
        terminal.contains(r"a\u001b[2J\nPASS \u009b at https://…@db.example"),
        "{terminal}"
    );
    for text in [terminal, result] {
        assert!(!text.contains("hunter2") && !text.contains(['\u{1b}', '\u{9b}']));
    }
}

fn redirect() -> Message {
    Message::response(302, "text/html", "").with_header(
        "Location",
        "https://me:hunter2@sso.example/login?key=hunter2",
    )
}

fn compressed() -> Message {
    let mut response =
        Message::response(200, "application/json", "...").with_header("Content-Encoding", "gzip");
    response.body = vec![0x1f, 0x8b, 8];
    response
}

type Responder = fn() -> Message;

const OBSTACLES: [(Responder, &str); 2] = [
    (redirect, "redirected to https://…@sso.example/login?…"),
    (compressed, "compressed (Content-Encoding: gzip)"),
];

#[test]
fn reports_redirect_or_compression_by_portal() {
    for (response, expected) in OBSTACLES {
        for text in output_with(move || ProxyAction::Respond(response())) {
            assert!(
                text.contains(expected) && !text.contains("hunter2"),
                "{text}"
            );
        }
        let server = Proxy::start(address(&unreachable_url()), move |_, _| {
            ProxyAction::Respond(response())
        });
        let dir = TestDir::new();
        dir.write("tokens", Portal::plain().tokens(1));
        let output = dir.call(&[
            "conformance",
            "portal",
            "--portal",
            &server.url,
            "--tokens",
            "tokens",
            "--case",
            "enroll",
        ]);
        output.assert_verdict(1, "FAIL");
        assert!(output.stdout.contains(expected), "{output:#?}");
    }
}

#[test]
fn ignores_content_encoding_on_plain_body() {
    let mislabel = |response: Message| response.with_header("Content-Encoding", "utf-8");
    let [terminal, result] = output_with(move || ProxyAction::Rewrite(Box::new(mislabel)));
    assert!(!terminal.contains("compressed"), "{terminal}");
    let result = results::RunResult::read(result.as_bytes()).unwrap();
    assert_eq!(result.fleet.responses.errors, []);
}

#[test]
fn reports_redirect_or_compression_of_token_and_control_calls() {
    let portal = Portal::plain();
    for (response, expected) in OBSTACLES {
        let server = Proxy::start(address(&unreachable_url()), move |_, _| {
            ProxyAction::Respond(response())
        });
        for option in ["--tokens", "--control"] {
            let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
            let output = dir.run(&["--portal", &portal.running.agents_url, option, &server.url]);
            assert!(
                output.assert_verdict(4, "ABORTED").contains(expected),
                "{output:#?}"
            );
        }
    }
}

#[test]
fn no_option_prints_url_password() {
    let portal = Portal::plain();
    let portal_url = portal.running.agents_url.as_str();
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    for url in [
        "http://me:hunter2@127.0.0.1:1",
        "HTTP://me:hunter2/x@127.0.0.1:1",
        "http://127.0.0.1:1/?key=hunter2",
    ] {
        let command = format!("cmd:false {url}");
        let cases: [&[&str]; 8] = [
            &["--portal", url, "--tokens", "tokens"],
            &["--manager", url],
            &["--portal", portal_url, "--tokens", url],
            &["--portal", portal_url, "--tokens", &command],
            &["--portal", portal_url, "--control", url],
            &["--portal", portal_url, "--tokens", "tokens", "--proxy", url],
            &["--seed", url],
            &[url],
        ];
        for arguments in cases {
            let output = dir.run(arguments);
            assert!(!output.status.success(), "{output:#?}");
            assert!(!format!("{output:?}").contains("hunter2"), "{output:#?}");
        }
        let mut help = dir.loadgen(&["run", "--help"]);
        let help = help.env("LOADGEN_TOKENS", url).output().unwrap().stdout;
        let help = String::from_utf8(help).unwrap();
        assert!(
            help.contains("LOADGEN_TOKENS") && !help.contains("hunter2"),
            "{help}"
        );
    }
}

#[test]
fn failed_control_call_has_its_cause_and_a_remedy() {
    let portal = Portal::plain();
    let adapter = Proxy::start(address(&portal.running.lab_url), |_, request| {
        if request.endpoint() == "operations" && request.start_line.contains("/clu_nodes-") {
            problem(500, "internal", "database is locked")
        } else {
            ProxyAction::Forward
        }
    });
    let step =
        "[[timeline]]\nat = '1s'\ndo.operation = { kind = 'snapshot.save', params.name = 's' }\n";
    let dir = TestDir::with_scenario(&format!("{}\n{step}", scenario_expecting(ENROLLED)));
    let control = format!("{}/_lab/v1", adapter.url);
    let output = dir.run(&[
        "--portal",
        &portal.running.agents_url,
        "--control",
        &control,
    ]);
    let verdict = output.assert_verdict(5, "NO_DATA");
    assert!(verdict.contains("database is locked"), "{verdict}");
    assert!(
        verdict.contains("; remedy: for an error from --control"),
        "{verdict}"
    );
}
