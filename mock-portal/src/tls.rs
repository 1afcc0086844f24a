//! TLS for the agent API, with a generated certificate or one from files.
//!
//! [`provider`] is the only place in this crate that selects the TLS cryptography. TLS does not
//! authenticate clients: agents use request signatures, never client certificates. [`TlsFaults`]
//! injects TLS errors.

mod faults;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

pub(crate) use faults::TlsFaultAction;
pub use faults::TlsFaults;

/// Returns the crypto provider for all TLS connections of this crate: ring.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(agent_drive::tls::base_provider())
}

/// A certificate chain with its private key and, if it was generated, the CA that signed it.
pub struct Certificate {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    generated: Option<GeneratedCertificate>,
}

/// The template and PEM forms of a certificate from [`Certificate::self_signed`].
struct GeneratedCertificate {
    template: CertificateTemplate,
    chain_pem: String,
    key_pem: String,
}

/// Everything needed to issue a certificate, except its key.
#[derive(Clone)]
struct CertificateTemplate {
    authority: Arc<Authority>,
    leaf: CertificateParams,
}

/// A certificate authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// A certificate cannot be loaded, generated or used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The input contains no PEM certificate.
    #[error("no certificate in it: expected PEM with BEGIN CERTIFICATE, the server's own first")]
    NoCertificate,
    /// A PEM block is malformed.
    #[error("invalid PEM: {0}")]
    Pem(rustls::pki_types::pem::Error),
    /// The input contains no PEM private key.
    #[error("no private key in it: expected PEM with BEGIN PRIVATE KEY, not encrypted")]
    NoKey,
    /// The certificate and key do not match, or rustls does not support them.
    #[error("certificate and key cannot be used together: {0}")]
    Unusable(rustls::Error),
    /// Generating a certificate failed, for example because of the system's random source.
    #[error("a certificate could not be made: {0}")]
    Making(rcgen::Error),
}

/// Returns the subject names of a generated certificate: `localhost` and the loopback addresses.
fn loopback_names() -> Result<Vec<SanType>, rcgen::Error> {
    Ok(vec![
        SanType::DnsName("localhost".try_into()?),
        SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        SanType::IpAddress(IpAddr::V6(Ipv6Addr::LOCALHOST)),
    ])
}

/// Returns parameters with a very long validity, so that clock-skew tests fail in the protocol and
/// not in TLS.
fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.not_before = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(2099, 12, 31);
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

impl Authority {
    fn new(name: &str) -> Result<Arc<Self>, rcgen::Error> {
        let mut ca = parameters(name);
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        Ok(Arc::new(Self {
            pem: ca.self_signed(&key)?.pem(),
            issuer: Issuer::new(ca, key),
        }))
    }
}

impl CertificateTemplate {
    /// Returns the template for a server on loopback.
    fn new(authority: Arc<Authority>) -> Result<Self, rcgen::Error> {
        let mut leaf = parameters("mock-portal");
        leaf.subject_alt_names = loopback_names()?;
        leaf.use_authority_key_identifier_extension = true;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(Self { authority, leaf })
    }

    fn issue(self) -> Result<Certificate, rcgen::Error> {
        let key = KeyPair::generate()?;
        let leaf = self.leaf.signed_by(&key, &self.authority.issuer)?;
        Ok(Certificate {
            chain: vec![leaf.der().clone()],
            key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            generated: Some(GeneratedCertificate {
                template: self,
                chain_pem: leaf.pem(),
                key_pem: key.serialize_pem(),
            }),
        })
    }
}

impl Certificate {
    /// Generates a CA and a certificate signed by it for `localhost`, 127.0.0.1, ::1 and
    /// `listen_ip`.
    ///
    /// # Errors
    /// Returns [`TlsError::Making`] if the system's random source fails.
    pub fn self_signed(listen_ip: Option<IpAddr>) -> Result<Self, TlsError> {
        Self::generate(listen_ip).map_err(TlsError::Making)
    }

