//! Opens a connection: name resolution, TCP or a proxy's tunnel, and the TLS handshake.

use std::net::{IpAddr, SocketAddr};
use std::{fmt, io};

use http::Uri;
use http::uri::Scheme;
use rustls::HandshakeKind;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::stream::Stream;
use super::{Connection, Shared};
use crate::base_url::{HTTP_PORT, Host};
use crate::failure::Failure;
use crate::observe::Observer;
use crate::{http2, tcp, tunnel};

impl Connection {
    /// Opens a new stream within the connect timeout and the request's deadline.
    pub(super) async fn connect(
        &self,
        request_deadline: Instant,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Stream, Failure> {
        let deadline = request_deadline.min(Instant::now() + self.shared.timeouts.connect);
        let connected = timeout_at(deadline, self.dial(observer)).await;
        connected.unwrap_or(Err(Failure::TimedOutConnect))
    }

    /// Resolves the name, connects and performs the TLS handshake.
    async fn dial(&self, observer: &mut (impl Observer + ?Sized)) -> Result<Stream, Failure> {
        let shared = &*self.shared;
        let started = Instant::now();
        if let (Some(proxy), Some(_)) = (&shared.proxy, &shared.secure) {
            let tcp = Box::pin(shared.tunnel(proxy, self.source)).await?;
            observer.tcp(started.elapsed());
            return self.handshake_tls(tcp, observer).await;
        }
        let mut addresses = shared.addresses(observer).await?;
        let Some(&first) = addresses.first() else {
            let reason = "no usable address; plain http is for loopback only";
            return Err(Failure::Dns(io::Error::other(reason)));
        };
        // A source address that the user chose is never replaced silently.
        if let Some(source) = self.source.filter(|_| self.is_source_fixed) {
            addresses.retain(|address| address.is_ipv4() == source.is_ipv4());
        }
        if addresses.is_empty() {
            let reason = format!("{first} and the source address are of different IP versions");
            return Err(Failure::ConnectOther(io::Error::other(reason)));
        }
        let started = Instant::now();
        let tcp = tcp::connect(self.source, &addresses).await?;
        observer.tcp(started.elapsed());
        self.handshake_tls(tcp, observer).await
    }

    /// Performs the TLS handshake if the base URL is `https`.
    async fn handshake_tls(
        &self,
        tcp: TcpStream,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Stream, Failure> {
        if let Some(extensions) = self.go {
            // Like Go, connect even if the system has no such option.
            let _ = extensions.enable_tcp_keepalive(&tcp);
        }
        let (Some(tls), Some(secure)) = (&self.tls, &self.shared.secure) else {
            return Ok(Stream::Plain(tcp));
        };
        let started = Instant::now();
        let stream = tls
            .connect(secure.name.clone(), tcp)
            .await
            .map_err(|error| match self.go {
                Some(_) => Failure::Tls(error),
                None => Failure::Tls(http2::explain_handshake_error(error)),
            })?;
        let (_, session) = stream.get_ref();
        let resumed = session.handshake_kind() == Some(HandshakeKind::Resumed);
        observer.tls(started.elapsed(), resumed);
        Ok(Stream::Tls(Box::new(stream)))
    }
}

impl Shared {
    /// The portal's addresses in the resolver's order, without those that WIRE-3 forbids.
    async fn addresses(
        &self,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Vec<SocketAddr>, Failure> {
        let port = self.base.port();
        let name = match self.base.host() {
            Host::Address(address) => return Ok(vec![SocketAddr::new(*address, port)]),
            Host::Name(name) => name,
        };
        let started = Instant::now();
        let resolved = self.addresses.lookup(name, port).await;
        let resolved = resolved.map_err(Failure::Dns)?;
        observer.dns(started.elapsed());
        Ok(resolved
            .into_iter()
            .filter(|address| self.base.allows(address))
            .collect())
    }

    /// Opens a tunnel to the portal through a proxy. The proxy resolves the portal's name.
    async fn tunnel(&self, proxy: &Uri, source: Option<IpAddr>) -> Result<TcpStream, Failure> {
        let host = proxy.host().unwrap_or_default();
        let port = proxy.port_u16().unwrap_or(HTTP_PORT);
        let failed = |error: &dyn fmt::Display| {
            Failure::ConnectOther(io::Error::other(format!("proxy {host}:{port}: {error}")))
        };
        if proxy.scheme() != Some(&Scheme::HTTP) {
            return Err(failed(&"its URL must begin with http://"));
        }
        let portal: Uri = format!("https://{}", self.base.authority())
            .parse()
            .map_err(|error| failed(&error))?;
        let addresses = self.addresses.lookup(host, port).await;
        let addresses = addresses.map_err(|error| failed(&error))?;
        let mut stream = match tcp::connect(source, &addresses).await {
            Ok(stream) => stream,
            Err(limit @ (Failure::ClientPorts | Failure::ClientFiles)) => return Err(limit),
            Err(failure) => return Err(failed(&failure)),
        };
        let authority = format!("{}:{}", portal.host().unwrap_or_default(), self.base.port());
        tunnel::open(&mut stream, &authority)
            .await
            .map_err(|error| failed(&error))?;
        Ok(stream)
    }
}
