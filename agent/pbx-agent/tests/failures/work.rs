//! The ways to make the agent issue its tasks.

use protocol::id::{NodeName, OperationId};
use protocol::seal::SealingSecretKey;
use serde_json::{Value, json};

use crate::lab::{Lab, RELEASES, bucket};
use crate::watcher::TaskFault;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// The steps before the agent has an identity, with which it could report to the portal.
    EarlyEnrollment,
    Enrollment,
    /// A document that changes a drop-in and enables add-ons.
    Installation,
    /// The same, with a Deployment that does not become available.
    SlowInstallation,
    Removal,
    Update,
    Operation(Operation),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Snapshot,
    Restore,
    /// A restore whose reset fails.
    UndoneRestore,
    Rejoin,
    /// A rejoin after which k3s keeps restarting, with its previous settings too.
    HopelessRejoin,
    Upgrade,
    IssueAccess,
    RevokeAccess,
    RotateKey,
    VerifyBucket,
    Diagnose,
    Drain,
    PreviewDrain,
    Uncordon,
    ForgetNode,
}

const ADDONS: [&str; 2] = ["shop", "platform"];

impl Work {
    /// Prepares a cluster, and then begins the work with this fault. Also returns the ID of an
    /// operation.
    pub(crate) fn begin(self, fault: TaskFault) -> (Lab, Option<OperationId>) {
        let mut lab = Lab::new(match self {
            Self::Operation(Operation::Rejoin | Operation::HopelessRejoin | Operation::Drain) => 3,
            _ => 1,
        });
        let mut operation = None;
        if !matches!(self, Self::EarlyEnrollment | Self::Enrollment) {
            lab.converge();
        }
        match self {
            Self::EarlyEnrollment | Self::Enrollment => {}
            Self::Installation => lab.set_document(RELEASES[0], &ADDONS),
            Self::SlowInstallation => {
                lab.set_document(RELEASES[0], &ADDONS);
                let cluster = lab.simulation.cluster(&lab.cluster).unwrap();
                let deployment = ("shop".to_owned(), "web".to_owned());
                cluster
                    .lock()
                    .unwrap()
                    .obstacles
                    .unavailable
                    .insert(deployment);
            }
            Self::Removal => {
                lab.set_document(RELEASES[0], &ADDONS);
                lab.converge();
                lab.set_document(RELEASES[0], &[]);
            }
            Self::Update => lab.set_document(RELEASES[1], &[]),
            Self::Operation(kind) => operation = Some(kind.post(&mut lab)),
        }
        lab.watcher().task_faults.insert(0, fault);
        (lab, operation)
    }
}

impl Operation {
    fn post(self, lab: &mut Lab) -> OperationId {
        let node = lab.node.clone();
        let recipient = SealingSecretKey::from_seed([5; 32]).public();
        let access = json!({"subject": "ann", "role": "edit", "recipient_key": recipient, "lifetime_seconds": 3_600});
        let (kind, params) = match self {
            Self::Snapshot => ("snapshot.save", json!({"name": "nightly"})),
            Self::Restore | Self::UndoneRestore => {
                let saved = lab.operate("snapshot.save", &json!({"name": "nightly"}));
                if self == Self::UndoneRestore {
                    lab.watcher()
                        .task_faults
                        .push(TaskFault::for_good("ResetRestore"));
                }
                (
                    "cluster.restore",
                    json!({"snapshot": saved["name"], "source": "local"}),
                )
            }
            Self::Rejoin => ("server.rejoin", rejoin()),
            Self::HopelessRejoin => {
                let id = lab.post("server.rejoin", &rejoin());
                lab.until("the new start", 10, |lab| {
                    lab.simulation.observer().tasks.contains("CheckK3s")
                });
                lab.watcher().operator = Some(Box::new(|host, now| {
                    host.stop_k3s_as_operator();
                    host.start_k3s_as_operator(now);
                }));
                return id;
            }
            Self::Upgrade => ("cluster.upgrade", json!({"release": RELEASES[0].0})),
            Self::IssueAccess => ("access.issue", access),
            Self::RevokeAccess => {
                lab.operate("access.issue", &access);
                ("access.revoke", json!({"everyone": true}))
            }
            Self::RotateKey => ("agent.rotate_key", json!({})),
            Self::VerifyBucket => ("s3.verify", bucket()),
            Self::Diagnose => ("diag.collect", json!({})),
            Self::Drain => ("node.drain", json!({"node": node})),
            Self::PreviewDrain => ("node.drain", json!({"node": node, "dry_run": true})),
            Self::Uncordon => ("node.drain", json!({"node": node, "uncordon": true})),
            Self::ForgetNode => {
                let gone: NodeName = "gone".parse().unwrap();
                let cluster = lab.simulation.cluster(&lab.cluster).unwrap();
                cluster
                    .lock()
                    .unwrap()
                    .report(&gone, lab.simulation.now())
                    .unwrap();
                ("node.forget", json!({"node": gone}))
            }
        };
        lab.post(kind, &params)
    }
}

pub(crate) fn rejoin() -> Value {
    json!({"server_url": "https://10.0.0.2:6443", "token": "canary-secret-token"})
}
