//! Statistics that are only known at the end of a run.

use std::collections::BTreeSet;

use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;
use record::counters::EndpointCounters;
use record::fleet::{Kind, OperationEnd};
use record::offenders::ViolationRule;
use record::series::Gauge;
use record::{Micros, Outcome};

use super::syncs::parts;
use super::{TakenOperation, Tally};

impl Tally {
    /// What is only known when nobody runs any more.
    pub fn close(&mut self, at: Micros) {
        for member in 0..self.standings.len() {
            self.list_error(member, None, None, None);
            self.owes_no_syncs(member, at);
            self.moments_pass(member, at);
            self.end_gap(member, at, None);
            let standing = &mut self.standings[member];
            for document in &standing.documents {
                let missing = not_by(at, document.since);
                let convergence = &mut self.fleet.convergence;
                // A lost agent would not have applied it with more time either.
                if !standing.is_lost() {
                    convergence.record_unapplied(document.number, missing);
                }
                let wait = |unwanted: &ViolationRule| {
                    unwanted.check_document_wait(document.since, missing)
                };
                standing.offences.weigh(&self.fleet.unwanted, wait);
            }
            let standing = &self.standings[member];
            let name = || standing.name();
            for moment in &standing.away_since {
                let recovery = &mut self.fleet.recoveries[*moment];
                recovery.worst.record(not_by(at, recovery.after), name);
            }
            // A host that checks in updates nothing of itself.
            let is_agent = standing.site.is_none();
            for (version, not_updated) in self.fleet.not_updated.iter_mut().filter(|_| is_agent) {
                if (standing.updated.as_ref()).is_none_or(|to| to.as_str() != version) {
                    not_updated.record(Micros::ZERO, name);
                }
            }
            let parts = parts(self.window, &mut self.fleet.syncs, &mut self.recorder);
            for ((_, syncs), own) in parts.zip(&standing.syncs) {
                let chance = own.by_chance(standing.interval);
                // Of so short a time nobody can tell.
                if own.owed <= chance {
                    continue;
                }
                syncs.expected_millionths += millionths(own.owed, standing.interval);
                let missing = own.owed.since(own.made);
                if missing > chance {
                    syncs.missing.record(missing, name);
                    syncs.missing_millionths += millionths(missing, standing.interval);
                }
            }
            // What comes while calls under way end comes after the run: agents that leave make room for others.
            let in_time = |at: Micros| at <= self.window.until;
            match standing.enrolled && standing.enrolled_at.is_some_and(in_time) {
                true => self.fleet.enrolled += 1,
                false => self.fleet.not_enrolled.record(Micros::ZERO, name),
            }
            for offence in &standing.offences.0 {
                let offenders = &mut self.fleet.unwanted[offence.number].agents;
                offenders.record_at(offence.since, offence.lasted, name);
            }
            self.fleet.lost += u64::from(standing.is_lost());
            self.fleet.responses.agents_with_document += u64::from(standing.received_document);
            let had_its_turn =
                standing.is_lost() || (standing.last_sync.is_some() && !standing.is_exempt());
            self.fleet.convergence.without_document +=
                u64::from(self.is_external && had_its_turn && standing.documents_set == 0);
            self.fleet.idle += u64::from(standing.state == Gauge::Idle);
            self.fleet.duplicate_identities += standing.identities_before;
            if let (None, false, Some((Endpoint::Enroll, outcome))) =
                (standing.idle, standing.enrolled, standing.last_call)
                && !outcome.is_success()
            {
                self.complaints.not_enrolled(outcome);
            }
            if let Some(why) = standing.idle {
                let last = standing.last_call.map(|(_, outcome)| outcome);
                self.complaints.given_up(why, last);
            }
            if standing.missed_manifest {
                self.complaints.no_manifest();
            }
            if let Some(report) = &standing.document_says {
                self.complaints
                    .document(&report.result, report.message.as_deref());
            }
        }
        // An agent is named once, however many of its operations have ended so, and since the first of them.
        let mut told = BTreeSet::new();
        let mut taken: Vec<_> = self.operations.values().collect();
        taken.sort_by_key(|operation| operation.since);
        for TakenOperation {
            kind,
            end,
            since,
            by,
        } in taken
        {
            if *end != OperationEnd::Succeeded && told.insert((kind, *end, *by)) {
                let unsuccessful = &mut self.fleet.unsuccessful[Kind::from(kind)];
                let name = || self.standings[*by].name();
                unsuccessful[*end].record_at(*since, Micros::ZERO, name);
            }
        }
        let account = &self.recorder.metrics().account;
        let replayed =
            |(_, line): (_, &EndpointCounters)| line.ended[Outcome::Problem(ProblemCode::Replayed)];
        self.fleet.replays = account.by_endpoint().map(replayed).sum();
    }
}

/// How many syncs are made in so long, in millionths of one.
pub(super) fn millionths(span: Micros, interval: Micros) -> u64 {
    span.0.saturating_mul(1_000_000) / interval.0.max(1)
}

/// How long something took that had not come by then: longer than until then.
pub(super) fn not_by(at: Micros, since: Micros) -> Micros {
    at.since(since) + Micros(1)
}
