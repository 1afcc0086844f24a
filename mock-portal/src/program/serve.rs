//! `mock-portal serve` and `proxy`: configure a server from the arguments and run it until a signal
//! arrives.

use std::io::Write as _;
use std::path::Path;

use agent_drive::BaseUrl;
use agent_drive::client::ClientOptions;
use anyhow::{Context as _, anyhow};
use mock_portal::journal::Capacity;
use mock_portal::store::{Data, DataError};
use mock_portal::tls::Certificate;
use mock_portal::{Config, Server, StartError, Upstream, keys};
use protocol::checkin::RESPONSE_BYTES_MAX;
use rustix::process::Signal;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

use super::cli::{ListenOptions, Proxy, Serve, Tls};
use super::{Failure, print_json, read_file, usage};

pub(super) fn run(options: Serve) -> Result<(), Failure> {
    run_server(config(options)?, None)
}

pub(super) fn proxy(options: Proxy) -> Result<(), Failure> {
    let mut config = listen_config(
        options.listening,
        portal_core::Settings::of_seed(options.seed),
    )?;
    config.journal = Capacity::of(options.journal as usize);
    let anonymous = ClientOptions {
        ca_file: options.ca_file,
        ..ClientOptions::default()
    };
    let with_credentials = ClientOptions {
        headers: options.header,
        client_cert: options.client_cert,
        client_key: options.client_key,
        ..anonymous.clone()
    };
    let url = options.upstream.trim_end_matches('/');
    let url = url
        .strip_suffix(config.settings.dialect.base_path())
        .unwrap_or(url);
    let base =
        BaseUrl::parse_manager(url).map_err(|error| usage(format!("--upstream: {error}")))?;
    if base.is_loopback() && base.port() == config.agents.port() {
        return Err(usage(format!(
            "--upstream {base} is the proxy's own port; choose another with --listen"
        )));
    }
    let transport = |options: ClientOptions| {
        let client = options.load().map_err(usage)?;
        if let Some((name, _)) = client.id_headers().map_err(usage)?.first() {
            return Err(usage(format!(
                "--header: {name} has a placeholder, which only loadgen fills in; use a fixed value"
            )));
        }
        client
            .transport(base.clone(), RESPONSE_BYTES_MAX)
            .map_err(usage)
    };
    let upstream = Upstream {
        with_credentials: transport(with_credentials)?,
        anonymous: transport(anonymous)?,
    };
    run_server(config, Some(upstream))
}

fn run_server(config: Config, upstream: Option<Upstream>) -> Result<(), Failure> {
    raise_open_files();
    let runtime = tokio::runtime::Runtime::new().context("cannot start the async runtime")?;
    runtime.block_on(serve(config, upstream))
}

/// Raises the open-file limit to the hard limit. Each connection needs a descriptor, and the usual
/// 1,024 is too few for a fleet.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => tracing::debug!(limit = ?limit.maximum, "open files"),
        Err(error) => {
            tracing::warn!(%error, limit = ?limit.current, "cannot raise the open-file limit");
        }
    }
}

async fn serve(config: Config, upstream: Option<Upstream>) -> Result<(), Failure> {
    // Install the handlers before printing the ready line, since its reader may send a signal
    // immediately.
    let mut terminate = signal(SignalKind::terminate()).context("SIGTERM cannot be caught")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("SIGINT cannot be caught")?;
    // By default, exceeding the file size limit kills the process. With a handler, the write fails
    // and is reported like a full disk.
    let too_large = SignalKind::from_raw(Signal::XFSZ.as_raw());
    let _xfsz_handler = signal(too_large).context("SIGXFSZ cannot be caught")?;
    let exposed_plain_http = Some(config.agents)
        .filter(|address| config.certificate.is_none() && !address.ip().is_loopback());
    let started = match upstream {
        None => Server::start(config).await,
        Some(upstream) => Server::start_proxy(config, upstream).await,
    };
    let running = started.map_err(start_failure)?;
    if let Some(address) = exposed_plain_http {
        tracing::warn!(%address, "pbx-agent accepts plain http on loopback only (WIRE-3); add --tls unless only check-in agents connect");
    }
    let ca_pem_file = running.ca_pem.as_deref().map(ca_file).transpose()?;
    print_json(&running.ready(ca_pem_file.as_ref().map(NamedTempFile::path)))?;
    tracing::info!(agents = %running.agents_url, lab = %running.lab_url, "ready");

    let store_failure = tokio::select! {
        _ = terminate.recv() => { tracing::info!("SIGTERM: shutting down"); None }
        _ = interrupt.recv() => { tracing::info!("SIGINT: shutting down"); None }
        reason = running.failed() => Some(reason),
    };
    running.shutdown().await;
    match store_failure {
        None => Ok(()),
        Some(reason) => Err(Failure::Failed(anyhow!("--data: {reason}"))),
    }
}

