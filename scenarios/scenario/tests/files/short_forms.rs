//! Tests of the short forms, and of what people who know k6 and Toxiproxy type into a scenario.

#![expect(clippy::panic, reason = "a panic in a helper fails the calling test")]

use protocol::hash::Sha256Hex;
use scenario::Scenario;
use scenario::draft::Draft;
use scenario::fault::{FaultRule, Injection};
use serde_json::{Value, json};

const HEADER: &str = "name = 's'\nduration = '1m'\n";
const FLEET: &str = "[[population]]\nname = 'nodes'\ncount = 4\n";
const ENROLLED: &str = "[[expect]]\nenrolled.exactly = 'all'\n";

fn top(keys: &str) -> String {
    format!("{HEADER}{keys}\n{FLEET}{ENROLLED}")
}

fn population(keys: &str) -> String {
    format!("{HEADER}{FLEET}{keys}\n{ENROLLED}")
}

fn expect(keys: &str) -> String {
    format!("{HEADER}{FLEET}[[expect]]\n{keys}\n")
}

fn step(keys: &str) -> String {
    format!("{HEADER}{FLEET}{ENROLLED}[[timeline]]\nat = '5s'\n{keys}\n")
}

fn inject(keys: &str) -> String {
    step(&format!("do.inject = {{ name = 'x', {keys} }}"))
}

fn parse(text: &str) -> Scenario {
    Scenario::parse("s.toml", text).unwrap_or_else(|errors| panic!("{text}\n{errors}"))
}

fn tree(text: &str) -> Value {
    toml::from_str(text).unwrap_or_else(|error| panic!("{text}\n{error}"))
}

fn errors(text: &str) -> String {
    match Scenario::parse("s.toml", text) {
        Ok(_) => panic!("accepted: {text}"),
        Err(errors) => errors.to_string(),
    }
}

#[test]
fn short_forms_are_stored_as_their_long_forms_and_match_the_schema() {
    const TOO_OLD: &str = "fault.problem.code = 'protocol_too_old'";
    const P99: &str =
        "latency = { of = 'response', endpoint = 'sync', percentile = 99, at_most = '200ms' }";
    const P999: &str = "latency = { of = 'response', percentile = 99.9, at_most = '1s' }";
    let faults = [
        ("fault = 426", TOO_OLD),
        ("fault = '426'", TOO_OLD),
        ("fault = 'protocol_too_old'", TOO_OLD),
        ("fault.problem = 426", TOO_OLD),
        ("fault.problem = 'protocol_too_old'", TOO_OLD),
        ("fault.problem.code = 426", TOO_OLD),
        ("fault.status = 426", TOO_OLD),
        ("fault = 400", "fault.problem.code = 'invalid_request'"),
        ("fault = 409", "fault.problem.code = 'conflict'"),
        ("fault = 503", "fault.problem.code = 'internal'"),
        ("fault = 500", "fault.page = 500"),
        ("fault = 304", "fault.page = 304"),
        ("fault = 302", "fault.redirect.status = 302"),
        ("fault.clock = '5m'", "fault.clock.offset_ms = 300_000"),
        (
            "fault.node_clock = '-1.5s'",
            "fault.node_clock.offset_ms = -1500",
        ),
        ("fault.latency = '200ms'", "fault.delay = '200ms'"),
        ("fault.close.share = '12.5 %'", "fault.close.share = 0.125"),
        (
            "fault = 502, when.probability = '0.1%'",
            "fault.page = 502, when.probability = 0.001",
        ),
    ];
    let expectations = [
        ("latency = { endpoint = 'sync', p99 = '200ms' }", P99),
        ("latency = { 'p(99)' = '200ms', endpoint = 'sync' }", P99),
        (
            "latency = {\n  endpoint = 'sync', # a, b\n  p99 = '200ms',\n}",
            P99,
        ),
        ("latency.p99 = '200ms'\r\nlatency.endpoint = 'sync'", P99),
        (
            "[expect.latency]\n  p99 = '200ms' # a, b\n  endpoint = 'sync'",
            P99,
        ),
        (
            "latency = { endpoint = 'sync', percentile = 99, at_most = '200ms' }",
            P99,
        ),
        ("latency = { p99.9 = '1s' }", P999),
        ("latency.'p99.9' = '1s'", P999),
        (
            "staleness.p90 = '40s'",
            "staleness = { percentile = 90, at_most = '40s' }",
        ),
        (
            "sync_deficit.at_most = '99.9%'",
            "sync_deficit.at_most = 0.999",
        ),
    ];
    let inline = |keys: &str| format!("{HEADER}expect = [{{ {keys} }}]\n{FLEET}");
    let mut pairs = vec![(inline("latency.p99.9 = '1s'"), inline(P999))];
    pairs.extend(faults.map(|(short, long)| (inject(short), inject(long))));
    pairs.extend(expectations.map(|(short, long)| (expect(short), expect(long))));
    let schema = jsonschema::validator_for(&scenario::schema()).unwrap();
    for (short, long) in pairs {
        let scenario = parse(&short);
        assert_eq!(tree(&scenario.text), tree(&long), "{short}");
        assert_eq!(parse(&long).text, long);
        let draft = Draft::from_source(&scenario, &short).unwrap();
        assert_eq!(draft, Draft::from_source(&scenario, &long).unwrap());
        assert!(schema.is_valid(&tree(&short)), "{short}");
        assert!(schema.is_valid(&tree(&long)), "{long}");
    }
}

