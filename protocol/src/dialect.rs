//! A portal's wire format, where it differs from the default. `docs/dialect.md` describes the file.
//!
//! The engines use one canonical form. Clients and the mock portal translate at the edge:
//! [`Dialect::to_wire`] before a body is signed or sent, and [`Dialect::to_canonical`] after its
//! signature was verified. A message that the dialect leaves unchanged is not parsed or copied.
//!
//! ```
//! use protocol::dialect::{Dialect, Message};
//!
//! let dialect: Dialect = serde_json::from_str(r#"{"field_naming": "camelCase"}"#).unwrap();
//! let wire = dialect.to_wire(Message::EventsResponse, br#"{"accepted_sequence":3}"#.to_vec());
//! assert_eq!(wire, br#"{"acceptedSequence":3}"#);
//! let canonical = dialect.to_canonical(Message::EventsResponse, &wire).unwrap();
//! assert_eq!(*canonical, *br#"{"accepted_sequence":3}"#);
//! ```
//!
//! With a bare `"{box}"` as the sealed form, an unencrypted secret that decodes to 48 bytes or more
//! is taken for a box, and is rejected because it does not open. A manifest's signature is verified
//! over the portal's bytes, and the payload is translated afterwards.

mod additions;
mod endpoints;
mod file;
mod format;
pub(crate) mod headers;
pub(crate) mod invalid_part;
mod location;
mod messages;
mod omissions;
mod plan;
pub(crate) mod requests;
mod signed;
mod tables;
mod target;
pub(crate) mod template;
mod translate;

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use self::file::DialectError;
pub use self::file::DialectFile;
use self::format::{Encoding, TimeFormat};
use self::headers::HeaderTemplate;
pub use self::headers::{HeaderField, HeaderValues, SignatureExtras};
pub use self::invalid_part::InvalidParts;
pub use self::messages::Message;
pub use self::requests::{LabelError, RequestMismatch};
pub use self::signed::SignedRequest;
use self::signed::SignedString;
pub use self::template::RequestValues;
use self::translate::{Mode, translate};
use crate::endpoint::Endpoint;
use crate::hash::Sha256Hex;
use crate::json::{self, JsonError};
use crate::limits::BODY_BYTES_MAX;
use crate::sign::{Signature, SigningPublicKey};
use crate::time::{Timestamp, UnixSeconds};

/// The length of a nonce, which has 128 bits.
const NONCE_HEX_DIGITS: usize = 32;

/// A validated dialect. `Default` is this protocol, and a clone is cheap.
///
/// Deserializing validates it. To learn which key is invalid, deserialize a [`DialectFile`] and use
/// `try_from`.
#[derive(Clone, Deserialize)]
#[serde(try_from = "DialectFile")]
pub struct Dialect(Arc<Compiled>);

struct Compiled {
    file: DialectFile,
    signed_string: SignedString,
    /// The path of the portal's base URL. It is not part of the file.
    url_prefix: String,
    headers: Vec<HeaderTemplate>,
    /// Indexed by [`Message`].
    plans: Vec<Option<plan::Scope>>,
    /// Empty unless the dialect adds to requests or omits from them.
    shapes: Vec<requests::RequestShape>,
}

/// An invalid dialect setting, with its key and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {member} = {value:?}: {why}")]
pub(crate) struct InvalidDialectSetting {
    /// The key in the dialect file.
    pub(crate) member: &'static str,
    pub(crate) value: String,
    /// The requirement that the value violates.
    pub(crate) why: &'static str,
}

impl Dialect {
    /// The prefix of every path, `/agent/v1` by default (SIGN-2). It is either empty, or begins
    /// with `/` and does not end with one.
    pub fn base_path(&self) -> &str {
        &self.0.file.base_path
    }

    /// The header with the agent's ID: `Pbx-Agent-Id` (SIGN-3). Header names are compared without
    /// case.
    pub fn header_agent_id(&self) -> &str {
        self.required_header(HeaderField::AgentId)
    }

