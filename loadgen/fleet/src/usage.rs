//! The resource usage of this process (CPU time by thread group, memory, open files) and the
//! resources of the machine.
//!
//! Values are read on demand, so they cost nothing between samples. An unreadable value
//! counts as zero, because a missing measurement must not end a run.

mod cgroup;
pub(crate) mod contention;

use std::fs;
use std::io;
use std::net::UdpSocket;
use std::process::Command;
use std::sync::{LazyLock, Mutex};

use agent_drive::own_process;
use nix::sys::resource::{UsageWho, getrusage};
use procfs_core::process::{Schedstat, Status};
use procfs_core::{FromRead as _, Meminfo};
use results::HostInfo;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use sysinfo::{MemoryRefreshKind, RefreshKind, System};

/// A group of threads, identified by the prefix of their names. The kernel truncates thread names
/// to 15 characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ThreadGroup {
    /// The agents, with their drivers and collectors.
    Agents,
    /// The embedded portal.
    Portal,
}

impl ThreadGroup {
    pub const fn thread_name(self) -> &'static str {
        match self {
            ThreadGroup::Agents => "agents",
            ThreadGroup::Portal => "portal",
        }
    }
}

/// The CPU time of a thread group in microseconds. Threads that have exited do not count. Without
/// procfs, the whole process counts as the agents.
pub fn cpu_us(group: ThreadGroup) -> u64 {
    let Ok(threads) = fs::read_dir("/proc/self/task") else {
        return match group {
            ThreadGroup::Agents => process_cpu_us(),
            ThreadGroup::Portal => 0,
        };
    };
    threads
        .flatten()
        .filter(|thread| {
            let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
            name.trim_end().starts_with(group.thread_name())
        })
        .map(|thread| {
            let times = Schedstat::from_file(thread.path().join("schedstat"));
            times.map_or(0, |it| it.sum_exec_runtime / 1_000)
        })
        .sum()
}

/// The highest resident memory of this process so far.
pub fn rss_bytes_peak() -> u64 {
    if cfg!(target_os = "linux") {
        // `getrusage` would include the peak of the program that started this one.
        status_bytes(|status| status.vmhwm)
    } else {
        getrusage(UsageWho::RUSAGE_SELF).map_or(0, |it| it.max_rss().unsigned_abs())
    }
}

/// Lowers the peak of [`rss_bytes_peak`] to the current resident memory. Without procfs, the peak
/// stays.
pub fn reset_rss_peak() {
    /// See `proc_pid_clear_refs(5)`.
    const RESET_PEAK: &str = "5";
    let _ = fs::write("/proc/self/clear_refs", RESET_PEAK);
}

/// The CPU time of this process in microseconds, including threads that have exited.
pub(crate) fn process_cpu_us() -> u64 {
    cpu_us_of(ClockId::ProcessCPUTime)
}

/// The CPU time of this thread in microseconds.
pub fn thread_cpu_us() -> u64 {
    cpu_us_of(ClockId::ThreadCPUTime)
}

fn cpu_us_of(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0) / 1_000
}

/// A sample of a process's resource usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// CPU time so far, in microseconds.
    pub cpu_us: u64,
    /// Resident memory.
    pub rss_bytes: u64,
    /// The number of open files, if they were counted. Counting thousands of them is slow.
    pub files: Option<u64>,
}

/// Checks that `count` more threads can be started. Call it before building a runtime, which
/// assumes that they can.
pub fn check_thread_capacity(count: usize) -> io::Result<()> {
    let gate = Mutex::new(());
    std::thread::scope(|scope| {
        let guard = gate.lock();
        let wait = || drop(gate.lock());
        let started: io::Result<Vec<_>> = (0..count)
            .map(|_| std::thread::Builder::new().spawn_scoped(scope, wait))
            .collect();
        drop(guard);
        started.map(drop).map_err(|error| {
            let message =
                format!("cannot start {count} more threads: {error} (`ulimit -u`, `ulimit -v`)");
            io::Error::new(error.kind(), message)
        })
    })
}

/// The number of worker threads of a multi-threaded runtime.
pub fn runtime_threads() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Samples the resource usage of this process.
pub fn process(count_files: bool) -> ProcessUsage {
    ProcessUsage {
        cpu_us: process_cpu_us(),
        rss_bytes: rss_bytes(),
        files: count_files.then(open_files),
    }
}

/// The current resident memory of this process.
pub fn rss_bytes() -> u64 {
    own_process::resident_bytes().unwrap_or(0)
}

/// The resident memory of this process that files back, mostly its code. All processes of a run
/// share it, and the kernel can reclaim it.
pub(crate) fn file_backed_bytes() -> u64 {
    status_bytes(|status| status.rssfile)
}

/// The current number of open files of this process.
pub fn open_files() -> u64 {
    own_process::open_files().unwrap_or(0)
}

/// The memory that is available without swapping and within the limits of this process's cgroups,
/// if the kernel reports it.
pub(crate) fn memory_bytes_available() -> Option<u64> {
    let on_machine = Meminfo::from_file("/proc/meminfo").ok()?.mem_available;
    let read = |path: &str| fs::read_to_string(path).ok();
    let own_bytes = status_bytes(|status| status.rssanon);
    on_machine
        .into_iter()
        .chain(cgroup::memory_bytes_available(own_bytes, &read))
        .min()
}

