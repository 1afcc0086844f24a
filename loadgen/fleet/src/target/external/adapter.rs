//! The connection to a control adapter: HTTP, or JSON lines over the standard streams of a command.

use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use agent_drive::BaseUrl;
use agent_drive::client::Client;
use http::{HeaderMap, Method};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;

use crate::plan::credentials::{end_group, fetch, http_client};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The value of `--control`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlSource {
    /// The base URL of an HTTP adapter.
    Url(BaseUrl),
    /// A shell command that answers each request line with a response line.
    Command(String),
}

impl FromStr for ControlSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("cmd:").map(str::trim) {
            Some("") => Err("the command after `cmd:` is missing".to_owned()),
            Some(command) => Ok(Self::Command(command.to_owned())),
            None => BaseUrl::of_manager(text)
                .map(Self::Url)
                .map_err(|error| format!("expected a URL or cmd:COMMAND; as a URL, {}", error.why)),
        }
    }
}

/// A control request.
#[derive(Serialize)]
pub(super) struct Call {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: Value,
}

/// A control response. A body that is not JSON reads as null.
#[derive(Deserialize)]
pub(super) struct Response {
    pub(super) status: u16,
    #[serde(default)]
    pub(super) body: Value,
}

/// An open adapter.
pub(crate) enum Adapter {
    Http {
        client: reqwest::Client,
        base: BaseUrl,
        headers: HeaderMap,
    },
    /// Empty after a failed or cancelled call, because its late response would be taken for the next one.
    Command(Mutex<Option<Process>>),
}

/// A running adapter command. Dropping it kills its process group.
pub(crate) struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Adapter {
    /// Must be called inside a runtime.
    pub(crate) fn open(
        source: &ControlSource,
        headers: HeaderMap,
        client: &Client,
    ) -> Result<Self, String> {
        Ok(match source {
            ControlSource::Url(base) => Self::Http {
                client: http_client(client, CALL_TIMEOUT)?,
                base: base.clone(),
                headers,
            },
            ControlSource::Command(command) => {
                Self::Command(Mutex::new(Some(Process::start(command)?)))
            }
        })
    }

    pub(super) async fn send(&self, call: &Call) -> Result<Response, String> {
        match self {
            Self::Http {
                client,
                base,
                headers,
            } => {
                let method = Method::from_str(call.method).map_err(|error| error.to_string())?;
                let mut request = client
                    .request(method, format!("{base}{}", call.path))
                    .headers(headers.clone());
                if !call.body.is_null() {
                    request = request.json(&call.body);
                }
                let (status, body) = fetch(request, RESPONSE_BYTES_MAX).await?;
                Ok(Response {
                    status,
                    body: serde_json::from_slice(&body).unwrap_or_default(),
                })
            }
            Self::Command(slot) => {
                let mut slot = slot.lock().await;
                let mut process = slot
                    .take()
                    .ok_or("the command was stopped after an earlier failure")?;
                let response = tokio::time::timeout(CALL_TIMEOUT, process.exchange(call)).await;
                let response = response.map_err(|_| {
                    format!(
                        "no response within {} s; flush stdout after each line",
                        CALL_TIMEOUT.as_secs()
                    )
                })??;
                *slot = Some(process);
                Ok(response)
            }
        }
    }
}

impl Process {
    fn start(command: &str) -> Result<Self, String> {
        // In its own group it survives Ctrl-C, so the run can still look up operations for its report.
        let mut child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(|error| format!("cannot start the command: {error}"))?;
        Ok(Self {
            input: child.stdin.take().expect("stdin is piped"),
            output: BufReader::new(child.stdout.take().expect("stdout is piped")),
            child,
        })
    }

    async fn exchange(&mut self, call: &Call) -> Result<Response, String> {
        const EXITED: &str =
            "the command exited; it must keep answering one JSON line per request line";
        let request = serde_json::to_string(call).map_err(|error| error.to_string())? + "\n";
        self.input
            .write_all(request.as_bytes())
            .await
            .map_err(|_| EXITED)?;
        let mut line = Vec::new();
        match (&mut self.output)
            .take(RESPONSE_BYTES_MAX as u64)
            .read_until(b'\n', &mut line)
            .await
        {
            Ok(0) | Err(_) => Err(EXITED.to_owned()),
            Ok(_) => serde_json::from_slice(&line).map_err(|_| {
                r#"expected one line of {"status": …, "body": …}, at most 4 MiB; log to stderr"#
                    .to_owned()
            }),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(leader) = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?))
        {
            end_group(leader);
        }
    }
}
