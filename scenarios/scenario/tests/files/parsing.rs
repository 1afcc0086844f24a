//! Tests of valid scenarios: defaults, command-line overrides, documents and the JSON Schema.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a panic in a helper fails the calling test"
)]

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::pbx::sync::DesiredState;
use protocol::seal::Sealed;
use results::Micros;
use scenario::RunSpec;
use scenario::fault::profile::Profile;
use scenario::shipped::{find, shipped};
use scenario::timeline::Action;
use scenario::{Arrival, InvariantId, PortalKind, Scenario, schema};
use serde_json::Value;

fn parse(text: &str) -> Scenario {
    Scenario::parse("s.toml", text).unwrap_or_else(|e| panic!("{e}"))
}

fn parse_with(text: &str, overrides: RunSpec) -> Scenario {
    Scenario::parse_with("s.toml", text, overrides).unwrap_or_else(|e| panic!("{e}"))
}

fn steady() -> Scenario {
    parse(find("steady").unwrap().text)
}

#[test]
fn omitted_keys_have_defaults() {
    let scenario = parse(
        r#"
        name = "least"
        duration = "1m30s"
        population = [{ name = "nodes", count = 3 }]
        expect = [{ enrolled = { at_least = 1 } }]
        "#,
    );
    assert_eq!(
        (scenario.seed, scenario.duration),
        (1, Duration::from_secs(90))
    );
    assert_eq!(scenario.window().from, Micros::ZERO);
    assert_eq!(scenario.window().until, Micros::from_seconds(90));
    assert_eq!(
        required_invariants(&scenario, PortalKind::Embedded),
        [6, 12]
    );
    assert_eq!(scenario.portal.profile, Profile::Strict);
    assert_eq!(
        (scenario.portal.document, scenario.timeline),
        (None, vec![])
    );
    let nodes = &scenario.populations[0];
    assert_eq!((nodes.tempo, nodes.servers_per_cluster), (1.0, 1));
    assert_eq!(nodes.arrival, Arrival::AllAtOnce);
    assert!(!scenario.expect[0].allow_empty);
}

fn required_invariants(scenario: &Scenario, portal: PortalKind) -> Vec<u8> {
    let required = scenario.required_invariants(portal);
    required.into_iter().map(InvariantId::get).collect()
}

// A scenario that names no invariants must not end as NO_DATA because it lacks a document, an
// operation or a revocation.
#[test]
fn default_invariants_are_required_only_if_exercised() {
    let text = find("steady").unwrap().text;
    let unnamed: String = text
        .lines()
        .filter(|line| !line.starts_with("invariants"))
        .fold(String::new(), |text, line| text + line + "\n");
    let (before, rest) = unnamed.split_once("[portal.document]").unwrap();
    let (_, tail) = rest.split_once("[[timeline]]").unwrap();
    let (_, expected) = tail.split_once("[[expect]]").unwrap();
    let plain = format!("{before}[[expect]]{expected}");
    let documented = unnamed.replace("[[timeline]]", "[[ignored]]");
    let documented = documented.split("[[ignored]]").next().unwrap().to_owned()
        + &format!("[[expect]]{expected}");
    let revoking = plain.clone() + "[[timeline]]\nat = \"9s\"\ndo.revoke = { share = 0.1 }\n";
    let rows = [
        (&unnamed, PortalKind::Embedded, &[6, 9, 12][..]),
        (&documented, PortalKind::Embedded, &[6, 9, 12]),
        (&plain, PortalKind::Embedded, &[6, 12]),
        (&revoking, PortalKind::Embedded, &[6, 12]),
        // The document and the timeline count only for the embedded portal.
        (&unnamed, PortalKind::Foreign, &[6, 12]),
    ];
    for (text, portal, expected) in rows {
        assert_eq!(
            required_invariants(&parse(text), portal),
            expected,
            "{portal:?} {text}"
        );
    }
    // A named invariant is required at any portal, and a missing precondition is known in advance.
    let named = format!("referees = [1, 9, 12]\n{plain}");
    assert_eq!(
        required_invariants(&parse(&named), PortalKind::Foreign),
        [1, 9, 12]
    );
    assert_eq!(
        parse(&named).no_data_warnings(PortalKind::Embedded),
        [
            "invariant no-secret-leak cannot be checked, but the scenario requires it: it needs a document with secrets; otherwise remove it from `invariants`"
        ]
    );
    for shipped in shipped() {
        assert_eq!(
            parse(shipped.text).no_data_warnings(PortalKind::Embedded),
            [""; 0]
        );
    }
}

// `--agents` changes the fleet size, so a number in the description could contradict it.
#[test]
fn shipped_descriptions_contain_no_numbers() {
    for shipped in shipped() {
        let about = parse(shipped.text).about;
        assert!(!about.contains(|c: char| c.is_ascii_digit()), "{about}");
    }
}

