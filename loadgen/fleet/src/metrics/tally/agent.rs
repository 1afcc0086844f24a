//! The state that the collector keeps for each agent.

use agent_core::time::Monotonic;
use protocol::checkin::EntityTag;
use protocol::endpoint::Endpoint;
use protocol::id::EnrollmentToken;
use protocol::id::{AgentId, AgentVersion, ClusterId, Generation, NodeName};
use protocol::pbx::sync::DocumentReport;
use record::agents::{AgentName, IdleWhy};
use record::offenders::{Offenders, ViolationRule};
use record::series::Gauge;
use record::{Micros, Outcome};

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
    /// A successful response of the target, which a fault changed. Only a failure is the fault's.
    Altered,
    /// A fault.
    Fault,
}

impl Interference {
    pub(super) fn caused(self, outcome: Outcome) -> bool {
        self.origin == Origin::Fault || (self.origin == Origin::Altered && !outcome.is_success())
    }
}

/// One member, as it stands.
#[derive(Debug, Clone)]
pub(super) struct Standing {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeName,
    pub(super) state: Gauge,
    /// Why it is idle; none where it is not.
    pub(super) idle: Option<IdleWhy>,
    pub(super) connected: bool,
    pub(super) in_flight: bool,
    /// When its latest request started.
    pub(super) request_started: Micros,
    pub(super) operating: bool,
    /// Whether its node was set up after the enrollment: from then on it syncs.
    pub(super) set_up: bool,
    /// The identity that it got last, and how many others before.
    pub(super) identity: Option<AgentId>,
    pub(super) identities_before: u64,
    /// When it got the first of them.
    pub(super) enrolled_at: Option<Micros>,
    /// Whether it holds one, and has not given it up.
    pub(super) enrolled: bool,
    pub(super) interval: Micros,
    /// Whether its own update is under way.
    pub(super) updating: bool,
    /// The version that it has updated itself to last.
    pub(super) updated: Option<AgentVersion>,
    /// Whether its program ends by itself.
    pub(super) exits: bool,
    pub(super) last_call: Option<(Endpoint, Outcome)>,
    /// Whether it has asked for the manifest of a release that was not there.
    pub(super) missed_manifest: bool,
    pub(super) offences: Offences,
    /// Since when it owes syncs; none while it owes none.
    pub(super) owes_syncs_since: Option<Micros>,
    /// Those inside the window, and inside of each part that is judged by itself.
    pub(super) syncs: Vec<OwnSyncs>,
    pub(super) last_sync: Option<Micros>,
    /// Since when its next sync is waited for: its beginning, its node's being set up, or the last one. None while nobody does.
    pub(super) waited_since: Option<Micros>,
    /// How many of the moments are behind it after which everybody is to be back.
    pub(super) moments_passed: usize,
    /// Those of them since which it owes a sync.
    pub(super) away_since: Vec<usize>,
    /// The document that the pending report lists as applied.
    pub(super) reporting: Generation,
    /// What that report says of a document that is refused or fails.
    pub(super) document_says: Option<Box<DocumentReport>>,
    /// Documents that were set for it and are not reported yet.
    pub(super) documents: Vec<Owed>,
    /// How many were set for it in all.
    pub(super) documents_set: usize,
    pub(super) has_document: bool,
    /// Until when it must not call.
    pub(super) must_wait_until: Option<Monotonic>,
    /// Of one that checks in: the tag of its site's newest snapshot, and which one that is.
    pub(super) site: Option<(EntityTag, Generation)>,
    /// Whether the scenario means it to be rejected.
    pub(super) rejection_expected: bool,
    pub(super) converged: bool,
    /// The newest generation that was set for it or that it received.
    pub(super) newest: Option<Generation>,
    pub(super) received_document: bool,
    /// Whether a fault may have changed a secret on its way here.
    pub(super) secrets_altered: bool,
    /// How faults affected its latest request.
    pub(super) interference: Interference,
    /// Whether its latest request failed and is not yet listed among the errors.
    pub(super) unlisted_error: bool,
    /// The token of its enrollment request, which an error message might echo.
    pub(super) token: Option<EnrollmentToken>,
}

impl Standing {
    pub(super) fn name(&self) -> AgentName {
        AgentName {
            cluster: self.cluster.to_string(),
            node: self.node.to_string(),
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

    /// Whether a gauge counts it.
    pub(super) fn is(&self, gauge: Gauge) -> bool {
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

/// A document that a member owes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Owed {
    pub(super) generation: Generation,
    /// How many were set for the member before it.
    pub(super) number: usize,
    /// Since when.
    pub(super) since: Micros,
}

/// The syncs of a member in a part of the run, by the time that each stands for.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OwnSyncs {
    pub(super) owed: Micros,
    pub(super) made: Micros,
}

impl OwnSyncs {
    /// As much of what is owed as an agent may not have made although all is well: the next sync is due within an interval still,
    /// and each comes up to a sixth of it earlier or later (SYNC-1), of which four deviations add up.
    pub(super) fn by_chance(self, interval: Micros) -> Micros {
        let intervals = self.owed.0 as f64 / interval.0 as f64;
        let deviation = interval.0 as f64 / 6.0 / 3_f64.sqrt();
        interval + Micros((4.0 * deviation * intervals.sqrt()) as u64)
    }
}

/// What a member has done of what is unwanted in the fleet.
#[derive(Debug, Clone, Default)]
pub(super) struct Offences(pub(super) Vec<Offence>);

#[derive(Debug, Clone, Copy)]
pub(super) struct Offence {
    /// Which.
    pub(super) number: usize,
    /// Since when.
    pub(super) since: Micros,
    /// For how long: the longest time, or the sum of its seconds.
    pub(super) lasted: Micros,
}

impl Offences {
    /// It has done this one, at this moment; for how long before.
    #[cold]
    pub(super) fn see(&mut self, number: usize, at: Micros) -> &mut Micros {
        let seen = self.0.iter().position(|offence| offence.number == number);
        let seen = seen.unwrap_or_else(|| {
            self.0.push(Offence {
                number,
                since: at,
                lasted: Micros::ZERO,
            });
            self.0.len() - 1
        });
        let offence = &mut self.0[seen];
        offence.since = offence.since.min(at);
        &mut offence.lasted
    }

    /// It has done something that may be some of these: since when, and for how long, if it is.
    pub(super) fn weigh(
        &mut self,
        unwanted: &[Offenders],
        weigh: impl Fn(&ViolationRule) -> Option<(Micros, Micros)>,
    ) {
        for (number, offenders) in unwanted.iter().enumerate() {
            if let Some((since, lasted)) = weigh(&offenders.of) {
                let longest = self.see(number, since);
                *longest = lasted.max(*longest);
            }
        }
    }
}
