//! Process and system statistics from the Linux kernel.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rustix::time::{ClockId, clock_gettime};

/// The unit of CPU time in `/proc`, the same on every Linux system (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the monotonic time since boot.
pub(crate) fn uptime_seconds() -> f64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Returns the resident memory of a process, given as a PID or `self`.
fn resident_kib(process: &str) -> Result<f64> {
    let path = format!("/proc/{process}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|rest| rest.split_whitespace().next());
    kib.and_then(|kib| kib.parse().ok())
        .with_context(|| format!("{path} has no VmRSS"))
}

/// A sample of a process and all its descendants.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProcessTree {
    pub(crate) processes: Vec<u32>,
    /// Includes children that have exited and been reaped.
    pub(crate) cpu_seconds: f64,
    /// The total of all processes.
    pub(crate) resident_kib: f64,
}

impl ProcessTree {
    /// Samples `root` and its descendants. Zombies use no resources and are skipped.
    pub(crate) fn of(root: u32) -> Result<Self> {
        let mut all: Vec<(u32, Stat)> = Vec::new();
        for entry in fs::read_dir("/proc").context("read /proc")?.flatten() {
            // A process may exit during the scan, which removes its files.
            let pid = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok());
            let stat = fs::read_to_string(entry.path().join("stat"));
            if let (Some(process), Ok(stat)) = (pid, stat)
                && let Some(stat) = Stat::parse(&stat)
            {
                all.push((process, stat));
            }
        }
        let mut pending = vec![root];
        let mut tree = Self::default();
        while let Some(process) = pending.pop() {
            pending.extend(
                all.iter()
                    .filter(|(_, s)| s.parent == process)
                    .map(|(p, _)| *p),
            );
            let Some((_, stat)) = all.iter().find(|(p, s)| *p == process && !s.is_zombie) else {
                continue;
            };
            tree.processes.push(process);
            tree.cpu_seconds += stat.cpu_seconds;
            tree.resident_kib += resident_kib(&process.to_string()).unwrap_or(0.0);
        }
        Ok(tree)
    }
}

/// The relevant fields of `/proc/PID/stat`.
struct Stat {
    parent: u32,
    is_zombie: bool,
    cpu_seconds: f64,
}

impl Stat {
    fn parse(text: &str) -> Option<Self> {
        // The second field is the name in parentheses, which may contain any character.
        let (_, rest) = text.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let ticks: f64 = fields
            .get(11..15)?
            .iter()
            .filter_map(|field| field.parse::<f64>().ok())
            .sum();
        Some(Self {
            parent: fields.get(1)?.parse().ok()?,
            is_zombie: *fields.first()? == "Z",
            cpu_seconds: ticks / TICKS_PER_SECOND,
        })
    }
}

/// Whether a process exists and has a thread whose name starts with `prefix`.
pub(crate) fn has_thread(process: u32, prefix: &str) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task"));
    threads.into_iter().flatten().flatten().any(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.starts_with(prefix))
    })
}

/// Sleeps while another process is being measured.
#[expect(
    clippy::disallowed_methods,
    reason = "an external process is measured over real time, with no event to wait for"
)]
pub(crate) fn wait(time: Duration) {
    sleep(time);
}

/// Measures the CPU usage of all processes other than this one and its descendants.
pub(crate) struct BackgroundLoad {
    busy_seconds: f64,
    total_seconds: f64,
    own_seconds: f64,
}

impl BackgroundLoad {
    /// Starts the measurement.
    pub(crate) fn start() -> Result<Self> {
        let (busy_seconds, total_seconds) = system_cpu_seconds()?;
        Ok(Self {
            busy_seconds,
            total_seconds,
            own_seconds: ProcessTree::of(std::process::id())?.cpu_seconds,
        })
    }

    /// Returns the percentage of total CPU capacity that other processes have used since the start.
    pub(crate) fn percent(&self) -> Result<f64> {
        let now = Self::start()?;
        let busy = now.busy_seconds - self.busy_seconds;
        let own = now.own_seconds - self.own_seconds;
        let total = now.total_seconds - self.total_seconds;
        Ok((100.0 * (busy - own) / total).max(0.0))
    }
}

/// Returns the busy and the total seconds of all CPUs since boot.
fn system_cpu_seconds() -> Result<(f64, f64)> {
    let text = fs::read_to_string("/proc/stat").context("read /proc/stat")?;
    let first = text.lines().next().unwrap_or_default();
    let numbers = first.split_whitespace().skip(1);
    let seconds: Vec<f64> = numbers
        .map_while(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND))
        .collect();
    // The remaining fields are already included in `user` and `nice`.
    let [user, nice, system, idle, iowait, irq, softirq, steal, ..] = seconds[..] else {
        bail!("/proc/stat begins with {first:?}");
    };
    let busy = user + nice + system + irq + softirq + steal;
    Ok((busy, busy + idle + iowait))
}
