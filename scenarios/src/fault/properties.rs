//! What each kind of fault affects: where it is injected, at which endpoints, and which other faults it hides.

use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;

use super::catalog::{Bit, Cut, Document, Fault, Http, Json};
use crate::format::form::Keyed as _;
use crate::setup::share::Share;

/// The place at which a fault is injected. It determines which keys of `when` apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultSite {
    /// A new connection to the portal, before the agent is known.
    Connection,
    /// A request at the portal, and its response.
    Request,
    /// A request as it leaves its node.
    Departure,
    /// A task of a node.
    Task,
    /// A binary or image that a node downloads.
    Fetch,
    /// A file that a node writes.
    File,
    /// A node's boot.
    Start,
    /// The Kubernetes API of a cluster, while the rule is active.
    Api,
    /// The workloads on a node, while the rule is active.
    Pods,
    /// A node's clock, while the rule is active.
    NodeClock,
}

impl FaultSite {
    /// Whether the fault is injected at a node, which a portal cannot do.
    pub fn is_at_node(self) -> bool {
        !matches!(self, Self::Connection | Self::Request)
    }

    /// Whether the fault is a continuous state instead of a series of countable events.
    pub(super) fn is_continuous(self) -> bool {
        matches!(self, Self::Api | Self::Pods | Self::NodeClock)
    }
}

impl Fault {
    /// Where the fault is injected.
    pub fn site(&self) -> FaultSite {
        match self {
            Self::Refuse | Self::Tls(_) => FaultSite::Connection,
            Self::Partition => FaultSite::Departure,
            Self::Task(_) | Self::Crash(_) | Self::K3s(_) => FaultSite::Task,
            Self::Fetch(_) => FaultSite::Fetch,
            Self::Disk(_) => FaultSite::File,
            Self::BootDelay(_) => FaultSite::Start,
            Self::ApiDown => FaultSite::Api,
            Self::Unhealthy => FaultSite::Pods,
            Self::NodeClock(_) => FaultSite::NodeClock,
            Self::Revoke
            | Self::Pause
            | Self::Delay(_)
            | Self::Reset(_)
            | Self::Close(_)
            | Self::Hang(_)
            | Self::Slow(_)
            | Self::FlipBit(_)
            | Self::Framing(_)
            | Self::Http(_)
            | Self::Problem(_)
            | Self::Page(_)
            | Self::Redirect(_)
            | Self::ContentType(_)
            | Self::Json(_)
            | Self::Clock(_)
            | Self::DateOffsetMs(_)
            | Self::Document(_)
            | Self::Operation(_)
            | Self::Manifest(_)
            | Self::Snapshot(_) => FaultSite::Request,
        }
    }

    /// The point at which the response is cut off, if this fault does so.
    pub fn cut(&self) -> Option<Cut> {
        match self {
            Self::Reset(cut) | Self::Close(cut) | Self::Hang(cut) => Some(*cut),
            Self::Refuse
            | Self::Revoke
            | Self::Pause
            | Self::Partition
            | Self::ApiDown
            | Self::Unhealthy
            | Self::Delay(_)
            | Self::Slow(_)
            | Self::FlipBit(_)
            | Self::Framing(_)
            | Self::Http(_)
            | Self::Tls(_)
            | Self::Problem(_)
            | Self::Page(_)
            | Self::Redirect(_)
            | Self::ContentType(_)
            | Self::Json(_)
            | Self::Clock(_)
            | Self::DateOffsetMs(_)
            | Self::Document(_)
            | Self::Operation(_)
            | Self::Manifest(_)
            | Self::Snapshot(_)
            | Self::Task(_)
            | Self::Crash(_)
            | Self::K3s(_)
            | Self::Fetch(_)
            | Self::Disk(_)
            | Self::BootDelay(_)
            | Self::NodeClock(_) => None,
        }
    }

    /// Resolves an `anywhere` position using `draw`, which is in `[0, 1)`. `None` if the fault has
    /// no random position.
    pub(super) fn with_random_position(&self, draw: f64) -> Option<Self> {
        let share = Share::new(draw)?;
        match self {
            Self::Reset(Cut::Anywhere) => Some(Self::Reset(Cut::Part(share))),
            Self::Close(Cut::Anywhere) => Some(Self::Close(Cut::Part(share))),
            Self::Hang(Cut::Anywhere) => Some(Self::Hang(Cut::Part(share))),
            Self::FlipBit(Bit::Anywhere) => Some(Self::FlipBit(Bit::Behind(share))),
            Self::Refuse
            | Self::Revoke
            | Self::Pause
            | Self::Partition
            | Self::ApiDown
            | Self::Unhealthy
            | Self::Delay(_)
            | Self::Reset(_)
            | Self::Close(_)
            | Self::Hang(_)
            | Self::Slow(_)
            | Self::FlipBit(_)
            | Self::Framing(_)
            | Self::Http(_)
            | Self::Tls(_)
            | Self::Problem(_)
            | Self::Page(_)
            | Self::Redirect(_)
            | Self::ContentType(_)
            | Self::Json(_)
            | Self::Clock(_)
            | Self::DateOffsetMs(_)
            | Self::Document(_)
            | Self::Operation(_)
            | Self::Manifest(_)
            | Self::Snapshot(_)
            | Self::Task(_)
            | Self::Crash(_)
            | Self::K3s(_)
            | Self::Fetch(_)
            | Self::Disk(_)
            | Self::BootDelay(_)
            | Self::NodeClock(_) => None,
        }
    }

