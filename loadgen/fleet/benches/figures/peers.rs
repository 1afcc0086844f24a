//! Measures what it costs other load generators to post a report to the no-op server.
//!
//! All clients are measured in the same way, from outside: the kernel supplies the usage of the
//! process tree, and the server counts the requests. A client's own statistics are ignored.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use anyhow::{Context as _, Result, bail, ensure};
use fleet::usage::raise_files_limit;
use protocol::client::HttpVersion;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::Measurements;
use crate::machine::{ProcessTree, wait};
use crate::noop_server::{NoopServer, REPORT, ServerStats};
use crate::real_pace::{Contestant, Usage};

/// Connection counts. Memory per connection comes from the difference between them, and CPU time
/// from the larger run.
const FEW_CONNECTIONS: u64 = 100;
const MANY_CONNECTIONS: u64 = 1_000;
/// The timeout for opening all connections.
const OPEN_TIMEOUT: Duration = Duration::from_secs(150);
const SETTLE: Duration = Duration::from_secs(1);
const MEASURE: Duration = Duration::from_secs(4);
/// Clients exit after this time if they are not killed first.
const CLIENT_SECONDS_MAX: u64 = 480;
/// The sync interval at the real pace.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);

/// A client to measure, with the path of its binary.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Peer<'a> {
    Wrk(&'a str),
    Oha(&'a str),
    K6(&'a str),
}

/// A client's CPU time per request and memory per connection.
pub(crate) struct Cost {
    pub(crate) request_us: f64,
    pub(crate) connection_kib: f64,
}

/// When a client sends its requests.
#[derive(Debug, Clone, Copy)]
enum Load {
    /// Each of these connections sends again as soon as it has a response.
    ClosedLoop(u64),
    /// Each of these connections sends once per [`INTERVAL`], with this protocol.
    RealPace(u64, HttpVersion),
}

impl Load {
    fn connections(self) -> u64 {
        match self {
            Self::ClosedLoop(connections) | Self::RealPace(connections, _) => connections,
        }
    }
}

/// A client whose connections each send at an agent's real pace.
pub(crate) struct PacedPeer<'a> {
    peer: Peer<'a>,
    connections: u64,
    client: Client,
    server: NoopServer,
    /// The sample from the opening of the window.
    first: Option<Sample>,
    _directory: TempDir,
}

impl<'a> PacedPeer<'a> {
    pub(crate) fn start(peer: Peer<'a>, connections: u64, version: HttpVersion) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut server = match version {
            HttpVersion::Http1 => NoopServer::start(directory.path())?,
            HttpVersion::Http2 => NoopServer::start_with_http2(directory.path())?,
        };
        let load = Load::RealPace(connections, version);
        let client = Client::start(peer, directory.path(), &mut server, load)?;
        Ok(Self {
            peer,
            connections,
            client,
            server,
            first: None,
            _directory: directory,
        })
    }

    pub(crate) fn wait_until_open(&mut self) -> Result<()> {
        self.client
            .wait_until(&mut self.server, |stats| stats.open >= self.connections)
            .map(drop)
    }

    pub(crate) fn stop(self) -> Result<()> {
        self.client.stop()?;
        self.server.stop()
    }

    fn sample(&mut self) -> Result<Sample> {
        self.client.sample(&mut self.server, self.connections)
    }
}

impl Contestant for PacedPeer<'_> {
    fn open_window(&mut self) -> Result<()> {
        self.first = Some(self.sample()?);
        Ok(())
    }

    fn close_window(&mut self) -> Result<Measurements> {
        let first = self.first.context("the window is not open")?;
        let last = self.sample()?;
        last.check_reconnects(&first, self.peer)?;
        let name = self.peer.name();
        let request_us = last.usage.request_us(first.usage, name)?;
        Ok(Measurements::from([(format!("{name}_us"), request_us)]))
    }
}

