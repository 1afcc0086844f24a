//! Decides how long to wait for a resized fleet to become healthy, which may never happen if the
//! portal is overloaded.

use results::ByLabel;
use results::traffic::Gauge;

/// Sync intervals without another healthy agent after which a fleet with failing agents is measured
/// as it is.
const STALLED_INTERVALS: u64 = 3;
/// Sync intervals after which any fleet is measured.
const INTERVALS_MAX: u64 = 12;

/// Watches a fleet once a second, from the end of its ramp.
#[derive(Debug, Clone)]
pub struct Settling {
    agents: u64,
    interval_seconds: u64,
    seconds: u64,
    /// The highest number of healthy agents so far.
    most_healthy: u64,
    /// The second in which `most_healthy` was reached.
    improved_at: u64,
}

impl Settling {
    /// Starts watching a fleet of `agents` that sync at this interval.
    pub fn new(agents: u64, interval_seconds: u64) -> Self {
        Self {
            agents,
            interval_seconds,
            seconds: 0,
            most_healthy: 0,
            improved_at: 0,
        }
    }

    /// Takes one second's gauges, and returns whether the wait is over.
    pub fn is_over(&mut self, gauges: &ByLabel<Gauge, u64>) -> bool {
        self.seconds += 1;
        let healthy = gauges[Gauge::Healthy];
        if healthy > self.most_healthy {
            self.most_healthy = healthy;
            self.improved_at = self.seconds;
        }
        let failing = gauges[Gauge::BackingOff] + gauges[Gauge::ToldToWait] + gauges[Gauge::Idle];
        let is_stalled =
            self.seconds - self.improved_at >= STALLED_INTERVALS * self.interval_seconds;
        healthy >= self.agents
            || (failing > 0 && is_stalled)
            || self.seconds >= INTERVALS_MAX * self.interval_seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_when_fleet_is_healthy_or_stalled() {
        let seconds = |healthy: fn(u64) -> u64, rest| {
            let mut settling = Settling::new(100, 10);
            (1..).find(|second| {
                let mut gauges = ByLabel::default();
                gauges[Gauge::Healthy] = healthy(*second);
                gauges[rest] = 100 - healthy(*second);
                settling.is_over(&gauges)
            })
        };
        assert_eq!(seconds(|second| 2 * second, Gauge::BackingOff), Some(50));
        assert_eq!(
            seconds(|second| second.min(20), Gauge::BackingOff),
            Some(50)
        );
        assert_eq!(seconds(|_| 0, Gauge::Enrolling), Some(120));
    }
}
