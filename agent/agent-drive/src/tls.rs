//! Client TLS configuration: the crate's only choice of cryptography and trust roots.
//!
//! Agents authenticate with signatures. A client certificate is only for a gateway in front of the
//! portal. Sessions are not shared between connections, so two agents in one process look as
//! unrelated to the portal as agents on two nodes.

mod chain_cache;
mod self_signed;

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue,
    WantsClientCert, WebPkiServerVerifier,
};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CipherSuite, ClientConfig, ConfigBuilder, NamedGroup, RootCertStore, SupportedCipherSuite,
    WantsVerifier,
};
use rustls_platform_verifier::Verifier;

/// The certificate authorities trusted for the portal.
#[derive(Debug, Clone, Default)]
pub enum Trust {
    /// The platform's trust store.
    #[default]
    Platform,
    /// Only these authorities, such as a portal's private CA.
    Only(Vec<CertificateDer<'static>>),
    /// The platform's trust store and these authorities.
    Also(Vec<CertificateDer<'static>>),
}

/// An error in building a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    /// The PEM text contains no certificate.
    #[error("no certificate in it: expected PEM with BEGIN CERTIFICATE")]
    NoCertificate,
    #[error("invalid PEM: {0}")]
    Pem(rustls::pki_types::pem::Error),
    /// A certificate is not usable as a CA, or the platform's trust store is unreadable.
    #[error("cannot load trusted CAs: {0}")]
    Roots(rustls::Error),
}

impl Trust {
    /// Trusts only the authorities in a PEM text.
    pub fn only_pem(text: &[u8]) -> Result<Self, TlsConfigError> {
        parse_certificates(text).map(Trust::Only)
    }

    /// Trusts the platform's authorities and those in a PEM text.
    pub(crate) fn also_pem(text: &[u8]) -> Result<Self, TlsConfigError> {
        parse_certificates(text).map(Trust::Also)
    }
}
pub fn parse_certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    match parsed {
        Ok(certificates) if certificates.is_empty() => Err(TlsConfigError::NoCertificate),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(TlsConfigError::Pem(error)),
    }
}

/// Why a certificate and its key are unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyPairProblem {
    NoCertificate,
    NoKey,
    Mismatch,
}

impl KeyPairProblem {
    pub fn message(self) -> &'static str {
        match self {
            Self::NoCertificate => "there is no certificate in its file",
            Self::NoKey => "there is no key in its file",
            Self::Mismatch => "the key does not match the certificate",
        }
    }
}

/// Checks a server's PEM certificate and key. Returns the problem if they are certainly unusable.
pub fn check_key_pair(certificate: &[u8], key: &[u8]) -> Option<KeyPairProblem> {
    let Ok(chain) = parse_certificates(certificate) else {
        return Some(KeyPairProblem::NoCertificate);
    };
    let Ok(key) = PrivateKeyDer::from_pem_slice(key) else {
        return Some(KeyPairProblem::NoKey);
    };
    // The server may support key types that this provider does not, so other errors are ignored.
    match CertifiedKey::from_der(chain, key, &provider()) {
        Err(rustls::Error::InconsistentKeys(_)) => Some(KeyPairProblem::Mismatch),
        _ => None,
    }
}

static KEY_EXCHANGE: OnceLock<&'static dyn SupportedKxGroup> = OnceLock::new();

/// Makes this process's later providers use `group` in place of ring's group of the same name. Only
/// the first call has an effect.
pub fn replace_key_exchange(group: &'static dyn SupportedKxGroup) {
    KEY_EXCHANGE.get_or_init(|| group);
}

/// ring's provider, with the group of [`replace_key_exchange`].
pub fn base_provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    if let Some(&replacement) = KEY_EXCHANGE.get() {
        for group in &mut provider.kx_groups {
            if group.name() == replacement.name() {
                *group = replacement;
            }
        }
    }
    provider
}

/// The crypto provider for all of an agent's TLS connections: ring, preferring AES-128 with
/// SHA-256. Most processors accelerate SHA-256 but not SHA-384, which rustls prefers by default.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = base_provider();
    let is_not_preferred = |suite: &SupportedCipherSuite| suite.suite() != PREFERRED_SUITE;
    provider.cipher_suites.sort_by_key(is_not_preferred);
    Arc::new(provider)
}

const PREFERRED_SUITE: CipherSuite = CipherSuite::TLS13_AES_128_GCM_SHA256;

/// Builds a client configuration with rustls's safe protocol versions, HTTP/1.1 only and no session
/// resumption. Also suitable for control calls and downloads.
pub fn client_config(trust: &Trust) -> Result<ClientConfig, TlsConfigError> {
    match trust {
        Trust::Platform => client_config_with(platform_verifier(&[])?),
        Trust::Also(authorities) => client_config_with(platform_verifier(authorities)?),
        Trust::Only(authorities) => Ok(finish(
            builder()?.with_root_certificates(root_store(authorities)?),
        )),
    }
}

/// Like [`client_config`], for many agents that connect to the same server. `trust` must have an
/// authority.
pub fn fleet_client_config(trust: &Trust) -> Result<ClientConfig, TlsConfigError> {
    client_config_with(Arc::new(chain_cache::ChainCache::new(verifier(trust)?)))
}

