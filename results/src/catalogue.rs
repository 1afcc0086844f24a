//! The metric catalogue, which defines each metric's name, type, unit, labels and help text.
//!
//! Binaries and state machines refer to metrics through this module, so that logs, metrics and
//! dashboards agree and a dashboard can be generated from it. Names follow the Prometheus
//! conventions: a suffix for the base unit, and `_total` for counters. Label values come from
//! closed sets and are never IDs.

use protocol::string_enum;

use protocol::label::Label;

string_enum! {
    /// A metric. [`Metric::help`] describes each one.
    pub enum Metric ("metric") {
        LoadgenRequestsPlanned = "loadgen_requests_planned_total",
        LoadgenRequestsDropped = "loadgen_requests_dropped_total",
        LoadgenRequestsStarted = "loadgen_requests_started_total",
        LoadgenRequestsEnded = "loadgen_requests_ended_total",
        LoadgenLateness = "loadgen_lateness_seconds",
        LoadgenService = "loadgen_service_seconds",
        LoadgenResponse = "loadgen_response_seconds",
        LoadgenConnect = "loadgen_connect_seconds",
        LoadgenAgents = "loadgen_agents",

        AgentBoots = "agent_boots_total",
        AgentCalls = "agent_calls_total",
        AgentBackoffs = "agent_backoffs_total",
        AgentPortalWaits = "agent_portal_waits_total",
        AgentClockCorrections = "agent_clock_corrections_total",
        AgentResigns = "agent_resigns_total",
        AgentRevocations = "agent_revocations_total",
        AgentEnrollmentsGivenUp = "agent_enrollments_given_up_total",
        AgentEnrollments = "agent_enrollments_total",
        AgentProtocolTooOld = "agent_protocol_too_old_total",
        AgentDocuments = "agent_documents_total",
        AgentOperations = "agent_operations_total",
        AgentSteps = "agent_steps_total",
        AgentKeyRotations = "agent_key_rotations_total",
        AgentEventsUndeliverable = "agent_events_undeliverable_total",
        AgentStoreFailures = "agent_store_failures_total",
        AgentTaskFailures = "agent_task_failures_total",

        PortalRequests = "mock_portal_requests_total",
        PortalAnswers = "mock_portal_answers_total",
        PortalAnswer = "mock_portal_answer_seconds",
        PortalAgents = "mock_portal_agents",
        PortalClusters = "mock_portal_clusters",
        PortalTokens = "mock_portal_tokens",
        PortalReplayMemory = "mock_portal_replay_memory_entries",
        PortalReplayCapacity = "mock_portal_replay_memory_capacity_entries",
        PortalConnections = "mock_portal_connections",
        PortalSeals = "mock_portal_seals_total",
        PortalOperations = "mock_portal_operations",
        PortalEventsRepeated = "mock_portal_events_repeated_total",
        PortalJournalDropped = "mock_portal_journal_dropped_total",
    }
}

string_enum! {
    /// A Prometheus metric type.
    pub enum Type ("metric type") {
        Counter = "counter",
        Gauge = "gauge",
        Histogram = "histogram",
    }
}

string_enum! {
    /// A Prometheus label name.
    pub enum Dimension ("dimension") {
        /// [`protocol::endpoint::Endpoint`].
        Endpoint = "endpoint",
        /// [`protocol::outcome::Outcome`].
        Outcome = "outcome",
        /// `full` or `resumed`.
        Handshake = "handshake",
        /// The state of the counted item. Each metric has its own closed set of states.
        State = "state",
        /// [`protocol::pbx::sync::DocumentResult`].
        Result = "result",
        /// [`crate::recording::population::fleet::Kind`].
        Kind = "kind",
        /// [`protocol::pbx::operation::Step`].
        Step = "step",
    }
}

