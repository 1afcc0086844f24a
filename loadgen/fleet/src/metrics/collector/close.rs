//! Statistics that are only known at the end of a run.

use std::collections::BTreeSet;

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::Micros;
use results::population::{Kind, OperationEnd, ViolationRule};
use results::traffic::{EndpointCounters, Gauge};

use super::syncs::sync_windows;
use super::{AcceptedOperation, MetricsCollector};

impl MetricsCollector {
    /// Computes the statistics that are only known after all agents have stopped.
    pub(crate) fn close(&mut self, at: Micros) {
        for index in 0..self.agents.len() {
            self.list_pending_error(index);
            self.stop_expecting_syncs(index, at);
            self.advance_recoveries(index, at);
            self.end_gap(index, at, None);

            self.close_documents(index, at);
            self.close_recoveries(index, at);
            self.close_updates(index);
            self.close_syncs(index);
            self.count_final_state(index);
            self.record_final_problems(index);
        }

        self.rank_by_operations();
        let counters = &self.recorder.metrics().account;
        let replayed =
            |(_, line): (_, &EndpointCounters)| line.ended[Outcome::Problem(ProblemCode::Replayed)];
        self.fleet.replays = counters.by_endpoint().map(replayed).sum();
    }

    /// Records the documents that the agent has not applied.
    fn close_documents(&mut self, index: usize, at: Micros) {
        let agent = &mut self.agents[index];
        for document in &agent.documents {
            if document.has_failed {
                let abandoned = |rule: &ViolationRule| document.check_abandoned(rule, at);
                agent.violations.check(&self.fleet.unwanted, abandoned);
                continue;
            }

            let missing = unfinished_duration(at, document.since);
            let convergence = &mut self.fleet.convergence;
            // A lost agent would not have applied it with more time either.
            if !agent.is_lost() {
                convergence.record_unapplied(document.number, missing);
            }
            let wait =
                |condition: &ViolationRule| condition.check_document_wait(document.since, missing);
            agent.violations.check(&self.fleet.unwanted, wait);
        }
    }

    /// Ranks the agent in the recoveries that it has not completed.
    fn close_recoveries(&mut self, index: usize, at: Micros) {
        let agent = &self.agents[index];
        for recovery_index in &agent.pending_recoveries {
            let recovery = &mut self.fleet.recoveries[*recovery_index];
            recovery
                .worst
                .record(unfinished_duration(at, recovery.after), || agent.name());
        }
    }

    /// Ranks the agent as updated or not, for each version that an agent tried to install.
    fn close_updates(&mut self, index: usize) {
        let agent = &self.agents[index];
        // Check-in agents do not update themselves.
        if agent.site.is_some() {
            return;
        }

        let name = || agent.name();
        for (version, not_updated) in &mut self.fleet.not_updated {
            let is_version = |it: &AgentVersion| it.as_str() == version;
            let has_updated = agent.updates.committed().is_some_and(is_version);
            let on_trial = agent.updates.on_trial();
            // An agent on trial is in both rankings, because it counts against a minimum and a
            // maximum.
            if has_updated || on_trial.is_some_and(is_version) {
                not_updated.complement_mut().record(Micros::ZERO, name);
            }
            if has_updated {
                continue;
            }
            not_updated.record(Micros::ZERO, name);
            if let Some(running) = on_trial.or(self.histories.version(index)) {
                not_updated.record_version(running.as_str());
            }
        }
    }

    /// Counts the agent's expected and missing syncs in each window.
    fn close_syncs(&mut self, index: usize) {
        let agent = &self.agents[index];
        let name = || agent.name();
        let windows = sync_windows(self.window, &mut self.fleet.syncs, &mut self.recorder);
        for ((_, syncs), coverage) in windows.zip(&agent.syncs) {
            let tolerance = coverage.jitter_tolerance(agent.interval);
            // The period is too short to distinguish missing syncs from jitter.
            if coverage.expected <= tolerance {
                continue;
            }
            syncs.expected_millionths +=
                expected_sync_millionths(coverage.expected, agent.interval);
            let missing = coverage.expected.since(coverage.completed);
            if missing > tolerance {
                syncs.missing.record(missing, name);
                syncs.missing_millionths += expected_sync_millionths(missing, agent.interval);
            }
        }
    }

    fn count_final_state(&mut self, index: usize) {
        let agent = &self.agents[index];
        let name = || agent.name();
        // Enrollments during the grace period do not count, because stopping agents free
        // capacity for others.
        let in_time = |at: Micros| at <= self.window.until;
        if agent.enrolled && agent.enrolled_at.is_some_and(in_time) {
            self.fleet.enrolled += 1;
            let enrolled = self.fleet.not_enrolled.complement_mut();
            enrolled.record(agent.longest_gap, name);
        } else {
            self.fleet.not_enrolled.record(Micros::ZERO, name);
        }

        for violation in &agent.violations.0 {
            let violators = &mut self.fleet.unwanted[violation.number].agents;
            violation.rank_in(violators, name);
        }

        self.fleet.lost += u64::from(agent.is_lost());
        self.fleet.responses.agents_with_document += u64::from(agent.received_document);
        let could_have_document =
            agent.is_lost() || (agent.last_sync.is_some() && !agent.is_exempt());
        self.fleet.convergence.without_document +=
            u64::from(self.is_external && could_have_document && agent.documents_set == 0);
        self.fleet.idle += u64::from(agent.state == Gauge::Idle);
        self.fleet.duplicate_identities += agent.replaced_identities;
    }

    fn record_final_problems(&mut self, index: usize) {
        let agent = &self.agents[index];
        if agent.idle.is_none()
            && !agent.enrolled
            && let Some((Endpoint::Enroll, outcome)) = agent.last_call
            && !outcome.is_success()
        {
            self.complaints.not_enrolled(outcome);
        }
        if let Some(reason) = agent.idle {
            let last = agent.last_call.map(|(_, outcome)| outcome);
            self.complaints.given_up(reason, last);
        }
        if agent.missed_manifest {
            self.complaints.no_manifest();
        }
        if let Some(report) = &agent.document_failure {
            self.complaints
                .document(&report.result, report.message.as_deref());
        }
    }

    /// Lists an agent once per operation kind and end state, with the time of the first such
    /// operation.
    fn rank_by_operations(&mut self) {
        let mut listed = BTreeSet::new();
        let mut operations: Vec<_> = self.operations.values().collect();
        operations.sort_by_key(|operation| operation.since);
        for AcceptedOperation {
            kind,
            end,
            since,
            agent_index,
            ..
        } in operations
        {
            if listed.insert((kind, *end, *agent_index)) {
                let agents = &mut self.fleet.unsuccessful[Kind::from(kind)][*end];
                let name = || self.agents[*agent_index].name();
                match end {
                    OperationEnd::Succeeded => agents.complement_mut().record(Micros::ZERO, name),
                    _ => agents.record_at(*since, Micros::ZERO, name),
                }
            }
        }
    }
}

/// The number of syncs that are expected in `span`, in millionths of a sync.
pub(super) fn expected_sync_millionths(span: Micros, interval: Micros) -> u64 {
    span.0.saturating_mul(1_000_000) / interval.0.max(1)
}

/// A lower bound for the duration of something that had not finished by `at`: just over the elapsed
/// time.
pub(super) fn unfinished_duration(at: Micros, since: Micros) -> Micros {
    at.since(since) + Micros(1)
}
