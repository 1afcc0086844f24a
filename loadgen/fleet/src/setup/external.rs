//! Preflight checks for an external target: address, credentials, reachability and capabilities.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_core::time::Monotonic;
use agent_drive::client::{Client, ControlHeaders};
use agent_drive::transport::{Exchange, TimeoutMode, Transport};
use agent_drive::{BaseUrl, Failure, SystemClock};
use portal_core::control::TokenLine;
use protocol::client::HttpClient;
use protocol::hash::Sha256Hex;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::population::{IndexRange, Protocol};
use results::run::{Capability, Unavailable};
use scenario::Scenario;
use scenario::timeline::Action;
use serde::{Deserialize, Serialize};

use super::options::{ExternalOptions, ExternalPortal, Options};
use super::writes::Writes;
use crate::plan::credentials::{TokenSource, read_release_keys};
use crate::plan::identities::Identities;
use crate::plan::population::AgentSeed;
use crate::plan::secrets::{canaries, register};
use crate::plan::{NotStarted, preflight_failed};
use crate::targets::address::{TargetAddress, parse_base_url};
use crate::targets::external::adapter::{Adapter, ControlSource};
use crate::targets::external::calls::ControlClient;
use crate::targets::external::clusters::RunClusters;
use crate::targets::external::ownership::own_nodes;

const RUN_ID_CHARS: usize = 8;
/// The pause between two attempts to reach the target.
const RETRY_DELAY_MS: u64 = 500;

/// An external target whose options and files are valid.
pub struct ValidatedTarget {
    pub address: TargetAddress,
    pub is_loopback: bool,
    pub client: Client,
    control: Option<(ControlSource, ControlHeaders)>,
    may_overwrite: bool,
    clusters: RunClusters,
    /// Empty without `--tokens`.
    pub tokens: Vec<TokenLine>,
    identities: Option<Identities>,
    pub identities_dir: Option<PathBuf>,
    /// The lock on `identities_dir`.
    pub directory_lock: Option<File>,
}

/// An external target that responds.
pub struct ConnectedTarget {
    pub control: Option<Arc<ControlClient>>,
    pub unavailable: Unavailable,
    /// By population and agent; none for an agent that needs no token.
    pub tokens: Vec<Vec<Option<TokenLine>>>,
}

/// The part of a [`ValidatedTarget`] that a shard on another machine needs. It contains
/// credentials.
#[derive(Serialize, Deserialize)]
pub struct PortableTarget {
    pub way: TargetAddress,
    pub is_loopback: bool,
    client: Client,
    /// The value of `--control`, and its header lines.
    control: Option<(String, Vec<String>)>,
    may_overwrite: bool,
    tokens: Vec<TokenLine>,
}

impl PortableTarget {
    pub fn unpack(self) -> Result<ValidatedTarget, String> {
        let control = match self.control {
            None => None,
            Some((source, lines)) => Some((source.parse()?, ControlHeaders::read(&lines)?)),
        };
        Ok(ValidatedTarget {
            address: self.way,
            is_loopback: self.is_loopback,
            client: self.client,
            control,
            may_overwrite: self.may_overwrite,
            clusters: RunClusters::default(),
            tokens: self.tokens,
            identities: None,
            identities_dir: None,
            directory_lock: None,
        })
    }
}

impl ValidatedTarget {
    /// Validates the external target, if the options name one.
    pub(crate) fn from_options(
        options: &Options,
        external: &ExternalOptions,
        scenario: &Scenario,
    ) -> Result<Option<Self>, NotStarted> {
        let portal = options.portal.as_ref();
        let target = portal.map(|it| Self::validate(it, options, external, scenario));
        let target = target.transpose()?;
        if let Some(target) = &target {
            target.check_scenario(external, scenario)?;
        }
        Ok(target)
    }

    /// Rejects a scenario that does not fit the dialect, or whose `--duration` is too short.
    fn check_scenario(
        &self,
        external: &ExternalOptions,
        scenario: &Scenario,
    ) -> Result<(), NotStarted> {
        super::dialect::check_dialect(self.client.dialect(), scenario)?;
        // An adapter may lack any capability, so `probe` checks again.
        let checked = check_duration(scenario, &unavailable(&self.address, None, scenario));
        if checked.is_err() && external.control.is_some() {
            // The duration that the error recommends must leave time for the adapter's steps too.
            check_duration(scenario, &Unavailable::new())?;
        }
        checked
    }

