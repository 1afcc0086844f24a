//! Sums up a machine's CPU use over the intervals in which the generator was late. An average over
//! the whole run would hide a burst.

use std::ops::Add;

use results::Micros;
use results::run::{CpuPressure, CpuUsage};

use crate::usage::contention::Contention;

/// The machine's CPU counters at one time, or their growth over an interval.
#[derive(Debug, Clone, Copy, Default)]
struct Counters {
    elapsed_us: u64,
    generator_us: u64,
    /// The CPU time of all programs, including the generator.
    programs_us: u64,
    /// The CPU time that the hypervisor took away.
    stolen_us: u64,
    /// The scheduling periods of the cgroup.
    periods: u64,
    throttled_periods: u64,
}

impl Counters {
    fn since(self, earlier: Self) -> Self {
        Self {
            elapsed_us: self.elapsed_us.saturating_sub(earlier.elapsed_us),
            generator_us: self.generator_us.saturating_sub(earlier.generator_us),
            programs_us: self.programs_us.saturating_sub(earlier.programs_us),
            stolen_us: self.stolen_us.saturating_sub(earlier.stolen_us),
            periods: self.periods.saturating_sub(earlier.periods),
            throttled_periods: self
                .throttled_periods
                .saturating_sub(earlier.throttled_periods),
        }
    }
}

impl Add for Counters {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            elapsed_us: self.elapsed_us + other.elapsed_us,
            generator_us: self.generator_us + other.generator_us,
            programs_us: self.programs_us + other.programs_us,
            stolen_us: self.stolen_us + other.stolen_us,
            periods: self.periods + other.periods,
            throttled_periods: self.throttled_periods + other.throttled_periods,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct PressureMeter {
    latest: Option<(Counters, Contention)>,
    whole_run: Counters,
    while_late: Counters,
    /// The previous interval, unless it counts as late already. A request is recorded only after
    /// the stall that delayed it.
    previous: Counters,
    last_interval: Counters,
    interval_before_last: Counters,
}

impl PressureMeter {
    /// `was_late` refers to the requests since the previous sample.
    pub(crate) fn observe(&mut self, at: Micros, own_us: u64, machine: Contention, was_late: bool) {
        let cgroup = machine.throttling.unwrap_or_default();
        let now = Counters {
            elapsed_us: at.0,
            generator_us: own_us,
            programs_us: machine.programs_us,
            stolen_us: machine.stolen_us,
            periods: cgroup.periods,
            throttled_periods: cgroup.throttled,
        };
        let Some((before, _)) = self.latest.replace((now, machine)) else {
            return;
        };
        let interval = now.since(before);
        self.interval_before_last = self.last_interval;
        self.last_interval = interval;
        self.whole_run = self.whole_run + interval;
        let previous = std::mem::take(&mut self.previous);
        if was_late {
            self.while_late = self.while_late + previous + interval;
        } else {
            self.previous = interval;
        }
    }

    /// `None` if the machine's counters could not be read.
    pub(crate) fn finish(&self, shard: Option<u64>) -> Option<CpuPressure> {
        let late_us = self.while_late.elapsed_us;
        let counters = if late_us > 0 {
            self.while_late
        } else {
            self.whole_run
        };
        Some(CpuPressure::new(shard, late_us, self.usage(counters)?))
    }

    /// Like [`Self::finish`], for the intervals that can have delayed the requests of the latest
    /// sample.
    pub(crate) fn recent(&self) -> Option<CpuPressure> {
        let counters = self.last_interval + self.interval_before_last;
        Some(CpuPressure::new(
            None,
            counters.elapsed_us,
            self.usage(counters)?,
        ))
    }

    fn usage(&self, counters: Counters) -> Option<CpuUsage> {
        let (_, machine) = self.latest.filter(|(_, it)| it.cores > 0)?;
        let percent = |part: u64, whole| u32::try_from((100 * part).checked_div(whole)?).ok();
        let mut usage = CpuUsage::default();
        usage.available = 100 * machine.cores;
        let other_programs_us = counters.programs_us.saturating_sub(counters.generator_us);
        usage.generator = percent(counters.generator_us, counters.elapsed_us)?;
        usage.other_programs = percent(other_programs_us, counters.elapsed_us)?;
        usage.hypervisor = percent(counters.stolen_us, counters.elapsed_us)?;
        usage.limit = machine
            .throttling
            .map(|it| (100.0 * it.cores).round() as u32);
        usage.throttled_percent =
            percent(counters.throttled_periods, counters.periods).unwrap_or(0);
        Some(usage)
    }
}

#[cfg(test)]
mod tests {
    use results::run::LatenessCause;

    use super::*;

    #[test]
    fn load_at_other_times_is_not_the_cause() {
        let mut meter = PressureMeter::default();
        let mut own_us = 0;
        let mut machine = Contention {
            cores: 1,
            ..Contention::default()
        };
        for second in 0..100 {
            own_us += if (50..55).contains(&second) {
                950_000
            } else {
                100_000
            };
            machine.programs_us += 1_000_000;
            meter.observe(
                Micros::from_seconds(second),
                own_us,
                machine,
                (51..55).contains(&second),
            );
        }
        let pressure = meter.finish(None).unwrap();
        assert_eq!(
            (pressure.cause, pressure.usage.generator, pressure.late_us),
            (LatenessCause::Generator, 95, 5_000_000)
        );
    }
}