    /// The header with the signature's timestamp: `Pbx-Timestamp` (SIGN-3).
    pub fn header_timestamp(&self) -> &str {
        self.required_header(HeaderField::Timestamp)
    }

    /// The header with the signature: `Pbx-Signature` (SIGN-3).
    pub fn header_signature(&self) -> &str {
        self.required_header(HeaderField::Signature)
    }

    /// The literal prefix of the signed bytes, empty by default (SIGN-2).
    pub fn signed_prefix(&self) -> &str {
        &self.0.file.signed_prefix
    }

    /// The error field that holds the error code: `code` (WIRE-4).
    pub fn member_code(&self) -> &str {
        &self.0.file.member_code
    }

    /// The error field that holds the portal's time: `portal_time` (WIRE-4).
    pub fn member_portal_time(&self) -> &str {
        &self.0.file.member_portal_time
    }

    /// The error field that holds the retry delay: `retry_after_seconds` (WIRE-4).
    pub fn member_retry_after_seconds(&self) -> &str {
        &self.0.file.member_retry_after_seconds
    }

    /// The content type of an error response.
    pub fn error_content_type(&self) -> &str {
        &self.0.file.error_content_type
    }

    /// The path after the base path, with `{id}` or `{version}` for its parameter, and any
    /// placeholders for the sender.
    pub fn path_template(&self, endpoint: Endpoint) -> &str {
        self.0.file.path(endpoint)
    }

    pub(crate) fn split_path(&self, endpoint: Endpoint) -> endpoints::Template<'_> {
        self.0.file.template(endpoint)
    }

    /// The statuses that mean success; at least one. A portal sends the first.
    pub fn success_statuses(&self, endpoint: Endpoint) -> &[u16] {
        let statuses = self.0.file.success_statuses.get(endpoint);
        statuses.map_or(&[200], Vec::as_slice)
    }

    /// The JSON Schema of a dialect file.
    pub fn schema() -> serde_json::Value {
        schemars::schema_for!(DialectFile).to_value()
    }
}

/// Signatures.
impl Dialect {
    /// The template of the signed string, without the prefix.
    pub fn signed_string(&self) -> &str {
        &self.0.file.signed_string
    }

    /// The bytes that a request's signature covers (SIGN-2). `{nonce}` and `{key_id}` are left
    /// empty.
    pub fn signed_bytes(&self, request: &SignedRequest<'_>) -> Vec<u8> {
        self.signed_bytes_with(request, &SignatureExtras::default())
    }
    pub fn signed_bytes_with(
        &self,
        request: &SignedRequest<'_>,
        extras: &SignatureExtras,
    ) -> Vec<u8> {
        self.0
            .signed_string
            .render(&self.0.file, &self.0.url_prefix, request, extras)
    }

    /// The dialect for a portal whose base URL has this path, which `{full_path}` includes.
    #[must_use]
    pub fn with_url_prefix(&self, prefix: &str) -> Self {
        if !self.needs_url_prefix(prefix) {
            return self.clone();
        }
        Self::compile(self.0.file.clone(), prefix).expect("this file has been compiled before")
    }

    /// Whether [`Self::with_url_prefix`] would change signatures.
    pub fn needs_url_prefix(&self, prefix: &str) -> bool {
        self.0.url_prefix != prefix && self.0.signed_string.has_full_path()
    }

