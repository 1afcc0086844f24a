//! The documents that `change_document` steps result in.

use scenario::Scenario;
use scenario::timeline::Action;
use serde_json::{Value, json};

const FIRST: &str = "portal.document = { release = '2026.11.1', agent_version = '1.4.0', addons = [{ name = 'shop' }] }";
const SECRETS: &str = "secrets = { hcloud_token = 'first-token', s3 = { endpoint = 'https://s3.example', region = 'r', \
                       bucket = 'b', folder = 'f', access_key = 'first-access', secret_key = 'first-secret' } }";
const ONCE: &str = "once.agents = { state = 'healthy', share = 0.8 }";
const SET: &str = "do.set_document = { release = '2026.12.1', agent_version = '1.4.0' }";
const CHANGE: &str = "do.change_document.host.snapshot_retention = 7";

fn parse(first: &str, steps: &[&str]) -> Result<Scenario, String> {
    let text = format!(
        "name = 's'\nduration = '4h'\n{first}
        population = [{{ name = 'a', count = 2 }}, {{ name = 'b', count = 2 }}, {{ name = 'h', count = 1, protocol = 'check-in' }}]
        expect = [{{ enrolled.exactly = 'all' }}]
        timeline = [{{ {} }}]",
        steps.join(" }, { ")
    );
    Scenario::parse("s", &text).map_err(|errors| errors.to_string())
}

/// The population and the document of each step.
fn documents(scenario: &Scenario) -> Vec<(Option<usize>, Value)> {
    let document = |action: &Action| match action {
        Action::SetDocument {
            document,
            population,
            ..
        } => (*population, json!(document)),
        other => panic!("{other:?}"),
    };
    scenario
        .timeline
        .iter()
        .map(|step| document(&step.action))
        .collect()
}

#[test]
fn each_key_changes_only_its_own_setting() {
    let first = FIRST.replace("addons", &format!("{SECRETS}, addons"));
    for (key, value) in [
        ("release", json!("2026.12.1")),
        ("agent_version", json!("1.5.0")),
        ("host.snapshot_schedule", json!("0 1 * * *")),
        ("host.snapshot_retention", json!(7)),
        ("maintenance_window.days", json!(["mon", "tue"])),
        ("maintenance_window.start", json!("03:30")),
        ("maintenance_window.duration_minutes", json!(5)),
        ("maintenance_window.time_zone", json!("UTC")),
        ("secrets.hcloud_token", json!("second")),
        ("secrets.s3.endpoint", json!("https://second.example")),
        ("secrets.s3.region", json!("second")),
        ("secrets.s3.bucket", json!("second")),
        ("secrets.s3.folder", json!("second")),
        ("secrets.s3.access_key", json!("second")),
        ("secrets.s3.secret_key", json!("second")),
        ("addons", json!([])),
    ] {
        let step = format!("at = '1m', do.change_document.{key} = {value}");
        let scenario = parse(&first, &[&step]).unwrap();
        let mut expected = json!(scenario.portal.document);
        *expected
            .pointer_mut(&format!("/{}", key.replace('.', "/")))
            .unwrap() = value;
        assert_eq!(documents(&scenario), [(None, expected)], "{key}");
    }
}

#[test]
fn changed_secret_is_redacted() {
    let first = FIRST.replace("addons", &format!("{SECRETS}, addons"));
    let step = "at = '1m', do.change_document.secrets.hcloud_token = 'hunter2'";
    let scenario = parse(&first, &[step]).unwrap();
    assert!(!scenario.text.contains("hunter2"), "{}", scenario.text);
}

#[test]
fn each_population_keeps_its_own_document_in_the_order_of_time() {
    let steps = [
        &format!("at = '3m', {CHANGE}")[..],
        "at = '2m', do.change_document = { population = 'b', release = '2026.12.1' }",
        &format!("at = '4m', {SET}"),
        "at = '5m', do.change_document.agent_version = '1.5.0'",
    ];
    let summary = |(population, document): (_, Value)| {
        json!([
            population,
            document["release"],
            document["host"]["snapshot_retention"]
        ])
    };
    let documents = documents(&parse(FIRST, &steps).unwrap());
    assert_eq!(
        documents.into_iter().map(summary).collect::<Vec<_>>(),
        [
            json!([1, "2026.12.1", 14]),
            json!([0, "2026.11.1", 7]),
            json!([1, "2026.12.1", 7]),
            json!([null, "2026.12.1", 14]),
            json!([null, "2026.12.1", 14]),
        ]
    );
}

#[test]
fn condition_is_allowed_if_it_cannot_reorder_documents() {
    for steps in [
        [
            format!("at = '1m', {SET}"),
            format!("at = '2m', {ONCE}, {CHANGE}"),
        ],
        [
            format!("at = '1m', {CHANGE}"),
            format!("at = '2m', {ONCE}, {SET}"),
        ],
        [
            format!("{ONCE}, {CHANGE}, do.change_document.population = 'a'"),
            format!("at = '2m', {CHANGE}, do.change_document.population = 'b'"),
        ],
    ] {
        assert_eq!(
            parse(FIRST, &[&steps[0], &steps[1]])
                .unwrap()
                .timeline
                .len(),
            2
        );
    }
}

#[test]
fn change_without_a_known_result_is_rejected() {
    let large = FIRST.replace(
        "'shop'",
        &format!("'shop', options.text = '{}'", "x".repeat(10_000)),
    );
    let change = format!("at = '2m', {CHANGE}");
    for (first, steps, expected) in [
        (
            "",
            vec![change.clone()],
            "population `a` has no document to change",
        ),
        (
            "",
            vec![
                format!("at = '1m', {}", SET.replace("{ ", "{ population = 'a', ")),
                change.clone(),
            ],
            "population `b` has no document to change",
        ),
        (
            FIRST,
            vec!["at = '1m', do.change_document.host = {}".to_owned()],
            "changes no setting",
        ),
        (
            FIRST,
            vec!["at = '1m', do.change_document.secrets.hcloud_token = 'x'".to_owned()],
            "all keys of `secrets`",
        ),
        (
            FIRST,
            vec![format!("{change}, do.change_document.population = 'h'")],
            "has `check-in` agents",
        ),
        (
            FIRST,
            vec![format!("{ONCE}, {SET}"), change.clone()],
            "not known in advance",
        ),
        (
            FIRST,
            vec![format!("{ONCE}, {CHANGE}"), format!("at = '2m', {SET}")],
            "not known in advance",
        ),
        (
            &large,
            vec![format!(
                "{change}, repeat = {{ every = '1s', times = 5000 }}"
            )],
            "MiB in total",
        ),
    ] {
        let steps: Vec<_> = steps.iter().map(String::as_str).collect();
        let error = parse(first, &steps).map(drop).unwrap_err();
        assert!(
            error.contains(expected) && error.lines().count() == 1,
            "{expected}: {error}"
        );
    }
}

#[test]
fn set_document_points_to_the_change_only_if_it_merely_lacks_keys() {
    for (document, has_advice) in [
        ("{ host.snapshot_retention = 7 }", true),
        ("{ release = '2026.12.1', population = 'a' }", true),
        ("{ host.snapshot_retention = 0 }", false),
        ("{}", false),
    ] {
        let step = format!("at = '1m', do.set_document = {document}");
        let error = parse(FIRST, &[&step]).map(drop).unwrap_err();
        assert_eq!(error.contains("`change_document`"), has_advice, "{error}");
    }
}
