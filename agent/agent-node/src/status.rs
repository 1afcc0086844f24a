//! The output of `pbx-agent status`, built from the agent's stored state and its last sync report.
//! It contains no secrets (CMD-2).
//!
//! After each successful sync, a running agent writes its report to a tmpfs, so that an idle cycle
//! writes nothing to disk. The stored state takes precedence over the report, because it is current
//! even while the portal is unreachable.

mod assessment;
mod heartbeat;
mod last_operation;
mod metrics;
mod phase;
mod progress;
mod restarts;
mod text;
mod watchdog;
mod writer;

use std::fs;
use std::sync::Arc;

use agent_core::pbx::durable::{BanReason, Durable, IdleReason, UpdateStep};
use agent_drive::files::Root;
use protocol::id::{AgentId, AgentVersion, KeyId};
use protocol::pbx::sync::{
    DesiredState, DocumentReport, DocumentResult, OperationReport, SyncReport,
};
use protocol::text::mask_urls;
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use self::assessment::Evidence;
pub(crate) use self::heartbeat::HEARTBEAT;
pub use self::heartbeat::Heartbeat;
use self::last_operation::LastOperation;
pub(crate) use self::phase::PHASE;
pub use self::phase::Phase;
pub(crate) use self::progress::PROGRESS;
use self::progress::Progress;
pub(crate) use self::restarts::RESTARTS;
pub use self::restarts::Restarts;
pub(crate) use self::watchdog::WATCHDOG_DROP_IN;
pub use self::writer::StatusWriter;
use crate::conditions::{Condition, Kind, node as kinds};
use crate::config::Config;
use crate::crashes::uptime;
use crate::host::binaries;
use crate::process_file;
use crate::records::{self, RecoveredState, RecoveryError};
use crate::run_file;
use crate::server_id::Binding;
use crate::state::{StateDir, StateError};
use crate::trust::CaFile;

/// The running agent's last successful sync report.
pub(crate) const REPORT: &str = "/run/pbx-agent/report.json";

/// When the newest snapshot on this node was taken, as of the latest observation.
pub(crate) const LAST_SNAPSHOT: &str = "/run/pbx-agent/last-snapshot.json";

/// Holds the cause while the agent's latest request has failed.
pub(crate) const FAILURE: &str = "/run/pbx-agent/failure";

/// The status of the agent on this node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// The version of the binary that produced this status.
    pub version: AgentVersion,
    /// The agent's ID, once it is enrolled.
    pub agent_id: Option<AgentId>,
    pub cluster_id: Option<String>,
    pub node_name: Option<String>,
    pub portal: Option<String>,
    pub enrolled: bool,
    /// Why the agent has stopped sending requests.
    pub idle_reason: Option<String>,
    /// A stable code for `idle_reason`.
    pub idle_code: Option<&'static str>,
    /// Whether the agent leads its cluster. False while it is not running.
    pub leader: bool,
    /// The time of the last successful sync since the node booted.
    pub last_sync: Option<Timestamp>,
    /// The state of the desired-state document.
    pub document: Option<DocumentReport>,
    /// The running operation.
    pub operation: Option<OperationReport>,
    /// The state of the agent's self-update.
    pub update: Option<String>,
    /// The portal's time minus the node's, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// When the active keys were generated.
    pub keys_created_at: Option<Timestamp>,
    /// The number of events that the portal has not acknowledged.
    pub undelivered_events: usize,
    pub problems: Vec<String>,
}

/// A [`Status`] with the conclusions that `status --wait` and the metrics need.
#[derive(Debug, Serialize)]
pub struct Health {
    #[serde(flatten)]
    pub status: Status,
    /// The agent's process exists, but its heartbeat is overdue.
    stale: bool,
    /// The release keys that the running agent trusts.
    release_keys: Option<Vec<KeyId>>,
    /// When the maintenance window opens, if a change of k3s's settings is waiting for that.
    restart_waits_until: Option<Timestamp>,
    /// When the newest snapshot on this node was taken.
    last_snapshot: Option<Timestamp>,
    last_operation: Option<LastOperation>,
    conditions: Vec<Condition>,
    #[serde(skip)]
    pub phase: Option<Phase>,
}