    /// The extra values with which an agent signs a request.
    pub fn signature_extras(
        &self,
        request: &SignedRequest<'_>,
        key: &SigningPublicKey,
    ) -> SignatureExtras {
        let mut extras = SignatureExtras::default();
        if self.header_with(HeaderField::KeyId).is_some() {
            extras.key_id = key.key_id().to_string();
        }
        if self.header_with(HeaderField::BodyHash).is_some() {
            let hash = Sha256Hex::of(request.body);
            extras.body_hash = self.0.file.body_hash_encoding.encode(hash.as_bytes());
        }
        if self.header_with(HeaderField::Nonce).is_some() {
            // An agent never signs the same request twice (SIGN-5), so this is unique without a
            // random source.
            let key_and_request =
                [key.to_string().into_bytes(), self.signed_bytes(request)].concat();
            extras.nonce = Sha256Hex::of(&key_and_request).to_string();
            extras.nonce.truncate(NONCE_HEX_DIGITS);
        }
        extras
    }
    pub fn signature_headers(&self) -> &[HeaderTemplate] {
        &self.0.headers
    }
    pub fn header_with(&self, field: HeaderField) -> Option<&HeaderTemplate> {
        self.0.headers.iter().find(|it| it.has(field))
    }

    /// Extracts a field from the header that `line` finds by its name.
    pub fn header_field<'a>(
        &self,
        field: HeaderField,
        line: impl FnOnce(&str) -> Option<&'a str>,
    ) -> Option<&'a str> {
        let header = self.header_with(field)?;
        header.read(field, line(header.name())?)
    }

    fn required_header(&self, field: HeaderField) -> &str {
        self.header_with(field)
            .expect("the field has a default header")
            .name()
    }

    /// The name of the timestamp header's format, as in a dialect file.
    pub fn header_time_format(&self) -> &'static str {
        self.0.file.header_time_format.as_str()
    }

    /// The name of the format of times in bodies, as in a dialect file.
    pub fn body_time_format(&self) -> &'static str {
        self.0.file.body_time_format.as_str()
    }

    /// The value of the timestamp header.
    pub fn format_timestamp(&self, at: UnixSeconds) -> String {
        let ms = at.0.saturating_mul(1000);
        match self.0.file.header_time_format {
            TimeFormat::UnixSeconds => at.to_string(),
            TimeFormat::UnixMilliseconds => ms.to_string(),
            TimeFormat::Rfc3339 => {
                Timestamp::from_unix_ms(ms.try_into().unwrap_or(i64::MAX)).to_string()
            }
        }
    }

    /// Parses the timestamp header, and rounds down to seconds.
    pub fn parse_timestamp(&self, text: &str) -> Option<UnixSeconds> {
        let seconds = match self.0.file.header_time_format {
            TimeFormat::UnixSeconds => return UnixSeconds::parse(text),
            TimeFormat::UnixMilliseconds => {
                let ms: u64 = text.parse().ok()?;
                // Parsing also accepts a sign and leading zeros, which are not allowed here.
                if ms.to_string() != text {
                    return None;
                }
                ms / 1000
            }
            TimeFormat::Rfc3339 => text
                .parse::<Timestamp>()
                .ok()?
                .unix_seconds()
                .try_into()
                .ok()?,
        };
        // Every format has the same valid range (KEY-2).
        UnixSeconds::parse(&seconds.to_string())
    }

    /// The name of the signature's encoding, as in a dialect file.
    pub fn signature_encoding(&self) -> &'static str {
        self.0.file.signature_encoding.as_str()
    }

    /// The value of the signature header.
    pub fn format_signature(&self, signature: &Signature) -> String {
        self.0.file.signature_encoding.encode(&signature.0)
    }

    /// Parses the signature header. Each signature has only one valid encoding.
    pub fn parse_signature(&self, text: &str) -> Option<Signature> {
        let bytes = Encoding::decode(self.0.file.signature_encoding, text)?;
        bytes.try_into().ok().map(Signature)
    }
}

/// Bodies.
impl Dialect {
    fn plan(&self, message: Message) -> Option<&plan::Scope> {
        self.0.plans[message as usize].as_ref()
    }

    /// Whether the wire form of a message differs from its canonical form.
    pub fn translates(&self, message: Message) -> bool {
        self.plan(message).is_some() || self.body_shape(message).is_some()
    }

