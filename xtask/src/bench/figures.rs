//! What is measured, in words for people, with its bounds. The measurements themselves are programs of the product
//! (`loadgen/fleet/benches/figures/`); a figure is known by its measurement and its name there.

use crate::tools::Peer;

/// One measurement: a process that prints its figures.
#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) name: &'static str,
    /// How often it is made; the long ones less often.
    pub(super) runs: usize,
    /// About how long one takes, for the plan of the whole.
    pub(super) seconds: u64,
    /// The program that is measured, where it is another one than the one that measures.
    pub(super) program: Option<Program>,
    /// How it is done, for the page.
    pub(super) how: &'static str,
    pub(super) figures: &'static [Figure],
}

/// A program that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    /// The product's, as it is released.
    Loadgen,
    /// That of a node, as it is given away. A program of its own measures it.
    Node,
    /// The same of a site's host.
    Site,
    /// One that others make. Where there is none, its figures are missing, and the page says why.
    Peer(Peer),
}

/// One figure.
#[derive(Debug)]
pub(super) struct Figure {
    /// Its member in what the measurement prints.
    pub(super) name: &'static str,
    /// What it is.
    pub(super) what: &'static str,
    pub(super) unit: &'static str,
    pub(super) is: Is,
}

/// What a figure is for.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Is {
    /// An upper bound on a ratio, a count or memory. Times depend on the machine and have no bound.
    AtMost(f64),
    /// Something to hold the others against.
    Peer,
    /// What a program takes to post a report's bytes to a route that does nothing; ours is held against each.
    Posting,
    /// Good to know.
    Beside,
}

/// The figure by which a process tells how much of all processors others took meanwhile, in percent.
pub(super) const OTHERS: &str = "others_percent";

/// The measurement that is ours among the peers.
pub(super) const OURS: &str = "unsigned";
/// A signed sync, and what it costs its generator.
pub(super) const SYNC: (&str, &str) = ("sync", "generator_us");
/// What a simulated node's signature takes.
pub(super) const SIGN: (&str, &str) = ("signatures", "fleet_sign_us");
/// The processor time that a program takes to post a report's bytes.
pub(super) const POST: &str = "client_us";
/// What a connection takes of memory there.
pub(super) const CONNECTION: &str = "connection_kib";
/// How many it posts.
pub(super) const RATE: &str = "requests_per_second";
/// Connections that it opened while it was looked at, instead of keeping those that it had.
pub(super) const HANDSHAKES: &str = "handshakes";

const fn posting(name: &'static str, what: &'static str, unit: &'static str) -> Figure {
    Figure {
        name,
        what,
        unit,
        is: Is::Posting,
    }
}

const CLIENT: Figure = posting(POST, "processor time a request", "µs");
const MEMORY: Figure = posting(CONNECTION, "memory a connection", "KiB");
const REQUESTS: Figure = posting(RATE, "requests (wall time)", "/s");
const OPENED: Figure = posting(HANDSHAKES, "connections opened meanwhile", "");

const fn peer(name: &'static str, peer: Peer, how: &'static str) -> Measurement {
    Measurement {
        name,
        runs: 3,
        seconds: 13,
        program: Some(Program::Peer(peer)),
        how,
        figures: &[CLIENT, MEMORY, REQUESTS, OPENED],
    }
}

