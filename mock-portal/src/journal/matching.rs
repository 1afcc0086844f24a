//! Request filters, and the reasons why a request does not match one.
//!
//! [`Match`] is declared once, in the table below, and serves as JSON body fields, query parameters
//! and command-line options.

use std::borrow::Cow;

use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::problem::ProblemCode;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Entry, EntryKind};
use crate::control_api::calls::{Parameter, parameter};
use crate::control_api::error::ControlApiError;
use crate::control_api::parse::{Fields, Query, Shape};
use crate::journal::body::StoredBody;
use crate::journal::flag::Flag;

/// Declares [`Match`]. Each row has a condition's description, name, type, command-line value name
/// and environment variable.
macro_rules! conditions {
    ($(#[doc = $description:literal] $name:ident: $Type:ty, $value:literal, $variable:literal;)+) => {
        /// A request filter. All given conditions must match.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::Args)]
        #[serde(deny_unknown_fields)]
        pub struct Match {
            $(
                #[doc = $description]
                #[arg(long, value_name = $value, env = $variable)]
                #[serde(skip_serializing_if = "Option::is_none")]
                pub $name: Option<$Type>,
            )+
        }

        impl Match {
            /// The conditions as query parameters.
            pub(crate) const QUERY: &'static [Parameter] =
                &[$(parameter::<$Type>(stringify!($name), $description.trim_ascii())),+];
            /// The conditions as JSON fields.
            pub(crate) const MEMBERS: Fields = Fields(&[$((stringify!($name), Shape::Any)),+]);

            /// Parses the conditions from a query.
            pub(crate) fn read(query: &Query) -> Result<Self, ControlApiError> {
                Ok(Self { $($name: query.get(stringify!($name))?),+ })
            }
        }
    };
}

conditions! {
    /// Only requests that claim this agent ID.
    agent: AgentId, "ID", "MOCK_PORTAL_JOURNAL_AGENT";
    /// Only requests known to come from this node.
    node: NodeName, "NAME", "MOCK_PORTAL_JOURNAL_NODE";
    /// Only requests known to come from this cluster.
    cluster: ClusterId, "ID", "MOCK_PORTAL_JOURNAL_CLUSTER";
    /// Only requests to that endpoint.
    endpoint: Endpoint, "ENDPOINT", "MOCK_PORTAL_JOURNAL_ENDPOINT";
    /// Only requests with this outcome: an error code, ok or refused. Lost responses never match.
    code: CodeFilter, "CODE", "MOCK_PORTAL_JOURNAL_CODE";
    /// Only requests that were answered with that status.
    status: u16, "STATUS", "MOCK_PORTAL_JOURNAL_STATUS";
    /// Only requests rejected by a rule whose ID contains this, such as SIGN-3 or SIGN.
    rule: String, "RULE", "MOCK_PORTAL_JOURNAL_RULE";
    /// Only requests with this anomaly: unknown_members, overlapping, too_often or no_jitter.
    flag: Flag, "FLAG", "MOCK_PORTAL_JOURNAL_FLAG";
}

/// A filter on the outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodeFilter {
    /// A successful response, including 304 for a check-in.
    Ok,
    /// Any status of 400 or above, regardless of its source.
    Refused,
    /// An error response with this code.
    Code(ProblemCode),
}

impl CodeFilter {
    fn matches(self, kind: EntryKind) -> bool {
        let outcome_matches = match self {
            // An injected page may also have status 200.
            Self::Ok => kind.status < 400 && kind.rule.is_none(),
            Self::Refused => kind.status >= 400,
            Self::Code(expected) => kind.code == Some(expected),
        };
        outcome_matches && !kind.lost && !kind.in_flight
    }

    fn as_str(&self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Refused => "refused",
            Self::Code(code) => code.as_str(),
        }
    }
}

impl JsonSchema for CodeFilter {
    fn schema_name() -> Cow<'static, str> {
        "CodeFilter".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let code = generator.subschema_for::<ProblemCode>();
        json_schema!({"anyOf": [{"enum": ["ok", "refused"]}, code]})
    }
}

impl std::str::FromStr for CodeFilter {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "ok" => Ok(Self::Ok),
            "refused" => Ok(Self::Refused),
            code => code
                .parse()
                .map(Self::Code)
                .map_err(|error| format!("{error}; or ok, or refused")),
        }
    }
}

impl Serialize for CodeFilter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for CodeFilter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        name.parse().map_err(serde::de::Error::custom)
    }
}

