//! Finds the hosts whose site does not exist, and decides whether that makes the rest of a run
//! pointless.
//!
//! A Manager responds to a check-in for an unknown site with HTTP 200 and a snapshot whose `site`
//! is null. That is the only evidence that counts: an error status, such as the 404 of a wrong URL,
//! says nothing about the site.

use protocol::checkin::SiteId;
use protocol::outcome::Outcome;
use results::traffic::Gauge;
use results::{Micros, grouped, pluralize};
use scenario::expect::{Expectation, Expected, Limit, Outcomes};
use scenario::{Scenario, Share, Skips};
use serde::{Deserialize, Serialize};

use super::keys::KeyCounts;

/// How long a site must be missing or a key rejected, so that a short glitch does not stop a run.
pub(super) const CONFIRMATION_TIME: Micros = Micros::from_seconds(5);

/// What the Manager's responses to one host show about its site.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SiteStatus {
    /// The host has not received a snapshot.
    #[default]
    Unanswered,
    /// Every snapshot so far had no site.
    Missing { since: Micros },
    /// The same, for at least [`CONFIRMATION_TIME`].
    ConfirmedMissing,
    /// A snapshot had a site. Losing it later is a failure of the Manager, which the run must go on
    /// to measure.
    Found,
}

impl SiteStatus {
    pub(crate) fn after_snapshot(self, has_site: bool, at: Micros) -> Self {
        match self {
            _ if has_site => Self::Found,
            Self::Unanswered => Self::Missing { since: at },
            Self::Missing { since } if at.since(since) >= CONFIRMATION_TIME => {
                Self::ConfirmedMissing
            }
            Self::Missing { .. } | Self::ConfirmedMissing | Self::Found => self,
        }
    }
}

/// Counts of hosts by the status of their site.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct SiteCounts {
    /// The hosts that have finished a request.
    pub active: u64,
    pub found: u64,
    /// Includes `confirmed_missing`.
    missing: u64,
    confirmed_missing: u64,
    first_missing: Option<SiteId>,
    pub keys: KeyCounts,
}

impl SiteCounts {
    /// The counts for one host that has finished a request.
    pub(crate) fn of_host(site: SiteId, status: SiteStatus) -> Self {
        let is_missing = matches!(
            status,
            SiteStatus::Missing { .. } | SiteStatus::ConfirmedMissing
        );
        Self {
            active: 1,
            found: u64::from(status == SiteStatus::Found),
            missing: u64::from(is_missing),
            confirmed_missing: u64::from(status == SiteStatus::ConfirmedMissing),
            first_missing: is_missing.then_some(site),
            keys: KeyCounts::default(),
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.active += other.active;
        self.found += other.found;
        self.keys.add(&other.keys);
        self.missing += other.missing;
        self.confirmed_missing += other.confirmed_missing;
        self.first_missing = lowest(self.first_missing, other.first_missing);
    }

    pub(crate) fn total(populations: &[Self]) -> Self {
        let mut total = Self::default();
        for counts in populations {
            total.add(counts);
        }
        total
    }

    pub(crate) fn has_confirmed_missing(&self) -> bool {
        self.confirmed_missing > 0
    }

    /// Describes the missing sites, if there are any, with the remedy for a fleet of `hosts`.
    pub(crate) fn describe_missing(&self, hosts: u64) -> Option<String> {
        let first = self.first_missing?;
        let remedy = match (hosts, self.found) {
            (1, _) => "create site 1".to_owned(),
            (_, 0) => format!("create sites 1 to {hosts}"),
            _ => format!("create sites 1 to {hosts}, or run fewer hosts"),
        };
        Some(format!(
            "the Manager had no site for {} of {} it answered (first: site {first}); {remedy}",
            grouped(self.missing),
            pluralize(self.missing + self.found, "host"),
        ))
    }
}

/// The lower of the values that are present.
pub(super) fn lowest<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

/// How an expectation relates to the hosts whose site is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SiteNeed {
    /// It cannot pass without these hosts.
    Required,
    /// It allows or expects that these hosts fail.
    Waived,
    /// It does not say.
    Unspecified,
}

