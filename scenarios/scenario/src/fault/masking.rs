//! Decides whether one fault hides another in the same response.

use super::catalog::{Cut, Document, Fault, Http, Json};
use super::properties::ResponseChange;

impl Fault {
    /// Whether this fault makes `other` unobservable when both affect the same request.
    pub(super) fn masks(&self, other: &Self) -> bool {
        self.response_change().discards(other.response_change()) || self.overwrites(other)
    }

    /// Whether this fault removes, undoes or overwrites the very header or value that `other`
    /// changes.
    fn overwrites(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Problem(problem), Self::Json(_)) => problem.empty,
            (Self::Document(first), Self::Document(second)) => matches!(
                (first, second),
                (Document::Stale, Document::Ahead)
                    | (Document::Ahead, Document::Stale)
                    | (Document::ClearSecret, Document::OtherKey)
                    | (Document::OtherKey, Document::ClearSecret)
            ),
            (Self::Snapshot(_), Self::Snapshot(_))
            | (Self::Manifest(_), Self::Manifest(_))
            | (Self::ContentType(_), Self::ContentType(_))
            | (Self::Json(Json::Empty), Self::Json(_))
            | (Self::Http(Http::NoDate), Self::DateOffsetMs(_))
            | (Self::Framing(_), Self::Framing(_) | Self::Http(Http::Chunked)) => true,
            _ => false,
        }
    }
}

impl ResponseChange {
    /// Whether the part that `other` changes is never sent after this change.
    fn discards(self, other: Self) -> bool {
        let is_replaced = matches!(self, Self::ProtocolError | Self::ProxyResponse);
        let is_unsent = matches!(self, Self::Cut(Cut::Before | Cut::After));
        match other {
            Self::Processing => false,
            Self::ProtocolError
            | Self::ProxyResponse
            | Self::Document
            | Self::Operation
            | Self::Manifest
            | Self::Snapshot => is_unsent || is_replaced,
            Self::Encoding => is_unsent || self == Self::ProxyResponse,
            Self::None | Self::Delivery | Self::AnyValue | Self::Cut(_) => is_unsent,
        }
    }
}