impl Metric {
    /// The name under which the metric is scraped.
    pub fn name(self) -> &'static str {
        self.label()
    }

    pub fn kind(self) -> Type {
        match self {
            Metric::LoadgenAgents
            | Metric::PortalAgents
            | Metric::PortalClusters
            | Metric::PortalTokens
            | Metric::PortalReplayMemory
            | Metric::PortalReplayCapacity
            | Metric::PortalConnections
            | Metric::PortalOperations => Type::Gauge,
            Metric::LoadgenLateness
            | Metric::LoadgenService
            | Metric::LoadgenResponse
            | Metric::LoadgenConnect
            | Metric::PortalAnswer => Type::Histogram,
            Metric::LoadgenRequestsPlanned
            | Metric::LoadgenRequestsDropped
            | Metric::LoadgenRequestsStarted
            | Metric::LoadgenRequestsEnded
            | Metric::AgentBoots
            | Metric::AgentCalls
            | Metric::AgentBackoffs
            | Metric::AgentPortalWaits
            | Metric::AgentClockCorrections
            | Metric::AgentResigns
            | Metric::AgentRevocations
            | Metric::AgentEnrollmentsGivenUp
            | Metric::AgentEnrollments
            | Metric::AgentProtocolTooOld
            | Metric::AgentDocuments
            | Metric::AgentOperations
            | Metric::AgentSteps
            | Metric::AgentKeyRotations
            | Metric::AgentEventsUndeliverable
            | Metric::AgentStoreFailures
            | Metric::AgentTaskFailures
            | Metric::PortalRequests
            | Metric::PortalAnswers
            | Metric::PortalSeals
            | Metric::PortalEventsRepeated
            | Metric::PortalJournalDropped => Type::Counter,
        }
    }

    /// The metric's label names, in order.
    pub fn dimensions(self) -> &'static [Dimension] {
        use Dimension::{Endpoint, Handshake, Kind, Outcome, Result, State, Step};
        match self {
            Metric::LoadgenRequestsPlanned
            | Metric::LoadgenRequestsDropped
            | Metric::LoadgenRequestsStarted
            | Metric::PortalRequests
            | Metric::PortalAnswer => &[Endpoint],
            Metric::LoadgenRequestsEnded
            | Metric::LoadgenService
            | Metric::LoadgenResponse
            | Metric::AgentCalls
            | Metric::PortalAnswers => &[Endpoint, Outcome],
            Metric::LoadgenConnect => &[Handshake],
            Metric::LoadgenAgents | Metric::PortalAgents => &[State],
            Metric::AgentDocuments => &[Result],
            Metric::AgentOperations | Metric::PortalOperations => &[Kind, State],
            Metric::AgentSteps => &[Step, State],
            Metric::LoadgenLateness
            | Metric::AgentBoots
            | Metric::AgentBackoffs
            | Metric::AgentPortalWaits
            | Metric::AgentClockCorrections
            | Metric::AgentResigns
            | Metric::AgentRevocations
            | Metric::AgentEnrollmentsGivenUp
            | Metric::AgentEnrollments
            | Metric::AgentProtocolTooOld
            | Metric::AgentKeyRotations
            | Metric::AgentEventsUndeliverable
            | Metric::AgentStoreFailures
            | Metric::AgentTaskFailures
            | Metric::PortalClusters
            | Metric::PortalTokens
            | Metric::PortalReplayMemory
            | Metric::PortalReplayCapacity
            | Metric::PortalConnections
            | Metric::PortalSeals
            | Metric::PortalEventsRepeated
            | Metric::PortalJournalDropped => &[],
        }
    }

    /// A one-sentence description.
    pub fn help(self) -> &'static str {
        match self {
            Metric::LoadgenRequestsPlanned => "Scheduled requests.",
            Metric::LoadgenRequestsDropped => "Scheduled requests that were never started.",
            Metric::LoadgenRequestsStarted => "Requests that were started.",
            Metric::LoadgenRequestsEnded => "Finished requests, by outcome.",
            Metric::LoadgenLateness => "Delay between a request's scheduled and actual start.",
            Metric::LoadgenService => "Time from the first request byte to the last response byte.",
            Metric::LoadgenResponse => {
                "Time from a request's scheduled start to the last response byte."
            }
            Metric::LoadgenConnect => "Connection setup time, including DNS, TCP and TLS.",
            Metric::LoadgenAgents => "Agents by current state.",
            Metric::AgentBoots => "Agent starts.",
            Metric::AgentCalls => "Finished requests to the portal, by outcome.",
            Metric::AgentBackoffs => "Backoffs after a failure.",
            Metric::AgentPortalWaits => "Waits that the portal asked for.",
            Metric::AgentClockCorrections => "Corrections of the clock offset.",
            Metric::AgentResigns => "Requests signed again with the next timestamp.",
            Metric::AgentRevocations => "Revocations that agents detected.",
            Metric::AgentEnrollmentsGivenUp => "Abandoned enrollments.",
            Metric::AgentEnrollments => "Enrollments completed.",
            Metric::AgentProtocolTooOld => "Responses with status 426.",
            Metric::AgentDocuments => "Processed documents, by result.",
            Metric::AgentOperations => "Finished operations, by kind and state.",
            Metric::AgentSteps => "Finished operation steps, by state.",
            Metric::AgentKeyRotations => "Completed key rotations.",
            Metric::AgentEventsUndeliverable => "Events dropped because the portal rejected them.",
            Metric::AgentStoreFailures => "Failed state writes.",
            Metric::AgentTaskFailures => "Failed host tasks.",
            Metric::PortalRequests => "Requests that reached the portal.",
            Metric::PortalAnswers => "Responses sent by the portal, by outcome.",
            Metric::PortalAnswer => "Time from the complete request to the response.",
            Metric::PortalAgents => "Agents by their state at the portal.",
            Metric::PortalClusters => "Known clusters.",
            Metric::PortalTokens => "Unused enrollment tokens.",
            Metric::PortalReplayMemory => "Signatures in the replay cache.",
            Metric::PortalReplayCapacity => "Capacity of the replay cache.",
            Metric::PortalConnections => "Open agent connections.",
            Metric::PortalSeals => "Secrets that were sealed.",
            Metric::PortalOperations => "Operations by kind and state.",
            Metric::PortalEventsRepeated => "Duplicate events.",
            Metric::PortalJournalDropped => "Requests evicted from the journal.",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_have_conventional_suffixes() {
        let names: BTreeSet<&str> = Metric::ALL.iter().map(|m| m.name()).collect();
        assert_eq!(names.len(), Metric::ALL.len());
        for metric in Metric::ALL {
            let name = metric.name();
            assert!(
                name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'),
                "{name}"
            );
            let total = name.ends_with("_total");
            let seconds = name.ends_with("_seconds");
            match metric.kind() {
                Type::Counter => assert!(total, "{name}"),
                Type::Histogram => assert!(seconds, "{name}"),
                Type::Gauge => assert!(!total && !seconds, "{name}"),
            }
            assert!(metric.help().ends_with('.'), "{name}");
        }
    }

    #[test]
    fn no_metric_has_a_dimension_twice() {
        for metric in Metric::ALL {
            let dimensions: BTreeSet<&Dimension> = metric.dimensions().iter().collect();
            assert_eq!(dimensions.len(), metric.dimensions().len(), "{metric}");
        }
    }
}