/// The reason why the desired state is not in effect.
#[derive(Debug, PartialEq, Eq)]
pub enum Unapplied<'a> {
    /// It can still be applied.
    Pending(&'a str),
    Rejected(&'a str),
}

/// The content of the report file.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LastSync {
    /// The portal's time in its response.
    #[serde(rename = "answered_at")]
    portal_time: Timestamp,
    report: Arc<SyncReport>,
}

impl Status {
    /// Reads a node's status without changing anything or taking the state directory's lock.
    ///
    /// # Errors
    /// Fails if the user has no permission to read the state files.
    pub fn of(
        root: &Root,
        version: AgentVersion,
        config: Result<Config, String>,
    ) -> Result<Self, StateError> {
        Health::of(root, version, config).map(|health| health.status)
    }
}

impl Health {
    pub fn is_ready(&self) -> bool {
        self.phase == Some(Phase::Ready)
            && !self.stale
            && self.status.enrolled
            && self.status.idle_code.is_none()
    }

    /// `None` if the newest document is applied, its agent version runs and is committed, and none
    /// of its add-ons has failed.
    pub fn unapplied(&self) -> Option<Unapplied<'_>> {
        let pending = || {
            self.message_of(&kinds::DOCUMENT_NOT_APPLIED)
                .or(self.message_of(&kinds::ADDON_FAILED))
        };
        let rejected = self.message_of(&kinds::DOCUMENT_REJECTED);
        rejected
            .map(Unapplied::Rejected)
            .or_else(|| pending().map(Unapplied::Pending))
    }

    /// The message of the first condition that is a warning or critical.
    pub fn first_warning(&self) -> Option<&str> {
        let mut conditions = self.conditions.iter();
        let condition = conditions.find(|it| !it.is_only_information())?;
        Some(&condition.message)
    }

    fn message_of(&self, kind: &Kind) -> Option<&str> {
        let condition = self
            .conditions
            .iter()
            .find(|condition| condition.is(kind))?;
        Some(&condition.message)
    }

    /// See [`Status::of`].
    pub fn of(
        root: &Root,
        version: AgentVersion,
        config: Result<Config, String>,
    ) -> Result<Self, StateError> {
        // The phase is read first, so that the rest is at least as recent.
        let phase = Phase::read(root);
        let RecoveredState {
            durable,
            problems: state_problems,
        } = match records::peek(root) {
            Ok(recovered) => recovered,
            Err(RecoveryError::Unusable(denied @ StateError::NotAllowed { .. })) => {
                return Err(denied);
            }
            // An agent would fail to start with this state, so report it as a problem.
            Err(error) => RecoveredState {
                durable: Durable::default(),
                problems: vec![error.to_string()],
            },
        };
        let last_sync: Option<LastSync> = run_file::read_json(root, REPORT).ok();
        let report = last_sync.as_ref().map(|last_sync| &*last_sync.report);

        let config_problem = match &config {
            Ok(config) => {
                CaFile::of(root, config).and_then(|file| Some(file.read().err()?.to_string()))
            }
            Err(error) => Some(error.clone()),
        };
        let config = config.ok();

        let identity = durable.identity.as_ref();
        let has_token = config.as_ref().is_none_or(|it| it.agent.token.is_some());
        let has_no_identity = identity.is_none() && state_problems.is_empty();
        let idle_reason = match &durable.idle {
            Some(reason) => Some((idle_code(reason), reason.to_string())),
            None => (has_no_identity && !has_token).then(|| ("no_token", NO_TOKEN.to_owned())),
        };
        let cloned = Binding::of(root, &durable).and_then(Binding::mismatch);
        let (idle_code, idle_reason) = cloned
            .map(|reason| ("cloned_disk", reason))
            .or(idle_reason)
            .unzip();

        let is_stopped = StateDir::is_locked(root) == Some(false);
        let overdue = heartbeat::overdue(root).filter(|_| !is_stopped);
        // A stopped agent keeps the conditions that it last had.
        let progress: Option<Progress> = if is_stopped {
            process_file::read_last(root, PROGRESS)
        } else {
            process_file::read(root, PROGRESS)
        };
        let progress = progress.unwrap_or_default();

        let document = progress
            .document(&durable)
            .or_else(|| document(&durable, report.map(|report| &report.document)));
        let running = report.map_or(&version, |it| &it.agent_version);
        let update = UpdateStatus::of(root, &durable, &progress, running);

        let conditions = Evidence {
            durable: &durable,
            state_problems,
            config_problem,
            idle_reason: idle_reason.as_deref(),
            is_stopped,
            overdue,
            is_restarting: Restarts::read(root).are_frequent(uptime()),
            phase,
            failure: fs::read_to_string(root.path(FAILURE)).ok(),
            last_report: report,
            progress: &progress,
            host: process_file::read_last(root, kinds::HOST_CONDITIONS),
            document: document.as_ref(),
            is_updated: update.is_complete,
            update_failure: update.failure.as_deref(),
        }
        .conditions();

        let is_working = !is_stopped && overdue.is_none() && idle_code.is_none();
        let problems = conditions.iter().filter(|condition| condition.is_problem);
        let status = Status {
            version,
            agent_id: identity.map(|identity| identity.agent_id.clone()),
            cluster_id: config.as_ref().map(|it| it.agent.cluster_id.to_string()),
            node_name: config.as_ref().map(|it| it.agent.node_name.to_string()),
            portal: config.as_ref().map(|it| it.portal.to_string()),
            enrolled: identity.is_some() && durable.enrollment.is_none(),
            idle_reason,
            idle_code,
            leader: is_working && report.is_some_and(|report| report.leader),
            last_sync: last_sync.as_ref().map(|last_sync| last_sync.portal_time),
            document,
            operation: durable.operation_report(),
            update: update.description,
            clock_offset_ms: report.map(|report| report.clock_offset_ms),
            keys_created_at: identity.map(|identity| identity.active.created_at),
            undelivered_events: durable
                .outbox
                .iter()
                .map(|outbox| outbox.events.len())
                .sum(),
            problems: problems
                .map(|condition| condition.message.clone())
                .collect(),
        };
        Ok(Self {
            status,
            stale: overdue.is_some(),
            release_keys: progress.release_keys.filter(|_| !is_stopped),
            restart_waits_until: progress.restart_waits_until.filter(|_| is_working),
            last_snapshot: process_file::read_last(root, LAST_SNAPSHOT),
            last_operation: LastOperation::of(&durable),
            conditions,
            phase,
        })
    }
}

