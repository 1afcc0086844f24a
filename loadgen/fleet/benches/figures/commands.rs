//! Measures a `loadgen` binary through its command line, with shipped scenarios.

use std::time::Duration;

use anyhow::{Context as _, Result};
use fleet::usage::ThreadGroup;
use protocol::endpoint::Endpoint;
use results::traffic::LatencyKind;
use results::{Micros, Window};

use crate::loadgen::{
    agent_kib, failed_requests, finish, lateness_p99_ms, modified, only_syncs, run, start, syncs,
};
use crate::machine::{ProcessTree, has_thread, uptime_seconds, wait};
use crate::peers::{self, Peer};
use crate::{Measurements, named, signature};

/// Shipped scenarios in virtual time.
pub(crate) fn virtual_time(loadgen: &str) -> Result<Measurements> {
    let (steady, _) = run(loadgen, &["sim", "steady"])?;
    let (signed, _) = run(loadgen, &["sim", "steady", "--wire=signed"])?;
    let (day, result) = run(loadgen, &["sim", "steady", "--duration=24h"])?;
    Ok(named([
        ("steady_s", steady),
        ("signed_s", signed),
        ("day_s", day),
        ("day_sync_us", day * 1e6 / syncs(&result)),
    ]))
}

/// A signed sync in a closed loop, against the unsigned requests of other load generators.
pub(crate) fn live(loadgen: &str, peers: [Peer<'_>; 3]) -> Result<Measurements> {
    // A sync is due 60 ms after the previous one, which two cores cannot keep up with.
    let file = only_syncs(1_000, 0.002)?;
    let path = file.path().to_string_lossy();
    let [short, long] = ["--duration=8s", "--duration=20s"]
        .map(|duration| run(loadgen, &["run", &path, "--shards=1", duration]));
    let (short_seconds, short) = short?;
    let (long_seconds, long) = long?;
    let extra_syncs = syncs(&long) - syncs(&short);
    let sync_us = (long.generator.cpu_us as f64 - short.generator.cpu_us as f64) / extra_syncs;
    let portal_us = (long_seconds - short_seconds) * 1e6 / extra_syncs - sync_us;
    let mut measurements = named([("sync_us", sync_us), ("portal_us", portal_us)]);
    for peer in peers {
        let name = peer.name();
        let cost = peers::measure(peer)?;
        measurements.extend([
            (format!("{name}_us"), cost.request_us),
            (format!("{name}_kib"), cost.connection_kib),
            (format!("{name}_ratio"), sync_us / cost.request_us),
        ]);
    }
    let signature_us = signature::measure()?;
    let floor_ratio = (measurements["oha_us"] + signature_us) / measurements["wrk_us"];
    measurements.extend(named([
        ("signature_us", signature_us),
        ("floor_ratio", floor_ratio),
    ]));
    Ok(measurements)
}

/// `large-fleet` with other `keys`: more agents, and more time for them to start.
pub(crate) fn larger_fleet(loadgen: &str, keys: &str) -> Result<Measurements> {
    let file = modified("large-fleet", keys, |_| {})?;
    fleet(loadgen, &[&file.path().to_string_lossy()])
}

pub(crate) const AGENTS_150K: &str = r#"
duration = "11m"
warm_up = "9m"
population = [{ name = "nodes", count = 150000, arrival = { stages = [
  { share = 0.21, over = "1m" }, { share = 0.18, over = "1m" }, { share = 0.15, over = "1m" }, { share = 0.13, over = "1m" },
  { share = 0.11, over = "1m" }, { share = 0.09, over = "1m" }, { share = 0.07, over = "1m" }, { share = 0.06, over = "1m" },
] } }]
"#;

/// The rate falls so that enrollments and syncs together stay within two cores.
pub(crate) const AGENTS_200K: &str = r#"
duration = "750s"
warm_up = "630s"
population = [{ name = "nodes", count = 200000, arrival = { stages = [
  { share = 0.19, over = "1m" }, { share = 0.16, over = "1m" }, { share = 0.14, over = "1m" }, { share = 0.12, over = "1m" },
  { share = 0.10, over = "1m" }, { share = 0.08, over = "1m" }, { share = 0.07, over = "1m" }, { share = 0.06, over = "1m" },
  { share = 0.08, over = "2m" },
] } }]
"#;

/// The CPU time that a run has used so far, and the memory of its portals.
struct UsageSample {
    at_seconds: f64,
    generator_seconds: f64,
    portal_seconds: f64,
    portal_kib: f64,
}

/// A live run of a scenario whose last two minutes are measured.
pub(crate) fn fleet(loadgen: &str, arguments: &[&str]) -> Result<Measurements> {
    let out = tempfile::tempdir()?;
    let mut process = start(loadgen, &[&["run"], arguments].concat(), out.path())?;
    let mut samples = Vec::new();
    while process.try_wait()?.is_none() {
        let all = ProcessTree::of(process.id())?;
        let mut portal_seconds = 0.0;
        let mut portal_kib = 0.0;
        for id in all.processes {
            if has_thread(id, ThreadGroup::Portal.thread_name()) {
                let portal = ProcessTree::of(id)?;
                portal_seconds += portal.cpu_seconds;
                portal_kib += portal.resident_kib;
            }
        }
        samples.push(UsageSample {
            at_seconds: uptime_seconds(),
            generator_seconds: all.cpu_seconds - portal_seconds,
            portal_seconds,
            portal_kib,
        });
        wait(Duration::from_secs(1));
    }
    // A FAIL or OVERLOADED run still yields measurements, which then miss their limits.
    let result = finish(&mut process, out.path(), &[0, 1, 3])?;
    // The measurement window is the last two minutes, and the report takes less than half a minute.
    let first = &samples[samples.len().saturating_sub(100)];
    let last = &samples[samples.len().saturating_sub(30)];
    let elapsed = last.at_seconds - first.at_seconds;
    let generator_cores = (last.generator_seconds - first.generator_seconds) / elapsed;
    let portal_cores = (last.portal_seconds - first.portal_seconds) / elapsed;
    let agents = result.fleet.agents as f64;
    let sync = &result.figures.endpoints[Endpoint::Sync];
    let response = sync.response.context("no sync was measured")?;
    let latencies = result.series.latencies();
    let p99_ms = |window: Window| {
        let p99 = latencies.quantile(LatencyKind::Response(Some(Endpoint::Sync)), window, 0.99);
        p99.map_or(0.0, |it| it.0 as f64 / 1e3)
    };
    let whole_run = Window {
        from: Micros::ZERO,
        until: Micros::from_seconds(result.series.len() as u64 * result.series.width_seconds()),
    };
    let worst_second_ms = latencies.steps(whole_run).map(p99_ms).fold(0.0, f64::max);
    Ok(named([
        ("agent_kib", agent_kib(&result)),
        ("portal_kib", last.portal_kib / agents),
        ("generator_cores", generator_cores),
        ("portal_cores", portal_cores),
        ("requests", result.account.total().started as f64),
        ("errors", failed_requests(&result)),
        ("account_errors", result.counter_errors().len() as f64),
        ("response_p99_ms", response.p99.0 as f64 / 1e3),
        ("whole_run_p99_ms", p99_ms(whole_run)),
        ("worst_second_p99_ms", worst_second_ms),
        ("lateness_p99_ms", lateness_p99_ms(&result)?),
    ]))
}
