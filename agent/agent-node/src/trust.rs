//! The CAs that `pbx-agent` trusts: the system's and those in `ca_file`. Both can be renewed while
//! it runs (WIRE-8).
//!
//! The portal's connection and the download clients share one verifier. It reads `ca_file` for each
//! certificate, and the system's store again before it rejects one. While the file is unusable, for
//! example half written, its last usable content stays trusted and [`CaFile::read`] gives the
//! problem to report.

mod rejection;

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use agent_drive::files::Root;
use agent_drive::tls::{self, TlsConfigError};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

pub(crate) use self::rejection::Rejection;
use crate::config::Config;

type Certificates = Vec<CertificateDer<'static>>;

/// The file that the key `ca_file` names.
#[derive(Debug, Clone)]
pub struct CaFile(PathBuf);

/// The trusted CAs cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("ca_file {}: {cause}", .path.display())]
    CaFile { path: PathBuf, cause: String },
    #[error(transparent)]
    System(#[from] TlsConfigError),
}

impl CaFile {
    pub fn of(root: &Root, config: &Config) -> Option<Self> {
        Some(Self(root.path(config.ca_file.as_ref()?)))
    }

    /// The file's certificates, without any key that it also contains.
    ///
    /// # Errors
    /// Fails unless it has certificates and all are usable.
    pub fn read(&self) -> Result<Certificates, TrustError> {
        let read = || -> Result<Certificates, Box<dyn std::error::Error>> {
            // A FIFO or device could be read forever.
            if !fs::metadata(&self.0)?.is_file() {
                return Err("not a regular file".into());
            }
            let certificates = match tls::parse_certificates(&fs::read(&self.0)?) {
                // The parser's message lists bytes of the file, which may contain a key.
                Err(TlsConfigError::Pem(_)) => {
                    return Err(
                        "invalid PEM: a block is incomplete or damaged; write the file again"
                            .into(),
                    );
                }
                parsed => parsed?,
            };
            for (number, certificate) in (1..).zip(&certificates) {
                let added = RootCertStore::empty().add(certificate.clone());
                added.map_err(|_| format!("certificate {number} is not valid X.509"))?;
            }
            Ok(certificates)
        };
        read().map_err(|cause| TrustError::CaFile {
            path: self.0.clone(),
            cause: cause.to_string(),
        })
    }
}

/// The TLS configuration for all of the agent's clients.
///
/// # Errors
/// Fails if `ca_file` is unusable, or if there is no CA at all.
pub fn client_config(ca_file: Option<CaFile>) -> Result<ClientConfig, TrustError> {
    let private = ca_file.as_ref().map(CaFile::read).transpose()?;
    let verifier = RenewingVerifier {
        ca_file,
        loaded: Mutex::new(Loaded::new(private.unwrap_or_default())?),
        algorithms: tls::provider().signature_verification_algorithms,
    };
    Ok(tls::client_config_with(Arc::new(verifier))?)
}

#[derive(Debug)]
struct RenewingVerifier {
    ca_file: Option<CaFile>,
    loaded: Mutex<Loaded>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Loaded {
    /// The last usable content of `ca_file`.
    private: Certificates,
    verifier: Arc<dyn ServerCertVerifier>,
}

impl Loaded {
    /// Reads the system's store, which takes milliseconds.
    fn new(private: Certificates) -> Result<Self, TlsConfigError> {
        let verifier = tls::platform_verifier(&private)?;
        Ok(Self { private, verifier })
    }
}

impl ServerCertVerifier for RenewingVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |loaded: &Loaded| {
            loaded
                .verifier
                .verify_server_cert(certificate, intermediates, name, ocsp, now)
        };
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let content = self.ca_file.as_ref().map(CaFile::read);
        let private = match &content {
            Some(Ok(certificates)) => certificates,
            Some(Err(_)) | None => &loaded.private,
        };
        if *private == loaded.private
            && let Ok(verified) = verify(&loaded)
        {
            return Ok(verified);
        }
        *loaded =
            Loaded::new(private.clone()).map_err(|error| Error::General(error.to_string()))?;
        verify(&loaded).map_err(|error| {
            let remedy = match (&self.ca_file, content) {
                (_, Some(Err(unusable))) => format!("repair {unusable}"),
                (Some(CaFile(path)), _) => format!("add its CA to ca_file {}", path.display()),
                (None, _) => "add its CA to the system's store, or set ca_file".to_owned(),
            };
            rejection::explain(error, intermediates.last().unwrap_or(certificate), &remedy)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
