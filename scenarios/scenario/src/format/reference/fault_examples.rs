//! An example rule for each fault.

/// A rule that injects one kind of fault.
pub(super) struct FaultExample {
    /// The fault's name in the schema.
    pub(super) fault: &'static str,
    pub(super) rule_name: &'static str,
    /// The rule's other keys, as in an inline TOML table.
    pub(super) keys: &'static str,
    /// The steps or agents without which the rule would never trigger, in TOML.
    pub(super) setup: Option<&'static str>,
}

pub(super) const FAULT_EXAMPLES: &[FaultExample] = &[
    FaultExample {
        fault: "refuse",
        rule_name: "outage",
        keys: r#"fault = "refuse", lasts = "30s""#,
        setup: None,
    },
    FaultExample {
        fault: "revoke",
        rule_name: "revoked",
        keys: r#"fault = "revoke", when = { share = "20%" }, times = 1"#,
        setup: None,
    },
    FaultExample {
        fault: "pause",
        rule_name: "frozen",
        keys: r#"fault = "pause", lasts = "20s""#,
        setup: None,
    },
    FaultExample {
        fault: "partition",
        rule_name: "cut-off",
        keys: r#"fault = "partition", when = { share = "50%" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "api_down",
        rule_name: "no-api",
        keys: r#"fault = "api_down", lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "unhealthy",
        rule_name: "bad-image",
        keys: r#"fault = "unhealthy", lasts = "until_cleared""#,
        setup: Some(
            r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.operation = { kind = "cluster.upgrade", params = { release = "2026.12.3" } }"#,
        ),
    },
    FaultExample {
        fault: "delay",
        rule_name: "lag",
        keys: r#"fault = { delay = "200ms" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "reset",
        rule_name: "lost-response",
        keys: r#"fault = { reset = "after" }, when = { probability = "10%" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "close",
        rule_name: "half-response",
        keys: r#"fault = { close = { share = "50%" } }, times = 2"#,
        setup: None,
    },
    FaultExample {
        fault: "hang",
        rule_name: "stalled",
        keys: r#"fault = { hang = "before" }, times = 1"#,
        setup: None,
    },
    FaultExample {
        fault: "slow",
        rule_name: "trickle",
        keys: r#"fault = { slow = { bytes = 100, every = "1s" } }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "flip_bit",
        rule_name: "noise",
        keys: r#"fault = { flip_bit = "anywhere" }, times = 1"#,
        setup: None,
    },
    FaultExample {
        fault: "framing",
        rule_name: "bad-http",
        keys: r#"fault = { framing = "two_lengths" }, times = 1"#,
        setup: None,
    },
    FaultExample {
        fault: "http",
        rule_name: "chunks",
        keys: r#"fault = { http = "chunked" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "tls",
        rule_name: "old-certificate",
        keys: r#"fault = { tls = "expired" }, lasts = "1m""#,
        setup: Some(
            r#"[[timeline]]
at = "40s"
do.crash = { share = "50%" }"#,
        ),
    },
    FaultExample {
        fault: "problem",
        rule_name: "busy",
        keys: r#"fault = { problem = { code = 429, retry_after = "10s" } }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "page",
        rule_name: "bad-gateway",
        keys: r#"fault = 502, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "redirect",
        rule_name: "moved",
        keys: "fault = 302, times = 1",
        setup: None,
    },
    FaultExample {
        fault: "content_type",
        rule_name: "wrong-type",
        keys: r#"fault = { content_type = "text/html" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "json",
        rule_name: "cut-json",
        keys: r#"fault = { json = "half" }, times = 1"#,
        setup: None,
    },
    FaultExample {
        fault: "clock",
        rule_name: "portal-ahead",
        keys: r#"fault = { clock = "10m" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "date_offset_ms",
        rule_name: "wrong-date",
        keys: r#"fault = { date_offset = "-5m" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "document",
        rule_name: "plain-secret",
        keys: r#"fault = { document = "clear_secret" }, lasts = "1m""#,
        setup: Some(
            r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }"#,
        ),
    },
    FaultExample {
        fault: "operation",
        rule_name: "unknown-kind",
        keys: r#"fault = { operation = "unknown" }, times = 1"#,
        setup: None,
    },
    FaultExample {
        fault: "manifest",
        rule_name: "forged",
        keys: r#"fault = { manifest = "tampered" }, lasts = "1m""#,
        setup: Some(
            r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }"#,
        ),
    },
    FaultExample {
        fault: "snapshot",
        rule_name: "weak-etag",
        keys: r#"fault = { snapshot = "weak_tag" }, lasts = "2m""#,
        setup: Some(
            r#"[[population]]
name = "hosts"
count = 5
protocol = "check-in""#,
        ),
    },
    FaultExample {
        fault: "task",
        rule_name: "failed-save",
        keys: r#"fault = { task = "fails" }, when = { step = "save" }, times = 1"#,
        setup: Some(
            r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }"#,
        ),
    },
    FaultExample {
        fault: "crash",
        rule_name: "power-loss",
        keys: r#"fault = { crash = "inside" }, when = { step = "save" }, times = 1"#,
        setup: Some(
            r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }"#,
        ),
    },
    FaultExample {
        fault: "fetch",
        rule_name: "bad-download",
        keys: r#"fault = { fetch = "other_hash" }, times = 1"#,
        setup: Some(
            r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }"#,
        ),
    },
    FaultExample {
        fault: "disk",
        rule_name: "disk-full",
        keys: r#"fault = { disk = "full" }, lasts = "1m""#,
        setup: Some(
            r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }"#,
        ),
    },
    FaultExample {
        fault: "boot_delay",
        rule_name: "slow-boot",
        keys: r#"fault = { boot_delay = "30s" }, times = 1"#,
        setup: Some(
            r#"[[timeline]]
at = "40s"
do.crash = { share = "50%" }"#,
        ),
    },
    FaultExample {
        fault: "node_clock",
        rule_name: "node-behind",
        keys: r#"fault = { node_clock = "-10m" }, lasts = "1m""#,
        setup: None,
    },
    FaultExample {
        fault: "k3s",
        rule_name: "bad-restore",
        keys: r#"fault = { k3s = "exits_after_ready" }, times = 1"#,
        setup: Some(
            r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }

[[timeline]]
at = "90s"
do.operation = { kind = "cluster.restore", params = { snapshot = "nightly", source = "local" } }"#,
        ),
    },
    FaultExample {
        fault: "nginx",
        rule_name: "bad-config",
        keys: r#"fault = { nginx = "test_fails" }, lasts = "2m""#,
        setup: Some(
            r#"[[population]]
name = "hosts"
count = 5
protocol = "check-in"

[[timeline]]
at = "1m"
do.set_site = { services = 4 }"#,
        ),
    },
];
