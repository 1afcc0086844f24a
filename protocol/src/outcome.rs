//! The possible outcomes of a request.
//!
//! The set is closed, so tables of outcomes have a fixed size and need no "other error" entry.
//! Protocol errors are distinguished by code, not only by status. The agent's engine decides how to
//! react to an outcome.

use std::borrow::Cow;
use std::fmt;

use crate::checkin;
use crate::pbx::call::Reply;
use crate::problem::ProblemCode;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::label::{Label, as_name};

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// 200 with a valid body.
    Ok,
    /// 304 in the check-in protocol: nothing has changed. This is a success.
    NotModified,
    /// 200 whose body was short, not JSON or of the wrong shape.
    // Here and in the other variants, an "answer" is an HTTP response.
    BrokenAnswer,
    /// A status from 300 to 399, except 304 to a check-in; a redirect is never followed (WIRE-3).
    Status3xx,
    /// A 4xx status without a protocol error code, so not from the portal itself.
    Status4xx,
    /// A 5xx status without a protocol error code, so not from the portal itself.
    Status5xx,
    /// Any other status: 1xx, a 2xx that is not 200, 600 and up.
    StatusOther,
    /// The portal's host name did not resolve.
    Dns,
    /// The connection was refused.
    ConnectRefused,
    /// Connecting failed for another reason.
    ConnectOther,
    /// No source port was available (`EADDRNOTAVAIL`). This is a limit of the generator, not the
    /// portal.
    ClientPorts,
    /// No file descriptor was available (`EMFILE`, `ENFILE`). This is a limit of the generator, not
    /// the portal.
    ClientFiles,
    /// The TLS handshake failed.
    Tls,
    /// The connection, or the request's HTTP/2 stream, was reset after the request had begun.
    Reset,
    /// The connection closed during the response, or before it on a new connection.
    ClosedEarly,
    /// A reused connection closed before the first response byte. This is the keep-alive race, as
    /// with a 30 s poll interval and a 30 s idle timeout, and is not caused by the request.
    StaleConnection,
    /// The response exceeded the limit of WIRE-2, and the rest was not read.
    AnswerTooLarge,
    /// Connecting exceeded the timeout of WIRE-7.
    TimedOutConnect,
    /// The response was not complete within the timeout of WIRE-7.
    TimedOutAnswer,
    /// The run ended while the request was in flight.
    Aborted,
    /// The portal responded with a protocol error code.
    Problem(ProblemCode),
}

/// The four classes of outcome, whose counts add up to the number of started requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// A response arrived, with any status.
    Answered,
    /// The connection could not be established or was lost.
    Transport,
    /// The request timed out.
    TimedOut,
    /// The run ended first.
    Aborted,
}

/// The outcomes without a code, in order, each with its name.
const WITHOUT_CODE: [(Outcome, &str); 20] = [
    (Outcome::Ok, "ok"),
    (Outcome::NotModified, "not_modified"),
    (Outcome::BrokenAnswer, "broken_answer"),
    (Outcome::Status3xx, "other_3xx"),
    (Outcome::Status4xx, "other_4xx"),
    (Outcome::Status5xx, "other_5xx"),
    (Outcome::StatusOther, "other_status"),
    (Outcome::Dns, "dns"),
    (Outcome::ConnectRefused, "connect_refused"),
    (Outcome::ConnectOther, "connect_other"),
    (Outcome::ClientPorts, "client_ports"),
    (Outcome::ClientFiles, "client_files"),
    (Outcome::Tls, "tls"),
    (Outcome::Reset, "reset"),
    (Outcome::ClosedEarly, "closed_early"),
    (Outcome::StaleConnection, "stale_connection"),
    (Outcome::AnswerTooLarge, "answer_too_large"),
    (Outcome::TimedOutConnect, "timed_out_connect"),
    (Outcome::TimedOutAnswer, "timed_out_answer"),
    (Outcome::Aborted, "aborted"),
];

impl Outcome {
    /// The number of outcomes.
    pub const COUNT: usize = WITHOUT_CODE.len() + ProblemCode::ALL.len();

    /// Every outcome, each at its [`index`](Label::index).
    pub const ALL: [Outcome; Self::COUNT] = {
        let mut all = [Outcome::Ok; Self::COUNT];
        let mut index = 0;
        while index < WITHOUT_CODE.len() {
            all[index] = WITHOUT_CODE[index].0;
            index += 1;
        }
        while index < Self::COUNT {
            all[index] = Outcome::Problem(ProblemCode::ALL[index - WITHOUT_CODE.len()]);
            index += 1;
        }
        all
    };

