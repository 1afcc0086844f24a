//! The wording of `each_agent` expectations, and the errors for near misses.

use scenario::Scenario;

fn parse(expectation: &str) -> Result<Scenario, String> {
    let text = format!(
        "name = 'a'
        duration = '10m'
        population = [{{ name = 'nodes', count = 4, servers_per_cluster = 2 }}, {{ name = 'hosts', count = 4, protocol = 'check-in' }}]
        timeline = [
            {{ at = '1m', do.inject = {{ name = 'outage', fault = 'refuse', lasts = '1m' }} }},
            {{ at = '1m', do.inject = {{ name = 'dark', fault = 'api_down' }} }},
            {{ name = 'save', at = '2m', do.operation = {{ kind = 'snapshot.save', params.name = 'a' }} }},
            {{ name = 'cut', at = '3m', do.crash.share = 1.0 }},
        ]
        [[expect]]
        {expectation}"
    );
    Scenario::parse("a.toml", &text).map_err(|errors| errors.to_string())
}

#[test]
fn each_form_reads_as_a_sentence() {
    let rows = [
        (
            "after = { outcome = 426, nth = 1 }, then.agent_version = '1.5.0', within = '60s'",
            "each agent runs 1.5.0 within 60 s of its first 426",
        ),
        (
            "after = 'clock_skew', then = { endpoint = 'sync', outcome = 'success' }, within = '10s'",
            "each agent syncs within 10 s of a 409 `clock_skew`",
        ),
        (
            "after = 401, never = 'sync'",
            "no agent sends a sync after a 401",
        ),
        (
            "after = { endpoint = 'enroll', outcome = '5xx', nth = 4 }, never = 'request', for = '30s'",
            "no agent sends a request within 30 s of its 4th 5xx to an enrollment",
        ),
        (
            "after = '400', never.attempt = 4",
            "no agent sends the same request 4 times after a 400",
        ),
        (
            "after = 'error', never = { endpoint = 'check-in', count = 5 }, for = '1m', share = 0.9",
            "at most 10 % of the agents send 5 check-ins within 60 s of a failed request",
        ),
        (
            "after = 'outage.end', then = { endpoint = 'check-in', outcome = 'success' }, within = '1m'",
            "each agent checks in between 2 min and 3 min",
        ),
        (
            "after = 'outage', then = 'success', within = '6m', share = 0.99",
            "at least 99 % of the agents have a successful request within 6 min of a request with fault `outage`",
        ),
        (
            "after.fault = 'dark', then.api = 'down', within = '1m'",
            "each agent reports the Kubernetes API as down within 60 s of the start of fault `dark`",
        ),
        (
            "after.step = 'cut', never.operation = { kind = 'snapshot.save', state = 'failed' }",
            "no agent reports a `snapshot.save` operation as `failed` after step `cut`",
        ),
        (
            "after.document = 'failed', then.document = 'applied', within = '1m'",
            "each agent reports the newest document as applied within 60 s of a request that reported the document result `failed`",
        ),
    ];
    for (keys, expected) in rows {
        let scenario = parse(&format!("each_agent = {{ {keys} }}")).unwrap();
        assert_eq!(scenario.expect[0].text(), expected);
    }
}

#[test]
fn near_misses_get_the_right_spelling() {
    let rows = [
        ("when = 426, never = 'sync'", "did you mean `after`?"),
        ("after = 426, not = 'sync'", "did you mean `never`?"),
        ("after = 426", "`then` with `within`, or `never`"),
        ("after = 426, then = 'sync'", "`within = \"60s\"`"),
        (
            "after = 426, then = 'sync', for = '1s'",
            "`within` in place of `for`",
        ),
        (
            "after = 426, never = 'sync', within = '1s'",
            "`for` in place of `within`",
        ),
        (
            "after = 426, never = 'sync', then = 'sync', within = '1s'",
            "two expectations",
        ),
        (
            "after.status = 426, never = 'sync'",
            "did you mean `outcome`?",
        ),
        (
            "after = { outcome = 426, first = true }, never = 'sync'",
            "did you mean `nth`?",
        ),
        (
            "after = 426, never.version = '1.5.0'",
            "did you mean `agent_version`?",
        ),
        (
            "after = 426, never = '1.5.0'",
            "{ agent_version = \"1.5.0\" }",
        ),
        (
            "after = 426, never = 'applied'",
            "{ document = \"applied\" }",
        ),
        ("after = 426, never = 'synced'", "did you mean `sync`?"),
        ("after = 426, never = {}", "\"request\" for any"),
        ("after = 4260, never = 'sync'", "not an HTTP status"),
        (
            "after = 'revokd', never = 'sync'",
            "did you mean `revoked`?",
        ),
        (
            "after.outcome = '5xxx', never = 'sync'",
            "did you mean `5xx`?",
        ),
        (
            "after.outcome = 'failure', never = 'sync'",
            "did you mean `error`?",
        ),
        ("after.step = 'cot', never = 'sync'", "did you mean `cut`?"),
        (
            "after = '10m', never = 'sync'",
            "not before the end of the run",
        ),
        (
            "after = { step = 'cut', outcome = 426 }, never = 'sync'",
            "more than one trigger",
        ),
        (
            "after = 426, never = { endpoint = 'enroll', document = 'applied' }",
            "no request has all of this",
        ),
        ("after = 'check-in', never = 'sync'", "but the trigger to"),
        (
            "after = 401, never = 'sync', population = 'hosts'",
            "cannot send such requests",
        ),
        ("after = 'save', never = 'sync'", "give it a `target`"),
    ];
    for (keys, expected) in rows {
        let error = parse(&format!("each_agent = {{ {keys} }}")).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
    let error = parse("respond = { after = 426 }").unwrap_err();
    assert!(error.contains("did you mean `each_agent`?"), "{error}");
}

#[test]
fn real_time_stretches_every_time() {
    let text = |scale: u64| {
        format!(
            "name = 'a'\nduration = '{}s'\npopulation = [{{ name = 'a', count = 1, tempo = {} }}]\n[[expect]]\n\
             each_agent = {{ after = '{}s', then = 'sync', within = '{}s', to = '{}s' }}",
            60 * scale,
            0.2 * scale as f64,
            10 * scale,
            8 * scale,
            30 * scale
        )
    };
    let mut fast = Scenario::parse("a", &text(1)).unwrap();
    fast.use_real_time().unwrap();
    assert_eq!(fast.expect, Scenario::parse("a", &text(5)).unwrap().expect);
}

#[test]
fn capacity_search_notes_that_it_ignores_it() {
    let scenario = parse(
        "each_agent = { after = 401, never = 'sync' }\n\
         [[expect]]\nshare = { endpoint = 'sync', outcome = 'success', at_least = 0.99 }",
    );
    let (search, ignored) = scenario.unwrap().for_capacity(false).unwrap();
    assert_eq!(search.expect.len(), 1);
    let message = "ignored in a capacity search: no agent sends a sync after a 401";
    assert!(ignored.iter().any(|it| it == message), "{ignored:?}");
}