/// A client's costs in a closed loop.
pub(crate) fn measure(peer: Peer<'_>) -> Result<Cost> {
    let directory = tempfile::tempdir()?;
    let mut server = NoopServer::start(directory.path())?;
    let mut run = |connections, duration| {
        run_closed_loop(peer, directory.path(), &mut server, connections, duration)
    };
    let [few, _] = run(FEW_CONNECTIONS, Duration::ZERO)?;
    let [first, last] = run(MANY_CONNECTIONS, MEASURE)?;
    server.stop()?;

    last.check_reconnects(&first, peer)?;
    let requests = last.usage.requests - first.usage.requests;
    ensure!(requests > 0, "the server received no requests");
    let cpu_seconds = last.usage.cpu_seconds - first.usage.cpu_seconds;
    let memory = first.resident_kib - few.resident_kib;
    Ok(Cost {
        request_us: cpu_seconds * 1e6 / requests as f64,
        connection_kib: memory / (MANY_CONNECTIONS - FEW_CONNECTIONS) as f64,
    })
}

/// A client and its server at one moment.
#[derive(Clone, Copy)]
struct Sample {
    usage: Usage,
    accepted_connections: u64,
    resident_kib: f64,
}

impl Sample {
    /// A handshake costs as much as several requests.
    fn check_reconnects(&self, first: &Self, peer: Peer<'_>) -> Result<()> {
        let requests = self.usage.requests - first.usage.requests;
        let reconnects = self.accepted_connections - first.accepted_connections;
        ensure!(
            reconnects == 0 || (matches!(peer, Peer::K6(_)) && reconnects <= requests / 100),
            "{} opened {reconnects} connections for {requests} requests",
            peer.name()
        );
        Ok(())
    }
}

/// Returns a sample from when the connections have settled, and one from `duration` later.
fn run_closed_loop(
    peer: Peer<'_>,
    directory: &Path,
    server: &mut NoopServer,
    connections: u64,
    duration: Duration,
) -> Result<[Sample; 2]> {
    let client = Client::start(peer, directory, server, Load::ClosedLoop(connections))?;
    let opened = client.wait_until(server, |stats| stats.open >= connections)?;
    // The connections open at once, so their handshakes continue for seconds.
    let warm_at = opened.requests + 2 * connections;
    client.wait_until(server, |stats| stats.requests >= warm_at)?;
    wait(SETTLE);
    let first = client.sample(server, connections)?;
    wait(duration);
    let last = client.sample(server, connections)?;
    client.stop()?;
    while server.stats()?.open > 0 {
        wait(Duration::from_millis(20));
    }
    Ok([first, last])
}

/// A client process and its children, in their own process group.
struct Client {
    process: Child,
    output: std::path::PathBuf,
}

impl Client {
    fn start(
        peer: Peer<'_>,
        directory: &Path,
        server: &mut NoopServer,
        load: Load,
    ) -> Result<Self> {
        let connections = load.connections();
        let allowed = raise_files_limit();
        ensure!(
            allowed > connections + 100,
            "{connections} connections need more open files than {allowed}"
        );
        let mut command = peer.command(directory, server.stats()?.port, load)?;
        let output = directory.join("output");
        let file = fs::File::create(&output)?;
        let process = command
            .current_dir(directory)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("start {}", command.get_program().display()))?;
        Ok(Self { process, output })
    }

    fn tree(&self) -> Result<ProcessTree> {
        ProcessTree::of(self.process.id())
    }

    fn wait_until(
        &self,
        server: &mut NoopServer,
        is_ready: impl Fn(&ServerStats) -> bool,
    ) -> Result<ServerStats> {
        let clock = SystemClock::start();
        loop {
            let stats = server.stats()?;
            if is_ready(&stats) {
                return Ok(stats);
            }
            ensure!(
                !self.tree()?.processes.is_empty(),
                "the client exited: {}",
                self.output_tail()
            );
            ensure!(
                clock.now().monotonic.as_ms() < OPEN_TIMEOUT.as_millis() as u64,
                "the client is not ready, with {} open connections: {}",
                stats.open,
                self.output_tail()
            );
            wait(Duration::from_millis(100));
        }
    }

    /// Fails unless all its `connections` are open.
    fn sample(&self, server: &mut NoopServer, connections: u64) -> Result<Sample> {
        let stats = server.stats()?;
        let tree = self.tree()?;
        ensure!(
            stats.open >= connections,
            "only {} of {connections} connections are open: {}",
            stats.open,
            self.output_tail()
        );
        Ok(Sample {
            usage: Usage {
                cpu_seconds: tree.cpu_seconds,
                requests: stats.requests,
            },
            accepted_connections: stats.accepted,
            resident_kib: tree.resident_kib,
        })
    }

    /// Returns the last lines of the client's output.
    fn output_tail(&self) -> String {
        let text = fs::read(&self.output).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim().is_empty())
            .collect();
        lines[lines.len().saturating_sub(4)..].join("; ")
    }

    fn stop(mut self) -> Result<()> {
        self.kill();
        self.process.wait()?;
        Ok(())
    }

    fn kill(&mut self) {
        if let Some(group) = i32::try_from(self.process.id())
            .ok()
            .and_then(Pid::from_raw)
        {
            // The group may have exited already.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Kills the client even if the measurement fails.
impl Drop for Client {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            self.kill();
        }
    }
}

