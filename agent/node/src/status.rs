//! What `pbx-agent status` says: the agent's record, and what it told the portal last. Nothing in it is a secret (CMD-2).
//!
//! A running agent leaves its last report in a folder that lives in memory, each time a sync was answered: a cycle with nothing
//! to do writes nothing to disk. What the records know they know better, since no portal needs to answer for them.

use std::fs;
use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input, Ticket};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::{Durable, EnrollStep, IdleReason};
use agent_core::port::Watch;
use agent_core::time::Now;
use agent_drive::files::{Durability, Root, replace};
use protocol::id::{AgentId, AgentVersion};
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::sync::{ApiState, DocumentReport, DocumentResult, OperationReport, SyncReport};
use protocol::text::{mask_urls, printable};
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::host::programs;
use crate::records::{self, NotRemembered, Remembered};
use crate::server_id::Binding;
use crate::state::{StateFolder, Unusable};

/// Where the running agent leaves its last report.
pub(crate) const REPORT: &str = "/run/pbx-agent/report.json";

/// Holds the cause while the agent's latest request has failed.
pub(crate) const FAILURE: &str = "/run/pbx-agent/failure";

/// What an agent says of itself.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// The version of the program that was asked.
    pub version: AgentVersion,
    /// The agent's ID, once it is enrolled.
    pub agent_id: Option<AgentId>,
    /// Its cluster.
    pub cluster_id: Option<String>,
    /// Its node.
    pub node_name: Option<String>,
    /// The portal that it calls.
    pub portal: Option<String>,
    /// Whether it is enrolled.
    pub enrolled: bool,
    /// Why it sends nothing any more.
    pub idle_reason: Option<String>,
    /// A stable code for `idle_reason`.
    pub idle_code: Option<&'static str>,
    /// Whether it leads its cluster; false while it does not run.
    pub leader: bool,
    /// When the portal answered a sync last, since the node was started.
    pub last_sync: Option<Timestamp>,
    /// Where the document stands.
    pub document: Option<DocumentReport>,
    /// The operation that runs.
    pub operation: Option<OperationReport>,
    /// Where its own update stands.
    pub update: Option<String>,
    /// The portal's time minus the node's, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// When its keys were made.
    pub keys_created_at: Option<Timestamp>,
    /// Events that the portal has not taken yet.
    pub undelivered_events: usize,
    /// What is wrong.
    pub problems: Vec<String>,
}

/// What a running agent leaves.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Live {
    answered_at: Timestamp,
    report: Arc<SyncReport>,
}

