//! The measurements, with their descriptions and limits. The measuring code is in the `benches`
//! directories of `fleet` and of the agents, and uses the same names.
//!
//! CPU times depend on the machine, so they are limited only as ratios. Response times, lateness,
//! memory and instruction counts also have absolute limits.

/// A benchmark process that prints its figures as a JSON object.
#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    /// An odd number, so that the median is one of the results.
    pub(super) runs: usize,
    pub(super) subject: Subject,
    pub(super) method: &'static str,
    pub(super) metrics: &'static [Metric],
}

/// The programs that a measurement needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    Loadgen,
    /// `loadgen`, wrk, oha and k6.
    LoadgenAndPeers,
    /// The same, with `mock-portal`, nginx and openssl.
    LoadgenPeersAndPortal,
    /// `loadgen`, Valgrind and oha.
    LoadgenAndValgrind,
    /// The published `pbx-agent`.
    Node,
    /// The published `opensource-agent`.
    Site,
}

#[derive(Debug)]
pub(super) struct Metric {
    /// The field name in the measurement's JSON output.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) unit: &'static str,
    pub(super) limit: Option<f64>,
}

pub(super) const fn metric(name: &'static str, label: &'static str, unit: &'static str) -> Metric {
    Metric {
        name,
        label,
        unit,
        limit: None,
    }
}

impl Metric {
    pub(super) const fn at_most(self, limit: f64) -> Self {
        Self {
            limit: Some(limit),
            ..self
        }
    }
}

/// The share of all CPUs that other processes used during a run, in percent.
pub(super) const BACKGROUND_LOAD: &str = "others_percent";

const ACCOUNT_ERRORS: Metric = metric(
    "account_errors",
    "Counters that differ from the portals'",
    "",
)
.at_most(0.0);
const OHA_RATIO: Metric = metric(
    "oha_ratio",
    "A signed sync against a request of oha",
    "times",
);
const K6_RATIO: Metric = metric("k6_ratio", "A signed sync against a request of k6", "times");
const OHA_REQUEST: Metric = metric("oha_us", "oha 1.16.0, per unsigned request", "µs");
const K6_REQUEST: Metric = metric("k6_us", "k6 1.2.3, per unsigned request", "µs");
const FAILED_REQUESTS: Metric = metric("errors", "Failed requests", "").at_most(0.0);
const WHOLE_RUN_P99: Metric = metric(
    "whole_run_p99_ms",
    "Sync response, p99 of the whole run (wall time)",
    "ms",
);

const LARGER_FLEET: &[Metric] = &[
    metric("agent_kib", "Generator memory per agent", "KiB"),
    metric("portal_kib", "Portal memory per agent", "KiB"),
    metric("generator_cores", "Cores used by the generator", ""),
    metric("portal_cores", "Cores used by the portals", ""),
    metric("requests", "Requests", ""),
    FAILED_REQUESTS,
    ACCOUNT_ERRORS,
    metric("response_p99_ms", "Sync response, p99 (wall time)", "ms").at_most(250.0),
    WHOLE_RUN_P99,
    metric("lateness_p99_ms", "Lateness, p99 (wall time)", "ms").at_most(100.0),
];

