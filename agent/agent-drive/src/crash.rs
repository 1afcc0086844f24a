//! Fault injection points for tests. A crash point kills the process between two effects, like a
//! power loss or the OOM killer. A fail point makes a disk operation fail. Points in
//! [`files`](crate::files) also include the file's name.
//!
//! The points exist only in debug builds and with the `lab` feature, never in a published binary.
//! Environment variables control them:
//!
//! | Variable | Meaning |
//! |---|---|
//! | `PBX_CRASH_ONCE` | A directory shared across restarts. The process is killed at the first visit of each crash point. |
//! | `PBX_FAIL_ONCE` | A directory of the same kind. Each step of replacing a file fails at its first visit. |
//! | `PBX_TROUBLE_SEED` | Selects the visit that triggers each point. The next visit triggers too, so recovery meets the same fault. |

/// Marks a point where a test may kill the process, optionally for a specific file.
#[cfg(not(any(debug_assertions, feature = "lab")))]
#[macro_export]
macro_rules! crash_point {
    ($name:literal $(, $file:expr)?) => {
        ()
    };
}

/// Marks a point where a test may kill the process, optionally for a specific file.
#[cfg(any(debug_assertions, feature = "lab"))]
#[macro_export]
macro_rules! crash_point {
    ($name:literal) => {
        $crate::crash::reached($name)
    };
    ($name:literal, $file:expr) => {
        $crate::crash::reached(&$crate::crash::about($name, $file))
    };
}

/// Marks a point where a test may inject an I/O error for a file.
#[cfg(not(any(debug_assertions, feature = "lab")))]
#[macro_export]
macro_rules! fail_point {
    ($name:literal, $file:expr) => {
        ()
    };
}

/// Marks a point where a test may inject an I/O error for a file.
#[cfg(any(debug_assertions, feature = "lab"))]
#[macro_export]
macro_rules! fail_point {
    ($name:literal, $file:expr) => {
        $crate::crash::works(&$crate::crash::about($name, $file))?
    };
}

#[cfg(any(debug_assertions, feature = "lab"))]
pub use lab::{about, reached, works};

#[cfg(any(debug_assertions, feature = "lab"))]
mod lab {
    use std::fs::OpenOptions;
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};
    use std::io::{self, Write as _};
    use std::path::Path;

    use rustix::io::Errno;

    /// The highest visit number at which a point can first trigger.
    const FIRST_TRIGGER_MAX: u64 = 4;

    /// Combines a point's name with the file's final name, omitting parts that vary between runs
    /// (IDs and timestamps).
    pub fn about(name: &str, file: &Path) -> String {
        const DIGITS_MAX: usize = 2;
        let file = file.file_name().unwrap_or_default().to_string_lossy();
        let file = file.strip_suffix(".new").unwrap_or(&file);
        let digits = |part: &&str| part.bytes().filter(u8::is_ascii_digit).count();
        let parts = file.split('-').filter(|part| digits(part) <= DIGITS_MAX);
        format!("{name} {}", parts.collect::<Vec<_>>().join("-"))
    }

    /// Kills the process if this crash point triggers.
    pub fn reached(name: &str) {
        if record_visit("PBX_CRASH_ONCE", name).is_some() {
            die();
        }
    }

    /// Returns an error if this fail point triggers. The error cycles through common disk errors.
    pub fn works(name: &str) -> io::Result<()> {
        const ERRORS: [Errno; 4] = [Errno::NOSPC, Errno::IO, Errno::ROFS, Errno::MFILE];
        match record_visit("PBX_FAIL_ONCE", name) {
            Some(number) => Err(ERRORS[number % ERRORS.len()].into()),
            None => Ok(()),
        }
    }

    /// Records a visit to a point in the directory named by `variable`. If the point triggers,
    /// returns the number of distinct points visited so far.
    #[expect(
        clippy::disallowed_methods,
        reason = "these variables are read only in test builds"
    )]
    fn record_visit(variable: &str, name: &str) -> Option<usize> {
        let dir = std::env::var_os(variable)?;
        let visits = Path::new(&dir).join(name);
        let visits = OpenOptions::new().append(true).create(true).open(visits);
        let mut visits = visits.ok()?;
        visits.write_all(b".").ok()?;
        let visit = visits.metadata().ok()?.len();
        let trigger_visits = match std::env::var("PBX_TROUBLE_SEED") {
            Err(_) => 1..=1,
            Ok(seed) => {
                let mut hash = DefaultHasher::new();
                (seed, name).hash(&mut hash);
                let first = 1 + hash.finish() % FIRST_TRIGGER_MAX;
                first..=first + 1
            }
        };
        let points = std::fs::read_dir(&dir).map_or(0, Iterator::count);
        trigger_visits.contains(&visit).then_some(points)
    }

    fn die() -> ! {
        let pid = rustix::process::getpid();
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        // Wait for the signal to be delivered.
        loop {
            std::hint::spin_loop();
        }
    }
}