    /// Whether this fault makes `other` unobservable when both affect the same request.
    pub(super) fn masks(&self, other: &Self) -> bool {
        let replaces_response =
            matches!(other, Self::Problem(_) | Self::Page(_) | Self::Redirect(_));
        let alters_content = matches!(
            other,
            Self::Document(_) | Self::Operation(_) | Self::Manifest(_) | Self::Snapshot(_)
        );
        let alters_encoding = matches!(
            other,
            Self::ContentType(_) | Self::Json(_) | Self::DateOffsetMs(_)
        );
        match (self, self.cut()) {
            // No response is sent, but faults that act before the response still take effect.
            (_, Some(Cut::Before | Cut::After)) => !matches!(
                other,
                Self::Revoke | Self::Pause | Self::Delay(_) | Self::Clock(_)
            ),
            (Self::Problem(problem), _) => {
                replaces_response
                    || alters_content
                    || (problem.empty && matches!(other, Self::Json(_)))
            }
            (Self::Page(_) | Self::Redirect(_), _) => {
                replaces_response || alters_content || alters_encoding
            }
            (Self::Snapshot(_), _) => matches!(other, Self::Snapshot(_)),
            (Self::Manifest(_), _) => matches!(other, Self::Manifest(_)),
            (Self::ContentType(_), _) => matches!(other, Self::ContentType(_)),
            (Self::Json(Json::Empty), _) => matches!(other, Self::Json(_)),
            // The second would undo or overwrite the first.
            (Self::Document(first), _) => matches!(
                (first, other),
                (Document::Stale, Self::Document(Document::Ahead))
                    | (Document::Ahead, Self::Document(Document::Stale))
                    | (Document::ClearSecret, Self::Document(Document::OtherKey))
                    | (Document::OtherKey, Self::Document(Document::ClearSecret))
            ),
            (Self::Http(Http::NoDate), _) => matches!(other, Self::DateOffsetMs(_)),
            (Self::Framing(_), _) => matches!(other, Self::Framing(_) | Self::Http(Http::Chunked)),
            (
                Self::Refuse
                | Self::Revoke
                | Self::Pause
                | Self::Partition
                | Self::ApiDown
                | Self::Unhealthy
                | Self::Delay(_)
                | Self::Reset(_)
                | Self::Close(_)
                | Self::Hang(_)
                | Self::Slow(_)
                | Self::FlipBit(_)
                | Self::Http(_)
                | Self::Tls(_)
                | Self::Json(_)
                | Self::Clock(_)
                | Self::DateOffsetMs(_)
                | Self::Operation(_)
                | Self::Task(_)
                | Self::Crash(_)
                | Self::K3s(_)
                | Self::Fetch(_)
                | Self::Disk(_)
                | Self::BootDelay(_)
                | Self::NodeClock(_),
                _,
            ) => false,
        }
    }

    /// The fault's key in a scenario file, such as `reset`.
    pub fn name(&self) -> &'static str {
        self.key()
    }

    /// Whether the fault can affect requests to `endpoint`. `None` is a request that matches no
    /// endpoint.
    pub(crate) fn applies_to(&self, endpoint: Option<Endpoint>) -> bool {
        match self {
            Self::Document(_) | Self::Operation(_) => endpoint == Some(Endpoint::Sync),
            Self::Manifest(_) => endpoint == Some(Endpoint::Manifest),
            Self::Snapshot(_) => endpoint == Some(Endpoint::CheckIn),
            // An agent that is enrolling has no identity to revoke.
            Self::Revoke => !matches!(endpoint, None | Some(Endpoint::Enroll | Endpoint::CheckIn)),
            // Only these responses contain the portal's time.
            Self::Json(Json::Milliseconds) => {
                matches!(endpoint, Some(Endpoint::Enroll | Endpoint::Sync))
            }
            Self::Refuse
            | Self::Pause
            | Self::Partition
            | Self::ApiDown
            | Self::Unhealthy
            | Self::Delay(_)
            | Self::Reset(_)
            | Self::Close(_)
            | Self::Hang(_)
            | Self::Slow(_)
            | Self::FlipBit(_)
            | Self::Framing(_)
            | Self::Http(_)
            | Self::Tls(_)
            | Self::Problem(_)
            | Self::Page(_)
            | Self::Redirect(_)
            | Self::ContentType(_)
            | Self::Json(_)
            | Self::Clock(_)
            | Self::DateOffsetMs(_)
            | Self::Task(_)
            | Self::Crash(_)
            | Self::K3s(_)
            | Self::Fetch(_)
            | Self::Disk(_)
            | Self::BootDelay(_)
            | Self::NodeClock(_) => true,
        }
    }

    /// Whether the fault responds with HTTP 426.
    pub(super) fn is_upgrade_required(&self) -> bool {
        let code = ProblemCode::ProtocolTooOld;
        match self {
            Self::Problem(problem) => problem.code == code,
            Self::Page(status) => *status == u64::from(code.status()),
            _ => false,
        }
    }

    /// Whether injections are counted. Connections to a closed port cannot be.
    pub fn is_counted(&self) -> bool {
        *self != Self::Refuse
    }
}