/// The machine's memory, or the limit of this process's cgroups if that is lower.
pub fn memory_limit() -> u64 {
    let on_machine = host_info().memory_bytes;
    cgroup::memory_limit(&|path: &str| fs::read_to_string(path).ok())
        .map_or(on_machine, |limit| limit.min(on_machine))
}

/// Whether the kernel gives transparent huge pages to an allocator that asks for them.
pub(crate) fn has_huge_pages() -> bool {
    fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled")
        .is_ok_and(|setting| !setting.contains("[never]"))
}

/// Keeps untouched memory of this process from becoming resident as part of a huge page.
pub(crate) fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

/// The cores that this process can use. Unlike the number of CPUs, this does not round the quota of
/// a cgroup.
pub(crate) fn cores_available() -> f64 {
    let machine = contention::Contention::read();
    match machine.throttling {
        Some(limit) => limit.cores.min(machine.cores.max(1).into()),
        None => host_info().cpus.into(),
    }
}

/// A size from `/proc/self/status`.
fn status_bytes(kibibytes: impl FnOnce(Status) -> Option<u64>) -> u64 {
    own_status().and_then(kibibytes).unwrap_or(0) * 1024
}

fn own_status() -> Option<Status> {
    Status::from_file("/proc/self/status").ok()
}

fn machine_memory_bytes() -> u64 {
    let memory = RefreshKind::nothing().with_memory(MemoryRefreshKind::nothing().with_ram());
    System::new_with_specifics(memory).map_or(0, |system| system.total_memory())
}

/// Raises the limit on open files as far as is possible without privileges, and returns the new
/// limit.
pub fn raise_files_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    search_limit(files_limit(), maximum.unwrap_or(1 << 20), |limit| {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(limit),
                maximum,
            },
        )
        .is_ok()
    });
    let limit = files_limit();
    reserve_descriptors(limit);
    limit
}

/// Calls `set` with ever higher limits between `current` and `maximum`, and ends at the highest
/// that it accepts. macOS rejects a limit above `kern.maxfilesperproc`, although it reports no
/// maximum.
fn search_limit(mut current: u64, mut maximum: u64, mut set: impl FnMut(u64) -> bool) {
    while current < maximum {
        let middle = current + (maximum - current).div_ceil(2);
        if set(middle) {
            current = middle;
        } else {
            maximum = middle - 1;
        }
    }
}

/// Grows the kernel's table of file descriptors in one step. Otherwise it doubles as connections
/// open, and each time the thread that opens one waits 10 ms or more for an RCU grace period.
fn reserve_descriptors(count: u64) {
    /// The table takes 8 bytes for each.
    const RESERVED_MAX: u64 = 1 << 17;
    let highest = count.min(RESERVED_MAX).saturating_sub(1) as i32;
    // After an error, the table still grows on demand.
    drop(rustix::io::fcntl_dupfd_cloexec(io::stderr(), highest));
}

/// Whether all of 127.0.0.0/8 can be a source address. macOS has only 127.0.0.1.
pub(crate) fn has_loopback_range() -> bool {
    static HAS_RANGE: LazyLock<bool> = LazyLock::new(|| {
        !UdpSocket::bind("127.1.2.3:0")
            .is_err_and(|it| it.kind() == io::ErrorKind::AddrNotAvailable)
    });
    *HAS_RANGE
}

/// Whether this process ignores SIGHUP, as under `nohup`. A child inherits that, and shows it on
/// macOS too, which has no procfs.
pub fn is_hangup_ignored() -> bool {
    let child = Command::new("/bin/sh")
        .args(["-c", "kill -s HUP $$"])
        .status();
    child.is_ok_and(|status| status.success())
}

/// How many files this process may have open.
pub fn files_limit() -> u64 {
    // `None` means unlimited.
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Describes the machine for the result.
pub(crate) fn host_info() -> HostInfo {
    let system = rustix::system::uname();
    let text = |bytes: &std::ffi::CStr| bytes.to_string_lossy().into_owned();

    HostInfo {
        cpus: u32::try_from(runtime_threads()).unwrap_or(u32::MAX),
        memory_bytes: machine_memory_bytes(),
        files_limit: files_limit(),
        kernel: format!("{} {}", text(system.sysname()), text(system.release())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_nonzero_usage_for_this_process() {
        assert!(rss_bytes_peak() > 1 << 20);
        assert!(rss_bytes() > 1 << 20);
        assert!(process_cpu_us() > 0);
        assert!(open_files() >= 3);
        assert!(memory_bytes_available().unwrap() > 1 << 20);
        let host = host_info();
        assert!(host.cpus >= 1 && host.memory_bytes > 1 << 20 && host.kernel.starts_with("Linux "));
        assert_eq!(raise_files_limit(), host_info().files_limit);
    }

    #[test]
    fn finds_highest_accepted_limit() {
        let mut limit = 256;
        search_limit(limit, u64::MAX, |it| {
            if it <= 61_440 {
                limit = it;
            }
            limit == it
        });
        assert_eq!(limit, 61_440);
    }

    #[test]
    fn descriptor_table_has_its_size_before_connections_open() {
        let limit = raise_files_limit();
        let size = u64::from(own_status().unwrap().fdsize);
        assert!(size >= limit.min(100_000), "{size} of {limit}");
    }
}
