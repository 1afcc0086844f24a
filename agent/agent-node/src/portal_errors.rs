//! Adds the portal's address and a remedy to the message of a request that got no response
//! (WIRE-9).
//!
//! Simulated agents keep the transport's short messages, which cost less and group by cause.

use std::pin::Pin;

use agent_drive::intercept::{Intercepted, Interceptor, NoResponse};
use agent_drive::transport::RawResponse;
use agent_drive::{Failure, Host};

use crate::config::Config;
use crate::trust::Rejection;

/// An interceptor that sends every request unchanged.
#[derive(Debug)]
pub struct PortalErrors {
    /// The portal's host and port.
    address: String,
    /// The proxy, if the transport uses it.
    proxy: Option<String>,
}

impl PortalErrors {
    pub fn of(config: &Config) -> Self {
        let port = config.portal.port();
        Self {
            address: match config.portal.host() {
                Host::Name(name) => format!("{name}:{port}"),
                Host::Address(address) => std::net::SocketAddr::new(*address, port).to_string(),
            },
            proxy: config.proxy.clone().filter(|_| config.portal.is_secure()),
        }
    }

    fn remedy(&self, failure: &Failure) -> Option<&'static str> {
        Some(match failure {
            Failure::ConnectOther(_) | Failure::TimedOutConnect if self.proxy.is_some() => {
                "check `proxy`, and that the proxy can reach the portal"
            }
            Failure::Dns(_) => "check `portal` and /etc/resolv.conf",
            Failure::ConnectRefused => "check the port in `portal`, and that the portal runs",
            Failure::ConnectOther(_) | Failure::TimedOutConnect => {
                "check the route and the firewall, or set `proxy`"
            }
            Failure::Tls(error) => match error.get_ref()?.downcast_ref()? {
                rustls::Error::InvalidMessage(_) => "check that this port serves HTTPS",
                _ => return None,
            },
            Failure::NotHttp(_) => "check the scheme and the port in `portal`",
            _ => return None,
        })
    }
}

impl Interceptor for PortalErrors {
    fn exchange<'a>(
        &'a mut self,
        call: Intercepted<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<RawResponse, NoResponse>> + Send + 'a>> {
        Box::pin(async move {
            let response = call.connection.exchange(call.exchange, call.observer).await;
            response.map_err(|failure| {
                let rejection = match &failure {
                    Failure::Tls(error) => Rejection::within(error),
                    _ => None,
                };
                let rejection = rejection.map(|it| format!("TLS failed: {it}"));
                let remedy = self.remedy(&failure).map(|it| format!("; {it}"));
                let route = self.proxy.as_ref().map(|it| format!(" through {it}"));
                let NoResponse { outcome, reason } = call.connection.describe(failure);
                let reason = format!(
                    "{}{}: {}{}",
                    self.address,
                    route.unwrap_or_default(),
                    rejection.unwrap_or(reason),
                    remedy.unwrap_or_default(),
                );
                NoResponse { outcome, reason }
            })
        })
    }
}
