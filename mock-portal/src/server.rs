//! Starts, restarts and stops a portal with its two listeners.
//!
//! `loadgen` embeds this server, and `mock-portal serve` runs it standalone. [`Config`] covers
//! addresses and transport, and [`portal_core::Settings`] covers the portal's decisions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use portal_core::control::{Control, ReleaseKeyView};
use portal_core::manager::{Manager, ManagerSettings};
use portal_core::{Changes, Portal, Settings};
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::traffic::PortalCounters;
use rustls::ServerConfig;
use serde::Serialize;
use tempfile::TempPath;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

use crate::agent_api::{AgentApi, CheckIns, Peer, Wiring};
use crate::clock::Clock;
use crate::connection_gate::ConnectionGate;
use crate::control_api::calls::connection::ConnectionView;
use crate::control_api::peer::{Client, can_identify_clients};
use crate::control_api::{self, ControlApi, LabToken};
use crate::journal::{Capacity, Journal};
use crate::latency::Latencies;
use crate::proxy::{Proxy, Upstream};
use crate::serve::{self, BindError, ConnectionFaults, Connections, ListenerConfig, Phase};
use crate::store::{self, Data, DataError, PersistError, Store};
use crate::tap::{ConnectionState, Tap};
use crate::tls::{Certificate, TlsError};
use crate::wire::{ConnectionTimeouts, Progress};
use scenario::fault::profile::Profile;

/// The default keep-alive timeout of a Node.js server.
const NODEJS_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration of a server.
#[derive(Debug)]
pub struct Config {
    /// Address of the agent API; port 0 picks a free port.
    pub agents: SocketAddr,
    /// Enables TLS on the agent API.
    pub certificate: Option<Certificate>,
    /// Determines how strictly HTTP is checked, and the initial fault rules.
    pub profile: Profile,
    /// Whether the profile's random faults are enabled.
    pub chance: bool,
    /// Whether check-ins from loopback need an API key, as remote ones do.
    pub check_in_keys: bool,
    /// Address of the control API; port 0 picks a free port.
    pub lab: SocketAddr,
    /// The token of the control API. Required unless its address is loopback. Without one, the API
    /// serves only this process's user and root.
    pub lab_token: Option<LabToken>,
    pub settings: Settings,
    pub journal: Capacity,
    /// The time scale of the agents: 1 is real time, and smaller values are faster. Scales the
    /// thresholds for timing anomalies.
    pub tempo: f64,
    /// Connection timeouts.
    pub timeouts: ConnectionTimeouts,
    /// The data file. Without one, the portal's state is lost when it stops.
    pub data: Option<Data>,
}

impl Config {
    /// Returns the defaults: free loopback ports, no TLS and the strict profile.
    pub fn new(settings: Settings) -> Self {
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self {
            agents: free,
            certificate: None,
            profile: Profile::default(),
            chance: true,
            check_in_keys: false,
            lab: free,
            lab_token: None,
            settings,
            journal: Capacity::default(),
            tempo: 1.0,
            timeouts: ConnectionTimeouts::default(),
            data: None,
        }
    }
}

/// The reason why a server failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The certificate cannot be used.
    #[error("TLS for agents: {0}")]
    Tls(#[from] TlsError),
    /// The control API would be reachable from other machines without a token.
    #[error(
        "the control API would be exposed on {0} without authentication; set a lab token, or use a loopback address"
    )]
    OpenLab(SocketAddr),
    /// The system does not show who owns a connection, so the control API needs a token.
    #[error("cannot write a token for the control API to the temporary directory: {0}")]
    LabToken(std::io::Error),
    /// The data file cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
}