    /// Translates a canonical message. Invalid parts, such as duplicate fields or plaintext
    /// secrets, stay invalid. A request loses the fields of `[omit]`, but does not gain those of
    /// `[add]`, which depend on its sender.
    pub fn to_wire(&self, message: Message, canonical: Vec<u8>) -> Vec<u8> {
        let canonical = self.without_omitted(message, canonical);
        let translated = self.plan(message).and_then(|plan| {
            let text = std::str::from_utf8(&canonical).ok()?;
            translate(plan, text, Mode::Write, None).ok()?
        });
        translated.unwrap_or(canonical)
    }

    /// Translates a received message. The result still has to be parsed with [`json::parse`]. A
    /// request loses the fields of `[add]`, and gets substitutes for those of `[omit]`.
    ///
    /// # Errors
    /// If the message needs translating and is too large, is not strict JSON (KEY-2), has a value
    /// in the wrong format, or has the canonical spelling of a renamed field, or has an omitted
    /// field.
    pub fn to_canonical<'a>(
        &self,
        message: Message,
        wire: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, JsonError> {
        let mode = match message {
            Message::Error => Mode::ReadError,
            _ => Mode::Read,
        };
        self.read(message, wire, mode, None)
    }

    /// Translates a sync response for an agent. An error in the document or the operation is
    /// returned separately, because it fails only that part (WIRE-5).
    ///
    /// # Errors
    /// As [`Self::to_canonical`], for the rest of the response.
    pub fn sync_response_to_canonical<'a>(
        &self,
        wire: &'a [u8],
    ) -> Result<(Cow<'a, [u8]>, InvalidParts), JsonError> {
        let mut invalid = InvalidParts::default();
        let body = self.read(Message::SyncResponse, wire, Mode::Read, Some(&mut invalid))?;
        Ok((body, invalid))
    }

    fn read<'a>(
        &self,
        message: Message,
        wire: &'a [u8],
        mode: Mode,
        invalid: Option<&mut InvalidParts>,
    ) -> Result<Cow<'a, [u8]>, JsonError> {
        if !self.translates(message) {
            return Ok(wire.into());
        }
        if wire.len() > BODY_BYTES_MAX {
            return Err(JsonError::Shape {
                path: String::new(),
                why: format!("{} bytes; the limit is {BODY_BYTES_MAX}", wire.len()),
            });
        }
        let rename = |body: &[u8]| match self.plan(message) {
            Some(plan) => translate(plan, json::scan(body)?.as_str(), mode, invalid),
            None => Ok(None),
        };
        let translated = match self.body_shape(message) {
            Some(shape) => {
                // The added fields must be strict JSON too.
                json::scan(wire)?;
                shape.read(wire, rename)?
            }
            None => rename(wire)?,
        };
        Ok(translated.map_or(wire.into(), Cow::Owned))
    }

    /// Translates a request body, like [`Self::to_wire`].
    pub fn request_to_wire(&self, endpoint: Endpoint, canonical: Vec<u8>) -> Vec<u8> {
        match Message::request(endpoint) {
            Some(message) => self.to_wire(message, canonical),
            None => canonical,
        }
    }

    /// Translates a received request body.
    ///
    /// # Errors
    /// See [`Self::to_canonical`].
    pub fn request_to_canonical<'a>(
        &self,
        endpoint: Endpoint,
        wire: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, JsonError> {
        Message::request(endpoint)
            .map_or(Ok(wire.into()), |message| self.to_canonical(message, wire))
    }

    /// Translates the status and body of a received response. Every success becomes 200. An error
    /// body that is not JSON is returned unchanged.
    ///
    /// # Errors
    /// If a success cannot be [translated](Self::to_canonical), or the status is 200 and the
    /// dialect does not list it.
    pub fn response_to_canonical<'a>(
        &self,
        endpoint: Endpoint,
        status: u16,
        wire: &'a [u8],
    ) -> Result<(u16, Cow<'a, [u8]>), JsonError> {
        let expected = self.success_statuses(endpoint);
        match Message::response(endpoint) {
            None => Ok((status, wire.into())),
            Some(message) if expected.contains(&status) => {
                Ok((200, self.to_canonical(message, wire)?))
            }
            Some(_) if status == 200 => Err(JsonError::Shape {
                path: String::new(),
                why: format!(
                    "it came with HTTP 200, but the dialect's success_statuses are {expected:?}"
                ),
            }),
            Some(_) => Ok((
                status,
                self.to_canonical(Message::Error, wire)
                    .unwrap_or(wire.into()),
            )),
        }
    }
}

