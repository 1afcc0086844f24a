//! Sync statistics: deficit, staleness and recovery.

use results::population::{Syncs, ViolationRule};
use results::traffic::{Gauge, Recorder};
use results::{Micros, Window};

use super::MetricsCollector;

impl MetricsCollector {
    /// Processes the recovery points up to `at`. After each, an agent that had started and is not
    /// exempt must sync. Must be called before the agent's state changes.
    pub(super) fn advance_recoveries(&mut self, index: usize, at: Micros) {
        let agent = &mut self.agents[index];
        let must_sync = agent.state != Gauge::Waiting && !agent.is_exempt();
        let upcoming = self.fleet.recoveries[agent.recoveries_passed..].iter_mut();
        for recovery in upcoming.take_while(|recovery| recovery.after <= at) {
            if must_sync {
                recovery.owed += 1;
                agent.pending_recoveries.push(agent.recoveries_passed);
            }
            agent.recoveries_passed += 1;
        }
    }

    /// Takes an agent out of the recoveries before `at`, for a process that is first seen then and
    /// so has not met their outages.
    #[cfg(feature = "portal")]
    pub(super) fn waive_recoveries(&mut self, index: usize, at: Micros) {
        self.advance_recoveries(index, at);
        for recovery in std::mem::take(&mut self.agents[index].pending_recoveries) {
            self.fleet.recoveries[recovery].owed -= 1;
        }
    }

    /// For each agent that has synced: the time from its last sync to `at`, and its sync interval.
    pub(crate) fn last_syncs(&self, at: Micros) -> impl Iterator<Item = (Micros, Micros)> {
        self.agents
            .iter()
            .filter_map(move |agent| Some((at.since(agent.last_sync?), agent.interval)))
    }

    pub(super) fn start_expecting_syncs(&mut self, index: usize, at: Micros) {
        self.agents[index].syncs_expected_since.get_or_insert(at);
    }

    pub(super) fn stop_expecting_syncs(&mut self, index: usize, at: Micros) {
        let agent = &mut self.agents[index];
        let Some(since) = agent.syncs_expected_since.take() else {
            return;
        };
        let windows = sync_windows(self.window, &mut self.fleet.syncs, &mut self.recorder);
        for ((window, _), coverage) in windows.zip(&mut agent.syncs) {
            let overlap = at.min(window.until).since(since.max(window.from));
            coverage.expected = coverage.expected + overlap;
        }
    }

    /// Ends the current gap between syncs, and starts the next one at `next`. Time after the end of
    /// the run does not count.
    pub(super) fn end_gap(&mut self, index: usize, at: Micros, next: Option<Micros>) {
        let agent = &mut self.agents[index];
        let Some(since) = std::mem::replace(&mut agent.gap_started_at, next) else {
            return;
        };
        agent.longest_gap = agent.longest_gap.max(at.since(since));
        let run = Window {
            from: Micros::ZERO,
            ..self.window
        };
        for (window, syncs) in sync_windows(run, &mut self.fleet.syncs, &mut self.recorder) {
            if let Some(gap) = window.clamped_duration(since, at) {
                // A healthy agent adds one gap per interval. One that never came back must weigh as
                // much, or percentiles would hide it.
                let overlap = at.min(window.until).since(since.max(window.from));
                let weight = if agent.is_lost() || at >= window.until {
                    overlap.0 / agent.interval.0.max(1)
                } else {
                    1
                };
                for _ in 0..weight.max(1) {
                    syncs.staleness.gap(gap);
                }
            }
        }
        let gap = |condition: &ViolationRule| condition.check_sync_gap(since, at, run);
        agent.violations.check(&self.fleet.unwanted, gap);
    }

    pub(super) fn record_sync(&mut self, index: usize, at: Micros) {
        self.advance_recoveries(index, at);
        let agent = &mut self.agents[index];
        let windows = sync_windows(self.window, &mut self.fleet.syncs, &mut self.recorder);
        for ((window, _), coverage) in windows.zip(&mut agent.syncs) {
            if window.contains(at) {
                coverage.completed = coverage.completed + agent.interval;
            }
        }
        agent.last_sync = Some(at);
        self.end_gap(index, at, Some(at));

        let agent = &mut self.agents[index];
        for recovery_index in std::mem::take(&mut agent.pending_recoveries) {
            let recovery = &mut self.fleet.recoveries[recovery_index];
            recovery.record(|| agent.name(), at.since(recovery.after));
        }

        let applied = agent.reported_generation;
        let applied_documents = agent.documents.iter().filter(|it| it.is_applied(applied));
        let newest_applied = applied_documents.map(|it| it.generation).max();
        agent.documents.retain(|document| {
            let is_applied = document.is_applied(applied);
            if is_applied && at < self.convergence_from {
                self.fleet
                    .convergence
                    .record_exempt(document.number, Micros::ZERO);
            } else if is_applied
                && document.has_failed
                && Some(document.generation) < newest_applied
            {
                let abandoned = |rule: &ViolationRule| document.check_abandoned(rule, at);
                agent.violations.check(&self.fleet.unwanted, abandoned);
            } else if is_applied {
                let duration = at.since(document.since);
                self.fleet
                    .convergence
                    .record_applied(document.number, duration);
                let wait = |condition: &ViolationRule| {
                    condition.check_document_wait(document.since, duration)
                };
                agent.violations.check(&self.fleet.unwanted, wait);
            }
            !is_applied
        });
        self.update_converged(index);
    }
}

/// The sync statistics of the whole run with `window`, followed by those of each separately
/// evaluated window.
pub(super) fn sync_windows<'a>(
    window: Window,
    all: &'a mut Syncs,
    recorder: &'a mut Recorder,
) -> impl Iterator<Item = (Window, &'a mut Syncs)> {
    let excerpts = recorder
        .windows_mut()
        .iter_mut()
        .map(|excerpt| (excerpt.window, &mut excerpt.syncs));
    std::iter::once((window, all)).chain(excerpts)
}
