//! The connection to a control adapter: HTTP, or JSON lines over the standard streams of a command.

use std::process::Stdio;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use agent_drive::client::{Client, ControlHeaders};
use agent_drive::transport::{Connection, Exchange, Settings, TimeoutMode, Transport};
use agent_drive::unmeasured::IDLE_MAX;
use agent_drive::{BaseUrl, Failure};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use portal_core::{CONTROL_BASE_PATH, lacks_base_path};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::cancellation::Cancellation;
use super::error::{CallFailure, OpenError};
use crate::evidence::error_text;
use crate::plan::command_log::CommandLog;
use crate::plan::credentials::kill_group;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The waits before each retry, which together outlast the restart of an instance.
pub(super) const RETRY_DELAYS_MS: [u64; 5] = [250, 500, 1_000, 2_000, 4_000];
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
            None => BaseUrl::parse_manager(text)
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
    /// Whether it does no harm if the call takes effect twice.
    #[serde(skip)]
    pub(super) is_repeatable: bool,
    pub(super) body: Value,
}

/// A control response. A body that is not JSON reads as null, or as the `detail` of an error.
#[derive(Deserialize)]
pub(super) struct Response {
    pub(super) status: u16,
    #[serde(default)]
    pub(super) body: Value,
}

/// Why a call has no response.
#[derive(Debug)]
pub(super) enum CallError {
    /// It was cancelled, and has had no effect.
    NotSent,
    Failed(CallFailure),
}

enum AttemptError {
    NotSent,
    Transient(CallFailure),
    Final(CallFailure),
}

impl From<CallFailure> for AttemptError {
    fn from(reason: CallFailure) -> Self {
        Self::Final(reason)
    }
}

/// An open adapter.
pub(crate) enum Adapter {
    Http(HttpAdapter),
    /// Empty after a failed or cancelled call, because its late response would be taken for the
    /// next one.
    Command(Box<Mutex<Option<Process>>>),
}

/// An HTTP adapter and its idle connections, of which there are at most as many as concurrent
/// calls.
pub(crate) struct HttpAdapter {
    transport: Transport,
    idle: Mutex<Vec<Connection>>,
    /// Set once a mock portal shows that the URL lacks its base path.
    needs_base_path: AtomicBool,
}

/// A running adapter command. Dropping it kills its process group.
pub(crate) struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    _log: CommandLog,
}

impl Adapter {
    /// Must be called inside a runtime.
    pub(crate) fn open(
        source: &ControlSource,
        headers: &ControlHeaders,
        client: &Client,
    ) -> Result<Self, OpenError> {
        Ok(match source {
            ControlSource::Url(base) => Self::Http(HttpAdapter::new(base, headers, client)?),
            ControlSource::Command(command) => {
                Self::Command(Box::new(Mutex::new(Some(Process::start(command)?))))
            }
        })
    }

    /// Retries a transient failure if the call is repeatable or had no effect.
    pub(super) async fn send(
        &self,
        call: &Call,
        cancellation: &Cancellation,
    ) -> Result<Response, CallError> {
        tokio::select! {
            biased;
            result = self.send_with_retries(call, cancellation) => result,
            () = cancellation.abandoned() => Err(CallError::Failed(CallFailure::Abandoned)),
        }
    }

    async fn send_with_retries(
        &self,
        call: &Call,
        cancellation: &Cancellation,
    ) -> Result<Response, CallError> {
        let mut delays = RETRY_DELAYS_MS.into_iter();
        let mut previous_failure = None;
        loop {
            let reason = match self.attempt(call, cancellation).await {
                Ok(Response { status, .. })
                    if status == 429 || (call.is_repeatable && matches!(status, 502..=504)) =>
                {
                    CallFailure::Unavailable { status }
                }
                Ok(response) => return Ok(response),
                Err(AttemptError::Transient(reason)) => reason,
                Err(AttemptError::Final(reason)) => return Err(CallError::Failed(reason)),
                Err(AttemptError::NotSent) => {
                    return Err(previous_failure.map_or(CallError::NotSent, CallError::Failed));
                }
            };
            let Some(delay) = delays.next() else {
                let last = Box::new(reason);
                return Err(CallError::Failed(CallFailure::RetriesExhausted { last }));
            };
            previous_failure = Some(reason);
            tokio::select! {
                () = cancellation.cancelled() => {}
                () = sleep(Duration::from_millis(delay)) => {}
            }
        }
    }

