//! Unary gRPC calls over TLS. k3s's etcd accepts nothing else from other machines.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use agent_drive::transport::reachable_address;
use http::{HeaderMap, Request, Uri};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// A compression flag and the length precede a message.
const PREFIX_BYTES: usize = 5;

type Cause = Box<dyn Error + Send + Sync>;

/// The error status with which the server ended a call.
pub(super) struct ErrorStatus {
    /// The server's own text, or the status code if it sent none.
    pub(super) message: String,
}

/// Returns the response, or the server's error status. The outer error is that of the connection.
pub(super) async fn call(
    tls: &Arc<ClientConfig>,
    url: &str,
    message: Vec<u8>,
) -> Result<Result<Vec<u8>, ErrorStatus>, Cause> {
    let uri: Uri = url.parse()?;
    let host = uri.host().ok_or("it has no host")?.trim_matches(['[', ']']);
    let port = uri.port_u16().ok_or("it has no port")?;
    let address = match host.parse::<std::net::IpAddr>() {
        Ok(ip) => (ip, port).into(),
        Err(_) => reachable_address(host, port).await?,
    };
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(host.to_owned())?;
    let stream = TlsConnector::from(Arc::clone(tls)).connect(name, stream);
    let (client, connection) = h2::client::handshake(stream.await?).await?;
    let exchange = async {
        let request = Request::post(uri).header("content-type", "application/grpc");
        let request = request.header("te", "trailers").body(())?;
        let (response, mut body) = client.ready().await?.send_request(request, false)?;
        let length = u32::try_from(message.len())?.to_be_bytes();
        body.send_data([&[0][..], &length, &message].concat().into(), true)?;

        let (head, mut body) = response.await?.into_parts();
        let mut data = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            data.extend_from_slice(&chunk);
            if data.len() > RESPONSE_BYTES_MAX {
                return Err("the response is too large".into());
            }
        }
        // An error can come without a body, in the headers.
        let status = body.trailers().await?.unwrap_or(head.headers);
        match (text(&status, "grpc-status"), data.get(PREFIX_BYTES..)) {
            (Some("0"), Some(message)) => Ok(Ok(message.to_vec())),
            (None | Some("0"), _) => Err("the response is not gRPC".into()),
            (Some(code), _) => {
                let message = text(&status, "grpc-message").unwrap_or(code).to_owned();
                Ok(Err(ErrorStatus { message }))
            }
        }
    };
    // The exchange also learns of the connection's end, and may have its response by then.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        result = exchange => result,
        never = drive => never,
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
