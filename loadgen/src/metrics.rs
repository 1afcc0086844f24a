//! `loadgen run --metrics`: the endpoint that Prometheus scrapes.

use std::io;
use std::net::SocketAddr;

use fleet::live::run::Run;
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use results::exposition::{self, Exposition};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Scrapers must not use up the file descriptors that agents need.
const CONNECTIONS_MAX: usize = 16;

/// The endpoint of one run. It stops when it is dropped.
pub(crate) struct Server {
    /// `None` once the server has started.
    listener: Option<TcpListener>,
    runtime: Runtime,
}

impl Server {
    /// Binds before the run starts, so that a busy port fails the preflight.
    pub(crate) fn bind(address: SocketAddr) -> Result<Self, String> {
        let (runtime, listener) = listen(address)
            .map_err(|error| format!("--metrics: {error}; choose another address"))?;
        Ok(Self {
            listener: Some(listener),
            runtime,
        })
    }

    pub(crate) fn start(&mut self, run: &Run) {
        let Some(listener) = self.listener.take() else {
            return;
        };
        let server = serve(listener, run.metrics());
        let panics = run.panic_log();
        self.runtime.spawn(async move {
            // This runtime has only one thread.
            panics.attach();
            server.await;
        });
    }
}

fn listen(address: SocketAddr) -> io::Result<(Runtime, TcpListener)> {
    fleet::usage::check_thread_capacity(1)?;
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let listener = runtime.block_on(TcpListener::bind(address))?;
    fleet_cli::output::print_diagnostic(&format!(
        "metrics: http://{}/metrics",
        listener.local_addr()?
    ));
    Ok((runtime, listener))
}

async fn serve(listener: TcpListener, mut metrics: watch::Receiver<Exposition>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of descriptors: try again with the next sample.
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        };
        let metrics = metrics.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            std::future::ready(match request.uri().path() {
                "/metrics" => {
                    let current = metrics.borrow().clone();
                    Response::builder()
                        .header(CONTENT_TYPE, exposition::CONTENT_TYPE)
                        .body(current.into_text())
                }
                _ => Response::builder()
                    .status(StatusCode::NOT_FOUND)
                    .body("the metrics are at /metrics\n".to_owned()),
            })
        });
        connections.spawn(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service),
        );
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
    }
}
