//! Commands for a shard whose target is external.

use std::sync::Arc;

use agent_drive::DialectHeaders;
use agent_drive::client::Client;
use fleet_base::metrics::collector::lock;
use fleet_base::plan::names::scenario_names;
use fleet_base::setup::external::run_id;
use fleet_base::targets::embedded::{Clear, ControlError, Inject, Publish};
use fleet_base::targets::external::interceptor::{Interception, relay_time};
use fleet_base::targets::external::request_ids::RequestIds;
use fleet_base::worker::Command;
use portal_core::fault::relay::Relay;
use portal_core::{Control, Portal, Settings};
use protocol::dialect::Dialect;
use record::result::Protocol;
use scenario::internal::Scenario;
use serde::{Deserialize, Serialize};

use super::Shard;

/// Prepares a shard for an external target. Must precede [`Begin`](super::Begin).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UseExternal(pub Box<Client>);

impl Command<Shard> for UseExternal {
    type Response = Result<(), String>;

    async fn run(self, shard: &mut Shard) -> Self::Response {
        let client = self.0;
        shard.transport = shard.address.transport_with(&client)?;
        shard.use_dialect(client.dialect());
        let scenario = &shard.scenario;
        let mut owners = None;
        for collector in &shard.collectors {
            lock(collector).content.use_external(&mut owners);
            lock(collector).use_external();
        }
        let rules = scenario.fault_rules();
        let relay = rules
            .iter()
            .any(|it| !it.rule.fault.site().is_at_node())
            .then(|| relay(scenario, client.dialect()));
        for pending in &mut shard.pending {
            let spec = Arc::make_mut(&mut pending.spec);
            spec.bind_keys_to_token();
            let population = &scenario.populations[pending.population];
            if population.protocol == Protocol::Pbx && !rules.is_empty() {
                let (cluster, node) = scenario_names(population, spec.index);
                let real = (spec.cluster.as_str(), spec.node.as_str());
                shard.faults.alias(real, (&cluster, &node));
                if let Some(relay) = &relay {
                    relay.alias(real, (&cluster, &node));
                }
            }
        }
        shard.external = Some(Arc::new(Interception {
            relay,
            dialect_headers: DialectHeaders::new(shard.dialect.clone()),
            release_keys: Arc::clone(&shard.release_keys),
            request_ids: RequestIds::new(client.id_headers()?, run_id()),
            host_addresses: None,
            uses_tls: shard.transport.base().is_secure(),
        }));
        Ok(())
    }
}

/// The fault rules in front of an external target, starting with those of the scenario's profile.
#[expect(
    clippy::disallowed_methods,
    reason = "the settings have released rules"
)]
fn relay(scenario: &Scenario, dialect: &Dialect) -> Relay {
    Relay::new(Arc::new(Portal::new(Settings {
        dialect: dialect.clone(),
        faults: scenario.portal.profile.rules(scenario.portal.chance),
        fault_seed: Some(scenario.seed),
        ..Settings::of_seed(scenario.seed)
    })))
}

/// Changes the faults between a shard's agents and the external target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum UpdateRelay {
    /// Adds a rule.
    Inject(Inject),
    /// Clears one rule or all rules.
    Clear(Clear),
    /// Sets the release that an injected 426 names by default.
    Publish(Box<Publish>),
}

impl Command<Shard> for UpdateRelay {
    type Response = Result<(), ControlError>;

    async fn run(self, shard: &mut Shard) -> Self::Response {
        // Without a relay, the scenario has no rule that this could affect.
        let Some(rules) = shard.relay_rules() else {
            return Ok(());
        };
        match self {
            Self::Inject(inject) => inject.apply(rules),
            Self::Clear(clear) => clear.apply(rules),
            Self::Publish(release) => release.apply(rules),
        }
    }
}

impl Shard {
    /// Prepares for fault rules that the scenario does not contain. Has no effect once the agents have begun.
    pub(super) fn allow_faults(&mut self) {
        if let Some(external) = self.external.as_mut().and_then(Arc::get_mut) {
            let dialect = external.dialect_headers.dialect();
            external
                .relay
                .get_or_insert_with(|| relay(&self.scenario, dialect));
        }
    }

    pub(super) fn relay_rules(&self) -> Option<Control<'_>> {
        let relay = self.external.as_ref()?.relay.as_ref()?;
        Some(relay.rules().control(relay_time(self.clock)))
    }
}
