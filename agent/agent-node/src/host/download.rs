//! Downloads from servers other than the portal: the binaries and images of a signed release, and
//! the provider's metadata.
//!
//! A release URL comes from a verified manifest, and the download must match the manifest's size
//! and hash. A download may be slow, but must not stall, and is repeated after a transient failure
//! (WIRE-7).

pub(super) mod retry;
#[cfg(test)]
mod tests;

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use agent_drive::error_chain;
use agent_drive::files::{self, Durability};
use agent_drive::tls::{Trust, client_config};
use agent_drive::unmeasured::client_builder;
use protocol::hash::Sha256Hex;
use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::text::{describe_redirect, mask_urls, printable};
use reqwest::header::LOCATION;
use reqwest::{Client, Method, Response, StatusCode};
use rustls::ClientConfig;
use sha2::{Digest as _, Sha256};

use self::retry::{Failure, with_retries};

/// The HTTP clients for downloads.
#[derive(Debug, Clone)]
pub struct Downloads {
    /// Uses the node's trusted CAs and the configured proxy.
    external: Client,
    /// Like `external`, but follows redirects. Only for downloads whose hash is verified.
    artifacts: Client,
    /// Never uses a proxy, because the metadata service is on the provider's own network.
    metadata: Client,
}

const METADATA_BYTES_MAX: usize = 1024;
/// How much of an error response is read to find its reason.
const ERROR_BODY_BYTES_MAX: usize = 4 * 1024;

/// The size in bytes and the hash of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileDigest {
    pub(super) size: u64,
    pub(super) sha256: Sha256Hex,
}

impl FileDigest {
    /// Checks the size and hash against the manifest's.
    pub(super) fn verify(&self, expected: &Self, label: &str) -> Result<(), DownloadError> {
        if self.size != expected.size {
            let reason = format!(
                "received {} bytes, but the manifest lists {}",
                self.size, expected.size
            );
            return Err(failed(label, reason));
        }
        if self.sha256 != expected.sha256 {
            let reason = format!(
                "its hash is {}, but the manifest lists {}",
                self.sha256, expected.sha256
            );
            return Err(failed(label, reason));
        }
        Ok(())
    }
}

/// A failed download.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("cannot create the HTTP client: {0}")]
    Client(String),
    /// The request failed, or the content is incomplete or wrong.
    #[error("{}: {}", mask_urls(url), printable(why))]
    Failed { url: String, why: String },
}

impl Downloads {
    /// Creates the clients without opening a connection.
    ///
    /// # Errors
    /// Fails if the node has no trusted certificates or the proxy URL is invalid.
    pub fn new(trust: &Trust, proxy: Option<&str>) -> Result<Self, DownloadError> {
        let tls = client_config(trust).map_err(|error| DownloadError::Client(error.to_string()))?;
        Self::with_tls(&tls, proxy)
    }

    /// Like [`Downloads::new`], with a TLS configuration that other clients share.
    pub fn with_tls(tls: &ClientConfig, proxy: Option<&str>) -> Result<Self, DownloadError> {
        let client_error = |reason: reqwest::Error| DownloadError::Client(error_chain(&reason));
        let builder = || {
            client_builder()
                .tls_backend_preconfigured(tls.clone())
                .read_timeout(Duration::from_secs(REQUEST_SECONDS_MAX))
        };
        let proxy = proxy
            .map(reqwest::Proxy::all)
            .transpose()
            .map_err(client_error)?;
        let external = || match &proxy {
            Some(proxy) => builder().proxy(proxy.clone()),
            None => builder(),
        };
        let build = |builder: reqwest::ClientBuilder| builder.build().map_err(client_error);
        Ok(Self {
            external: build(external())?,
            artifacts: build(
                external()
                    .redirect(reqwest::redirect::Policy::default())
                    .referer(false),
            )?,
            metadata: build(builder())?,
        })
    }

    /// Downloads a file into memory and verifies its size and hash.
    pub(crate) async fn fetch_verified(
        &self,
        url: &str,
        size: u64,
        sha256: Sha256Hex,
    ) -> Result<Vec<u8>, DownloadError> {
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let bytes = with_retries(|| get_once(&self.artifacts, url, size)).await?;
        let actual = FileDigest {
            size: bytes.len() as u64,
            sha256: Sha256Hex::of(&bytes),
        };
        let expected = FileDigest {
            size: size as u64,
            sha256,
        };
        actual.verify(&expected, url).map(|()| bytes)
    }