#[test]
fn schema_and_parser_agree_on_every_status() {
    let schema = jsonschema::validator_for(&FaultRule::input_schema()).unwrap();
    for status in 199..=600 {
        for fault in [
            json!(status),
            json!({"problem": status.to_string()}),
            json!({"redirect": status}),
        ] {
            let rule = json!({"name": "x", "fault": fault});
            assert_eq!(
                Injection::from_json(&rule).is_ok(),
                schema.is_valid(&rule),
                "{rule}"
            );
        }
    }
}

#[test]
fn hyphens_and_underscores_are_interchangeable() {
    for (written, meant) in [
        (top("warm-up = '5s'"), top("warm_up = '5s'")),
        (inject("fault = 'API-down'"), inject("fault = 'api_down'")),
        (inject("fault.flip-bit = 3"), inject("fault.flip_bit = 3")),
        (
            inject("fault = 'too-many-requests', when.endpoint = 'rotate_key'"),
            inject("fault.problem.code = 'too_many_requests', when.endpoint = 'rotate-key'"),
        ),
        (
            population("node.step-cost.save = '1s'\nnode.step-cost.confirm-s3 = '2s'"),
            population("node.step_cost.save = '1s'\nnode.step_cost.confirm_s3 = '2s'"),
        ),
    ] {
        assert_eq!(tree(&parse(&written).text), tree(&meant));
    }
    assert!(errors(&top("warm-up = '5s'\nwarm_up = '6s'")).contains("duplicate key"));
}

