//! The measurements, with their descriptions and limits. The measuring code is in
//! `loadgen/fleet/benches/figures/`, and uses the same measurement and metric names.

use crate::tools::Peer;

/// A benchmark process that prints its metrics as a JSON object.
#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) name: &'static str,
    /// The number of runs from which the median is taken.
    pub(super) runs: usize,
    /// Approximate duration of one run, used to budget the total time.
    pub(super) seconds: u64,
    /// The binary under test, unless the harness measures itself.
    pub(super) subject: Option<Subject>,
    /// Description for the "Methods" section of the page.
    pub(super) method: &'static str,
    pub(super) metrics: &'static [Metric],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// The release build of `loadgen`.
    Loadgen,
    /// The released `pbx-agent`, which has its own harness.
    Node,
    /// The released `opensource-agent`, which has its own harness.
    Site,
    /// A third-party load generator. If it is unavailable, the page shows the reason instead of its
    /// results.
    Peer(Peer),
}

#[derive(Debug)]
pub(super) struct Metric {
    /// The field name in the measurement's JSON output.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) unit: &'static str,
    pub(super) kind: MetricKind,
}

/// Selects the table in which a metric appears.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum MetricKind {
    /// An upper bound on a ratio, a count or memory. Times depend on the machine and have no bound.
    AtMost(f64),
    /// A reference value for other metrics.
    Baseline,
    /// A cost of posting a sync report to a no-op route, compared across load generators.
    ClientComparison,
    /// Reported without a limit.
    Informational,
}

/// The metric for the share of all CPUs that other processes used during a run, in percent.
pub(super) const BACKGROUND_LOAD: &str = "others_percent";

/// The measurement of our own client in the comparison of load generators.
pub(super) const OWN_CLIENT: &str = "unsigned";
/// Measurement and metric for the generator's CPU time per signed sync.
pub(super) const SYNC: (&str, &str) = ("sync", "generator_us");
/// Measurement and metric for a simulated node's CPU time per signature.
pub(super) const SIGN: (&str, &str) = ("signatures", "fleet_sign_us");
/// Client CPU time per POST of a sync report.
pub(super) const CLIENT_CPU: &str = "client_us";
/// Client memory per connection.
pub(super) const CONNECTION_MEMORY: &str = "connection_kib";
pub(super) const RATE: &str = "requests_per_second";
/// Connections that the client opened during the measurement instead of reusing existing ones.
pub(super) const HANDSHAKES: &str = "handshakes";

const fn client_metric(name: &'static str, label: &'static str, unit: &'static str) -> Metric {
    Metric {
        name,
        label,
        unit,
        kind: MetricKind::ClientComparison,
    }
}

const CLIENT: Metric = client_metric(CLIENT_CPU, "processor time a request", "µs");
const MEMORY: Metric = client_metric(CONNECTION_MEMORY, "memory a connection", "KiB");
const REQUESTS: Metric = client_metric(RATE, "requests (wall time)", "/s");
const RECONNECTS: Metric = client_metric(HANDSHAKES, "connections opened meanwhile", "");

const fn peer(name: &'static str, peer: Peer, method: &'static str) -> Measurement {
    Measurement {
        name,
        runs: 3,
        seconds: 13,
        subject: Some(Subject::Peer(peer)),
        method,
        metrics: &[CLIENT, MEMORY, REQUESTS, RECONNECTS],
    }
}

