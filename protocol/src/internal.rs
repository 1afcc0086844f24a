//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::checkin::report::{Daemon, INSECURE_TRANSPORT, Report};
pub use crate::dialect::headers::{HeaderField, HeaderTemplate, HeaderValues, SignatureExtras};
pub use crate::dialect::invalid_part::InvalidParts;
pub use crate::dialect::requests::{AddedValue, LabelError, RequestMismatch};
pub use crate::dialect::template::RequestValues;
pub use crate::facade::Unrepresentable;
pub use crate::key_file::{KeyFormatError, MOCK_KEY_HEADING, PemKey, key_file_text};
pub use crate::pbx::operation::kind::{DrainParams, Kind, OperationResult, Params};
pub use crate::string_enum::{StringEnum, UnknownValue, deserialize_string};
pub use crate::{released_enum, string_enum};
