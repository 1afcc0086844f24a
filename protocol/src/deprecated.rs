//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

pub(crate) mod operation;

use crate::checkin::{Service, ServiceReport};
use crate::internal::{self, Daemon};

pub(crate) mod in_checkin {
    #[deprecated(since = "0.2.0", note = "use `CheckInErrorResponse`")]
    pub type Refusal = crate::checkin::CheckInErrorResponse;
    #[deprecated(since = "0.2.0", note = "use `SnapshotPartError`")]
    pub type PartRefused = crate::checkin::SnapshotPartError;
    #[deprecated(since = "0.2.0", note = "use `RESPONSE_BYTES_MAX`")]
    pub const ANSWER_BYTES_MAX: usize = crate::checkin::RESPONSE_BYTES_MAX;
    pub use crate::checkin::InvalidEntityTag as TagRefused;
}

pub(crate) mod in_checkin_reply {
    #[deprecated(since = "0.2.0", note = "use `CheckInErrorResponse`")]
    pub type Refusal = crate::checkin::CheckInErrorResponse;
}

pub(crate) mod in_checkin_snapshot {
    pub use crate::checkin::snapshot::PlaintextSecret as InClear;
    #[deprecated(since = "0.2.0", note = "use `SnapshotPartError`")]
    pub type PartRefused = crate::checkin::SnapshotPartError;
}

pub(crate) mod in_dialect {
    #[deprecated(since = "0.2.0", note = "use `InvalidDialectSetting`")]
    pub type DialectRefused = crate::dialect::InvalidDialectSetting;
}

pub(crate) mod in_endpoint {
    pub use crate::endpoint::RouteError as RouteRefusal;
}

pub(crate) mod in_hash {
    pub use crate::hash::InvalidHash as HashRefused;
}

pub(crate) mod in_id {
    #[deprecated(since = "0.2.0", note = "use `InvalidId`")]
    pub type IdRefused = crate::id::InvalidId;
    pub use crate::id::InvalidEnrollmentToken as TokenRefused;
}

pub(crate) mod in_json {
    pub use crate::json::JsonError as JsonRefusal;
}

pub(crate) mod in_pbx {
    #[deprecated(since = "0.2.0", note = "use `cache`")]
    pub mod again {
        pub use crate::pbx::cache::*;
    }
    pub use crate::pbx::UnsupportedProtocol as UnspokenProtocol;
}

pub(crate) mod in_pbx_call {
    #[deprecated(since = "0.2.0", note = "use `ErrorResponse`")]
    pub type Refusal = crate::pbx::call::ErrorResponse;
    pub use crate::pbx::call::ResponseBody as AnswerBody;
}

pub(crate) mod in_pbx_enroll {
    #[deprecated(since = "0.2.0", note = "use `EnrollResponse`")]
    pub type EnrollAnswer = crate::pbx::enroll::EnrollResponse;
}

pub(crate) mod in_pbx_operation {
    pub use crate::pbx::operation::InvalidEvents as EventsRefused;
    pub use crate::pbx::operation::ParamsError as ParamsRefusal;
    #[deprecated(since = "0.2.0", note = "use `EventsResponse`")]
    pub type EventsAnswer = crate::pbx::operation::EventsResponse;
}

pub(crate) mod in_pbx_rotate {
    #[deprecated(since = "0.2.0", note = "use `RotateKeyResponse`")]
    pub type RotateKeyAnswer = crate::pbx::rotate::RotateKeyResponse;
}

pub(crate) mod in_pbx_sync {
    #[deprecated(since = "0.2.0", note = "use `SyncResponse`")]
    pub type SyncAnswer = crate::pbx::sync::SyncResponse;
    pub use crate::pbx::sync::DocumentError as DocumentRefusal;
    pub use crate::pbx::sync::InvalidTimeOfDay as TimeOfDayRefused;
}

pub(crate) mod in_sign {
    #[deprecated(since = "0.2.0", note = "use `InvalidBase64`")]
    pub type Base64Refused = crate::sign::InvalidBase64;
}

pub(crate) mod in_time {
    pub use crate::time::InvalidTimestamp as TimeRefused;
}

impl crate::checkin::Report {
    /// Like [`Self::to_json`], with `postsrsd` listed before `postfix` as in the original agent.
    /// postsrsd is managed together with Postfix, so it is not a [`Service`].
    pub fn to_json_with_postsrsd(&self, postsrsd: &ServiceReport) -> Vec<u8> {
        let has_postfix = self.services.contains_key(&Service::Postfix);
        internal::Report::new(self, has_postfix.then_some((Daemon::Postsrsd, postsrsd))).to_json()
    }
}