/// All measurements, in execution order.
pub(super) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        name: "signatures",
        runs: 5,
        seconds: 2,
        subject: None,
        method: "20,000 signatures over a request's 95 signed bytes, with `ed25519-dalek` (nodes and portal) and `aws-lc` \
              (simulated nodes).",
        metrics: &[
            Metric {
                name: "fleet_sign_us",
                label: "Ed25519: sign, as simulated nodes do",
                unit: "µs",
                kind: MetricKind::Baseline,
            },
            Metric {
                name: "sign_us",
                label: "Ed25519: sign",
                unit: "µs",
                kind: MetricKind::Baseline,
            },
            Metric {
                name: "verify_strict_us",
                label: "Ed25519: strict verification with a parsed key",
                unit: "µs",
                kind: MetricKind::Baseline,
            },
        ],
    },
    Measurement {
        name: OWN_CLIENT,
        runs: 5,
        seconds: 13,
        subject: None,
        method: "1,000 TLS connections post a sync report in a closed loop to a separate process that returns a fixed response \
              and counts requests. The client and its children are measured externally for 4 s, starting 1 s after all \
              connections are open. Memory per connection is the difference between 1,000 and 100 connections, divided by 900. \
              Client and server share the CPUs, which limits the request rate.",
        metrics: &[
            CLIENT,
            MEMORY,
            REQUESTS,
            RECONNECTS,
            Metric {
                name: "server_us",
                label: "unsigned POST over the same transport: server",
                unit: "µs",
                kind: MetricKind::Baseline,
            },
        ],
    },
    peer(
        "wrk",
        Peer::Wrk,
        "The same with `wrk`, two threads, without certificate checks.",
    ),
    peer(
        "oha",
        Peer::Oha,
        "The same with `oha`, without certificate checks.",
    ),
    peer(
        "hey",
        Peer::Hey,
        "The same with `hey`, without certificate checks.",
    ),
    peer(
        "k6",
        Peer::K6,
        "The same with `k6`, one user per connection, without certificate checks.",
    ),
    peer(
        "locust",
        Peer::Locust,
        "The same with Locust's fast client, one process and one user per connection, without certificate checks.",
    ),
    peer(
        "goose",
        Peer::Goose,
        "The same with goose, one user per connection, without certificate checks.",
    ),
    Measurement {
        name: "sync",
        runs: 5,
        seconds: 14,
        subject: None,
        method: "1,000 agents sync with the embedded portal over TLS in a closed loop. Includes the engine, node model, invariant \
              checks, metrics, and reapplying the configuration every 20 syncs.",
        metrics: &[
            Metric {
                name: "generator_us",
                label: "generator, for a signed keep-alive sync over TLS",
                unit: "µs",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "portal_us",
                label: "portal, for a signed keep-alive sync over TLS",
                unit: "µs",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "syncs_per_second",
                label: "signed syncs over TLS, both ends on this machine (wall time)",
                unit: "/s",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "connect",
        runs: 5,
        seconds: 8,
        subject: None,
        method: "10,000 connections, each from its own address, open 100 at a time and post once. The cost of a second POST on \
              each is subtracted.",
        metrics: &[
            Metric {
                name: "generator_us",
                label: "generator, for opening a connection with a full TLS handshake",
                unit: "µs",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "portal_us",
                label: "portal, for accepting a TLS connection",
                unit: "µs",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "recording",
        runs: 5,
        seconds: 2,
        subject: None,
        method: "4,096 mixed requests are recorded 2,000 times, at 1,000 per recorded second. Includes the per-second aggregation \
              for the dashboard.",
        metrics: &[
            Metric {
                name: "record_ns",
                label: "recording a sample with its labels",
                unit: "ns",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "begin_ns",
                label: "recording the start of a request",
                unit: "ns",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "pace",
        runs: 3,
        seconds: 62,
        subject: None,
        method: "1,000 agents sync over TLS every 25 to 35 s, so caches are cold and threads asleep. Lateness is the delay from a \
              request's due time to its start.",
        metrics: &[
            Metric {
                name: "lateness_p99_ms",
                label: "lateness of 1,000 agents at 30 s, p99 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "lateness_p50_ms",
                label: "lateness of 1,000 agents at 30 s, p50 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "generator_us",
                label: "generator, for a sync at 30 s",
                unit: "µs",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "portal_us",
                label: "portal, for a sync at 30 s",
                unit: "µs",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "memory",
        runs: 3,
        seconds: 40,
        subject: None,
        method: "Growth of resident memory from 200 to 1,200 agents over TLS, with fleet and portal in separate processes.",
        metrics: &[
            Metric {
                name: "agent_kib",
                label: "memory of a connected agent, its node model included",
                unit: "KiB",
                kind: MetricKind::AtMost(33.0),
            },
            Metric {
                name: "portal_kib",
                label: "portal memory per connected agent",
                unit: "KiB",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "ten-thousand",
        runs: 3,
        seconds: 162,
        subject: Some(Subject::Loadgen),
        method: "`loadgen run` with 10,000 agents at 30 s over TLS, local portals and a 200 × 60 dashboard. Agents arrive over 40 \
              s; measurement runs from 90 s to 140 s. Memory is the growth since before their arrival. Preallocated memory is \
              listed separately, relative to a run with 16 agents.",
        metrics: &[
            Metric {
                name: "lateness_p99_ms",
                label: "10,000 agents: lateness, p99 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "agent_kib",
                label: "10,000 agents: generator memory per connected agent",
                unit: "KiB",
                kind: MetricKind::AtMost(33.0),
            },
            Metric {
                name: "errors",
                label: "10,000 agents: failed requests",
                unit: "",
                kind: MetricKind::AtMost(0.0),
            },
            Metric {
                name: "account_errors",
                label: "10,000 agents: inconsistent counters",
                unit: "",
                kind: MetricKind::AtMost(0.0),
            },
            Metric {
                name: "screen_percent",
                label: "10,000 agents: dashboard thread, share of one core",
                unit: "%",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "portal_kib",
                label: "10,000 agents: portal memory per connected agent",
                unit: "KiB",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "waiting_kib",
                label: "10,000 agents: additional preallocated memory per agent",
                unit: "KiB",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "cores",
                label: "10,000 agents: cores used by all processes",
                unit: "",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "processes",
                label: "10,000 agents: processes",
                unit: "",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "hosts",
        runs: 1,
        seconds: 145,
        subject: Some(Subject::Loadgen),
        method: "`loadgen run` with 10,000 hosts that check in with a local Manager every 30 s. They arrive over 40 s; \
              measurement runs from 80 s to 140 s.",
        metrics: &[
            Metric {
                name: "lateness_p99_ms",
                label: "10,000 hosts that check in: lateness, p99 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "lateness_p50_ms",
                label: "10,000 hosts that check in: lateness, p50 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "requests",
        runs: 1,
        seconds: 75,
        subject: None,
        method: "100 agents in virtual time, typed, on one thread. Compares resident memory after 10 million requests with that \
              after 1 million, when all bounded buffers are full.",
        metrics: &[
            Metric {
                name: "growth_mib",
                label: "growth of memory from 1 to 10 million virtual requests",
                unit: "MiB",
                kind: MetricKind::AtMost(1.0),
            },
            Metric {
                name: "resident_mib",
                label: "memory after 10 million virtual requests, 100 agents",
                unit: "MiB",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "engine",
        runs: 5,
        seconds: 1,
        subject: None,
        method: "Growth of resident memory for 20,000 enrolled and converged engines that share one document and one add-on \
              record. Another 20,000 with their own records give the size of a record.",
        metrics: &[
            Metric {
                name: "engine_kib",
                label: "memory of an engine, excluding the shared document",
                unit: "KiB",
                kind: MetricKind::AtMost(2.0),
            },
            Metric {
                name: "addons_kib",
                label: "memory of an engine's record of three add-ons",
                unit: "KiB",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "day-signed",
        runs: 1,
        seconds: 50,
        subject: None,
        method: "6 hours of 1,000 agents at 30 s in virtual time with signatures, compared with signing and verifying alone in the \
              same process.",
        metrics: &[Metric {
            name: "times_signatures",
            label: "a signed sync in virtual time, both sides, against its two signatures alone",
            unit: "times",
            kind: MetricKind::AtMost(1.3),
        }],
    },
    Measurement {
        name: "hour",
        runs: 1,
        seconds: 60,
        subject: None,
        method: "One hour of 100,000 agents at 30 s, typed, on one thread. Memory is the process's peak.",
        metrics: &[Metric {
            name: "resident_mib",
            label: "memory of 100,000 agents in virtual time, their nodes and portals included",
            unit: "MiB",
            kind: MetricKind::AtMost(300.0),
        }],
    },
    Measurement {
        name: "seeds",
        runs: 3,
        seconds: 6,
        subject: Some(Subject::Loadgen),
        method: "CPU utilization of `loadgen sim steady --seeds 1..2 --duration 1h` on two cores.",
        metrics: &[Metric {
            name: "idle_percent",
            label: "two seeds in parallel: idle share of two cores",
            unit: "%",
            kind: MetricKind::AtMost(10.0),
        }],
    },
    Measurement {
        name: "referees",
        runs: 3,
        seconds: 5,
        subject: None,
        method: "4 hours of 1,000 agents in virtual time, typed, with and without invariant checks.",
        metrics: &[
            Metric {
                name: "share_percent",
                label: "invariant checks, share of a typed simulation",
                unit: "%",
                kind: MetricKind::AtMost(50.0),
            },
            Metric {
                name: "sync_us",
                label: "invariant checks, per sync",
                unit: "µs",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "faults",
        runs: 3,
        seconds: 5,
        subject: None,
        method: "Median difference of 16 pairs of 15-minute simulations without invariant checks, with and without 20 \
              probabilistic rules that match every request.",
        metrics: &[Metric {
            name: "request_us",
            label: "evaluating 20 fault rules, per request",
            unit: "µs",
            kind: MetricKind::Informational,
        }],
    },
    Measurement {
        name: "storm",
        runs: 1,
        seconds: 125,
        subject: None,
        method: "1,000 live agents in `storm-426`, from the first 426 to the last.",
        metrics: &[
            Metric {
                name: "lateness_p99_ms",
                label: "1,000 agents in a 426 storm: lateness, p99 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "lateness_p50_ms",
                label: "1,000 agents in a 426 storm: lateness, p50 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "manager",
        runs: 5,
        seconds: 3,
        subject: None,
        method: "50 hosts check in 400 times in lockstep, then one host 20,000 times. Rendering is the median of 51 nginx \
              configurations with 1,000 services.",
        metrics: &[
            Metric {
                name: "answer_us",
                label: "a Manager, for a 304",
                unit: "µs",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "alone_us",
                label: "a Manager, for a 304 with a single client",
                unit: "µs",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "render_ms",
                label: "opensource-agent: rendering 1,000 nginx services",
                unit: "ms",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "node",
        runs: 1,
        seconds: 665,
        subject: Some(Subject::Node),
        method: "The released `pbx-agent run` under `--root`, with a portal, a metadata service and a fake Kubernetes API on \
              loopback. Idle use is measured for ten minutes, starting one minute after enrollment.",
        metrics: &[
            Metric {
                name: "enrollment_ms",
                label: "pbx-agent: start to enrollment (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "resident_mib",
                label: "pbx-agent: idle memory",
                unit: "MiB",
                kind: MetricKind::AtMost(15.0),
            },
            Metric {
                name: "core_percent",
                label: "pbx-agent: idle CPU, share of one core",
                unit: "%",
                kind: MetricKind::Informational,
            },
        ],
    },
    Measurement {
        name: "site",
        runs: 1,
        seconds: 90,
        subject: Some(Subject::Site),
        method: "Median of 51 runs of the released `opensource-agent` in a systemd container, with an unchanged snapshot.",
        metrics: &[
            Metric {
                name: "pass_ms",
                label: "opensource-agent: a whole run that gets a 304 (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "apply_1000_ms",
                label: "opensource-agent: applying 1,000 services (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "test_1000_ms",
                label: "`nginx -t` with 1,000 services (wall time)",
                unit: "ms",
                kind: MetricKind::Baseline,
            },
            Metric {
                name: "apply_10000_ms",
                label: "opensource-agent: applying 10,000 services (wall time)",
                unit: "ms",
                kind: MetricKind::Informational,
            },
            Metric {
                name: "test_10000_ms",
                label: "`nginx -t` with 10,000 services (wall time)",
                unit: "ms",
                kind: MetricKind::Baseline,
            },
            Metric {
                name: "node_ms",
                label: "Node.js, the original agent's runtime: an empty program (wall time)",
                unit: "ms",
                kind: MetricKind::Baseline,
            },
            Metric {
                name: "resident_mib",
                label: "opensource-agent: peak memory of a run that gets a 304",
                unit: "MiB",
                kind: MetricKind::AtMost(10.0),
            },
        ],
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn measurement_and_metric_names_are_unique() {
        let names: BTreeSet<&str> = MEASUREMENTS.iter().map(|m| m.name).collect();
        assert_eq!(names.len(), MEASUREMENTS.len());
        for measurement in MEASUREMENTS {
            let metrics: BTreeSet<&str> = measurement.metrics.iter().map(|f| f.name).collect();
            assert_eq!(
                metrics.len(),
                measurement.metrics.len(),
                "{}",
                measurement.name
            );
            assert!(!metrics.contains(BACKGROUND_LOAD));
        }
    }
}
