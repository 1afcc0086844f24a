//! Test helpers: a mock portal that acts as an external target, and a proxy that can interfere with
//! its traffic.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mock_portal::store::Data;
use mock_portal::tls::Certificate;
use mock_portal::{Config, RunningServer, Server};
use results::traffic::PortalCounters;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// A mock portal in this process.
pub(crate) struct Portal {
    runtime: Runtime,
    pub(crate) running: RunningServer,
}

impl Portal {
    /// Starts a portal on loopback without TLS.
    pub(crate) fn plain() -> Self {
        Self::start(None, None)
    }

    /// Starts a portal with a certificate from its own private CA.
    pub(crate) fn tls() -> Self {
        Self::start(Some(Certificate::self_signed(None).unwrap()), None)
    }

    /// Starts a portal with the state in this file.
    pub(crate) fn with_data(file: &Path) -> Self {
        Self::start(None, Some(Data::new(file)))
    }

    fn start(certificate: Option<Certificate>, data: Option<Data>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let config = Config {
            certificate,
            data,
            ..Config::new(portal_core::Settings::of_seed(7))
        };
        let running = runtime.block_on(Server::start(config)).unwrap();
        Self { runtime, running }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        address(&self.running.agents_url)
    }

    /// Creates tokens as JSON lines for the nodes `n-1`, `n-2` …, each in its own cluster.
    pub(crate) fn tokens(&self, count: u64) -> String {
        let input =
            json!({"cluster_id": "c", "node_name": "n", "count": count, "servers_per_cluster": 1});
        let input = serde_json::from_value(input).unwrap();
        let (created, _) = self.running.control().make_tokens(&input).unwrap();
        let created = serde_json::to_value(created).unwrap();
        created["tokens"]
            .as_array()
            .unwrap()
            .iter()
            .map(|line| format!("{line}\n"))
            .collect()
    }

    pub(crate) fn counters(&self) -> PortalCounters {
        self.running.counters()
    }

    /// The agents according to the control API.
    pub(crate) fn agents(&self) -> Vec<Value> {
        let (_, agents) = self.control("GET", "/agents");
        agents["agents"].as_array().unwrap().clone()
    }

    /// Calls the control API without a body.
    pub(crate) fn control(&self, method: &str, path: &str) -> (u16, Value) {
        call_control(&self.running.lab_url, method, path, "")
    }

    /// Simulates a crash and a restart without data.
    pub(crate) fn restart(&mut self) {
        let restarted = self.runtime.block_on(self.running.restart(false));
        restarted.unwrap();
    }
}

/// Calls a control API with a JSON body.
pub(crate) fn call_control(lab_url: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
    let addr = address(lab_url);
    let mut stream = TcpStream::connect(addr).unwrap();
    let base = "/_lab/v1";
    let request = format!(
        "{method} {base}{path} HTTP/1.1\r\nHost: {addr}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let response = Message::read(&mut BufReader::new(stream)).unwrap();
    let status = response
        .start_line
        .split(' ')
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    (status, serde_json::from_slice(&response.body).unwrap())
}

/// The address in a URL.
pub(crate) fn address(url: &str) -> SocketAddr {
    url.split('/').nth(2).unwrap().parse().unwrap()
}

/// An HTTP/1.1 request or response. Only `Content-Length` framing is supported.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    /// The request line or status line.
    pub(crate) start_line: String,
    headers: String,
    pub(crate) body: Vec<u8>,
}

impl Message {
    pub(crate) fn response(status: u16, content_type: &str, body: &str) -> Self {
        Self {
            start_line: format!("HTTP/1.1 {status} Whatever"),
            headers: format!(
                "content-type: {content_type}\r\ncontent-length: {}\r\n",
                body.len()
            ),
            body: body.as_bytes().to_vec(),
        }
    }

    pub(crate) fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push_str(&format!("{name}: {value}\r\n"));
        self
    }

    pub(crate) fn with_replaced(mut self, from: &str, to: &str) -> Self {
        let body = String::from_utf8_lossy(&self.body).replace(from, to);
        let [old, new] = [self.body.len(), body.len()].map(|it| format!("content-length: {it}\r"));
        self.headers = self.headers.replace(&old, &new);
        self.body = body.into();
        self
    }

    pub(crate) fn read(stream: &mut BufReader<TcpStream>) -> Option<Self> {
        let mut line = String::new();
        let mut next = move |stream: &mut BufReader<TcpStream>| {
            line.clear();
            let read = stream.read_line(&mut line).ok()?;
            (read > 0).then(|| line.trim_end().to_owned())
        };
        let start_line = next(stream)?;
        let mut headers = String::new();
        let mut length = 0;
        loop {
            let line = next(stream)?;
            if line.is_empty() {
                break;
            }
            if let Some((name, value)) = line.split_once(':')
                && name.eq_ignore_ascii_case("content-length")
            {
                length = value.trim().parse().ok()?;
            }
            headers.push_str(&format!("{line}\r\n"));
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).ok()?;
        Some(Self {
            start_line,
            headers,
            body,
        })
    }

    pub(crate) fn write(&self, stream: &mut TcpStream) -> std::io::Result<()> {
        stream.write_all(format!("{}\r\n{}\r\n", self.start_line, self.headers).as_bytes())?;
        stream.write_all(&self.body)
    }

    /// The value of the first header with this name.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.lines().filter_map(|line| line.split_once(':'));
        let (_, value) = headers.find(|(it, _)| it.eq_ignore_ascii_case(name))?;
        Some(value.trim())
    }

    /// The last segment of a request's path, which names its endpoint.
    pub(crate) fn endpoint(&self) -> &str {
        let path = self.start_line.split(' ').nth(1).unwrap_or_default();
        path.rsplit('/').next().unwrap_or_default()
    }
}