    /// A limit for each address would not apply to these agents, although it may to a real fleet
    /// behind one gateway. A Manager has its own line about addresses.
    pub(crate) fn own_addresses_note(&self, scenario: &Scenario) -> Option<String> {
        let has_own_addresses = self.is_loopback
            && !self.address.url.contains("://[")
            && !self.address.is_manager
            && self.client.source_addresses().is_empty()
            && self.client.proxy().is_ok_and(|proxy| proxy.is_none())
            && crate::usage::has_loopback_range();
        (has_own_addresses && scenario.agents() > 1).then(|| {
            "source addresses: each agent has its own in 127.0.0.0/8; to test a limit per address, share one with --source-address 127.0.0.1".to_owned()
        })
    }

    /// A copy for a shard that enrolls with `tokens`.
    pub fn pack(&self, tokens: Vec<TokenLine>) -> PortableTarget {
        let control = self.control.as_ref().map(|(source, headers)| {
            let source = match source {
                ControlSource::Url(url) => url.to_string(),
                ControlSource::Command(command) => format!("cmd:{command}"),
            };
            let lines = headers.initial.iter().map(|(name, value)| {
                format!("{name}: {}", String::from_utf8_lossy(value.as_bytes()))
            });
            (source, lines.collect())
        });
        PortableTarget {
            way: self.address.clone(),
            is_loopback: self.is_loopback,
            client: self.client.with_fixed_headers(),
            control,
            may_overwrite: self.may_overwrite,
            tokens,
        }
    }

    pub fn validate(
        portal: &ExternalPortal,
        options: &Options,
        external: &ExternalOptions,
        scenario: &Scenario,
    ) -> Result<Self, NotStarted> {
        Self::validate_with(portal.tokens.as_ref(), portal, options, external, scenario)
    }

    fn validate_with(
        tokens: Option<&TokenSource>,
        portal: &ExternalPortal,
        options: &Options,
        external: &ExternalOptions,
        scenario: &Scenario,
    ) -> Result<Self, NotStarted> {
        let mut client = external.client.load().map_err(usage)?;
        let control_headers = ControlHeaders::read(&external.control_headers).map_err(usage)?;
        let base = parse_address(portal, &client)?;
        client.locate_dialect(&base);

        check_protocol(portal, scenario)?;
        check_ownership(portal, &base, &client, options, external)?;
        check_enrollment_source(portal, external)?;

        // The errors of the identities, the tokens and the release keys are reported together.
        let identities = match &portal.identities {
            None => Ok(None),
            Some(identities_dir) => Identities::open(identities_dir)
                .and_then(|identities| Ok(Some((identities, Identities::lock(identities_dir)?))))
                .map_err(|error| format!("--identities: {error}")),
        };
        let api_key = portal.api_key.as_deref().map(read_api_key).transpose()?;
        let tokens = match tokens {
            None => Ok(Vec::new()),
            Some(tokens) => tokens
                .read_with(scenario.agents(), &portal.token_command, &client)
                .map_err(|error| format!("--tokens: {error}")),
        };
        let release_keys = match &portal.release_key {
            None => Ok(Vec::new()),
            Some(file) => {
                read_release_keys(file).map_err(|error| format!("--release-key: {error}"))
            }
        };

        match (tokens, identities, release_keys) {
            (Ok(tokens), Ok(identities), Ok(release_keys)) => {
                let (identities, directory_lock) = identities.unzip();
                Ok(Self {
                    directory_lock,
                    address: TargetAddress {
                        url: base.to_string(),
                        is_manager: portal.is_manager,
                        ca_pem: client.ca_pem().map(str::to_owned),
                        release_keys,
                        api_key,
                    },
                    is_loopback: base.is_loopback(),
                    client,
                    control: external
                        .control
                        .clone()
                        .map(|source| (source, control_headers)),
                    may_overwrite: external.overwrite,
                    clusters: external.clusters.clone(),
                    tokens,
                    identities,
                    identities_dir: portal.identities.clone(),
                })
            }
            (tokens, identities, release_keys) => {
                let missing = [tokens.err(), identities.err(), release_keys.err()];
                Err(NotStarted::Preflight(
                    missing.into_iter().flatten().collect(),
                ))
            }
        }
    }

    /// Reaches the target and its adapter.
    pub async fn probe(
        &mut self,
        scenario: &Scenario,
        within: Duration,
    ) -> Result<(Option<ControlClient>, Unavailable), NotStarted> {
        register(&canaries(scenario));
        let transport = self.address.transport_with(&self.client);
        let transport = transport.map_err(preflight_failed)?;
        // A front end may accept only one of the clients.
        for client in HttpClient::ALL {
            let mut populations = scenario.populations.iter();
            if populations.any(|it| scenario.client_of(it) == *client) {
                wait_until_reachable(&transport.clone().with_client(*client), within).await?;
            }
        }
        let control = self.open_control().await?;
        let unavailable = unavailable(&self.address, control.as_ref(), scenario);
        check_duration(scenario, &unavailable)?;
        Ok((control, unavailable))
    }

