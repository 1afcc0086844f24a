//! Cumulative metrics for Prometheus. Unlike the result's histograms, they include the warm-up.

use std::sync::{Arc, Mutex};

use agent_core::log_event::LogEvent;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::catalogue::{Metric, Type};
use results::exposition::Exposition;
use results::population::Kind;
use results::traffic::{RequestCounters, Sample};

use super::{MetricsCollector, lock};

impl MetricsCollector {
    /// Enables the Prometheus metrics. Simulations leave them off.
    pub(crate) fn with_prometheus_export(mut self) -> Self {
        let exported = self.exported.insert(Exposition::default());
        // A counter must exist at zero, or `rate` misses its first increase.
        for metric in Metric::ALL {
            if metric.name().starts_with("agent_")
                && metric.kind() == Type::Counter
                && metric.dimensions().is_empty()
            {
                exported.series(*metric, &[]);
            }
        }
        self
    }

    pub(super) fn export_request(&mut self, call: &Sample, is_injected: bool) {
        let Some(exported) = &mut self.exported else {
            return;
        };
        exported
            .series(Metric::LoadgenLateness, &[])
            .observe(call.started.since(call.intended));
        if is_injected || call.outcome == Outcome::Aborted {
            return;
        }
        let labels = [call.endpoint.label(), call.outcome.label()];
        exported
            .series(Metric::LoadgenResponse, &labels)
            .observe(call.ended.since(call.intended));
        if let Some(sent) = call.first_byte_out {
            exported
                .series(Metric::LoadgenService, &labels)
                .observe(call.ended.since(sent));
        }
        self.export_connection(call);
    }

    pub(super) fn export_connection(&mut self, call: &Sample) {
        let (Some(exported), Some(connect)) = (&mut self.exported, call.connect) else {
            return;
        };
        let handshake = if connect.tls.is_some_and(|tls| tls.resumed) {
            "resumed"
        } else {
            "full"
        };
        exported
            .series(Metric::LoadgenConnect, &[handshake])
            .observe(connect.total);
    }

    pub(super) fn export_event(&mut self, event: &LogEvent) {
        let (Some(exported), Some(metric)) = (&mut self.exported, metric_of(event)) else {
            return;
        };
        let labels: &[&str] = match event {
            LogEvent::Document { result, .. } => &[result.as_str()],
            LogEvent::OperationEnded { kind, state, .. } => {
                &[Kind::from(kind).label(), state.as_str()]
            }
            LogEvent::StepEnded {
                step, succeeded, ..
            } => &[
                step.as_str(),
                if *succeeded { "succeeded" } else { "failed" },
            ],
            _ => &[],
        };
        exported.series(metric, labels).count += 1;
    }

    /// The sum of the collectors' current values.
    pub(crate) fn export(collectors: &[Arc<Mutex<Self>>]) -> Exposition {
        let mut total = Exposition::default();
        // The counters are hundreds of series, each of which is found by its labels. Summing them
        // first does that only once.
        let mut counters = RequestCounters::default();
        for collector in collectors {
            let mut collector = lock(collector);
            if let Some(exported) = &collector.exported {
                total.add(exported);
            }
            for (state, count) in collector.gauges.iter() {
                total.series(Metric::LoadgenAgents, &[state.label()]).count += count;
            }
            counters.add(&collector.recorder.metrics().account);
        }
        for (endpoint, line) in counters.by_endpoint() {
            for (metric, count) in [
                (Metric::LoadgenRequestsPlanned, line.planned),
                (Metric::LoadgenRequestsDropped, line.dropped),
                (Metric::LoadgenRequestsStarted, line.started),
            ] {
                total.series(metric, &[endpoint.label()]).count += count;
            }
            for (outcome, count) in line.ended.iter() {
                for metric in [Metric::LoadgenRequestsEnded, Metric::AgentCalls] {
                    total
                        .series(metric, &[endpoint.label(), outcome.label()])
                        .count += count;
                }
            }
        }
        total
    }
}

/// The metric that counts an event, if any.
fn metric_of(event: &LogEvent) -> Option<Metric> {
    match event {
        LogEvent::Booted { .. } => Some(Metric::AgentBoots),
        LogEvent::BackedOff { .. } => Some(Metric::AgentBackoffs),
        LogEvent::PortalWait { .. } => Some(Metric::AgentPortalWaits),
        LogEvent::SignedAgain { .. } => Some(Metric::AgentResigns),
        LogEvent::ClockCorrected { .. } => Some(Metric::AgentClockCorrections),
        LogEvent::Revoked { .. } => Some(Metric::AgentRevocations),
        LogEvent::ProtocolTooOld { .. } => Some(Metric::AgentProtocolTooOld),
        LogEvent::Enrolled { .. } => Some(Metric::AgentEnrollments),
        LogEvent::EnrollmentGivenUp { .. } => Some(Metric::AgentEnrollmentsGivenUp),
        LogEvent::Document { .. } => Some(Metric::AgentDocuments),
        LogEvent::OperationEnded { .. } => Some(Metric::AgentOperations),
        LogEvent::StepEnded { .. } => Some(Metric::AgentSteps),
        LogEvent::KeysRotated { .. } => Some(Metric::AgentKeyRotations),
        LogEvent::EventUndeliverable { .. } => Some(Metric::AgentEventsUndeliverable),
        LogEvent::StoreFailed { .. } => Some(Metric::AgentStoreFailures),
        LogEvent::TaskFailed { .. } => Some(Metric::AgentTaskFailures),
        LogEvent::UnreadableRetryAfter { .. }
        | LogEvent::RequestRefused { .. }
        | LogEvent::OtherKeyTried
        | LogEvent::RevocationLifted
        | LogEvent::NoToken
        | LogEvent::BootstrapUnopenable { .. }
        | LogEvent::AgentVersionWanted { .. }
        | LogEvent::Addon(_)
        | LogEvent::OperationAccepted { .. }
        | LogEvent::OperationAnsweredAgain { .. }
        | LogEvent::OperationChanged { .. }
        | LogEvent::OperationForAnother { .. }
        | LogEvent::EventsDropped { .. }
        | LogEvent::StoreRecovered
        | LogEvent::UpdateBegun { .. }
        | LogEvent::Updated { .. }
        | LogEvent::UpdateFailed { .. }
        | LogEvent::UpdateRefused { .. }
        | LogEvent::Leadership { .. }
        | LogEvent::K3sRestarted
        | LogEvent::TaskOverdue { .. }
        | LogEvent::CheckIn(_) => None,
    }
}
