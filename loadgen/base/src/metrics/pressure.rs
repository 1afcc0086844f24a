//! Sums up a machine's CPU use over the intervals in which the generator was late. An average over the whole run would hide a burst.

use std::array;

use record::Micros;
use record::internal::{CpuPressure, CpuUsage};

use crate::usage::contention::Contention;

/// Microseconds that passed, that the generator and all programs used, and that were stolen; then all and throttled periods.
type Counters = [u64; 6];

fn sum(one: Counters, other: Counters) -> Counters {
    array::from_fn(|index| one[index] + other[index])
}

#[derive(Debug, Default)]
pub struct PressureMeter {
    latest: Option<(Counters, Contention)>,
    whole_run: Counters,
    while_late: Counters,
    /// The previous interval, unless it counts as late already. A request is recorded only after the stall that delayed it.
    previous: Counters,
    /// The last two intervals, the latest first.
    recent: [Counters; 2],
}

impl PressureMeter {
    /// `was_late` refers to the requests since the previous sample.
    pub fn observe(&mut self, at: Micros, own_us: u64, machine: Contention, was_late: bool) {
        let cgroup = machine.throttling.unwrap_or_default();
        let now = [
            at.0,
            own_us,
            machine.programs_us,
            machine.stolen_us,
            cgroup.periods,
            cgroup.throttled,
        ];
        let Some((before, _)) = self.latest.replace((now, machine)) else {
            return;
        };
        let interval = array::from_fn(|it| now[it].saturating_sub(before[it]));
        self.recent = [interval, self.recent[0]];
        self.whole_run = sum(self.whole_run, interval);
        let previous = std::mem::take(&mut self.previous);
        if was_late {
            self.while_late = sum(self.while_late, sum(previous, interval));
        } else {
            self.previous = interval;
        }
    }

    /// `None` if the machine's counters could not be read.
    pub fn finish(&self, shard: Option<u64>) -> Option<CpuPressure> {
        let [late_us, ..] = self.while_late;
        let counters = if late_us > 0 {
            self.while_late
        } else {
            self.whole_run
        };
        Some(CpuPressure::new(shard, late_us, self.usage(counters)?))
    }

    /// Like [`Self::finish`], for the intervals that can have delayed the requests of the latest sample.
    pub fn recent(&self) -> Option<CpuPressure> {
        let counters = sum(self.recent[0], self.recent[1]);
        Some(CpuPressure::new(None, counters[0], self.usage(counters)?))
    }

    fn usage(
        &self,
        [elapsed, own, programs, stolen, periods, throttled]: Counters,
    ) -> Option<CpuUsage> {
        let (_, machine) = self.latest.filter(|(_, it)| it.cores > 0)?;
        let percent = |part: u64, whole| u32::try_from((100 * part).checked_div(whole)?).ok();
        let mut usage = CpuUsage::default();
        usage.available = 100 * machine.cores;
        usage.generator = percent(own, elapsed)?;
        usage.other_programs = percent(programs.saturating_sub(own), elapsed)?;
        usage.hypervisor = percent(stolen, elapsed)?;
        usage.limit = machine
            .throttling
            .map(|it| (100.0 * it.cores).round() as u32);
        usage.throttled_percent = percent(throttled, periods).unwrap_or(0);
        Some(usage)
    }
}

#[cfg(test)]
mod tests {
    use record::internal::LatenessCause;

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
