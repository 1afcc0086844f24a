//! Tests of the content checks, with responses of correct and faulty portals.

use std::sync::Arc;

use protocol::id::{Generation, OperationId};
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::EventsResponse;
use protocol::seal::Sealed;
use results::population::OperationEnd;
use scenario::Scenario;
use serde_json::{Value, json};

use super::audit::{Audit, StoredOperation, StoredResult};
use super::*;

const SPELLED_OUT: &str = r#"secrets = { hcloud_token = "t", s3 = { endpoint = "e", region = "r", bucket = "b", folder = "f", access_key = "a", secret_key = "s" } }"#;

fn scenario(document: &str) -> Scenario {
    let text = format!(
        r#"
name = "s"
duration = "1m"
population = [{{ name = "nodes", count = 3 }}]
timeline = [{{ at = "5s", do.set_document = {{ release = "2026.11.1", agent_version = "1.4.0" }} }}]
expect = [{{ enrolled = {{ exactly = "all" }} }}]
[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"
{document}
"#
    );
    Scenario::parse("s.toml", &text).unwrap()
}

/// A fake sealed box that contains its secret as plain text.
fn seal(secret: &Value) -> Value {
    let sealed: Sealed = Sealed::from_bytes(secret.as_str().unwrap().as_bytes());
    json!(sealed)
}

/// The agents `a1` and `a2` of cluster `a`, and `b1` of cluster `b`.
struct Fleet(Checker);

impl Fleet {
    fn new() -> Self {
        let scenario = scenario("");
        let mut checker = Checker::new(&scenario, &crate::plan::secrets::canaries(&scenario));
        for (cluster, node) in [("a", "a1"), ("a", "a2"), ("b", "b1")] {
            checker.register(cluster.parse().unwrap(), node.parse().unwrap());
        }
        Self(checker)
    }

    fn template(&self, document: &str) -> Arc<Template> {
        let spec = scenario(document).portal.document.unwrap();
        Arc::new(Template::new(&spec, self.0.templates.len() as u64 + 1))
    }

    /// Sets a document, and returns that of cluster `a`.
    fn set(&mut self, generation: u64, document: &str) -> Value {
        let template = self.template(document);
        self.0.add_template(&template);
        (0..3).for_each(|agent| self.0.document_set(agent, Generation(generation)));
        template.for_cluster(&"a".parse().unwrap())
    }

    fn receive(&mut self, agent: usize, generation: u64, mut document: Value) {
        for pointer in ["/hcloud_token", "/s3/access_key", "/s3/secret_key"] {
            let secret = document["secrets"].pointer_mut(pointer).unwrap();
            *secret = seal(secret);
        }
        for addon in document["addons"].as_array_mut().unwrap() {
            for secret in addon["secret_options"]
                .as_object_mut()
                .unwrap()
                .values_mut()
            {
                *secret = seal(secret);
            }
        }
        document["generation"] = generation.into();
        self.sync(agent, &document, &Value::Null);
    }

    fn sync(&mut self, agent: usize, desired: &Value, operation: &Value) {
        let body = json!({"portal_time": "2026-11-30T01:02:03Z", "desired": desired, "operation": operation});
        let body = ResponseBody::Sync(serde_json::from_str(&body.to_string()).unwrap());
        if let Some(new) = self.0.response(agent, &body) {
            let open = |it: &Sealed| Some(Arc::new(it.as_bytes().to_vec().into()));
            let decrypted = new.open(&body, &mut |sealed| sealed.iter().map(open).collect());
            self.0.check(agent, decrypted);
        }
    }

    fn offer(&mut self, agent: usize, target: &str, name: &str) {
        let offer = json!({"id": "op_1", "kind": "snapshot.save", "target": target, "params": {"name": name, "default": 1}});
        self.sync(agent, &Value::Null, &offer);
    }

    fn report(&mut self, accepted_sequence: u64) {
        let body = serde_json::from_str(&json!({"events": events()}).to_string()).unwrap();
        let operation = id();
        self.0.request(0, &Request::Events { operation, body });
        let response = ResponseBody::Events(EventsResponse { accepted_sequence });
        assert_eq!(self.0.response(0, &response), None);
    }

    fn audit(mut self) -> Audit {
        let mut results = CheckResults::default();
        self.0.finish(&mut results);
        Audit::new(results)
    }

    fn violations(self) -> Vec<String> {
        violations(&self.audit().finish())
    }
}

fn violations(findings: &Findings) -> Vec<String> {
    let reports = findings.reports();
    let examples = reports.flat_map(|it| it.broken.into_iter().map(move |text| (it.number, text)));
    examples
        .map(|(number, text)| format!("{number} {text}"))
        .collect()
}

fn id() -> OperationId {
    "op_1".parse().unwrap()
}

fn events() -> Value {
    json!([
        {"sequence": 1, "at": "2026-11-30T01:02:03Z", "step": "save", "state": "started"},
        {"sequence": 2, "at": "2026-11-30T01:02:04Z", "step": null, "state": "succeeded", "result": result()},
    ])
}

fn result() -> Value {
    json!({"name": "nightly", "size": 7, "location": "x".repeat(500)})
}

#[test]
fn default_secrets_differ_by_cluster_and_document() {
    let mut fleet = Fleet::new();
    let first = fleet.set(1, "");
    let second = fleet.set(2, "");
    assert_eq!(first["secrets"]["hcloud_token"], "canary-hcloud-token.1.a");
    assert_eq!(
        second["secrets"]["s3"]["secret_key"],
        "canary-s3-secret-key.2.a"
    );
    assert_eq!(second["secrets"]["s3"]["folder"], "a");
    assert_eq!(fleet.audit().finish().notes().count(), 0);
}

#[test]
fn explicit_secrets_are_sent_as_written_even_if_equal_to_defaults() {
    let defaults = r#"secrets = { hcloud_token = "canary-hcloud-token", s3 = { endpoint = "https://fsn1.example", region = "fsn1", bucket = "snapshots", folder = "made-up", access_key = "canary-s3-access-key", secret_key = "canary-s3-secret-key" } }"#;
    let mut fleet = Fleet::new();
    assert_eq!(
        fleet.set(1, defaults),
        json!(scenario(defaults).portal.document)
    );
    let notes: Vec<_> = fleet.audit().finish().notes().collect();
    assert!(
        notes[0].contains("whether each cluster gets its own"),
        "{notes:?}"
    );
}

// Invariant 14.
#[test]
fn accepts_added_and_reordered_values() {
    let mut fleet = Fleet::new();
    let mut document = fleet.set(
        1,
        r#"addons = [{ name = "x", options = { ratio = 2.0 } }, { name = "y", secret_options = { k = "v" } }]
maintenance_window = { days = ["sun", "mon"], start = "02:00", duration_minutes = 60, time_zone = "UTC" }"#,
    );
    document["tenant"] = "acme".into();
    document["secrets"]["hcloud_network"] = "net".into();
    document["maintenance_window"]["days"] = json!(["mon", "sun"]);
    document["addons"][0]["options"] = json!({"ratio": 2, "replicas": 1});
    let addons = document["addons"].as_array_mut().unwrap();
    addons.push(json!({"name": "z", "enabled": true, "options": {}, "secret_options": {}}));
    fleet.receive(0, 1, document.clone());
    document["addons"].as_array_mut().unwrap().reverse();
    fleet.receive(0, 1, document.clone());
    fleet.receive(1, 1, document);
    let findings = fleet.audit().finish();
    assert_eq!(violations(&findings), [""; 0]);
    assert_eq!(findings.reports().next().unwrap().judged, 2);
}

// Invariant 14.
#[test]
fn reports_changed_field_without_quoting_strings() {
    for (pointer, value, expected) in [
        (
            "/host/snapshot_retention",
            json!(5),
            "host.snapshot_retention is 5 instead of 14",
        ),
        (
            "/secrets/s3/secret_key",
            json!("hunter2"),
            "secrets.s3.secret_key has another value",
        ),
        ("/addons", json!([]), "addons.x is missing"),
        (
            "/addons/0/enabled",
            json!(false),
            "addons.x.enabled is false instead of true",
        ),
        (
            "/addons/0/options/list",
            json!([2, 1]),
            "addons.x.options.list[0] is 2 instead of 1",
        ),
        (
            "/addons/0/options/list",
            json!([1]),
            "addons.x.options.list has 1 items instead of 2",
        ),
        (
            "/addons/0/secret_options/k",
            json!("hunter2"),
            "addons.x.secret_options.k has another value",
        ),
        (
            "/maintenance_window/days",
            json!(["sun", "mon"]),
            "maintenance_window.days has other days",
        ),
    ] {
        let mut fleet = Fleet::new();
        let addons = r#"addons = [{ name = "x", options = { list = [1, 2] }, secret_options = { k = "v" } }]"#;
        let mut document = fleet.set(1, addons);
        *document.pointer_mut(pointer).unwrap() = value;
        fleet.receive(0, 1, document);
        assert_eq!(
            fleet.violations(),
            [format!(
                "14 a1 of cluster a: generation 1 differs from the document that was set: {expected}"
            )]
        );
    }
}

#[test]
fn misdelivered_document_violation_names_both_clusters() {
    let mut fleet = Fleet::new();
    let document = fleet.set(1, "");
    fleet.receive(2, 1, document);
    assert_eq!(
        fleet.violations(),
        ["14 b1 of cluster b: generation 1: secrets.hcloud_token belongs to cluster a"]
    );
}

#[test]
fn foreign_secret_is_listed_before_the_changes_that_come_with_it() {
    let mut fleet = Fleet::new();
    let foreign = fleet.set(1, "");
    let own = fleet.0.templates[0].for_cluster(&"b".parse().unwrap());
    for document in [&own, &foreign, &own, &foreign] {
        fleet.receive(2, 1, document.clone());
    }
    let findings = fleet.audit().finish();
    assert_eq!(
        findings
            .by_kind
            .lines(&findings.reports().collect::<Vec<_>>())[1..],
        [
            "       2  document-content: b1 of cluster b: generation 1: secrets.hcloud_token belongs to cluster a",
            "       1  document-content: b1 of cluster b: generation 1: changed without a new generation: secrets.s3.folder has another value",
        ]
    );
}

#[test]
fn secret_is_found_anywhere_in_a_large_error_page() {
    for (text, expected) in [
        ("=opened-join-token", Some("cluster b")),
        ("xcanary-s3-secret-key.1.b", Some("cluster b")),
        ("xcanary-hcloud-token", Some("the scenario")),
        ("xopened-join-token", None),
        ("=opened-join-toke", None),
    ] {
        let mut fleet = Fleet::new();
        fleet.0.use_external(&mut None);
        let secrets = vec![("k3s.token".to_owned(), Some("opened-join-token".to_owned()))];
        let enrollment = DecryptedContent {
            enrollment: Some(secrets),
            ..DecryptedContent::default()
        };
        fleet.0.check(2, enrollment);
        let page = [&b"<p>\xff canary-".repeat(15_000)[..], text.as_bytes()].concat();
        fleet.0.search_error(0, Endpoint::Sync, 500, &page);
        let expected = expected.map(|owner| {
            format!("19 a1 of cluster a: the HTTP 500 response to sync has a secret of {owner} in clear text")
        });
        assert_eq!(
            fleet.violations(),
            expected.into_iter().collect::<Vec<_>>(),
            "{text}"
        );
    }
}

#[test]
fn document_may_arrive_before_control_call_returns() {
    for is_old in [false, true] {
        let mut fleet = Fleet::new();
        let old = fleet.set(1, "");
        let new = fleet.template("").for_cluster(&"a".parse().unwrap());
        fleet.receive(0, 2, if is_old { old } else { new });
        fleet.set(2, "");
        let expected = "14 a1 of cluster a: generation 2 has the content of generation 1: secrets.hcloud_token has another value";
        assert_eq!(fleet.violations(), [expected][..usize::from(is_old)]);
    }
}

#[test]
fn removed_addon_must_not_stay_enabled() {
    for is_enabled in [false, true] {
        let mut fleet = Fleet::new();
        let mut old = fleet.set(1, &format!("{SPELLED_OUT}\naddons = [{{ name = \"x\" }}]"));
        fleet.set(2, SPELLED_OUT);
        old["addons"][0]["enabled"] = is_enabled.into();
        fleet.receive(0, 2, old);
        let expected = "14 a1 of cluster a: generation 2 has the content of generation 1: addons.x was removed, but is still enabled";
        assert_eq!(fleet.violations(), [expected][..usize::from(is_enabled)]);
    }
}

#[test]
fn portal_may_raise_generation_but_not_revert_content() {
    let mut fleet = Fleet::new();
    let old = fleet.set(1, "");
    let mut current = fleet.set(2, "");
    fleet.receive(0, 3, current.clone());
    current["release"] = "2026.12.1".into();
    fleet.receive(0, 4, current);
    fleet.receive(0, 5, old);
    let findings = fleet.audit().finish();
    assert_eq!(
        violations(&findings),
        [
            "14 a1 of cluster a: generation 5 has the content of generation 1: secrets.hcloud_token has another value"
        ]
    );
    assert!(findings.notes().any(|it| it.contains("changed on its own")));
}

// Invariant 15.
#[test]
fn generations_must_increase() {
    let mut fleet = Fleet::new();
    let first = fleet.set(1, "");
    let second = fleet.set(2, "");
    // A replica may lag, as long as no agent's generation decreases.
    fleet.receive(1, 1, first.clone());
    fleet.receive(0, 2, second);
    fleet.receive(0, 1, first);
    assert_eq!(
        fleet.violations(),
        ["15 a1 of cluster a: received generation 1 after 2"]
    );

    for (document, count) in [("", 3), (SPELLED_OUT, 0)] {
        let mut fleet = Fleet::new();
        fleet.set(1, document);
        fleet.set(1, document);
        assert_eq!(fleet.violations().len(), count);
    }
}

#[test]
fn content_must_not_change_within_generation_without_control() {
    let mut fleet = Fleet::new();
    let mut document = json!(scenario(SPELLED_OUT).portal.document);
    fleet.receive(0, 7, document.clone());
    document["secrets"]["hcloud_token"] = "other".into();
    fleet.receive(1, 7, document.clone());
    fleet.receive(2, 7, document.clone());
    document["host"]["snapshot_retention"] = 1.into();
    fleet.receive(2, 7, document);
    let findings = fleet.audit().finish();
    assert_eq!(
        violations(&findings),
        [
            "14 a2 of cluster a: generation 7: differs from the one for a1: a value in secrets or secret_options",
            "14 b1 of cluster b: generation 7: changed without a new generation: host.snapshot_retention is 1 instead of 14",
        ]
    );
    assert!(findings.notes().any(|it| it.contains("needs --control")));
}

// Invariant 16.
#[test]
fn operation_must_reach_only_its_target_unchanged() {
    type Offer = (usize, &'static str, &'static str);
    let rows: [(Option<&str>, &[Offer], &str); 7] = [
        (None, &[(1, "a2", "nightly"), (1, "a2", "nightly")], ""),
        (
            None,
            &[(2, "b1", "nightly")],
            "b1 of cluster b: operation op_1 belongs to cluster a",
        ),
        (
            Some("a1"),
            &[(1, "a2", "nightly")],
            "a2 of cluster a: operation op_1 was queued for the target a1",
        ),
        (
            None,
            &[(1, "a1", "nightly")],
            "a2 of cluster a: operation op_1 has the target a1",
        ),
        (
            None,
            &[(0, "a1", "nightly"), (1, "a2", "nightly")],
            "a2 of cluster a: operation op_1 was also offered to a1",
        ),
        (
            None,
            &[(0, "a1", "weekly")],
            "a1 of cluster a: operation op_1 differs from the queued operation: params.name has another value",
        ),
        (
            None,
            &[(0, "a1", "nightly"), (0, "a1", "weekly")],
            "a1 of cluster a: operation op_1: changed between two syncs: params.name has another value",
        ),
    ];
    for (target, offers, expected) in rows {
        let mut fleet = Fleet::new();
        for (agent, target, name) in offers {
            fleet.offer(*agent, target, name);
        }
        let mut audit = fleet.audit();
        let request = json!({"kind": "snapshot.save", "target": target, "params": {"name": "nightly"}, "consent": null});
        audit
            .operation(&id(), &"a".parse().unwrap())
            .check_delivery(&request);
        assert_eq!(
            violations(&audit.finish())
                .concat()
                .trim_start_matches("16 "),
            expected
        );
    }
}

// Invariant 17.
#[test]
fn portal_must_store_acknowledged_events_and_results() {
    use OperationEnd::{Succeeded, Unfinished};
    use StoredResult::{Intact, Lost, NotShown};
    let mut changed = result();
    changed["location"] = "y".repeat(500).into();
    for (accepted, end, body, outcome, violation, unchecked) in [
        (
            2,
            Succeeded,
            json!({"events": events(), "result": result()}),
            Intact,
            "",
            0,
        ),
        (2, Succeeded, json!({"events": events()}), Intact, "", 0),
        (2, Succeeded, json!({"result": result()}), Intact, "", 1),
        (2, Succeeded, json!({}), NotShown, "", 2),
        (
            1,
            Unfinished,
            json!({"events": [events()[0]], "result": null}),
            Intact,
            "",
            0,
        ),
        (
            2,
            Succeeded,
            json!({"result": null}),
            Lost,
            "the result, but its stored result is missing",
            1,
        ),
        (
            2,
            Succeeded,
            json!({"result": changed}),
            Lost,
            "the result, but its stored result.location has another value",
            1,
        ),
        (
            2,
            Unfinished,
            json!({"events": []}),
            Lost,
            "the final state `succeeded`, but its state is `unfinished`",
            0,
        ),
        (
            2,
            Succeeded,
            json!({"events": [events()[1]]}),
            Intact,
            "event 1, but has not stored it",
            0,
        ),
    ] {
        let mut fleet = Fleet::new();
        fleet.offer(0, "a1", "nightly");
        fleet.report(accepted);
        let mut audit = fleet.audit();
        let stored = audit
            .operation(&id(), &"a".parse().unwrap())
            .check_stored(end, &StoredOperation::read(&body));
        let findings = audit.finish();
        let text = violations(&findings).concat();
        let text =
            text.trim_start_matches("17 a1 of cluster a: operation op_1: the portal acknowledged ");
        assert_eq!(
            (stored, text, findings.notes().count()),
            (outcome, violation, unchecked)
        );
    }
}

#[test]
fn operation_must_not_be_offered_after_final_acknowledgement() {
    for accepted in [1, 2] {
        let mut fleet = Fleet::new();
        fleet.offer(0, "a1", "nightly");
        fleet.report(accepted);
        fleet.offer(0, "a1", "nightly");
        let expected = "17 a1 of cluster a: operation op_1 was offered again after the portal acknowledged its final event";
        assert_eq!(fleet.violations(), [expected][..accepted as usize - 1]);
    }
}

#[test]
fn disabled_addon_may_be_omitted() {
    let mut fleet = Fleet::new();
    let mut document = fleet.set(1, "addons = [{ name = 'dns', enabled = false }]");
    document["addons"] = json!([]);
    fleet.receive(0, 1, document);
    assert_eq!(fleet.violations(), [""; 0]);
}

#[test]
fn addon_secret_of_another_population_is_a_violation() {
    let mut fleet = Fleet::new();
    let mut document = fleet.set(1, "");
    let other = fleet.template("addons = [{ name = 'dns', secret_options = { key = 'k' } }]");
    fleet.0.add_template(&other);
    document["addons"] = other.for_cluster(&"b".parse().unwrap())["addons"].take();
    fleet.receive(0, 1, document);
    assert_eq!(
        fleet.violations(),
        [
            "19 a1 of cluster a: generation 1: addons.dns.secret_options.key was set only for other clusters"
        ]
    );
}

#[test]
fn foreign_secret_in_an_extra_field_is_found_sealed_or_in_clear() {
    let mut fleet = Fleet::new();
    let mut document = fleet.set(1, "");
    document["extra"] = seal(&json!("canary-hcloud-token.1.b"));
    fleet
        .0
        .search_later(0, json!({"debug": ["é canary-hcloud-token.1.b."]}));
    fleet.receive(0, 1, document);
    assert_eq!(
        fleet.violations(),
        [
            "14 a1 of cluster a: generation 1: extra belongs to cluster b",
            "19 a1 of cluster a: debug[0] has a secret of cluster b in clear text"
        ]
    );
}

#[test]
fn join_token_is_the_same_in_both_formats() {
    let of = |token: &str| join_tokens(&vec![("k3s.token".to_owned(), Some(token.to_owned()))]);
    assert_eq!(of("K10abcd::server:password"), of("password"));
    assert_ne!(of("K10abcd::server:other"), of("password"));
}

#[test]
fn added_parameter_counts_only_if_it_changes_the_effect() {
    let drain = |params| json!({"kind": "node.drain", "target": "n", "params": params});
    for (name, value, counts) in [
        ("force", true, true),
        ("dry_run", true, true),
        ("force", false, false),
        ("audited", true, false),
    ] {
        let added = added_parameter(
            &drain(json!({"node": "n"})),
            &drain(json!({"node": "n", name: value})),
        );
        assert_eq!(added.is_some(), counts, "{name} = {value}");
    }
}

#[test]
fn a_document_is_wrong_only_until_the_right_one_returns() {
    for is_set_by_run in [true, false] {
        let mut fleet = Fleet::new();
        let right = if is_set_by_run {
            fleet.set(2, "")
        } else {
            fleet.template("").for_cluster(&"a".parse().unwrap())
        };
        let mut wrong = right.clone();
        wrong["host"]["snapshot_retention"] = 1.into();
        let changed = Some("host.snapshot_retention is 1 instead of 14");
        let older = Some("its generation is lower than an earlier one");
        for (generation, document, expected) in [
            (2, &right, None),
            (2, &wrong, changed),
            (2, &wrong, changed),
            (2, &right, None),
            (1, &right, older),
            (2, &right, None),
        ] {
            fleet.receive(0, generation, document.clone());
            let defect = fleet.0.document_defect(0);
            assert_eq!(defect.map(|it| it.detail.as_str()), expected);
        }
    }
}
