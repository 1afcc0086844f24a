//! Repeats requests while the API server is briefly unable to serve them.
//!
//! Just after a start it responds 429 until a resource's cache is filled, and an etcd leader
//! election causes a 500. Without a retry, either would fail a whole document or operation.
//!
//! A request is repeated up to five times within 12 s after a 429 or 503. A read is also repeated
//! after a 500, 502 or 504, and an apply after a 502 or 504. Evictions, pod logs and health probes
//! are not repeated.

use std::time::Duration;

use backon::Retryable as _;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;

/// The delay before each retry. Together with `Retry-After`, a request waits at most 12 s.
const DELAYS_MS: [u64; 5] = [250, 500, 1_000, 2_000, 4_000];
const RETRY_AFTER_SECONDS_MAX: u64 = 2;

pub(super) fn with_retries(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    Client::new(
        tower::service_fn(move |request| send(client.clone(), request)),
        namespace,
    )
}

async fn send(client: Client, request: Request<Body>) -> kube::Result<Response<Body>> {
    let (parts, body) = request.into_parts();
    let body = body.collect_bytes().await?;

    // The error of an attempt is a response that may be retried.
    let attempt = || async {
        let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
        match client.send(request).await {
            Ok(response) if may_retry(&parts, response.status()) => Err(response),
            result => Ok(result),
        }
    };
    attempt
        .retry(DELAYS_MS.into_iter().map(Duration::from_millis))
        .adjust(|response, delay| Some(delay?.max(retry_after(response.headers()))))
        .await
        .unwrap_or_else(Ok)
}

fn may_retry(request: &Parts, status: StatusCode) -> bool {
    let path: Vec<&str> = request.uri.path().split('/').skip(1).collect();
    match path[..] {
        // A 429 on an eviction means that a disruption budget forbids it. A log's status is the
        // kubelet's.
        ["api", _, "namespaces", _, "pods", _, "eviction" | "log"] => return false,
        ["api" | "apis", ..] => {}
        // The status of a health probe is its result.
        _ => return false,
    }
    let content_type = request.headers.get(CONTENT_TYPE);
    let is_idempotent = request.method == Method::GET
        || content_type.is_some_and(|it| it == "application/apply-patch+yaml");
    match status.as_u16() {
        // The request was not processed.
        429 | 503 => true,
        // The request may have taken effect.
        502 | 504 => is_idempotent,
        // For an apply, this is also the status of an object that violates its schema.
        500 => request.method == Method::GET,
        _ => false,
    }
}

fn retry_after(headers: &HeaderMap) -> Duration {
    let seconds = headers
        .get(RETRY_AFTER)
        .and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    Duration::from_secs(seconds.unwrap_or(0).min(RETRY_AFTER_SECONDS_MAX))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use agent_drive::files::Root;
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    use super::super::{ApiError, Cluster};
    use super::*;
    use crate::host::cluster::KUBECONFIG;

    #[test]
    fn only_safe_requests_are_repeated() {
        let pod = "/api/v1/namespaces/default/pods/web";
        let apply = "application/apply-patch+yaml";
        let merge = "application/merge-patch+json";
        let rows: [(_, &str, _, &[u16]); 8] = [
            (
                Method::GET,
                "/apis/batch/v1/jobs",
                "",
                &[429, 500, 502, 503, 504],
            ),
            (Method::PATCH, pod, apply, &[429, 502, 503, 504]),
            (Method::PATCH, pod, merge, &[429, 503]),
            (Method::PUT, pod, "", &[429, 503]),
            (Method::POST, "/api/v1/namespaces", "", &[429, 503]),
            (Method::POST, &format!("{pod}/eviction?"), "", &[]),
            (Method::GET, &format!("{pod}/log?previous=true"), "", &[]),
            (Method::GET, "/readyz", "", &[]),
        ];
        for (method, uri, content_type, expected) in rows {
            let request = Request::builder()
                .method(method)
                .uri(uri)
                .header(CONTENT_TYPE, content_type);
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let retried: Vec<u16> = (200..600)
                .filter(|code| may_retry(&parts, StatusCode::from_u16(*code).unwrap()))
                .collect();
            assert_eq!(retried, expected, "{parts:?}");
        }
    }

    /// Lists the Nodes of a server that responds with each of `statuses` once, and then stops.
    async fn list_nodes(statuses: Vec<u16>) -> Result<Vec<Node>, ApiError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let kubeconfig = json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}],
        });
        std::thread::spawn(move || {
            for (status, stream) in statuses.into_iter().zip(listener.incoming()) {
                let mut stream = stream.unwrap();
                BufReader::new(&stream)
                    .lines()
                    .find(|line| line.as_ref().unwrap().is_empty());
                let body = match status {
                    200 => json!({"metadata": {}, "items": [{}]}),
                    _ => {
                        json!({"status": "Failure", "code": status, "message": "storage is (re)initializing"})
                    }
                };
                // One write, because the client closes the connection after the headers of a
                // response that it retries.
                let response =
                    format!("HTTP/1.1 {status} Status\r\nConnection: close\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        fs::create_dir_all(root.path(KUBECONFIG).parent().unwrap()).unwrap();
        fs::write(root.path(KUBECONFIG), kubeconfig.to_string()).unwrap();
        let _ = rustls::crypto::ring::default_provider().install_default();
        let cluster = Cluster::of(&root);
        cluster.list(&cluster.all().await?, "").await
    }

    #[tokio::test]
    async fn request_succeeds_once_the_storage_is_initialized() {
        assert_eq!(list_nodes(vec![429, 503, 200]).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn retries_are_bounded() {
        let result = list_nodes([vec![429; 6], vec![200]].concat()).await;
        assert!(
            matches!(result, Err(ApiError::Status { code: 429, .. })),
            "{result:?}"
        );
    }
}
