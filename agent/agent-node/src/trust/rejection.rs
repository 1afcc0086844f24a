//! Explains why a server's certificate was rejected: by its issuer, its names, or its dates and the
//! node's clock.

use std::io;
use std::sync::Arc;

use protocol::text::printable;
use protocol::time::Timestamp;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, OtherError};
use webpki::EndEntityCert;

/// The cause and the remedy, on one line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Rejection(String);

impl Rejection {
    /// Finds the rejection among the causes of a failed request.
    pub(crate) fn within<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        if let Some(Error::InvalidCertificate(CertificateError::Other(OtherError(cause)))) =
            error.downcast_ref()
        {
            return cause.downcast_ref();
        }
        // `io::Error::source` skips the error that it wraps.
        match error.downcast_ref::<io::Error>() {
            Some(error) => Self::within(error.get_ref()?),
            None => Self::within(error.source()?),
        }
    }
}

/// Replaces a verifier's error with a [`Rejection`], if there is more to report. `last` ends the
/// chain that the server sent, and `remedy` applies if its issuer is not trusted.
pub(super) fn explain(error: Error, last: &CertificateDer<'_>, remedy: &str) -> Error {
    use CertificateError::*;
    let Error::InvalidCertificate(cause) = &error else {
        return error;
    };

    let issuer = issuer(last).unwrap_or_else(|| "an unreadable name".to_owned());
    let text = match cause {
        UnknownIssuer => {
            format!(
                "the certificate was issued by \"{issuer:.200}\", which is not trusted; {remedy}"
            )
        }
        BadSignature => format!(
            "the certificate was issued by \"{issuer:.200}\", but the trusted CA of that name has another key; {remedy}"
        ),
        Other(OtherError(cause))
            if matches!(cause.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            format!(
                "the certificate is a CA's own, issued by \"{issuer:.200}\", and is not trusted as a server's; {remedy}"
            )
        }
        NotValidForNameContext {
            expected,
            presented,
        } => format!(
            "the certificate is not valid for {}; its alternative names are [{:.300}]; use one of them in the URL, or reissue it",
            expected.to_str(),
            presented.join(", "),
        ),
        ExpiredContext { time, not_after } => format!(
            "the certificate or its chain expired at {}, and this node's clock shows {}; correct the clock, or renew the certificate",
            timestamp(*not_after),
            timestamp(*time),
        ),
        NotValidYetContext { time, not_before } => format!(
            "the certificate or its chain is not valid before {}, and this node's clock shows {}; correct the clock",
            timestamp(*not_before),
            timestamp(*time),
        ),
        _ => return error,
    };

    Other(OtherError(Arc::new(Rejection(printable(&text))))).into()
}

fn timestamp(time: UnixTime) -> Timestamp {
    i64::try_from(time.as_secs().saturating_mul(1000))
        .map_or(Timestamp::MAX, Timestamp::from_unix_ms)
}

/// The common attributes of a certificate's issuer, such as `O=Example, CN=Example CA`.
fn issuer(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    // webpki returns the content of the name's SEQUENCE.
    let name = yasna::construct_der(|writer| {
        writer.write_sequence(|writer| writer.next().write_der(certificate.issuer()));
    });
    let mut attributes = Vec::new();
    let mut read_attribute = |reader: yasna::BERReader<'_, '_>| {
        reader.read_sequence(|reader| {
            let kind = reader.next().read_oid()?;
            let value = reader.next().read_tagged_der()?;
            let label = match kind.components().as_slice() {
                [2, 5, 4, 3] => "CN",
                [2, 5, 4, 6] => "C",
                [2, 5, 4, 10] => "O",
                [2, 5, 4, 11] => "OU",
                _ => return Ok(()),
            };
            attributes.push(format!(
                "{label}={}",
                String::from_utf8_lossy(value.value())
            ));
            Ok(())
        })
    };
    let parsed = yasna::parse_ber(&name, |reader| {
        reader.read_sequence_of(|reader| reader.read_set_of(&mut read_attribute))
    });
    parsed.ok().map(|()| attributes.join(", "))
}
