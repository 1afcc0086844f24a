//! A portal that runs: both addresses, their URLs, its end, and its restart.
//!
//! `loadgen` embeds one, the program `mock-portal serve` is one. What is configured here is where it listens and how it
//! speaks; what it decides by is [`portal_core::Settings`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use agent_drive::Transport;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use portal_core::control::ReleaseKeyView;
use portal_core::manager::ManagerSettings;
use portal_core::{Changes, Control, Manager, Portal, Settings};
use protocol::endpoint::Endpoint;
use record::{Outcome, PortalCounters};
use rustls::ServerConfig;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

use crate::agent_api::{AgentApi, CheckIns, Peer, Profile, Wiring};
use crate::clock::Clock;
use crate::control_api::{self, ControlApi, LabToken};
use crate::doors::Doors;
use crate::journal::{Capacity, Journal};
use crate::latency::Latencies;
use crate::proxy::Proxy;
use crate::serve::{self, BindError, ConnectionFaults, Connections, Face, Phase};
use crate::store::{self, Data, DataError, NotKept, Store};
use crate::tls::{Certificate, TlsError};
use crate::wire::{Patience, Progress};

/// How long a server on Node.js keeps an idle connection where nobody says otherwise.
const NODE_IDLE: Duration = Duration::from_secs(5);

/// How a server is to run.
#[derive(Debug)]
pub struct Config {
    /// Address of the agent API; port 0 picks a free port.
    pub agents: SocketAddr,
    /// TLS for agents, or none.
    pub certificate: Option<Certificate>,
    /// How agents are treated: how much of their HTTP passes, and the fault rules that the portal begins with.
    pub profile: Profile,
    /// Whether the profile's random faults are enabled.
    pub chance: bool,
    /// Whether hosts that check in from this machine need a key, as those elsewhere do.
    pub check_in_keys: bool,
    /// Where the control API listens; port 0 picks a free one.
    pub lab: SocketAddr,
    /// The token of the control API; owed where its address is not loopback.
    pub lab_token: Option<LabToken>,
    /// What the portal decides by.
    pub settings: Settings,
    /// How much the journal keeps.
    pub journal: Capacity,
    /// How fast the agents live that are to come: 1 as a node's, below it faster. What is too often follows from it.
    pub tempo: f64,
    /// How long connections may be silent.
    pub patience: Patience,
    /// Where what the portal knows is kept; without, it is forgotten when the portal ends.
    pub data: Option<Data>,
}

impl Config {
    /// Loopback, free ports, no TLS, strict.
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
            patience: Patience::default(),
            data: None,
        }
    }
}

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An address cannot be listened on.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The certificate cannot be used.
    #[error("TLS for agents: {0}")]
    Tls(#[from] TlsError),
    /// A control API that everybody could call.
    #[error(
        "the control API would be exposed on {0} without authentication; set a lab token, or use a loopback address"
    )]
    OpenLab(SocketAddr),
    /// The data file cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
}

/// Starts servers.
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Starts a fresh portal and returns when both addresses accept connections. To be called inside a tokio runtime
    /// with IO and time; its tasks run there.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running then.
    pub async fn start(config: Config) -> Result<Running, StartError> {
        Self::launch(config, None)
    }

    /// Starts a fault-injecting proxy in front of `upstream`. Its control API serves only the fault calls.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_proxy(config: Config, upstream: Transport) -> Result<Running, StartError> {
        let mut running = Self::launch(config, Some(upstream))?;
        // The upstream signs the releases.
        running.release_keys.clear();
        Ok(running)
    }

    fn launch(mut config: Config, upstream: Option<Transport>) -> Result<Running, StartError> {
        if !config.lab.ip().is_loopback() && config.lab_token.is_none() {
            return Err(StartError::OpenLab(config.lab));
        }
        let tls = config
            .certificate
            .as_ref()
            .map(Certificate::server_config)
            .transpose()?;
        let (agents, lab) = (serve::listen(config.agents)?, serve::listen(config.lab)?);
        let (agents_at, lab_at) = (address(&agents, config.agents), address(&lab, config.lab));

        config.settings.faults = config.profile.rules(config.chance);
        config.settings.takes_nul = !config.profile.is_strict();
        if config.profile == Profile::Faithful {
            config.patience.idle = NODE_IDLE;
        }
        let dialect = config.settings.dialect.clone();
        let manners = ManagerSettings {
            trusts_own_machine: !config.check_in_keys,
            ..ManagerSettings::of(config.profile)
        };
        let seed = config.settings.seed;
        let (portal, store) = remembering(config.settings, config.data.as_ref())?;
        let manager = Manager::new(manners, seed, Arc::clone(portal.known_secrets()));
        let manager = Arc::new(manager);
        let clock = Clock::start();
        let clock = clock.go_on_from(portal.latest_monotonic_ms(clock.now().wall));
        let journal = Journal::new(config.journal).without(portal.known_secrets());
        let journal = Arc::new(journal.at_tempo(config.tempo));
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
        }));
        let doors = Arc::new(Doors::new(Arc::clone(&portal), clock, tls.is_some()));
        let control = Arc::new(ControlApi {
            doors: Arc::clone(&doors),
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
        let manager_url = format!("{scheme}://{}", reachable(agents_at));
        let certificate = config.certificate.as_ref();
        let router = match upstream {
            None => control_api::router(control),
            Some(_) => control_api::proxy_router(control),
        };
        let agents_face = AgentsFace {
            api,
            proxy: upstream
                .map(|upstream| Arc::new(Proxy::new(Arc::clone(&portal), upstream, clock))),
            tls,
            faults: ConnectionFaults {
                closed: Some(doors.closed_times()),
                tls: certificate.map(|right| Arc::new(doors.tls(right))),
            },
            patience: config.patience,
            connections,
        };
        Ok(Running {
            agents_url: format!("{manager_url}{}", dialect.base_path()),
            manager_url,
            lab_url: format!("http://{}{}", reachable(lab_at), control_api::BASE_PATH),
            ca_pem: config
                .certificate
                .as_ref()
                .and_then(Certificate::ca_pem)
                .map(str::to_owned),
            release_keys: portal.control(clock.now()).release_keys(),
            agents: agents_face.start(agents),
            lab: start_lab(lab, router, config.patience),
            agents_at,
            agents_face,
            portal,
            manager,
            clock,
            check_ins,
            journal,
            store,
            doors,
        })
    }
}

