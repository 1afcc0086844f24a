//! Sync statistics: deficit, staleness and recovery.

use record::fleet::Syncs;
use record::micros::Window;
use record::offenders::ViolationRule;
use record::series::Gauge;
use record::{Micros, Recorder};

use super::Tally;

impl Tally {
    /// Moments have passed after which everybody is to be back: an agent that had started and is not exempt must sync.
    /// Told before anything changes that this depends on.
    pub(super) fn moments_pass(&mut self, member: usize, at: Micros) {
        let standing = &mut self.standings[member];
        let owes = standing.state != Gauge::Waiting && !standing.is_exempt();
        let to_come = self.fleet.recoveries[standing.moments_passed..].iter_mut();
        for recovery in to_come.take_while(|recovery| recovery.after <= at) {
            if owes {
                recovery.owed += 1;
                standing.away_since.push(standing.moments_passed);
            }
            standing.moments_passed += 1;
        }
    }

    /// Of each member that has synced: how long ago at `at`, and its interval.
    pub fn last_syncs(&self, at: Micros) -> impl Iterator<Item = (Micros, Micros)> {
        self.standings
            .iter()
            .filter_map(move |s| Some((at.since(s.last_sync?), s.interval)))
    }

    pub(super) fn owes_syncs(&mut self, member: usize, at: Micros) {
        self.standings[member].owes_syncs_since.get_or_insert(at);
    }

    pub(super) fn owes_no_syncs(&mut self, member: usize, at: Micros) {
        let standing = &mut self.standings[member];
        let Some(since) = standing.owes_syncs_since.take() else {
            return;
        };
        let parts = parts(self.window, &mut self.fleet.syncs, &mut self.recorder);
        for ((part, _), own) in parts.zip(&mut standing.syncs) {
            let inside = at.min(part.until).since(since.max(part.from));
            own.owed = own.owed + inside;
        }
    }

    /// A sync is no longer waited for; the next one from then on. Nobody owes one once the run has ended.
    pub(super) fn end_gap(&mut self, member: usize, at: Micros, next: Option<Micros>) {
        let standing = &mut self.standings[member];
        let Some(since) = std::mem::replace(&mut standing.waited_since, next) else {
            return;
        };
        let run = Window {
            from: Micros::ZERO,
            ..self.window
        };
        for (part, syncs) in parts(run, &mut self.fleet.syncs, &mut self.recorder) {
            if let Some(gap) = part.clamped_duration(since, at) {
                // A healthy agent adds one gap per interval. A lost one must weigh as much, or percentiles would hide it.
                let inside = at.min(part.until).since(since.max(part.from));
                let weight = if standing.is_lost() {
                    inside.0 / standing.interval.0.max(1)
                } else {
                    1
                };
                (0..weight.max(1)).for_each(|_| syncs.staleness.gap(gap));
            }
        }
        let gap = |unwanted: &ViolationRule| unwanted.check_sync_gap(since, at, run);
        standing.offences.weigh(&self.fleet.unwanted, gap);
    }

    pub(super) fn synced(&mut self, member: usize, at: Micros) {
        self.moments_pass(member, at);
        let standing = &mut self.standings[member];
        let parts = parts(self.window, &mut self.fleet.syncs, &mut self.recorder);
        for ((part, _), own) in parts.zip(&mut standing.syncs) {
            if part.contains(at) {
                own.made = own.made + standing.interval;
            }
        }
        standing.last_sync = Some(at);
        self.end_gap(member, at, Some(at));
        let standing = &mut self.standings[member];
        for moment in std::mem::take(&mut standing.away_since) {
            let recovery = &mut self.fleet.recoveries[moment];
            recovery.record(|| standing.name(), at.since(recovery.after));
        }
        let reached = standing.reporting;

        standing.documents.retain(|document| {
            let is_there = document.generation <= reached;
            if is_there {
                let took = at.since(document.since);
                self.fleet.convergence.record_applied(document.number, took);
                let wait =
                    |unwanted: &ViolationRule| unwanted.check_document_wait(document.since, took);
                standing.offences.weigh(&self.fleet.unwanted, wait);
            }
            !is_there
        });
        self.update_converged(member);
    }
}

/// How syncs are kept in the run, which is judged in this window, and in each part that is judged by itself.
pub(super) fn parts<'a>(
    window: Window,
    all: &'a mut Syncs,
    recorder: &'a mut Recorder,
) -> impl Iterator<Item = (Window, &'a mut Syncs)> {
    let excerpts = recorder.windows_mut().iter_mut();
    let excerpts = excerpts.map(|excerpt| (excerpt.window, &mut excerpt.syncs));
    std::iter::once((window, all)).chain(excerpts)
}
