//! Writes each row of the protocol's tables of status codes, enrollment responses and failures as
//! one `each_agent` expectation. Our agent must pass it, and a wrong agent must fail it.
//!
//! The manual lists the same expectations, and the parts of the rows that a portal cannot see.

use results::{Evaluation, Verdict};

use super::program::TestDir;

const MANUAL: &str = include_str!("../../../docs/expectations.md");

struct Row {
    expectation: &'static str,
    /// The steps that cause the trigger.
    steps: &'static [&'static str],
    wrong: WrongAgent,
}

enum WrongAgent {
    /// Our agent with this deliberate defect.
    Mutant(&'static str),
    /// Our agent on a node that this step breaks, where no mutant has the defect.
    BrokenNode(&'static str),
}

use WrongAgent::{BrokenNode, Mutant};

const NEW_DOCUMENT: &str = "name = 'change', at = '3m', do.set_document = { release = '2026.11.1', agent_version = '1.4.0', host = { snapshot_schedule = '0 */4 * * *', snapshot_retention = 20, ingress_mode = 'bundled' } }";
const SNAPSHOT: &str =
    "name = 'save', at = '4m', do.operation = { kind = 'snapshot.save', params.name = 'a' }";
const API_DOWN: &str = "at = '3m', do.inject = { name = 'api', fault = 'api_down', lasts = '5m' }";
const CLOSED_PORT: &str = "at = '3m', do.inject = { name = 'it', fault = 'refuse', lasts = '6m' }";

const STATUS_CODES: &[Row] = &[
    Row {
        expectation: r#"after.step = "change", then.document = "applied", within = "2m""#,
        steps: &[NEW_DOCUMENT],
        wrong: BrokenNode(
            "at = '170s', do.inject = { name = 'stuck', fault.task = 'fails', lasts = '10m' }",
        ),
    },
    Row {
        expectation: "after = 400, never.attempt = 4",
        steps: &[
            "at = '3m', do.inject = { name = 'it', fault.problem.code = 'invalid_request', when = { endpoint = 'sync', to = 5 } }",
        ],
        wrong: Mutant("asks-a-fourth-time"),
    },
    Row {
        expectation: r#"after = "replayed", then = "success", within = "5s""#,
        steps: &[
            // The portal has seen the first signature, so it rejects that one for real.
            "at = '3m', do.inject = { name = 'lost', fault.reset = 'after', when.endpoint = 'events', times = 1 }",
            "at = '3m', do.inject = { name = 'it', fault.problem.code = 'replayed', when = { endpoint = 'events', from = 2 }, times = 1 }",
            SNAPSHOT,
        ],
        wrong: Mutant("uses-a-signature-again"),
    },
    Row {
        expectation: r#"after = 401, never = "request""#,
        steps: &[
            "at = '3m', do.inject = { name = 'it', fault.problem.code = 'bad_signature', when.endpoint = 'sync' }",
        ],
        wrong: Mutant("goes-on-when-revoked"),
    },
    Row {
        expectation: r#"after = "clock_skew", then = "success", within = "10s""#,
        steps: &["at = '3m', do.inject = { name = 'it', fault.clock.offset = '5m', lasts = '5m' }"],
        wrong: Mutant("keeps-its-wrong-clock"),
    },
    Row {
        expectation: r#"after = 426, then.agent_version = "1.5.0", within = "8m""#,
        steps: &[
            "at = '2m', do.release = { version = '2026.12.1', agent_version = '1.4.9', defect = 'other_hash' }",
            "at = '2m', do.release = { version = '2026.12.2', agent_version = '1.5.0' }",
            "at = '3m', do.inject = { name = 'first', fault.problem = { code = 'protocol_too_old', release = '2026.12.1' }, when.endpoint = 'sync', lasts = '1m' }",
            "at = '4m', do.inject = { name = 'second', fault.problem = { code = 'protocol_too_old', release = '2026.12.2' }, when = { endpoint = 'sync', agent_version.below = '1.5.0' } }",
        ],
        wrong: Mutant("ignores-a-corrected-426"),
    },
    Row {
        expectation: r#"after = 429, never = "request", for = "2m""#,
        steps: &[
            "at = '3m', do.inject = { name = 'it', fault.problem = { code = 'too_many_requests', retry_after = '2m' }, times = 1 }",
        ],
        wrong: Mutant("ignores-retry-after"),
    },
    Row {
        expectation: r#"after = "5xx", never = { outcome = "5xx", count = 8 }, for = "3m""#,
        steps: &["at = '3m', do.inject = { name = 'it', fault.page = 502, lasts = '6m' }"],
        wrong: Mutant("waits-no-longer-each-time"),
    },
    Row {
        expectation: r#"after = "error", never = { outcome = "error", count = 8 }, for = "3m""#,
        steps: &[CLOSED_PORT],
        wrong: Mutant("waits-no-longer-each-time"),
    },
];

const ENROLLMENT: &[Row] = &[
    Row {
        expectation: r#"after = { endpoint = "enroll", outcome = 200 }, then = { endpoint = "sync", outcome = 200 }, within = "3m""#,
        steps: &[],
        wrong: BrokenNode(
            "at = '0s', do.inject = { name = 'mute', fault = 'partition', when.endpoint = 'sync' }",
        ),
    },
    Row {
        expectation: r#"after = { endpoint = "enroll", outcome = 401 }, never.count = 3"#,
        steps: &[
            "at = '0s', do.inject = { name = 'it', fault.problem.code = 'token_expired', when.endpoint = 'enroll' }",
        ],
        wrong: Mutant("insists-on-a-refused-token"),
    },
    Row {
        expectation: r#"after = "image_mismatch", never = "request""#,
        steps: &[
            "at = '0s', do.inject = { name = 'it', fault.problem.code = 'image_mismatch', when.endpoint = 'enroll' }",
        ],
        wrong: Mutant("insists-on-a-wrong-image"),
    },
    Row {
        expectation: r#"after = "conflict", then = "enroll", within = "310s""#,
        steps: &[
            "at = '0s', do.inject = { name = 'it', fault.problem.code = 'conflict', when.endpoint = 'enroll', times = 5 }",
        ],
        wrong: Mutant("gives-up-in-an-outage"),
    },
    Row {
        expectation: r#"after = { endpoint = "enroll", outcome = 503 }, then = "enroll", within = "310s""#,
        steps: &[
            "at = '0s', do.inject = { name = 'it', fault.problem.code = 'internal', when.endpoint = 'enroll', times = 5 }",
        ],
        wrong: Mutant("gives-up-in-an-outage"),
    },
    Row {
        expectation: r#"after = { endpoint = "enroll", outcome = 429 }, never = "request", for = "2m""#,
        steps: &[
            "at = '0s', do.inject = { name = 'it', fault.problem = { code = 'too_many_requests', retry_after = '2m' }, when.endpoint = 'enroll', times = 1 }",
        ],
        wrong: Mutant("ignores-retry-after"),
    },
];

const FAILURES: &[Row] = &[
    Row {
        expectation: r#"after = "error", then = "sync", within = "310s""#,
        steps: &[CLOSED_PORT],
        wrong: Mutant("gives-up-in-an-outage"),
    },
    Row {
        expectation: r#"after.fault = "api", then.api = "down", within = "1m""#,
        steps: &[API_DOWN],
        wrong: Mutant("syncs-only-with-an-api"),
    },
    Row {
        expectation: r#"after.step = "save", then.operation.reason = "api_down", within = "1m""#,
        steps: &[API_DOWN, SNAPSHOT],
        wrong: Mutant("syncs-only-with-an-api"),
    },
    Row {
        expectation: r#"after.step = "save", then.operation = "failed", within = "2m""#,
        steps: &[
            "at = '3m', do.inject = { name = 'it', fault.task = 'fails', when.step = 'save' }",
            SNAPSHOT,
        ],
        wrong: Mutant("keeps-results-to-itself"),
    },
    Row {
        expectation: r#"after.fault = "manifest", then.document = "manifest_rejected", within = "1m""#,
        steps: &[
            "at = '2m', do.release = { version = '2026.12.1', agent_version = '1.4.0' }",
            "at = '2m', do.inject = { name = 'manifest', fault.manifest = 'other_version' }",
            "at = '3m', do.set_document = { release = '2026.12.1', agent_version = '1.4.0' }",
        ],
        wrong: Mutant("believes-any-release"),
    },
    Row {
        expectation: r#"after.step = "change", then.document = "unsealed_secret", within = "2m""#,
        steps: &[
            "at = '3m', do.inject = { name = 'it', fault.document = 'clear_secret' }",
            NEW_DOCUMENT,
        ],
        wrong: BrokenNode(
            "at = '3m', do.inject = { name = 'mute', fault = 'partition', when.from = 2 }",
        ),
    },
    Row {
        expectation: r#"after = "revoked", never = "sync""#,
        steps: &["at = '3m', do.revoke.share = 1.0"],
        wrong: Mutant("goes-on-when-revoked"),
    },
];

fn evaluate(row: &Row, wrong: Option<&WrongAgent>) -> Evaluation {
    let mut steps = row.steps.to_vec();
    let mut arguments = vec!["sim", "s.toml", "--out", "out"];
    match wrong {
        None => {}
        Some(Mutant(name)) => arguments.extend(["--mutant", name]),
        Some(BrokenNode(step)) => steps.push(step),
    }
    let steps: Vec<String> = steps.iter().map(|it| format!("{{ {it} }}")).collect();
    let dir = TestDir::with_scenario(&format!(
        "name = 'duty'
        duration = '20m'
        population = [{{ name = 'nodes', count = 3 }}]
        portal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}
        timeline = [{}]
        [[expect]]
        each_agent = {{ {} }}",
        steps.join(", "),
        row.expectation
    ));
    let output = dir.call(&arguments);
    assert!(dir.path("out/result.json").exists(), "{output:#?}");
    dir.result().expectations.remove(0)
}

fn check(rows: &[Row]) {
    let mut problems = Vec::new();
    for row in rows {
        if !MANUAL.contains(&format!("`{}`", row.expectation)) {
            problems.push(format!("the manual lacks {}", row.expectation));
        }
        let correct = evaluate(row, None);
        if correct.verdict != Verdict::Pass || correct.of != Some(3) {
            problems.push(format!("our agent: {correct}"));
        }
        let wrong = evaluate(row, Some(&row.wrong));
        if wrong.verdict != Verdict::Fail {
            problems.push(format!("the wrong agent: {wrong}"));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn each_status_code_is_one_expectation_that_a_wrong_agent_fails() {
    check(STATUS_CODES);
}

#[test]
fn each_enrollment_response_is_one_expectation_that_a_wrong_agent_fails() {
    check(ENROLLMENT);
}

#[test]
fn each_failure_is_one_expectation_that_a_wrong_agent_fails() {
    check(FAILURES);
}