    /// Reaches the target, and gets the release that the run starts with and the tokens of the
    /// agents in `ranges`.
    pub async fn connect(
        &mut self,
        scenario: &Scenario,
        ranges: &[IndexRange],
        within: Duration,
    ) -> Result<ConnectedTarget, NotStarted> {
        let (control, unavailable) = self.probe(scenario, within).await?;
        let writes = Writes::of(scenario, ranges, &unavailable);
        if let Some(control) = &control {
            writes.check(control).await.map_err(preflight_failed)?;
        }
        let tokens = assign_tokens(
            scenario,
            ranges,
            std::mem::take(&mut self.tokens),
            self.identities.as_ref(),
            control.as_ref(),
        )
        .await?;
        if let (Some(control), Some(sample)) = (&control, &writes.sample_release) {
            control.publish(sample).await.map_err(preflight_failed)?;
        }
        Ok(ConnectedTarget {
            control: control.map(Arc::new),
            unavailable,
            tokens,
        })
    }

    async fn open_control(&mut self) -> Result<Option<ControlClient>, NotStarted> {
        let Some((source, headers)) = self.control.take() else {
            return Ok(None);
        };
        let adapter = Adapter::open(&source, &headers, &self.client)
            .map_err(|error| preflight_failed(format!("--control: {error}")))?;
        ControlClient::connect(adapter, self.clusters.clone(), self.may_overwrite)
            .await
            .map(Some)
            .map_err(preflight_failed)
    }
}

/// Checks a run's options against its scenario, without contacting the target or requesting tokens.
pub fn check_target_options(
    options: &Options,
    external: &ExternalOptions,
    scenario: &Scenario,
) -> Result<(), NotStarted> {
    let Some(portal) = &options.portal else {
        return super::dialect::embedded_dialect(options, external, scenario).map(drop);
    };
    ValidatedTarget::validate_with(None, portal, options, external, scenario)?
        .check_scenario(external, scenario)
}

fn usage(error: String) -> NotStarted {
    NotStarted::Usage(vec![error])
}

/// The option that named the target.
fn option_name(portal: &ExternalPortal) -> &'static str {
    if portal.is_manager {
        "--manager"
    } else {
        "--portal"
    }
}

fn parse_address(portal: &ExternalPortal, client: &Client) -> Result<BaseUrl, NotStarted> {
    parse_base_url(&portal.url, portal.is_manager, client.dialect())
        .map_err(|error| usage(format!("{}: {error}", option_name(portal))))
}

/// Rejects a population whose protocol the target does not serve.
fn check_protocol(portal: &ExternalPortal, scenario: &Scenario) -> Result<(), NotStarted> {
    let served = if portal.is_manager {
        Protocol::CheckIn
    } else {
        Protocol::Pbx
    };
    if let Some(other) = scenario.populations.iter().find(|it| it.protocol != served) {
        return Err(usage(format!(
            "{}: population `{}` uses `{}`, which this target does not serve; run it separately, or against the \
             embedded portal",
            option_name(portal),
            other.name,
            other.protocol.label()
        )));
    }
    Ok(())
}

/// Requires `--i-own-this-target` if the target, its adapter or the proxy is on another machine.
/// Also rejects headers for a `cmd:` adapter.
fn check_ownership(
    portal: &ExternalPortal,
    base: &BaseUrl,
    client: &Client,
    options: &Options,
    external: &ExternalOptions,
) -> Result<(), NotStarted> {
    if !base.is_loopback() && !options.owns_target {
        return Err(usage(format!(
            "{}: {base} is not a loopback address. If you are authorized to load-test it, add --i-own-this-target",
            option_name(portal)
        )));
    }

    let control_url = match &external.control {
        Some(ControlSource::Url(url)) => Some(url.clone()),
        Some(ControlSource::Command(_)) if !external.control_headers.is_empty() => {
            let error = "--control-header: a `cmd:` adapter gets no headers; pass the value \
                         in its environment";
            return Err(usage(error.to_owned()));
        }
        _ => None,
    };
    for (option, url) in [
        ("--control", control_url),
        ("--proxy", client.proxy().map_err(usage)?),
    ] {
        if let Some(url) = url.filter(|url| !url.is_loopback() && !options.owns_target) {
            return Err(usage(format!(
                "{option}: {url} is not on this machine; if you are authorized to load-test it, add --i-own-this-target"
            )));
        }
    }
    Ok(())
}

