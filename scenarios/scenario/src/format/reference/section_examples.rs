//! An example for each section of the scenario reference.

/// A section's title, and TOML that can be added to a scenario.
pub(super) const SECTION_EXAMPLES: &[(&str, &str)] = &[
    (
        "Top level",
        r#"seed = 7
warm_up = "30s""#,
    ),
    (
        "check",
        r#"[[check]]
name = "sync-is-json"
endpoint = "sync"
when = "status == 200"
that = "'json' in headers['content-type']""#,
    ),
    (
        "expect",
        r#"[[expect]]
title = "every agent enrolls"
enrolled = { exactly = "all" }"#,
    ),
    (
        "expect.each_agent",
        r#"[[timeline]]
at = "30s"
do.inject = { name = "outage", fault = 503, lasts = "30s" }

[[expect]]
each_agent = { after = "outage.end", then = "success", within = "2m" }"#,
    ),
    (
        "expect.each_agent.after",
        r#"[[expect]]
each_agent = { after = { endpoint = "enroll", outcome = "ok" }, then = "sync", within = "30s" }"#,
    ),
    (
        "expect.each_agent.after.agent_version",
        r#"[[expect]]
each_agent = { after.agent_version = { below = "1.5.0" }, then = "sync", within = "1m", to = "3m" }"#,
    ),
    (
        "expect.each_agent.after.operation",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }

[[expect]]
each_agent = { after.operation = { kind = "snapshot.save", state = "succeeded" }, then = "sync", within = "1m" }"#,
    ),
    (
        "expect.each_agent.never",
        r#"[[expect]]
each_agent = { after = "sync", never = { endpoint = "enroll" } }"#,
    ),
    (
        "expect.each_agent.never.agent_version",
        r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }

[[expect]]
each_agent = { after.agent_version = "1.5.0", never.agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.each_agent.never.operation",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }

[[expect]]
each_agent = { after = "40s", never.operation = { state = "failed" } }"#,
    ),
    (
        "expect.each_agent.then",
        r#"[[expect]]
each_agent = { after = "1m", then = { endpoint = "sync", count = 3 }, within = "2m" }"#,
    ),
    (
        "expect.latency",
        r#"[[expect]]
latency = { endpoint = "sync", p99 = "250ms" }"#,
    ),
    (
        "expect.latency.agent_version",
        r#"[[expect]]
latency = { p99 = "250ms", agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.count",
        r#"[[expect]]
count = { outcome = "5xx", at_most = 10 }"#,
    ),
    (
        "expect.count.agent_version",
        r#"[[expect]]
count = { outcome = "error", exactly = 0, agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.share",
        r#"[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = "99.9%" }"#,
    ),
    (
        "expect.share.agent_version",
        r#"[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = "99%", agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.throughput",
        r#"[[expect]]
throughput = { endpoint = "sync", outcome = "all", at_most = 500 }"#,
    ),
    (
        "expect.throughput.agent_version",
        r#"[[expect]]
throughput = { endpoint = "sync", at_most = 100, agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.enrolled",
        "[[expect]]
enrolled = { at_least = 8 }",
    ),
    (
        "expect.convergence",
        r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }

[[expect]]
convergence = { share = "100%", within = "2m" }"#,
    ),
    (
        "expect.staleness",
        r#"[[expect]]
staleness = { at_most = "1m" }"#,
    ),
    (
        "expect.sync_deficit",
        r#"[[expect]]
sync_deficit = { at_most = "5%" }"#,
    ),
    (
        "expect.operations",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }

[[expect]]
operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }"#,
    ),
    (
        "expect.updated",
        r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }

[[expect]]
updated = { to = "1.5.0", exactly = "all" }"#,
    ),
    (
        "expect.results",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }

[[expect]]
results = { once = "all" }"#,
    ),
    (
        "expect.recovery",
        r#"[[timeline]]
at = "30s"
do.inject = { name = "outage", fault = 503, lasts = "30s" }

[[expect]]
recovery = { after = "outage.end", share = "99%", within = "2m" }"#,
    ),
    (
        "expect.agents",
        r#"[[expect]]
agents = { state = "healthy", at_least = "90%", from = "1m" }"#,
    ),
    (
        "expect.agents.agent_version",
        r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }

[[expect]]
agents = { state = "enrolled", at_most = "10%", from = "4m", agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.retries",
        r#"[[expect]]
retries = { endpoint = "sync", at_most = 1.1 }"#,
    ),
    (
        "expect.retries.agent_version",
        r#"[[expect]]
retries = { at_most = 1.1, agent_version = { below = "1.5.0" } }"#,
    ),
    (
        "expect.peak",
        r#"[[expect]]
peak = { at_most = 3, from = "1m" }"#,
    ),
    (
        "expect.peak.steady",
        r#"[[expect]]
peak = { at_most = 3, from = "3m", steady = { from = "1m", to = "2m" } }"#,
    ),
    (
        "expect.duplicate_identities",
        "[[expect]]
duplicate_identities = { at_most = 0 }",
    ),
    (
        "expect.metric",
        r#"[[expect]]
metric = { name = "process_resident_memory_bytes", grows_at_most = "20%" }

[[expect]]
metric = { name = 'db_connections{pool="main"}', at_most = 80 }"#,
    ),
    (
        "generator",
        r#"[generator]
lateness_p99_at_most = "250ms"
dropped_share_at_most = "1%""#,
    ),
    (
        "population",
        r#"[[population]]
name = "edge"
count = 30
servers_per_cluster = 3
labels = { site = "fsn1" }"#,
    ),
    (
        "population.arrival",
        r#"[[population]]
name = "edge"
count = 20
arrival = "all_at_once""#,
    ),
    (
        "population.arrival.ramp",
        r#"[[population]]
name = "edge"
count = 20
arrival = { ramp = { over = "30s" } }"#,
    ),
    (
        "population.arrival.stages",
        r#"[[population]]
name = "edge"
count = 20
arrival = { stages = [{ share = "10%", over = "10s" }, { share = "90%", over = "1m" }] }"#,
    ),
    (
        "population.node",
        r#"[[population]]
name = "edge"
count = 20
node = { boot_time = "5s", task_cost = { uniform = ["20ms", "200ms"] }, crash_share = "10%" }"#,
    ),
    (
        "population.node.clock_drift_ppm",
        r#"[[population]]
name = "edge"
count = 20
node = { clock_drift_ppm = { uniform = [-50, 50] } }"#,
    ),
    (
        "population.node.clock_offset_ms",
        r#"[[population]]
name = "edge"
count = 20
node = { clock_offset = { uniform = ["-5m", "5m"] } }"#,
    ),
    (
        "portal",
        r#"[portal]
profile = "hostile"
chance = false"#,
    ),
    (
        "portal.document",
        r#"[portal.document]
release = "2026.12.3"
agent_version = "1.5.0""#,
    ),
    (
        "portal.document.addons",
        r#"[portal.document]
release = "2026.12.3"
agent_version = "1.5.0"
addons = [{ name = "metrics-server", options = { resolution_seconds = 30 } }]"#,
    ),
    (
        "portal.document.host",
        r#"[portal.document]
release = "2026.12.3"
agent_version = "1.5.0"
host = { snapshot_schedule = "0 */4 * * *", snapshot_retention = 20, ingress_mode = "bundled" }"#,
    ),
    (
        "portal.document.maintenance_window",
        r#"[portal.document]
release = "2026.12.3"
agent_version = "1.5.0"
maintenance_window = { days = ["sat", "sun"], start = "02:00", duration_minutes = 120, time_zone = "Europe/Berlin" }"#,
    ),
    (
        "portal.document.secrets",
        r#"[portal.document]
release = "2026.12.3"
agent_version = "1.5.0"
secrets.hcloud_token = "test-token"
secrets.s3.endpoint = "https://s3.example"
secrets.s3.region = "fsn1"
secrets.s3.bucket = "snapshots"
secrets.s3.folder = "test"
secrets.s3.access_key = "test-access-key"
secrets.s3.secret_key = "test-secret-key""#,
    ),
    (
        "portal.document.secrets.s3",
        r#"[portal.document]
release = "2026.12.3"
agent_version = "1.5.0"
secrets.hcloud_token = "test-token"

[portal.document.secrets.s3]
endpoint = "https://s3.example"
region = "fsn1"
bucket = "snapshots"
folder = "test"
access_key = "test-access-key"
secret_key = "test-secret-key""#,
    ),
    (
        "portal.site",
        r#"[[population]]
name = "hosts"
count = 5
protocol = "check-in"

[portal.site]
services = 10"#,
    ),
    (
        "timeline",
        r#"[[timeline]]
at = "1m"
name = "restart"
do.restart_portal = { with_data = true }

[[timeline]]
at = "restart.start + 30s"
do.crash = { share = "20%" }"#,
    ),
    (
        "timeline.do",
        r#"[[timeline]]
at = "30s"
do.inject = { name = "outage", fault = 503 }

[[timeline]]
at = "1m"
do.clear = "outage""#,
    ),
    (
        "timeline.do.set_document",
        r#"[[timeline]]
at = "35s"
do.release = { version = "2026.12.3", agent_version = "1.5.0" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }"#,
    ),
    (
        "timeline.do.set_document.addons",
        r#"[[timeline]]
at = "1m"
[timeline.do.set_document]
release = "2026.12.3"
agent_version = "1.5.0"
addons = [{ name = "metrics-server", options = { resolution_seconds = 30 } }]"#,
    ),
    (
        "timeline.do.set_document.host",
        r#"[[timeline]]
at = "1m"
[timeline.do.set_document]
release = "2026.12.3"
agent_version = "1.5.0"
host = { snapshot_schedule = "0 */4 * * *", snapshot_retention = 20, ingress_mode = "bundled" }"#,
    ),
    (
        "timeline.do.set_document.maintenance_window",
        r#"[[timeline]]
at = "1m"
[timeline.do.set_document]
release = "2026.12.3"
agent_version = "1.5.0"
maintenance_window = { days = ["sat", "sun"], start = "02:00", duration_minutes = 120, time_zone = "Europe/Berlin" }"#,
    ),
    (
        "timeline.do.set_document.secrets",
        r#"[[timeline]]
at = "1m"
[timeline.do.set_document]
release = "2026.12.3"
agent_version = "1.5.0"
secrets.hcloud_token = "test-token"
secrets.s3.endpoint = "https://s3.example"
secrets.s3.region = "fsn1"
secrets.s3.bucket = "snapshots"
secrets.s3.folder = "test"
secrets.s3.access_key = "test-access-key"
secrets.s3.secret_key = "test-secret-key""#,
    ),
    (
        "timeline.do.change_document",
        r#"[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"

[[timeline]]
at = "1m"
do.change_document = { host.snapshot_retention = 7 }"#,
    ),
    (
        "timeline.do.change_document.addons",
        r#"[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"

[[timeline]]
at = "1m"
do.change_document.addons = [{ name = "metrics-server" }]"#,
    ),
    (
        "timeline.do.change_document.host",
        r#"[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"

[[timeline]]
at = "1m"
do.change_document.host = { snapshot_schedule = "0 */4 * * *" }"#,
    ),
    (
        "timeline.do.change_document.maintenance_window",
        r#"[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"

[[timeline]]
at = "1m"
do.change_document.maintenance_window = { days = ["sat", "sun"] }"#,
    ),
    (
        "timeline.do.change_document.secrets",
        r#"[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"
secrets.hcloud_token = "test-token"
secrets.s3 = { endpoint = "https://s3.example", region = "fsn1", bucket = "snapshots", folder = "test", access_key = "test-access-key", secret_key = "test-secret-key" }

[[timeline]]
at = "1m"
do.change_document.secrets = { hcloud_token = "new-test-token" }"#,
    ),
    (
        "timeline.do.change_document.secrets.s3",
        r#"[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"
secrets.hcloud_token = "test-token"
secrets.s3 = { endpoint = "https://s3.example", region = "fsn1", bucket = "snapshots", folder = "test", access_key = "test-access-key", secret_key = "test-secret-key" }

[[timeline]]
at = "1m"
do.change_document.secrets.s3 = { secret_key = "new-test-secret-key" }"#,
    ),
    (
        "timeline.do.set_site",
        r#"[[population]]
name = "hosts"
count = 5
protocol = "check-in"

[[timeline]]
at = "1m"
do.set_site = { services = 4 }"#,
    ),
    (
        "timeline.do.operation",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" }, share = "50%" }"#,
    ),
    (
        "timeline.do.operation.consent",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "diag.collect", consent = { by = "operator", text = "Collect the logs." } }"#,
    ),
    (
        "timeline.do.revoke",
        r#"[[timeline]]
at = "1m"
do.revoke = { share = "20%" }"#,
    ),
    (
        "timeline.do.restart_portal",
        r#"[[timeline]]
at = "1m"
do.restart_portal = { with_data = true }"#,
    ),
    (
        "timeline.do.release",
        r#"[[timeline]]
at = "30s"
do.release = { version = "2026.12.3", agent_version = "1.5.0", defect = "dies_at_start" }

[[timeline]]
at = "40s"
do.set_document = { release = "2026.12.3", agent_version = "1.5.0" }"#,
    ),
    (
        "timeline.do.inject",
        r#"[[timeline]]
at = "30s"
do.inject = { name = "lag", fault = { delay = "200ms" }, lasts = "1m" }"#,
    ),
    (
        "timeline.do.crash",
        r#"[[timeline]]
at = "1m"
do.crash = { share = "20%", lasts = "30s" }"#,
    ),
    (
        "timeline.once",
        r#"[[timeline]]
at = "1m"
once.agents = { state = "healthy", share = "100%" }
do.restart_portal = { with_data = true }"#,
    ),
    (
        "timeline.once.agents",
        r#"[[timeline]]
once.agents = { state = "enrolled", share = "100%" }
do.crash = { share = "20%" }"#,
    ),
    (
        "timeline.once.requests",
        r#"[[timeline]]
once.requests = { endpoint = "sync", count = 50 }
do.restart_portal = { with_data = true }"#,
    ),
    (
        "timeline.repeat",
        r#"[[timeline]]
at = "1m"
repeat = { every = "1m", times = 3 }
do.crash = { share = "20%" }"#,
    ),
    (
        "Values of `invariants`",
        r#"invariants = ["pacing", "unique-signatures"]"#,
    ),
    (
        "Values of `outcome`",
        r#"[[expect]]
count = { outcome = "timed_out_answer", exactly = 0 }"#,
    ),
    (
        "Values of `step`",
        r#"[[timeline]]
at = "40s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }

[[expect]]
each_agent = { after.operation.step = "save", then.operation = "succeeded", within = "2m" }"#,
    ),
    (
        "Values of `state`",
        r#"[[expect]]
agents = { state = "backing_off", at_most = "5%" }"#,
    ),
];