impl Status {
    /// Looks at a node; changes nothing, and holds nothing that a running agent needs.
    ///
    /// # Errors
    /// When the records are not for whoever asks.
    pub fn of(
        root: &Root,
        version: AgentVersion,
        config: Result<Config, String>,
    ) -> Result<Self, Unusable> {
        let Remembered {
            durable,
            mut problems,
        } = match records::peek(root) {
            Ok(remembered) => remembered,
            Err(NotRemembered::Unusable(hidden @ Unusable::NotAllowed { .. })) => {
                return Err(hidden);
            }
            // An agent would not start with it.
            Err(why) => Remembered {
                durable: Durable::default(),
                problems: vec![why.to_string()],
            },
        };
        let live: Option<Live> = fs::read(root.path(REPORT))
            .ok()
            .and_then(|text| serde_json::from_slice(&text).ok());
        let config = config.map_err(|why| problems.push(why)).ok();
        let identity = durable.identity.as_ref();
        let (answered_at, report) = match live {
            Some(Live {
                answered_at,
                report,
            }) => (Some(answered_at), Some(report)),
            None => (None, None),
        };
        if let Some(report) = &report {
            problems.extend(report.problems.iter().cloned());
            if report.k3s.api == ApiState::Down {
                let unit = report.k3s.unit;
                problems.push(format!(
                    "the Kubernetes API is not responding; k3s.service is {unit}"
                ));
            }
        }
        problems.extend((durable.enrollment.as_deref()).map(|it| waits_for(it.step).to_owned()));
        problems.extend(durable.undeliverable.iter().map(|lost| {
            format!(
                "events of operation {} could not be delivered",
                lost.operation
            )
        }));
        let has_token = config.as_ref().is_none_or(|it| it.agent.token.is_some());
        let is_nobody = identity.is_none() && durable.enrollment.is_none() && problems.is_empty();
        let idle_reason = match &durable.idle {
            Some(reason) => Some((idle_code(reason), reason.to_string())),
            None => (is_nobody && !has_token).then(|| ("no_token", NOBODY.to_owned())),
        };
        let cloned = Binding::read(root).and_then(Binding::mismatch);
        let (idle_code, idle_reason) = cloned
            .map(|reason| ("cloned_disk", reason))
            .or(idle_reason)
            .unzip();
        let runs = StateFolder::is_held(root);
        if runs != Some(false) {
            problems.extend(fs::read_to_string(root.path(FAILURE)).ok());
        }
        if runs == Some(false) {
            problems.push(NOT_RUNNING.to_owned());
        }
        Ok(Self {
            version,
            agent_id: identity.map(|identity| identity.agent_id.clone()),
            cluster_id: config.as_ref().map(|it| it.agent.cluster_id.to_string()),
            node_name: config.as_ref().map(|it| it.agent.node_name.to_string()),
            portal: config.as_ref().map(|it| it.portal.to_string()),
            enrolled: identity.is_some() && durable.enrollment.is_none(),
            idle_reason,
            idle_code,
            leader: runs != Some(false)
                && idle_code.is_none()
                && report.as_ref().is_some_and(|report| report.leader),
            last_sync: answered_at,
            document: document(&durable, report.as_ref().map(|report| &report.document)),
            operation: durable.operation_report(),
            update: programs::told(root),
            clock_offset_ms: report.as_ref().map(|report| report.clock_offset_ms),
            keys_created_at: identity.map(|identity| identity.active.created_at),
            undelivered_events: durable
                .outbox
                .iter()
                .map(|outbox| outbox.events.len())
                .sum(),
            problems: problems.iter().map(|it| mask_urls(it)).collect(),
        })
    }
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

/// Where the document stands: as the portal was told, unless the record has gone on since.
fn document(durable: &Durable, told: Option<&DocumentReport>) -> Option<DocumentReport> {
    let taken = durable.document.as_ref().map(|taken| taken.generation);
    let is_current = |told: &&DocumentReport| {
        told.applied_generation == durable.applied_generation && Some(told.seen_generation) >= taken
    };
    told.filter(is_current).cloned().or_else(|| {
        Some(DocumentReport {
            applied_generation: durable.applied_generation,
            seen_generation: taken?,
            result: match durable.in_force {
                true => DocumentResult::Applied,
                false => DocumentResult::Pending,
            },
            message: None,
        })
    })
}

/// Why an agent idles that was never enrolled and cannot be.
const NOBODY: &str = "it has neither an identity nor a token";

/// What stands beside what its records and its last report say.
const NOT_RUNNING: &str = "the agent is not running; see `systemctl status pbx-agent`";

/// What an enrollment that is not through is at (ENR-1 to ENR-6).
fn waits_for(step: EnrollStep) -> &'static str {
    match step {
        EnrollStep::MakeKeys | EnrollStep::ReadServerId | EnrollStep::Ask => {
            "not enrolled: the portal has not accepted the node yet; see the log"
        }
        EnrollStep::StoreAnswer | EnrollStep::DropToken | EnrollStep::WriteK3s => {
            "not enrolled: saving the enrollment response"
        }
        EnrollStep::StartK3s => "not enrolled: accepted by the portal, starting k3s.service",
        EnrollStep::WaitApi | EnrollStep::WriteSecrets => {
            "not enrolled: accepted by the portal, waiting for the Kubernetes API; see the log"
        }
    }
}

/// Leaves each report that was answered.
#[derive(Debug)]
pub struct Reporting {
    root: Root,
    asked: Option<(Ticket, Arc<SyncReport>)>,
}

impl Reporting {
    /// For the agent of a node.
    pub fn of(root: &Root) -> Self {
        Self {
            root: root.clone(),
            asked: None,
        }
    }

    /// Best effort: `status` shows whatever is there.
    fn write(&self, path: &str, content: &[u8]) {
        let file = self.root.path(path);
        let folder = file.parent().map_or(Ok(()), fs::create_dir_all);
        let _ = folder.and_then(|()| replace(&file, 0o600, content, Durability::ProgramEnd));
    }
}

impl Watch<Agent> for Reporting {
    fn action(&mut self, _: Now, action: &Action<Agent>) {
        if let Action::Call(ticket, call) = action
            && let Request::Sync(report) = &call.request
        {
            self.asked = Some((*ticket, Arc::clone(report)));
        }
        if let Action::Note(note @ LogEvent::BackedOff { .. }) = action {
            self.write(FAILURE, printable(&note.to_string()).as_bytes());
        }
    }

    fn input(&mut self, _: Now, input: &Input<Agent>) {
        if let Input::Reply(..) = input {
            let _ = fs::remove_file(self.root.path(FAILURE));
        }
        let Input::Reply(ticket, Ok(Reply::Done(ResponseBody::Sync(answer)))) = input else {
            return;
        };
        let Some((_, report)) = self.asked.take_if(|(asked, _)| asked == ticket) else {
            return;
        };
        let live = Live {
            answered_at: answer.portal_time,
            report,
        };
        let text = serde_json::to_vec(&live).expect("a report travels as JSON");
        self.write(REPORT, &text);
    }
}

