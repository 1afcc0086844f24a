//! Which requests are meant, and what is not so about the others.
//!
//! [`Match`] is declared once, by the table below, for all its forms: a body's members, a query's, and the options of the
//! command line.

use std::borrow::Cow;

use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::problem::ProblemCode;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Entry, Flag, Kind};
use crate::control_api::Refusal;
use crate::control_api::calls::{Parameter, parameter};
use crate::control_api::reading::{Inside, Members, Query};

/// A condition a row: what it does, its name, its type, and its value's name and variable on the command line.
macro_rules! conditions {
    ($(#[doc = $does:literal] $name:ident: $Type:ty, $value:literal, $variable:literal;)+) => {
        /// A request filter. All given conditions must match.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::Args)]
        #[serde(deny_unknown_fields)]
        pub struct Match {
            $(
                #[doc = $does]
                #[arg(long, value_name = $value, env = $variable)]
                #[serde(skip_serializing_if = "Option::is_none")]
                pub $name: Option<$Type>,
            )+
        }

        impl Match {
            /// As members of a query.
            pub(crate) const QUERY: &'static [Parameter] =
                &[$(parameter::<$Type>(stringify!($name), $does.trim_ascii())),+];
            /// As members of an object.
            pub(crate) const MEMBERS: Members = Members(&[$((stringify!($name), Inside::Free)),+]);

            /// Reads it from a query.
            pub(crate) fn read(query: &Query) -> Result<Self, Refusal> {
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

/// An answer as it is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodeFilter {
    /// With what was asked for; a check-in also with 304.
    Ok,
    /// With any status from 400 on, whoever gave it.
    Refused,
    /// Refused with that code.
    Code(ProblemCode),
}

impl CodeFilter {
    fn takes(self, kind: Kind) -> bool {
        let is_it = match self {
            // A page in the portal's place may have a 200, too.
            Self::Ok => kind.status < 400 && kind.rule.is_none(),
            Self::Refused => kind.status >= 400,
            Self::Code(wanted) => kind.code == Some(wanted),
        };
        is_it && !kind.lost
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

    fn from_str(word: &str) -> Result<Self, String> {
        match word {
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
        let word = String::deserialize(deserializer)?;
        word.parse().map_err(serde::de::Error::custom)
    }
}

/// A condition that a request does not fulfil.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Unlike<'a> {
    /// Which one, by its name.
    pub(super) condition: &'static str,
    /// The actual value, if any.
    pub(super) came: Option<Cow<'a, str>>,
}

impl Unlike<'_> {
    pub(super) fn into_owned(self) -> Unlike<'static> {
        Unlike {
            condition: self.condition,
            came: self.came.map(|came| came.into_owned().into()),
        }
    }
}

impl Match {
    /// Whether a request is meant.
    pub(super) fn takes(&self, entry: &Entry) -> bool {
        self.unlike(entry).next().is_none()
    }

    /// Whether a request that was forgotten may have been meant.
    pub(super) fn may_take(&self, kind: Kind) -> bool {
        self.unlike_kind(kind).next().is_none()
    }

    /// The conditions that a request does not fulfil.
    pub(super) fn unlike<'a>(&self, entry: &'a Entry) -> impl Iterator<Item = Unlike<'a>> {
        // Those of its kind are judged below. A new condition has to go to one of the two.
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
        let from = entry.node.as_ref();
        let whose = [
            other("agent", agent.as_ref(), entry.agent.as_ref()),
            other("node", node.as_ref(), from.map(|node| &node.name)),
            other("cluster", cluster.as_ref(), from.map(|node| &node.cluster)),
        ];
        whose
            .into_iter()
            .flatten()
            .chain(self.unlike_kind(entry.kind()))
    }

    fn unlike_kind<'a>(&self, kind: Kind) -> impl Iterator<Item = Unlike<'a>> + use<'a> {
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
        let is_of = |rule: &str| kind.rule.is_some_and(|broken| broken.contains(rule));
        let unlike = |condition, fulfilled: bool, came: Option<Cow<'a, str>>| {
            (!fulfilled).then_some(Unlike { condition, came })
        };
        [
            unlike(
                "endpoint",
                endpoint.is_none_or(|endpoint| kind.endpoint == Some(endpoint)),
                kind.endpoint.map(|endpoint| endpoint.label().into()),
            ),
            unlike(
                "code",
                code.is_none_or(|code| code.takes(kind)),
                Some(match kind.code {
                    _ if kind.lost => "no response".into(),
                    Some(code) => code.as_str().into(),
                    None if CodeFilter::Ok.takes(kind) => "ok".into(),
                    None => "none".into(),
                }),
            ),
            status
                .filter(|status| *status != kind.status)
                .and_then(|_| unlike("status", false, Some(kind.status.to_string().into()))),
            unlike(
                "rule",
                rule.as_deref().is_none_or(is_of),
                kind.rule.map(Into::into),
            ),
            unlike(
                "flag",
                flag.is_none_or(|flag| kind.flags[flag as usize]),
                Some("another or none".into()),
            ),
        ]
        .into_iter()
        .flatten()
    }
}

fn other<'a, T: PartialEq + AsRef<str>>(
    condition: &'static str,
    wanted: Option<&T>,
    came: Option<&'a T>,
) -> Option<Unlike<'a>> {
    (wanted.is_some() && wanted != came).then(|| Unlike {
        condition,
        came: came.map(|came| came.as_ref().into()),
    })
}
