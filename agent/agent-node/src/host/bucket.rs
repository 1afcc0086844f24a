//! The S3 client for the snapshot bucket. The agent makes the requests itself, so that the keys
//! appear in no command line or environment (OP-3). Each request is repeated after a transient
//! failure (WIRE-7).

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::k3s::s3_endpoint;
use agent_core::pbx::task::Bucket as BucketOf;
use agent_drive::files::Root;
use jiff::Timestamp;
use protocol::id::SnapshotName;
use protocol::pbx::enroll::S3Access;
use protocol::pbx::sync::DesiredState;
use protocol::seal::{Sealed, Secret};
use reqwest::header::{CONTENT_LENGTH, DATE};
use reqwest::{Method, Response, StatusCode};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action, UrlStyle};

use super::credentials::SecretSource;
use super::download::retry::{Failure, with_retries};
use super::download::{DownloadError, Downloads, check_status, failed, next_chunk, too_large};
use super::scratch::ScratchFile;
use super::support::now;
use super::task::TaskError;
use crate::records;

/// How long a signed request is valid.
const SIGNATURE_LIFETIME_SECONDS: u64 = 900;
/// etcd's own limit for its data, which no snapshot can exceed.
pub(super) const SNAPSHOT_BYTES_MAX: u64 = 8 << 30;

/// A bucket and its credentials.
#[derive(Debug)]
pub(super) struct Bucket<'a> {
    inner: rusty_s3::Bucket,
    credentials: Credentials,
    prefix: String,
    downloads: &'a Downloads,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum BucketError {
    /// The credentials are sealed to a key that this node does not have.
    #[error("the S3 keys cannot be decrypted")]
    Undecryptable,
    #[error(
        "{}: {reason}; expected the URL of an S3 service",
        protocol::text::mask_url(endpoint)
    )]
    Endpoint { endpoint: String, reason: String },
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error("{label}: the response is not an object listing: {reason}")]
    InvalidListing { label: String, reason: String },
}

impl<'a> Bucket<'a> {
    pub(super) fn of(
        access: &S3Access,
        open: impl Fn(&Sealed) -> Option<Secret>,
        downloads: &'a Downloads,
    ) -> Result<Self, BucketError> {
        let decrypt = |sealed| open(sealed).ok_or(BucketError::Undecryptable);
        let id = decrypt(&access.access_key)?;
        let key = decrypt(&access.secret_key)?;
        let text = |secret: &Secret| secret.expose_text().map(str::to_owned);
        let (Some(id), Some(key)) = (text(&id), text(&key)) else {
            return Err(BucketError::Undecryptable);
        };
        let invalid_endpoint = |reason: String| BucketError::Endpoint {
            endpoint: access.endpoint.clone(),
            reason,
        };
        // An endpoint that k3s cannot use must not pass `s3.verify`.
        let (host, insecure) =
            s3_endpoint(&access.endpoint).map_err(|reason| invalid_endpoint(reason.to_owned()))?;
        let scheme = if insecure { "http" } else { "https" };
        let endpoint = format!("{scheme}://{host}")
            .parse()
            .map_err(|reason| invalid_endpoint(format!("{reason}")))?;
        let name = access.bucket.clone();
        let region = access.region.clone();
        let inner = rusty_s3::Bucket::new(endpoint, UrlStyle::Path, name, region);
        Ok(Self {
            inner: inner.map_err(|reason| invalid_endpoint(reason.to_string()))?,
            credentials: Credentials::new(id, key),
            prefix: access.folder.trim_matches('/').to_owned(),
            downloads,
        })
    }