#[test]
fn free_text_is_not_changed() {
    let text = top("about = '95%'
        portal.document = { release = '2026.11.1', agent_version = '1.4.0', addons = [{ name = 'a', options = { share = '5%', p99 = '1s', warm-up = 1 } }] }
        timeline = [{ at = '5s', do.inject = { name = 'clock-skew', fault.page = 502, lasts = '5s' } }]")
        + "[[expect]]\neach_agent = { after = 'clock-skew', then = 'request', within = '40s' }";
    assert_eq!(parse(&text).text, text);
}

#[test]
fn secrets_after_a_short_form_are_redacted() {
    let text = inject("fault = 426")
        + "[portal.document]\nrelease = '2026.11.1'\nagent_version = '1.4.0'
        addons = [{ name = 'a', secret_options.key = 'canary' }]";
    let stored = parse(&text).text;
    assert!(
        stored.ends_with("secret_options.key = \"redacted\" }]"),
        "{stored}"
    );
}

#[test]
fn errors_have_the_position_in_the_written_text() {
    let text = expect(
        "latency.p99 = '1s'\nlatency.endpoint = 'synk'\n[[expect]]\nlatency = { p50 = '1s', form = '1s' }",
    );
    insta::assert_snapshot!(errors(&text), @r"
    s.toml:8:20: expect[0].latency.endpoint: unknown endpoint `synk`; did you mean `sync`?
    s.toml:10:25: expect[1].latency.form: unknown key; did you mean `from`?
    ");
}

/// `loadgen compare` identifies a scenario by this hash.
#[test]
fn shipped_scenario_with_short_forms_has_a_stable_hash() {
    let text = scenario::shipped::find("steady").unwrap().text;
    assert!(text.contains("p99 = ") && text.contains("\"99.9%\""));
    assert_eq!(
        Sha256Hex::of(parse(text).text.as_bytes()).to_string(),
        "28c4dec43e6d2def60279167190ef9369df0d8ed984967bfe6d5aa57ab72de68"
    );
}

#[test]
fn guesses_get_one_error_that_shows_the_working_form() {
    let guesses = [
        (
            top("vus = 10"),
            "population = [{ name = \"nodes\", count = 10 }]",
        ),
        (
            top("stages = [{ duration = '30s', target = 20 }]"),
            "arrival = { ramp = { over = \"30s\" } }",
        ),
        (
            top("thresholds = { http_req_duration = ['p(95)<200'] }"),
            "p95 = \"200ms\"",
        ),
        (
            population("ramp = '30s'"),
            "arrival = { ramp = { over = \"30s\" } }",
        ),
        (
            population("arrival.ramp = '30s'"),
            "ramp = { over = \"30s\" }",
        ),
        (
            expect("latency = { endpoint = 'sync', p95 = 200 }"),
            "p95 = \"200ms\"",
        ),
        (expect("latency = { p999 = '1s' }"), "\"p99.9\" = \"1s\""),
        (
            expect("latency = { p95 = '1s', p99 = '2s' }"),
            "an [[expect]] for each percentile",
        ),
        (
            expect("latency = { p95 = '1s', at_most = '2s' }"),
            "either this key or those two",
        ),
        (expect("latency = { avg = '1s' }"), "p50 = \"200ms\""),
        (
            expect("latency = 'p(95)<200'"),
            "latency = { endpoint = \"sync\", p95 = \"200ms\" }",
        ),
        (
            expect("success_rate = { endpoint = 'sync', min = '99%' }"),
            "outcome = \"success\", at_least = \"99%\"",
        ),
        (
            expect("http_req_failed = 'rate<0.01'"),
            "outcome = \"error\", at_most = \"1%\"",
        ),
        (expect("sync_deficit.at_most = 95"), "write \"95%\""),
        (
            expect("sync_deficit.at_most = '101%'"),
            "101% is out of range",
        ),
        (
            expect("sync_deficit.at_most = '-5 %'"),
            "-5% is out of range",
        ),
        (expect("sync_deficit.at_most = 'half'"), "0.95 or \"95%\""),
        (
            expect("enrolled.at_least = '95%'"),
            "a whole number, or \"all\"",
        ),
        (
            inject("fault = { latency = '200ms', jitter = '50ms' }"),
            "uniform = [\"150ms\", \"250ms\"]",
        ),
        (inject("fault = 401"), "\"revoked\" or"),
        (inject("fault.clock = 300"), "clock = \"-5m\""),
        (inject("fault.delay = 300"), "delay = \"300ms\""),
        (inject("fault = 'reset'"), "fault = { reset = \"before\" }"),
        (inject("fault = 'expired'"), "fault = { tls = \"expired\" }"),
        (
            inject("fault = 503, toxicity = 0.5"),
            "probability = \"30%\"",
        ),
        (top("options = { vus = 10 }"), "population = [{"),
        (expect("latency = { p95 = '<200ms' }"), "p95 = \"200ms\""),
        (
            expect("share = { endpoint = 'sync', at_least = '99%' }"),
            "outcome = \"success\"",
        ),
        (
            expect("sync_deficit.at_most = 2.5%"),
            "write \"2.5%\", with the quotes",
        ),
        (
            inject("fault = { type = 'timeout', timeout = 5000 }"),
            "hang = \"before\"",
        ),
        (
            inject("fault.delay = { min = '1s', max = '3s' }"),
            "uniform = [\"100ms\", \"300ms\"]",
        ),
        (
            inject("fault = 503, enabled = true"),
            "lasts = \"until_cleared\"",
        ),
    ];
    for (text, working_form) in guesses {
        let errors = errors(&text);
        assert!(errors.contains(working_form), "{text}\n{errors}");
        assert_eq!(errors.lines().count(), 1, "{text}\n{errors}");
    }
}
