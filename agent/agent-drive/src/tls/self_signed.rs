//! Trust in a server certificate that the user listed directly, such as one from
//! `openssl req -x509`.
//!
//! Such a certificate is marked as a CA and often has no subject alternative name. The standard
//! verifier rejects both.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_platform_verifier::Verifier;

/// Extends `verifier`: a certificate identical to one in `trusted` needs no chain. Its validity
/// period, any names that it has, and the handshake signature are still checked.
#[derive(Debug)]
pub(super) struct SelfSigned {
    pub(super) verifier: Verifier,
    pub(super) trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for SelfSigned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForNameContext, Other, UnknownIssuer};
        if !self.trusted.iter().any(|it| it == certificate) {
            return self
                .verifier
                .verify_server_cert(certificate, intermediates, name, ocsp, now);
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &RootCertStore::empty(),
            &[],
            now,
            &[],
        ) {
            // `Other` wraps "CA used as end entity". Both errors are reported only after the
            // validity period has passed its check.
            Err(Error::InvalidCertificate(Other(_) | UnknownIssuer)) => {}
            result => result?,
        }
        match verify_server_name(&parsed, name) {
            Err(Error::InvalidCertificate(NotValidForNameContext { presented, .. }))
                if presented.is_empty() => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(names: &[&str], expires: i32) -> CertificateDer<'static> {
        let mut params =
            CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>())
                .unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(expires, 1, 1);
        params
            .self_signed(&KeyPair::generate().unwrap())
            .unwrap()
            .into()
    }

    fn accepts(trusted: &CertificateDer<'static>, presented: &CertificateDer<'_>) -> bool {
        let trusted = vec![trusted.clone()];
        let verifier =
            Verifier::new_with_extra_roots(trusted.clone(), crate::tls::provider()).unwrap();
        let in_2027 = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let name = "portal.test".try_into().unwrap();
        SelfSigned { verifier, trusted }
            .verify_server_cert(presented, &[], &name, &[], in_2027)
            .is_ok()
    }

    #[test]
    fn listed_certificate_needs_valid_date_and_matching_name() {
        for (names, expires, expected) in [
            (&["portal.test"][..], 2030, true),
            (&[], 2030, true),
            (&["other.test"], 2030, false),
            (&["portal.test"], 2020, false),
        ] {
            let listed = certificate(names, expires);
            assert_eq!(accepts(&listed, &listed), expected, "{names:?} {expires}");
            assert!(!accepts(&listed, &certificate(names, expires)));
        }
    }
}