fn verifier(trust: &Trust) -> Result<Arc<dyn ServerCertVerifier>, TlsConfigError> {
    match trust {
        Trust::Platform => platform_verifier(&[]),
        Trust::Also(authorities) => platform_verifier(authorities),
        Trust::Only(authorities) => {
            let builder = WebPkiServerVerifier::builder_with_provider(
                root_store(authorities)?.into(),
                provider(),
            );
            Ok(builder.build().map_err(|_| TlsConfigError::NoCertificate)?)
        }
    }
}

fn root_store(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, TlsConfigError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots
            .add(authority.clone())
            .map_err(TlsConfigError::Roots)?;
    }
    Ok(roots)
}

/// Like [`client_config`], with the caller's verifier.
pub fn client_config_with(
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ClientConfig, TlsConfigError> {
    let builder = builder()?.dangerous();
    Ok(finish(builder.with_custom_certificate_verifier(verifier)))
}

/// Loads the platform's trust store, and adds `authorities`.
pub fn platform_verifier(
    authorities: &[CertificateDer<'static>],
) -> Result<Arc<dyn ServerCertVerifier>, TlsConfigError> {
    let verifier = Verifier::new_with_extra_roots(authorities.iter().cloned(), provider())
        .map_err(TlsConfigError::Roots)?;
    Ok(Arc::new(self_signed::SelfSigned {
        verifier,
        trusted: authorities.to_vec(),
    }))
}

fn builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, TlsConfigError> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsConfigError::Roots)
}

fn finish(builder: ConfigBuilder<ClientConfig, WantsClientCert>) -> ClientConfig {
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    config
}

/// A client certificate cannot be presented.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientCertificateError {
    #[error(transparent)]
    Chain(#[from] TlsConfigError),
    #[error("no unencrypted PEM private key found; name its file with --client-key")]
    NoKey,
    #[error("the certificate cannot be used with this key: {0}")]
    UnusableKey(rustls::Error),
}

/// Makes `config` present a client certificate. `pem` holds the chain and its private key.
pub(crate) fn present_certificate(
    config: &mut ClientConfig,
    pem: &[u8],
) -> Result<(), ClientCertificateError> {
    let chain = parse_certificates(pem)?;
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| ClientCertificateError::NoKey)?;
    let certified = CertifiedKey::from_der(chain, key, &provider())
        .map_err(ClientCertificateError::UnusableKey)?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    Ok(())
}

/// Clones the configuration and gives it a session store for one connection.
pub(crate) fn with_session_store(shared: &ClientConfig) -> Arc<ClientConfig> {
    let mut config = shared.clone();
    config.resumption = Resumption::store(Arc::new(ConnectionSessionStore::default()));
    Arc::new(config)
}

/// The latest session of one connection to one server. One TLS 1.3 ticket is enough: it is
/// single-use, and each handshake supplies a new one.
#[derive(Default)]
struct ConnectionSessionStore {
    state: Mutex<SessionState>,
}

#[derive(Default)]
struct SessionState {
    group: Option<NamedGroup>,
    tls12: Option<Tls12ClientSessionValue>,
    tls13: Option<Tls13ClientSessionValue>,
}

impl ConnectionSessionStore {
    fn with_state<R>(&self, f: impl FnOnce(&mut SessionState) -> R) -> R {
        f(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ClientSessionStore for ConnectionSessionStore {
    fn set_kx_hint(&self, _: ServerName<'static>, group: NamedGroup) {
        self.with_state(|state| state.group = Some(group));
    }

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        self.with_state(|state| state.group)
    }

    fn set_tls12_session(&self, _: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.with_state(|state| state.tls12 = Some(session));
    }

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.with_state(|state| state.tls12.clone())
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {
        self.with_state(|state| state.tls12 = None);
    }

    fn insert_tls13_ticket(&self, _: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.with_state(|state| state.tls13 = Some(ticket));
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.with_state(|state| state.tls13.take())
    }
}

impl fmt::Debug for ConnectionSessionStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnSession(secrets redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cheapest_cipher_suite_is_preferred_and_none_is_dropped() {
        let ours = provider();
        let all = rustls::crypto::ring::default_provider();
        let first = ours.cipher_suites.first().map(SupportedCipherSuite::suite);
        assert_eq!(first, Some(PREFERRED_SUITE));
        assert_eq!(ours.cipher_suites.len(), all.cipher_suites.len());
    }

    #[test]
    fn rejects_invalid_ca_certificates() {
        assert!(matches!(
            Trust::only_pem(b""),
            Err(TlsConfigError::NoCertificate)
        ));
        let broken = b"-----BEGIN CERTIFICATE-----\n*\n-----END CERTIFICATE-----\n";
        assert!(matches!(
            Trust::only_pem(broken),
            Err(TlsConfigError::Pem(_))
        ));
        let invalid = Trust::Only(vec![CertificateDer::from(vec![1, 2, 3])]);
        assert!(matches!(
            client_config(&invalid),
            Err(TlsConfigError::Roots(_))
        ));
    }
}
