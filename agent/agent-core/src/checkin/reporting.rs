//! Builds the report that a check-in sends to the Manager.

use protocol::checkin::{LastApply, REPORT_BYTES_MAX, Report, Seconds, ServiceReport};

use super::apply::with_suffix;
use super::durable::Durable;
use super::facts::{BootFacts, Observation};

/// The space in a report that is reserved for the status of postsrsd.
const POSTSRSD_BYTES_MAX: usize = 80;

/// Builds the host's report, with as many volume results as fit into the Manager's size limit.
pub fn report(
    facts: &BootFacts,
    durable: &Durable,
    observation: &Observation,
    now: Seconds,
) -> Report {
    let services = facts.services().map(|service| {
        let status = durable.services.get(&service);
        let report = ServiceReport {
            state: observation.states.get(&service).copied(),
            last_apply: status.map_or(LastApply::Unknown, |status| status.last),
            detail: status.and_then(|status| status.detail.clone()),
        };
        (service, report)
    });
    let mut report = Report {
        site_id: facts.site,
        hostname: observation.hostname.clone(),
        current_time: now,
        ipv4_address: observation.address,
        services: services.collect(),
        enabled_services: facts.groups.clone(),
        missing_binaries: observation.missing.clone(),
        volumes: durable.undelivered.clone(),
    };
    while let Some(half) = report.volumes.keys().nth(report.volumes.len() / 2).copied()
        && !fits_into_request(&report)
    {
        report.volumes.split_off(&half);
    }
    report
}

/// Adds a problem that the result of the service's last apply does not show.
pub fn add_failure(entry: &mut ServiceReport, message: &str) {
    entry.last_apply = LastApply::Failure;
    entry.detail = Some(with_suffix(entry.detail.as_deref(), message));
}

pub fn fits_into_request(report: &Report) -> bool {
    report.to_json(&[]).len() + POSTSRSD_BYTES_MAX <= REPORT_BYTES_MAX
}
