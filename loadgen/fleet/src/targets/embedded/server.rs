//! The mock portal as a server.

use std::time::Duration;

pub(super) use mock_portal::RunningServer;
use mock_portal::fault_log::{ConnectionRule, FaultedRequest};
use mock_portal::tls::Certificate;
use mock_portal::{Config, Server};
use portal_core::manager::KeyInput;
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::Micros;
use results::population::AgentName;
use scenario::fault::Fault;

use crate::request_file::PortalFaults;
use crate::request_file::portal_faults::{ConnectionFault, RequestFault, RequestSender};
use crate::targets::control::ControlError;
use crate::targets::embedded::setup::{PortalReady, PortalSetup};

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

/// Takes the server's fault log, and counts its times from `origin`.
pub(super) fn take_faults(server: &RunningServer, origin: Duration) -> PortalFaults {
    let run_time = |at: Duration| Micros::from(at.saturating_sub(origin));
    let request_fault = |request: FaultedRequest| {
        let sender = match request.endpoint {
            Endpoint::Enroll | Endpoint::CheckIn => RequestSender::Node(AgentName {
                cluster: request.cluster?,
                node: request.node?,
            }),
            Endpoint::Sync | Endpoint::Events | Endpoint::Manifest | Endpoint::RotateKey => {
                RequestSender::Agent(request.agent?)
            }
        };
        Some(RequestFault {
            sender,
            at: run_time(request.at),
            endpoint: request.endpoint,
            rules: request.rules,
        })
    };
    let connection_fault = |rule: ConnectionRule| ConnectionFault {
        outcomes: if rule.fault == Fault::Refuse {
            // Closing the port also breaks the open connections.
            vec![
                Outcome::ConnectRefused,
                Outcome::Reset,
                Outcome::ClosedEarly,
                Outcome::StaleConnection,
            ]
        } else {
            vec![Outcome::Tls]
        },
        rule: rule.name,
        from: run_time(rule.from),
        until: rule.until.map(run_time),
    };

    let log = server.take_fault_log();
    let rules = log.connection_rules.into_iter();
    PortalFaults {
        requests: log.requests.into_iter().filter_map(request_fault).collect(),
        has_overflowed: log.has_overflowed,
        connections: rules.map(connection_fault).collect(),
    }
}