impl TryFrom<DialectFile> for Dialect {
    type Error = DialectError;

    fn try_from(file: DialectFile) -> Result<Self, DialectError> {
        Self::compile(file, "")
    }
}

impl Dialect {
    fn compile(file: DialectFile, url_prefix: &str) -> Result<Self, DialectError> {
        file.check()?;
        file.check_endpoints()?;
        let plans = plan::compile(&file)?;
        let shapes = requests::compile(&file)?;
        let has_query = shapes.iter().any(requests::RequestShape::has_query);
        let signed_string = SignedString::parse(&file, has_query)
            .map_err(|reason| DialectError::new(&["signed_string"], reason))?;
        Ok(Self(Arc::new(Compiled {
            plans,
            shapes,
            headers: headers::compile(&file)?,
            signed_string,
            url_prefix: url_prefix.to_owned(),
            file,
        })))
    }
}

impl Default for Dialect {
    fn default() -> Self {
        static DEFAULT: LazyLock<Dialect> = LazyLock::new(|| {
            let file = DialectFile::default();
            Dialect(Arc::new(Compiled {
                signed_string: SignedString::parse(&file, false)
                    .expect("the default template is valid"),
                headers: headers::compile(&file).expect("the default headers are valid"),
                plans: Message::ALL.iter().map(|_| None).collect(),
                shapes: Vec::new(),
                url_prefix: String::new(),
                file,
            }))
        });
        DEFAULT.clone()
    }
}

impl Serialize for Dialect {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.file.serialize(serializer)
    }
}

impl PartialEq for Dialect {
    fn eq(&self, other: &Self) -> bool {
        self.0.file == other.0.file
    }
}

impl Eq for Dialect {}

impl std::fmt::Debug for Dialect {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.file.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<Dialect, String> {
        serde_json::from_str(json).map_err(|error| error.to_string())
    }

    #[test]
    fn omitted_keys_use_defaults() {
        assert_eq!(parse("{}").unwrap(), Dialect::default());
        let other = parse(r#"{"base_path": "", "header_signature": "X-Sig"}"#).unwrap();
        assert_eq!((other.base_path(), other.header_signature()), ("", "X-Sig"));
        assert_eq!(other.header_timestamp(), "Pbx-Timestamp");
        assert_eq!(
            parse(&serde_json::to_string(&other).unwrap()).unwrap(),
            other
        );
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        for (json, expected) in [
            (r#"{"base_pth": "/x"}"#, "base_pth"),
            (r#"{"base_path": "agent"}"#, "base_path"),
            (r#"{"base_path": "/agent/"}"#, "base_path"),
            (r#"{"base_path": "/agent?x"}"#, "base_path"),
            (
                r#"{"header_timestamp": "Pbx Timestamp"}"#,
                "header_timestamp",
            ),
            (r#"{"header_timestamp": "pbx-signature"}"#, "another header"),
            (r#"{"member_code": "detail"}"#, "member_code"),
            (r#"{"member_code": "portal_time"}"#, "another field"),
        ] {
            let error = parse(json).unwrap_err();
            assert!(error.contains(expected), "{json}: {error}");
        }
    }
}
