//! Validates a certificate chain once per second, however many simulated agents receive it.
//!
//! The key is the verifier's whole input, including the time, so the result is always the
//! verifier's own. Each handshake's signature is still verified. A node's agent does not use this
//! cache.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

#[derive(Debug)]
pub(super) struct ChainCache {
    verifier: Arc<dyn ServerCertVerifier>,
    last_accepted: Mutex<Option<Input>>,
}

#[derive(Debug, PartialEq)]
struct Input {
    now: UnixTime,
    name: ServerName<'static>,
    chain: Vec<Vec<u8>>,
    ocsp: Vec<u8>,
}

impl ChainCache {
    pub(super) fn new(verifier: Arc<dyn ServerCertVerifier>) -> Self {
        Self {
            verifier,
            last_accepted: Mutex::default(),
        }
    }
}

impl ServerCertVerifier for ChainCache {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = [certificate].into_iter().chain(intermediates);
        let input = Some(Input {
            now,
            name: name.to_owned(),
            chain: chain.map(|it| it.to_vec()).collect(),
            ocsp: ocsp.to_vec(),
        });
        let last_accepted = || {
            self.last_accepted
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if *last_accepted() == input {
            return Ok(ServerCertVerified::assertion());
        }
        let verified =
            self.verifier
                .verify_server_cert(certificate, intermediates, name, ocsp, now)?;
        *last_accepted() = input;
        Ok(verified)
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

    use super::*;
    use crate::tls::{Trust, verifier};

    #[test]
    fn only_an_identical_accepted_input_skips_the_verifier() {
        let [own, other]: [CertificateDer<'_>; 2] = [(); 2].map(|()| {
            let names = ["a.test", "b.test"].map(String::from);
            rcgen::generate_simple_self_signed(names)
                .unwrap()
                .cert
                .into()
        });
        let trusting =
            |it: &CertificateDer<'static>| verifier(&Trust::Only(vec![it.clone()])).unwrap();
        let accepts = |cache: &ChainCache, changed: &str| {
            let seconds = 1_800_000_000 + u64::from(changed == "time");
            let name = if changed == "name" {
                "b.test"
            } else {
                "a.test"
            };
            let result = cache.verify_server_cert(
                &own[usize::from(changed == "certificate")..].into(),
                &vec![own.clone(); usize::from(changed == "intermediates")],
                &name.try_into().unwrap(),
                &vec![0; usize::from(changed == "ocsp")],
                UnixTime::since_unix_epoch(Duration::from_secs(seconds)),
            );
            result.is_ok()
        };
        let mut cache = ChainCache::new(trusting(&own));
        assert!(accepts(&cache, "nothing"));
        // From now on, only the cache can accept the certificate.
        cache.verifier = trusting(&other);
        for changed in ["certificate", "intermediates", "name", "ocsp", "time"] {
            assert!(!accepts(&cache, changed), "{changed}");
            assert!(!accepts(&cache, changed), "{changed}, repeated");
            assert!(accepts(&cache, "nothing"));
        }
    }
}