/// Whether a run should stop for its missing sites, given the counts of each population. It goes on
/// only if the scenario provides for them: an expectation allows those hosts to fail, and none
/// needs them.
pub(crate) fn must_stop(
    scenario: &Scenario,
    skips: Skips<'_, '_>,
    populations: &[SiteCounts],
) -> bool {
    if !SiteCounts::total(populations).has_confirmed_missing() {
        return false;
    }
    let needs: Vec<SiteNeed> = scenario
        .expect
        .iter()
        .filter(|expectation| skips.expectation(expectation, true).is_none())
        .map(|expectation| site_need(scenario, expectation, populations))
        .collect();
    needs.contains(&SiteNeed::Required) || !needs.contains(&SiteNeed::Waived)
}

fn site_need(
    scenario: &Scenario,
    expectation: &Expectation,
    populations: &[SiteCounts],
) -> SiteNeed {
    let mut hosts = 0;
    let mut missing = 0;
    for (population, counts) in scenario.populations.iter().zip(populations) {
        let scope = expectation.population.as_ref();
        if scope.is_none_or(|name| *name == population.name) {
            hosts += population.count;
            missing += counts.confirmed_missing;
        }
    }
    // The expectation is limited to another population.
    if missing == 0 {
        return SiteNeed::Waived;
    }
    let need = need_of_kind(&expectation.expected, hosts, hosts - missing);
    let names = expectation.names();
    let mut declared_failures = scenario.spec.declarations.checks.iter();
    if need == SiteNeed::Required && declared_failures.any(|it| names.contains(&it.name)) {
        SiteNeed::Waived
    } else {
        need
    }
}

/// The need of an expectation about `hosts`, of which at most `served` have a site. A host without
/// one never enrolls, and gets a 200 for each check-in where the others get a 304.
fn need_of_kind(expected: &Expected, hosts: u64, served: u64) -> SiteNeed {
    let required_if = |is_unreachable: bool| {
        if is_unreachable {
            SiteNeed::Required
        } else {
            SiteNeed::Waived
        }
    };
    let exceeds_served = |share: Share| share.get() > served as f64 / hosts as f64;
    match *expected {
        Expected::Enrolled { limit } => {
            required_if(minimum(limit).is_some_and(|count| count.of(hosts) > served))
        }
        Expected::Convergence { share, .. } | Expected::Recovery { share, .. } => {
            required_if(exceeds_served(share))
        }
        Expected::Agents {
            state: Gauge::Enrolled | Gauge::Healthy | Gauge::Converged,
            limit,
            ..
        } => required_if(minimum(limit).is_some_and(exceeds_served)),
        Expected::Agents {
            state: Gauge::BackingOff,
            limit,
            ..
        } if minimum(limit).is_some() => SiteNeed::Waived,
        Expected::Share { outcome, limit, .. } if is_only_304(outcome) => {
            required_if(minimum(limit).is_some_and(exceeds_served))
        }
        Expected::Share { outcome, limit, .. }
            if is_only_200(outcome) && minimum(limit).is_some() =>
        {
            SiteNeed::Waived
        }
        Expected::Count {
            outcome,
            limit: Limit::AtMost(_) | Limit::Exactly(0),
            ..
        } if is_only_304(outcome) => SiteNeed::Waived,
        // It can describe any reaction of a host, including that to a missing site.
        Expected::EachAgent(_) => SiteNeed::Waived,
        Expected::Agents { .. }
        | Expected::Share { .. }
        | Expected::Count { .. }
        | Expected::CountPerAgent { .. }
        | Expected::Latency { .. }
        | Expected::Throughput { .. }
        | Expected::Staleness { .. }
        | Expected::SyncDeficit { .. }
        | Expected::Operations { .. }
        | Expected::Updated { .. }
        | Expected::Results { .. }
        | Expected::Retries { .. }
        | Expected::Peak { .. }
        | Expected::Metric(_)
        | Expected::DuplicateIdentities { .. } => SiteNeed::Unspecified,
    }
}

fn minimum<T>(limit: Limit<T>) -> Option<T> {
    match limit {
        Limit::AtLeast(value) | Limit::Exactly(value) => Some(value),
        Limit::AtMost(_) => None,
    }
}

fn is_only_304(outcomes: Outcomes) -> bool {
    outcomes.matches(Outcome::NotModified, Some(304)) && !outcomes.matches(Outcome::Ok, Some(200))
}

fn is_only_200(outcomes: Outcomes) -> bool {
    outcomes.matches(Outcome::Ok, Some(200)) && !outcomes.matches(Outcome::NotModified, Some(304))
}

#[cfg(test)]
mod tests;
