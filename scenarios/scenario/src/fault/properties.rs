//! Describes each kind of fault once. Other code asks the description instead of listing faults.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;

use super::catalog::{Bit, Clock, Cut, Fault, Json, RetryAfter};
use super::effects::Symptom;
use crate::format::form::Keyed as _;
use crate::setup::node::Cost;
use crate::setup::share::Share;

/// The description of a fault. It has no default, so that a new fault needs a decision on every
/// field.
pub(crate) struct Properties<'a> {
    pub(crate) site: FaultSite,
    pub(crate) endpoints: Endpoints,
    pub(crate) change: ResponseChange,
    pub(crate) symptom: Symptom,
    pub(crate) time: TimeParameter<'a>,
}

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

/// The endpoints whose requests a fault can affect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoints {
    /// No restriction. This includes a request that matches no endpoint.
    All,
    Only(Endpoint),
    /// Those whose requests carry an agent ID, which enrollments and check-ins do not.
    WithIdentity,
    /// Those whose responses contain the portal's time.
    WithPortalTime,
}

/// The part of a response that a fault changes. It decides which faults hide each other.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ResponseChange {
    /// The fault is not injected into a request at the portal.
    None,
    /// The portal's handling of the request, before there is a response.
    Processing,
    /// One of the protocol's errors replaces the response.
    ProtocolError,
    /// A response without JSON, such as a proxy sends, replaces the response.
    ProxyResponse,
    Document,
    Operation,
    Manifest,
    Snapshot,
    /// The form of the JSON, or the value of a header.
    Encoding,
    /// The bytes on the connection, or their timing. An agent that accepts the response gets the
    /// original values.
    Delivery,
    /// The bytes on the connection, so that an agent may accept a changed value.
    AnyValue,
    /// The response ends at this point.
    Cut(Cut),
}

