//! The table of invariants. The checkers, the scenario key `invariants` and the list in
//! `docs/rules.md` follow from it.
//!
//! Results store the numbers and summaries, and scenarios the numbers or names, so add a row only
//! at the end.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use self::Precondition::{Enrollments, Event, Operations, PbxAgents, Rejections, Secrets};
use self::Scope::{Agent, Node, Portal, Process};
use crate::judging::invariant::report::InvariantReport;
use crate::recording::run::timeline::Capability::{self, Document, Operation, Revoke};

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Definition {
    pub name: &'static str,
    pub scope: Scope,
    pub needs: Precondition,
    /// The short form of `meaning`, for results and messages.
    pub summary: &'static str,
    /// The exact rule, in Markdown.
    pub meaning: &'static str,
}

/// The subject of an invariant, which determines the runs that can check it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Any agent, simulated or a process.
    Agent,
    /// An agent on a simulated node. Requests alone do not show it.
    Node,
    /// An agent process.
    Process,
    Portal,
}

/// The part of a run without which an invariant has nothing to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    PbxAgents,
    Enrollments,
    Secrets,
    Operations,
    Rejections,
    /// A condition that the scenario file does not show, and the target's capability that brings it
    /// about.
    Event(&'static str, Option<Capability>),
}

impl Precondition {
    pub const fn text(self) -> &'static str {
        match self {
            PbxAgents => "`pbx` agents",
            Enrollments => "agents that enroll, or other steps that agents perform",
            Secrets => "a document with secrets",
            Operations => "an operation in the timeline",
            Rejections => "a revocation, or a fault that returns 401, in the timeline",
            Event(text, _) => text,
        }
    }

    pub const fn capability(self) -> Option<Capability> {
        match self {
            PbxAgents | Enrollments => None,
            Secrets => Some(Document),
            Operations => Some(Operation),
            Rejections => Some(Revoke),
            Event(_, capability) => capability,
        }
    }
}

macro_rules! invariants {
    ($($number:literal $variant:ident { $($fields:tt)* })*) => {
        /// A property that must hold throughout every run.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Invariant {
            $($variant = $number,)*
        }

        impl Invariant {
            /// In the order of their numbers, which start at 1.
            pub const ALL: [Self; [$($number),*].len()] = [$(Self::$variant),*];

            pub const fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)*
                    _ => None,
                }
            }

            pub const fn definition(self) -> &'static Definition {
                match self {
                    $(Self::$variant => &Definition { $($fields)* },)*
                }
            }
        }
    };
}

