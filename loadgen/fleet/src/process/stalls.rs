//! Measures how late this machine's timers are, or how slow its disk is, so that an agent is not
//! blamed for an overload.
//!
//! The lateness of an agent process's request consists of every stall of loadgen while the request
//! was in flight, and of a stall or a wait for a processor since the agent's previous request. The
//! latter counts only if it lasted 3 s, or 10 s times the tempo if that is shorter. For a check-in
//! agent, all waits since the start of its run are added up.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use crate::panics::lock;

const PERIOD: Duration = Duration::from_millis(20);
/// About as many durable writes as one step of an agent makes, and the pause between such series.
pub const WRITES_PER_STEP: u64 = 10;
const DISK_PERIOD: Duration = Duration::from_secs(2);
/// The largest error that is allowed for where a single wait decides.
pub const STALL: Duration = Duration::from_secs(3);

/// The shortest delay that can change what an agent does. At a small tempo, it can take a Lease or
/// use up the time for a step.
pub fn significant_delay(tempo: f64) -> Duration {
    STALL.min(Duration::from_secs_f64(10.0 * tempo))
}

/// The longest wait for a disk or a processor after which an agent must still finish a step in
/// time. A tempo shortens the agent's timeouts, but not its work.
pub fn step_delay_max(tempo: f64) -> Duration {
    STALL.max(Duration::from_secs_f64(60.0 * tempo))
}

/// How much this machine delayed a request of an agent process.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lateness {
    /// Before it reached the portal.
    pub before: Duration,
    /// While the portal had it.
    pub during: Duration,
}

#[derive(Clone, Default)]
pub struct Stalls(Arc<Mutex<Measurements>>);

#[derive(Default)]
struct Measurements {
    /// The end and length of each stall that is longer than all later ones.
    ended: Vec<(Instant, Duration)>,
    /// When the current timer should fire. After a stall, other tasks may run before the one that
    /// measures it.
    due: Option<Instant>,
    /// The sum of the ended stalls that exceeded the usual error of a timer.
    total: Duration,
}

impl Stalls {
    /// Measures until the runtime ends. Further calls return at once.
    pub async fn measure(self) {
        let mut due = Instant::now() + PERIOD;
        if lock(&self.0).due.replace(due).is_some() {
            return;
        }
        loop {
            sleep_until(due).await;
            self.add(Instant::now(), due.elapsed());
            due = Instant::now() + PERIOD;
            lock(&self.0).due = Some(due);
        }
    }

    /// Measures the time of [`WRITES_PER_STEP`] durable writes in `directory`, until the runtime
    /// ends or one of them fails.
    pub async fn measure_disk(self, directory: PathBuf) {
        let measured = async {
            let file = Arc::new(tempfile::tempfile_in(directory)?);
            loop {
                let file = Arc::clone(&file);
                let began = Instant::now();
                lock(&self.0).due = Some(began);
                let written = spawn_blocking(move || write_durably(&file)).await;
                lock(&self.0).due = None;
                written??;
                self.add(Instant::now(), began.elapsed());
                sleep(DISK_PERIOD).await;
            }
        };
        let Err(error): io::Result<std::convert::Infallible> = measured.await;
        tracing::warn!(%error, "cannot measure the disk; a slow one may fail a case");
    }

    fn add(&self, end: Instant, length: Duration) {
        let mut measurements = lock(&self.0);
        measurements.ended.retain(|(_, earlier)| *earlier > length);
        measurements.ended.push((end, length));
        if length > PERIOD {
            measurements.total += length;
        }
    }

    /// The sum of all stalls so far. Many short ones delay a series of requests as much as a long
    /// one does.
    pub fn total(&self) -> Duration {
        lock(&self.0).total
    }

    /// How much the machine may have added to an agent's wait. Both the response and the agent's
    /// timer can be late.
    pub fn delay_since(&self, since: Instant) -> Duration {
        2 * self.longest_since(since)
    }

    /// Like [`Self::longest_since`], without the usual error of a timer.
    pub(crate) fn noticeable_since(&self, since: Instant) -> Duration {
        Some(self.longest_since(since))
            .filter(|stall| *stall > PERIOD)
            .unwrap_or_default()
    }

    pub fn longest_since(&self, since: Instant) -> Duration {
        let measurements = lock(&self.0);
        let current = measurements.due.map_or(Duration::ZERO, |due| due.elapsed());
        let ended = measurements.ended.iter().find(|(end, _)| *end >= since);
        ended.map_or(current, |(_, length)| current.max(*length))
    }
}

/// Each write changes the file's size, so that it reaches the file system's journal as an agent's
/// new files do.
fn write_durably(file: &File) -> io::Result<()> {
    file.set_len(0)?;
    for offset in 0..WRITES_PER_STEP {
        file.write_all_at(b".", offset)?;
        file.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_before_the_measuring_task_has_run() {
        let stalls = Stalls::default();
        lock(&stalls.0).due = Some(Instant::now());
        tokio::time::advance(STALL).await;
        assert_eq!(stalls.longest_since(Instant::now()), STALL);
    }

    #[test]
    fn only_later_stalls_count() {
        let stalls = Stalls::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (end, ms) in [(1, 900), (2, 5), (3, 40), (4, 7)] {
            stalls.add(at(end), Duration::from_millis(ms));
        }
        assert_eq!(
            [0, 2, 4, 5].map(|it| stalls.longest_since(at(it)).as_millis()),
            [900, 40, 7, 0]
        );
        assert_eq!(stalls.total(), Duration::from_millis(940));
    }
}