/// A portal, and where it keeps what it knows.
fn remembering(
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

/// A portal that runs. Dropping it kills it.
pub struct Running {
    /// What agents are configured with: `https://127.0.0.1:8470/agent/v1`.
    pub agents_url: String,
    /// The same address for the check-in protocol.
    pub manager_url: String,
    /// The control API.
    pub lab_url: String,
    /// The authority of the agents' certificate, in PEM, where it was made here.
    pub ca_pem: Option<String>,
    /// The public halves of the keys that sign releases.
    pub release_keys: Vec<ReleaseKeyView>,
    /// The portal itself, for calls without HTTP.
    pub portal: Arc<Portal>,
    /// The Manager at the same address, likewise.
    pub manager: Arc<Manager>,
    clock: Clock,
    check_ins: Arc<CheckIns>,
    journal: Arc<Journal>,
    doors: Arc<Doors>,
    store: Option<Arc<Store>>,
    agents_at: SocketAddr,
    agents_face: AgentsFace,
    agents: Serving,
    lab: Serving,
}

/// The ready line of the program: a promise to scripts.
#[derive(Debug, Serialize)]
pub struct Ready<'a> {
    /// See [`Running::agents_url`].
    pub agents_url: &'a str,
    /// See [`Running::manager_url`].
    pub manager_url: &'a str,
    /// See [`Running::lab_url`].
    pub lab_url: &'a str,
    /// See [`Running::release_keys`].
    pub release_keys: &'a [ReleaseKeyView],
    /// A file with [`Running::ca_pem`], while the server runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_pem_file: Option<&'a std::path::Path>,
}

