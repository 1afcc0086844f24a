//! The standard `process_` metrics of Prometheus's client libraries. A value that the system does
//! not offer is left out.
//!
//! They are not in the catalogue of `results`, whose values are whole numbers.

use agent_drive::own_process;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use results::run::{PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// The metrics in the Prometheus text format.
pub(super) fn text() -> String {
    // The registry adds a counter's suffix, and the full stop of each help text.
    let mut registry = Registry::default();
    registry.register(
        PROCESS_CPU.trim_end_matches("_total"),
        "User and system CPU time",
        ConstCounter::new(cpu_seconds()),
    );
    for (name, help, value) in [
        (
            PROCESS_MEMORY,
            "Resident memory",
            own_process::resident_bytes(),
        ),
        (
            PROCESS_FILES,
            "Open file descriptors",
            own_process::open_files(),
        ),
        (
            "process_max_fds",
            "Limit of open file descriptors",
            getrlimit(Resource::Nofile).current,
        ),
        (
            "process_start_time_seconds",
            "Start of the process, as Unix time",
            own_process::start_time(),
        ),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }

    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
    text
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
