//! Commands for a shard whose target is external.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::metrics::collector::lock;
use crate::plan::names::scenario_names;
use crate::setup::external::run_id;
use crate::targets::control::{ControlError, Publish};
use crate::targets::embedded::faults::{Clear, Inject};
use crate::targets::external::interceptor::{Interception, relay_time};
use crate::targets::external::request_ids::RequestIds;
use crate::worker::Command;
use agent_drive::DialectHeaders;
use agent_drive::client::Client;
use portal_core::control::Control;
use portal_core::fault::relay::Relay;
use portal_core::{Portal, Settings};
use protocol::dialect::Dialect;
use results::population::Protocol;
use scenario::Scenario;
use serde::{Deserialize, Serialize};

use super::Shard;

/// Prepares a shard for an external target. Must precede [`Begin`](crate::live::shard::lifecycle::Begin).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UseExternal(pub Box<Client>);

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
        for pending in &mut shard.pending {
            Arc::make_mut(&mut pending.spec).bind_keys_to_token();
        }
        shard.external = Some(Arc::new(Interception {
            relay: relay(scenario, client.dialect()),
            uses_relay: AtomicBool::new(false),
            dialect_headers: DialectHeaders::new(shard.dialect.clone()),
            release_keys: Arc::clone(&shard.release_keys),
            request_ids: RequestIds::new(client.id_headers()?, run_id()),
            host_addresses: None,
            uses_tls: shard.transport.base().is_secure(),
        }));
        shard.prepare_external_faults();
        Ok(())
    }
}

/// The fault rules in front of an external target, starting with those of the scenario's profile.
fn relay(scenario: &Scenario, dialect: &Dialect) -> Relay {
    Relay::new(Arc::new(Portal::new(Settings {
        dialect: dialect.clone(),
        faults: scenario
            .portal
            .profile
            .initial_rules(scenario.portal.chance),
        fault_seed: Some(scenario.seed),
        ..Settings::of_seed(scenario.seed)
    })))
}

/// Changes the faults between a shard's agents and the external target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum UpdateRelay {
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
        let Some(external) = &shard.external else {
            return Ok(());
        };
        let rules = external.relay.rules().control(relay_time(shard.clock));
        let updated = match self {
            Self::Inject(inject) => inject.apply(rules),
            Self::Clear(clear) => clear.apply(rules),
            Self::Publish(release) => release.apply(rules),
        };
        // An unused relay learns of releases only in case the user adds a 426 later.
        if external.uses_relay.load(Ordering::Relaxed) {
            updated
        } else {
            Ok(())
        }
    }
}

impl Shard {
    /// Prepares for fault rules that the scenario does not contain.
    pub(super) fn allow_faults(&self) {
        if let Some(external) = &self.external {
            external.uses_relay.store(true, Ordering::Relaxed);
        }
    }

    /// Lets the scenario's rules, if it has any, select agents by its own names as well as by those
    /// of their tokens.
    pub(super) fn prepare_external_faults(&self) {
        let rules = self.scenario.fault_rules();
        let Some(external) = self.external.as_ref().filter(|_| !rules.is_empty()) else {
            return;
        };
        let needs_relay = rules.iter().any(|it| !it.rule.fault.site().is_at_node());
        let populations = self.scenario.populations.iter().zip(&self.rosters);
        for ((population, roster), slots) in populations.zip(&self.slots) {
            if population.protocol != Protocol::Pbx {
                continue;
            }
            for (index, slot) in (roster.first..).zip(slots) {
                let (cluster, node) = scenario_names(population, index);
                let name = lock(&self.collectors[slot.collector]).name(slot.index);
                let real = (name.cluster.as_str(), name.node.as_str());
                self.faults.alias(real, (&cluster, &node));
                if needs_relay {
                    external.relay.alias(real, (&cluster, &node));
                }
            }
        }
        if needs_relay {
            self.allow_faults();
        }
    }

    pub(super) fn relay_rules(&self) -> Option<Control<'_>> {
        let relay = &self.external.as_ref()?.relay;
        Some(relay.rules().control(relay_time(self.clock)))
    }
}
