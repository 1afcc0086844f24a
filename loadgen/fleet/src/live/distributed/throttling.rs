//! Detects that the CPU limit of a shard's container throttled it, and names that limit as the cause of a late generator.

use std::fs;

use record::capacity::LimitedBy;
use record::{Decision, Exit, Micros, RunResult};
use scenario::internal::Scenario;

/// Identifies the note in a merged result.
const NOTE: &str = "its CPU limit of ";

/// The CPU limit of this process's cgroup, and its counters so far.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(in crate::live) struct Throttling {
    cores: f64,
    periods: u64,
    throttled: u64,
}

impl Throttling {
    /// `None` without a limit. A container sees its own cgroup at the root of the hierarchy.
    pub(in crate::live) fn read() -> Option<Self> {
        let read = |file| fs::read_to_string(format!("/sys/fs/cgroup/{file}")).ok();
        match read("cpu.max") {
            Some(limit) => Self::parse(&limit, &read("cpu.stat")?),
            None => Self::parse(
                &(read("cpu/cpu.cfs_quota_us")? + &read("cpu/cpu.cfs_period_us")?),
                &read("cpu/cpu.stat")?,
            ),
        }
    }

    /// `limit` is the quota and the period. Without a limit, the quota is `max` in cgroup v2 and -1 in v1.
    fn parse(limit: &str, stat: &str) -> Option<Self> {
        let mut numbers = limit.split_whitespace().map(|it| it.parse::<u64>().ok());
        let counter = |name| {
            let value = stat.lines().find_map(|it| it.strip_prefix(name))?;
            value.trim().parse().ok()
        };
        Some(Self {
            cores: numbers.next()?? as f64 / numbers.next()?? as f64,
            periods: counter("nr_periods ")?,
            throttled: counter("nr_throttled ")?,
        })
    }

    /// A note, if it was throttled often enough since `before` to affect a 99th percentile.
    pub(in crate::live) fn note(self, before: Self) -> Option<String> {
        let throttled = self.throttled.saturating_sub(before.throttled);
        let periods = self.periods.saturating_sub(before.periods);
        let percent = (100 * throttled).checked_div(periods)?;
        (percent > 0).then(|| {
            format!(
                "{NOTE}{} throttled it in {percent} % of the scheduler's periods",
                self.cores
            )
        })
    }
}

/// Adds a throttled shard to the verdict of a merged result, if lateness decided it.
pub(super) fn explain(scenario: &Scenario, result: &mut RunResult, decision: &mut Decision) {
    let allowed = Micros::from(scenario.generator.lateness_p99_at_most);
    let was_late = match &result.capacity {
        None => {
            decision.exit == Exit::Overloaded
                && (result.samples.lateness.quantile(0.99) > Some(allowed)
                    || result.account.total().dropped > 0)
        }
        Some(capacity) => {
            let mut steps = capacity.steps.iter();
            let bound = steps.rfind(|it| Some(it.agents) == capacity.upper_bound);
            capacity.limited_by == Some(LimitedBy::Generator)
                && bound.is_some_and(|it| it.lateness_p99 > Some(allowed))
        }
    };
    if was_late && let Some(note) = result.notes.iter().find(|it| it.contains(NOTE)) {
        decision.reason = format!("{}; {note}; raise the limit", decision.reason);
        result.set_decision(decision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_only_a_limit_that_throttled() {
        let read = |limit, periods, throttled| {
            let stat = format!("usage_usec 9\nnr_periods {periods}\nnr_throttled {throttled}\n");
            Throttling::parse(limit, &stat)
        };
        assert_eq!(read("max 100000\n", 0, 0), None);
        assert_eq!(read("-1\n100000\n", 0, 0), None);
        let before = read("50000 100000\n", 100, 90).unwrap();
        let note = |periods, throttled| read("50000\n100000\n", periods, throttled)?.note(before);
        assert_eq!(
            note(300, 140).unwrap(),
            "its CPU limit of 0.5 throttled it in 25 % of the scheduler's periods"
        );
        assert_eq!(note(300, 91), None);
        assert_eq!(note(100, 90), None);
    }
}