    /// The outcome of a portal response.
    pub const fn of(reply: &Reply) -> Outcome {
        match reply {
            Reply::Done(_) => Outcome::Ok,
            Reply::Broken { .. } => Outcome::BrokenAnswer,
            Reply::Refused(error) => match (error.status, error.code) {
                // Agents treat every 429 as rate limiting, including a proxy's.
                (429, _) => Outcome::Problem(ProblemCode::TooManyRequests),
                (_, Some(code)) => Outcome::Problem(code),
                // Only the check-in protocol has conditional requests.
                (304, None) => Outcome::Status3xx,
                (status, None) => Outcome::of_status(status),
            },
        }
    }

    /// The outcome of a Manager response. The Manager's error codes differ from the portal's and
    /// are ignored.
    pub const fn of_check_in(reply: &checkin::Reply) -> Outcome {
        match reply {
            checkin::Reply::NotModified => Outcome::NotModified,
            checkin::Reply::Snapshot { .. } => Outcome::Ok,
            checkin::Reply::Refused(error) if error.status == 200 => Outcome::BrokenAnswer,
            checkin::Reply::Refused(error) => Outcome::of_check_in_status(error.status),
        }
    }

    /// The outcome for a Manager's HTTP status. Only 429 maps to a portal error code.
    pub const fn of_check_in_status(status: u16) -> Outcome {
        match status {
            429 => Outcome::Problem(ProblemCode::TooManyRequests),
            _ => Outcome::of_status(status),
        }
    }

    /// The outcome of a response without a protocol error code.
    pub const fn of_status(status: u16) -> Outcome {
        match status {
            200 => Outcome::Ok,
            304 => Outcome::NotModified,
            300..=399 => Outcome::Status3xx,
            400..=499 => Outcome::Status4xx,
            500..=599 => Outcome::Status5xx,
            _ => Outcome::StatusOther,
        }
    }

    /// A one-line description. Returns `None` for protocol error codes, whose names are
    /// self-explanatory.
    pub const fn description(self) -> Option<&'static str> {
        Some(match self {
            Outcome::Ok => "200 with a valid body",
            Outcome::NotModified => "304 to a check-in: nothing has changed, which is a success",
            Outcome::BrokenAnswer => "200 whose body was short, not JSON or of the wrong shape",
            Outcome::Status3xx => "Another status from 300 to 399; a redirect is never followed",
            Outcome::Status4xx => {
                "A 4xx status without a protocol error code, from a proxy or a Manager"
            }
            Outcome::Status5xx => {
                "A 5xx status without a protocol error code, from a proxy or a Manager"
            }
            Outcome::StatusOther => "Any other status",
            Outcome::Dns => "The portal's name did not resolve",
            Outcome::ConnectRefused => "The connection was refused",
            Outcome::ConnectOther => "Connecting failed for another reason",
            Outcome::ClientPorts => "No source port was left: the generator's limit",
            Outcome::ClientFiles => "No file descriptor was left: the generator's limit",
            Outcome::Tls => "The TLS handshake failed",
            Outcome::Reset => "The connection was reset after the request had begun",
            Outcome::ClosedEarly => {
                "The connection closed during the response, or before it on a new connection"
            }
            Outcome::StaleConnection => "A reused connection closed before the first response byte",
            Outcome::AnswerTooLarge => "The response exceeded the size limit",
            Outcome::TimedOutConnect => "Connecting timed out",
            Outcome::TimedOutAnswer => "The response timed out",
            Outcome::Aborted => "The run ended first",
            Outcome::Problem(_) => return None,
        })
    }

    pub const fn class(self) -> Class {
        match self {
            Outcome::Ok
            | Outcome::NotModified
            | Outcome::BrokenAnswer
            | Outcome::Status3xx
            | Outcome::Status4xx
            | Outcome::Status5xx
            | Outcome::StatusOther
            | Outcome::Problem(_) => Class::Answered,
            Outcome::Dns
            | Outcome::ConnectRefused
            | Outcome::ConnectOther
            | Outcome::ClientPorts
            | Outcome::ClientFiles
            | Outcome::Tls
            | Outcome::Reset
            | Outcome::ClosedEarly
            | Outcome::StaleConnection
            | Outcome::AnswerTooLarge => Class::Transport,
            Outcome::TimedOutConnect | Outcome::TimedOutAnswer => Class::TimedOut,
            Outcome::Aborted => Class::Aborted,
        }
    }

    /// Whether the request succeeded. Only successes count as throughput.
    pub const fn is_success(self) -> bool {
        matches!(self, Outcome::Ok | Outcome::NotModified)
    }

    /// Whether it stands for many HTTP statuses, so that a person needs the real one instead.
    pub const fn is_status_class(self) -> bool {
        matches!(
            self,
            Outcome::Status3xx | Outcome::Status4xx | Outcome::Status5xx | Outcome::StatusOther
        )
    }

    /// Whether the portal counts the response under this same outcome. The other outcomes are proxy
    /// responses, damaged responses or missing responses.
    pub const fn is_portal_response(self) -> bool {
        matches!(
            self,
            Outcome::Ok | Outcome::NotModified | Outcome::Problem(_)
        )
    }

    /// Whether the portal may have received the request, and even responded, despite this outcome.
    pub const fn may_be_lost_response(self) -> bool {
        match self {
            Outcome::BrokenAnswer
            | Outcome::Reset
            | Outcome::ClosedEarly
            | Outcome::StaleConnection
            | Outcome::AnswerTooLarge
            | Outcome::TimedOutAnswer
            | Outcome::Aborted => true,
            // A status without a code comes from a proxy or from the portal's HTTP library. The
            // portal may still have responded, because a proxy can replace an error page.
            Outcome::Status3xx | Outcome::Status4xx | Outcome::Status5xx | Outcome::StatusOther => {
                true
            }
            Outcome::Ok
            | Outcome::NotModified
            | Outcome::Problem(_)
            | Outcome::Dns
            | Outcome::ConnectRefused
            | Outcome::ConnectOther
            | Outcome::ClientPorts
            | Outcome::ClientFiles
            | Outcome::Tls
            | Outcome::TimedOutConnect => false,
        }
    }
}