/// Chooses the exit code for a server that did not start.
fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Bind(error) => Failure::Failed(error.into()),
        error @ StartError::LabToken(_) => Failure::Failed(error.into()),
        StartError::OpenLab(address) => Failure::Usage(anyhow!(
            "--lab {address} would expose the control API without authentication; \
             add --lab-token, or use a loopback address"
        )),
        StartError::Data(
            error @ (DataError::InUse { .. } | DataError::Write { .. } | DataError::Thread(_)),
        ) => Failure::Failed(error.into()),
        error @ (StartError::Tls(_) | StartError::Data(_)) => Failure::Usage(error.into()),
    }
}

fn config(options: Serve) -> Result<Config, Failure> {
    let mut settings = match options.seed {
        Some(seed) => portal_core::Settings::of_seed(seed),
        None => keys::settings().context("the system's random source failed")?,
    };
    if let Some(path) = &options.release_key {
        settings.release_key = super::keys::read("--release-key", path)?;
    }
    let mut config = listen_config(options.listening, settings)?;
    config.data = options.data.map(|file| Data {
        release_key_named: options.release_key.is_some(),
        checkpoint_bytes: options.data_checkpoint.saturating_mul(1024),
        ..Data::new(file)
    });
    config.journal = Capacity::of(options.journal as usize);
    Ok(config)
}

fn listen_config(
    options: ListenOptions,
    mut settings: portal_core::Settings,
) -> Result<Config, Failure> {
    settings.dialect = super::read_dialect(options.dialect.as_deref())?;
    let mut config = Config::new(settings);
    config.agents = options.listen;
    config.lab = options.lab;
    config.lab_token = options.lab_token;
    config.profile = options.profile;
    config.chance = !options.no_chance;
    config.certificate = options
        .tls
        .map(|tls| certificate(&tls, options.listen.ip()))
        .transpose()?;
    Ok(config)
}

fn certificate(tls: &Tls, listen: std::net::IpAddr) -> Result<Certificate, Failure> {
    let (chain_path, key_path) = match tls {
        Tls::SelfSigned => {
            return Ok(Certificate::self_signed(Some(listen)).context("--tls self-signed")?);
        }
        Tls::Files { chain, key } => (chain, key),
    };
    let usage_error =
        |path: &Path, error| Failure::Usage(anyhow!("--tls {}: {error}", path.display()));
    let chain = Certificate::read_chain(&read_file("--tls", chain_path)?)
        .map_err(|error| usage_error(chain_path, error))?;
    let key = zeroize::Zeroizing::new(read_file("--tls", key_path)?);
    let key = Certificate::read_key(&key).map_err(|error| usage_error(key_path, error))?;
    Ok(Certificate::from_der(chain, key))
}

/// Writes the CA certificate to a temporary file that is deleted on exit.
fn ca_file(pem: &str) -> anyhow::Result<NamedTempFile> {
    let write = || {
        let mut file = tempfile::Builder::new()
            .prefix("mock-portal-ca-")
            .suffix(".pem")
            .tempfile()?;
        file.write_all(pem.as_bytes())?;
        Ok::<_, std::io::Error>(file)
    };
    write().context("cannot write the CA certificate to the temporary directory")
}