/// The state of the agent's self-update.
struct UpdateStatus {
    /// The version that the document requires runs and is committed.
    is_complete: bool,
    failure: Option<String>,
    description: Option<String>,
}

impl UpdateStatus {
    fn of(root: &Root, durable: &Durable, progress: &Progress, running: &AgentVersion) -> Self {
        let wanted = durable
            .document
            .as_ref()
            .and_then(|it| DesiredState::of(&it.raw).ok())
            .map(|it| it.agent_version);
        let missing_version = wanted.as_ref().filter(|wanted| *wanted != running);
        let failure = progress.update_failure.clone();
        let failure = failure.or_else(|| describe_ban(durable, missing_version?));

        let preparation = describe_preparation(durable);
        let trial = binaries::describe_trial(root, |version| {
            is_rollback_current(durable, version, missing_version)
        });
        // The trial is recorded before its timer is armed, which can fail.
        let trial = trial.filter(|_| preparation.is_none());

        Self {
            is_complete: wanted.as_ref() == Some(running) && durable.update.is_none(),
            description: trial
                .or_else(|| failure.as_deref().map(mask_urls))
                .or(preparation),
            failure,
        }
    }
}

/// Whether the rollback of `version` is why the node lacks the version that its document requires.
fn is_rollback_current(
    durable: &Durable,
    version: &AgentVersion,
    missing: Option<&AgentVersion>,
) -> bool {
    let is_banned = durable
        .bans
        .iter()
        .any(|ban| ban.version == *version && ban.reason == BanReason::RolledBack);
    // The restored agent has yet to start and to store the ban.
    let is_unnoticed = durable.update.as_deref().is_some_and(|update| {
        update.program.version == *version && update.step >= UpdateStep::Swap
    });
    is_unnoticed || (is_banned && missing == Some(version))
}

