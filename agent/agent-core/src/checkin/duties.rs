//! Counts the consecutive failures of the recurring work that is not part of a service's or
//! volume's result (CHK-14).
//!
//! The counts are not in the state file, because storing that file is one of the duties.

use std::collections::BTreeMap;

use protocol::checkin::{LastApply, Report, Service, ServiceReport};
use serde::{Deserialize, Serialize};

use super::reporting::{add_failure, fits_into_request};

/// From this many consecutive failures on, a duty keeps failing. The rarest one is tried every ten
/// minutes.
const FAILURES_MIN: u32 = 3;
const ERROR_CHARS_MAX: usize = 400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Duty {
    StoreState,
    /// Stopping a mail service after `mail` was removed from the settings.
    Stop(Service),
    CollectMailboxes,
    ReportLastUse,
    WriteMetrics,
}

impl Duty {
    /// The subject of its condition.
    pub fn subject(self) -> &'static str {
        match self {
            Self::StoreState => "state",
            Self::Stop(service) => service.as_str(),
            Self::CollectMailboxes => "mailboxes",
            Self::ReportLastUse => "last_use",
            Self::WriteMetrics => "metrics",
        }
    }

    fn describe_failure(self, error: &str) -> String {
        match self {
            Self::StoreState => format!("cannot store the agent's state: {error}"),
            Self::Stop(service) => {
                format!("cannot stop {service}, which this host no longer needs: {error}")
            }
            Self::CollectMailboxes => {
                format!("cannot remove the mailboxes of deleted accounts: {error}")
            }
            Self::ReportLastUse => format!("cannot report the last use of services: {error}"),
            Self::WriteMetrics => format!("metrics: {error}"),
        }
    }

    /// Whether the Manager sees its failure as one of this service. A report has no other place for
    /// it.
    fn concerns(self, service: Service) -> bool {
        match self {
            Self::StoreState => true,
            Self::Stop(stopped) => service == stopped,
            Self::CollectMailboxes => service == Service::Dovecot,
            Self::ReportLastUse => service == Service::Nginx,
            Self::WriteMetrics => false,
        }
    }
}

/// The results of one run. A duty with nothing to do has succeeded, and one that was postponed has
/// no entry.
pub type DutyResults = BTreeMap<Duty, Result<(), String>>;

/// The duties whose last attempt failed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DutyFailures(Vec<Streak>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Streak {
    duty: Duty,
    failures: u32,
    last_error: String,
}

impl DutyFailures {
    pub fn record(&mut self, duty: Duty, result: &Result<(), String>) {
        let previous = self.0.iter().find(|it| it.duty == duty);
        let failures = previous.map_or(0, |it| it.failures).saturating_add(1);
        self.0.retain(|it| it.duty != duty);
        if let Err(error) = result {
            self.0.push(Streak {
                duty,
                failures,
                last_error: format!("{error:.ERROR_CHARS_MAX$}"),
            });
        }
    }

    /// The duties that keep failing, each with a message that has its last error.
    pub fn persistent(&self) -> BTreeMap<Duty, String> {
        self.0
            .iter()
            .filter(|it| it.failures >= FAILURES_MIN)
            .map(|it| (it.duty, it.duty.describe_failure(&it.last_error)))
            .collect()
    }

    /// The report with the duties that keep failing. `None` if there are none, or if the volume
    /// results leave no room.
    pub fn added_to(&self, report: &Report) -> Option<Report> {
        let failing = self.persistent();
        if failing.is_empty() {
            return None;
        }
        let mut report = report.clone();
        for (duty, message) in failing {
            if let Duty::Stop(service) = duty {
                report.services.entry(service).or_insert(ServiceReport {
                    state: None,
                    last_apply: LastApply::Failure,
                    detail: None,
                });
            }
            for (service, entry) in &mut report.services {
                if duty.concerns(*service) {
                    add_failure(entry, &message);
                }
            }
        }
        fits_into_request(&report).then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CHK-14
    #[test]
    fn chk_14_only_consecutive_failures_of_one_duty_count() {
        let mut failures = DutyFailures::default();
        let failure = |error: &str| Err(error.to_owned());
        for result in [
            failure("a"),
            failure("b"),
            Ok(()),
            failure("c"),
            failure("d"),
        ] {
            failures.record(Duty::StoreState, &result);
            assert!(failures.persistent().is_empty());
        }
        failures.record(Duty::WriteMetrics, &failure("other"));
        failures.record(Duty::ReportLastUse, &Ok(()));
        failures.record(Duty::StoreState, &failure("last"));
        let message = "cannot store the agent's state: last".to_owned();
        assert_eq!(failures.persistent(), [(Duty::StoreState, message)].into());
        failures.record(Duty::StoreState, &Ok(()));
        assert!(failures.persistent().is_empty());
    }
}