impl Running {
    /// The verbs of the control API, now. After one that is about faults [`Running::faults_changed`] is due. With a data file what they change must be handed to [`Running::keep`], or every
    /// later answer waits for it.
    pub fn control(&self) -> Control<'_> {
        self.portal.control(self.clock.now())
    }

    /// The Manager at the same address.
    pub fn manager(&self) -> &Manager {
        &self.manager
    }

    /// What a verb has changed of the fault rules is in force for connections, too.
    pub fn faults_changed(&self) {
        self.doors.look();
    }

    /// Keeps what a verb changed, if anything is kept.
    ///
    /// # Errors
    /// When the data file cannot be written.
    pub async fn keep(&self, changes: &Changes) -> Result<(), NotKept> {
        match &self.store {
            Some(store) => store.keep(&self.portal, changes).await,
            None => Ok(()),
        }
    }

    /// Returns when the data file cannot be written any more, and why: nothing that is asked is answered then, and the
    /// portal is to be ended.
    pub async fn failed(&self) -> String {
        match &self.store {
            Some(store) => store.failed().await,
            None => std::future::pending().await,
        }
    }

    /// What came in and what went out, from the start or the last reset, in the words of a run's account. Requests
    /// without a route belong to no endpoint and are not in it.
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

    /// What the ready line says.
    pub fn ready<'a>(&'a self, ca_pem_file: Option<&'a std::path::Path>) -> Ready<'a> {
        Ready {
            agents_url: &self.agents_url,
            manager_url: &self.manager_url,
            lab_url: &self.lab_url,
            release_keys: &self.release_keys,
            ca_pem_file,
        }
    }

    /// Crashes the portal and starts it again on the same address: connections break in the middle of whatever they were
    /// at. Without its data agents, tokens, documents and operations are gone. Certificate, release keys, the clock's
    /// setting, the control API and all counters stay.
    ///
    /// # Errors
    /// When somebody else has taken the address in between. The control API goes on; calling this again tries again.
    pub async fn restart(&mut self, with_data: bool) -> Result<(), BindError> {
        self.agents.end(Phase::Killed).await;
        // What is left of the portal's memory dies with it, not before: a request that was answered was counted.
        if !with_data {
            self.manager.reset();
            let changes = self.control().restart_without_data();
            // A file that cannot be written ends the portal anyway, see `failed`.
            let _ = self.keep(&changes).await;
        }
        let listener = serve::listen(self.agents_at)?;
        self.agents = self.agents_face.start(listener);
        tracing::info!(address = %self.agents_at, with_data, "restarted");
        Ok(())
    }

    /// Ends both addresses: no new connection, requests that are being answered are finished (for at most 5 s).
    pub async fn shutdown(mut self) {
        // Nobody is to be waited for who waits for a request that will not come.
        self.journal.clear();
        tokio::join!(self.agents.end(Phase::Ending), self.lab.end(Phase::Ending));
        if let Some(store) = &self.store {
            store.close().await;
        }
    }
}

/// A listening address and the task that serves it.
struct Serving {
    phase: watch::Sender<Phase>,
    task: JoinHandle<()>,
}

impl Serving {
    async fn end(&mut self, phase: Phase) {
        self.phase.send_replace(phase);
        if !self.task.is_finished()
            && let Err(error) = (&mut self.task).await
        {
            tracing::error!(%error, "a listener panicked");
        }
    }
}

/// The agents' address, ready to be served.
struct AgentsFace {
    api: Arc<AgentApi>,
    /// Answers in place of `api`, if present.
    proxy: Option<Arc<Proxy>>,
    tls: Option<Arc<ServerConfig>>,
    faults: ConnectionFaults,
    patience: Patience,
    connections: Arc<Connections>,
}

impl AgentsFace {
    fn start(&self, listener: TcpListener) -> Serving {
        let (phase, watched) = watch::channel(Phase::Serving);
        let face = Face {
            tls: self.tls.clone(),
            patience: self.patience,
            connections: Arc::clone(&self.connections),
            faults: self.faults.clone(),
        };
        let api = Arc::clone(&self.api);
        let proxy = self.proxy.clone();
        let service = move |progress: Arc<Progress>| {
            let api = Arc::clone(&api);
            let proxied = proxy.as_ref().map(Proxy::accept);
            service_fn(move |mut request: Request<Incoming>| {
                let content_length_line = progress.request_begins();
                if let Some(peer) = progress.peer() {
                    request.extensions_mut().insert(Peer(peer));
                }
                let (api, progress) = (Arc::clone(&api), Arc::clone(&progress));
                let proxied = proxied.clone();
                async move {
                    let mut answer = match proxied {
                        None => api.answer(request, content_length_line).await,
                        Some(proxied) => Box::pin(proxied.forward(request)).await,
                    };
                    match &mut answer {
                        Ok(answer) => progress.request_answered(answer),
                        Err(_) => progress.request_ended(),
                    }
                    answer
                }
            })
        };
        Serving {
            phase,
            task: tokio::spawn(serve::serve(listener, face, watched, service)),
        }
    }
}

fn start_lab(listener: TcpListener, router: axum::Router, patience: Patience) -> Serving {
    let (phase, watched) = watch::channel(Phase::Serving);
    let face = Face {
        tls: None,
        patience,
        connections: Arc::default(),
        faults: ConnectionFaults::default(),
    };
    let service = move |progress: Arc<Progress>| {
        let router = router.clone();
        service_fn(move |request: Request<Incoming>| {
            progress.request_begins();
            let (router, progress) = (router.clone(), Arc::clone(&progress));
            async move {
                let answer: Result<Response<axum::body::Body>, std::convert::Infallible> =
                    router.oneshot(request).await;
                progress.request_ended();
                answer
            }
        })
    };
    Serving {
        phase,
        task: tokio::spawn(serve::serve(listener, face, watched, service)),
    }
}

/// The address that a listener got.
fn address(listener: &TcpListener, asked: SocketAddr) -> SocketAddr {
    listener.local_addr().unwrap_or(asked)
}

/// An address that this machine can connect to: "every address" is none.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}