/// Starts servers.
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Starts a portal and returns once both listeners accept connections. Must be called inside a
    /// tokio runtime with I/O and time enabled; the server's tasks run on that runtime.
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running after an error.
    pub async fn start(config: Config) -> Result<RunningServer, StartError> {
        Self::launch(config, None)
    }

    /// Starts a fault-injecting proxy in front of `upstream`. Its control API serves only the fault
    /// and journal calls, and the reset.
    pub async fn start_proxy(
        config: Config,
        upstream: Upstream,
    ) -> Result<RunningServer, StartError> {
        let mut running = Self::launch(config, Some(upstream))?;
        // The upstream signs the releases.
        running.release_keys.clear();
        Ok(running)
    }

    fn launch(mut config: Config, upstream: Option<Upstream>) -> Result<RunningServer, StartError> {
        let token_file = protect_control_api(&mut config)?;

        let tls = config
            .certificate
            .as_ref()
            .map(Certificate::server_config)
            .transpose()?;
        let agents = serve::listen(config.agents)?;
        let lab = serve::listen(config.lab)?;
        let agents_address = address(&agents, config.agents);
        let lab_address = address(&lab, config.lab);

        config.settings.faults = config.profile.initial_rules(config.chance);
        config.settings.takes_nul = !config.profile.is_strict();
        if config.profile == Profile::Faithful {
            config.timeouts.idle = NODEJS_IDLE_TIMEOUT;
        }

        let dialect = config.settings.dialect.clone();
        let behaviour = ManagerSettings {
            trusts_own_machine: !config.check_in_keys,
            ..ManagerSettings::of(config.profile)
        };
        let seed = config.settings.seed;
        let (portal, store) = open_portal(config.settings, config.data.as_ref())?;
        let manager = Manager::new(behaviour, seed, Arc::clone(portal.known_secrets()));
        let manager = Arc::new(manager.with_tls(tls.is_some()));

        let clock = Clock::start();
        let clock = clock.resume_from(portal.latest_monotonic_ms(clock.now().wall));
        let journal = Journal::new(config.journal).with_redaction(portal.known_secrets());
        let journal = Arc::new(journal.with_time_scale(config.tempo));
        let latencies = Arc::new(Latencies::default());
        let check_ins = Arc::new(CheckIns::default());
        let connections = Arc::new(Connections::default());

        let api = Arc::new(AgentApi::new(Wiring {
            portal: Arc::clone(&portal),
            manager: Arc::clone(&manager),
            dialect: dialect.clone(),
            profile: config.profile,
            clock,
            journal: Arc::clone(&journal),
            latencies: Arc::clone(&latencies),
            check_ins: Arc::clone(&check_ins),
            store: store.clone(),
            connections: Arc::clone(&connections),
        }));
        let gate = Arc::new(ConnectionGate::new(
            Arc::clone(&portal),
            clock,
            tls.is_some(),
        ));
        let control = Arc::new(ControlApi {
            connection_gates: Arc::clone(&gate),
            portal: Arc::clone(&portal),
            manager: Arc::clone(&manager),
            clock,
            token: config.lab_token,
            journal: Arc::clone(&journal),
            latencies,
            check_ins: Arc::clone(&check_ins),
            connections: Arc::clone(&connections),
            store: store.clone(),
        });

        let scheme = if tls.is_some() { "https" } else { "http" };
        let manager_url = format!("{scheme}://{}", reachable(agents_address));
        let certificate = config.certificate.as_ref();
        let proxy = upstream.map(|upstream| {
            let rules = Arc::clone(&portal);
            let journal = Arc::clone(&journal);
            Arc::new(Proxy::new(rules, upstream, journal, clock))
        });
        let connection = ConnectionView {
            agents_url: format!("{manager_url}{}", dialect.base_path()),
            ca_pem: certificate.and_then(Certificate::ca_pem).map(str::to_owned),
            dialect: (dialect != Dialect::default()).then(|| serde_json::json!(dialect)),
        };
        let router = match &proxy {
            None => control_api::router(control).layer(Extension(Arc::new(connection.clone()))),
            Some(proxy) => control_api::proxy_router(control, Arc::clone(proxy)),
        };
        let agent_service = AgentService {
            api,
            proxy,
            tls,
            faults: ConnectionFaults {
                closed: Some(gate.closed_times()),
                tls: certificate.map(|certificate| Arc::new(gate.tls(certificate))),
            },
            timeouts: config.timeouts,
            connections,
        };

        Ok(RunningServer {
            agents_url: connection.agents_url,
            manager_url,
            lab_url: format!(
                "http://{}{}",
                reachable(lab_address),
                control_api::BASE_PATH
            ),
            ca_pem: connection.ca_pem,
            release_keys: portal.control(clock.now()).release_keys(),
            agents: agent_service.start(agents, None),
            taps: Vec::new(),
            routers: Vec::new(),
            lab: start_router(lab, router, None, config.timeouts),
            agents_address,
            agent_service,
            portal,
            manager,
            clock,
            check_ins,
            journal,
            store,
            gate,
            _token_file: token_file,
        })
    }
}

