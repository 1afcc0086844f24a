//! The state that the collector keeps for each agent.

use agent_core::time::Monotonic;
use protocol::checkin::EntityTag;
use protocol::endpoint::Endpoint;
use protocol::id::EnrollmentToken;
use protocol::id::{AgentId, ClusterId, Generation, NodeName};
use protocol::outcome::Outcome;
use protocol::pbx::sync::DocumentReport;
use results::Micros;
use results::population::{AgentName, IdleWhy, Offenders, ViolationRule, WorstAgents};
use results::traffic::Gauge;

use super::updates::Updates;
use crate::metrics::keys::KeyCounts;
use crate::metrics::sites::SiteStatus;

/// How faults in front of an external target affected a request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Interference {
    /// How long the request was held before it was sent.
    pub(crate) delay: Micros,
    pub(crate) origin: Origin,
}

/// The source of a request's outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The target.
    #[default]
    Target,
    /// A successful response of the target that a fault changed. Only a failure is attributed to
    /// the fault.
    Altered,
    /// A fault.
    Fault,
}

impl Interference {
    pub(super) fn caused(self, outcome: Outcome) -> bool {
        self.origin == Origin::Fault || (self.origin == Origin::Altered && !outcome.is_success())
    }
}

/// The collector's state for one agent.
#[derive(Debug, Clone)]
pub(super) struct AgentState {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeName,
    pub(super) state: Gauge,
    /// The reason why the agent is idle, if it is.
    pub(super) idle: Option<IdleWhy>,
    /// Whether it is a real process, whose requests only the portal sees.
    pub(super) is_process: bool,
    pub(super) connected: bool,
    pub(super) in_flight: bool,
    /// When its latest request started.
    pub(super) request_started: Micros,
    pub(super) request_ended: Micros,
    pub(super) operating: bool,
    /// Whether the node has been set up after enrollment. The agent syncs from then on.
    pub(super) set_up: bool,
    /// The agent's latest ID.
    pub(super) identity: Option<AgentId>,
    pub(super) replaced_identities: u64,
    /// When the agent got its first ID.
    pub(super) enrolled_at: Option<Micros>,
    /// Whether the agent has an ID and has not given up.
    pub(super) enrolled: bool,
    pub(super) interval: Micros,
    /// Whether a self-update is in progress.
    pub(super) updating: bool,
    pub(super) updates: Updates,
    /// The `clock_offset_ms` of its latest report, in seconds.
    pub(super) clock_correction: Option<i32>,
    /// Whether the process is about to exit voluntarily, which is not a crash.
    pub(super) exits: bool,
    pub(super) last_call: Option<(Endpoint, Outcome)>,
    /// Its failed requests since its last sync.
    pub(super) failing: Option<FailurePeriod>,
    /// Whether the response to its latest request announced that the target would close the
    /// connection.
    pub(super) is_close_announced: bool,
    /// The same for the request before that.
    pub(super) was_close_announced: bool,
    /// Whether the agent requested the manifest of an unpublished release.
    pub(super) missed_manifest: bool,
    pub(super) violations: AgentViolations,
    /// The start of the current period in which the agent is expected to sync.
    pub(super) syncs_expected_since: Option<Micros>,
    /// The syncs in the measurement window, followed by those in each separately evaluated window.
    pub(super) syncs: Vec<SyncCoverage>,
    pub(super) last_sync: Option<Micros>,
    /// The start of the current gap between syncs: the agent's start, its node's setup or its last
    /// sync. `None` if no sync is expected.
    pub(super) gap_started_at: Option<Micros>,
    pub(super) longest_gap: Micros,
    /// The number of recovery points that have passed for this agent.
    pub(super) recoveries_passed: usize,
    /// The indices of the recovery points after which the agent has not synced yet.
    pub(super) pending_recoveries: Vec<usize>,
    /// The document that the pending report lists as applied.
    pub(super) reported_generation: Generation,
    /// The document status in that report, if the document was rejected or failed.
    pub(super) document_failure: Option<Box<DocumentReport>>,
    /// The documents that were set for the agent and that it has not reported as applied.
    pub(super) documents: Vec<PendingDocument>,
    /// The total number of documents that were set for the agent.
    pub(super) documents_set: usize,
    pub(super) has_document: bool,
    /// The agent must not send a request before this time.
    pub(super) must_wait_until: Option<Monotonic>,
    /// For a check-in agent, the entity tag and the generation of its site's newest snapshot.
    pub(super) site: Option<(EntityTag, Generation)>,
    /// Whether the latest snapshot that a check-in agent received has no site.
    pub(super) site_is_unknown: bool,
    /// What all its snapshots so far show about its site, leaving out any that a fault may have
    /// emptied.
    pub(super) site_status: SiteStatus,
    /// What an external Manager's responses show about its API key.
    pub(super) key_status: Option<Box<KeyCounts>>,
    /// Whether the scenario intends the agent to be rejected.
    pub(super) rejection_expected: bool,
    pub(super) converged: bool,
    /// Whether its latest report has a failed or rejected document, or a failed add-on.
    pub(super) reports_failure: bool,
    /// The newest generation that was set for it or that it received.
    pub(super) newest: Option<Generation>,
    pub(super) received_document: bool,
    /// Whether a fault may have changed a secret in transit to this agent.
    pub(super) secrets_altered: bool,
    /// How faults affected its latest request.
    pub(super) interference: Interference,
    /// Whether its latest request failed and is not yet listed among the errors.
    pub(super) unlisted_error: bool,
    /// The token of its enrollment request, which an error message might echo.
    pub(super) token: Option<EnrollmentToken>,
}