/// Rejects a portal for which the agents have neither tokens nor identities.
fn check_enrollment_source(
    portal: &ExternalPortal,
    external: &ExternalOptions,
) -> Result<(), NotStarted> {
    if !portal.is_manager
        && portal.tokens.is_none()
        && external.control.is_none()
        && portal.identities.is_none()
    {
        return Err(usage(
            "--portal: an external portal needs tokens to enroll with (--tokens or --control), or agents that are enrolled \
             (--identities)"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Reads a Manager's API key, and registers it for redaction.
fn read_api_key(file: &Path) -> Result<String, NotStarted> {
    let failed =
        |reason: &str| preflight_failed(format!("--api-key-file: {}: {reason}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| failed(&error.to_string()))?;
    let key = text.trim();
    if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(failed("the file contains no key"));
    }
    agent_drive::secrets::add_credential(key);
    Ok(key.to_owned())
}

/// Rejects a `--duration` that is too short for a step or an expectation that is not skipped.
fn check_duration(scenario: &Scenario, unavailable: &Unavailable) -> Result<(), NotStarted> {
    let checked = scenario.skips(unavailable).check_duration();
    checked.map_err(|errors| usage(errors.to_string()))
}

/// The capabilities that the target lacks.
fn unavailable(
    address: &TargetAddress,
    control: Option<&ControlClient>,
    scenario: &Scenario,
) -> Unavailable {
    const NO_RESET: &str = "only the embedded portal can be reset or restarted without its data";
    let loses_data = scenario.timeline.iter().any(|step| {
        matches!(
            step.action,
            Action::ResetPortal | Action::RestartPortal { with_data: false }
        )
    });
    let remedy = |capability: Capability| match (capability, control) {
        (Capability::Command, _) => None,
        (Capability::Restart, _) if loses_data => Some(NO_RESET.to_owned()),
        (Capability::ReleaseKey, _) => (!address.is_manager && address.release_keys.is_empty())
            .then(|| "needs --release-key".to_owned()),
        (_, None) => Some("needs --control".to_owned()),
        (_, Some(control)) => (!control.has(capability))
            .then(|| format!("needs the `{capability}` capability in the control adapter")),
    };
    Capability::all()
        .iter()
        .filter_map(|it| Some((*it, remedy(*it)?)))
        .collect()
}

/// A short ID that differs between runs, even if they have the same seed.
pub fn run_id() -> String {
    // Tests start together in one process, and containers have equal process IDs. Each
    // `RandomState` has its own random keys.
    let unique = RandomState::new().hash_one(()).to_string();
    Sha256Hex::of(unique.as_bytes()).to_string()[..RUN_ID_CHARS].to_owned()
}

/// Describes a failure, with a hint if it is a TLS error.
fn describe_failure(failure: &Failure) -> String {
    match failure {
        Failure::Tls(error) if error.kind() != std::io::ErrorKind::Unsupported => format!(
            "{failure}; it must speak TLS with a trusted certificate; name a private CA or a self-signed certificate with \
             --ca-file (SSL_CERT_FILE also takes a CA), and a client certificate with --client-cert"
        ),
        _ => failure.to_string(),
    }
}

/// Sends `GET /` on a new connection. Any response is a success.
pub(super) async fn get_root(transport: &Transport) -> Result<(), Failure> {
    let request = Exchange {
        method: http::Method::GET,
        path: "/",
        headers: http::HeaderMap::new(),
        body: Default::default(),
        timeout_mode: TimeoutMode::Whole,
    };
    transport.connection().exchange(request, &mut ()).await?;
    Ok(())
}

/// Retries `GET /` until the portal sends any response, or `within` has elapsed.
async fn wait_until_reachable(transport: &Transport, within: Duration) -> Result<(), NotStarted> {
    let clock = SystemClock::start();
    let deadline = Monotonic::from_ms(u64::try_from(within.as_millis()).unwrap_or(u64::MAX));

    let mut last_error = None;
    let mut is_waiting = false;
    let mut unreadable = None;
    let attempts = async {
        loop {
            is_waiting = true;
            let Err(failure) = get_root(transport).await else {
                return;
            };
            is_waiting = false;
            last_error = Some(describe_failure(&failure));
            if failure.outcome() == Outcome::BrokenAnswer {
                unreadable.clone_from(&last_error);
            }
            clock
                .sleep_until(clock.now().monotonic.plus_ms(RETRY_DELAY_MS))
                .await;
        }
    };

    tokio::select! {
        biased;
        () = attempts => return Ok(()),
        () = clock.sleep_until(deadline) => {}
    }

    // The deadline can interrupt an attempt that would have failed like the earlier ones, or one
    // that hangs.
    let (problem, error) = match (unreadable, last_error) {
        (Some(error), _) => ("sent no readable response", error),
        (None, Some(error)) if is_waiting => (
            "did not respond",
            format!("{error}; the next attempt had not ended by then"),
        ),
        (None, Some(error)) => ("did not respond", error),
        (None, None) => ("did not respond", "it did not respond".to_owned()),
    };
    Err(preflight_failed(format!(
        "the portal at {} {problem} within {} s: {error}",
        transport.base(),
        within.as_secs()
    )))
}

/// The tokens by population and index: one for each agent in `ranges` that has no stored identity.
/// Without `tokens`, `control` creates them. It also checks the clusters that the agents belong to.
async fn assign_tokens(
    scenario: &Scenario,
    ranges: &[IndexRange],
    mut tokens: Vec<TokenLine>,
    identities: Option<&Identities>,
    control: Option<&ControlClient>,
) -> Result<Vec<Vec<Option<TokenLine>>>, NotStarted> {
    let mut stored_agents = Vec::new();
    let mut new_agents = Vec::new();
    for (population, range) in scenario.populations.iter().zip(ranges) {
        let is_pbx = population.protocol == Protocol::Pbx;
        let mut specs = Vec::new();
        for index in range.first..range.end() {
            let stored = match identities {
                Some(identities) if is_pbx => identities
                    .load(scenario.seed, population, index)
                    .map_err(|error| preflight_failed(format!("--identities: {error}")))?,
                _ => None,
            };
            if is_pbx && stored.is_none() {
                new_agents.push((population, index));
            }
            specs.push(stored);
        }
        stored_agents.push(specs);
    }

    if let Some(control) = control {
        let stored = stored_agents.iter().flatten().flatten();
        let mut nodes =
            own_nodes(stored.map(|spec| (&spec.cluster, &spec.node, Some(spec.server_id))));
        let is_stored = |it: &&TokenLine| {
            nodes
                .get(&it.cluster_id)
                .is_some_and(|names| names.contains_key(&it.node_name))
        };
        let unused: Vec<_> = tokens.iter().filter(|it| !is_stored(it)).collect();
        for (position, token) in unused.into_iter().enumerate() {
            // A spare token names a node of the lab, but brings no further cluster into the run.
            if position < new_agents.len() || nodes.contains_key(&token.cluster_id) {
                let names = nodes.entry(token.cluster_id.clone()).or_default();
                names.insert(token.node_name.clone(), token.server_id);
            }
        }
        control
            .check_given_clusters(&nodes)
            .await
            .map_err(preflight_failed)?;
        if tokens.is_empty() {
            let run_id = control.clusters().run_id();
            tokens = control
                .make_tokens(&new_agents, &run_id)
                .await
                .map_err(preflight_failed)?;
        }
    }
    // Like the keys, an unspecified server ID follows the token, so that it is new exactly when the
    // token is.
    for line in &mut tokens {
        line.server_id
            .get_or_insert_with(|| AgentSeed::from_token(scenario.seed, &line.token).server_id());
    }

    let stored_nodes: BTreeSet<_> = stored_agents
        .iter()
        .flatten()
        .flatten()
        .map(|spec| (&spec.cluster, &spec.node))
        .collect();
    // Agents with a stored identity have already used their tokens.
    let is_unused =
        |token: &TokenLine| !stored_nodes.contains(&(&token.cluster_id, &token.node_name));
    let tokens: Vec<TokenLine> = tokens.into_iter().filter(is_unused).collect();
    let available = tokens.len();

    let mut tokens = tokens.into_iter();
    let mut shortfall = 0;
    let mut populations = Vec::new();
    for ((population, range), stored_agents) in
        scenario.populations.iter().zip(ranges).zip(&stored_agents)
    {
        let mut agent_tokens = vec![None; range.first as usize];
        for spec in stored_agents {
            if spec.is_some() || population.protocol == Protocol::CheckIn {
                agent_tokens.push(None);
            } else if let Some(token) = tokens.next() {
                agent_tokens.push(Some(token));
            } else {
                shortfall += 1;
            }
        }
        populations.push(agent_tokens);
    }
    if shortfall == 0 {
        return Ok(populations);
    }

    let agents: u64 = ranges.iter().map(|it| it.count).sum();
    let max_agents = scenario.agents() - shortfall;
    Err(preflight_failed(format!(
        "{available} tokens{} for {agents} agents: make more, or run fewer (--agents {max_agents})",
        match identities {
            None => String::new(),
            Some(_) => format!(" and {} identities", stored_nodes.len()),
        },
    )))
}