    fn generate(listen_ip: Option<IpAddr>) -> Result<Self, rcgen::Error> {
        let mut template = CertificateTemplate::new(Authority::new("mock-portal test authority")?)?;
        let names = &mut template.leaf.subject_alt_names;
        if let Some(address) = listen_ip.filter(|address| !address.is_unspecified())
            && !names.contains(&SanType::IpAddress(address))
        {
            names.push(SanType::IpAddress(address));
        }
        template.issue()
    }

    /// Parses a PEM certificate chain, leaf first. Fails if it is empty.
    pub fn read_chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(pem)
            .collect::<Result<_, _>>()
            .map_err(TlsError::Pem)?;
        if chain.is_empty() {
            Err(TlsError::NoCertificate)
        } else {
            Ok(chain)
        }
    }

    /// Parses an unencrypted PEM private key in PKCS#8, PKCS#1 or SEC1 format.
    pub fn read_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
        PrivateKeyDer::from_pem_slice(pem).map_err(|error| match error {
            rustls::pki_types::pem::Error::NoItemsFound => TlsError::NoKey,
            other => TlsError::Pem(other),
        })
    }

    /// Wraps an existing chain and key.
    pub fn from_der(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Self {
        Self {
            chain,
            key,
            generated: None,
        }
    }

    /// Returns the CA's PEM certificate, for the agents' `ca_file`. Returns `None` for a
    /// certificate from files.
    pub fn ca_pem(&self) -> Option<&str> {
        let generated = self.generated.as_ref()?;
        Some(&generated.template.authority.pem)
    }

    /// Returns the chain and private key in PEM. Returns `None` for a certificate from files.
    pub fn pem(&self) -> Option<(&str, &str)> {
        self.generated
            .as_ref()
            .map(|generated| (generated.chain_pem.as_str(), generated.key_pem.as_str()))
    }

    /// Builds the rustls configuration. It offers only HTTP/1.1, and resumes sessions with tickets
    /// so that the server needs no session cache for a large fleet.
    ///
    /// # Errors
    /// Returns [`TlsError::Unusable`] if the key does not match the certificate.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder
                    .with_no_client_auth()
                    .with_single_cert(self.chain.clone(), self.key.clone_key())
            })
            .map_err(TlsError::Unusable)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.ticketer = rustls::crypto::ring::Ticketer::new().map_err(TlsError::Unusable)?;
        Ok(Arc::new(config))
    }
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let origin = if self.generated.is_some() {
            "self-signed"
        } else {
            "from files"
        };
        write!(formatter, "Certificate({origin}, private key redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_certificate_round_trips_through_pem() {
        let generated = Certificate::self_signed(None).unwrap();
        let (chain, key) = generated.pem().unwrap();
        let parsed = Certificate::from_der(
            Certificate::read_chain(chain.as_bytes()).unwrap(),
            Certificate::read_key(key.as_bytes()).unwrap(),
        );
        assert_eq!(parsed.chain, generated.chain);
        assert_eq!(parsed.ca_pem(), None);
        parsed.server_config().unwrap();
    }

    #[test]
    fn unusable_certificate_errors_name_the_cause() {
        let one = Certificate::self_signed(None).unwrap();
        let other = Certificate::self_signed(None).unwrap();
        let (chain, key) = one.pem().unwrap();
        for (error, expected) in [
            (
                Certificate::read_chain(b"").unwrap_err(),
                "BEGIN CERTIFICATE",
            ),
            (
                Certificate::read_chain(key.as_bytes()).unwrap_err(),
                "no certificate",
            ),
            (
                Certificate::read_key(chain.as_bytes()).unwrap_err(),
                "no private key",
            ),
            (
                Certificate::from_der(one.chain.clone(), other.key.clone_key())
                    .server_config()
                    .unwrap_err(),
                "together",
            ),
        ] {
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn debug_redacts_private_key() {
        assert_eq!(
            format!("{:?}", Certificate::self_signed(None).unwrap()),
            "Certificate(self-signed, private key redacted)"
        );
    }
}
