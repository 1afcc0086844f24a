//! The bucket that snapshots go to, asked by the agent itself: its keys are on no command line and in no environment (OP-3).

use std::path::Path;
use std::time::Duration;

use agent_core::pbx::k3s::s3_endpoint;
use jiff::Timestamp;
use protocol::id::SnapshotName;
use protocol::pbx::enroll::S3Access;
use protocol::seal::{Sealed, Secret};
use reqwest::header::{CONTENT_LENGTH, DATE};
use reqwest::{Method, Response, StatusCode};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action, UrlStyle};

use super::download::{DownloadRefused, Downloads, good};

/// For so long a request is good that was signed.
const SIGNED_SECONDS: u64 = 900;
/// No snapshot is larger, in bytes: etcd's own limit for its data.
const SNAPSHOT_BYTES_MAX: u64 = 8 << 30;

/// A bucket, with the keys to it.
#[derive(Debug)]
pub(super) struct Bucket<'a> {
    place: rusty_s3::Bucket,
    credentials: Credentials,
    folder: String,
    downloads: &'a Downloads,
}

/// Why a bucket does not give what it should.
#[derive(Debug, thiserror::Error)]
pub(super) enum BucketRefused {
    /// They are sealed to other keys.
    #[error("the S3 keys cannot be decrypted")]
    Unopenable,
    /// The address of the service.
    #[error(
        "{}: {why}; expected the URL of an S3 service",
        protocol::text::mask_url(endpoint)
    )]
    Endpoint {
        /// As it was given.
        endpoint: String,
        /// What is wrong with it.
        why: String,
    },
    /// It does not answer, or says no.
    #[error(transparent)]
    Download(#[from] DownloadRefused),
    /// Its answer is no list.
    #[error("{named}: the response is not an object listing: {why}")]
    NoList {
        /// The bucket.
        named: String,
        /// What is wrong with it.
        why: String,
    },
}

impl<'a> Bucket<'a> {
    pub(super) fn of(
        access: &S3Access,
        open: impl Fn(&Sealed) -> Option<Secret>,
        downloads: &'a Downloads,
    ) -> Result<Self, BucketRefused> {
        let opened = |sealed| open(sealed).ok_or(BucketRefused::Unopenable);
        let (id, key) = (opened(&access.access_key)?, opened(&access.secret_key)?);
        let text = |secret: &Secret| secret.expose_text().map(str::to_owned);
        let (Some(id), Some(key)) = (text(&id), text(&key)) else {
            return Err(BucketRefused::Unopenable);
        };
        let refused = |why: String| BucketRefused::Endpoint {
            endpoint: access.endpoint.clone(),
            why,
        };
        // An endpoint that k3s cannot use must not pass `s3.verify`.
        let (host, insecure) =
            s3_endpoint(&access.endpoint).map_err(|why| refused(why.to_owned()))?;
        let scheme = if insecure { "http" } else { "https" };
        let endpoint = format!("{scheme}://{host}")
            .parse()
            .map_err(|why| refused(format!("{why}")))?;
        let (name, region) = (access.bucket.clone(), access.region.clone());
        let place = rusty_s3::Bucket::new(endpoint, UrlStyle::Path, name, region);
        Ok(Self {
            place: place.map_err(|why| refused(why.to_string()))?,
            credentials: Credentials::new(id, key),
            folder: access.folder.trim_matches('/').to_owned(),
            downloads,
        })
    }

    /// Sends a signed request. If the service rejects it and its clock differs, signs again with the service's time.
    async fn send<'b>(
        &self,
        method: Method,
        action: &impl S3Action<'b>,
        named: &str,
    ) -> Result<Response, DownloadRefused> {
        let signed = |time| action.sign_with_time(Duration::from_secs(SIGNED_SECONDS), &time);
        let local = super::now();
        let response = self
            .downloads
            .ask(method.clone(), signed(local), named)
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
                self.downloads.ask(method, signed(remote), named).await
            }
            _ => Ok(response),
        }
    }

    /// The key of a snapshot's object.
    fn key(&self, name: &SnapshotName) -> String {
        match self.folder.as_str() {
            "" => name.to_string(),
            folder => format!("{folder}/{name}"),
        }
    }

    /// What people call it.
    pub(super) fn location(&self, name: &SnapshotName) -> String {
        format!("s3://{}/{}", self.place.name(), self.key(name))
    }

    /// The size of a snapshot in it, in bytes; none where it has none.
    pub(super) async fn size_of(&self, name: &SnapshotName) -> Result<Option<u64>, BucketRefused> {
        let (key, named) = (self.key(name), self.location(name));
        let head = self.place.head_object(Some(&self.credentials), &key);
        let answer = self.send(Method::HEAD, &head, &named).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let answer = good(answer, &named).await?;
        let size = answer.headers().get(CONTENT_LENGTH);
        Ok(size.and_then(|it| it.to_str().ok()?.parse().ok()))
    }

    /// Fetches a snapshot into a file.
    pub(super) async fn fetch(
        &self,
        name: &SnapshotName,
        file: &Path,
    ) -> Result<(), BucketRefused> {
        let (key, named) = (self.key(name), self.location(name));
        let get = self.place.get_object(Some(&self.credentials), &key);
        let response = self.send(Method::GET, &get, &named).await?;
        Downloads::save(response, &named, SNAPSHOT_BYTES_MAX, file).await?;
        Ok(())
    }

    /// How many objects its folder has.
    pub(super) async fn count(&self) -> Result<u64, BucketRefused> {
        let named = format!("s3://{}/{}", self.place.name(), self.folder);
        let (mut count, mut from) = (0, None);
        loop {
            let mut list = self.place.list_objects_v2(Some(&self.credentials));
            if !self.folder.is_empty() {
                list.with_prefix(format!("{}/", self.folder));
            }
            if let Some(from) = from {
                list.with_continuation_token(from);
            }
            let answer = self.send(Method::GET, &list, &named).await?;
            let text = good(answer, &named).await?.text().await;
            let no_list = |why: String| BucketRefused::NoList {
                named: named.clone(),
                why,
            };
            let text = text.map_err(|error| no_list(error.without_url().to_string()))?;
            let page =
                ListObjectsV2::parse_response(&text).map_err(|why| no_list(why.to_string()))?;
            count += page.contents.len() as u64;
            from = page.next_continuation_token;
            if from.is_none() {
                return Ok(count);
            }
        }
    }
}
