//! Tests the agent against a misbehaving portal: it keeps running, keeps its applied state and
//! syncs again as soon as it can.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::lab::{Agent, Lab};

const REAL_BINARY: &str = env!("CARGO_BIN_EXE_pbx-agent");
const TIME_SCALE: &str = "0.01";
const AGENT_PATH: &str = "var/lib/pbx-agent/bin/pbx-agent";

/// Faults to inject into one sync, in the control API's format.
const FAULTS: &[&str] = &[
    r#"{"reset": "before"}"#,
    r#"{"reset": "after"}"#,
    r#"{"reset": {"byte": 1}}"#,
    r#"{"reset": {"share": 0.5}}"#,
    r#"{"close": "before"}"#,
    r#"{"close": "after"}"#,
    r#"{"close": {"byte": 1}}"#,
    r#"{"close": {"share": 0.5}}"#,
    r#"{"hang": {"share": 0.5}}"#,
    r#"{"slow": {"bytes": 64, "every": "1ms"}}"#,
    r#"{"flip_bit": 1}"#,
    r#"{"framing": "malformed_chunk"}"#,
    r#"{"framing": "two_lengths"}"#,
    r#"{"framing": "not_modified_with_body"}"#,
    r#"{"framing": "oversized_body"}"#,
    r#"{"framing": "endless_body"}"#,
    r#"{"framing": "gzip_bomb"}"#,
    r#"{"framing": "twice"}"#,
    r#"{"problem": {"code": "invalid_request"}}"#,
    r#"{"problem": {"code": "clock_skew", "portal_time_offset_ms": 86400000}}"#,
    r#"{"problem": {"code": "protocol_too_old"}}"#,
    r#"{"problem": {"code": "protocol_too_old", "release": "2001.1.1"}}"#,
    r#"{"problem": {"code": "too_many_requests", "retry_after": "1.5"}}"#,
    r#"{"problem": {"code": "too_many_requests", "retry_after": "Sun, 06 Nov 1994 08:49:37 GMT"}}"#,
    r#"{"problem": {"code": "internal", "retry_after": "-5"}}"#,
    r#"{"problem": {"code": "replayed"}}"#,
    r#"{"problem": {"code": "not_found"}}"#,
    r#"{"problem": {"code": "body_too_large"}}"#,
    r#"{"problem": {"code": "conflict"}}"#,
    r#"{"problem": {"code": "internal", "empty": true}}"#,
    r#"{"redirect": {"status": 307}}"#,
    r#"{"redirect": {"status": 308, "to": "https://elsewhere.invalid/"}}"#,
    r#"{"http": "other_head"}"#,
    r#"{"http": "no_date"}"#,
    r#"{"http": "chunked"}"#,
    r#"{"http": "writes"}"#,
    r#"{"page": 200}"#,
    r#"{"page": 204}"#,
    r#"{"page": 302}"#,
    r#"{"page": 401}"#,
    r#"{"page": 407}"#,
    r#"{"page": 502}"#,
    r#"{"content_type": "text/html"}"#,
    r#"{"content_type": ""}"#,
    r#"{"json": "byte_order_mark"}"#,
    r#"{"json": "doubled_member"}"#,
    r#"{"json": "array"}"#,
    r#"{"json": "unknown_members"}"#,
    r#"{"json": "large_number"}"#,
    r#"{"json": "nul"}"#,
    r#"{"json": "deep"}"#,
    r#"{"json": "shuffled"}"#,
    r#"{"json": "escaped"}"#,
    r#"{"json": "half"}"#,
    r#"{"json": "empty"}"#,
    r#"{"json": "milliseconds"}"#,
    r#"{"date_offset_ms": 86400000}"#,
    r#"{"document": "stale"}"#,
    r#"{"document": "clear_secret"}"#,
    r#"{"document": "other_key"}"#,
    r#"{"document": "unknown_addon"}"#,
    r#"{"operation": "unknown"}"#,
    r#"{"operation": "weak_key"}"#,
];