/// All of them, in the order in which they are made.
pub(super) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        name: "signatures",
        runs: 5,
        seconds: 2,
        program: None,
        how: "20,000 signatures over a request's 95 signed bytes, with `ed25519-dalek` (nodes and portal) and `aws-lc` \
              (simulated nodes).",
        figures: &[
            Figure {
                name: "fleet_sign_us",
                what: "Ed25519: sign, as simulated nodes do",
                unit: "µs",
                is: Is::Peer,
            },
            Figure {
                name: "sign_us",
                what: "Ed25519: sign",
                unit: "µs",
                is: Is::Peer,
            },
            Figure {
                name: "verify_strict_us",
                what: "Ed25519: strict verification with a parsed key",
                unit: "µs",
                is: Is::Peer,
            },
        ],
    },
    Measurement {
        name: OURS,
        runs: 5,
        seconds: 13,
        program: None,
        how: "1,000 TLS connections post a sync report in a closed loop to a separate process that returns a fixed response \
              and counts requests. The client and its children are measured externally for 4 s, starting 1 s after all \
              connections are open. Memory per connection is the difference between 1,000 and 100 connections, divided by 900. \
              Client and server share the CPUs, which limits the request rate.",
        figures: &[
            CLIENT,
            MEMORY,
            REQUESTS,
            OPENED,
            Figure {
                name: "server_us",
                what: "unsigned POST over the same transport: server",
                unit: "µs",
                is: Is::Peer,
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
        program: None,
        how: "1,000 agents sync with the embedded portal over TLS in a closed loop. Includes the engine, node model, invariant \
              checks, metrics, and reapplying the configuration every 20 syncs.",
        figures: &[
            Figure {
                name: "generator_us",
                what: "generator, for a signed keep-alive sync over TLS",
                unit: "µs",
                is: Is::Beside,
            },
            Figure {
                name: "portal_us",
                what: "portal, for a signed keep-alive sync over TLS",
                unit: "µs",
                is: Is::Beside,
            },
            Figure {
                name: "syncs_per_second",
                what: "signed syncs over TLS, both ends on this machine (wall time)",
                unit: "/s",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "connect",
        runs: 5,
        seconds: 8,
        program: None,
        how: "10,000 connections, each from its own address, open 100 at a time and post once. The cost of a second POST on \
              each is subtracted.",
        figures: &[
            Figure {
                name: "generator_us",
                what: "generator, for opening a connection with a full TLS handshake",
                unit: "µs",
                is: Is::Beside,
            },
            Figure {
                name: "portal_us",
                what: "portal, for accepting a TLS connection",
                unit: "µs",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "recording",
        runs: 5,
        seconds: 2,
        program: None,
        how: "4,096 mixed requests are recorded 2,000 times, at 1,000 per recorded second. Includes the per-second aggregation \
              for the dashboard.",
        figures: &[
            Figure {
                name: "record_ns",
                what: "recording a sample with its labels",
                unit: "ns",
                is: Is::Beside,
            },
            Figure {
                name: "begin_ns",
                what: "recording the start of a request",
                unit: "ns",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "pace",
        runs: 3,
        seconds: 62,
        program: None,
        how: "1,000 agents sync over TLS every 25 to 35 s, so caches are cold and threads asleep. Lateness is the delay from a \
              request's due time to its start.",
        figures: &[
            Figure {
                name: "lateness_p99_ms",
                what: "lateness of 1,000 agents at 30 s, p99 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "lateness_p50_ms",
                what: "lateness of 1,000 agents at 30 s, p50 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "generator_us",
                what: "generator, for a sync at 30 s",
                unit: "µs",
                is: Is::Beside,
            },
            Figure {
                name: "portal_us",
                what: "portal, for a sync at 30 s",
                unit: "µs",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "memory",
        runs: 3,
        seconds: 40,
        program: None,
        how: "Growth of resident memory from 200 to 1,200 agents over TLS, with fleet and portal in separate processes.",
        figures: &[
            Figure {
                name: "agent_kib",
                what: "memory of a connected agent, its node model included",
                unit: "KiB",
                is: Is::AtMost(33.0),
            },
            Figure {
                name: "portal_kib",
                what: "portal memory per connected agent",
                unit: "KiB",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "ten-thousand",
        runs: 3,
        seconds: 162,
        program: Some(Program::Loadgen),
        how: "`loadgen run` with 10,000 agents at 30 s over TLS, local portals and a 200 × 60 dashboard. Agents arrive over 40 \
              s; measurement runs from 90 s to 140 s. Memory is the growth since before their arrival. Preallocated memory is \
              listed separately, relative to a run with 16 agents.",
        figures: &[
            Figure {
                name: "lateness_p99_ms",
                what: "10,000 agents: lateness, p99 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "agent_kib",
                what: "10,000 agents: generator memory per connected agent",
                unit: "KiB",
                is: Is::AtMost(33.0),
            },
            Figure {
                name: "errors",
                what: "10,000 agents: failed requests",
                unit: "",
                is: Is::AtMost(0.0),
            },
            Figure {
                name: "account_errors",
                what: "10,000 agents: inconsistent counters",
                unit: "",
                is: Is::AtMost(0.0),
            },
            Figure {
                name: "screen_percent",
                what: "10,000 agents: dashboard thread, share of one core",
                unit: "%",
                is: Is::Beside,
            },
            Figure {
                name: "portal_kib",
                what: "10,000 agents: portal memory per connected agent",
                unit: "KiB",
                is: Is::Beside,
            },
            Figure {
                name: "waiting_kib",
                what: "10,000 agents: additional preallocated memory per agent",
                unit: "KiB",
                is: Is::Beside,
            },
            Figure {
                name: "cores",
                what: "10,000 agents: cores used by all processes",
                unit: "",
                is: Is::Beside,
            },
            Figure {
                name: "processes",
                what: "10,000 agents: processes",
                unit: "",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "hosts",
        runs: 1,
        seconds: 145,
        program: Some(Program::Loadgen),
        how: "`loadgen run` with 10,000 hosts that check in with a local Manager every 30 s. They arrive over 40 s; \
              measurement runs from 80 s to 140 s.",
        figures: &[
            Figure {
                name: "lateness_p99_ms",
                what: "10,000 hosts that check in: lateness, p99 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "lateness_p50_ms",
                what: "10,000 hosts that check in: lateness, p50 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "requests",
        runs: 1,
        seconds: 75,
        program: None,
        how: "100 agents in virtual time, typed, on one thread. Compares resident memory after 10 million requests with that \
              after 1 million, when all bounded buffers are full.",
        figures: &[
            Figure {
                name: "growth_mib",
                what: "growth of memory from 1 to 10 million virtual requests",
                unit: "MiB",
                is: Is::AtMost(1.0),
            },
            Figure {
                name: "resident_mib",
                what: "memory after 10 million virtual requests, 100 agents",
                unit: "MiB",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "engine",
        runs: 5,
        seconds: 1,
        program: None,
        how: "Growth of resident memory for 20,000 enrolled and converged engines that share one document and one add-on \
              record. Another 20,000 with their own records give the size of a record.",
        figures: &[
            Figure {
                name: "engine_kib",
                what: "memory of an engine, excluding the shared document",
                unit: "KiB",
                is: Is::AtMost(2.0),
            },
            Figure {
                name: "addons_kib",
                what: "memory of an engine's record of three add-ons",
                unit: "KiB",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "day-signed",
        runs: 1,
        seconds: 50,
        program: None,
        how: "6 hours of 1,000 agents at 30 s in virtual time with signatures, compared with signing and verifying alone in the \
              same process.",
        figures: &[Figure {
            name: "times_signatures",
            what: "a signed sync in virtual time, both sides, against its two signatures alone",
            unit: "times",
            is: Is::AtMost(1.3),
        }],
    },
    Measurement {
        name: "hour",
        runs: 1,
        seconds: 60,
        program: None,
        how: "One hour of 100,000 agents at 30 s, typed, on one thread. Memory is the process's peak.",
        figures: &[Figure {
            name: "resident_mib",
            what: "memory of 100,000 agents in virtual time, their nodes and portals included",
            unit: "MiB",
            is: Is::AtMost(300.0),
        }],
    },
    Measurement {
        name: "seeds",
        runs: 3,
        seconds: 6,
        program: Some(Program::Loadgen),
        how: "CPU utilization of `loadgen sim steady --seeds 1..2 --duration 1h` on two cores.",
        figures: &[Figure {
            name: "idle_percent",
            what: "two seeds in parallel: idle share of two cores",
            unit: "%",
            is: Is::AtMost(10.0),
        }],
    },
    Measurement {
        name: "referees",
        runs: 3,
        seconds: 5,
        program: None,
        how: "4 hours of 1,000 agents in virtual time, typed, with and without invariant checks.",
        figures: &[
            Figure {
                name: "share_percent",
                what: "invariant checks, share of a typed simulation",
                unit: "%",
                is: Is::AtMost(50.0),
            },
            Figure {
                name: "sync_us",
                what: "invariant checks, per sync",
                unit: "µs",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "faults",
        runs: 3,
        seconds: 5,
        program: None,
        how: "Median difference of 16 pairs of 15-minute simulations without invariant checks, with and without 20 \
              probabilistic rules that match every request.",
        figures: &[Figure {
            name: "request_us",
            what: "evaluating 20 fault rules, per request",
            unit: "µs",
            is: Is::Beside,
        }],
    },
    Measurement {
        name: "storm",
        runs: 1,
        seconds: 125,
        program: None,
        how: "1,000 live agents in `storm-426`, from the first 426 to the last.",
        figures: &[
            Figure {
                name: "lateness_p99_ms",
                what: "1,000 agents in a 426 storm: lateness, p99 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "lateness_p50_ms",
                what: "1,000 agents in a 426 storm: lateness, p50 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "manager",
        runs: 5,
        seconds: 3,
        program: None,
        how: "50 hosts check in 400 times in lockstep, then one host 20,000 times. Rendering is the median of 51 nginx \
              configurations with 1,000 services.",
        figures: &[
            Figure {
                name: "answer_us",
                what: "a Manager, for a 304",
                unit: "µs",
                is: Is::Beside,
            },
            Figure {
                name: "alone_us",
                what: "a Manager, for a 304 with a single client",
                unit: "µs",
                is: Is::Beside,
            },
            Figure {
                name: "render_ms",
                what: "opensource-agent: rendering 1,000 nginx services",
                unit: "ms",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "node",
        runs: 1,
        seconds: 665,
        program: Some(Program::Node),
        how: "The released `pbx-agent run` under `--root`, with a portal, a metadata service and a fake Kubernetes API on \
              loopback. Idle use is measured for ten minutes, starting one minute after enrollment.",
        figures: &[
            Figure {
                name: "enrollment_ms",
                what: "pbx-agent: start to enrollment (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "resident_mib",
                what: "pbx-agent: idle memory",
                unit: "MiB",
                is: Is::AtMost(15.0),
            },
            Figure {
                name: "core_percent",
                what: "pbx-agent: idle CPU, share of one core",
                unit: "%",
                is: Is::Beside,
            },
        ],
    },
    Measurement {
        name: "site",
        runs: 1,
        seconds: 90,
        program: Some(Program::Site),
        how: "Median of 51 runs of the released `opensource-agent` in a systemd container, with an unchanged snapshot.",
        figures: &[
            Figure {
                name: "pass_ms",
                what: "opensource-agent: a whole run that gets a 304 (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "apply_1000_ms",
                what: "opensource-agent: applying 1,000 services (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "test_1000_ms",
                what: "`nginx -t` with 1,000 services (wall time)",
                unit: "ms",
                is: Is::Peer,
            },
            Figure {
                name: "apply_10000_ms",
                what: "opensource-agent: applying 10,000 services (wall time)",
                unit: "ms",
                is: Is::Beside,
            },
            Figure {
                name: "test_10000_ms",
                what: "`nginx -t` with 10,000 services (wall time)",
                unit: "ms",
                is: Is::Peer,
            },
            Figure {
                name: "node_ms",
                what: "Node.js, the original agent's runtime: an empty program (wall time)",
                unit: "ms",
                is: Is::Peer,
            },
            Figure {
                name: "resident_mib",
                what: "opensource-agent: peak memory of a run that gets a 304",
                unit: "MiB",
                is: Is::AtMost(10.0),
            },
        ],
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn figures_have_names_of_their_own() {
        let names: BTreeSet<&str> = MEASUREMENTS.iter().map(|m| m.name).collect();
        assert_eq!(names.len(), MEASUREMENTS.len());
        for measurement in MEASUREMENTS {
            let figures: BTreeSet<&str> = measurement.figures.iter().map(|f| f.name).collect();
            assert_eq!(
                figures.len(),
                measurement.figures.len(),
                "{}",
                measurement.name
            );
            assert!(!figures.contains(OTHERS));
        }
    }
}
