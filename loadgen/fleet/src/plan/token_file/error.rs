//! The errors of a token file. None quotes a value, which might be a token.
//!
//! Each `hint` is a clause that names an invisible character in the input, and is empty if there is
//! none.

use super::{Position, RECORD_BYTES_MAX};

const FORMAT: &str = "expected JSON lines, a JSON array or CSV with the fields token, cluster_id \
                      and node_name, and optionally server_id and boot_image_sha256";

#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenFileError {
    #[error("it contains no tokens")]
    Empty,
    #[error("{position}: {source}")]
    Field {
        position: Position,
        source: FieldError,
    },
    #[error("{position}: `token` contains the invisible character {character}; remove it")]
    InvisibleInToken {
        position: Position,
        character: String,
    },
    #[error("{position}: the record is longer than {} KiB; {FORMAT}", RECORD_BYTES_MAX / 1024)]
    RecordTooLong { position: Position },
    #[error("{position}: invalid JSON; {FORMAT}")]
    InvalidJson { position: Position },
    #[error("line {line}, column {column}: invalid JSON{hint}; {FORMAT}")]
    JsonSyntax {
        line: usize,
        column: usize,
        hint: String,
    },
    #[error("line 1: neither JSON nor a CSV header with a `token` column{hint}; {FORMAT}")]
    UnknownFormat { hint: String },
    #[error("there are two `{name}` columns; remove one")]
    DuplicateColumn { name: &'static str },
    #[error("{position}: two keys mean `{name}`; remove one")]
    DuplicateKey { position: Position, name: String },
    #[error("{position}: a quote after a space does not keep its cell together; remove the space")]
    SpaceBeforeQuote { position: Position },
    /// An error in a CSV row, which an invisible character in the header may have caused.
    #[error("{error}{hint}")]
    CsvRow {
        error: Box<TokenFileError>,
        hint: String,
    },
    #[error(transparent)]
    Duplicate(#[from] DuplicateError),
}

/// A field of one token is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FieldError {
    #[error("`{name}` is missing{hint}; {FORMAT}")]
    Missing { name: &'static str, hint: String },
    #[error("`{name}` is invalid{hint}; expected {expected}")]
    Invalid {
        name: &'static str,
        expected: &'static str,
        hint: String,
    },
}

/// Two entries have the same token or the same node. `first` and `second` describe their positions.
#[derive(Debug, thiserror::Error)]
#[error("{second} repeats the {field} of {first}; each agent needs its own")]
pub(crate) struct DuplicateError {
    pub(super) field: &'static str,
    pub(super) first: String,
    pub(super) second: String,
}
