//! The resources that this process uses, for `loadgen`'s and the mock portal's own measurements.
//! A value that the system does not show is `None`.

use std::fs;

use sysinfo::{Process, ProcessRefreshKind, ProcessesToUpdate, System, get_current_pid};

pub fn resident_bytes() -> Option<u64> {
    read(|process| Some(process.memory()))
}

/// The start of the process, as Unix time.
pub fn start_time() -> Option<u64> {
    read(|process| Some(process.start_time()))
}

pub fn open_files() -> Option<u64> {
    // Since Linux 6.2, the directory's size is the number. Listing it takes time in proportion to
    // the connections, and fails when they have used up the limit.
    match fs::metadata("/proc/self/fd").map_or(0, |it| it.len()) {
        0 => read(Process::open_files).map(|count| count as u64),
        count => Some(count),
    }
}

fn read<T>(value: impl FnOnce(&Process) -> Option<T>) -> Option<T> {
    let id = get_current_pid().ok()?;
    let parts = ProcessRefreshKind::nothing().without_tasks().with_memory();
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[id]), false, parts);
    value(system.process(id)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_this_process() {
        let memory = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(resident_bytes().unwrap() > memory.len() as u64);

        let files = [(); 100].map(|()| fs::File::open("/dev/null").unwrap());
        assert!(open_files().unwrap() > files.len() as u64);

        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        assert!(now.abs_diff(start_time().unwrap()) < 3_600);
    }
}
