//! The control API client, for commands that talk to a running portal.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, bail};
use portal_core::{CONTROL_BASE_PATH, lacks_base_path};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::cli::LabOptions;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

const USE_LAB_URL: &str =
    "use the ready line's lab_url, by default --control http://127.0.0.1:8471";

/// A blocking client. Its errors include a hint, which comes from the portal if it rejected the
/// call.
pub(super) struct Client {
    runtime: Runtime,
    http: reqwest::Client,
    lab: LabOptions,
    /// Empty until the portal shows that the URL lacks its base path.
    base_path: Cell<&'static str>,
}

/// The body of an error response: the portal rejected the call, or a verification failed.
#[derive(Debug, thiserror::Error)]
#[error("the portal rejected the request: {}; {}", error_field(.0, "detail"), error_field(.0, "hint"))]
pub(super) struct ApiError(pub(super) Value);

/// Returns a string field of an error response.
fn error_field<'a>(body: &'a Value, field: &str) -> &'a str {
    body[field].as_str().unwrap_or("no reason given")
}

/// The advice for a missing resource. The portal's own hint names an HTTP call, and the user of
/// this program needs a command.
fn not_found_hint(path: &str) -> Option<String> {
    let segments: Vec<&str> = path.split('/').collect();
    match segments[..] {
        ["", "clusters", cluster, ..] => Some(format!(
            "`mock-portal token --cluster {cluster} --node NAME` creates it"
        )),
        ["", "operations", _] => {
            Some("`mock-portal operation add` creates one and prints its ID".to_owned())
        }
        ["", "faults", _] => Some("`mock-portal fault list` lists them".to_owned()),
        _ => None,
    }
}

impl Client {
    pub(super) fn new(lab: LabOptions) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the async runtime")?;
        let http = agent_drive::unmeasured::client_builder()
            .tls_backend_preconfigured(tls_config())
            .timeout(CALL_TIMEOUT)
            .build()
            .context("cannot create the HTTP client")?;
        Ok(Self {
            runtime,
            http,
            lab,
            base_path: Cell::new(""),
        })
    }

    /// `path` is relative to the control API's URL, for example `/agents?state=active`. Like the
    /// other methods, this fails with [`ApiError`] if the portal rejects the call.
    pub(super) fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None::<&()>)
    }

    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        self.call(Method::POST, path, Some(body))
    }

    pub(super) fn put(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        self.call(Method::PUT, path, Some(body))
    }

    pub(super) fn delete(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::DELETE, path, None::<&()>)
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> anyhow::Result<Value> {
        let (mut status, mut response) = self.send(method.clone(), path, body)?;
        if status == StatusCode::NOT_FOUND && lacks_base_path(method.as_str(), path, &response) {
            self.base_path.set(CONTROL_BASE_PATH);
            (status, response) = self.send(method, path, body)?;
        }
        if status.is_success() {
            return Ok(response);
        }
        // Every error of the control API has a hint, and none of the agent API has.
        if status == StatusCode::NOT_FOUND && response["hint"].is_null() {
            let url = protocol::text::mask_url(&self.url(path));
            bail!("{url} responded with status 404, and not as a control API does; {USE_LAB_URL}");
        }
        if status == StatusCode::NOT_FOUND
            && let Some(hint) = not_found_hint(path)
        {
            response["hint"] = hint.into();
        }
        Err(ApiError(response).into())
    }

    fn url(&self, path: &str) -> String {
        let base = self.lab.lab_url.trim_end_matches('/');
        let scheme = if base.contains("://") { "" } else { "http://" };
        format!("{scheme}{base}{}{path}", self.base_path.get())
    }

    fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> anyhow::Result<(StatusCode, Value)> {
        let url = self.url(path);
        let mut request = self.http.request(method, &url);
        if let Some(body) = body {
            request = request.json(body);
        }
        if let Some(token) = &self.lab.lab_token {
            request = request.bearer_auth(token.expose());
        }
        self.runtime.block_on(async {
            let url = protocol::text::mask_url(&url);
            let sent = request.send().await.map_err(reqwest::Error::without_url);
            let response = sent.with_context(|| {
                format!(
                    "no response from {url}; is `mock-portal serve` running, \
                     and is --lab-url its lab_url?"
                )
            })?;
            let status = response.status();
            let response_body: Value = response
                .json()
                .await
                .with_context(|| format!("{url} is not a control API: the response is not JSON"))?;
            anyhow::Ok((status, response_body))
        })
    }
}

/// The control API does not use TLS, but the HTTP client still requires a configuration.
fn tls_config() -> rustls::ClientConfig {
    rustls::ClientConfig::builder_with_provider(mock_portal::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the default protocol versions")
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth()
}
