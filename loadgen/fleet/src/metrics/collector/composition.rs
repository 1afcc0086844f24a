//! Follows the version and the clock correction that each agent reports.

use std::sync::Arc;

use protocol::id::AgentVersion;
use results::population::ClockOffset;
use results::{Details, Micros};

use super::MetricsCollector;

/// The number of points in time to which the changes of a long run are rounded.
const POINTS_MAX: u64 = 2_000;
/// The longest time between two of those points.
const POINT_SECONDS_MAX: u64 = 3_600;

impl MetricsCollector {
    /// Records the version in a request, if it has changed.
    pub(super) fn record_version(&mut self, index: usize, version: &AgentVersion, at: Micros) {
        let second = self.rounded_second(at);
        let previous = self.histories.version(index);
        if previous == Some(version) {
            return;
        }
        self.composition.change_version(
            second,
            previous.map(AgentVersion::as_str),
            version.as_str(),
        );
        let text = match previous {
            Some(previous) => format!("now runs agent {version} instead of {previous}"),
            None => format!("runs agent {version}"),
        };
        self.assign_cohorts(index, version);
        Arc::make_mut(&mut self.histories).set_version(index, version);
        self.remember_milestone(index, &text, at);
    }

    /// Records the `clock_offset_ms` in a report.
    pub(super) fn record_clock_correction(&mut self, index: usize, offset_ms: i64, at: Micros) {
        let seconds = (offset_ms / 1_000).clamp(i32::MIN.into(), i32::MAX.into()) as i32;
        let previous = self.agents[index].clock_correction.replace(seconds);
        if previous == Some(seconds) {
            return;
        }
        let second = self.rounded_second(at);
        self.composition
            .correct_clock(second, previous.unwrap_or(0), seconds);
        let previous = previous.map(ClockOffset::of);
        if previous != Some(ClockOffset::of(seconds)) {
            self.composition
                .change_clock(second, previous, ClockOffset::of(seconds));
        }
    }

    fn rounded_second(&self, at: Micros) -> u64 {
        let width = (self.window.until.0 / 1_000_000)
            .div_ceil(POINTS_MAX)
            .clamp(1, POINT_SECONDS_MAX);
        at.0 / 1_000_000 / width * width
    }

    /// The collector's part of the metrics by version and clock offset, and of what happened on the
    /// nodes and to single agents.
    pub(crate) fn version_details(&self) -> Details {
        Details {
            cohorts: self.cohort_metrics(),
            composition: self.composition.clone(),
            node_effects: self.node_effects(),
            stored_agents: self.stored_agents.clone(),
            affected_agent: self.first_affected(),
            processes: self.processes.clone(),
            ..Details::default()
        }
    }
}
