//! Measures the CPU time of a full TLS handshake on both sides.
//!
//! It opens as many connections as a large fleet has. Each uses fresh keys, no session resumption
//! and the source address that it would have in a real run.

use std::fs;
use std::net::Ipv4Addr;

use agent_drive::tls::{Trust, client_config};
use agent_drive::{BaseUrl, Connection, Exchange, Settings, TimeoutMode, Transport};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use fleet::usage::raise_files_limit;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use protocol::dialect::Dialect;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::Measurements;
use crate::machine::process_cpu_seconds;
use crate::noop_server::{CA, NoopServer, REPORT, ServerStats};

const CONNECTIONS: u64 = 10_000;
/// The number of connections that are opened concurrently.
const CONCURRENCY: u64 = 100;

pub(crate) fn measure() -> Result<Measurements> {
    let files = raise_files_limit();
    ensure!(
        files > CONNECTIONS + 100,
        "{CONNECTIONS} connections need more open files than {files}"
    );

    let directory = tempfile::tempdir()?;
    let mut server = NoopServer::start(directory.path())?;
    let port = server.stats()?.port;
    let report = Bytes::from(fs::read(directory.path().join(REPORT))?);
    let trust = Trust::only_pem(&fs::read(directory.path().join(CA))?)?;
    let base = BaseUrl::parse(&format!("https://127.0.0.1:{port}"), &Dialect::default())?;
    let transport = Transport::new(base, &client_config(&trust)?, Settings::default())?;
    let runtime = Builder::new_multi_thread().enable_all().build()?;

    let mut samples = vec![sample(&mut server)?];
    // Each connection has its own source address, like the nodes of a run.
    let connection = |number: u64| {
        let source = Ipv4Addr::from_bits((127 << 24) + number as u32);
        transport.with_source_address(source).connection()
    };
    let mut connections: Vec<Connection> = (1..=CONNECTIONS).map(connection).collect();
    // The first exchange includes the handshake. The cost of the second, which does not, is
    // subtracted.
    for _ in 0..2 {
        connections = runtime.block_on(post_on_each(connections, &report))?;
        samples.push(sample(&mut server)?);
    }
    let [before, (open_cpu, open), (last_cpu, last)] = samples[..] else {
        unreachable!("three samples were taken")
    };
    let (before_cpu, before) = before;
    ensure!(
        open.open == CONNECTIONS && last.accepted == CONNECTIONS,
        "{} connections are open and {} were opened, of {CONNECTIONS}",
        open.open,
        last.accepted
    );
    drop(connections);
    server.stop()?;
    let per_connection = |first: f64, second: f64| (first - second) / CONNECTIONS as f64;
    let server_us = |from: ServerStats, to: ServerStats| (to.cpu_us - from.cpu_us) as f64;
    Ok([
        (
            "generator_us",
            per_connection(open_cpu - before_cpu, last_cpu - open_cpu) * 1e6,
        ),
        (
            "portal_us",
            per_connection(server_us(before, open), server_us(open, last)),
        ),
    ]
    .into())
}

/// Returns this process's CPU time and the server's statistics.
fn sample(server: &mut NoopServer) -> Result<(f64, ServerStats)> {
    Ok((process_cpu_seconds(), server.stats()?))
}

/// Makes one exchange on each connection, `CONCURRENCY` at a time.
async fn post_on_each(connections: Vec<Connection>, report: &Bytes) -> Result<Vec<Connection>> {
    let mut pending = connections.into_iter();
    let mut tasks = JoinSet::new();
    let mut finished = Vec::new();
    loop {
        while (tasks.len() as u64) < CONCURRENCY
            && let Some(connection) = pending.next()
        {
            tasks.spawn(post(connection, report.clone()));
        }
        let Some(posted) = tasks.join_next().await else {
            return Ok(finished);
        };
        finished.push(posted??);
    }
}

async fn post(mut connection: Connection, report: Bytes) -> Result<Connection> {
    let json = HeaderValue::from_static("application/json");
    let exchange = Exchange {
        method: Method::POST,
        path: "/sync",
        headers: HeaderMap::from_iter([(CONTENT_TYPE, json)]),
        body: report,
        patience: TimeoutMode::Whole,
    };
    let raw = connection.exchange(exchange, &mut ()).await;
    let status = raw.context("the exchange failed")?.status;
    ensure!(status == 200, "{status}");
    Ok(connection)
}
