//! TLS faults: certificates with one defect, and connections that never complete a handshake.
//!
//! A callback selects the fault for each new connection.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use rcgen::{SanType, date_time_ymd};
use rustls::ServerConfig;
use scenario::fault::Tls;

use super::{Authority, Certificate, CertificateTemplate, TlsError};

/// Injects TLS faults into new connections.
pub struct TlsFaults {
    select_fault: Box<dyn Fn(IpAddr) -> Option<Tls> + Send + Sync>,
    /// The template of the valid certificate, if it was generated.
    template: Option<CertificateTemplate>,
    /// The faulty configurations that have been generated so far.
    configs: Mutex<BTreeMap<Tls, Arc<ServerConfig>>>,
}

/// The fault to apply to one connection.
pub(crate) enum TlsFaultAction {
    /// Serve TLS with a faulty certificate.
    Certificate(Arc<ServerConfig>),
    /// Serve plain HTTP.
    Plain,
    /// Close the connection during the handshake.
    Closed,
}

impl TlsFaults {
    /// `select_fault` is called with the peer address of each new connection and returns its fault,
    /// if any.
    ///
    /// Faulty certificates are generated on first use. Each is `valid` with one change, signed by
    /// the same CA. For a certificate from files, the CA's key is unavailable, so a loopback
    /// certificate from an unknown CA is used instead. Clients reject that too, but some report the
    /// unknown CA instead of the intended fault.
    pub fn new(
        valid: &Certificate,
        select_fault: impl Fn(IpAddr) -> Option<Tls> + Send + Sync + 'static,
    ) -> Self {
        Self {
            select_fault: Box::new(select_fault),
            template: valid
                .generated
                .as_ref()
                .map(|generated| generated.template.clone()),
            configs: Mutex::default(),
        }
    }

    /// Returns the fault for a new connection from `peer`, if any.
    pub(crate) fn trigger(&self, peer: IpAddr) -> Option<TlsFaultAction> {
        let fault = (self.select_fault)(peer)?;
        let result = match fault {
            Tls::Plain => return Some(TlsFaultAction::Plain),
            Tls::Closed => return Some(TlsFaultAction::Closed),
            Tls::Expired => self.faulty_config(fault, |template| {
                template.leaf.not_after = date_time_ymd(2001, 1, 1);
                Ok(())
            }),
            Tls::NotYetValid => self.faulty_config(fault, |template| {
                template.leaf.not_before = date_time_ymd(2098, 1, 1);
                Ok(())
            }),
            Tls::OtherName => self.faulty_config(fault, |template| {
                let name = SanType::DnsName("other.invalid".try_into()?);
                template.leaf.subject_alt_names = vec![name];
                Ok(())
            }),
            Tls::UnknownAuthority => self.faulty_config(fault, |template| {
                template.authority = unknown_authority()?;
                Ok(())
            }),
        };
        Some(match result {
            Ok(config) => TlsFaultAction::Certificate(config),
            Err(error) => {
                tracing::error!(%error, fault = fault.word(), "cannot create the wrong certificate; closing the connection instead");
                TlsFaultAction::Closed
            }
        })
    }

    /// Returns a configuration whose certificate has one change. It has its own session tickets, so
    /// a client cannot skip verification by resuming a session from the valid certificate.
    fn faulty_config(
        &self,
        fault: Tls,
        change: impl FnOnce(&mut CertificateTemplate) -> Result<(), rcgen::Error>,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let mut configs = self.configs.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(config) = configs.get(&fault) {
            return Ok(Arc::clone(config));
        }
        let issue = || {
            let mut template = match &self.template {
                Some(template) => template.clone(),
                None => CertificateTemplate::new(unknown_authority()?)?,
            };
            change(&mut template)?;
            template.issue()
        };
        let config = issue().map_err(TlsError::Making)?.server_config()?;
        configs.insert(fault, Arc::clone(&config));
        Ok(config)
    }
}

/// Generates a CA that no client trusts.
fn unknown_authority() -> Result<Arc<Authority>, rcgen::Error> {
    Authority::new("mock-portal unknown authority")
}

impl fmt::Debug for TlsFaults {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("TlsFaults(private keys redacted)")
    }
}
