//! Builds the result of a live run from its shards' final metrics.

use std::sync::Arc;

use crate::metrics::report::{ResultMerger, redacted_tags, run_info};
use crate::metrics::sites::SiteCounts;
use crate::plan::roster;
use crate::usage::{self, ThreadGroup};
use futures_util::future::join_all;
use protocol::time::Timestamp;
use results::population::IndexRange;
use results::run::{Capability, StepStatus};
use results::{Details, Generator, Micros, RunInfo, RunResult, ShardInfo};

use super::{Coordinator, wall_time};
use crate::live::shard_handle::{ShardHandle, Target};
use crate::live::user_requests::Interrupt;

impl Coordinator {
    /// Marks the last step that used a capability as failed, so that the expectations which depend
    /// on it neither pass nor fail.
    fn record_late_errors(&mut self, capability: Capability, errors: &[(Capability, String)]) {
        let errors: Vec<_> = errors
            .iter()
            .filter(|(failed, _)| *failed == capability)
            .collect();
        let steps = self
            .scenario
            .timeline
            .iter()
            .zip(Arc::make_mut(&mut self.timeline));
        let last = steps
            .rev()
            .find_map(|(entry, step)| match &mut step.became {
                StepStatus::Done(outcome) if entry.action.capability() == Some(capability) => {
                    Some(outcome)
                }
                _ => None,
            });
        if let (Some(outcome), Some((_, error))) = (last, errors.first()) {
            outcome.refused = (outcome.refused + errors.len() as u64).min(outcome.meant.max(1));
            outcome.why.insert(error.clone());
        }
    }

    /// Removes the run's clusters from an external portal, unless `--identities` keeps their agents
    /// for another run.
    async fn clean_up(&mut self) {
        let external = self.options.portal.as_ref();
        let has_temporary_agents = external.is_some_and(|it| it.identities.is_none());
        if has_temporary_agents
            && let Some(ShardHandle {
                target: Target::External(portal),
                ..
            }) = self.shards.first()
        {
            self.notes.extend(tokio::select! {
                biased;
                Ok(_) = self.interrupted.wait_for(|it| *it == Interrupt::AtOnce) => {
                    portal.remainder_note()
                }
                note = portal.clean_up() => note,
            });
        }
    }

    /// Collects and merges the shards' metrics, without evaluating them.
    pub(super) async fn result(mut self, started_at: Timestamp) -> RunResult {
        let elapsed = self.now();
        let ended_at = wall_time(self.clock);
        self.record_pause(elapsed);
        let clock = self.clock;
        // No sync is expected during the final wait for responses.
        let until = elapsed.min(self.window.until);
        let scenario = Arc::clone(&self.scenario);
        let is_interrupted = self.is_interrupted();

        // All agents have stopped, so no request ends later.
        self.collect_rows(Micros(u64::MAX)).await;
        let sites = SiteCounts::total(&self.count_sites().await);
        let reports = self
            .broadcast(async |shard| shard.report(&scenario, until, clock, is_interrupted).await)
            .await;
        let (parts, errors): (Vec<_>, Vec<_>) = reports.into_iter().unzip();
        for capability in [Capability::Operation, Capability::Release] {
            self.record_late_errors(capability, &errors.concat());
        }

        // The shards' reports add the ranges of agents.
        let no_agents = vec![IndexRange { first: 0, count: 0 }; scenario.populations.len()];
        let populations = roster::populations(&scenario, &no_agents);
        let mut result = RunResult::new(self.run_info(started_at, ended_at), populations);
        result.details.parameters = scenario.parameters.clone();
        result.details.written_load = scenario.written_load.clone();
        result.details.virtual_time = Some(false);
        result.interrupted = self.is_interrupted();
        result.stopped = self.stop_reason.take();
        result.timeline = self.timeline.to_vec();
        result.unavailable.clone_from(&self.unavailable);
        if self.is_split {
            result.generator = Generator {
                processes: 1,
                cpu_us: usage::cpu_us(ThreadGroup::Agents),
                rss_bytes_peak: usage::rss_bytes_peak(),
                files_peak: usage::open_files(),
            };
        }

        let portal_us = parts.iter().filter_map(|part| part.portal_cpu_us);
        if let Some(cpu_us) = portal_us
            .reduce(|sum, cpu_us| sum + cpu_us)
            .filter(|it| *it > 0)
        {
            let seconds = cpu_us as f64 / 1e6;
            result.add_routine_note(format!(
                "the embedded portal used {seconds:.1} s of CPU time"
            ));
        }
        for name in &self.scenario.processes.populations {
            self.notes.push(format!(
                "population `{name}` ran as real processes; its requests were counted and timed \
                 at the portal"
            ));
        }
        self.notes.extend(self.scenario.substitutions());
        if cfg!(debug_assertions) {
            let warning = "this is a debug build; --release uses less CPU time";
            result.add_routine_note(warning.to_owned());
        }

        self.clean_up().await;
        join_all(self.shards.drain(..).map(ShardHandle::end)).await;

        let shard = self.membership.as_ref().map(|membership| ShardInfo {
            id: membership.id,
            identities: parts
                .iter()
                .flat_map(|it| it.shard.identities.clone())
                .collect(),
        });
        let reporting_shards = parts.len();
        let mut merged = ResultMerger::new(result);
        for part in parts {
            merged.add(part);
        }
        let mut result = merged.finish();

        self.close_request_file(reporting_shards, &mut result).await;
        self.add_manager_notes(sites, &mut result);
        if let Some(lateness) = result.samples.lateness.quantile(0.99) {
            self.headroom.lateness.observe(Some(lateness));
        }
        result.add_routine_note(self.headroom.to_string());
        result.notes.extend(self.notes);
        let panics = self.panics.redacted();
        result.notes.extend(panics.iter().map(ToString::to_string));
        result.details.add(Details {
            step_spans: self.step_spans,
            cancelled_steps: self.cancelled_steps,
            panics,
            ..Details::default()
        });
        if let Some(pressure) = self.pressure.finish(shard.as_ref().map(|it| it.id.index)) {
            result.notes.extend(pressure.usage.throttling());
            result.details.cpu_pressure.push(pressure);
        }

        result.details.tags = redacted_tags(&scenario.spec.tags);
        result.shard = shard;
        crate::live::observer::add_observed(self.observed.borrow().clone(), &mut result);
        result.details.declarations = scenario.spec.declarations.clone();
        result
    }

    fn run_info(&self, started_at: Timestamp, ended_at: Timestamp) -> RunInfo {
        let portal = self.options.portal.as_ref();
        RunInfo {
            portal: portal.map(|portal| portal.url.clone()),
            versions: self.options.versions.clone(),
            commit: self.options.commit.clone(),
            ..run_info(&self.scenario, self.window, started_at, ended_at)
        }
    }
}
