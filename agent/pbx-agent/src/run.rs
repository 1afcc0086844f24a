//! `pbx-agent run`: drives the agent on this node until it receives a signal (CMD-1).

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use agent_core::pbx::Agent;
use agent_core::pbx::facts::BootFacts;
use agent_core::seed::Seed;
use agent_drive::client::read_dialect;
use agent_drive::files::Root;
use agent_drive::transport::{Settings, Transport};
use agent_drive::{DialectHeaders, Driver, HttpPortal, NodeClock, World};
use agent_node::config::Config;
use agent_node::host::download::Downloads;
use agent_node::host::{Node, binaries, random_bytes};
use agent_node::login_path;
use agent_node::portal_errors::PortalErrors;
use agent_node::records::{Records, RecoveredState};
use agent_node::server_id::Binding;
use agent_node::state::StateDir;
use agent_node::status::{Restarts, StatusWriter};
use agent_node::trust::{self, CaFile};
use anyhow::Context as _;
use protocol::dialect::Dialect;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::Monitoring;
use crate::monitoring::monitored;
use crate::{Failure, build, check, read_config, runtime};

/// The agent's HTTP clients, which have not connected yet.
pub(crate) struct Clients {
    portal: Transport,
    downloads: Downloads,
}

impl Clients {
    pub(crate) fn new(root: &Root, config: &Config) -> anyhow::Result<Self> {
        let tls = trust::client_config(CaFile::of(root, config))?;
        let proxy = config.proxy.as_deref();
        let downloads = Downloads::with_tls(&tls, proxy)?;
        let settings = Settings {
            proxy: proxy.map(str::parse).transpose().context("proxy")?,
            ..Settings::default()
        };
        let user_agent = format!("pbx-agent/{}", build::version()).parse()?;
        let headers = [(http::header::USER_AGENT, user_agent)]
            .into_iter()
            .collect();
        let url = config.portal.clone();
        let portal = Transport::customized(url, &tls, settings, headers, Vec::new())?;
        Ok(Self { portal, downloads })
    }
}

pub(crate) fn dialect_in(file: Option<&Path>) -> anyhow::Result<Dialect> {
    let dialect = file.map(read_dialect).transpose();
    let dialect = dialect.map_err(anyhow::Error::msg)?.unwrap_or_default();
    // A node belongs to no population, so the file must have every label.
    dialect.with_labels(&BTreeMap::new()).context("--dialect")
}

pub(crate) fn run(
    root: &Root,
    dialect_file: Option<&Path>,
    monitoring: &Monitoring,
) -> Result<(), Failure> {
    // First, because an agent that cannot start is repaired with its commands.
    login_path::install(root);
    let dialect = dialect_in(dialect_file)?;
    let config = read_config(root, &dialect)?;
    let state_dir = StateDir::open(root)?;
    let (records, recovered) = Records::open(&state_dir).map_err(anyhow::Error::from)?;
    let stored = StoredState { records, recovered };
    let facts = BootFacts {
        config: config.agent.clone(),
        agent_version: build::version(),
        rolled_back_from: binaries::rolled_back_from(&state_dir)?,
        arch: build::ARCH,
        limits: Arc::new(build::limits()),
        release_keys: Arc::new(build::release_keys()?.with_dialect(&dialect)),
    };

    Restarts::record_start(root);
    runtime()?.block_on(monitored(root, monitoring, async |status| {
        let status = status.with_release_keys(facts.release_keys.ids());
        let dialect = PortalDialect {
            headers: DialectHeaders::new(dialect),
            file: dialect_file,
        };
        drive(root, &state_dir, config, facts, dialect, stored, status).await
    }))?;
    Restarts::record_orderly_exit(root);
    Ok(())
}

/// The portal's wire format.
struct PortalDialect<'a> {
    headers: DialectHeaders,
    /// The file that describes it, which the check before a self-update reads again.
    file: Option<&'a Path>,
}

/// The open state files, and their content at the start.
struct StoredState<'a> {
    records: Records<'a>,
    recovered: RecoveredState,
}

async fn drive<'a>(
    root: &Root,
    state_dir: &'a StateDir,
    config: Config,
    facts: BootFacts,
    dialect: PortalDialect<'_>,
    stored: StoredState<'a>,
    status: StatusWriter,
) -> anyhow::Result<()> {
    let StoredState { records, recovered } = stored;
    let Clients { portal, downloads } = Clients::new(root, &config)?;
    let RecoveredState {
        mut durable,
        problems,
    } = recovered;
    for problem in &problems {
        tracing::warn!("{problem}");
    }

    let version = facts.agent_version.clone();
    let node = Node::open(
        root, state_dir, records, problems, &config, version, downloads,
    )
    .await?;
    Restarts::record_working(root);
    node.rehearse_updates(check::rehearsal(root, dialect.file));
    node.review_enrollment(&mut durable, &config, dialect.headers.dialect());

    let errors = Box::new(PortalErrors::of(&config));
    let world = World {
        portal: HttpPortal::new(&portal, dialect.headers, node.clone(), ())
            .for_node(&config.agent.cluster_id, &config.agent.node_name)
            .intercepted_by(Some(errors)),
        host: node.clone(),
        store: node.clone(),
        clock: NodeClock::start(),
        watch: status,
    };
    let seed = random_bytes().context("cannot read the system's random source")?;
    let seed = Seed(u64::from_ne_bytes(seed));

    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let stop = async {
        tokio::select! {
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
    };
    let mut stop = pin!(stop);
    tracing::info!("pbx-agent {} started", build::version());

    let retry_interval = Duration::from_millis(facts.limits.backoff_ms_min);
    let mut is_verified = true;
    let mut binding = Binding::of(root, &durable);
    if binding.is_some() || durable.identity.is_some() {
        match node.verify_server().await {
            Ok(current) => binding = Some(current),
            // An outage of the metadata service must not take the node out of management.
            Err(cause) => {
                tracing::warn!("cannot verify the server ID, will retry: {cause}");
                is_verified = false;
            }
        }
    }
    let clone_detected = async {
        let mut retry = tokio::time::interval(retry_interval);
        while !is_verified && binding.and_then(Binding::mismatch).is_none() {
            retry.tick().await;
            if let Ok(current) = node.verify_server().await {
                binding = Some(current);
                is_verified = true;
            }
        }
        match binding.and_then(Binding::mismatch) {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    };

    let driver = Driver::<Agent, _, _, _, _, _>::boot(Arc::new(durable), facts, seed, world);
    let reason = tokio::select! {
        biased;
        reason = clone_detected => reason,
        _ = driver.run_until(&mut stop) => return Ok(()),
    };

    tracing::error!("{reason}");
    let _status = StatusWriter::idle(root);
    // Exiting would only make systemd restart the agent.
    stop.await;
    Ok(())
}
