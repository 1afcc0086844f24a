//! The standard `process_` metrics of Prometheus's client libraries. A value that the system does
//! not offer is left out.
//!
//! They are not in the catalogue of `results`, whose values are whole numbers.

use std::fs;

use results::run::{PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// The position of `starttime` in `/proc/self/stat`, counted from the field after the program's
/// name.
const START_TIME_FIELD: usize = 19;

/// The metrics in the Prometheus text format.
pub(super) fn text() -> String {
    let files_limit = getrlimit(Resource::Nofile).current;
    [
        counter(PROCESS_CPU, "User and system CPU time.", cpu_seconds()),
        gauge(PROCESS_MEMORY, "Resident memory.", resident_bytes()),
        gauge(PROCESS_FILES, "Open file descriptors.", open_files()),
        gauge(
            "process_max_fds",
            "Limit of open file descriptors.",
            files_limit,
        ),
        gauge(
            "process_start_time_seconds",
            "Start of the process, as Unix time.",
            start_time(),
        ),
    ]
    .concat()
}

fn counter(name: &str, help: &str, value: f64) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n")
}

fn gauge(name: &str, help: &str, value: Option<u64>) -> String {
    let lines = |value| format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}\n");
    value.map(lines).unwrap_or_default()
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn resident_bytes() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * page_size() as u64)
}

fn open_files() -> Option<u64> {
    // Since Linux 6.2, the directory's size is the number. Listing the connections of a large fleet
    // is slow.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        // The listing includes its own descriptor.
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.skip(1).count() as u64),
        count => Some(count),
    }
}

fn start_time() -> Option<u64> {
    let process = fs::read_to_string("/proc/self/stat").ok()?;
    let (_, fields) = process.rsplit_once(')')?;
    let ticks_after_boot = fields.split_whitespace().nth(START_TIME_FIELD)?;
    let system = fs::read_to_string("/proc/stat").ok()?;
    let boot_time = system.lines().find_map(|it| it.strip_prefix("btime "))?;
    let seconds_after_boot = ticks_after_boot.parse::<u64>().ok()? / clock_ticks_per_second();
    Some(boot_time.parse::<u64>().ok()? + seconds_after_boot)
}