#[cfg(test)]
mod tests {
    use agent_core::pbx::durable::{AcceptedDocument, IdleReason, RunningOperation, StepData};
    use protocol::id::Generation;
    use protocol::json::RawJson;
    use protocol::pbx::operation::{OperationKind, OperationOffer, Step};
    use protocol::sign::SigningKey;
    use protocol::verified::sign_manifest;
    use serde_json::json;

    use super::*;
    use crate::records::Records;
    use crate::state;

    // rule CMD-2: a portal that does not answer hides nothing.
    #[test]
    fn cmd_2_what_the_record_knows_is_told_whatever_the_portal_was_told_last() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let told = json!({"answered_at": "2026-11-30T00:00:00Z", "report": {
            "protocol": 1, "sequence": 7, "agent_version": "1.4.0", "arch": "amd64", "node_name": "n",
            "boot": {"image_sha256": "0".repeat(64), "entry": "pbx.efi"},
            "k3s": {"version": null, "unit": "active", "api": "up"}, "leader": true,
            "document": {"applied_generation": 1, "seen_generation": 1, "result": "applied", "message": null},
            "addons": [], "operation": null, "update": {"running": "1.4.0", "rolled_back_from": null},
            "restart_pending": false, "clock_offset_ms": 0, "keys_created_at": "2026-11-30T00:00:00Z",
            "last_error": null, "problems": [],
        }});
        fs::create_dir_all(root.path("/run/pbx-agent")).unwrap();
        fs::write(root.path(REPORT), told.to_string()).unwrap();

        let folder = StateFolder::open(&root).unwrap();
        let (mut records, _) = Records::open(&folder).unwrap();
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
        let taken = AcceptedDocument {
            generation: Generation(2),
            release: "2026.11.1".parse().unwrap(),
            raw: RawJson::of(&json!({})),
            manifest: Arc::new(sign_manifest(&SigningKey::from_seed([1; 32]), &b"{}"[..])),
        };
        let mut durable = Durable {
            applied_generation: Generation(1),
            operation: Some(Box::new(running)),
            document: Some(Arc::new(taken)),
            in_force: false,
            ..Durable::default()
        };
        let works = status(&durable);
        assert!(works.leader);
        assert_eq!(works.operation.unwrap().step, Some(Step::Evict));
        let document = works.document.unwrap();
        assert_eq!(
            (document.seen_generation, document.result),
            (Generation(2), DocumentResult::Pending)
        );
        durable.idle = Some(IdleReason::Revoked { code: None });
        assert!(!status(&durable).leader);
    }

    #[test]
    fn a_failed_request_is_a_problem_until_the_next_response() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let _running = StateFolder::open(&root).unwrap();
        let problems = || {
            let status = Status::of(&root, "1.4.0".parse().unwrap(), Err(String::new()));
            status.unwrap().problems.concat()
        };
        let now = agent_core::port::Clock::now(&agent_drive::NodeClock::start());
        let note = LogEvent::BackedOff {
            endpoint: protocol::endpoint::Endpoint::Sync,
            status: Some(302),
            why: "to https://me:pw@a.example \u{1b}".into(),
            failures: 1,
            wait_ms: 5_000,
        };
        let mut reporting = Reporting::of(&root);
        reporting.action(now, &Action::Note(note));
        let expected = r"sync failed 302: to https://…@a.example \u001b";
        assert!(problems().contains(expected), "{}", problems());

        let reply = Err(agent_core::machine::Unreachable { why: "".into() });
        reporting.input(now, &Input::Reply(Ticket(1), reply));
        assert!(!problems().contains("sync failed"));
    }

    #[test]
    fn who_cannot_start_or_has_nothing_to_start_with_says_why() {
        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let status = |token: &str| {
            let config = format!("portal: https://a.example\ncluster_id: c\nnode_name: n\n{token}");
            let config = Config::parse(&config).map_err(|why| why.to_string());
            Status::of(&root, "1.4.0".parse().unwrap(), config).unwrap()
        };
        assert_eq!(status("enrollment_token: t\n").idle_reason, None);
        assert_eq!(status("").idle_reason.as_deref(), Some(NOBODY));

        let folder = root.path(state::PATH);
        fs::create_dir_all(&folder).unwrap();
        let newer = r#"{"schema": 2, "generation": 1, "sha256": "0000000000000000000000000000000000000000000000000000000000000000", "record": {}}"#;
        fs::write(folder.join("state.json"), newer).unwrap();
        let status = status("enrollment_token: t\n");
        assert!(
            status.problems[0].contains("a newer version"),
            "{:?}",
            status.problems
        );
    }
}