/// The parameter of a fault that is a random time, or that changes with the agents' tempo.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TimeParameter<'a> {
    None,
    /// A delay at the portal, which does not depend on the tempo.
    Latency(Cost),
    /// A delay on the node, which does.
    NodeDelay(Cost),
    RetryAfter(Option<&'a RetryAfter>),
    Clock(&'a Clock),
}

impl Fault {
    // Some callers run for each request and read one field. Inlining lets the compiler drop the
    // other fields.
    #[inline(always)]
    pub(crate) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Refuse => Properties {
                site: FaultSite::Connection,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::Unreachable,
                time: TimeParameter::None,
            },
            Self::Tls(_) => Properties {
                site: FaultSite::Connection,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::FailedHandshake,
                time: TimeParameter::None,
            },
            Self::Partition => Properties {
                site: FaultSite::Departure,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::Unreachable,
                time: TimeParameter::None,
            },
            Self::Revoke => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::WithIdentity,
                change: ResponseChange::Processing,
                symptom: Symptom::Revoked,
                time: TimeParameter::None,
            },
            Self::Pause => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Processing,
                symptom: Symptom::Withheld,
                time: TimeParameter::None,
            },
            Self::Delay(cost) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Processing,
                symptom: Symptom::Delayed(*cost),
                time: TimeParameter::Latency(*cost),
            },
            Self::Clock(clock) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Processing,
                symptom: Symptom::ClockSkew,
                time: TimeParameter::Clock(clock),
            },
            Self::Reset(cut) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Cut(*cut),
                symptom: Symptom::Disconnected(Outcome::Reset),
                time: TimeParameter::None,
            },
            Self::Close(cut) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Cut(*cut),
                symptom: Symptom::Disconnected(Outcome::ClosedEarly),
                time: TimeParameter::None,
            },
            Self::Hang(cut) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Cut(*cut),
                symptom: Symptom::Stalled,
                time: TimeParameter::None,
            },
            Self::Slow(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Delivery,
                symptom: Symptom::Trickled,
                time: TimeParameter::None,
            },
            // Unlike a flipped high bit, a flipped low bit can leave valid JSON.
            Self::FlipBit(Bit::OfByte(_)) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::AnyValue,
                symptom: Symptom::Corrupted,
                time: TimeParameter::None,
            },
            Self::FlipBit(Bit::Behind(_) | Bit::Anywhere) | Self::Framing(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Delivery,
                symptom: Symptom::Corrupted,
                time: TimeParameter::None,
            },
            Self::Http(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Delivery,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::Problem(problem) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::ProtocolError,
                symptom: Symptom::Problem(problem.code),
                time: TimeParameter::RetryAfter(problem.retry_after.as_ref()),
            },
            Self::Page(status) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::ProxyResponse,
                symptom: Symptom::Page(*status),
                time: TimeParameter::None,
            },
            Self::Redirect(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::ProxyResponse,
                symptom: Symptom::Redirected,
                time: TimeParameter::None,
            },
            Self::Json(Json::Milliseconds) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::WithPortalTime,
                change: ResponseChange::Encoding,
                symptom: Symptom::InvalidResponse,
                time: TimeParameter::None,
            },
            Self::ContentType(_) | Self::Json(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Encoding,
                symptom: Symptom::InvalidResponse,
                time: TimeParameter::None,
            },
            Self::DateOffsetMs(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::All,
                change: ResponseChange::Encoding,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::Document(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::Only(Endpoint::Sync),
                change: ResponseChange::Document,
                symptom: Symptom::InvalidResponse,
                time: TimeParameter::None,
            },
            Self::Operation(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::Only(Endpoint::Sync),
                change: ResponseChange::Operation,
                symptom: Symptom::InvalidResponse,
                time: TimeParameter::None,
            },
            Self::Manifest(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::Only(Endpoint::Manifest),
                change: ResponseChange::Manifest,
                symptom: Symptom::InvalidResponse,
                time: TimeParameter::None,
            },
            Self::Snapshot(_) => Properties {
                site: FaultSite::Request,
                endpoints: Endpoints::Only(Endpoint::CheckIn),
                change: ResponseChange::Snapshot,
                symptom: Symptom::InvalidResponse,
                time: TimeParameter::None,
            },
            Self::Task(_) | Self::K3s(_) | Self::Nginx(_) => Properties {
                site: FaultSite::Task,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::Crash(_) => Properties {
                site: FaultSite::Task,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::NodeDown,
                time: TimeParameter::None,
            },
            Self::BootDelay(cost) => Properties {
                site: FaultSite::Start,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::NodeDown,
                time: TimeParameter::NodeDelay(*cost),
            },
            Self::Fetch(_) => Properties {
                site: FaultSite::Fetch,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::Disk(_) => Properties {
                site: FaultSite::File,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::ApiDown => Properties {
                site: FaultSite::Api,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::Unhealthy => Properties {
                site: FaultSite::Pods,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::None,
                time: TimeParameter::None,
            },
            Self::NodeClock(clock) => Properties {
                site: FaultSite::NodeClock,
                endpoints: Endpoints::All,
                change: ResponseChange::None,
                symptom: Symptom::ClockSkew,
                time: TimeParameter::Clock(clock),
            },
        }
    }

    /// The fault's key in a scenario file, such as `reset`.
    pub fn name(&self) -> &'static str {
        self.key()
    }

    /// Where the fault is injected.
    pub fn site(&self) -> FaultSite {
        self.properties().site
    }

    /// Whether it is injected at a check-in host. All other node faults need a node of `pbx-agent`.
    pub fn is_at_host(&self) -> bool {
        matches!(self, Self::Nginx(_))
    }

    /// The part of a response that the fault changes.
    pub fn response_change(&self) -> ResponseChange {
        self.properties().change
    }

    /// The point at which the response is cut off, if this fault does so.
    pub fn cut(&self) -> Option<Cut> {
        match self.response_change() {
            ResponseChange::Cut(cut) => Some(cut),
            _ => None,
        }
    }

    /// The wrong clock, if the fault gives the portal or a node one.
    pub(crate) fn clock(&self) -> Option<&Clock> {
        match self.properties().time {
            TimeParameter::Clock(clock) => Some(clock),
            _ => None,
        }
    }

    /// The distribution of the delay, if the fault has one.
    pub(super) fn delay(&self) -> Option<Cost> {
        match self.properties().time {
            TimeParameter::Latency(cost) | TimeParameter::NodeDelay(cost) => Some(cost),
            _ => None,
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
            _ => None,
        }
    }

    /// Whether the fault can affect requests to `endpoint`. `None` is a request that matches no
    /// endpoint.
    pub(crate) fn applies_to(&self, endpoint: Option<Endpoint>) -> bool {
        match self.properties().endpoints {
            Endpoints::All => true,
            Endpoints::Only(only) => endpoint == Some(only),
            Endpoints::WithIdentity => {
                !matches!(endpoint, None | Some(Endpoint::Enroll | Endpoint::CheckIn))
            }
            Endpoints::WithPortalTime => {
                matches!(endpoint, Some(Endpoint::Enroll | Endpoint::Sync))
            }
        }
    }

    /// Whether the fault responds with HTTP 426.
    pub(super) fn is_upgrade_required(&self) -> bool {
        let required = ProblemCode::ProtocolTooOld;
        match self.properties().symptom {
            Symptom::Problem(code) => code == required,
            Symptom::Page(status) => status == u64::from(required.status()),
            _ => false,
        }
    }

    /// Whether injections are counted. Connections to a closed port cannot be.
    pub fn is_counted(&self) -> bool {
        *self != Self::Refuse
    }
}