/// Stands for the outcome of a request in flight.
const NOT_YET_KNOWN: &str = "not known yet: the request is in flight";

/// A condition that a request does not meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mismatch<'a> {
    /// The name of the condition.
    pub(super) condition: &'static str,
    /// The actual value, if any.
    pub(super) actual: Option<Cow<'a, str>>,
}

impl Mismatch<'_> {
    pub(super) fn into_owned(self) -> Mismatch<'static> {
        Mismatch {
            condition: self.condition,
            actual: self.actual.map(|actual| actual.into_owned().into()),
        }
    }
}

impl Match {
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        self.mismatches(entry).next().is_none()
    }

    /// Returns whether a request in flight does not match yet, but may when it ends.
    pub(super) fn is_undecided(&self, entry: &Entry) -> bool {
        let awaits_node = entry.body == StoredBody::Unread
            && matches!(entry.endpoint, Some(Endpoint::Enroll | Endpoint::CheckIn));
        let may_change = |mismatch: Mismatch<'_>| match mismatch.condition {
            "agent" | "endpoint" => false,
            "node" | "cluster" => awaits_node,
            _ => true,
        };
        !self.matches(entry) && self.mismatches(entry).all(may_change)
    }

    /// Returns whether an evicted request of this kind may have matched.
    pub(super) fn may_match(&self, kind: EntryKind) -> bool {
        self.kind_mismatches(kind).next().is_none()
    }

    /// Returns the conditions that `entry` does not meet.
    pub(super) fn mismatches<'a>(&self, entry: &'a Entry) -> impl Iterator<Item = Mismatch<'a>> {
        // The ignored fields are checked by `kind_mismatches`. The exhaustive pattern forces a new
        // condition into one of the two.
        let Self {
            agent,
            node,
            cluster,
            endpoint: _,
            code: _,
            status: _,
            rule: _,
            flag: _,
        } = self;
        let source = entry.node.as_ref();
        let source_mismatches = [
            compare("agent", agent.as_ref(), entry.agent.as_ref()),
            compare("node", node.as_ref(), source.map(|node| &node.name)),
            compare(
                "cluster",
                cluster.as_ref(),
                source.map(|node| &node.cluster),
            ),
        ];
        source_mismatches
            .into_iter()
            .flatten()
            .chain(self.kind_mismatches(entry.kind()))
    }

    fn kind_mismatches<'a>(&self, kind: EntryKind) -> impl Iterator<Item = Mismatch<'a>> + use<'a> {
        let Self {
            agent: _,
            node: _,
            cluster: _,
            endpoint,
            code,
            status,
            rule,
            flag,
        } = self;
        let rule_matches = |rule: &str| kind.rule.is_some_and(|violated| violated.contains(rule));
        let mismatch = |condition, is_met: bool, actual: Option<Cow<'a, str>>| {
            (!is_met).then_some(Mismatch { condition, actual })
        };

        [
            mismatch(
                "endpoint",
                endpoint.is_none_or(|endpoint| kind.endpoint == Some(endpoint)),
                kind.endpoint.map(|endpoint| endpoint.label().into()),
            ),
            mismatch(
                "code",
                code.is_none_or(|code| code.matches(kind)),
                Some(match kind.code {
                    _ if kind.in_flight => NOT_YET_KNOWN.into(),
                    _ if kind.lost => "no response".into(),
                    Some(code) => code.as_str().into(),
                    None if CodeFilter::Ok.matches(kind) => "ok".into(),
                    None => "none".into(),
                }),
            ),
            status.and_then(|status| {
                if kind.in_flight {
                    mismatch("status", false, Some(NOT_YET_KNOWN.into()))
                } else if status == kind.status {
                    None
                } else {
                    mismatch("status", false, Some(kind.status.to_string().into()))
                }
            }),
            mismatch(
                "rule",
                rule.as_deref().is_none_or(rule_matches),
                kind.rule.map(Into::into),
            ),
            mismatch(
                "flag",
                flag.is_none_or(|flag| kind.flags[flag as usize]),
                Some("another or none".into()),
            ),
        ]
        .into_iter()
        .flatten()
    }
}

fn compare<'a, T: PartialEq + AsRef<str>>(
    condition: &'static str,
    expected: Option<&T>,
    actual: Option<&'a T>,
) -> Option<Mismatch<'a>> {
    (expected.is_some() && expected != actual).then(|| Mismatch {
        condition,
        actual: actual.map(|actual| actual.as_ref().into()),
    })
}
