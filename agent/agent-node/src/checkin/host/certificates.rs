//! Decides which certificates nginx can serve (SVC-8).
//!
//! nginx itself tests each new pair, because it reads more formats than the agent does. It misses
//! one error: with a key of another type than the certificate it starts, but every handshake fails.

use std::collections::BTreeMap;
use std::path::Path;

use agent_core::checkin::nginx::PATH;
use agent_core::checkin::{CertificateDetails, HostState};
use agent_drive::tls::KeyPairProblem;
use memchr::memmem;
use protocol::time::Timestamp;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::Host;
use super::nginx::Verdict;
use crate::child;

/// A problem that the agent's own parser found in a pair.
pub(super) struct SuspectedProblem {
    reason: KeyPairProblem,
    /// False if the files may only be in a format that the parser does not know.
    is_definite: bool,
}

impl SuspectedProblem {
    pub(super) fn new(reason: KeyPairProblem, certificate: &[u8], key: &[u8]) -> Self {
        let is_pem = memmem::find(certificate, b"CERTIFICATE-----").is_some()
            && memmem::find(key, b"PRIVATE KEY-----").is_some();
        Self {
            reason,
            is_definite: reason == KeyPairProblem::Mismatch || !is_pem,
        }
    }
}

/// The names and the expiry of the first certificate in a file.
pub(super) fn details(pem: &[u8]) -> Option<CertificateDetails> {
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    let certificate = EndEntityCert::try_from(&der).ok()?;
    // Without roots this always fails, but it checks the dates first.
    let expired_at = match certificate.verify_for_usage(
        &[],
        &[],
        &[],
        UnixTime::now(),
        KeyUsage::server_auth(),
        None,
        None,
    ) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Some(Timestamp::from_unix_ms(
            not_after.as_secs().cast_signed() * 1_000,
        )),
        _ => None,
    };
    Some(CertificateDetails {
        names: certificate
            .valid_dns_names()
            .map(str::to_ascii_lowercase)
            .collect(),
        expired_at,
    })
}

/// Whether one of the files has both a key and a certificate.
pub(super) fn is_combined(certificate: &[u8], key: &[u8]) -> bool {
    memmem::find(certificate, b"PRIVATE KEY-----").is_some()
        || memmem::find(key, b"CERTIFICATE-----").is_some()
}

impl Host<'_> {
    /// Moves the unusable pairs from `certificates` to `no_certificate`. `tuning` has the
    /// operator's directives.
    pub(super) async fn test_certificates(
        &self,
        suspected: &BTreeMap<String, SuspectedProblem>,
        tuning: &[Vec<String>],
        host_state: &mut HostState,
    ) {
        let settings: String = tuning
            .iter()
            .filter_map(|it| self.tls_setting(it))
            .collect();
        let paths = |domain: &str| {
            let (certificate, key) = host_state.certificate_files(domain);
            (self.path(&certificate), self.path(&key))
        };
        let current = host_state.text(PATH);
        let untested: Vec<_> = host_state
            .certificates
            .iter()
            .filter(|(_, fingerprint)| !host_state.nginx_runs || !current.contains(*fingerprint))
            .map(|(domain, _)| {
                let (certificate, key) = paths(domain);
                let pair = format!("ssl_certificate {certificate:?}; ssl_certificate_key {key:?};");
                (domain.clone(), format!("{settings}{pair}"))
            })
            .collect();

        let mut unusable = Vec::new();
        for (domain, verdict) in self.test_tls_servers(&untested).await {
            let problem = suspected.get(&domain).filter(|problem| problem.is_definite);
            let problem = problem.map(|problem| problem.reason.message().to_owned());
            let reason = match verdict {
                Verdict::Rejected(reason) => problem.or(Some(reason)),
                Verdict::Unknown => problem,
                Verdict::Accepted => {
                    let (certificate, key) = paths(&domain);
                    match self.have_same_key_type(&certificate, &key).await {
                        Some(is_same) => {
                            (!is_same).then(|| KeyPairProblem::Mismatch.message().to_owned())
                        }
                        None => problem,
                    }
                }
            };
            unusable.extend(reason.map(|reason| (domain, reason)));
        }

        for (domain, reason) in unusable {
            host_state.certificates.remove(&domain);
            host_state.no_certificate.insert(domain, reason);
        }
    }

    /// The directive in nginx's syntax, if it affects which pairs nginx accepts.
    fn tls_setting(&self, directive: &[String]) -> Option<String> {
        match directive {
            [name, file] if name == "ssl_password_file" => {
                let file = self.0.root.path(Path::new(PATH).parent()?.join(file));
                Some(format!("{name} {file:?}; "))
            }
            [name, ciphers] if name == "ssl_ciphers" => Some(format!("{name} {ciphers:?}; ")),
            _ => None,
        }
    }

    /// `None` if openssl is missing or cannot read a file.
    async fn have_same_key_type(&self, certificate: &Path, key: &Path) -> Option<bool> {
        let of_certificate = self.key_type(&["x509", "-noout", "-pubkey"], certificate);
        let of_key = self.key_type(&["pkey", "-pubout", "-passin", "pass:"], key);
        Some(of_certificate.await? == of_key.await?)
    }

    /// The algorithm's object identifier in the public key that an openssl command prints.
    async fn key_type(&self, arguments: &[&str], file: &Path) -> Option<Vec<u8>> {
        let mut openssl = self.command("openssl").ok()?;
        openssl.args(arguments).arg("-in").arg(file);
        let output = child::output(&mut openssl, child::LINES_MAX).await.ok()?;
        let public_key = SubjectPublicKeyInfoDer::from_pem_slice(&output.stdout).ok()?;
        // RFC 5280: SEQUENCE { SEQUENCE { OBJECT IDENTIFIER, … }, … }
        let identifier = skip_der_header(skip_der_header(&public_key)?)?;
        let length = usize::from(*identifier.get(1)?);
        Some(identifier.get(2..2 + length)?.to_vec())
    }
}

/// Skips the tag and the length of a DER value.
fn skip_der_header(value: &[u8]) -> Option<&[u8]> {
    /// A first length byte above this gives the number of further length bytes.
    const LONG_FORM: u8 = 0x80;
    let length_bytes = value.get(1)?.saturating_sub(LONG_FORM);
    value.get(2 + usize::from(length_bytes)..)
}
