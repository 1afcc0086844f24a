//! Downloads and bucket requests against a server that fails in scripted ways.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use protocol::pbx::enroll::S3Access;
use protocol::seal::{OVERHEAD_BYTES, Sealed, Secret};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::host::bucket::Bucket;

/// Also a valid object listing.
const BODY: &str =
    "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"></ListBucketResult>";

#[derive(Debug, Clone, Copy)]
enum Fault {
    Status(u16),
    /// Closes the connection without reading the request, which resets it.
    Reset,
    /// Closes the connection in the middle of the body.
    Truncated,
}

/// Fails the first requests, and then serves [`BODY`]. Returns its URL and its number of requests.
async fn serve(faults: Vec<Fault>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.readable().await.unwrap();
            let (status, body, missing) = match faults.get(counter.fetch_add(1, SeqCst)) {
                Some(Fault::Reset) => continue,
                Some(Fault::Status(status)) => (*status, "<Error><Code>SlowDown</Code></Error>", 0),
                Some(Fault::Truncated) => (200, BODY, 9),
                None => (200, BODY, 0),
            };
            assert_ne!(stream.read(&mut [0; 8192]).await.unwrap(), 0);
            let length = body.len();
            let sent = &body[missing..];
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{sent}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (url, requests)
}

#[derive(Debug, Clone, Copy)]
enum Call {
    Size,
    Snapshot,
    Listing,
    Binary,
    Image,
}

const CALLS: [Call; 5] = [
    Call::Size,
    Call::Snapshot,
    Call::Listing,
    Call::Binary,
    Call::Image,
];

/// Returns the result of a call and its number of requests, after checking the data that it
/// received.
async fn run(call: Call, faults: Vec<Fault>) -> (Result<(), String>, usize) {
    let (url, requests) = serve(faults).await;
    let downloads = Downloads::new(&Trust::Platform, None).unwrap();
    let sealed = Sealed::from_bytes([0; OVERHEAD_BYTES]);
    let access = S3Access {
        endpoint: url.clone(),
        region: "r".into(),
        bucket: "b".into(),
        folder: "f".into(),
        access_key: sealed.clone(),
        secret_key: sealed,
    };
    let bucket = Bucket::of(
        &access,
        |_| Some(Secret::from("key".to_owned())),
        &downloads,
    )
    .unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let name = "s".parse().unwrap();
    let size = BODY.len() as u64;
    let sha256 = Sha256Hex::of(BODY.as_bytes());
    let result: Result<(), Box<dyn std::error::Error>> = async {
        match call {
            Call::Size => assert_eq!(bucket.size_of(&name).await?, Some(size)),
            Call::Listing => assert_eq!(bucket.count().await?, 0),
            Call::Binary => assert_eq!(
                downloads.fetch_verified(&url, size, sha256).await?,
                BODY.as_bytes()
            ),
            Call::Snapshot => {
                bucket.fetch(&name, &file).await?;
                assert_eq!(fs::read_to_string(&file)?, BODY);
            }
            Call::Image => {
                let digest = downloads.fetch(url.parse()?, &url, size, &file).await?;
                assert_eq!(digest, FileDigest { size, sha256 });
                assert_eq!(fs::read_to_string(&file)?, BODY);
            }
        }
        Ok(())
    }
    .await;
    assert!(!file.with_added_extension("partial").exists(), "{call:?}");
    let result = result.map_err(|error| error.to_string());
    (result, requests.load(SeqCst))
}

async fn run_all(faults: &[Fault]) -> Vec<(Result<(), String>, usize)> {
    futures_util::future::join_all(CALLS.map(|call| run(call, faults.to_vec()))).await
}

// rule WIRE-7
#[tokio::test]
async fn transient_failures_are_retried() {
    let faults = [Fault::Status(503), Fault::Reset, Fault::Status(429)];
    assert_eq!(run_all(&faults).await, vec![(Ok(()), 4); 5]);
    // A HEAD response has no body to truncate.
    assert_eq!(
        run_all(&[Fault::Truncated]).await[1..],
        vec![(Ok(()), 2); 4]
    );
}

// rule WIRE-7
#[tokio::test]
async fn retries_are_bounded_and_report_the_last_error() {
    let mut faults = vec![Fault::Status(500); 4];
    faults.push(Fault::Status(503));
    let (statuses, truncated) = tokio::join!(run_all(&faults), run_all(&[Fault::Truncated; 5]));
    for (result, requests) in statuses {
        assert!(result.unwrap_err().contains("HTTP 503"));
        assert_eq!(requests, 5);
    }
    for (result, requests) in &truncated[1..] {
        assert_eq!((result.is_err(), *requests), (true, 5));
    }
}

// rule WIRE-7
#[tokio::test]
async fn permanent_failures_are_not_retried() {
    for status in [403, 501] {
        for (result, requests) in run_all(&[Fault::Status(status)]).await {
            assert!(result.unwrap_err().contains(&format!("HTTP {status}")));
            assert_eq!(requests, 1);
        }
    }
    // The server does not speak TLS.
    let (url, requests) = serve(Vec::new()).await;
    let downloads = Downloads::new(&Trust::Platform, None).unwrap();
    let url = url.replace("http:", "https:");
    let result = downloads.fetch_verified(&url, 0, Sha256Hex::of(b"")).await;
    assert_eq!((result.is_err(), requests.load(SeqCst)), (true, 1));
}

#[tokio::test]
async fn invalid_certificate_differs_from_other_tls_failures() {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = pair.signing_key.serialize_der().try_into().unwrap();
    let config = rustls::ServerConfig::builder_with_provider(agent_drive::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![pair.cert.der().clone()], key)
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let untrusted = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let _ = tokio_rustls::TlsAcceptor::from(Arc::new(config))
            .accept(stream)
            .await;
    });
    let without_tls = serve(Vec::new()).await.0.replace("http:", "https:");
    let downloads = Downloads::new(&Trust::Platform, None).unwrap();
    for (url, expected) in [(untrusted, true), (without_tls, false)] {
        let request = downloads.attempt(Method::HEAD, url.parse().unwrap(), "bucket");
        let failure = request.await.unwrap_err();
        assert_eq!(failure.is_invalid_certificate(), expected, "{failure:?}");
    }
}
