//! Postfix's settings for the relay of outgoing mail (MAIL-8).

use protocol::checkin::snapshot::{Mail, Relayhost};
use serde::Serialize;

use crate::checkin::facts::BootFacts;
use crate::checkin::host_task::{HostState, InspectRequest};
use crate::checkin::probe::Probe;
use crate::checkin::render::RenderError;
use crate::checkin::task::File;
use crate::checkin::values::{self, has_implicit_tls, printable, relay_address};

/// A copy of the operator's CA certificates, so that Postfix never reads a damaged file.
const CA_COPY: &str = "/etc/postfix/relay-ca.pem";

/// Requests the files and probes that [`Relay::read`] depends on.
pub(super) fn add_inputs(request: &mut InspectRequest, mail: &Mail, facts: &BootFacts) {
    request.probes.push(Probe::SaslModules);
    if mail.relayhost.as_ref().and_then(user).is_some() {
        request.files.push(CA_COPY.to_owned());
        request.ca_file.clone_from(&facts.ca_file);
    }
}

fn user(settings: &Relayhost) -> Option<&str> {
    settings.username.as_deref().filter(|user| !user.is_empty())
}

/// The part of the relay's settings that the templates use.
#[derive(Default, Serialize)]
pub(super) struct RelayParameters {
    /// The value of `relayhost`; empty without a relay.
    hosts: String,
    has_implicit_tls: bool,
    has_password: bool,
    /// TLS does not allow an IP address as the server name (RFC 6066).
    has_only_names: bool,
    ca_file: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Relay {
    pub(super) parameters: RelayParameters,
    /// The content of `sasl_passwd`.
    pub(super) credentials: String,
    pub(super) ca_copy: Option<File>,
    pub(super) problems: Vec<String>,
}

impl Relay {
    pub(super) fn read(mail: &Mail, host_state: &HostState) -> Result<Self, RenderError> {
        let Some(settings) = &mail.relayhost else {
            return Ok(Self::default());
        };
        let field = |key_name: &str| format!("mail.relayhost.{key_name}");
        let all = values::relay(|| field("host"), &settings.host)?;
        // Postfix has one TLS mode for all relays.
        let is_implicit = all.split(", ").next().is_some_and(has_implicit_tls);
        let (hosts, skipped): (Vec<_>, Vec<_>) = all
            .split(", ")
            .partition(|host| has_implicit_tls(host) == is_implicit);
        let skipped = skipped.iter().map(|host| {
            let field = field("host");
            format!("{field}: {host} is skipped; use port 465 for all relays or for none")
        });
        let mut relay = Self {
            parameters: RelayParameters {
                hosts: hosts.join(", "),
                has_implicit_tls: is_implicit,
                has_password: user(settings).is_some(),
                has_only_names: hosts.iter().all(|it| relay_address(it).is_none()),
                ca_file: None,
            },
            problems: skipped.collect(),
            ..Self::default()
        };
        let Some(user) = user(settings) else {
            return Ok(relay);
        };

        let user = values::login(|| field("username"), user)?;
        let password = settings
            .password
            .as_ref()
            .map_or("", |password| password.0.trim_end());
        // This validator keeps the password out of its error message.
        let password = printable(|| field("password"), password)?;
        for host in hosts {
            relay.credentials += &format!("{host} {user}:{password}\n");
        }
        if let Some(Err(error)) = host_state.probe_result(&Probe::SaslModules) {
            let problem = format!("cannot log in to the relay, so mail is deferred: {error}");
            relay.problems.push(problem);
        }

        match &host_state.ca_file {
            Some(Ok(file)) => {
                relay.parameters.ca_file = Some(CA_COPY);
                relay.ca_copy = Some(File::world_readable(CA_COPY, file.pem.clone()));
            }
            Some(Err(error)) => relay.problems.push(error.to_string()),
            None => {}
        }
        Ok(relay)
    }
}