    async fn attempt(
        &self,
        call: &Call,
        cancellation: &Cancellation,
    ) -> Result<Response, AttemptError> {
        if cancellation.is_cancelled() {
            return Err(AttemptError::NotSent);
        }
        match self {
            Self::Http(adapter) => adapter.send(call).await,
            Self::Command(slot) => {
                let mut slot = tokio::select! {
                    biased;
                    () = cancellation.cancelled() => return Err(AttemptError::NotSent),
                    slot = slot.lock() => slot,
                };
                let mut process = slot.take().ok_or(CallFailure::CommandStopped)?;
                let response = tokio::time::timeout(CALL_TIMEOUT, process.exchange(call)).await;
                let response = response.map_err(|_| CallFailure::CommandTimedOut)??;
                *slot = Some(process);
                Ok(response)
            }
        }
    }
}

impl HttpAdapter {
    fn new(base: &BaseUrl, headers: &ControlHeaders, client: &Client) -> Result<Self, OpenError> {
        let invalid_options = |message| OpenError::ClientOptions { message };
        let proxy = client
            .proxy()
            .map_err(invalid_options)?
            .filter(|_| !base.is_loopback());
        let mut settings = Settings {
            proxy: proxy.and_then(|url| url.to_string().parse().ok()),
            response_bytes_max: RESPONSE_BYTES_MAX,
            ..Settings::default()
        };
        settings.time_outs.request = CALL_TIMEOUT;
        let transport = Transport::customized(
            base.clone(),
            &client.tls().map_err(invalid_options)?,
            settings,
            headers.initial.clone(),
            Vec::new(),
        );
        Ok(Self {
            transport: headers.reread_by(transport?),
            idle: Mutex::default(),
            needs_base_path: AtomicBool::new(false),
        })
    }

    async fn send(&self, call: &Call) -> Result<Response, AttemptError> {
        if !self.needs_base_path.load(Ordering::Relaxed) {
            let response = self.send_to(&call.path, call).await?;
            if response.status != 404 || !lacks_base_path(call.method, &call.path, &response.body) {
                return Ok(response);
            }
            self.needs_base_path.store(true, Ordering::Relaxed);
        }
        self.send_to(&format!("{CONTROL_BASE_PATH}{}", call.path), call)
            .await
    }

    async fn send_to(&self, path: &str, call: &Call) -> Result<Response, AttemptError> {
        let json = HeaderValue::from_static("application/json");
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
        let mut exchange = Exchange {
            method: Method::from_str(call.method).map_err(CallFailure::Method)?,
            path,
            headers,
            body: Default::default(),
            timeout_mode: TimeoutMode::Whole,
        };
        if !call.body.is_null() {
            exchange.headers.insert(CONTENT_TYPE, json);
            exchange.body = call.body.to_string().into();
        }

        let idle = self.idle.lock().await.pop();
        let mut connection = idle.unwrap_or_else(|| self.transport.connection());
        // Not every call can be repeated, so none may cross the close of an idle connection.
        if connection.idle_time().is_some_and(|idle| idle >= IDLE_MAX) {
            connection.close();
        }
        let response = connection.exchange(exchange, &mut ()).await;
        self.idle.lock().await.push(connection);

        let response = response.map_err(|failure| match failure {
            Failure::AnswerTooLarge => AttemptError::Final(CallFailure::TooLarge),
            Failure::ConnectRefused => AttemptError::Transient(CallFailure::Transport(failure)),
            Failure::Reset(_)
            | Failure::GoClient(_)
            | Failure::ClosedEarly
            | Failure::StaleConnection
                if call.is_repeatable =>
            {
                AttemptError::Transient(CallFailure::Transport(failure))
            }
            _ => AttemptError::Final(CallFailure::Transport(failure)),
        })?;

        let status = response.status;
        if let (401 | 403, Some(file_error)) = (status, self.transport.header_file_error()) {
            return Err(CallFailure::StaleHeaders { status, file_error }.into());
        }
        let body = match response.describe_obstacle() {
            Some(description) if (200..300).contains(&status) => {
                return Err(CallFailure::UnreadableBody { description }.into());
            }
            Some(obstacle) => json!({"detail": obstacle}),
            None => serde_json::from_slice(&response.body).unwrap_or_else(|_| {
                error_text(status, &response.body).map_or(Value::Null, |it| json!({"detail": it}))
            }),
        };
        Ok(Response { status, body })
    }
}

