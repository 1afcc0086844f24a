//! A site host's connection to its Manager.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_core::checkin::mail::forwarding::POSTSRSD_UNIT;
use agent_core::checkin::{Agent, DutyFailures, MANAGED, add_failure, fits_into_request};
use agent_core::machine::{Call, Unreachable};
use agent_core::port::Portal;
use agent_drive::HttpManager;
use agent_drive::tls::{Trust, client_config};
use agent_drive::transport::{Settings as TransportSettings, Transport};
use http::header::USER_AGENT;
use protocol::checkin::report::Daemon;
use protocol::checkin::{
    CheckIn, LastApply, RESPONSE_BYTES_MAX, Reply, Report, Service, ServiceReport,
};
use protocol::pbx::sync::UnitState;

use super::host::{Host, LEGACY_POSTFIX_UNIT};
use super::revivals::Sample;
use super::settings::Settings;
use super::status::{duty_failures, revivals};
use crate::crashes::uptime;

/// The client cannot be created from the settings.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ClientError(String);

/// Creates a client that identifies itself as `user_agent`, because firewalls often block requests
/// without that header.
///
/// # Errors
/// Fails if the system's CA certificates or the settings are unusable.
pub fn client(settings: &Settings, user_agent: &str) -> Result<HttpManager, ClientError> {
    fn failed(error: impl ToString) -> ClientError {
        ClientError(error.to_string())
    }
    // A host without CA certificates must still be able to reach a Manager over plain HTTP.
    let trust = if settings.manager.is_secure() {
        Trust::Platform
    } else {
        Trust::Only(Vec::new())
    };
    let transport_settings = TransportSettings {
        response_bytes_max: RESPONSE_BYTES_MAX,
        ..TransportSettings::default()
    };
    let headers = [(USER_AGENT, user_agent.parse().map_err(failed)?)];
    let transport = Transport::customized(
        settings.manager.clone(),
        &client_config(&trust).map_err(failed)?,
        transport_settings,
        headers.into_iter().collect(),
        Vec::new(),
    );
    let key = settings.api_key.as_ref().and_then(|key| key.expose_text());
    HttpManager::new(&transport.map_err(failed)?, key, ()).map_err(failed)
}

/// Sends a host's check-ins. If postsrsd is installed, they include its own unit state and the
/// result of Postfix, with which it is applied, unless the operator has suspended it. They also
/// include the duties that kept failing up to the last run, and the daemons that keep crashing.
pub struct Manager<'a> {
    client: HttpManager,
    host: Host<'a>,
    duty_failures: DutyFailures,
}

impl<'a> Manager<'a> {
    pub fn new(client: HttpManager, host: Host<'a>) -> Self {
        Self {
            client,
            duty_failures: duty_failures(host.root()),
            host,
        }
    }

    /// The problem of each unit that `status` will list as restarting after this run, as far as the
    /// run has seen it.
    fn crashes(
        &self,
        report: &Report,
        postsrsd: Option<&ServiceReport>,
    ) -> BTreeMap<String, String> {
        let restart_counts = self.host.known_restart_counts().clone();
        let is_active = |unit: &&str| {
            let entry = match *unit {
                POSTSRSD_UNIT => postsrsd,
                unit => service_of(unit).and_then(|it| report.services.get(&it)),
            };
            entry.is_some_and(|it| it.state == Some(UnitState::Active))
        };
        let sample = Sample {
            restart_counts: vec![&restart_counts],
            revived: &self.host.revived_units(),
            active: restart_counts.keys().copied().filter(is_active).collect(),
        };
        let now = uptime();
        let mut revivals = revivals(self.host.root());
        revivals.add(&sample, now);
        revivals.problems(now)
    }
}

fn service_of(unit: &str) -> Option<Service> {
    if unit == LEGACY_POSTFIX_UNIT {
        return Some(Service::Postfix);
    }
    let managed = MANAGED.iter().find(|it| it.unit == unit)?;
    Some(managed.service)
}

/// The report with the problems of these units. `None` if there are none, or if the volume results
/// leave no room.
fn with_crashes(report: &Report, crashes: &BTreeMap<String, String>) -> Option<Report> {
    if crashes.is_empty() {
        return None;
    }
    let mut report = report.clone();
    for (unit, problem) in crashes {
        if let Some(entry) = service_of(unit).and_then(|it| report.services.get_mut(&it)) {
            add_failure(entry, problem);
        }
    }
    fits_into_request(&report).then_some(report)
}

impl Portal<Agent> for Manager<'_> {
    async fn call(&mut self, mut call: Call<CheckIn>) -> Result<Reply, Unreachable> {
        let postsrsd = match call.request.report.services.get(&Service::Postfix) {
            Some(postfix) if self.host.has_postsrsd() => {
                let snapshot = self.host.snapshot();
                let has_claim = snapshot.is_some_and(|it| !matches!(it.mail(), Ok(None)));
                let suspension = self.host.postsrsd_suspension().await.filter(|_| has_claim);
                let state = self.host.postsrsd_state().await;
                let has_failed =
                    state == Some(UnitState::Failed) && postfix.last_apply == LastApply::Failure;
                let failure =
                    has_failed.then(|| format!("not running; see `journalctl -u {POSTSRSD_UNIT}`"));
                Some(ServiceReport {
                    state,
                    last_apply: suspension.map_or(postfix.last_apply, |_| LastApply::Failure),
                    detail: suspension.map(|it| it.to_string()).or(failure),
                })
            }
            _ => None,
        };
        let crashes = self.crashes(&call.request.report, postsrsd.as_ref());
        let other_daemons = match postsrsd {
            Some(mut report) => {
                if let Some(problem) = crashes.get(POSTSRSD_UNIT) {
                    add_failure(&mut report, problem);
                }
                vec![(Daemon::Postsrsd, report)]
            }
            None => Vec::new(),
        };
        self.client.set_other_daemons(other_daemons);
        if let Some(report) = self.duty_failures.added_to(&call.request.report) {
            call.request.report = Arc::new(report);
        }
        if let Some(report) = with_crashes(&call.request.report, &crashes) {
            call.request.report = Arc::new(report);
        }
        Portal::<Agent>::call(&mut self.client, call).await
    }
}
