//! Builds the API client from a kubeconfig or a pod's service account, with its proxy.

use std::error::Error;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt as _};
use kube::config::KubeConfigOptions;
use kube::{Client, Config};
use percent_encoding::percent_decode_str;
use tower::{BoxError, ServiceBuilder};

/// The innermost cause, which is the one that names the problem.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |it| (*it).source());
    causes.last().unwrap_or(error).to_string()
}

pub(crate) async fn read_config(context: Option<String>) -> Result<Config, String> {
    match context {
        None => Config::infer().await.map_err(|it| root_cause(&it)),
        context => {
            let options = KubeConfigOptions {
                context,
                ..KubeConfigOptions::default()
            };
            Config::from_kubeconfig(&options)
                .await
                .map_err(|it| it.to_string())
        }
    }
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

pub(crate) fn build(config: Config) -> Result<Client, String> {
    // An error means that a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = match &config.proxy_url {
        Some(proxy) if matches!(proxy.scheme_str(), Some("socks5" | "socks5h")) => {
            with_socks(&config, proxy)
        }
        Some(proxy) if !matches!(proxy.scheme_str(), Some("http" | "https")) => {
            return Err(
                "the proxy's URL must start with http://, https:// or socks5://".to_owned(),
            );
        }
        _ => Client::try_from(config).map_err(BoxError::from),
    };
    client.map_err(|it| root_cause(&*it))
}

/// kube's own SOCKS5 support lacks the credentials and the default port, both of which `kubectl` has.
fn with_socks(config: &Config, proxy: &Uri) -> Result<Client, BoxError> {
    let (address, credentials) = split_proxy(proxy);
    let port = if proxy.port().is_none() { ":1080" } else { "" };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    let mut socks = SocksV5::new(format!("socks5://{address}{port}").parse()?, tcp);
    if let Some(credentials) = credentials {
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        socks = socks.with_auth(decode(user), decode(password));
    }
    let connector = config.rustls_https_connector_with_connector(socks)?;
    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client.build::<_, Body>(connector));
    Ok(Client::new(service, &config.default_namespace))
}
