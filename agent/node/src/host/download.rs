//! What a node fetches that is not the portal's: programs and images of a signed release, and what the provider's metadata
//! service says.
//!
//! An address comes out of a verified manifest, and what it gives is taken only with the size and the hash that stand there
//! too. A download may be slow, but must not stand still (WIRE-7).

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use agent_drive::files::{self, Durability};
use agent_drive::tls::{TlsConfigError, Trust, client_config};
use agent_drive::unmeasured::client_builder;
use protocol::hash::Sha256Hex;
use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::text::{describe_redirect, mask_urls, printable};
use reqwest::header::LOCATION;
use reqwest::{Client, Method, Response, StatusCode};
use sha2::{Digest as _, Sha256};

/// Makes downloads.
#[derive(Debug, Clone)]
pub struct Downloads {
    /// By the node's trust, by the proxy of the configuration.
    outside: Client,
    /// The same, following redirects. Only for downloads whose hash is verified.
    artifacts: Client,
    /// The metadata service's address is the provider's own network: never by a proxy.
    inside: Client,
}

/// More than this no metadata service says, in bytes.
const METADATA_BYTES_MAX: usize = 1024;
/// Of an answer that says no, so much is read for its reason, in bytes.
const REFUSAL_BYTES_MAX: usize = 4 * 1024;

/// Something that was fetched into a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fetched {
    /// Bytes.
    pub(super) size: u64,
    pub(super) sha256: Sha256Hex,
}

impl Fetched {
    /// Whether it is what a manifest says.
    pub(super) fn is(&self, wanted: &Self, named: &str) -> Result<(), DownloadRefused> {
        if self.size != wanted.size {
            let (came, size) = (self.size, wanted.size);
            return Err(failed(
                named,
                format!("received {came} bytes, but the manifest lists {size}"),
            ));
        }
        if self.sha256 != wanted.sha256 {
            let (hash, sha256) = (self.sha256, wanted.sha256);
            return Err(failed(
                named,
                format!("its hash is {hash}, but the manifest lists {sha256}"),
            ));
        }
        Ok(())
    }
}

/// Why something was not fetched.
#[derive(Debug, thiserror::Error)]
pub enum DownloadRefused {
    /// No client can be made.
    #[error("cannot create the HTTP client: {0}")]
    Client(String),
    /// Nothing came, or not all of it.
    #[error("{}: {}", mask_urls(url), printable(why))]
    Failed {
        /// What was asked for.
        url: String,
        /// What happened.
        why: String,
    },
}

impl Downloads {
    /// Prepares them; nothing is opened yet.
    ///
    /// # Errors
    /// When the node has no certificates to trust, or the proxy is no address.
    pub fn new(trust: &Trust, proxy: Option<&str>) -> Result<Self, DownloadRefused> {
        let client = |why: String| DownloadRefused::Client(why);
        let tls = client_config(trust).map_err(|why: TlsConfigError| client(why.to_string()))?;
        let builder = || {
            client_builder()
                .tls_backend_preconfigured(tls.clone())
                .read_timeout(Duration::from_secs(REQUEST_SECONDS_MAX))
        };
        let proxy = proxy
            .map(reqwest::Proxy::all)
            .transpose()
            .map_err(|why| client(causes(&why)))?;
        let outside = || match &proxy {
            Some(proxy) => builder().proxy(proxy.clone()),
            None => builder(),
        };
        let built =
            |builder: reqwest::ClientBuilder| builder.build().map_err(|why| client(causes(&why)));
        Ok(Self {
            outside: built(outside())?,
            artifacts: built(
                outside()
                    .redirect(reqwest::redirect::Policy::default())
                    .referer(false),
            )?,
            inside: built(builder())?,
        })
    }

    /// Fetches all of something whose size and hash are known.
    ///
    /// # Errors
    /// When it is not to be had, or is another thing.
    pub async fn whole(
        &self,
        url: &str,
        size: u64,
        sha256: Sha256Hex,
    ) -> Result<Vec<u8>, DownloadRefused> {
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let bytes = get(&self.artifacts, url, size).await?;
        let came = Fetched {
            size: bytes.len() as u64,
            sha256: Sha256Hex::of(&bytes),
        };
        let wanted = Fetched {
            size: size as u64,
            sha256,
        };
        came.is(&wanted, url).map(|()| bytes)
    }

