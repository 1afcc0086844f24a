//! The server frees a connection's HTTP state between requests. No byte may be lost or misread.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use mock_portal::serve::{self, ConnectionFaults, ListenerConfig, Phase};
use mock_portal::wire::{ConnectionTimeouts, Progress};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Long enough for the server to become idle.
const PAUSE: Duration = Duration::from_millis(20);
const REQUEST: &str = "GET /1 HTTP/1.1\r\nHost: h\r\n\r\n";
const LAST_REQUEST: &str = "GET /1 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";

/// Sends the parts with pauses, and then reads until the connection ends. The server reads no
/// request body, and responds to `/N` with N times `#`. Returns the number of those.
async fn received_after(parts: &[&str]) -> usize {
    let listener = serve::listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = listener.local_addr().unwrap();
    let config = ListenerConfig {
        tls: None,
        timeouts: ConnectionTimeouts::default(),
        connections: Arc::default(),
        faults: ConnectionFaults::default(),
    };
    let service = |progress: Arc<Progress>| {
        service_fn(move |request: Request<Incoming>| {
            progress.request_begins();
            let progress = Arc::clone(&progress);
            async move {
                let length = request.uri().path()[1..].parse().unwrap();
                let mut response = Response::new(Full::new(Bytes::from(vec![b'#'; length])));
                progress.response_sent(&mut response);
                Ok::<_, Infallible>(response)
            }
        })
    };
    let (_phase, phase) = watch::channel(Phase::Serving);
    tokio::spawn(serve::serve(listener, config, phase, service));

    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    for part in parts {
        stream.write_all(part.as_bytes()).await.unwrap();
        sleep(PAUSE).await;
    }
    let mut received = Vec::new();
    // A server that closes before it has read everything resets the connection.
    let _ = timeout(Duration::from_secs(60), stream.read_to_end(&mut received))
        .await
        .expect("the connection ends");
    received.iter().filter(|byte| **byte == b'#').count()
}

#[tokio::test]
async fn pipelined_request_may_be_split_anywhere() {
    for cut in 0..LAST_REQUEST.len() {
        let (start, rest) = LAST_REQUEST.split_at(cut);
        let first = format!("{REQUEST}{start}");
        assert_eq!(received_after(&[&first, rest]).await, 2, "cut at {cut}");
    }
}

#[tokio::test]
async fn long_pipeline_after_a_pause_is_answered_completely() {
    let pipeline = REQUEST.repeat(1_000) + LAST_REQUEST;
    assert_eq!(received_after(&[REQUEST, &pipeline]).await, 1_002);
}

#[tokio::test]
async fn late_reader_gets_a_large_response_whole() {
    let large = "GET /20000000 HTTP/1.1\r\nHost: h\r\n\r\n";
    assert_eq!(received_after(&[large, LAST_REQUEST]).await, 20_000_001);
}

#[tokio::test]
async fn unread_body_is_not_taken_for_a_request() {
    let length = LAST_REQUEST.len();
    let head = format!("POST /1 HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n");
    assert_eq!(received_after(&[&head, LAST_REQUEST]).await, 1);
}
