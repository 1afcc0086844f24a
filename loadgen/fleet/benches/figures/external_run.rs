//! `loadgen run` against a `mock-portal serve` of its own.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use tempfile::TempDir;

use crate::Measurements;
use crate::front_end::FrontEnd;
use crate::loadgen::{agent_kib, failed_requests, finish, lateness_p99_ms, start};
use crate::machine::{ProcessTree, wait};
use crate::real_pace::{Contestant, Programs, Usage};
use crate::server::{ServerProcess, free_port, http_get, make_certificate};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    Plain,
    WithMetrics,
    WithRequestFile,
    /// Behind nginx, which speaks HTTP/2.
    GoClient,
}

impl Variant {
    /// The prefix of its measurements.
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::WithMetrics => "metrics",
            Self::WithRequestFile => "request_file",
            Self::GoClient => "go",
        }
    }
}

pub(crate) struct ExternalRun {
    variant: Variant,
    loadgen: ServerProcess,
    portal: ServerProcess,
    _front_end: Option<FrontEnd>,
    control_port: u16,
    metrics_port: u16,
    /// The usage of `loadgen` and of the portal when the window opened.
    first: Option<[Usage; 2]>,
    directory: TempDir,
}

/// The part of the control API's counters that counts responses.
#[derive(Deserialize)]
struct Counters {
    answers: Vec<ResponseCount>,
}

#[derive(Deserialize)]
struct ResponseCount {
    endpoint: Option<String>,
    count: u64,
}

impl ExternalRun {
    pub(crate) fn start(programs: Programs<'_>, scenario: &Path, variant: Variant) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        let portal_port = free_port()?;
        let control_port = free_port()?;
        let portal = start_portal(programs.mock_portal, path, portal_port, control_port)?;
        let front_end = (variant == Variant::GoClient)
            .then(|| FrontEnd::start(path, portal_port))
            .transpose()?;

        let port = front_end.as_ref().map_or(portal_port, |it| it.port);
        let metrics_port = free_port()?;
        let mut arguments = vec![
            "run".to_owned(),
            scenario.display().to_string(),
            format!("--portal=https://127.0.0.1:{port}"),
            format!("--control=http://127.0.0.1:{control_port}/_lab/v1"),
            format!("--ca-file={}", path.join("cert.pem").display()),
            format!("--release-key={}", path.join("ready.json").display()),
        ];
        match variant {
            Variant::Plain => {}
            Variant::WithMetrics => arguments.push(format!("--metrics=127.0.0.1:{metrics_port}")),
            Variant::WithRequestFile => arguments.push("--requests".to_owned()),
            Variant::GoClient => arguments.push("--client=go".to_owned()),
        }
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        fs::create_dir(path.join("out"))?;
        let loadgen = ServerProcess(start(programs.loadgen, &arguments, &path.join("out"))?);
        Ok(Self {
            variant,
            loadgen,
            portal,
            _front_end: front_end,
            control_port,
            metrics_port,
            first: None,
            directory,
        })
    }

    /// The run's setup, which creates its tokens and documents, takes longer on a busy machine.
    pub(crate) fn wait_for_first_sync(&mut self) -> Result<()> {
        while self.usage()?[0].requests == 0 {
            let status = self.loadgen.0.try_wait()?;
            ensure!(status.is_none(), "loadgen ended before its first sync");
            wait(Duration::from_millis(500));
        }
        Ok(())
    }

    /// Waits for the end of the run. Returns its failed requests and its other figures.
    pub(crate) fn finish(mut self) -> Result<(f64, Measurements)> {
        // A FAIL or OVERLOADED run still yields measurements, which then miss their limits.
        let out = self.directory.path().join("out");
        let result = finish(&mut self.loadgen.0, &out, &[0, 1, 3])?;
        let figures = [
            self.figure("agent_kib", agent_kib(&result)),
            self.figure("lateness_p99_ms", lateness_p99_ms(&result)?),
        ];
        Ok((failed_requests(&result), figures.into()))
    }

    fn figure(&self, name: &str, value: f64) -> (String, f64) {
        (format!("{}_{name}", self.variant.name()), value)
    }

    /// The usage of `loadgen` and of the portal.
    fn usage(&self) -> Result<[Usage; 2]> {
        let counters = http_get(self.control_port, "/_lab/v1/counters")?;
        let counters: Counters = serde_json::from_str(&counters).context("read the counters")?;
        let syncs = counters
            .answers
            .iter()
            .filter(|it| it.endpoint.as_deref() == Some("sync"));
        let requests = syncs.map(|it| it.count).sum();
        let usage = |process: &ServerProcess| {
            ProcessTree::of(process.0.id()).map(|tree| Usage {
                cpu_seconds: tree.cpu_seconds,
                requests,
            })
        };
        Ok([usage(&self.loadgen)?, usage(&self.portal)?])
    }
}

impl Contestant for ExternalRun {
    fn open_window(&mut self) -> Result<()> {
        self.first = Some(self.usage()?);
        Ok(())
    }

    fn scrape(&mut self) -> Result<()> {
        if self.variant == Variant::WithMetrics {
            http_get(self.metrics_port, "/metrics").context("read the metrics")?;
        }
        Ok(())
    }

    fn close_window(&mut self) -> Result<Measurements> {
        let [first_loadgen, first_portal] = self.first.context("the window is not open")?;
        let [loadgen, portal] = self.usage()?;
        let name = self.variant.name();
        Ok(Measurements::from([
            self.figure("sync_us", loadgen.request_us(first_loadgen, name)?),
            self.figure("portal_us", portal.request_us(first_portal, name)?),
        ]))
    }
}

/// Leaves the portal's certificate and its ready line in `directory`.
fn start_portal(
    mock_portal: &str,
    directory: &Path,
    port: u16,
    control_port: u16,
) -> Result<ServerProcess> {
    make_certificate(directory)?;
    let mut portal = ServerProcess::start(
        Command::new(mock_portal)
            .args(["serve", "--log=error", "--tls=cert.pem,key.pem"])
            .arg(format!("--listen=127.0.0.1:{port}"))
            .arg(format!("--lab=127.0.0.1:{control_port}"))
            .current_dir(directory)
            .stdout(Stdio::piped()),
    )?;
    let mut ready_line = String::new();
    let output = portal.0.stdout.as_mut().context("its output is piped")?;
    BufReader::new(output).read_line(&mut ready_line)?;
    ensure!(!ready_line.is_empty(), "the mock portal did not start");
    fs::write(directory.join("ready.json"), ready_line)?;
    Ok(portal)
}
