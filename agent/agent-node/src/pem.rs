//! Writes certificates in PEM format (RFC 7468).

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// These encode to the 64 characters of a line.
const LINE_BYTES: usize = 48;

pub(crate) fn certificate_pem(der: &[u8]) -> String {
    let mut pem = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in der.chunks(LINE_BYTES) {
        BASE64_STANDARD.encode_string(line, &mut pem);
        pem.push('\n');
    }
    pem + "-----END CERTIFICATE-----\n"
}