impl Process {
    fn start(command: &str) -> Result<Self, OpenError> {
        agent_drive::secrets::add_command(command);
        let (log, stderr) = CommandLog::start().map_err(OpenError::Start)?;
        // In its own group it survives Ctrl-C, so the run can still look up operations for its
        // report.
        let mut child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .process_group(0)
            .spawn()
            .map_err(OpenError::Start)?;
        Ok(Self {
            input: child.stdin.take().expect("stdin is piped"),
            output: BufReader::new(child.stdout.take().expect("stdout is piped")),
            child,
            _log: log,
        })
    }

    async fn exchange(&mut self, call: &Call) -> Result<Response, CallFailure> {
        let request = serde_json::to_string(call).map_err(CallFailure::Serialize)? + "\n";
        self.input
            .write_all(request.as_bytes())
            .await
            .map_err(|_| CallFailure::CommandExited)?;
        let mut line = Vec::new();
        match (&mut self.output)
            .take(RESPONSE_BYTES_MAX as u64)
            .read_until(b'\n', &mut line)
            .await
        {
            Ok(0) | Err(_) => Err(CallFailure::CommandExited),
            Ok(_) => serde_json::from_slice(&line).map_err(|_| CallFailure::InvalidLine),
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
            kill_group(leader);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn does_not_reuse_idle_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // Responds with the number of the connection.
        tokio::spawn(async move {
            for number in 1..=9 {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}");
                let mut line = String::new();
                while stream.read_line(&mut line).await.unwrap() > 0 {
                    if std::mem::take(&mut line) == "\r\n" {
                        stream.write_all(response.as_bytes()).await.unwrap();
                    }
                }
            }
        });
        let adapter = Adapter::open(
            &url.parse().unwrap(),
            &ControlHeaders::default(),
            &Client::default(),
        );
        let adapter = adapter.unwrap();
        let call = Call {
            is_repeatable: true,
            method: "GET",
            path: "/capabilities".to_owned(),
            body: Value::Null,
        };
        let active = Cancellation::default();
        assert_eq!(adapter.send(&call, &active).await.unwrap().body, 1);
        tokio::time::pause();
        tokio::time::advance(IDLE_MAX).await;
        tokio::time::resume();
        assert_eq!(adapter.send(&call, &active).await.unwrap().body, 2);
    }

    /// An adapter that runs `script`, and a call for it.
    fn command_adapter(script: &str) -> (Adapter, Call) {
        let source = ControlSource::Command(script.to_owned());
        let adapter = Adapter::open(&source, &ControlHeaders::default(), &Client::default());
        let call = Call {
            is_repeatable: false,
            method: "POST",
            path: "/restart".to_owned(),
            body: Value::Null,
        };
        (adapter.unwrap(), call)
    }

    #[tokio::test]
    async fn cancellation_keeps_the_call_in_flight_and_the_command() {
        let script = r#"n=0; while read call; do sleep 0.1; n=$((n + 1)); echo "{\"status\": 200, \"body\": $n}"; done"#;
        let (adapter, call) = command_adapter(script);
        let cancellation = Cancellation::default();
        let (in_flight, waiting, ()) = tokio::join!(
            adapter.send(&call, &cancellation),
            adapter.send(&call, &cancellation),
            async { cancellation.cancel() },
        );
        assert_eq!(in_flight.unwrap().body, 1);
        assert!(matches!(waiting, Err(CallError::NotSent)));
        let later = adapter.send(&call, &Cancellation::default()).await;
        assert_eq!(later.unwrap().body, 2);
    }

    #[tokio::test]
    async fn cancelled_call_is_not_retried() {
        let script =
            r#"read call; sleep 0.1; echo '{"status": 429}'; read call; echo '{"status": 200}'"#;
        let (adapter, call) = command_adapter(script);
        let cancellation = Cancellation::default();
        let (result, ()) = tokio::join!(adapter.send(&call, &cancellation), async {
            cancellation.cancel();
        });
        assert!(matches!(
            result,
            Err(CallError::Failed(CallFailure::Unavailable { status: 429 }))
        ));
    }
}
