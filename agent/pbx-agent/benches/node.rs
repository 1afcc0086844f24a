//! Measures the release build of `pbx-agent`: startup time, memory and idle CPU use.
//! `cargo xtask bench node` passes the binary's path and checks the limits.

#![expect(clippy::unwrap_used, reason = "a panic is how a benchmark fails")]

#[expect(dead_code, reason = "only the node tests use all of this module")]
#[path = "../tests/node/lab.rs"]
mod lab;
#[cfg(feature = "lab")]
#[expect(dead_code, reason = "only the node tests use all of this module")]
#[path = "../tests/node/machine.rs"]
mod machine;

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use serde_json::json;
use tokio::time::{Instant, sleep};

/// The time allowed for the work that follows enrollment.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// The length of the idle measurement, during which the agent syncs every 30 s.
const IDLE_TIME: Duration = Duration::from_secs(600);
/// The unit of CPU times in `/proc` (`USER_HZ`), which is the same on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

fn main() {
    let binary = std::env::args().skip(1).find(|it| !it.starts_with("--"));
    let binary = PathBuf::from(
        binary.expect("expected the path of a static pbx-agent built without the lab feature"),
    );
    let lab = lab::Lab::new();
    let started = Instant::now();
    let agent = lab.start_as(&binary);
    while lab.portal.counters().received[Endpoint::Enroll] == 0 {
        assert!(started.elapsed() < SETTLE_TIME, "{}", lab.read("agent.log"));
        std::thread::yield_now();
    }
    let to_enrollment = started.elapsed();

    let wait = |duration| lab.runtime.block_on(async { sleep(duration).await });
    wait(SETTLE_TIME);
    let process = format!("/proc/{}", agent.0.id());
    let cpu_seconds = || {
        let stat = fs::read_to_string(format!("{process}/stat")).unwrap();
        // The second field is a name in parentheses, which may contain any character.
        let fields: Vec<&str> = stat
            .rsplit_once(')')
            .unwrap()
            .1
            .split_whitespace()
            .collect();
        let ticks = fields[11..13].iter().map(|it| it.parse::<f64>().unwrap());
        ticks.sum::<f64>() / TICKS_PER_SECOND
    };
    let syncs = lab.portal.counters().received[Endpoint::Sync];
    let before = cpu_seconds();
    wait(IDLE_TIME);
    let cpu_used = cpu_seconds() - before;
    let syncs = lab.portal.counters().received[Endpoint::Sync] - syncs;
    assert!(syncs >= 17, "only {syncs} syncs: {}", lab.read("agent.log"));
    let status = fs::read_to_string(format!("{process}/status")).unwrap();
    let mib = |field: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = line.unwrap().trim().trim_end_matches(" kB");
        kib.parse::<f64>().unwrap() / 1024.0
    };

    let measurements = json!({
        "enrollment_ms": to_enrollment.as_secs_f64() * 1e3,
        // The peak, because the kernel may have reclaimed an idle agent's code pages by now.
        "resident_mib": mib("VmHWM:"),
        "anonymous_mib": mib("RssAnon:"),
        "core_percent": 100.0 * cpu_used / IDLE_TIME.as_secs_f64(),
    });
    writeln!(std::io::stdout().lock(), "{measurements}").unwrap();
}