#[test]
fn last_cluster_may_have_fewer_servers() {
    let mut nodes = steady().populations.remove(0);
    nodes.servers_per_cluster = 3;
    assert_eq!(nodes.clusters(), 334);
    assert_eq!(
        (
            nodes.cluster_of(2),
            nodes.cluster_of(3),
            nodes.cluster_of(999)
        ),
        (0, 1, 333)
    );
}

#[test]
fn overrides_take_precedence_and_are_stored() {
    let overrides = RunSpec {
        agents: Some(100),
        duration: Some("3m".to_owned()),
        seed: Some(9),
        ..RunSpec::default()
    };
    let scenario = parse_with(find("steady").unwrap().text, overrides);
    assert_eq!(scenario.agents(), 100);
    assert_eq!(
        (scenario.duration, scenario.seed),
        (Duration::from_secs(180), 9)
    );
    let stored: Vec<(String, String)> = scenario.stored_overrides().into_iter().collect();
    let rows = [("--agents", "100"), ("--duration", "3m"), ("--seed", "9")];
    assert_eq!(stored, rows.map(|(o, v)| (o.to_owned(), v.to_owned())));
    assert_eq!(steady().stored_overrides().len(), 0);
}

// `--agents` is the total over all populations.
// See https://github.com/rakyll/hey/issues/72
#[test]
fn agents_override_keeps_population_proportions() {
    let text = r#"
        name = "three"
        duration = "60s"
        population = [
            { name = "large", count = 700 },
            { name = "small", count = 299, arrival = { stages = [{ share = 0.5, over = "3s" }, { share = 0.5, over = "0s" }] } },
            { name = "one", count = 1 },
        ]
        expect = [{ enrolled = { exactly = "all" } }]
        "#;
    for (agents, counts) in [
        (1_000, [700, 299, 1]),
        (10_000, [6_999, 2_991, 10]),
        (100, [69, 30, 1]),
        (3, [1, 1, 1]),
    ] {
        let overrides = RunSpec {
            agents: Some(agents),
            ..RunSpec::default()
        };
        let scenario = parse_with(text, overrides);
        let sizes: Vec<u64> = scenario.populations.iter().map(|p| p.count).collect();
        assert_eq!(sizes.iter().sum::<u64>(), agents);
        for (count, expected) in sizes.iter().zip(counts) {
            assert!(count.abs_diff(expected) <= 1, "{sizes:?} for {agents}");
        }
        let Arrival::Stages(stages) = &scenario.populations[1].arrival else {
            panic!("expected a staged arrival");
        };
        assert_eq!(stages.iter().map(|s| s.count).sum::<u64>(), sizes[1]);
    }
}

#[test]
fn timeline_is_sorted_and_applies_shares() {
    let mut text = find("steady").unwrap().text.to_owned();
    text.push_str("\n[[timeline]]\nat = \"5s\"\ndo.restart_portal = { with_data = true }\n");
    let scenario = parse(&text);
    let times: Vec<u64> = scenario.timeline.iter().map(|e| e.at.as_secs()).collect();
    assert_eq!(times, [5, 28, 34, 40, 46, 58, 60, 70]);
    assert_eq!(
        scenario.timeline[0].action,
        Action::RestartPortal { with_data: true }
    );
    let Action::Operation(restore) = &scenario.timeline[6].action else {
        panic!("expected an operation");
    };
    let nodes = &scenario.populations[0];
    assert!(restore.is_for(nodes));
    assert_eq!(restore.share.of(nodes.clusters()), 100);
}

