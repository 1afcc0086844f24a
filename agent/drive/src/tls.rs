//! TLS of the client: the one place of this crate that chooses its cryptography, and whom it trusts.
//!
//! An agent proves itself by its signatures; a client certificate is only for a gateway in front of the portal. A session is resumed by the connection
//! that made it and by no other: two agents of one process are two strangers to the portal, as they would be on two
//! nodes (case L34).

mod self_signed;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, NamedGroup, RootCertStore, SupportedCipherSuite};
use rustls_platform_verifier::{BuilderVerifierExt, Verifier};

/// Whose certificates the portal may show.
#[derive(Debug, Clone, Default)]
pub enum Trust {
    /// What the machine trusts.
    #[default]
    Platform,
    /// These authorities and nobody else: a portal's private one.
    Only(Vec<CertificateDer<'static>>),
    /// What the machine trusts, and these as well.
    Also(Vec<CertificateDer<'static>>),
}

/// A TLS configuration that cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum TlsRefused {
    /// The text holds no certificate.
    #[error("no certificate in it: expected PEM with BEGIN CERTIFICATE")]
    NoCertificate,
    /// A block of the text is not what it says.
    #[error("invalid PEM: {0}")]
    Pem(rustls::pki_types::pem::Error),
    /// A certificate cannot be an authority, or the platform's cannot be read.
    #[error("cannot load trusted CAs: {0}")]
    Roots(rustls::Error),
}

impl Trust {
    /// Reads the authorities of a PEM text.
    ///
    /// # Errors
    /// [`TlsRefused::NoCertificate`], [`TlsRefused::Pem`].
    pub fn only_pem(text: &[u8]) -> Result<Self, TlsRefused> {
        authorities(text).map(Trust::Only)
    }

    /// The machine's, and the authorities of a PEM text.
    ///
    /// # Errors
    /// [`TlsRefused::NoCertificate`], [`TlsRefused::Pem`].
    pub fn also_pem(text: &[u8]) -> Result<Self, TlsRefused> {
        authorities(text).map(Trust::Also)
    }
}

fn authorities(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsRefused> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    match read {
        Ok(authorities) if authorities.is_empty() => Err(TlsRefused::NoCertificate),
        Ok(authorities) => Ok(authorities),
        Err(error) => Err(TlsRefused::Pem(error)),
    }
}

/// Why a server could not show this certificate, as far as its files tell; nothing where they tell nothing against it.
pub fn against_pair(certificate: &[u8], key: &[u8]) -> Option<&'static str> {
    let Ok(chain) = authorities(certificate) else {
        return Some("there is no certificate in its file");
    };
    let Ok(key) = PrivateKeyDer::from_pem_slice(key) else {
        return Some("there is no key in its file");
    };
    // A key of a kind that is unknown here may be one of the server's.
    match CertifiedKey::from_der(chain, key, &provider()) {
        Err(rustls::Error::InconsistentKeys(_)) => Some("the key does not match the certificate"),
        _ => None,
    }
}

/// The cryptography of every TLS connection of an agent: ring, with AES-128 and SHA-256 asked for first. What SHA-256 takes
/// of a handshake has instructions of its own in most processors; SHA-384, which rustls asks for first, has none.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    let others = |suite: &SupportedCipherSuite| suite.suite() != FIRST_SUITE;
    provider.cipher_suites.sort_by_key(others);
    Arc::new(provider)
}

const FIRST_SUITE: CipherSuite = CipherSuite::TLS13_AES_128_GCM_SHA256;

/// A client's configuration: rustls's safe versions, HTTP/1.1 only, no session yet. Control calls and downloads can be
/// made with it as well.
///
/// # Errors
/// [`TlsRefused::Roots`].
pub fn client_config(trust: &Trust) -> Result<ClientConfig, TlsRefused> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsRefused::Roots)?;
    let builder = match trust {
        Trust::Platform => builder
            .with_platform_verifier()
            .map_err(TlsRefused::Roots)?,
        Trust::Only(authorities) => {
            let mut roots = RootCertStore::empty();
            for authority in authorities {
                roots.add(authority.clone()).map_err(TlsRefused::Roots)?;
            }
            builder.with_root_certificates(roots)
        }
        Trust::Also(authorities) => {
            let verifier = Verifier::new_with_extra_roots(authorities.iter().cloned(), provider())
                .map_err(TlsRefused::Roots)?;
            let verifier = self_signed::SelfSigned {
                verifier,
                trusted: authorities.clone(),
            };
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
        }
    };
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Makes `config` present a client certificate. `pem` holds the chain and its private key.
pub(crate) fn present_certificate(config: &mut ClientConfig, pem: &[u8]) -> Result<(), String> {
    let chain = authorities(pem).map_err(|error| error.to_string())?;
    let key = PrivateKeyDer::from_pem_slice(pem)
        .map_err(|_| "no unencrypted PEM private key found; name its file with --client-key")?;
    let certified = CertifiedKey::from_der(chain, key, &provider())
        .map_err(|error| format!("the certificate cannot be used with this key: {error}"))?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    Ok(())
}

/// The same configuration with a place for the sessions of one connection.
pub(crate) fn with_own_session(shared: &ClientConfig) -> Arc<ClientConfig> {
    let mut own = shared.clone();
    own.resumption = Resumption::store(Arc::new(OwnSession::default()));
    Arc::new(own)
}

/// The last session of one connection to one server. A ticket of TLS 1.3 is used once, so one is enough: the next
/// connection brings the next.
#[derive(Default)]
struct OwnSession {
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    group: Option<NamedGroup>,
    tls12: Option<Tls12ClientSessionValue>,
    tls13: Option<Tls13ClientSessionValue>,
}

impl OwnSession {
    fn kept<R>(&self, with: impl FnOnce(&mut Kept) -> R) -> R {
        with(&mut self.kept.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ClientSessionStore for OwnSession {
    fn set_kx_hint(&self, _: ServerName<'static>, group: NamedGroup) {
        self.kept(|kept| kept.group = Some(group));
    }

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        self.kept(|kept| kept.group)
    }

    fn set_tls12_session(&self, _: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.kept(|kept| kept.tls12 = Some(session));
    }

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.kept(|kept| kept.tls12.clone())
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {
        self.kept(|kept| kept.tls12 = None);
    }

    fn insert_tls13_ticket(&self, _: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.kept(|kept| kept.tls13 = Some(ticket));
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.kept(|kept| kept.tls13.take())
    }
}

impl fmt::Debug for OwnSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnSession(secrets redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suite_that_costs_least_is_asked_for_first_and_none_is_left_out() {
        let (ours, all) = (provider(), rustls::crypto::ring::default_provider());
        let first = ours.cipher_suites.first().map(SupportedCipherSuite::suite);
        assert_eq!(first, Some(FIRST_SUITE));
        assert_eq!(ours.cipher_suites.len(), all.cipher_suites.len());
    }

    #[test]
    fn what_is_no_authority_is_refused() {
        assert!(matches!(
            Trust::only_pem(b""),
            Err(TlsRefused::NoCertificate)
        ));
        let broken = b"-----BEGIN CERTIFICATE-----\n*\n-----END CERTIFICATE-----\n";
        assert!(matches!(Trust::only_pem(broken), Err(TlsRefused::Pem(_))));
        let nonsense = Trust::Only(vec![CertificateDer::from(vec![1, 2, 3])]);
        assert!(matches!(
            client_config(&nonsense),
            Err(TlsRefused::Roots(_))
        ));
    }
}