/// Describes an update that has not replaced the binary yet.
fn describe_preparation(durable: &Durable) -> Option<String> {
    let update = durable.update.as_deref()?;
    let version = &update.program.version;
    match update.step {
        UpdateStep::Fetch => Some(format!("downloading {version}")),
        UpdateStep::Check | UpdateStep::Keep | UpdateStep::Arm => {
            Some(format!("preparing to install {version}"))
        }
        UpdateStep::Swap | UpdateStep::Trial | UpdateStep::Commit => None,
    }
}

fn describe_ban(durable: &Durable, wanted: &AgentVersion) -> Option<String> {
    let ban = durable.bans.iter().find(|ban| ban.version == *wanted)?;
    Some(format!("update to {wanted} failed: {}", ban.reason))
}

fn idle_code(reason: &IdleReason) -> &'static str {
    match reason {
        IdleReason::Revoked { .. } => "revoked",
        IdleReason::TokenRefused { .. } => "token_rejected",
        IdleReason::EnrollmentRefused { .. } => "enrollment_rejected",
        IdleReason::ImageMismatch => "image_mismatch",
        IdleReason::IdentityLost => "identity_lost",
    }
}

/// The document state from the last report, unless the stored state is newer.
fn document(durable: &Durable, reported: Option<&DocumentReport>) -> Option<DocumentReport> {
    let accepted = durable
        .document
        .as_ref()
        .map(|accepted| accepted.generation);
    let is_current = |reported: &&DocumentReport| {
        reported.applied_generation == durable.applied_generation
            && Some(reported.seen_generation) >= accepted
    };
    reported.filter(is_current).cloned().or_else(|| {
        Some(DocumentReport {
            applied_generation: durable.applied_generation,
            seen_generation: accepted?,
            result: if durable.in_force {
                DocumentResult::Applied
            } else {
                DocumentResult::Pending
            },
            message: None,
        })
    })
}

/// The idle reason of an agent that is not enrolled and cannot enroll.
const NO_TOKEN: &str = "the agent has no identity and no enrollment token";

#[cfg(test)]
mod tests {
    use agent_core::log_event::LogEvent;
    use agent_core::machine::{Action, Input, Ticket};
    use agent_core::pbx::durable::{AcceptedDocument, IdleReason, RunningOperation, StepData};
    use agent_core::port::Watch as _;
    use protocol::id::Generation;
    use protocol::json::RawJson;
    use protocol::pbx::operation::{OperationKind, OperationOffer, Step};
    use protocol::sign::SigningKey;
    use protocol::verified::sign_manifest;
    use serde_json::json;

    use super::*;
    use crate::records::Records;
    use crate::state;

    // rule CMD-2: the status stays current while the portal is unreachable.
    #[test]
    fn cmd_2_stored_state_overrides_last_report() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let last_sync = json!({"answered_at": "2026-11-30T00:00:00Z", "report": {
            "protocol": 1, "sequence": 7, "agent_version": "1.4.0", "arch": "amd64", "node_name": "n",
            "boot": {"image_sha256": "0".repeat(64), "entry": "pbx.efi"},
            "k3s": {"version": null, "unit": "active", "api": "up"}, "leader": true,
            "document": {"applied_generation": 1, "seen_generation": 1, "result": "applied", "message": null},
            "addons": [], "operation": null, "update": {"running": "1.4.0", "rolled_back_from": null},
            "restart_pending": false, "clock_offset_ms": 0, "keys_created_at": "2026-11-30T00:00:00Z",
            "last_error": null, "problems": [],
        }});
        fs::create_dir_all(root.path("/run/pbx-agent")).unwrap();
        fs::write(root.path(REPORT), last_sync.to_string()).unwrap();