#[test]
fn split_operation_selects_each_of_its_clusters_once() {
    let scenario = |action: &str| {
        let text = format!(
            r#"name = "s"
            duration = "1m"
            population = [{{ name = "nodes", count = 20 }}]
            expect = [{{ enrolled = {{ at_least = 1 }} }}]
            timeline = [{{ at = "1s", repeat = {{ every = "20s", split = true }}, do.{action} }}]"#
        );
        Scenario::parse("s.toml", &text)
    };
    let steps = scenario(r#"operation = { kind = "agent.rotate_key", share = 0.5 }"#)
        .unwrap()
        .timeline;
    let selected = steps.iter().map(|step| match &step.action {
        Action::Operation(it) => (0..20)
            .filter(|cluster| it.share.selects(*cluster))
            .collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    });
    assert_eq!(
        selected.into_iter().collect::<Vec<_>>(),
        [&[1, 7, 13, 19][..], &[3, 9, 15], &[5, 11, 17]]
    );
    assert!(
        steps[1]
            .text()
            .ends_with("50 % of the clusters, spread over 3 steps")
    );
    let error = scenario("crash = { share = 0.5 }").unwrap_err().to_string();
    assert!(error.contains("applies only to `operation`"), "{error}");
}

#[test]
fn document_matches_wire_format_except_seals_and_generation() {
    let document = steady().portal.document.unwrap();
    let mut wire = serde_json::to_value(&document).unwrap();
    let sealed: Sealed = Sealed::from_bytes(vec![0; 64]);
    let sealed = serde_json::to_value(&sealed).unwrap();
    let secrets = [
        "/secrets/hcloud_token",
        "/secrets/s3/access_key",
        "/secrets/s3/secret_key",
        "/addons/0/secret_options/acme_key",
    ];
    for pointer in secrets {
        let secret = wire.pointer_mut(pointer).unwrap();
        assert!(secret.as_str().unwrap().starts_with("canary-"), "{pointer}");
        *secret = sealed.clone();
    }
    wire["generation"] = 1.into();
    let raw = serde_json::value::to_raw_value(&wire).unwrap();
    let parsed = DesiredState::read(&raw).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(parsed.sealed_values().len(), secrets.len());
    assert_eq!(parsed.addons.len(), 3);
}

#[test]
fn secrets_are_not_printed_or_stored() {
    let secrets = r#"
[portal.document.secrets]
hcloud_token = "canary-token"
s3 = { endpoint = "e", region = "r", bucket = "b", folder = "f", access_key = "canary-a", secret_key = "canary-s" }
"#;
    let scenario = parse(&format!("{}{secrets}", find("steady").unwrap().text));
    assert!(!format!("{:?}", scenario.portal).contains("canary"));
    assert!(!scenario.text.contains("canary"), "{}", scenario.text);
    assert!(scenario.text.contains("hcloud_token = \"redacted\""));
}

#[test]
fn schema_accepts_shipped_scenarios_and_rejects_typos() {
    let schema = jsonschema::validator_for(&schema()).unwrap();
    let mut mistyped = BTreeSet::new();
    for shipped in shipped() {
        let value: Value = toml::from_str(shipped.text).unwrap();
        if let Err(error) = schema.validate(&value) {
            panic!("{}: {error}", shipped.name);
        }
        for (valid, invalid) in [
            ("duration = ", "durashun = "),
            ("[[expect]]", "[[expects]]"),
            ("\ncount = ", "\ncount = \"many\" # "),
            ("outcome = \"", "outcome = \"x"),
        ] {
            if !shipped.text.contains(valid) {
                continue;
            }
            mistyped.insert(valid);
            let value: Value = toml::from_str(&shipped.text.replacen(valid, invalid, 1)).unwrap();
            assert!(!schema.is_valid(&value), "{}: {invalid}", shipped.name);
        }
    }
    assert_eq!(mistyped.len(), 4, "{mistyped:?}");
}

#[test]
fn schema_describes_every_key() {
    fn walk(schema: &Value, path: &str) {
        if let Some(properties) = schema.get("properties").and_then(Value::as_object) {
            for (key, schema) in properties {
                let path = format!("{path}.{key}");
                let description = schema["description"].as_str().unwrap_or_default();
                assert!(description.ends_with('.'), "{path}: {description:?}");
                walk(schema, &path);
            }
        }
        for inner in ["items", "additionalProperties"] {
            if let Some(inner) = schema.get(inner) {
                walk(inner, path);
            }
        }
        for alternative in schema
            .get("oneOf")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            walk(alternative, path);
        }
    }
    walk(&schema(), "");
}

// The description of each quantity names its unit, so that a total is not mistaken for a
// per-agent value.
// See https://github.com/rakyll/hey/issues/72
#[test]
fn schema_names_unit_of_every_number() {
    const UNITS: [&str; 20] = [
        "byte",
        "share of the response",
        "ratio",
        "steps",
        "nodes",
        "services",
        "injection",
        "agents",
        "servers",
        "clusters",
        "request",
        "operations",
        "identities",
        "syncs",
        "snapshots",
        "percentile",
        "second",
        "times",
        "minutes",
        "milli",
    ];
    // Numbers that are identifiers, and the bounds of `uniform`, whose unit is that of the
    // enclosing key.
    const NAMES: [&str; 7] = [
        "seed",
        "invariants",
        "referees",
        "floor",
        "uniform",
        "page",
        "status",
    ];
    fn is_number(schema: &Value) -> bool {
        let kind = schema.get("type").and_then(Value::as_str);
        let alternatives = schema.get("oneOf").and_then(Value::as_array);
        matches!(kind, Some("number" | "integer"))
            || alternatives.into_iter().flatten().any(is_number)
            || ["items", "additionalProperties"]
                .iter()
                .any(|inner| schema.get(*inner).is_some_and(is_number))
    }
    fn walk(schema: &Value, path: &str, checked: &mut u32) {
        for (key, schema) in schema
            .get("properties")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            let path = format!("{path}.{key}");
            if is_number(schema) && !NAMES.contains(&key.as_str()) {
                let description = schema["description"]
                    .as_str()
                    .unwrap_or_default()
                    .to_lowercase();
                assert!(
                    UNITS.iter().any(|word| description.contains(word)),
                    "{path}: {description:?}"
                );
                *checked += 1;
            }
            walk(schema, &path, checked);
        }
        for inner in ["items", "additionalProperties"] {
            if let Some(inner) = schema.get(inner) {
                walk(inner, path, checked);
            }
        }
        for alternative in schema
            .get("oneOf")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            walk(alternative, path, checked);
        }
    }
    let mut checked = 0;
    walk(&schema(), "", &mut checked);
    assert!(checked >= 30, "{checked}");
}
