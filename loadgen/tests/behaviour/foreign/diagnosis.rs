//! The output names the cause when an external target is set up wrongly, and prints no password or control character.

use crate::portal::{Between, Fate, Message, Portal, address, nobody};
use crate::program::{ENROLLED, Place, expecting};

/// Runs against a portal whose syncs meet `fate`. Returns the terminal output and the result file.
fn output_with(fate: impl Fn() -> Fate + Send + Sync + 'static) -> [String; 2] {
    let portal = Portal::plain();
    let between = Between::stand(portal.address(), move |_, request| {
        match request.endpoint() {
            "sync" => fate(),
            _ => Fate::Honest,
        }
    });
    let place = Place::with(&expecting(ENROLLED));
    place.write("tokens", portal.tokens(5));
    let done = place.run(&["--portal", &between.url, "--tokens", "tokens"]);
    [done.told + &done.answered, place.result().to_text()]
}

fn problem(status: u16, code: &str, detail: &str) -> Fate {
    let body = serde_json::json!({"code": code, "detail": detail}).to_string();
    Fate::Instead(Message::answer(status, "application/json", &body))
}

#[test]
fn a_stale_connection_is_attributed_to_an_unannounced_idle_timeout() {
    for text in output_with(|| Fate::Lost) {
        assert!(text.contains("likely cause is the idle timeout"), "{text}");
        assert!(text.contains("Keep-Alive: timeout=SECONDS"), "{text}");
    }
}

#[test]
fn a_rejected_signature_is_not_called_a_revocation() {
    let [terminal, _] = output_with(|| problem(401, "bad_signature", "no"));
    assert!(
        terminal.contains("5 agents have stopped because the portal rejected their signature"),
        "{terminal}"
    );
    assert!(!terminal.contains("revoked"), "{terminal}");
}

#[test]
fn text_from_a_portal_is_escaped_and_masked() {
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
    Message::answer(302, "text/html", "").with_header(
        "Location",
        "https://me:hunter2@sso.example/login?key=hunter2",
    )
}

fn compressed() -> Message {
    let mut response =
        Message::answer(200, "application/json", "...").with_header("Content-Encoding", "gzip");
    response.body = vec![0x1f, 0x8b, 8];
    response
}

type Responder = fn() -> Message;

const OBSTACLES: [(Responder, &str); 2] = [
    (redirect, "redirected to https://…@sso.example/login?…"),
    (compressed, "compressed (Content-Encoding: gzip)"),
];

#[test]
fn a_redirect_or_compression_of_a_portal_is_named() {
    for (response, expected) in OBSTACLES {
        for text in output_with(move || Fate::Instead(response())) {
            assert!(
                text.contains(expected) && !text.contains("hunter2"),
                "{text}"
            );
        }
        let server = Between::stand(address(&nobody()), move |_, _| Fate::Instead(response()));
        let place = Place::new();
        place.write("tokens", Portal::plain().tokens(1));
        let done = place.call(&[
            "conformance",
            "portal",
            "--portal",
            &server.url,
            "--tokens",
            "tokens",
            "--case",
            "enroll",
        ]);
        done.ended(1, "FAIL");
        assert!(done.answered.contains(expected), "{done:#?}");
    }
}

#[test]
fn a_content_encoding_on_a_plain_body_is_ignored() {
    let mislabel = |response: Message| response.with_header("Content-Encoding", "utf-8");
    let [terminal, result] = output_with(move || Fate::Answered(Box::new(mislabel)));
    assert!(!terminal.contains("compressed"), "{terminal}");
    let result = record::RunResult::read(result.as_bytes()).unwrap();
    assert_eq!(result.fleet.responses.errors, []);
}

#[test]
fn a_redirect_or_compression_of_tokens_and_control_calls_is_named() {
    let portal = Portal::plain();
    for (response, expected) in OBSTACLES {
        let server = Between::stand(address(&nobody()), move |_, _| Fate::Instead(response()));
        for option in ["--tokens", "--control"] {
            let place = Place::with(&expecting(ENROLLED));
            let done = place.run(&["--portal", &portal.running.agents_url, option, &server.url]);
            assert!(done.ended(4, "ABORTED").contains(expected), "{done:#?}");
        }
    }
}

#[test]
fn no_option_prints_the_password_of_a_url() {
    let portal = Portal::plain();
    let at = portal.running.agents_url.as_str();
    let place = Place::with(&expecting(ENROLLED));
    for url in [
        "http://me:hunter2@127.0.0.1:1",
        "HTTP://me:hunter2/x@127.0.0.1:1",
        "http://127.0.0.1:1/?key=hunter2",
    ] {
        let command = format!("cmd:false {url}");
        let rows: [&[&str]; 8] = [
            &["--portal", url, "--tokens", "tokens"],
            &["--manager", url],
            &["--portal", at, "--tokens", url],
            &["--portal", at, "--tokens", &command],
            &["--portal", at, "--control", url],
            &["--portal", at, "--tokens", "tokens", "--proxy", url],
            &["--seed", url],
            &[url],
        ];
        for arguments in rows {
            let done = place.run(arguments);
            assert!(!done.status.success(), "{done:#?}");
            assert!(!format!("{done:?}").contains("hunter2"), "{done:#?}");
        }
        let mut help = place.loadgen(&["run", "--help"]);
        let help = help.env("LOADGEN_TOKENS", url).output().unwrap().stdout;
        let help = String::from_utf8(help).unwrap();
        assert!(
            help.contains("127.0.0.1:1") && !help.contains("hunter2"),
            "{help}"
        );
    }
}