/// TLS faults for new connections.
const TLS: [&str; 6] = [
    "expired",
    "not_yet_valid",
    "other_name",
    "unknown_authority",
    "closed",
    "plain",
];

struct Node {
    lab: Lab,
    agent: Agent,
}

impl Node {
    fn reports(&self) -> Option<u64> {
        self.lab.portal_record()["reports"].as_u64()
    }

    fn add_fault(&self, rule: &Value) {
        let added = self.lab.portal.control().add_fault(rule);
        added.unwrap_or_else(|error| panic!("{rule}: {error}"));
        self.lab.portal.faults_changed();
    }

    /// Clears the faults, and asserts that the same process syncs again and the add-on is still
    /// installed.
    fn assert_recovers(&mut self, description: &str) {
        self.lab.portal.control().clear_faults();
        self.lab.portal.faults_changed();
        let before = self.reports();
        // Wait for two reports, since the second reflects the response to the first.
        self.lab
            .until(description, |_| self.reports() > before.map(|it| it + 1));
        let exit_status = self.agent.0.try_wait().unwrap();
        assert!(exit_status.is_none(), "{description}: {exit_status:?}");
        let chart = "/apis/helm.cattle.io/v1/namespaces/kube-system/helmcharts/cert-manager";
        assert!(self.lab.kubernetes.object(chart).is_some(), "{description}");
    }
}

// rules ANS-1 to ANS-8, WIRE-2, WIRE-5, WIRE-7, SYNC-7, SEAL-2, SEAL-3, KEY-1
// Spurious 401s unenrolled fleets: https://github.com/elastic/elastic-agent/issues/5428
// Stale metadata blocked the agent: https://github.com/fleetdm/fleet/issues/14178
// A request hung forever: https://github.com/forgekeep/nebula-mesh/issues/193
#[test]
fn agent_survives_every_malformed_response() {
    let lab = Lab::secured(Ipv4Addr::LOCALHOST.into());
    lab.write_executable(
        AGENT_PATH,
        &lab.agent_script(REAL_BINARY, TIME_SCALE, "1.4.0", ""),
    );
    let agent = lab.start_as(&lab.path(AGENT_PATH));
    lab.until("the first sync", |lab| {
        !lab.portal_record()["last_report"].is_null()
    });
    lab.set_document("2026.11.1", "1.4.0");
    let mut node = Node { lab, agent };
    node.lab.until("the document", |lab| {
        lab.portal_record()["last_report"]["addons"][0]["state"] == "applied"
    });
    for fault in FAULTS {
        let fault: Value = serde_json::from_str(fault).unwrap();
        node.add_fault(&json!({
            "name": "it", "fault": fault, "times": 1, "when": {"endpoint": "sync"},
        }));
        let has_triggered = |lab: &Lab| lab.portal.control().faults()[0].struck > 0;
        node.lab.until(&fault.to_string(), has_triggered);
        node.assert_recovers(&fault.to_string());
    }
    // Only error responses contain human-readable text, so inject one too.
    let description = "different text in an error response";
    node.add_fault(&json!({"name": "texts", "fault": {"json": "other_texts"}, "times": 1}));
    node.add_fault(
        &json!({"name": "refusal", "fault": {"problem": {"code": "conflict"}}, "times": 1}),
    );
    node.lab.until(description, |lab| {
        lab.portal.control().faults()[0].struck > 0
    });
    node.assert_recovers(description);
    for tls in TLS {
        node.add_fault(&json!({"name": "tls", "fault": {"tls": tls}}));
        // Close the existing connection, because TLS faults affect only new ones.
        node.add_fault(&json!({"name": "close", "fault": {"close": "before"}, "times": 1}));
        node.lab
            .until(tls, |lab| lab.portal.control().faults()[0].struck > 0);
        node.assert_recovers(tls);
    }
}