/// All measurements, in the order of the page.
pub(super) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        name: "real-pace",
        title: "Signed syncs at the real pace",
        runs: 3,
        subject: Subject::LoadgenPeersAndPortal,
        // CPU time includes Lease renewals, checks and progress reports, and memory is the
        // generator's peak. `--metrics` is read every 15 s.
        method: "Three copies of `loadgen run large-fleet --portal`, oha and k6 run at once, and are measured over the same 60 s. Each \
                 has its own server and 6,000 TLS connections, and sends a request every 30 s on each. oha and k6 post the report \
                 unsigned, and get a fixed response. Ratios are taken within each run.",
        metrics: &[
            metric("plain_sync_us", "`loadgen`, per signed sync", "µs"),
            metric("plain_portal_us", "Mock portal, per signed sync", "µs"),
            OHA_REQUEST,
            K6_REQUEST,
            OHA_RATIO.at_most(1.1),
            K6_RATIO.at_most(0.5),
            metric(
                "metrics_ratio",
                "With `--metrics`, against without",
                "times",
            )
            .at_most(1.1),
            metric(
                "request_file_ratio",
                "With `--requests`, against without",
                "times",
            )
            .at_most(1.1),
            metric("plain_agent_kib", "Memory per agent", "KiB"),
            FAILED_REQUESTS,
            metric("plain_lateness_p99_ms", "Lateness, p99 (wall time)", "ms").at_most(15.0),
        ],
    },
    Measurement {
        name: "go-client",
        title: "Signed syncs over HTTP/2",
        runs: 3,
        subject: Subject::LoadgenPeersAndPortal,
        method: "As at the real pace, with one `loadgen run --client go`. Each program reaches its server through nginx.",
        metrics: &[
            metric("go_sync_us", "`loadgen`, per signed sync", "µs"),
            OHA_REQUEST,
            K6_REQUEST,
            OHA_RATIO.at_most(1.3),
            K6_RATIO,
            metric("go_agent_kib", "Memory per agent", "KiB").at_most(60.0),
            FAILED_REQUESTS,
        ],
    },
    Measurement {
        name: "live",
        title: "Signed syncs in a closed loop",
        runs: 5,
        subject: Subject::LoadgenAndPeers,
        method: "`loadgen run --shards 1` with the 1,000 agents and the document of `steady`. Each agent syncs over its own TLS \
                 connection as fast as the mock portal responds, with content checks and invariants. The cost is the difference \
                 between a 20 s and an 8 s run. Then each other program posts the same report, unsigned, over 1,000 TLS connections \
                 to a server that returns a fixed response, for 4 s. Its memory is the difference between 1,000 and 100 \
                 connections. The floor is a request of oha plus the signature and the hash, which are timed in a loop with warm \
                 caches. Ratios are taken within each run.",
        metrics: &[
            metric("sync_us", "`loadgen`, per signed sync", "µs"),
            metric("portal_us", "Mock portal, per signed sync", "µs"),
            metric("wrk_us", "wrk 4.2.0, per unsigned request", "µs"),
            OHA_REQUEST,
            K6_REQUEST,
            metric("signature_us", "Ed25519 and the body hash alone", "µs"),
            metric("floor_ratio", "The floor against a request of wrk", "times"),
            metric(
                "wrk_ratio",
                "A signed sync against a request of wrk",
                "times",
            )
            .at_most(2.2),
            OHA_RATIO,
            K6_RATIO,
            metric("wrk_kib", "wrk, memory per connection", "KiB"),
            metric("oha_kib", "oha, memory per connection", "KiB"),
            metric("k6_kib", "k6, memory per connection", "KiB"),
        ],
    },
    Measurement {
        name: "large-fleet",
        title: "100,000 live agents",
        runs: 1,
        subject: Subject::Loadgen,
        method: "`loadgen run large-fleet`: 100,000 agents at the real pace, each with its own TLS connection, and their mock \
                 portals on the same cores. Generator memory is the sum of its processes' peak resident memory, fixed costs \
                 included and kernel socket memory excluded. Cores and percentiles are for the last two minutes, unless \
                 they say otherwise.",
        metrics: &[
            metric("agent_kib", "Generator memory per agent", "KiB").at_most(35.0),
            metric("portal_kib", "Portal memory per agent", "KiB"),
            metric("generator_cores", "Cores used by the generator", ""),
            metric("portal_cores", "Cores used by the portals", ""),
            metric("requests", "Requests", ""),
            FAILED_REQUESTS,
            ACCOUNT_ERRORS,
            metric("response_p99_ms", "Sync response, p99 (wall time)", "ms").at_most(25.0),
            WHOLE_RUN_P99.at_most(25.0),
            metric(
                "worst_second_p99_ms",
                "Sync response, p99 of the run's worst second (wall time)",
                "ms",
            ),
            metric("lateness_p99_ms", "Lateness, p99 (wall time)", "ms").at_most(15.0),
        ],
    },
    Measurement {
        name: "largest-fleet",
        title: "150,000 live agents",
        runs: 1,
        subject: Subject::Loadgen,
        method: "As for 100,000 agents, but they start over eight minutes.",
        metrics: LARGER_FLEET,
    },
    Measurement {
        name: "fleet-200k",
        title: "200,000 live agents",
        runs: 1,
        subject: Subject::Loadgen,
        method: "As for 100,000 agents, but they start over ten minutes.",
        metrics: LARGER_FLEET,
    },
    Measurement {
        name: "sim",
        title: "Virtual time",
        runs: 1,
        subject: Subject::Loadgen,
        method: "`loadgen sim steady`, with its 1,000 agents. In its own two minutes, enrollments and first documents are most of \
                 the cost. At its tempo of 0.2, a day has 14.4 million syncs.",
        metrics: &[
            metric("steady_s", "Two minutes", "s"),
            metric("signed_s", "Two minutes with `--wire signed`", "s"),
            metric("day_s", "24 hours", "s"),
            metric("day_sync_us", "24 hours, per sync", "µs"),
        ],
    },
    Measurement {
        name: "suite",
        title: "A suite in virtual time",
        runs: 5,
        subject: Subject::Loadgen,
        // Both use all cores, and write every result and report. Each is timed twice, in the order
        // suite, xargs, xargs, suite. The ratio is taken within each run.
        method: "30 copies of `steady`, with 21 to 50 agents, run as one [suite](suites.md), and as one `loadgen sim` each under `xargs \
                 -P`.",
        metrics: &[
            metric("suite_s", "The suite (wall time)", "s"),
            metric("xargs_s", "`xargs -P` (wall time)", "s"),
            metric("xargs_ratio", "The suite against `xargs -P`", "times").at_most(1.1),
        ],
    },
    Measurement {
        name: "instructions",
        title: "Instructions per sync",
        runs: 1,
        subject: Subject::LoadgenAndValgrind,
        // The two runs of each figure, with the document of `steady`:
        // - Virtual time: 100 agents for 130 and for 10 minutes.
        // - A live sync, with its share of Lease renewals and add-on checks: 30 agents for one
        //   minute, at tempos of 0.02 and 0.1.
        // - An enrollment, with its TLS handshake, first sync and first document: 80 and 30 agents
        //   at 0.2, less their later syncs. Its limit is two thirds of its cost in version 0.2.0.
        // - oha: 6,000 and 1,000 requests over 30 connections, without pauses.
        //
        // A stage includes the functions that it calls, unless they belong to another stage.
        // Inlined code counts for its caller.
        method: "Callgrind 3.27.1 counts the instructions outside the kernel, as the difference between two runs. Its CPU has no SHA or \
                 AVX-512 instructions, so hashes count far more than on a real CPU. Look here for a regression, because other programs \
                 hardly change the counts.",
        metrics: &[
            metric(
                "virtual_instructions",
                "Sync in virtual time, with the portal",
                "",
            ),
            metric("live_instructions", "Sync, `loadgen`", ""),
            metric("portal_instructions", "Sync, mock portal", ""),
            metric("oha_instructions", "Unsigned request, oha 1.16.0", ""),
            metric(
                "floor_instructions",
                "Floor: oha's request, Ed25519 and the body hash",
                "",
            ),
            metric("floor_ratio", "`loadgen`'s sync against the floor", "times").at_most(1.15),
            metric("enrollment_instructions", "Enrollment, `loadgen`", "").at_most(7_615_000.0),
            metric(
                "portal_enrollment_instructions",
                "Enrollment, mock portal",
                "",
            ),
        ],
    },
    Measurement {
        name: "node",
        title: "pbx-agent",
        runs: 1,
        subject: Subject::Node,
        method: "The published `pbx-agent run` under `--root`, with a portal, a metadata service and a fake Kubernetes API on \
                 loopback. Idle use is measured for ten minutes, starting one minute after enrollment. Most of the peak is pages \
                 of the binary, which the kernel can reclaim.",
        metrics: &[
            metric("enrollment_ms", "Start to enrollment (wall time)", "ms"),
            metric("resident_mib", "Peak memory, enrollment included", "MiB").at_most(15.0),
            metric("anonymous_mib", "Idle heap and stacks", "MiB"),
            metric("core_percent", "Idle CPU, share of one core", "%"),
        ],
    },
    Measurement {
        name: "site",
        title: "opensource-agent",
        runs: 1,
        subject: Subject::Site,
        method: "The published `opensource-agent` in a systemd container with Debian 13's nginx. Times are wall time. Node.js is \
                 the original agent's runtime. The figures for services are medians of three; their CPU time includes nginx's test \
                 and its master's reload, but not the Manager.",
        metrics: &[
            metric("pass_ms", "A run that gets a 304, median of 51", "ms"),
            metric("node_ms", "An empty Node.js program, median of 51", "ms"),
            metric(
                "resident_mib",
                "Peak memory of a run that gets a 304",
                "MiB",
            )
            .at_most(10.0),
            metric("apply_1000_ms", "A run that applies 1,000 services", "ms"),
            metric("test_1000_ms", "`nginx -t` with 1,000 services", "ms"),
            metric("apply_10000_ms", "A run that applies 10,000 services", "ms"),
            metric("test_10000_ms", "`nginx -t` with 10,000 services", "ms"),
            metric(
                "cpu_ratio_10000",
                "CPU time of applying 10,000 services, divided by that of `nginx -t`",
                "",
            ),
        ],
    },
];
