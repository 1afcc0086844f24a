//! The headers of a signed request (SIGN-3), as templates.

use std::borrow::Cow;

use super::file::{DialectError, DialectFile, is_header_name};
use super::format::Encoding;

/// Headers that the HTTP client sets or interprets.
const TRANSPORT_HEADERS: [&str; 15] = [
    "accept",
    "accept-encoding",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "user-agent",
];
/// Headers whose hash is base64, by RFC 9530 and RFC 3230.
const DIGEST_HEADERS: [&str; 3] = ["content-digest", "repr-digest", "digest"];
const HEADERS_MAX: usize = 16;

/// A value that a header can carry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderField {
    AgentId,
    Timestamp,
    Signature,
    Nonce,
    KeyId,
    BodyHash,
}

const PLACEHOLDERS: [(&str, HeaderField); 6] = [
    ("{agent_id}", HeaderField::AgentId),
    ("{timestamp}", HeaderField::Timestamp),
    ("{signature}", HeaderField::Signature),
    ("{nonce}", HeaderField::Nonce),
    ("{key_id}", HeaderField::KeyId),
    ("{body_sha256}", HeaderField::BodyHash),
];

/// The values that only some dialects send. Each is empty if the dialect does not.
#[derive(Debug, Clone, Default)]
pub struct SignatureExtras {
    pub nonce: String,
    pub key_id: String,
    pub body_hash: String,
}

/// The values for all headers of a request, in the dialect's formats.
#[derive(Debug, Clone, Copy)]
pub struct HeaderValues<'a> {
    pub agent_id: &'a str,
    pub timestamp: &'a str,
    pub signature: &'a str,
    pub extras: &'a SignatureExtras,
}

/// One header of a signed request.
#[derive(Debug)]
pub struct HeaderTemplate {
    name: String,
    template: String,
    prefix: String,
    fields: Vec<TemplateField>,
}

/// A placeholder in a template.
#[derive(Debug)]
struct TemplateField {
    field: HeaderField,
    /// The literal text that follows it.
    suffix: String,
}

