//! A signed sync at the real pace, against the unsigned requests of other load generators with the
//! same connections and rate.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use protocol::client::HttpVersion;
use serde::Deserialize;

use crate::Measurements;
use crate::commands::{fleet, fleet_with};
use crate::front_end::FrontEnd;
use crate::loadgen::modified;
use crate::peers::{self, Peer};
use crate::server::{ServerProcess, free_port, http_get, make_certificate, wait_until_listening};

const AGENTS: u64 = 12_000;

/// The default of Prometheus is a minute, but most configurations set this.
const SCRAPE_INTERVAL_SECONDS: usize = 15;

/// A way to run against a portal in another process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExternalRun {
    Plain,
    WithMetrics,
    WithRequestFile,
    /// Behind nginx, which speaks HTTP/2.
    GoClient,
}

impl ExternalRun {
    /// The prefix of its measurements.
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "external",
            Self::WithMetrics => "metrics",
            Self::WithRequestFile => "request_file",
            Self::GoClient => "go",
        }
    }
}

pub(crate) fn measure(
    loadgen: &str,
    mock_portal: &str,
    peers: [Peer<'_>; 2],
) -> Result<Measurements> {
    let keys = format!(
        r#"
        duration = "210s"
        warm_up = "90s"
        population = [{{ name = "nodes", count = {AGENTS}, arrival.ramp.over = "30s" }}]
        "#
    );
    let file = modified("large-fleet", &keys, |_| {})?;
    let scenario = file.path().to_string_lossy();
    let mut all = Measurements::new();
    // The run with the most parts comes first, so that a missing program fails early.
    let mut errors = 0.0;
    for run in [
        ExternalRun::GoClient,
        ExternalRun::Plain,
        ExternalRun::WithRequestFile,
        ExternalRun::WithMetrics,
    ] {
        let measured = measure_external(loadgen, mock_portal, &scenario, run)?;
        errors += measured["errors"];
        for figure in ["sync_us", "agent_kib"] {
            all.insert(format!("{}_{figure}", run.name()), measured[figure]);
        }
    }
    let request_file_ratio = all["request_file_sync_us"] / all["external_sync_us"];
    all.insert("request_file_ratio".to_owned(), request_file_ratio);
    let embedded = fleet(loadgen, &[&scenario, "--shards=1"])?;
    errors += embedded["errors"];
    all.extend(embedded);
    all.insert("errors".to_owned(), errors);
    for peer in peers {
        let name = peer.name();
        let http1_us = peers::measure_at_real_pace(peer, AGENTS, HttpVersion::Http1)?;
        let http2_us = peers::measure_at_real_pace(peer, AGENTS, HttpVersion::Http2)?;
        let compared = [
            (format!("{name}_us"), http1_us),
            (format!("{name}_http2_us"), http2_us),
            (format!("{name}_ratio"), all["sync_us"] / http1_us),
            (
                format!("external_{name}_ratio"),
                all["external_sync_us"] / http1_us,
            ),
            (
                format!("metrics_{name}_ratio"),
                all["metrics_sync_us"] / http1_us,
            ),
            (format!("go_{name}_ratio"), all["go_sync_us"] / http2_us),
        ];
        all.extend(compared);
    }
    Ok(all)
}

/// The field of the mock portal's ready line that cannot be chosen beforehand.
#[derive(Deserialize)]
struct Ready {
    lab_url: String,
}

fn measure_external(
    loadgen: &str,
    mock_portal: &str,
    scenario: &str,
    run: ExternalRun,
) -> Result<Measurements> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    make_certificate(directory)?;
    let portal_port = free_port()?;
    let mut portal = ServerProcess::start(
        Command::new(mock_portal)
            .args([
                "serve",
                "--log=error",
                "--tls=cert.pem,key.pem",
                "--lab=127.0.0.1:0",
            ])
            .arg(format!("--listen=127.0.0.1:{portal_port}"))
            .current_dir(directory)
            .stdout(Stdio::piped()),
    )?;
    let mut ready_line = String::new();
    let output = portal.0.stdout.as_mut().context("its output is piped")?;
    BufReader::new(output).read_line(&mut ready_line)?;
    let ready: Ready =
        serde_json::from_str(&ready_line).context("the mock portal did not start")?;
    fs::write(directory.join("ready.json"), ready_line)?;
    wait_until_listening(portal_port)?;

    let front_end = match run {
        ExternalRun::GoClient => Some(FrontEnd::start(directory, portal_port)?),
        ExternalRun::Plain | ExternalRun::WithMetrics | ExternalRun::WithRequestFile => None,
    };
    let port = front_end.as_ref().map_or(portal_port, |it| it.port);
    let metrics_port = free_port()?;
    let mut arguments = vec![
        scenario.to_owned(),
        format!("--portal=https://127.0.0.1:{port}"),
        format!("--control={}", ready.lab_url),
        format!("--ca-file={}", directory.join("cert.pem").display()),
        format!("--release-key={}", directory.join("ready.json").display()),
    ];
    match run {
        ExternalRun::Plain => {}
        ExternalRun::WithMetrics => arguments.push(format!("--metrics=127.0.0.1:{metrics_port}")),
        ExternalRun::WithRequestFile => arguments.push("--requests".to_owned()),
        ExternalRun::GoClient => arguments.push("--client=go".to_owned()),
    }
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let mut scrapes = 0;
    let measured = fleet_with(loadgen, &arguments, |second| {
        // The endpoint does not exist before and after the run.
        if run == ExternalRun::WithMetrics && second % SCRAPE_INTERVAL_SECONDS == 0 {
            scrapes += u32::from(http_get(metrics_port, "/metrics").is_ok());
        }
    })?;
    ensure!(
        run != ExternalRun::WithMetrics || scrapes > 0,
        "the metrics could never be read"
    );
    Ok(measured)
}