impl Label for Outcome {
    const NOUN: &'static str = "outcome";

    fn all() -> &'static [Self] {
        &Self::ALL
    }

    fn index(self) -> usize {
        match self {
            Outcome::Ok => 0,
            Outcome::NotModified => 1,
            Outcome::BrokenAnswer => 2,
            Outcome::Status3xx => 3,
            Outcome::Status4xx => 4,
            Outcome::Status5xx => 5,
            Outcome::StatusOther => 6,
            Outcome::Dns => 7,
            Outcome::ConnectRefused => 8,
            Outcome::ConnectOther => 9,
            Outcome::ClientPorts => 10,
            Outcome::ClientFiles => 11,
            Outcome::Tls => 12,
            Outcome::Reset => 13,
            Outcome::ClosedEarly => 14,
            Outcome::StaleConnection => 15,
            Outcome::AnswerTooLarge => 16,
            Outcome::TimedOutConnect => 17,
            Outcome::TimedOutAnswer => 18,
            Outcome::Aborted => 19,
            Outcome::Problem(code) => WITHOUT_CODE.len() + code as usize,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Outcome::Problem(code) => code.as_str(),
            _ => WITHOUT_CODE[self.index()].1,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.label())
    }
}

impl Serialize for Outcome {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        as_name::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Outcome {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        as_name::deserialize(deserializer)
    }
}

impl JsonSchema for Outcome {
    fn schema_name() -> Cow<'static, str> {
        "Outcome".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let labels: Vec<_> = Self::all().iter().map(|outcome| outcome.label()).collect();
        json_schema!({ "enum": labels })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::endpoint::Endpoint;

    use super::*;

    fn assert_dense<K: Label + fmt::Debug>() {
        let names: BTreeSet<&str> = K::all().iter().map(|l| l.label()).collect();
        assert_eq!(names.len(), K::all().len(), "two labels share a name");
        for (index, label) in K::all().iter().enumerate() {
            assert_eq!(label.index(), index, "{label:?}");
            assert_eq!(K::from_label(label.label()), Some(*label));
        }
    }

    #[test]
    fn indexes_are_dense_and_names_are_unique() {
        assert_dense::<Outcome>();
        assert_dense::<Endpoint>();
    }

    #[test]
    fn portal_response_is_never_a_lost_response() {
        for outcome in Outcome::ALL {
            assert!(
                !(outcome.is_portal_response() && outcome.may_be_lost_response()),
                "{outcome}"
            );
            if outcome.is_portal_response() {
                assert_eq!(outcome.class(), Class::Answered, "{outcome}");
            }
        }
    }

    #[test]
    fn maps_statuses_without_code() {
        let rows = [
            (100, "other_status"),
            (200, "ok"),
            (204, "other_status"),
            (301, "other_3xx"),
            (304, "not_modified"),
            (418, "other_4xx"),
            (502, "other_5xx"),
            (600, "other_status"),
        ];
        for (status, name) in rows {
            assert_eq!(Outcome::of_status(status).label(), name, "{status}");
        }
    }

    #[test]
    fn outcome_serializes_as_its_name() {
        for outcome in Outcome::ALL {
            let text = serde_json::to_string(&outcome).unwrap();
            assert_eq!(text, format!("\"{}\"", outcome.label()));
            assert_eq!(serde_json::from_str::<Outcome>(&text).unwrap(), outcome);
        }
        let error = serde_json::from_str::<Outcome>("\"okay\"").unwrap_err();
        assert!(
            error.to_string().contains("unknown outcome `okay`"),
            "{error}"
        );
    }
}