/// The reason why a header's name or template is invalid.
#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error("there are more than {HEADERS_MAX} headers")]
    TooMany,
    #[error("it must be a header name")]
    InvalidName,
    #[error("{name} belongs to the HTTP client; use another name")]
    ReservedName { name: String },
    #[error("another header has that name")]
    DuplicateName,
    #[error("it must be one line of ASCII, without spaces at its ends")]
    InvalidText,
    #[error("unknown placeholder; use {}", PLACEHOLDERS.map(|(name, _)| name).join(", "))]
    UnknownPlaceholder,
    #[error("{placeholder} occurs twice in the headers; remove one")]
    DuplicatePlaceholder { placeholder: &'static str },
    #[error("the end of {placeholder} is ambiguous; put a separator such as ; after it")]
    AmbiguousEnd { placeholder: &'static str },
}

impl HeaderTemplate {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn template(&self) -> &str {
        &self.template
    }

    pub fn has(&self, field: HeaderField) -> bool {
        self.fields.iter().any(|it| it.field == field)
    }

    /// Whether the header has no placeholders.
    pub fn is_constant(&self) -> bool {
        self.fields.is_empty()
    }

    /// Whether the header is a single field, without any text.
    pub fn is_plain(&self) -> bool {
        self.prefix.is_empty() && matches!(&self.fields[..], [only] if only.suffix.is_empty())
    }

    pub fn write<'a>(&self, values: HeaderValues<'a>) -> Cow<'a, str> {
        let value = |field| match field {
            HeaderField::AgentId => values.agent_id,
            HeaderField::Timestamp => values.timestamp,
            HeaderField::Signature => values.signature,
            HeaderField::Nonce => &values.extras.nonce,
            HeaderField::KeyId => &values.extras.key_id,
            HeaderField::BodyHash => &values.extras.body_hash,
        };
        if self.is_plain() {
            value(self.fields[0].field).into()
        } else {
            let mut line = self.prefix.clone();
            for TemplateField { field, suffix } in &self.fields {
                line += value(*field);
                line += suffix;
            }
            line.into()
        }
    }

    /// Extracts a field, if the whole line fits the template.
    pub fn read<'a>(&self, wanted: HeaderField, line: &'a str) -> Option<&'a str> {
        let mut rest = line.strip_prefix(&self.prefix)?;
        let mut found = None;
        for (number, TemplateField { field, suffix }) in (1..).zip(&self.fields) {
            let (value, after) = if number == self.fields.len() {
                (rest.strip_suffix(suffix)?, "")
            } else {
                rest.split_once(suffix)?
            };
            rest = after;
            if *field == HeaderField::Nonce
                && (value.is_empty() || !value.bytes().all(is_token_byte))
            {
                return None;
            }
            if *field == wanted && found.is_none() {
                found = Some(value);
            }
        }
        found
    }

    fn parse(name: &str, template: &str, others: &[Self]) -> Result<Self, HeaderError> {
        if others.len() >= HEADERS_MAX {
            return Err(HeaderError::TooMany);
        }
        if !is_header_name(name) {
            return Err(HeaderError::InvalidName);
        }
        let is_same_name = |other: &str| other.eq_ignore_ascii_case(name);
        if TRANSPORT_HEADERS.into_iter().any(is_same_name) {
            return Err(HeaderError::ReservedName {
                name: name.to_owned(),
            });
        }
        if others.iter().any(|other| is_same_name(&other.name)) {
            return Err(HeaderError::DuplicateName);
        }

        let is_printable = template.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if !is_printable || template.trim() != template {
            return Err(HeaderError::InvalidText);
        }

        let text_before =
            |rest: &str| rest[..rest.find(['{', '}']).unwrap_or(rest.len())].to_owned();
        let mut header = Self {
            name: name.to_owned(),
            template: template.to_owned(),
            prefix: text_before(template),
            fields: Vec::new(),
        };
        let mut rest = &template[header.prefix.len()..];
        while !rest.is_empty() {
            let &(placeholder, field) = PLACEHOLDERS
                .iter()
                .find(|(placeholder, _)| rest.starts_with(placeholder))
                .ok_or(HeaderError::UnknownPlaceholder)?;
            if header.has(field) || others.iter().any(|other| other.has(field)) {
                return Err(HeaderError::DuplicatePlaceholder { placeholder });
            }

            let suffix = text_before(&rest[placeholder.len()..]);
            rest = &rest[placeholder.len() + suffix.len()..];
            let can_contain = |byte: u8| {
                is_token_byte(byte) || (field == HeaderField::Timestamp && b":.".contains(&byte))
            };
            if !rest.is_empty() && suffix.bytes().all(can_contain) {
                return Err(HeaderError::AmbiguousEnd { placeholder });
            }
            header.fields.push(TemplateField { field, suffix });
        }

        Ok(header)
    }
}

/// Whether an ID, a nonce or encoded bytes can contain this byte.
pub(super) fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+/_-=".contains(&byte)
}

/// The plain headers for the fields that `[headers]` does not place, followed by that table.
pub(super) fn compile(file: &DialectFile) -> Result<Vec<HeaderTemplate>, DialectError> {
    let is_placed = |placeholder: &str| file.headers.values().any(|it| it.contains(placeholder));
    let plain = [
        ("header_agent_id", &file.header_agent_id, "{agent_id}"),
        ("header_timestamp", &file.header_timestamp, "{timestamp}"),
        ("header_signature", &file.header_signature, "{signature}"),
    ];
    let mut headers = Vec::new();
    for (key, name, placeholder) in plain {
        if is_placed(placeholder) {
            continue;
        }
        headers.push(
            HeaderTemplate::parse(name, placeholder, &headers)
                .map_err(|reason| DialectError::new(&[key], reason))?,
        );
    }

    for (name, template) in &file.headers {
        let is_digest = DIGEST_HEADERS
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name));
        if is_digest
            && template.contains("{body_sha256}")
            && file.body_hash_encoding != Encoding::Base64
        {
            return Err(DialectError::new(
                &["headers", name],
                r#"this header's digest must be base64 (RFC 9530); set body_hash_encoding = "base64""#,
            ));
        }
        headers.push(
            HeaderTemplate::parse(name, template, &headers)
                .map_err(|reason| DialectError::new(&["headers", name], reason))?,
        );
    }

    for placeholder in ["{nonce}", "{key_id}"] {
        if file.signed_string.contains(placeholder) && !is_placed(placeholder) {
            return Err(DialectError::new(
                &["signed_string"],
                format!("no header sends {placeholder}; add one to [headers]"),
            ));
        }
    }
    if is_placed("{nonce}") && !file.signed_string.contains("{nonce}") {
        return Err(DialectError::new(
            &["headers"],
            "an unsigned nonce protects nothing; add {nonce} to signed_string",
        ));
    }

    Ok(headers)
}
