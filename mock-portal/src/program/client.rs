//! A client of a running portal's control API, for the commands that ask it something.

use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::cli::Lab;

/// How long a call may take.
const CALL: Duration = Duration::from_secs(30);

/// Calls the control API. Its errors say what to do, in the portal's words where it refused.
pub(super) struct Client {
    runtime: Runtime,
    http: reqwest::Client,
    lab: Lab,
}

/// The portal refused a call, or said that something is not so.
#[derive(Debug, thiserror::Error)]
#[error("the portal rejected the request: {}; {}", said(.0, "detail"), said(.0, "hint"))]
pub(super) struct Refused(pub(super) Value);

/// What a refusal's body says of that name.
fn said<'a>(body: &'a Value, member: &str) -> &'a str {
    body[member].as_str().unwrap_or("no reason given")
}

impl Client {
    /// A client of the portal that the options name.
    pub(super) fn new(lab: Lab) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the async runtime")?;
        let http = agent_drive::unmeasured::client_builder()
            .tls_backend_preconfigured(tls())
            .timeout(CALL)
            .build()
            .context("cannot create the HTTP client")?;
        Ok(Self { runtime, http, lab })
    }

    /// Asks. A path is what follows the control API's URL: `/agents?state=active`.
    ///
    /// # Errors
    /// [`Refused`], or there was no answer.
    pub(super) fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None::<&()>)
    }

    /// Does something once more.
    ///
    /// # Errors
    /// [`Refused`], or there was no answer.
    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        self.call(Method::POST, path, Some(body))
    }

    /// Takes something away.
    ///
    /// # Errors
    /// [`Refused`], or there was no answer.
    pub(super) fn delete(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::DELETE, path, None::<&()>)
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> anyhow::Result<Value> {
        let url = format!("{}{path}", self.lab.lab_url.trim_end_matches('/'));
        let mut request = self.http.request(method, &url);
        if let Some(body) = body {
            request = request.json(body);
        }
        if let Some(token) = &self.lab.lab_token {
            request = request.bearer_auth(token.expose());
        }
        let (status, answer) = self.runtime.block_on(async {
            let url = protocol::text::mask_url(&url);
            let response = request.send().await.map_err(reqwest::Error::without_url).with_context(|| {
                format!("no response from {url}; is `mock-portal serve` running, and is --lab-url its lab_url?")
            })?;
            let status = response.status();
            let answer: Value = response
                .json()
                .await
                .with_context(|| format!("{url} is not a control API: the response is not JSON"))?;
            anyhow::Ok((status, answer))
        })?;
        if status.is_success() {
            Ok(answer)
        } else {
            Err(Refused(answer).into())
        }
    }
}

/// The control API is spoken to without TLS; a client needs a configuration all the same.
fn tls() -> rustls::ClientConfig {
    rustls::ClientConfig::builder_with_provider(mock_portal::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the default protocol versions")
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth()
}