/// How the proxy handles a request.
pub(crate) enum ProxyAction {
    /// Forward the request and return the response.
    Forward,
    /// Forward the request and rewrite the response.
    Rewrite(Box<dyn FnOnce(Message) -> Message>),
    /// Forward the request after a delay.
    Delay(Duration),
    /// Forward the request, then close the connection without responding.
    DropResponse,
    /// Send this response without forwarding the request.
    Respond(Message),
    /// Send nothing and keep the connection open.
    Hang,
}

/// An HTTP proxy in front of a portal. It runs until the test process exits.
pub(crate) struct Proxy {
    pub(crate) url: String,
    connections: Arc<AtomicU64>,
    closed: Arc<AtomicU64>,
}

impl Proxy {
    /// Forwards everything and sends each request's endpoint to the receiver.
    pub(crate) fn observing(portal: SocketAddr) -> (Self, Receiver<String>) {
        let (sender, requests) = channel();
        let proxy = Self::start(portal, move |_, request| {
            let _ = sender.send(request.endpoint().to_owned());
            ProxyAction::Forward
        });
        (proxy, requests)
    }

    /// Replaces every enrollment response with the first one.
    pub(crate) fn duplicating_enrollment(portal: SocketAddr) -> Self {
        let first = Arc::new(Mutex::new(None));
        Self::start(portal, move |_, request| match request.endpoint() {
            "enroll" => {
                let first = Arc::clone(&first);
                ProxyAction::Rewrite(Box::new(move |response| {
                    first.lock().unwrap().get_or_insert(response).clone()
                }))
            }
            _ => ProxyAction::Forward,
        })
    }

    /// Starts a proxy for `portal`. `action` receives the number of earlier requests and the
    /// request itself.
    pub(crate) fn start(
        portal: SocketAddr,
        action: impl Fn(u64, &Message) -> ProxyAction + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let action = Arc::new(action);
        let count = Arc::new(AtomicU64::new(0));
        let connections = Arc::new(AtomicU64::new(0));
        let accepted = Arc::clone(&connections);
        let closed = Arc::new(AtomicU64::new(0));
        let ended = Arc::clone(&closed);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let Ok(stream) = stream else { return };
                accepted.fetch_add(1, Ordering::SeqCst);
                let action = Arc::clone(&action);
                let count = Arc::clone(&count);
                let ended = Arc::clone(&ended);
                std::thread::spawn(move || {
                    let next = || count.fetch_add(1, Ordering::SeqCst);
                    relay(stream, portal, |request| action(next(), request));
                    ended.fetch_add(1, Ordering::SeqCst);
                });
            }
        });
        Self {
            url,
            connections,
            closed,
        }
    }

    pub(crate) fn closed_connections(&self) -> u64 {
        self.closed.load(Ordering::SeqCst)
    }

    /// The number of connections accepted so far.
    pub(crate) fn connections(&self) -> u64 {
        self.connections.load(Ordering::SeqCst)
    }
}

/// Relays the requests and responses of one connection.
fn relay(
    agent: TcpStream,
    portal: SocketAddr,
    action: impl Fn(&Message) -> ProxyAction,
) -> Option<()> {
    let mut downstream = agent.try_clone().ok()?;
    let mut requests = BufReader::new(agent);
    let mut upstream: Option<(TcpStream, BufReader<TcpStream>)> = None;
    while let Some(request) = Message::read(&mut requests) {
        let action = action(&request);
        let mut forward = || {
            if upstream.is_none() {
                let stream = TcpStream::connect(portal).ok()?;
                upstream = Some((stream.try_clone().ok()?, BufReader::new(stream)));
            }
            let (writer, reader) = upstream.as_mut()?;
            request.write(writer).ok()?;
            Message::read(reader)
        };
        let response = match action {
            ProxyAction::Forward => forward()?,
            ProxyAction::Rewrite(rewrite) => rewrite(forward()?),
            ProxyAction::Delay(delay) => {
                sleep(delay);
                forward()?
            }
            ProxyAction::DropResponse => {
                forward()?;
                return None;
            }
            ProxyAction::Respond(response) => response,
            ProxyAction::Hang => continue,
        };
        response.write(&mut downstream).ok()?;
    }
    Some(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the proxy simulates a slow portal in real time"
)]
pub(crate) fn sleep(time: Duration) {
    std::thread::sleep(time);
}

/// Starts a loopback server that gives every request the same response, and returns its URL.
pub(crate) fn serve_text(status: u16, text: &str) -> String {
    let response = Message::response(status, "text/plain", text);
    let unused_upstream = SocketAddr::from(([127, 0, 0, 1], 1));
    Proxy::start(unused_upstream, move |_, _| {
        ProxyAction::Respond(response.clone())
    })
    .url
}

/// A URL with no listener. The port is fixed, because another test's portal could reuse a recently
/// freed one.
pub(crate) fn unreachable_url() -> String {
    "http://127.0.0.1:1".to_owned()
}

/// Sends a sync request that comes from no agent, without verifying the portal's certificate.
pub(crate) fn send_stray_request(agents_url: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _ = rustls::crypto::ring::default_provider().install_default();
    runtime.block_on(async {
        let client = reqwest::Client::builder()
            .danger_accept_invalid_certs(true)
            .no_proxy()
            .build()
            .unwrap();
        let request = client.post(format!("{agents_url}/sync")).body("{}");
        let response = request
            .header("content-type", "application/json")
            .send()
            .await
            .unwrap();
        assert!(response.status().is_client_error(), "{response:?}");
    });
}
