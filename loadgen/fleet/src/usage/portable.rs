//! Measurements for systems without procfs, such as macOS.

use std::process::Command;

use nix::sys::resource::{UsageWho, getrusage};

pub(super) fn rss_bytes_peak() -> u64 {
    let unit = if cfg!(target_vendor = "apple") {
        1
    } else {
        1024
    };
    getrusage(UsageWho::RUSAGE_SELF).map_or(0, |it| it.max_rss().unsigned_abs() * unit)
}

pub(super) fn open_files() -> u64 {
    // The listing includes its own descriptor.
    std::fs::read_dir("/dev/fd").map_or(0, |files| files.skip(1).count() as u64)
}

pub(super) fn memory_bytes() -> u64 {
    let number = |program: &str, arguments: &[&str]| -> Option<u64> {
        let output = Command::new(program).args(arguments).output().ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
    };
    let from_pages =
        || Some(number("getconf", &["_PHYS_PAGES"])? * rustix::param::page_size() as u64);
    number("/usr/sbin/sysctl", &["-n", "hw.memsize"])
        .or_else(from_pages)
        .unwrap_or(0)
}

/// Calls `set` with ever higher limits between `current` and `maximum`, and ends at the highest
/// that it accepts. macOS rejects a limit above `kern.maxfilesperproc`, although it reports no
/// maximum.
pub(super) fn search_limit(mut current: u64, mut maximum: u64, mut set: impl FnMut(u64) -> bool) {
    while current < maximum {
        let middle = current + (maximum - current).div_ceil(2);
        if set(middle) {
            current = middle;
        } else {
            maximum = middle - 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallbacks_measure_this_process() {
        let memory = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!((memory.len() as u64..memory_bytes()).contains(&rss_bytes_peak()));
        assert_eq!(memory_bytes(), crate::usage::host_info().memory_bytes);
        let files = [(); 100].map(|()| std::fs::File::open("/dev/null").unwrap());
        assert!(open_files() > files.len() as u64);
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
}
