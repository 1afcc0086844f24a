//! Enums of all requests and responses, and [`read_reply`], which parses a response.
//!
//! This module classifies a response as successful, rejected with a code, or malformed (ANS-9), and
//! merges the requested retry delays (ANS-7). The agent decides how to react.

mod error_response;

use std::borrow::Cow;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use error_response::{ErrorResponse, RetryAfter};

use super::enroll::{EnrollRequest, EnrollResponse};
use super::operation::{EventsResponse, OperationEvents};
use super::rotate::{RotateKeyRequest, RotateKeyResponse};
use super::sync::{SyncReport, SyncResponse};
use crate::dialect::Dialect;
use crate::dialect::invalid_part::InvalidParts;
use crate::endpoint::{Endpoint, Route};
use crate::id::{OperationId, ReleaseVersion};
use crate::json::{self, JsonError};
use crate::limits::BODY_BYTES_MAX;
use crate::seal::{SecretPaths, find_unsealed_secret};
use crate::verified::SignedManifest;

/// A request of the portal protocol. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Request {
    /// `POST /enroll`.
    Enroll(Arc<EnrollRequest>),
    /// `POST /sync`.
    Sync(Arc<SyncReport>),
    /// `POST /operations/{id}/events`.
    Events {
        operation: OperationId,
        body: Arc<OperationEvents>,
    },
    /// `GET /releases/{version}/manifest`.
    Manifest(ReleaseVersion),
    /// `POST /rotate-key`.
    RotateKey(Arc<RotateKeyRequest>),
}

impl Request {
    pub fn endpoint(&self) -> Endpoint {
        match self {
            Self::Enroll(_) => Endpoint::Enroll,
            Self::Sync(_) => Endpoint::Sync,
            Self::Events { .. } => Endpoint::Events,
            Self::Manifest(_) => Endpoint::Manifest,
            Self::RotateKey(_) => Endpoint::RotateKey,
        }
    }

    pub fn method(&self) -> &'static str {
        self.endpoint().method()
    }

    /// The endpoint with its path parameters.
    pub fn route(&self) -> Route {
        match self {
            Self::Enroll(_) | Self::Sync(_) | Self::RotateKey(_) => Route::plain(self.endpoint()),
            Self::Events { operation, .. } => Route::events(operation.clone()),
            Self::Manifest(release) => Route::manifest(release.clone()),
        }
    }

    /// The path to request and sign (SIGN-2).
    pub fn path(&self, dialect: &Dialect) -> String {
        self.route().path(dialect)
    }

    /// Serializes the canonical body as compact, deterministic JSON. The body of a GET is empty.
    /// U+0000 is replaced with U+FFFD, because logs can contain it and some portals cannot store
    /// it.
    pub fn body(&self) -> Vec<u8> {
        let mut body = match self {
            Self::Enroll(request) => encode(request),
            Self::Sync(report) => encode(report),
            Self::Events { body, .. } => encode(body),
            Self::Manifest(_) => Vec::new(),
            Self::RotateKey(request) => encode(request),
        };
        let nuls: Vec<usize> = json::nuls(&body).collect();
        for offset in nuls {
            body[offset..][..6].copy_from_slice(br"\ufffd");
        }
        body
    }
}

/// The body of a successful response. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ResponseBody {
    /// The response to `POST /enroll`.
    Enroll(Arc<EnrollResponse>),
    /// The response to `POST /sync`.
    Sync(Arc<SyncResponse>),
    /// The response to `POST /operations/{id}/events`.
    Events(EventsResponse),
    /// The response to `GET /releases/{version}/manifest`, not yet verified.
    Manifest(Arc<SignedManifest>),
    /// The response to `POST /rotate-key`.
    RotateKey(RotateKeyResponse),
}

impl ResponseBody {
    pub fn endpoint(&self) -> Endpoint {
        match self {
            Self::Enroll(_) => Endpoint::Enroll,
            Self::Sync(_) => Endpoint::Sync,
            Self::Events(_) => Endpoint::Events,
            Self::Manifest(_) => Endpoint::Manifest,
            Self::RotateKey(_) => Endpoint::RotateKey,
        }
    }

    /// Serializes the body as compact JSON.
    pub fn to_json(&self) -> Vec<u8> {
        match self {
            Self::Enroll(response) => encode(response),
            Self::Sync(response) => encode(response),
            Self::Events(response) => encode(response),
            Self::Manifest(signed) => encode(signed),
            Self::RotateKey(response) => encode(response),
        }
    }
}

fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    let mut body = Vec::with_capacity(1024);
    serde_json::to_writer(&mut body, message).expect("wire types always serialize");
    body
}

/// A parsed response.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Reply {
    /// A 200 with a valid body for the endpoint.
    Done(ResponseBody),
    /// Any other status, with the details that could be parsed.
    Refused(ErrorResponse),
    /// A 200 with an invalid body, all of which is ignored (ANS-9).
    Broken {
        /// The status: 200, or another success status of the dialect.
        status: u16,
        why: BrokenBody,
    },
}

/// The reason that the body of a successful response is invalid (ANS-9).
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum BrokenBody {
    /// The body exceeds the size limit (WIRE-2).
    #[error("the body has {0} bytes; at most {BODY_BYTES_MAX} are read")]
    TooLarge(usize),
    /// The body is not valid JSON or has the wrong shape.
    #[error("{0}")]
    Json(#[from] JsonError),
    /// A secret was sent in plaintext (SEAL-2).
    #[error("{field} is a secret that is not sealed")]
    UnsealedSecret {
        /// The path of the secret's field.
        field: String,
    },
    /// The endpoint belongs to the check-in protocol.
    #[error("{endpoint} is not an endpoint of the portal protocol")]
    Endpoint { endpoint: Endpoint },
}

/// Parses a response. Header names are case-insensitive. Never panics, even on malformed input.
///
/// For a 200, or another success status of the dialect, only the body matters and the content type
/// is ignored. The document in a sync response stays unparsed.
///
/// For any other status, the error code is read only if the content type is JSON or absent and the
/// body is a JSON object. Each field is parsed separately, so a malformed field does not affect the
/// others (WIRE-4).
pub fn read_reply(
    dialect: &Dialect,
    endpoint: Endpoint,
    status: u16,
    headers: &[(&str, &[u8])],
    body: &[u8],
) -> Reply {
    if status != 200 && !dialect.success_statuses(endpoint).contains(&status) {
        return Reply::Refused(error_response::read(dialect, status, headers, body));
    }
    match canonical_body(dialect, endpoint, status, body)
        .and_then(|(body, invalid)| parse_success(endpoint, &body, invalid))
    {
        Ok(response) => Reply::Done(response),
        Err(error) => Reply::Broken { status, why: error },
    }
}

/// The canonical form of a successful response. The size limit applies to the bytes on the wire.
pub(super) fn canonical_body<'a>(
    dialect: &Dialect,
    endpoint: Endpoint,
    status: u16,
    body: &'a [u8],
) -> Result<(Cow<'a, [u8]>, InvalidParts), BrokenBody> {
    if body.len() > BODY_BYTES_MAX {
        return Err(BrokenBody::TooLarge(body.len()));
    }
    if endpoint == Endpoint::Sync && dialect.success_statuses(endpoint).contains(&status) {
        return Ok(dialect.sync_response_to_canonical(body)?);
    }
    let (_, body) = dialect.response_to_canonical(endpoint, status, body)?;
    Ok((body, InvalidParts::default()))
}

pub(super) fn parse_success(
    endpoint: Endpoint,
    body: &[u8],
    invalid: InvalidParts,
) -> Result<ResponseBody, BrokenBody> {
    match endpoint {
        Endpoint::Enroll => read_body(body, EnrollResponse::SECRETS)
            .map(|response| ResponseBody::Enroll(Arc::new(response))),
        Endpoint::Sync => {
            let mut response = read_body(body, &[])?;
            invalid.attach(&mut response);
            Ok(ResponseBody::Sync(Arc::new(response)))
        }
        Endpoint::Events => read_body(body, &[]).map(ResponseBody::Events),
        Endpoint::Manifest => {
            read_body(body, &[]).map(|signed| ResponseBody::Manifest(Arc::new(signed)))
        }
        Endpoint::RotateKey => read_body(body, &[]).map(ResponseBody::RotateKey),
        Endpoint::CheckIn => Err(BrokenBody::Endpoint { endpoint }),
    }
}

fn read_body<T: DeserializeOwned>(body: &[u8], secrets: SecretPaths) -> Result<T, BrokenBody> {
    json::parse(body).map_err(|error| {
        let unsealed_field = match error {
            JsonError::Syntax(_) => None,
            JsonError::Shape { .. } => {
                find_unsealed_secret(&serde_json::from_slice(body).unwrap_or_default(), secrets)
            }
        };
        match unsealed_field {
            Some(field) => BrokenBody::UnsealedSecret { field },
            None => BrokenBody::Json(error),
        }
    })
}
