//! The mock portal as a server.

pub(super) use mock_portal::RunningServer;
use mock_portal::tls::Certificate;
use mock_portal::{Config, Server};
use portal_core::manager::KeyInput;

use super::{ControlError, PortalReady, PortalSetup};

/// Starts the server on a free loopback port.
pub(super) async fn serve(
    setup: PortalSetup,
    settings: portal_core::Settings,
) -> Result<(RunningServer, PortalReady), ControlError> {
    let config = Config {
        certificate: Some(Certificate::self_signed(None).map_err(ControlError::embedded)?),
        profile: setup.profile,
        chance: setup.chance,
        check_in_keys: setup.check_in_keys,
        tempo: setup.tempo,
        ..Config::new(settings)
    };
    let running = Server::start(config)
        .await
        .map_err(ControlError::embedded)?;
    let ready = PortalReady {
        base_url: running.agents_url.clone(),
        lab_url: running.lab_url.clone(),
        ca_pem: running.ca_pem.clone().unwrap_or_default(),
        api_key: running.manager.make_key(KeyInput { admin: true }).key,
        release_keys: running.release_keys.iter().map(|key| key.public).collect(),
    };
    Ok((running, ready))
}
