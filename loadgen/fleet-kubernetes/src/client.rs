//! Builds the API client from a kubeconfig or a pod's service account, with its proxy.

use std::error::Error;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::Uri;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::rt::TokioExecutor;
use kube::client::{AuthError, Body, ConfigExt as _};
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use percent_encoding::percent_decode_str;
use tower::{BoxError, ServiceBuilder};

use crate::proxy;

/// The innermost cause, which is the one that names the problem.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        if let Some(AuthError::AuthExecParse(error)) = cause.downcast_ref() {
            return invalid("the output of its `exec` command", error);
        }
        cause = source;
    }
    cause.to_string()
}

/// Replaces the parser's message, which quotes the lines around the mistake with their credentials.
fn invalid(subject: &str, error: &serde_saphyr::Error) -> String {
    match error.location() {
        Some(location) => format!("{subject} is invalid at line {}", location.line()),
        None => format!("{subject} is invalid"),
    }
}

/// No client can be built from the configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// The kubeconfig or the chosen context is missing or invalid.
    #[error("{0}")]
    Context(BoxError),
    /// There is neither a usable kubeconfig nor a service account.
    #[error("{}", root_cause(&**.0))]
    NoConfig(BoxError),
    /// The certificates, the credentials or the proxy are unusable.
    #[error("{}", root_cause(&**.0))]
    Connection(BoxError),
}

pub(crate) async fn read_config(context: Option<String>) -> Result<Config, ConfigError> {
    match (read_kubeconfig(context.clone()).await, context) {
        (Err(error), None) => Config::incluster().map_err(|_| ConfigError::NoConfig(error)),
        (config, _) => config.map_err(ConfigError::Context),
    }
}

async fn read_kubeconfig(context: Option<String>) -> Result<Config, BoxError> {
    let file = Kubeconfig::read().map_err(|error| match error {
        KubeconfigError::Parse(error) => BoxError::from(invalid("the file", &error)),
        error => error.into(),
    })?;
    let configured = || {
        let name = context.as_ref().or(file.current_context.as_ref())?;
        let context = file
            .contexts
            .iter()
            .find(|it| it.name == *name)?
            .context
            .as_ref()?;
        file.clusters
            .iter()
            .find(|it| it.name == context.cluster)?
            .cluster
            .as_ref()?
            .proxy_url
            .clone()
    };
    let configured = configured();
    let mut config = Config::from_custom_kubeconfig(
        file,
        &KubeConfigOptions {
            context,
            ..KubeConfigOptions::default()
        },
    )
    .await?;
    #[expect(clippy::disallowed_methods, reason = "these are kubectl's variables")]
    let proxy = proxy::choose(&config.cluster_url, configured, |name| {
        std::env::var(name).ok()
    });
    config.proxy_url = proxy.map(|it| it.parse()).transpose()?;
    Ok(config)
}

/// A proxy's host and port, and its credentials.
fn split_proxy(proxy: &Uri) -> (&str, Option<&str>) {
    let authority = proxy.authority().map_or("", |it| it.as_str());
    match authority.rsplit_once('@') {
        None => (authority, None),
        Some((credentials, address)) => (address, Some(credentials)),
    }
}

/// The proxy without its credentials, for messages.
pub(crate) fn proxy_address(config: &Config) -> Option<String> {
    Some(split_proxy(config.proxy_url.as_ref()?).0.to_owned())
}

pub(crate) fn build(config: Config) -> Result<Client, ConfigError> {
    // An error means that a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = match &config.proxy_url {
        Some(proxy) => with_proxy(&config, proxy),
        None => Client::try_from(config).map_err(BoxError::from),
    };
    client.map_err(ConfigError::Connection)
}

/// kube's own SOCKS5 support lacks the credentials and the default port, both of which `kubectl`
/// has.
fn with_proxy(config: &Config, proxy: &Uri) -> Result<Client, BoxError> {
    let (address, credentials) = split_proxy(proxy);
    let credentials = credentials.map(|user_info| {
        let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
        [user, password].map(|text| percent_decode_str(text).decode_utf8_lossy().into_owned())
    });
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    match proxy.scheme_str() {
        Some("socks5" | "socks5h") => {
            let port = if proxy.port().is_none() { ":1080" } else { "" };
            let mut socks = SocksV5::new(format!("socks5://{address}{port}").parse()?, tcp);
            if let Some([user, password]) = credentials {
                socks = socks.with_auth(user, password);
            }
            with_connector(config, config.rustls_https_connector_with_connector(socks)?)
        }
        Some("http" | "https") => {
            let mut tunnel = Tunnel::new(
                proxy.clone(),
                config.rustls_https_connector_with_connector(tcp)?,
            );
            if let Some(credentials) = credentials {
                tunnel = tunnel
                    .with_auth(format!("Basic {}", BASE64.encode(credentials.join(":"))).parse()?);
            }
            with_connector(
                config,
                config.rustls_https_connector_with_connector(tunnel)?,
            )
        }
        _ => Err("the proxy's URL must start with http://, https:// or socks5://".into()),
    }
}

fn with_connector(
    config: &Config,
    connector: impl Connect + Clone + Send + Sync + 'static,
) -> Result<Client, BoxError> {
    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client.build::<_, Body>(connector));
    Ok(Client::new(service, &config.default_namespace))
}