    /// A short answer of the metadata service.
    ///
    /// # Errors
    /// When it says nothing, or no text.
    pub async fn word(&self, url: &str) -> Result<String, DownloadRefused> {
        let bytes = get(&self.inside, url, METADATA_BYTES_MAX).await?;
        let text =
            String::from_utf8(bytes).map_err(|_| failed(url, "the response is not UTF-8"))?;
        Ok(text.trim().to_owned())
    }

    /// What is said to a request without a body, good or bad. `named` is what errors call the address, which may be signed.
    pub(super) async fn ask(
        &self,
        method: Method,
        url: reqwest::Url,
        named: &str,
    ) -> Result<Response, DownloadRefused> {
        ask(&self.outside, method, url, named).await
    }

    /// Fetches something large into a file, which is there once it is whole (FILE-12).
    pub(super) async fn fetch(
        &self,
        url: reqwest::Url,
        named: &str,
        size_max: u64,
        file: &Path,
    ) -> Result<Fetched, DownloadRefused> {
        Self::save(
            ask(&self.artifacts, Method::GET, url, named).await?,
            named,
            size_max,
            file,
        )
        .await
    }

    /// Writes the body of a successful response to a file.
    pub(super) async fn save(
        response: Response,
        named: &str,
        size_max: u64,
        file: &Path,
    ) -> Result<Fetched, DownloadRefused> {
        let mut answer = good(response, named).await?;
        let part = file.with_added_extension("partial");
        let on_disk = |error: io::Error| failed(named, format!("{}: {error}", part.display()));
        let _ = fs::remove_file(&part);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut open = options.open(&part).map_err(on_disk)?;
        let (mut hash, mut size) = (Sha256::new(), 0);
        while let Some(chunk) = chunk_of(&mut answer, named).await? {
            size += chunk.len() as u64;
            if size > size_max {
                let _ = fs::remove_file(&part);
                return Err(failed(
                    named,
                    format!("the download exceeds {size_max} bytes"),
                ));
            }
            hash.update(&*chunk);
            open.write_all(&chunk).map_err(on_disk)?;
        }
        open.sync_all().map_err(on_disk)?;
        files::rename(&part, file, Durability::PowerLoss).map_err(on_disk)?;
        let sha256 = Sha256Hex::from_bytes(hash.finalize().into());
        Ok(Fetched { size, sha256 })
    }
}

fn failed(what: &str, why: impl Into<String>) -> DownloadRefused {
    DownloadRefused::Failed {
        url: what.to_owned(),
        why: why.into(),
    }
}

pub(super) async fn get(
    client: &Client,
    url: &str,
    bytes_max: usize,
) -> Result<Vec<u8>, DownloadRefused> {
    let parsed = url.parse().map_err(|why| failed(url, format!("{why}")))?;
    let mut answer = good(ask(client, Method::GET, parsed, url).await?, url).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunk_of(&mut answer, url).await? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(failed(
                url,
                format!("the download exceeds {bytes_max} bytes"),
            ));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

async fn ask(
    client: &Client,
    method: Method,
    url: reqwest::Url,
    named: &str,
) -> Result<Response, DownloadRefused> {
    let answer = client.request(method, url).send().await;
    answer.map_err(|error| failed(named, causes(&error.without_url())))
}

async fn chunk_of(
    answer: &mut Response,
    named: &str,
) -> Result<Option<impl Deref<Target = [u8]> + use<>>, DownloadRefused> {
    let chunk = answer.chunk().await;
    chunk.map_err(|error| failed(named, causes(&error.without_url())))
}

/// Goes on with an answer that has what was asked for. Of another one, its reason is told: a bucket says it in XML.
pub(super) async fn good(mut answer: Response, named: &str) -> Result<Response, DownloadRefused> {
    let status = answer.status();
    if status == StatusCode::OK {
        return Ok(answer);
    }
    if let Some(location) = answer.headers().get(LOCATION)
        && let Some(redirect) =
            describe_redirect(status.as_u16(), &[("location", location.as_bytes())])
    {
        return Err(failed(
            named,
            format!("HTTP {status}, expected 200; {redirect}"),
        ));
    }
    let mut text = Vec::new();
    while let Ok(Some(chunk)) = answer.chunk().await
        && text.len() < REFUSAL_BYTES_MAX
    {
        text.extend_from_slice(&chunk);
    }
    let text = String::from_utf8_lossy(&text);
    let code = text
        .split_once("<Code>")
        .and_then(|it| it.1.split_once("</Code>"));
    Err(failed(
        named,
        match code {
            Some((code, _)) => format!("HTTP {status}: {code:.80}"),
            None => format!("HTTP {status}, expected 200"),
        },
    ))
}

/// An error with all that is behind it, on one line.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}