        let state_dir = StateDir::open(&root).unwrap();
        let (mut records, _) = Records::open(&state_dir).unwrap();
        let mut status = |durable: &Durable| {
            records.store(durable).unwrap();
            Status::of(&root, "1.4.0".parse().unwrap(), Err(String::new())).unwrap()
        };
        let offer = OperationOffer {
            id: "op_1".parse().unwrap(),
            kind: OperationKind::NodeDrain,
            target: "n".parse().unwrap(),
            params: RawJson::of(&json!({})),
            consent: None,
        };
        let running = RunningOperation {
            offer,
            step: Step::Evict,
            attempt: 1,
            resumes: 0,
            next_sequence: 1,
            data: StepData::ServerRejoin,
        };
        let accepted = AcceptedDocument {
            generation: Generation(2),
            release: "2026.11.1".parse().unwrap(),
            raw: RawJson::of(&json!({})),
            manifest: Arc::new(sign_manifest(&SigningKey::from_seed([1; 32]), &b"{}"[..])),
        };
        let mut durable = Durable {
            applied_generation: Generation(1),
            operation: Some(Box::new(running)),
            document: Some(Arc::new(accepted)),
            in_force: false,
            ..Durable::default()
        };
        let working = status(&durable);
        assert!(working.leader);
        assert_eq!(working.operation.unwrap().step, Some(Step::Evict));
        let document = working.document.unwrap();
        assert_eq!(
            (document.seen_generation, document.result),
            (Generation(2), DocumentResult::Pending)
        );
        durable.idle = Some(IdleReason::Revoked { code: None });
        assert!(!status(&durable).leader);
    }

    #[test]
    fn failed_request_is_a_problem_until_next_response() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let _running = StateDir::open(&root).unwrap();
        let problems = || {
            let status = Status::of(&root, "1.4.0".parse().unwrap(), Err(String::new()));
            status.unwrap().problems.concat()
        };
        let now = agent_core::port::Clock::now(&agent_drive::NodeClock::start());
        let event = LogEvent::BackedOff {
            endpoint: protocol::endpoint::Endpoint::Sync,
            status: Some(302),
            why: "to https://me:pw@a.example \u{1b}".into(),
            failures: 1,
            wait_ms: 5_000,
        };
        let mut writer = StatusWriter::of(&root);
        writer.action(now, &Action::Note(event));
        let expected = r"sync failed 302: to https://…@a.example \u001b";
        assert!(problems().contains(expected), "{}", problems());

        let reply = Err(agent_core::machine::Unreachable { why: "".into() });
        writer.input(now, &Input::Reply(Ticket(1), reply));
        assert!(!problems().contains("sync failed"));
    }

    #[test]
    fn reports_missing_token_and_unusable_state() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let status = |token: &str| {
            let config = format!("portal: https://a.example\ncluster_id: c\nnode_name: n\n{token}");
            let config =
                Config::parse(&config, &Default::default()).map_err(|error| error.to_string());
            Status::of(&root, "1.4.0".parse().unwrap(), config).unwrap()
        };
        assert_eq!(status("enrollment_token: t\n").idle_reason, None);
        assert_eq!(status("").idle_reason.as_deref(), Some(NO_TOKEN));

        let directory = root.path(state::PATH);
        fs::create_dir_all(&directory).unwrap();
        let newer = r#"{"schema": 2, "generation": 1, "sha256": "0000000000000000000000000000000000000000000000000000000000000000", "record": {}}"#;
        fs::write(directory.join("state.json"), newer).unwrap();
        let status = status("enrollment_token: t\n");
        assert!(
            status.problems[0].contains("a newer version"),
            "{:?}",
            status.problems
        );
    }
}