impl Peer<'_> {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Peer::Wrk(_) => "wrk",
            Peer::Oha(_) => "oha",
            Peer::K6(_) => "k6",
        }
    }

    /// Builds the command that posts reports, without requiring a trusted certificate.
    fn command(self, directory: &Path, port: u16, load: Load) -> Result<Command> {
        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/peers");
        let body = directory.join(REPORT);
        let url = sync_url(port);
        let connections = load.connections().to_string();
        let duration = format!("{CLIENT_SECONDS_MAX}s");
        let command = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(program);
            command
                .args(arguments)
                .env("PEER_BODY", &body)
                .env("PEER_URL", &url);
            command
        };
        let script = |name: &str| scripts.join(name).to_string_lossy().into_owned();
        let mut command = match self {
            Peer::Wrk(program) => command(
                program,
                &[
                    "--threads",
                    "2",
                    "--connections",
                    &connections,
                    "--duration",
                    &duration,
                    "--timeout",
                    "30s",
                    "--script",
                    &script("wrk.lua"),
                    &url,
                ],
            ),
            Peer::Oha(program) => {
                let mut oha = command(program, &["-c", &connections, "-z", &duration]);
                oha.args(oha_arguments(directory, port));
                oha
            }
            Peer::K6(program) => command(
                program,
                &[
                    "run",
                    "--quiet",
                    "--no-summary",
                    "--no-usage-report",
                    "--address",
                    "",
                    "--vus",
                    &connections,
                    "--duration",
                    &duration,
                    &script("k6.js"),
                ],
            ),
        };
        if let Load::RealPace(connections, version) = load {
            let seconds = INTERVAL.as_secs();
            match self {
                Peer::Wrk(_) => bail!("wrk cannot send at a fixed rate"),
                Peer::Oha(_) => command.args(["-q", &(connections / seconds).to_string()]),
                Peer::K6(_) => command.env("PEER_INTERVAL", seconds.to_string()),
            };
            // k6 uses HTTP/2 whenever the server offers it.
            if matches!(self, Peer::Oha(_)) && version == HttpVersion::Http2 {
                // oha then opens all connections at once, and by default gives up on each after 5
                // s.
                let connect_timeout = format!("{}s", OPEN_TIMEOUT.as_secs());
                command.args(["--http2", "--connect-timeout", &connect_timeout]);
            }
        }
        Ok(command)
    }
}

fn sync_url(port: u16) -> String {
    format!("https://127.0.0.1:{port}/sync")
}

/// The arguments with which oha posts the report in the no-op server's `directory`.
pub(crate) fn oha_arguments(directory: &Path, port: u16) -> [String; 11] {
    [
        "--no-tui",
        "--insecure",
        "-m",
        "POST",
        "-T",
        "application/json",
        "-H",
        "accept: application/json",
        "-D",
        &directory.join(REPORT).to_string_lossy(),
        &sync_url(port),
    ]
    .map(String::from)
}
