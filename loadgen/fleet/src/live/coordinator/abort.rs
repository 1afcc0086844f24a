//! `--abort-on-failure`: stops a run once it can no longer pass. In a distributed run, shard 0
//! evaluates the sum of all shards.
//!
//! No expectation is evaluated on a sum that lacks a shard.

use crate::plan::forecast::syncs_per_second;
use protocol::label::Label as _;
use results::{Details, Micros, Verdict, invariant};
use scenario::expect::Expectation;
use scenario::expect::each_agent::Stage;
use serde::{Deserialize, Serialize};

use super::Coordinator;
use crate::live::distributed::Summable;
use crate::live::shard::FailedChecks;
use crate::live::shard::progress::{ShardTotals, Violations};

/// The metrics of one or more shards.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Interim {
    /// The time up to which they are complete.
    at: Micros,
    totals: ShardTotals,
    #[serde(default)]
    details: Details,
}

impl Summable for Interim {
    fn add(&mut self, other: Self) {
        self.at = self.at.min(other.at);
        self.totals.add(&other.totals);
        self.details.add(other.details);
    }
}

impl Coordinator {
    /// Makes the run stop as soon as it can no longer pass, which is at once if there is an
    /// `obstacle`.
    pub(crate) fn abort_on_failure(&mut self, obstacle: Option<&String>) {
        self.aborts_on_failure = true;
        self.stop_reason = obstacle.map(|reason| {
            format!(
                "--abort-on-failure ended the run at its start, because it cannot pass: {reason}"
            )
        });
    }

    /// Stops the run if `totals`, which are those of the whole fleet up to `at`, show that it has
    /// failed or is overloaded.
    pub(super) async fn abort_if_failed(
        &mut self,
        totals: &ShardTotals,
        details: &Details,
        at: Micros,
    ) {
        let evidence = self.evidence(totals, at, self.scenario.agents());
        let skips = self.scenario.skips(&self.unavailable);
        let has_documents = totals.fleet.responses.agents_with_document > 0;
        let rate = syncs_per_second(&self.scenario.populations);
        let is_lost = |index, expectation: &Expectation| {
            if let Some(evaluation) =
                self.scenario
                    .evaluate_each_agent(index, details, Stage::Running)
            {
                return evaluation.verdict == Verdict::Fail;
            }
            if let Some(metric) =
                self.scenario
                    .evaluate_metric(index, &details.observed, at, Stage::Running)
            {
                return metric.evaluation.verdict == Verdict::Fail;
            }
            let evidence = self
                .scenario
                .evidence_for(index, &evidence, &details.cohorts);
            expectation.is_lost(&evidence, self.window.until, rate)
        };
        let has_failed = self.scenario.expect.iter().enumerate().any(|(index, it)| {
            skips.expectation(it, has_documents).is_none()
                && !it.names().iter().any(|name| self.is_expected_to_fail(name))
                && is_lost(index, it)
        });
        if has_failed
            || self.certain_overload(totals, at).is_some()
            || self.has_violations(totals).await
        {
            self.abort();
        }
    }

    /// Why a run whose whole fleet has these `totals` can only end as OVERLOADED.
    pub(super) fn certain_overload(&self, totals: &ShardTotals, at: Micros) -> Option<String> {
        let recorded = &totals.recorded;
        let rate = syncs_per_second(&self.scenario.populations);
        verdict::certain_overload(
            &self.scenario,
            &recorded.account.total(),
            &recorded.samples.lateness,
            at,
            rate,
        )
    }

    /// Does a shard's part in every second. It looks at its own metrics only if `is_due`.
    pub(super) async fn abort_if_fleet_failed(&mut self, second: u64, is_due: bool) {
        let Some(membership) = &self.membership else {
            return;
        };

        let id = membership.id;
        let exchange = membership.exchange.clone();
        let at = self.now();
        let is_complete = match id.index {
            0 => self.interim.receive(&exchange, 0, id.count),
            _ => Ok(false),
        };
        let is_complete = is_complete.unwrap_or_else(|error| {
            self.stop_reason = Some(error.to_string());
            false
        });

        // A single shard has no reports to wait for.
        if !is_due && (!is_complete || id.count == 1) {
            return;
        }

        let totals = self.totals(at).await;
        let Details {
            cohorts, reactions, ..
        } = self.details(false).await;
        let details = Details {
            cohorts,
            reactions,
            ..Details::default()
        };
        if self.lost_shards > 0 {
            return;
        }

        let own = Interim {
            at,
            totals,
            details,
        };
        if is_complete {
            let fleet = self.interim.finish(own);
            self.abort_if_failed(&fleet.totals, &fleet.details, fleet.at)
                .await;
        } else if self.has_violations(&own.totals).await {
            self.abort();
        } else if id.index > 0 {
            exchange.report(second, &own);
        }
    }

    /// A violation or a panic in any part of the fleet decides the verdict.
    async fn has_violations(&mut self, totals: &ShardTotals) -> bool {
        let violated = self.send_to_all(Violations).await;
        let failed = self.send_to_all(FailedChecks).await.concat();
        let checks = self
            .scenario
            .checks
            .iter()
            .filter(|it| !it.tolerates_failures() && failed.contains(&it.name));
        let mut names = checks
            .map(|it| it.name.as_str())
            .chain(violated.iter().flatten().map(|it| invariant::name(*it)))
            .chain(
                totals
                    .fleet
                    .responses
                    .violations
                    .keys()
                    .map(|it| it.label()),
            );
        names.any(|it| !self.is_expected_to_fail(it))
            || totals.fleet.duplicate_identities > 0
            || !self.panics.is_empty()
    }

    fn is_expected_to_fail(&self, check: &str) -> bool {
        self.scenario
            .spec
            .declarations
            .checks
            .iter()
            .any(|it| it.name == check)
    }

    fn abort(&mut self) {
        let reason = format!("--abort-on-failure ended the run at {}", self.now());
        self.stop(reason);
    }
}