    /// Sends a signed request. If the service rejects it and its clock differs, signs again with
    /// the service's time.
    async fn send<'b>(
        &self,
        method: Method,
        action: &impl S3Action<'b>,
        label: &str,
    ) -> Result<Response, Failure> {
        let signed =
            |time| action.sign_with_time(Duration::from_secs(SIGNATURE_LIFETIME_SECONDS), &time);
        let local = now();
        let response = self
            .downloads
            .attempt(method.clone(), signed(local), label)
            .await?;
        let date = response
            .headers()
            .get(DATE)
            .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        match (
            response.status().as_u16(),
            date.and_then(|date| Timestamp::try_from(date).ok()),
        ) {
            (400 | 401 | 403, Some(remote)) if remote.as_second() != local.as_second() => {
                self.downloads.attempt(method, signed(remote), label).await
            }
            _ => Ok(response),
        }
    }

    /// The object key of a snapshot.
    fn key(&self, name: impl Display) -> String {
        match self.prefix.as_str() {
            "" => name.to_string(),
            prefix => format!("{prefix}/{name}"),
        }
    }

    /// A snapshot's `s3://` URL, for messages and reports.
    pub(super) fn location(&self, name: impl Display) -> String {
        format!("s3://{}/{}", self.inner.name(), self.key(name))
    }

    /// A snapshot's size in bytes, or `None` if the bucket does not have it.
    pub(super) async fn size_of(&self, name: &SnapshotName) -> Result<Option<u64>, BucketError> {
        let key = self.key(name);
        let label = self.location(name);
        let head = self.inner.head_object(Some(&self.credentials), &key);
        let size = with_retries(|| async {
            let response = self.send(Method::HEAD, &head, &label).await?;
            if response.status() == StatusCode::NOT_FOUND {
                return Ok(None);
            }
            let response = check_status(response, &label).await?;
            let size = response.headers().get(CONTENT_LENGTH);
            let size = size.and_then(|it| it.to_str().ok()?.parse().ok());
            size.map(Some)
                .ok_or_else(|| failure(&label, "the response has no Content-Length"))
        });
        Ok(size.await?)
    }

    /// Downloads a snapshot to a file.
    pub(super) async fn fetch(&self, name: &SnapshotName, file: &Path) -> Result<(), BucketError> {
        let key = self.key(name);
        let label = self.location(name);
        let get = self.inner.get_object(Some(&self.credentials), &key);
        with_retries(|| async {
            let response = self.send(Method::GET, &get, &label).await?;
            Downloads::save(response, &label, SNAPSHOT_BYTES_MAX, file).await
        })
        .await?;
        Ok(())
    }

    /// Downloads a snapshot to a temporary file.
    pub(super) async fn fetch_into(
        &self,
        name: &SnapshotName,
        file: &ScratchFile,
    ) -> Result<(), BucketError> {
        let key = self.key(name);
        let label = self.location(name);
        let get = self.inner.get_object(Some(&self.credentials), &key);
        let write_failure = |error: io::Error| failure(&label, error);
        with_retries(|| async {
            let response = self.send(Method::GET, &get, &label).await?;
            let mut response = check_status(response, &label).await?;
            file.clear().map_err(write_failure)?;
            let mut writer = file;
            let mut size = 0;
            while let Some(chunk) = next_chunk(&mut response, &label).await? {
                size += chunk.len() as u64;
                if size > SNAPSHOT_BYTES_MAX {
                    return Err(too_large(&label, SNAPSHOT_BYTES_MAX));
                }
                writer.write_all(&chunk).map_err(write_failure)?;
            }
            Ok(())
        })
        .await?;
        Ok(())
    }

    /// The path below the folder and the size of each object.
    pub(super) async fn objects(&self) -> Result<Vec<(String, Option<u64>)>, BucketError> {
        let folder = self.key("");
        let mut objects = Vec::new();
        self.for_each_object(|key, size| {
            let path = key.strip_prefix(&folder).unwrap_or(key);
            objects.push((path.to_owned(), size));
        })
        .await?;
        Ok(objects)
    }

    /// Counts the objects under the prefix.
    pub(super) async fn count(&self) -> Result<u64, BucketError> {
        let mut count = 0;
        self.for_each_object(|_, _| count += 1).await?;
        Ok(count)
    }

    /// Visits the key and the size of each object under the prefix.
    async fn for_each_object(
        &self,
        mut visit: impl FnMut(&str, Option<u64>),
    ) -> Result<(), BucketError> {
        let label = format!("s3://{}/{}", self.inner.name(), self.prefix);
        let mut token = None;
        loop {
            let mut list = self.inner.list_objects_v2(Some(&self.credentials));
            if !self.prefix.is_empty() {
                list.with_prefix(format!("{}/", self.prefix));
            }
            if let Some(token) = token {
                list.with_continuation_token(token);
            }
            let text = with_retries(|| async {
                let response = self.send(Method::GET, &list, &label).await?;
                let text = check_status(response, &label).await?.text().await;
                text.map_err(|error| Failure::of_transport(&label, error))
            })
            .await?;
            let page = ListObjectsV2::parse_response(&text).map_err(|reason| {
                BucketError::InvalidListing {
                    label: label.clone(),
                    reason: reason.to_string(),
                }
            })?;
            for object in &page.contents {
                visit(&object.key, object.size);
            }
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(());
            }
        }
    }
}

/// A failure that another attempt would not change.
fn failure(label: &str, reason: impl ToString) -> Failure {
    failed(label, reason.to_string()).into()
}

/// The credentials that an operation would use now: those of the last accepted document, or of the
/// enrollment if there is none.
pub(super) fn current_bucket(root: &Root) -> Result<BucketOf, TaskError> {
    let document = records::peek(root)?.durable.document;
    let desired = document.and_then(|document| DesiredState::read(&document.raw).ok());
    Ok(match desired {
        Some(desired) => BucketOf::Document(Box::new(desired.secrets.s3)),
        None => BucketOf::Bootstrap,
    })
}

/// Opens buckets with their sealed credentials.
pub(super) struct Buckets<'a> {
    pub(super) secrets: &'a dyn SecretSource,
    pub(super) downloads: &'a Downloads,
}

impl Buckets<'_> {
    fn bucket(&self, access: &S3Access) -> Result<Bucket<'_>, TaskError> {
        let open = |sealed: &Sealed| self.secrets.open_sealed(sealed);
        Ok(Bucket::of(access, open, self.downloads)?)
    }

    pub(super) fn bucket_of(&self, source: &BucketOf) -> Result<Bucket<'_>, TaskError> {
        match source {
            BucketOf::Bootstrap => self.bucket(&self.secrets.bootstrap()?.secrets.s3),
            BucketOf::Document(access) => self.bucket(access),
        }
    }

    pub(super) async fn list_bucket(&self, access: &S3Access) -> Result<TaskOutput, TaskError> {
        let objects = self.bucket(access)?.count().await?;
        Ok(TaskOutput::BucketListed { objects })
    }
}
