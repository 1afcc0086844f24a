//! A no-op portal in its own process. It reads each request, counts it and responds with a fixed
//! sync response, without parsing or verifying anything.

use std::convert::Infallible;
use std::env;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use fleet::usage::raise_files_limit;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use mock_portal::serve::{ConnectionFaults, Connections, ListenerConfig, Phase, listen, serve};
use mock_portal::tls::Certificate;
use mock_portal::wire::ConnectionTimeouts;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::sync::watch;

use crate::example::settled_node;
use crate::front_end::FrontEnd;
use crate::server::make_certificate;

/// The sample report in the server's directory.
pub(crate) const REPORT: &str = "report.json";

/// The server's port and counters.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ServerStats {
    pub(crate) port: u16,
    /// Completed requests.
    pub(crate) requests: u64,
    /// Currently open connections.
    pub(crate) open: u64,
    /// Connections accepted since the start.
    pub(crate) accepted: u64,
}

/// A handle to the server process.
pub(crate) struct NoopServer {
    process: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
    front_end: Option<FrontEnd>,
}

impl NoopServer {
    /// Starts the server, which writes the sample report to `directory`.
    pub(crate) fn start(directory: &Path) -> Result<Self> {
        let mut process = Command::new(env::current_exe()?)
            .arg("nothing")
            .arg(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start the no-op server")?;
        let stdin = process.stdin.take();
        let stdout = process.stdout.take();
        Ok(Self {
            process,
            stdin,
            stdout: BufReader::new(stdout.context("its output is piped")?),
            front_end: None,
        })
    }

    /// Like [`Self::start`], behind an HTTP/2 front end. The statistics then have the port and the
    /// connections of that.
    pub(crate) fn start_with_http2(directory: &Path) -> Result<Self> {
        let mut server = Self::start(directory)?;
        make_certificate(directory)?;
        server.front_end = Some(FrontEnd::start(directory, server.stats()?.port)?);
        Ok(server)
    }

    /// Queries the current statistics. Fails if the server has exited.
    pub(crate) fn stats(&mut self) -> Result<ServerStats> {
        let stdin = self
            .stdin
            .as_mut()
            .context("the server has not been stopped")?;
        stdin.write_all(b"\n")?;
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        let stats = serde_json::from_str(&line).context("the no-op server has exited")?;
        let Some(front_end) = &mut self.front_end else {
            return Ok(stats);
        };
        let connections = front_end.connections()?;
        Ok(ServerStats {
            port: front_end.port,
            open: connections.open,
            accepted: connections.accepted,
            ..stats
        })
    }

    /// Stops the server and checks its exit status.
    pub(crate) fn stop(mut self) -> Result<()> {
        drop(self.stdin.take());
        let status = self.process.wait()?;
        ensure!(status.success(), "the no-op server exited with {status}");
        Ok(())
    }
}

/// The entry point of the server process. Prints the statistics for each line on stdin, and exits
/// when stdin closes.
pub(crate) fn run_server(directory: &Path) -> Result<()> {
    let example = settled_node()?;
    let response_body = Bytes::from(serde_json::to_vec(&example.response)?);
    let certificate = Certificate::self_signed(None)?;
    fs::write(directory.join(REPORT), serde_json::to_vec(&example.report)?)?;
    drop(example);
    raise_files_limit();

    let runtime = Builder::new_multi_thread().enable_all().build()?;
    let connections = Arc::new(Connections::default());
    let requests = Arc::new(AtomicU64::new(0));
    let (_serving, phase) = watch::channel(Phase::Serving);
    let listener_config = ListenerConfig {
        tls: Some(certificate.server_config()?),
        timeouts: ConnectionTimeouts::default(),
        connections: Arc::clone(&connections),
        faults: ConnectionFaults::default(),
    };
    let port = runtime.block_on(spawn_listener(
        listener_config,
        response_body,
        phase,
        Arc::clone(&requests),
    ))?;
    for line in io::stdin().lines() {
        line?;
        let stats = ServerStats {
            port,
            requests: requests.load(Relaxed),
            open: connections.open.load(Relaxed),
            accepted: connections.accepted.load(Relaxed),
        };
        writeln!(io::stdout(), "{}", serde_json::to_string(&stats)?)?;
    }
    runtime.shutdown_background();
    Ok(())
}

/// Spawns the accept loop and returns its port.
async fn spawn_listener(
    listener_config: ListenerConfig,
    response_body: Bytes,
    phase: watch::Receiver<Phase>,
    requests: Arc<AtomicU64>,
) -> Result<u16> {
    let listener = listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    let port = listener.local_addr()?.port();
    tokio::spawn(serve(listener, listener_config, phase, move |progress| {
        let response_body = response_body.clone();
        let requests = Arc::clone(&requests);
        service_fn(move |request: Request<Incoming>| {
            progress.request_begins();
            let response_body = response_body.clone();
            let progress = Arc::clone(&progress);
            let requests = Arc::clone(&requests);
            async move {
                let request_body = request.into_body().collect().await;
                progress.request_ended();
                requests.fetch_add(1, Relaxed);
                let mut response = Response::new(Full::new(response_body));
                if request_body.is_err() {
                    *response.status_mut() = StatusCode::BAD_REQUEST;
                }
                let json = HeaderValue::from_static("application/json");
                response.headers_mut().insert(CONTENT_TYPE, json);
                Ok::<_, Infallible>(response)
            }
        })
    }));
    Ok(port)
}