invariants! {
    1 StepsRecorded {
        name: "steps-recorded",
        scope: Node,
        needs: Enrollments,
        summary: "every step is recorded before it runs",
        meaning: "Each step is recorded before it runs.",
    }
    2 DestructiveOnce {
        name: "destructive-once",
        scope: Node,
        needs: Event("a destructive operation, such as `cluster.restore`", Some(Operation)),
        summary: "a destructive step is repeated only if it had not started",
        meaning: "A destructive step starts again only if the node shows that it never started.",
    }
    3 OneOperation {
        name: "one-operation",
        scope: Node,
        needs: Operations,
        summary: "one operation per cluster",
        meaning: "A cluster runs one operation at a time.",
    }
    4 RetryLimit {
        name: "retry-limit",
        scope: Agent,
        needs: Event("a request that is rejected with 400", None),
        summary: "no request is sent again after its third 400",
        meaning: "A request rejected with 400 is sent at most three times.",
    }
    5 StopWhenRejected {
        name: "stop-when-rejected",
        scope: Agent,
        needs: Rejections,
        summary: "a revoked agent sends one probe per boot, and a rejected token is not retried",
        meaning: "A revoked agent sends one request per start (ANS-4), and enrollment stops as ENR-7 requires.",
    }
    6 Pacing {
        name: "pacing",
        scope: Agent,
        needs: PbxAgents,
        summary: "sync intervals and backoffs stay within their bounds",
        meaning: "Healthy syncs are 25 to 35 s apart, other waits stay within their limits (ANS, SYNC-9, SYNC-10), and backoff \
            does not shrink while requests fail.",
    }
    7 VerifiedManifests {
        name: "verified-manifests",
        scope: Agent,
        needs: Event("a document that agents apply", Some(Document)),
        summary: "no task runs from an unverified manifest",
        meaning: "Documents, updates and upgrades act only on verified manifests.",
    }
    8 RestartWindow {
        name: "restart-window",
        scope: Node,
        needs: Event("a stop or start of k3s", Some(Document)),
        summary: "k3s restarts only in an operation or the maintenance window",
        meaning: "Only the running operation stops or starts k3s on its node, no other operation does so in its cluster, and \
            drop-in restarts stay in the maintenance window.",
    }
    9 NoSecretLeak {
        name: "no-secret-leak",
        scope: Agent,
        needs: Secrets,
        summary: "no secret appears in logs, state or requests",
        meaning: "No canary secret appears in a report, log, argument or state file.",
    }
    10 Convergence {
        name: "convergence",
        scope: Node,
        needs: Event("a document, and `loadgen sim`, which knows the time of the last fault", None),
        summary: "agents converge in time after the last fault",
        meaning: "After the last fault, a reachable agent applies the current generation within 330 s plus its task durations, \
            unless it is idle, obeys `Retry-After` or must not request the manifest again (ANS-2). It never returns to an \
            older generation.",
    }
    11 ResultsDelivered {
        name: "results-delivered",
        scope: Agent,
        needs: Operations,
        summary: "every operation result reaches the portal",
        meaning: "The portal has each finished operation's result exactly once.",
    }
    12 UniqueSignatures {
        name: "unique-signatures",
        scope: Agent,
        needs: PbxAgents,
        summary: "no signature is used twice within a boot",
        meaning: "No signature is used twice within one boot.",
    }
    13 SingleLeader {
        name: "single-leader",
        scope: Node,
        needs: Event("a change to a cluster's configuration", Some(Document)),
        summary: "only the leader changes a cluster's configuration",
        meaning: "Only the Lease holder changes the cluster's configuration, and never while another agent may lead (SYNC-6).",
    }
    14 DocumentContent {
        name: "document-content",
        scope: Portal,
        needs: Event("a document, and no fault that alters documents", Some(Document)),
        summary: "agents receive their own cluster's document and secrets",
        meaning: "A document is the one that was set for its cluster and generation, and no agent gets another cluster's \
            secrets.",
    }
    15 GenerationOrder {
        name: "generation-order",
        scope: Portal,
        needs: Event("a document, and no fault that alters documents", Some(Document)),
        summary: "generations only increase",
        meaning: "A changed document gets a higher generation, and no agent receives a lower one than before.",
    }
    16 OperationContent {
        name: "operation-content",
        scope: Portal,
        needs: Operations,
        summary: "an operation reaches only its target, unchanged",
        meaning: "An operation reaches only its cluster and target, with its kind, parameters and consent unchanged.",
    }
    17 AcknowledgedStored {
        name: "acknowledged-stored",
        scope: Portal,
        needs: Event("an operation or a report that the run can read back from the portal", Some(Operation)),
        summary: "the portal stores the events that it acknowledged",
        meaning: "The portal keeps the operations that it accepted, and the events, results and reports that it acknowledged.",
    }
    18 ValidRequests {
        name: "valid-requests",
        scope: Process,
        needs: Event("agent processes (--command or --builds)", None),
        summary: "agent processes send valid requests and keep running",
        meaning: "An agent keeps running, and its requests have the protocol's form and valid credentials.",
    }
    19 SecretOwners {
        name: "secret-owners",
        scope: Portal,
        needs: Event("a secret from the portal, and no fault that alters documents", None),
        summary: "a secret reaches only its own cluster, and only sealed",
        meaning: "A secret reaches only its own cluster, and only sealed. The servers of a cluster get the same join tokens.",
    }
    20 Revocation {
        name: "revocation",
        scope: Portal,
        needs: Event("a request from an agent that a `revoke` step has revoked", Some(Revoke)),
        summary: "the portal rejects a revoked agent",
        meaning: "The portal accepts no request of an agent that it has revoked.",
    }
    21 K3sSurvives {
        name: "k3s-survives",
        scope: Node,
        needs: Event("an operation that ends on a healthy node", Some(Operation)),
        summary: "no operation leaves a healthy node without k3s",
        meaning: "No operation leaves a node that was healthy without a running k3s, at its end or at a later start, unless its \
            undo was impossible too. None costs the other servers their quorum (OP-14).",
    }
    22 OperationQueue {
        name: "operation-queue",
        scope: Portal,
        needs: Event("an external portal, and operations that are queued through --control", Some(Operation)),
        summary: "a cluster's operations are offered in the order of its queue",
        meaning: "The portal offers a cluster's operations in the order in which they were queued, and offers the next one after \
            any final state.",
    }
    23 NoFlood {
        name: "no-flood",
        scope: Process,
        needs: Event("agent processes (--command or --builds)", None),
        summary: "agent processes send and print no flood",
        meaning: "An agent stays within the limits on its requests and output.",
    }
    24 OneCluster {
        name: "one-cluster",
        scope: Node,
        needs: Event("a `cluster.restore` that resets a server", Some(Operation)),
        summary: "one cluster never becomes two",
        meaning: "No server is reset while others serve its cluster with a quorum (OP-3), and a replaced cluster never gets one again (OP-15).",
    }
    25 WorkingData {
        name: "working-data",
        scope: Node,
        needs: Event("a `cluster.restore` or `server.rejoin`", Some(Operation)),
        summary: "working data is never replaced by data that does not work",
        meaning: "If k3s worked with its previous data or with the restored snapshot, it ends with data that works (OP-14).",
    }
}

impl Invariant {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    pub const fn number(self) -> u8 {
        self as u8
    }

    pub const fn name(self) -> &'static str {
        self.definition().name
    }

    /// A report without any check.
    pub fn empty_report(self) -> InvariantReport {
        InvariantReport {
            number: self.number(),
            name: self.definition().summary.to_owned(),
            owed: false,
            judged: 0,
            breaches: 0,
            broken: BTreeSet::new(),
        }
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
