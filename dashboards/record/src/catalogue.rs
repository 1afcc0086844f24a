//! The metric catalogue: every metric once, with its name, kind, unit, labels and help.
//!
//! Programs that expose metrics and machines that note things name them here, so that logs, metrics and dashboards
//! cannot disagree, and a dashboard can be drawn from the catalogue. Names follow Prometheus: units last, in base units,
//! counters end in `_total`. Labels are closed sets; an ID is never one.

use crate::label::{Label, labels};

labels! {
    /// A metric.
    pub enum Metric as "metric" {
        /// Scheduled requests.
        LoadgenRequestsPlanned = "loadgen_requests_planned_total",
        /// Requests that were due and never started.
        LoadgenRequestsDropped = "loadgen_requests_dropped_total",
        /// Requests that were started.
        LoadgenRequestsStarted = "loadgen_requests_started_total",
        /// Requests that ended.
        LoadgenRequestsEnded = "loadgen_requests_ended_total",
        /// Intended → started.
        LoadgenLateness = "loadgen_lateness_seconds",
        /// First byte out → end.
        LoadgenService = "loadgen_service_seconds",
        /// Intended → end.
        LoadgenResponse = "loadgen_response_seconds",
        /// A connection, from the name to the end of TLS.
        LoadgenConnect = "loadgen_connect_seconds",
        /// Agents by what they are at the moment.
        LoadgenAgents = "loadgen_agents",

        /// Starts of an agent.
        AgentBoots = "agent_boots_total",
        /// Calls that ended.
        AgentCalls = "agent_calls_total",
        /// Waits after a failure.
        AgentBackoffs = "agent_backoffs_total",
        /// Waits that the portal asked for.
        AgentPortalWaits = "agent_portal_waits_total",
        /// Corrections of the clock offset.
        AgentClockCorrections = "agent_clock_corrections_total",
        /// Requests signed again with the next timestamp.
        AgentResigns = "agent_resigns_total",
        /// Times that an agent took itself as revoked.
        AgentRevocations = "agent_revocations_total",
        /// Times that an agent gave up its enrollment.
        AgentEnrollmentsGivenUp = "agent_enrollments_given_up_total",
        /// Enrollments completed.
        AgentEnrollments = "agent_enrollments_total",
        /// Answers that said that the protocol is too old.
        AgentProtocolTooOld = "agent_protocol_too_old_total",
        /// Documents that were dealt with.
        AgentDocuments = "agent_documents_total",
        /// Operations that ended.
        AgentOperations = "agent_operations_total",
        /// Steps that ended.
        AgentSteps = "agent_steps_total",
        /// Rotations of the keys completed.
        AgentKeyRotations = "agent_key_rotations_total",
        /// Events given up because the portal does not take them.
        AgentEventsUndeliverable = "agent_events_undeliverable_total",
        /// Durable records that could not be written.
        AgentStoreFailures = "agent_store_failures_total",
        /// Tasks of the host that failed.
        AgentTaskFailures = "agent_task_failures_total",

        /// Requests that reached the portal.
        PortalRequests = "mock_portal_requests_total",
        /// Answers that the portal gave.
        PortalAnswers = "mock_portal_answers_total",
        /// From the whole request to the answer.
        PortalAnswer = "mock_portal_answer_seconds",
        /// Agents by their state at the portal.
        PortalAgents = "mock_portal_agents",
        /// Clusters that tokens have named.
        PortalClusters = "mock_portal_clusters",
        /// Tokens that were made and not used yet.
        PortalTokens = "mock_portal_tokens",
        /// Signatures in the replay memory.
        PortalReplayMemory = "mock_portal_replay_memory_entries",
        /// Signatures for which the replay memory has room.
        PortalReplayCapacity = "mock_portal_replay_memory_capacity_entries",
        /// Agents' connections that are open.
        PortalConnections = "mock_portal_connections",
        /// Secrets that were sealed.
        PortalSeals = "mock_portal_seals_total",
        /// Operations by kind and state.
        PortalOperations = "mock_portal_operations",
        /// Events that came again.
        PortalEventsRepeated = "mock_portal_events_repeated_total",
        /// Requests that the journal no longer has.
        PortalJournalDropped = "mock_portal_journal_dropped_total",
    }
}

labels! {
    /// What a metric is.
    pub enum Type as "metric type" {
        /// It only grows.
        Counter = "counter",
        /// It goes up and down.
        Gauge = "gauge",
        /// A distribution.
        Histogram = "histogram",
    }
}

labels! {
    /// By what a metric is told apart.
    pub enum Dimension as "dimension" {
        /// [`protocol::endpoint::Endpoint`].
        Endpoint = "endpoint",
        /// [`crate::Outcome`].
        Outcome = "outcome",
        /// `full` or `resumed`.
        Handshake = "handshake",
        /// A state of what is counted: closed where it is defined.
        State = "state",
        /// [`protocol::pbx::sync::DocumentResult`].
        Result = "result",
        /// [`crate::fleet::Kind`].
        Kind = "kind",
        /// [`protocol::pbx::operation::Step`].
        Step = "step",
    }
}

impl Metric {
    /// The name, as it is scraped.
    pub fn name(self) -> &'static str {
        self.label()
    }

    /// What it is.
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

    /// By what it is told apart.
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

    /// What it says, in one sentence.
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
    fn names_are_unique_and_say_kind_and_unit() {
        let names: BTreeSet<&str> = Metric::ALL.iter().map(|m| m.name()).collect();
        assert_eq!(names.len(), Metric::ALL.len());
        for metric in Metric::ALL {
            let name = metric.name();
            assert!(
                name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'),
                "{name}"
            );
            let (total, seconds) = (name.ends_with("_total"), name.ends_with("_seconds"));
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
