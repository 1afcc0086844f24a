//! Our entry in the comparison of peers: the agents' transport posts the same unsigned bytes as the
//! other clients, in a closed loop.

use std::fs;
use std::path::Path;

use agent_drive::tls::{Trust, client_config};
use agent_drive::{BaseUrl, Exchange, Settings, TimeoutMode, Transport};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use fleet::usage::raise_files_limit;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use protocol::dialect::Dialect;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::noop_server::{CA, REPORT, RESPONSE};

/// The entry point of the client process. Posts over `connections` connections until it is killed
/// or a request fails.
pub(crate) fn run_client(directory: &Path, port: &str, connections: &str) -> Result<()> {
    let connections: u64 = connections.parse()?;
    let report = Bytes::from(fs::read(directory.join(REPORT))?);
    let response_bytes = fs::metadata(directory.join(RESPONSE))?.len() as usize;
    raise_files_limit();
    let trust = Trust::only_pem(&fs::read(directory.join(CA))?)?;
    let base = BaseUrl::parse(&format!("https://127.0.0.1:{port}"), &Dialect::default())?;
    let transport = Transport::new(base, &client_config(&trust)?, Settings::default())?;
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for _ in 0..connections {
            tasks.spawn(post(transport.clone(), report.clone(), response_bytes));
        }
        let result = tasks.join_next().await.context("no connection")?;
        result?.context("a request failed")
    })
}

/// Posts in a loop. Returns only on an error.
async fn post(transport: Transport, report: Bytes, response_bytes: usize) -> Result<()> {
    let json = HeaderValue::from_static("application/json");
    let headers: HeaderMap = [(ACCEPT, json.clone()), (CONTENT_TYPE, json)]
        .into_iter()
        .collect();
    let mut connection = transport.connection();
    loop {
        let exchange = Exchange {
            method: Method::POST,
            path: "/sync",
            headers: headers.clone(),
            body: report.clone(),
            patience: TimeoutMode::Whole,
        };
        let raw = connection.exchange(exchange, &mut ()).await?;
        ensure!(
            raw.status == 200 && raw.body.len() == response_bytes,
            "{} with {} bytes",
            raw.status,
            raw.body.len()
        );
    }
}