impl AgentState {
    pub(super) fn name(&self) -> AgentName {
        AgentName {
            cluster: self.cluster.to_string(),
            node: self.node.to_string(),
        }
    }

    /// Its state while it runs and no request has failed.
    pub(super) fn working_state(&self) -> Gauge {
        if self.set_up {
            Gauge::Healthy
        } else {
            Gauge::Enrolling
        }
    }

    /// The duration of its latest request, once that has ended.
    pub(super) fn request_duration(&self) -> Micros {
        self.request_ended.since(self.request_started)
    }

    /// Records that the portal has no manifest for a release. The document of its latest sync
    /// cannot be applied without it.
    pub(super) fn miss_manifest(&mut self) {
        self.missed_manifest = true;
        let mut documents = self.documents.iter_mut();
        if let Some(document) = documents.rfind(|it| Some(it.since) <= self.last_sync) {
            document.has_failed = true;
        }
    }

    /// Whether it has given up, or its attempts to enroll have failed so far.
    pub(super) fn is_rejected(&self) -> bool {
        self.state == Gauge::Idle
            || (!self.enrolled
                && !self.set_up
                && matches!(self.state, Gauge::BackingOff | Gauge::ToldToWait))
    }

    /// Whether it stopped as the scenario intended, which exempts it from fleet statistics.
    pub(super) fn is_exempt(&self) -> bool {
        self.rejection_expected && self.is_rejected()
    }

    /// Whether it stopped although the scenario did not intend it.
    pub(super) fn is_lost(&self) -> bool {
        !self.rejection_expected && self.is_rejected()
    }

    /// Whether `gauge` counts this agent.
    pub(super) fn matches_gauge(&self, gauge: Gauge) -> bool {
        match gauge {
            Gauge::Connected => self.connected,
            Gauge::InFlight => self.in_flight,
            Gauge::Operating => self.operating,
            Gauge::Converged => self.converged,
            Gauge::Enrolled => self.enrolled,
            state => self.state == state,
        }
    }
}

/// When an agent sent the first and the latest of a series of failed requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailurePeriod {
    pub(super) first: Micros,
    pub(super) last: Micros,
}

/// A document that an agent is expected to apply.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingDocument {
    pub(super) generation: Generation,
    /// The number of documents that were set for the agent before this one.
    pub(super) number: usize,
    /// The time from which convergence is measured.
    pub(super) since: Micros,
    /// Whether the agent could not apply it. Applying a later document then does not count for this
    /// one.
    pub(super) has_failed: bool,
    /// When it was set, until the agent has synced since then and has reported it as applied. An
    /// earlier report is about another document, even if a fault gave that one the same generation.
    pub(super) unconfirmed_since: Option<Micros>,
}

