//! Converts the times of a run back to those of its file, which `--ramp` and `--real-pace` have
//! moved.

use std::time::Duration;

use super::ramp::RampChange;
use super::real_pace::RealPace;

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct WrittenTimes {
    pub(super) pace: Option<RealPace>,
    pub(super) ramp: Option<RampChange>,
}

impl WrittenTimes {
    /// The file's value for a period of the run, such as the duration of a fault.
    pub(super) fn length(self, length: Duration) -> Duration {
        let written = self.pace.map_or(length, |pace| pace.as_written(length));
        // A file has whole microseconds, and the product can be a nanosecond short of one.
        Duration::from_micros((written.as_secs_f64() * 1e6).round() as u64)
    }

    /// The file's value for a time since the start of the run; see [`RampChange::as_written`].
    pub(super) fn time(self, time: Duration) -> Option<Duration> {
        let time = self.length(time);
        self.ramp.map_or(Some(time), |ramp| ramp.as_written(time))
    }
}