/// Makes sure that the control API has a token, unless it can tell its own user from others.
/// Returns the file of a generated token.
fn protect_control_api(config: &mut Config) -> Result<Option<TempPath>, StartError> {
    if config.lab_token.is_some() {
        return Ok(None);
    }
    if !config.lab.ip().is_loopback() {
        return Err(StartError::OpenLab(config.lab));
    }
    if can_identify_clients() {
        return Ok(None);
    }
    let (token, file) = LabToken::generate().map_err(StartError::LabToken)?;
    tracing::info!(file = %file.display(), "control calls need the token in this file");
    config.lab_token = Some(token);
    Ok(Some(file))
}

/// Creates the portal and, if there is a data file, restores its state and starts the store.
fn open_portal(
    mut settings: Settings,
    data: Option<&Data>,
) -> Result<(Arc<Portal>, Option<Arc<Store>>), DataError> {
    let opened = data
        .map(|data| store::open(data, &mut settings))
        .transpose()?;
    let portal = Arc::new(Portal::new(settings));
    let store = opened.map(|opened| opened.start(&portal)).transpose()?;
    Ok((portal, store.map(Arc::new)))
}

/// A handle to a running portal. Dropping it kills the server.
pub struct RunningServer {
    /// The URL that agents are configured with, such as `https://127.0.0.1:8470/agent/v1`.
    pub agents_url: String,
    /// The base URL for check-ins, on the same listener.
    pub manager_url: String,
    /// The URL of the control API.
    pub lab_url: String,
    /// The PEM certificate of the CA, if the server's certificate was generated.
    pub ca_pem: Option<String>,
    /// The public keys that verify releases.
    pub release_keys: Vec<ReleaseKeyView>,
    /// The portal, for in-process calls.
    pub portal: Arc<Portal>,
    /// The Manager, for in-process calls.
    pub manager: Arc<Manager>,
    clock: Clock,
    check_ins: Arc<CheckIns>,
    journal: Arc<Journal>,
    gate: Arc<ConnectionGate>,
    store: Option<Arc<Store>>,
    agents_address: SocketAddr,
    agent_service: AgentService,
    agents: ListenerTask,
    lab: ListenerTask,
    taps: Vec<TapListener>,
    routers: Vec<ListenerTask>,
    _token_file: Option<TempPath>,
}

/// An additional listener of the agent API, with the data that a restart needs to open it again.
struct TapListener {
    address: SocketAddr,
    tap: Arc<Tap>,
    task: ListenerTask,
}

/// The ready line that the binary prints. Scripts depend on this format.
#[derive(Debug, Serialize)]
pub struct Ready<'a> {
    /// See [`RunningServer::agents_url`].
    pub agents_url: &'a str,
    /// See [`RunningServer::manager_url`].
    pub manager_url: &'a str,
    /// See [`RunningServer::lab_url`].
    pub lab_url: &'a str,
    /// See [`RunningServer::release_keys`].
    pub release_keys: &'a [ReleaseKeyView],
    /// A file that contains [`RunningServer::ca_pem`] while the server runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_pem_file: Option<&'a std::path::Path>,
}

