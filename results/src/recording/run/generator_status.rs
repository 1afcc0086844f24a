//! Whether the generator keeps up with a run in progress.

use crate::base::micros::Micros;
use crate::recording::run::cpu_pressure::CpuPressure;

/// What the progress line and the dashboard say about the generator before anything else.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct GeneratorStatus {
    /// The 99th percentile of the lateness, if it exceeds the scenario's limit.
    pub lateness: Option<Micros>,
    /// Where the CPU time went meanwhile, if the machine shows that.
    pub pressure: Option<CpuPressure>,
    /// Why the run can only end as OVERLOADED.
    pub overload: Option<String>,
}

impl GeneratorStatus {
    /// Adds the status of a later second. The worst lateness stays, with its cause.
    pub(crate) fn extend(&mut self, later: &Self) {
        if later.lateness > self.lateness {
            self.lateness = later.lateness;
            self.pressure.clone_from(&later.pressure);
        }
        self.overload.clone_from(&later.overload);
    }

    /// For example, `LATE by 2.3 s: the generator uses 1.94 of 2 cores`. `None` if there is nothing
    /// to report.
    pub fn warning(&self) -> Option<String> {
        let late = self.lateness.map(|lateness| match &self.pressure {
            Some(pressure) => format!("LATE by {lateness}: {}", pressure.brief_cause()),
            None => format!("LATE by {lateness}"),
        });
        match (&self.overload, late) {
            (None, late) => late,
            (Some(_), None) => Some("OVERLOADED".to_owned()),
            (Some(_), Some(late)) => Some(format!("OVERLOADED, {late}")),
        }
    }
}
