//! The address of a target, and the transport that reaches it.

use agent_drive::client::Client;
use agent_drive::tls::{TlsConfigError, Trust, fleet_client_config};
use agent_drive::transport::{InvalidHost, Settings, Timeouts, Transport};
use agent_drive::{BaseUrl, InvalidUrl};
use protocol::checkin::{self};
use protocol::dialect::Dialect;
use protocol::sign::{SigningPublicKey, VerifyingKey, WeakKey};
use protocol::verified::{ReleaseKeys, TooManyKeys};
use serde::{Deserialize, Serialize};

/// The URL and credentials of a portal or Manager.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TargetAddress {
    /// The base URL.
    pub url: String,
    /// Whether the target is a Manager.
    pub is_manager: bool,
    /// The CA certificate in PEM. With `None`, the platform's trust store is used.
    pub ca_pem: Option<String>,
    /// The keys that its releases are signed with.
    pub release_keys: Vec<SigningPublicKey>,
    /// The API key for check-in agents, if the Manager requires one.
    pub api_key: Option<String>,
}

/// A part of a [`TargetAddress`] is invalid.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error(transparent)]
    Url(#[from] InvalidUrl),
    #[error(transparent)]
    Host(#[from] InvalidHost),
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
    #[error(transparent)]
    WeakKey(#[from] WeakKey),
    #[error(transparent)]
    TooManyKeys(#[from] TooManyKeys),
}

impl TargetAddress {
    /// Builds the transport to this target.
    ///
    /// # Errors
    /// If the URL or the CA certificate is invalid.
    pub fn transport(&self) -> Result<Transport, String> {
        self.default_transport().map_err(|error| error.to_string())
    }
    pub(crate) fn default_transport(&self) -> Result<Transport, AddressError> {
        self.transport_up_to(self.response_bytes_max())
    }

    /// Like [`Self::transport`], with this limit on the size of a response.
    pub(crate) fn transport_up_to(
        &self,
        response_bytes_max: usize,
    ) -> Result<Transport, AddressError> {
        let trust = match &self.ca_pem {
            Some(pem) => Trust::only_pem(pem.as_bytes())?,
            None => Trust::Platform,
        };
        let base = parse_base_url(&self.url, self.is_manager, &Dialect::default())?;
        let tls = fleet_client_config(&trust)?;
        let settings = Settings {
            proxy: None,
            time_outs: Timeouts::default(),
            response_bytes_max,
        };
        Ok(Transport::new(base, &tls, settings)?)
    }

    /// The transport to an external target, with the user's client options.
    pub fn transport_with(&self, client: &Client) -> Result<Transport, String> {
        let base = parse_base_url(&self.url, self.is_manager, client.dialect());
        client.transport(
            base.map_err(|error| error.to_string())?,
            self.response_bytes_max(),
        )
    }

    fn response_bytes_max(&self) -> usize {
        if self.is_manager {
            checkin::RESPONSE_BYTES_MAX
        } else {
            Settings::default().response_bytes_max
        }
    }
    pub fn release_keys(&self) -> Result<ReleaseKeys, AddressError> {
        let keys = self.release_keys.iter().map(VerifyingKey::parse);
        let keys: Result<Vec<_>, _> = keys.collect();
        Ok(ReleaseKeys::new(keys?)?)
    }
}

/// Parses the base URL of a Manager, or of a portal with this dialect.
pub(crate) fn parse_base_url(
    url: &str,
    is_manager: bool,
    dialect: &Dialect,
) -> Result<BaseUrl, InvalidUrl> {
    if is_manager {
        BaseUrl::parse_manager(url)
    } else {
        BaseUrl::parse(url, dialect)
    }
}
