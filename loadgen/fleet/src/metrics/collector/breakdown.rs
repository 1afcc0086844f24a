//! The response times of an external target by their source, for the findings.

use agent_drive::secrets::redact_known;
use results::Micros;
use results::traffic::{AgentPace, Breakdown, ResponseSource, Sample};

use super::MetricsCollector;

/// Stays empty with the embedded portal.
#[derive(Debug, Clone, Default)]
pub(super) struct BreakdownRecorder {
    sources: Breakdown,
    /// By agent index, up to the last agent with a response.
    paces: Vec<AgentPace>,
}

impl MetricsCollector {
    /// Records a successful response, as the target sent it.
    pub(crate) fn record_source(
        &mut self,
        index: usize,
        source: &ResponseSource<'_>,
        at: Micros,
        duration: Micros,
    ) {
        let BreakdownRecorder { sources, paces } = &mut self.breakdown;
        sources.record(source, at, duration);
        if self.window.contains(at) {
            paces.resize(paces.len().max(index + 1), AgentPace::default());
            paces[index].record(source.endpoint, duration);
        }
    }

    pub(super) fn record_connection(&mut self, call: &Sample) {
        if let Some(times) = call.connect.as_ref().filter(|_| self.is_external) {
            self.breakdown.sources.record_connection(times, call.ended);
        }
    }
    pub(crate) fn breakdown(&self) -> Breakdown {
        let mut breakdown = self.breakdown.sources.clone();
        for pace in &self.breakdown.paces {
            breakdown.record_agent(*pace);
        }
        breakdown.redact_names(redact_known);
        breakdown
    }
}
