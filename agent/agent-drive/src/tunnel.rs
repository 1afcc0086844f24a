//! The client side of HTTP `CONNECT`.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const HEAD_BYTES_MAX: usize = 8 * 1024;

/// Asks a proxy for a tunnel. Unlike hyper-util's connector, this reports the status of a
/// rejection.
pub(crate) async fn open(stream: &mut TcpStream, authority: &str) -> io::Result<()> {
    let request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    // In TLS the client speaks first, so nothing can follow the head of a success.
    let mut head = Vec::with_capacity(256);
    while head.len() < HEAD_BYTES_MAX && stream.read_buf(&mut head).await? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut response = httparse::Response::new(&mut headers);
        let progress = response.parse(&head).map_err(io::Error::other)?;
        match response.code {
            Some(200..=299) if progress.is_complete() => return Ok(()),
            Some(200..=299) | None => {}
            Some(status) => {
                let hint = if status == 407 {
                    "; proxy authentication is not supported"
                } else {
                    ""
                };
                return Err(io::Error::other(format!(
                    "HTTP {status} for CONNECT {authority}{hint}"
                )));
            }
        }
    }
    Err(io::Error::other("incomplete response to CONNECT"))
}