    /// Reads a short UTF-8 value from the metadata service.
    pub(crate) async fn fetch_metadata(&self, url: &str) -> Result<String, DownloadError> {
        let bytes = get_once(&self.metadata, url, METADATA_BYTES_MAX).await?;
        let text =
            String::from_utf8(bytes).map_err(|_| failed(url, "the response is not UTF-8"))?;
        Ok(text.trim().to_owned())
    }

    /// Sends a request without a body and returns the response, regardless of its status. Errors
    /// show `label` instead of the URL, which may contain a signature.
    pub(super) async fn attempt(
        &self,
        method: Method,
        url: reqwest::Url,
        label: &str,
    ) -> Result<Response, Failure> {
        send(&self.external, method, url, label).await
    }

    /// Streams a large download to `file`, which appears only once it is complete (FILE-12).
    pub(super) async fn fetch(
        &self,
        url: reqwest::Url,
        label: &str,
        size_max: u64,
        file: &Path,
    ) -> Result<FileDigest, DownloadError> {
        with_retries(|| async {
            let response = send(&self.artifacts, Method::GET, url.clone(), label).await?;
            Self::save(response, label, size_max, file).await
        })
        .await
    }

    /// Writes the body of a successful response to a file. A failure leaves no file behind.
    pub(super) async fn save(
        response: Response,
        label: &str,
        size_max: u64,
        file: &Path,
    ) -> Result<FileDigest, Failure> {
        let mut response = check_status(response, label).await?;
        let partial = file.with_added_extension("partial");
        let io_error = |error: io::Error| failed(label, format!("{}: {error}", partial.display()));
        let _ = fs::remove_file(&partial);
        let write = async {
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(0o600);
            let mut writer = options.open(&partial).map_err(io_error)?;
            let mut hash = Sha256::new();
            let mut size = 0;
            while let Some(chunk) = next_chunk(&mut response, label).await? {
                size += chunk.len() as u64;
                if size > size_max {
                    return Err(too_large(label, size_max));
                }
                hash.update(&*chunk);
                writer.write_all(&chunk).map_err(io_error)?;
            }
            writer.sync_all().map_err(io_error)?;
            files::rename(&partial, file, Durability::PowerLoss).map_err(io_error)?;
            let sha256 = Sha256Hex::from_bytes(hash.finalize().into());
            Ok(FileDigest { size, sha256 })
        };
        write.await.inspect_err(|_| {
            let _ = fs::remove_file(&partial);
        })
    }
}

pub(super) fn too_large(label: &str, bytes_max: u64) -> Failure {
    failed(label, format!("the download exceeds {bytes_max} bytes")).into()
}

pub(super) fn failed(label: &str, reason: impl Into<String>) -> DownloadError {
    DownloadError::Failed {
        url: label.to_owned(),
        why: reason.into(),
    }
}

/// Reads a small resource with a single request.
pub(super) async fn get_once(
    client: &Client,
    url: &str,
    bytes_max: usize,
) -> Result<Vec<u8>, Failure> {
    let parsed = url
        .parse()
        .map_err(|reason| failed(url, format!("{reason}")))?;
    let mut response = check_status(send(client, Method::GET, parsed, url).await?, url).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(&mut response, url).await? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(too_large(url, bytes_max as u64));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

async fn send(
    client: &Client,
    method: Method,
    url: reqwest::Url,
    label: &str,
) -> Result<Response, Failure> {
    let response = client.request(method, url).send().await;
    response.map_err(|error| Failure::of_transport(label, error))
}

pub(super) async fn next_chunk(
    response: &mut Response,
    label: &str,
) -> Result<Option<impl Deref<Target = [u8]> + use<>>, Failure> {
    let chunk = response.chunk().await;
    chunk.map_err(|error| Failure::of_transport(label, error))
}

/// Returns a 200 response unchanged, and turns any other into an error. The error includes the code
/// from an S3 XML body.
pub(super) async fn check_status(mut response: Response, label: &str) -> Result<Response, Failure> {
    let status = response.status();
    if status == StatusCode::OK {
        return Ok(response);
    }
    if let Some(location) = response.headers().get(LOCATION)
        && let Some(redirect) =
            describe_redirect(status.as_u16(), &[("location", location.as_bytes())])
    {
        return Err(failed(label, format!("HTTP {status}, expected 200; {redirect}")).into());
    }
    let mut text = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await
        && text.len() < ERROR_BODY_BYTES_MAX
    {
        text.extend_from_slice(&chunk);
    }
    let text = String::from_utf8_lossy(&text);
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once("</Code>"));
    let reason = match code {
        Some((code, _)) => format!("HTTP {status}: {code:.80}"),
        None => format!("HTTP {status}, expected 200"),
    };
    Err(Failure::of_status(
        failed(label, reason),
        status,
        response.headers(),
    ))
}
