//! Another server of the cluster, with the endpoints that k3s serves to a joining server.

use std::net::SocketAddr;

use axum::Router;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use mock_portal::tls::Certificate;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::lab::Lab;

/// The only server token that the other server accepts.
pub(crate) const JOIN_TOKEN: &str = "a shared one";

struct TlsListener(TcpListener, TlsAcceptor);

impl axum::serve::Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, peer) = self.0.accept().await.unwrap();
            if let Ok(stream) = self.1.accept(stream).await {
                return (stream, peer);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Lab {
    /// Starts the other server on loopback and returns its URL.
    pub(crate) fn serve_other_server(&self) -> String {
        let certificate = Certificate::self_signed(None).unwrap();
        let ca = certificate.ca_pem().unwrap().to_owned();
        let handle = async move |uri: Uri, headers: HeaderMap| {
            let login = format!("Basic {}", BASE64.encode(format!("server:{JOIN_TOKEN}")));
            let is_server = headers.get(AUTHORIZATION).is_some_and(|it| *it == login);
            match uri.path() {
                "/cacerts" => Ok(ca.clone()),
                "/v1-k3s/config" => Ok(r#"{"ServerNodeName": "n-2"}"#.to_owned()),
                "/v1-k3s/server-bootstrap" if is_server => Ok("{}".to_owned()),
                "/db/info" if is_server => Ok(r#"{"members": [{"name": "n-2-0a"}]}"#.to_owned()),
                _ => Err(StatusCode::UNAUTHORIZED),
            }
        };
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"));
        let listener = listener.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let listener = TlsListener(listener, certificate.server_config().unwrap().into());
        let server = axum::serve(listener, Router::new().fallback(handle));
        self.runtime.spawn(server.into_future());
        url
    }
}
