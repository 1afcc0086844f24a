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
    /// Each field, with the text that follows it.
    fields: Vec<(HeaderField, String)>,
}

impl HeaderTemplate {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn template(&self) -> &str {
        &self.template
    }

    pub fn has(&self, field: HeaderField) -> bool {
        self.fields.iter().any(|it| it.0 == field)
    }

    /// Whether the header is a single field, without any text.
    pub fn is_plain(&self) -> bool {
        self.prefix.is_empty() && matches!(&self.fields[..], [(_, text)] if text.is_empty())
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
            value(self.fields[0].0).into()
        } else {
            self.fields
                .iter()
                .fold(self.prefix.clone(), |line, (field, text)| {
                    line + value(*field) + text
                })
                .into()
        }
    }

    /// Extracts a field, if the whole line fits the template.
    pub fn read<'a>(&self, wanted: HeaderField, line: &'a str) -> Option<&'a str> {
        let mut rest = line.strip_prefix(&self.prefix)?;
        let mut found = None;
        for (number, (field, text)) in (1..).zip(&self.fields) {
            let value;
            (value, rest) = if number == self.fields.len() {
                (rest.strip_suffix(text)?, "")
            } else {
                rest.split_once(text)?
            };
            if *field == HeaderField::Nonce
                && (value.is_empty() || !value.bytes().all(is_token_byte))
            {
                return None;
            }
            found = found.or((*field == wanted).then_some(value));
        }
        found
    }

    fn parse(name: &str, template: &str, others: &[Self]) -> Result<Self, String> {
        let require = |condition: bool, reason: &str| {
            condition.then_some(()).ok_or_else(|| reason.to_owned())
        };
        require(others.len() < HEADERS_MAX, "there are more than 16 headers")?;
        require(is_header_name(name), "it must be a header name")?;
        require(
            !TRANSPORT_HEADERS
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name)),
            &format!("{name} belongs to the HTTP client; use another name"),
        )?;
        require(
            !others.iter().any(|it| it.name.eq_ignore_ascii_case(name)),
            "another header has that name",
        )?;
        require(
            template.bytes().all(|it| matches!(it, b' '..=b'~')) && template.trim() == template,
            "it must be one line of ASCII, without spaces at its ends",
        )?;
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
                .find(|it| rest.starts_with(it.0))
                .ok_or_else(|| {
                    format!(
                        "unknown placeholder; use {}",
                        PLACEHOLDERS.map(|it| it.0).join(", ")
                    )
                })?;
            require(
                !others.iter().chain([&header]).any(|it| it.has(field)),
                &format!("{placeholder} occurs twice in the headers; remove one"),
            )?;
            let text = text_before(&rest[placeholder.len()..]);
            rest = &rest[placeholder.len() + text.len()..];
            let can_contain = |byte: u8| {
                is_token_byte(byte) || (field == HeaderField::Timestamp && b":.".contains(&byte))
            };
            require(
                rest.is_empty() || !text.bytes().all(can_contain),
                &format!(
                    "the end of {placeholder} is ambiguous; put a separator such as ; after it"
                ),
            )?;
            header.fields.push((field, text));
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
    for (key, name, placeholder) in plain.into_iter().filter(|it| !is_placed(it.2)) {
        headers.push(
            HeaderTemplate::parse(name, placeholder, &headers)
                .map_err(|reason| DialectError::new(&[key], reason))?,
        );
    }
    for (name, template) in &file.headers {
        if DIGEST_HEADERS
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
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
