//! Counts a daemon's crashes, from the starts that the agent or systemd had to repeat. Each of
//! those starts looks successful by itself.
//!
//! A run sees only the number of starts since the previous run. An outage is over once a run finds
//! the daemon active after at most one start. After more, the daemon may be active only until its
//! next exit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::crashes::{CrashPattern, Crashes};

/// What a run has seen of the units.
#[derive(Debug, Default)]
pub(super) struct Sample<'a> {
    /// Readings of `NRestarts`, oldest first.
    pub(super) restart_counts: Vec<&'a BTreeMap<&'static str, u32>>,
    /// The units that the run found down and started.
    pub(super) revived: &'a [&'static str],
    /// The units that are active now.
    pub(super) active: BTreeSet<&'static str>,
}

/// The crashes of all units.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Revivals {
    crashes: BTreeMap<String, Crashes>,
    /// The latest reading of each unit's `NRestarts`.
    restart_counters: BTreeMap<String, u32>,
}

impl Revivals {
    pub(super) fn add(&mut self, sample: &Sample<'_>, now: Duration) {
        let mut starts: BTreeMap<&str, u32> =
            sample.revived.iter().map(|unit| (*unit, 1)).collect();
        for (unit, count) in sample.restart_counts.iter().copied().flatten() {
            let total = starts.entry(unit).or_default();
            *total = total.saturating_add(self.advance_counter(unit, *count));
        }

        for (unit, count) in starts {
            let crashes = self.crashes.entry(unit.to_owned()).or_default();
            if count > 0 {
                crashes.record_restart(now);
            }
            if count <= 1 && sample.active.contains(unit) {
                crashes.record_working();
            }
        }
    }

    /// Stores a reading, and returns the restarts since the previous one. The first reading gives
    /// none, because its restarts may be months old.
    fn advance_counter(&mut self, unit: &str, count: u32) -> u32 {
        let previous = self.restart_counters.insert(unit.to_owned(), count);
        // A lower count was reset in between.
        count
            .checked_sub(previous.unwrap_or(count))
            .unwrap_or(count)
    }

    /// A message for each unit that keeps crashing.
    pub(super) fn problems(&self, now: Duration) -> BTreeMap<String, String> {
        let problem = |(unit, crashes): (&String, &Crashes)| {
            let starts = match crashes.pattern(now)? {
                CrashPattern::Frequent => "three times within an hour",
                CrashPattern::Loop => "again and again for more than a minute",
            };
            let message =
                format!("was down and had to be started {starts}; see `journalctl -u {unit}`");
            Some((unit.clone(), message))
        };
        self.crashes.iter().filter_map(problem).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a run that reads this `NRestarts` for one unit, and none for another. Returns whether
    /// there is a problem.
    fn run(revivals: &mut Revivals, seconds: u32, count: u32, is_active: bool) -> bool {
        let counts = BTreeMap::from([("a", count), ("b", 7)]);
        let sample = Sample {
            restart_counts: vec![&counts, &counts],
            active: is_active.then_some("a").into_iter().collect(),
            ..Sample::default()
        };
        let now = Duration::from_secs(seconds.into());
        revivals.add(&sample, now);
        let problems = revivals.problems(now);
        assert!(!problems.contains_key("b"));
        problems.contains_key("a")
    }

    // rule CHK-13
    #[test]
    fn each_restart_since_the_first_reading_counts_once() {
        let mut revivals = Revivals::default();
        let restarts = [50, 50, 52, 0, 2, 1].map(|count| revivals.advance_counter("a", count));
        assert_eq!(restarts, [0, 0, 2, 0, 2, 1]);
    }

    // rule CHK-13
    #[test]
    fn outage_of_20_seconds_is_one_crash_whenever_the_runs_see_it() {
        for period in [1, 5, 30] {
            for offset in 30..60 {
                let outages = [offset, 600 + offset, 1_200 + offset];
                let mut revivals = Revivals::default();
                let mut has_problem = false;
                for now in (0..1_400_u32).step_by(period) {
                    // systemd tries every two seconds.
                    let restarts = outages.map(|start| now.saturating_sub(start).min(20) / 2);
                    let is_down = outages
                        .iter()
                        .any(|start| (*start..start + 20).contains(&now));
                    has_problem = run(&mut revivals, now, restarts.iter().sum(), !is_down);
                    assert!(!has_problem || now > outages[2], "{period} {offset} {now}");
                }
                assert!(has_problem, "{period} {offset}");
            }
        }
    }

    // rule CHK-13
    #[test]
    fn endless_loop_and_crash_every_five_minutes_stay_a_problem() {
        for (seconds_per_restart, is_active, problem_from) in [
            (2, false, 90),
            (2, true, 90),
            (30, true, 90),
            (300, true, 900),
        ] {
            let mut revivals = Revivals::default();
            for now in (0..7_200_u32).step_by(30) {
                let has_problem = run(&mut revivals, now, now / seconds_per_restart, is_active);
                assert_eq!(
                    has_problem,
                    now >= problem_from,
                    "{seconds_per_restart} {now}"
                );
            }
        }
    }
}