impl RunningServer {
    /// Returns the portal's control interface at the current time.
    ///
    /// After changing fault rules, call [`RunningServer::faults_changed`]. With a data file, pass
    /// all changes to [`RunningServer::persist`]; otherwise every later response waits for them.
    pub fn control(&self) -> Control<'_> {
        self.portal.control(self.clock.now())
    }

    pub fn manager(&self) -> &Manager {
        &self.manager
    }

    /// Applies changed fault rules to the listener.
    pub fn faults_changed(&self) {
        self.gate.refresh();
        let log = &self.journal.fault_log;
        log.record_connection_rules(&self.portal, self.clock);
    }

    /// Starts to log which fault rules act on which requests.
    pub fn start_fault_log(&self) {
        self.journal.fault_log.start();
    }

    /// Returns and removes the entries of that log.
    pub fn take_fault_log(&self) -> crate::fault_log::LoggedFaults {
        let log = &self.journal.fault_log;
        log.record_connection_rules(&self.portal, self.clock);
        log.take()
    }

    /// Writes `changes` to the data file, if there is one.
    pub async fn persist(&self, changes: &Changes) -> Result<(), PersistError> {
        match &self.store {
            Some(store) => store.persist(&self.portal, changes).await,
            None => Ok(()),
        }
    }

    /// Resolves with the reason once the data file can no longer be written. The portal cannot
    /// serve requests after that and must be shut down.
    pub async fn failed(&self) -> String {
        match &self.store {
            Some(store) => store.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Returns the request counters since the start or the last reset, in the form that a run's
    /// result uses. Requests that matched no route are excluded.
    pub fn counters(&self) -> PortalCounters {
        let mut counters = PortalCounters {
            struck: self.control().injection_counts(),
            ..PortalCounters::default()
        };
        for (status, count) in self.check_ins.by_status() {
            counters.received[Endpoint::CheckIn] += count;
            counters.answered[Endpoint::CheckIn][Outcome::of_check_in_status(status)] += count;
        }
        for line in self.control().counters().answers {
            let Some(endpoint) = line.endpoint else {
                continue;
            };
            counters.received[endpoint] += line.count;
            if line.status != 0 {
                let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
                counters.answered[endpoint][outcome] += line.count;
            }
        }
        counters
    }

    /// Returns the contents of the ready line.
    pub fn ready<'a>(&'a self, ca_pem_file: Option<&'a std::path::Path>) -> Ready<'a> {
        Ready {
            agents_url: &self.agents_url,
            manager_url: &self.manager_url,
            lab_url: &self.lab_url,
            release_keys: &self.release_keys,
            ca_pem_file,
        }
    }

    /// Simulates a crash, which drops all agent connections, and restarts on the same address.
    ///
    /// Unless `with_data` is set, agents, tokens, documents and operations are lost. The
    /// certificate, release keys, clock offset, control API and all counters are preserved.
    ///
    /// # Errors
    /// Fails if another process has taken the address in the meantime. The control API keeps
    /// running, and the call can be retried.
    pub async fn restart(&mut self, with_data: bool) -> Result<(), BindError> {
        self.agents.stop(Phase::Killed).await;
        for TapListener { task, .. } in &mut self.taps {
            task.stop(Phase::Killed).await;
        }
        // Clear the state only after the listener has stopped, so that every answered request has
        // been counted.
        if !with_data {
            self.manager.reset();
            let changes = self.control().restart_without_data();
            // A write failure stops the portal anyway; see `failed`.
            let _ = self.persist(&changes).await;
        }
        let listener = serve::listen_again(self.agents_address).await?;
        self.agents = self.agent_service.start(listener, None);
        for TapListener { address, tap, task } in &mut self.taps {
            let listener = serve::listen_again(*address).await?;
            *task = self.agent_service.start(listener, Some(Arc::clone(tap)));
        }
        tracing::info!(address = %self.agents_address, with_data, "restarted");
        Ok(())
    }

    /// Opens another listener of the agent API, and returns its address.
    pub fn open_tap(&mut self, requested: SocketAddr, tap: Tap) -> Result<SocketAddr, BindError> {
        let listener = serve::listen(requested)?;
        let tap = Arc::new(tap);
        let address = address(&listener, requested);
        let task = self.agent_service.start(listener, Some(Arc::clone(&tap)));
        self.taps.push(TapListener { address, tap, task });
        Ok(address)
    }

    /// The open connections of all agents.
    pub fn open_connections(&self) -> u64 {
        self.agent_service
            .connections
            .open
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Serves `router` on a free port for as long as the portal runs, and returns its URL.
    pub fn serve_router(
        &mut self,
        ip: IpAddr,
        router: axum::Router,
        with_tls: bool,
    ) -> Result<String, BindError> {
        let listener = serve::listen((ip, 0).into())?;
        let tls = self.agent_service.tls.clone().filter(|_| with_tls);
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", address(&listener, (ip, 0).into()));
        self.routers.push(start_router(
            listener,
            router,
            tls,
            self.agent_service.timeouts,
        ));
        Ok(url)
    }

    /// Serves `router` without TLS on a port that is already open, for as long as the portal runs.
    pub fn serve_router_on(&mut self, listener: TcpListener, router: axum::Router) {
        self.routers.push(start_router(
            listener,
            router,
            None,
            self.agent_service.timeouts,
        ));
    }

    /// Stops both listeners gracefully. In-flight requests get at most 5 s to finish.
    pub async fn shutdown(mut self) {
        // Fail pending journal waits, which would otherwise delay the shutdown.
        self.journal.clear();
        tokio::join!(
            self.agents.stop(Phase::Ending),
            self.lab.stop(Phase::Ending)
        );
        if let Some(store) = &self.store {
            store.close().await;
        }
    }
}

/// The task that serves a listener, and the channel that stops it.
pub(crate) struct ListenerTask {
    phase: watch::Sender<Phase>,
    task: JoinHandle<()>,
}

impl ListenerTask {
    async fn stop(&mut self, phase: Phase) {
        self.phase.send_replace(phase);
        if !self.task.is_finished()
            && let Err(error) = (&mut self.task).await
        {
            tracing::error!(%error, "a listener panicked");
        }
    }
}

/// Everything needed to start, or restart, the agent listener.
struct AgentService {
    api: Arc<AgentApi>,
    /// Handles requests instead of `api`, if present.
    proxy: Option<Arc<Proxy>>,
    tls: Option<Arc<ServerConfig>>,
    faults: ConnectionFaults,
    timeouts: ConnectionTimeouts,
    connections: Arc<Connections>,
}

impl AgentService {
    fn start(&self, listener: TcpListener, tap: Option<Arc<Tap>>) -> ListenerTask {
        let (phase, phase_receiver) = watch::channel(Phase::Serving);
        let mut faults = self.faults.clone();
        if tap.as_ref().is_some_and(|it| it.stays_open) {
            faults.closed = None;
        }
        let listener_config = ListenerConfig {
            tls: self.tls.clone(),
            timeouts: self.timeouts,
            connections: Arc::clone(&self.connections),
            faults,
        };

        let api = Arc::clone(&self.api);
        let proxy = self.proxy.clone();
        let service = move |progress: Arc<Progress>| {
            let api = Arc::clone(&api);
            let proxied = proxy.as_ref().map(Proxy::accept);
            // The service, and so this `Arc`, lives as long as its connection.
            let tap = tap.clone().map(|tap| (tap, Arc::new(())));
            service_fn(move |mut request: Request<Incoming>| {
                let content_length_line = progress.request_begins();
                if let Some(peer) = progress.peer() {
                    request.extensions_mut().insert(Peer(peer.ip()));
                }
                if let Some((tap, connection)) = &tap {
                    request.extensions_mut().insert(Arc::clone(tap));
                    request
                        .extensions_mut()
                        .insert(ConnectionState(Arc::downgrade(connection)));
                }
                let api = Arc::clone(&api);
                let progress = Arc::clone(&progress);
                let proxied = proxied.clone();
                async move {
                    let mut response = match proxied {
                        None => api.handle(request, content_length_line).await,
                        Some(proxied) => Box::pin(proxied.forward(request)).await,
                    };
                    match &mut response {
                        Ok(response) => progress.response_sent(response),
                        Err(_) => progress.request_ended(),
                    }
                    response
                }
            })
        };

        ListenerTask {
            phase,
            task: tokio::spawn(serve::serve(
                listener,
                listener_config,
                phase_receiver,
                service,
            )),
        }
    }
}

pub(crate) fn start_router(
    listener: TcpListener,
    router: axum::Router,
    tls: Option<Arc<ServerConfig>>,
    timeouts: ConnectionTimeouts,
) -> ListenerTask {
    let (phase, phase_receiver) = watch::channel(Phase::Serving);
    let listener_config = ListenerConfig {
        tls,
        timeouts,
        connections: Arc::default(),
        faults: ConnectionFaults::default(),
    };
    let server = address(&listener, (Ipv4Addr::UNSPECIFIED, 0).into());
    let service = move |progress: Arc<Progress>| {
        let router = router.clone();
        let client = Arc::new(Client::new(progress.peer(), server));
        service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(Arc::clone(&client));
            progress.request_begins();
            let router = router.clone();
            let progress = Arc::clone(&progress);
            async move {
                let response: Result<Response<axum::body::Body>, std::convert::Infallible> =
                    router.oneshot(request).await;
                progress.request_ended();
                response
            }
        })
    };
    ListenerTask {
        phase,
        task: tokio::spawn(serve::serve(
            listener,
            listener_config,
            phase_receiver,
            service,
        )),
    }
}

fn address(listener: &TcpListener, requested: SocketAddr) -> SocketAddr {
    listener.local_addr().unwrap_or(requested)
}

/// Replaces a wildcard address with loopback, so that a client can connect to it.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}