impl PendingDocument {
    /// Whether a report of the generation `applied` includes this document.
    pub(super) fn is_applied(&self, applied: Generation) -> bool {
        self.generation <= applied && self.unconfirmed_since.is_none()
    }

    /// Checks a failed document that will not be applied any more, and so exceeds every limit.
    pub(super) fn check_abandoned(
        &self,
        rule: &ViolationRule,
        at: Micros,
    ) -> Option<(Micros, Micros)> {
        let (deadline, _) = rule.check_document_wait(self.since, Micros(u64::MAX))?;
        Some((deadline.min(at), at.since(self.since)))
    }
}

/// An agent's expected and completed syncs in one window. Each sync counts as one interval of time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SyncCoverage {
    pub(super) expected: Micros,
    pub(super) completed: Micros,
}

impl SyncCoverage {
    /// The shortfall that a healthy agent may show: one interval for the sync that is not due yet,
    /// plus four standard deviations of the accumulated jitter. Each sync is up to a sixth of an
    /// interval early or late (SYNC-1).
    pub(super) fn jitter_tolerance(self, interval: Micros) -> Micros {
        let intervals = self.expected.0 as f64 / interval.0 as f64;
        let deviation = interval.0 as f64 / 6.0 / 3_f64.sqrt();
        interval + Micros((4.0 * deviation * intervals.sqrt()) as u64)
    }
}

/// The violation conditions that an agent has met.
#[derive(Debug, Clone, Default)]
pub(super) struct AgentViolations(pub(super) Vec<AgentViolation>);

#[derive(Debug, Clone, Copy)]
pub(super) struct AgentViolation {
    /// The index of the condition.
    pub(super) number: usize,
    /// The time of the first violation.
    pub(super) since: Micros,
    /// The longest single violation, or for a state condition the total number of seconds.
    pub(super) duration: Micros,
    /// How often the agent met the condition.
    count: u64,
}

impl AgentViolation {
    /// Adds the agent to the condition's ranking. Violations without a duration are ranked by their
    /// number.
    pub(super) fn rank_in(&self, ranking: &mut WorstAgents, name: impl FnOnce() -> AgentName) {
        let count = if self.duration == Micros::ZERO {
            self.count
        } else {
            0
        };
        ranking.record_repeated(self.since, self.duration, count, name);
    }
}

impl AgentViolations {
    /// Records a violation of condition `number` at the time `at`, and returns its duration for the
    /// caller to update.
    #[cold]
    fn record(&mut self, number: usize, at: Micros) -> &mut Micros {
        let position = self
            .0
            .iter()
            .position(|violation| violation.number == number);
        let position = position.unwrap_or_else(|| {
            self.0.push(AgentViolation {
                number,
                since: at,
                duration: Micros::ZERO,
                count: 0,
            });
            self.0.len() - 1
        });
        let violation = &mut self.0[position];
        violation.since = violation.since.min(at);
        violation.count += 1;
        &mut violation.duration
    }

    /// Records a single violation. The longest one counts.
    pub(super) fn record_event(&mut self, number: usize, at: Micros, duration: Micros) {
        let longest = self.record(number, at);
        *longest = duration.max(*longest);
    }

    /// Records one more second in a state that violates the condition.
    pub(super) fn record_second(&mut self, number: usize, at: Micros) {
        let total = self.record(number, at);
        *total = *total + Micros::from_seconds(1);
    }

    /// Checks an event against each condition. `measure` returns the start and the duration of the
    /// violation, if there is one.
    pub(super) fn check(
        &mut self,
        conditions: &[Offenders],
        measure: impl Fn(&ViolationRule) -> Option<(Micros, Micros)>,
    ) {
        for (number, condition) in conditions.iter().enumerate() {
            if let Some((since, duration)) = measure(&condition.of) {
                self.record_event(number, since, duration);
            }
        }
    }
}
