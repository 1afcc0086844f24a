//! An S3 service with the snapshots that the k3s stand-in uploads.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use http::{StatusCode, Uri};
use jiff::{SignedDuration, Timestamp};
use percent_encoding::percent_decode_str;

/// Where the k3s stand-in puts its uploads, below a node's root.
const UPLOADS: &str = "bucket/f";

/// A folder, and the ID of a key that may read it. The ID may continue after a dot, as those of a run's clusters do.
#[derive(Clone)]
pub struct Folder {
    pub bucket: String,
    pub prefix: String,
    pub key_id: String,
}

/// Every folder has the uploads of the nodes at `roots`. The service checks no signature and deletes nothing. Its clock is an hour
/// ahead, and it rejects requests that were signed with an earlier time.
pub fn s3(folders: Vec<Folder>, roots: Vec<PathBuf>) -> Router {
    Router::new().fallback(move |uri: Uri| async move { respond(&folders, &roots, &uri) })
}

fn respond(folders: &[Folder], roots: &[PathBuf], uri: &Uri) -> Response {
    let parameter = |name: &str| {
        let mut pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        pairs.find(|it| it.0 == name).unwrap_or_default().1
    };
    let path = percent_decode_str(uri.path().trim_matches('/')).decode_utf8_lossy();
    let (bucket, key) = path.split_once('/').unwrap_or((&path, ""));
    let credential = parameter("X-Amz-Credential");
    let is_allowed = |it: &&Folder| {
        it.bucket == bucket
            && credential
                .strip_prefix(&it.key_id)
                .is_some_and(|rest| rest.starts_with(['/', '.']))
    };
    if !folders.iter().any(|it| is_allowed(&it)) {
        let body = "<Error><Code>InvalidAccessKeyId</Code></Error>";
        return (StatusCode::FORBIDDEN, body).into_response();
    }
    #[expect(clippy::disallowed_methods, reason = "the service has its own clock")]
    let now = Timestamp::now() + SignedDuration::from_hours(1);
    let earliest = (now - SignedDuration::from_mins(15))
        .strftime("%Y%m%dT%H%M%SZ")
        .to_string();
    if *parameter("X-Amz-Date") < *earliest {
        let date = now.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        return (StatusCode::FORBIDDEN, [("date", date)]).into_response();
    }
    let mut objects = BTreeMap::new();
    for file in roots
        .iter()
        .flat_map(|it| fs::read_dir(it.join(UPLOADS)))
        .flatten()
        .flatten()
    {
        for folder in folders.iter().filter(is_allowed) {
            let key = format!(
                "{}/{}",
                folder.prefix.trim_matches('/'),
                file.file_name().display()
            );
            objects.insert(key.trim_start_matches('/').to_owned(), file.path());
        }
    }
    if !key.is_empty() {
        let object = objects.get(key).and_then(|it| fs::read(it).ok());
        return object.ok_or(StatusCode::NOT_FOUND).into_response();
    }
    let keys = objects
        .keys()
        .filter(|it| it.starts_with(&*parameter("prefix")));
    let keys = keys.map(|it| it.replace('&', "&amp;").replace('<', "&lt;"));
    let objects =
        Vec::from_iter(keys.map(|it| format!("<Contents><Key>{it}</Key></Contents>"))).concat();
    format!(
        "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><IsTruncated>false</IsTruncated>\
         {objects}</ListBucketResult>"
    )
    .into_response()
}
