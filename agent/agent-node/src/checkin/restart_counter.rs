//! Reads how often systemd has restarted a service because of its `Restart=`.

use std::collections::BTreeMap;

use agent_core::checkin::ManagedService;
use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::forwarding::POSTSRSD_UNIT;
use protocol::checkin::Service;

use super::host::LEGACY_POSTFIX_UNIT;
use crate::host::systemd::Units;

/// The `NRestarts` of each managed unit. A requested start or restart resets it to 0.
pub(super) async fn read_all(
    units: &Units,
    facts: &BootFacts,
    durable: &Durable,
) -> BTreeMap<&'static str, u32> {
    let mut names = Vec::new();
    for service in facts.services() {
        let managed = ManagedService::of(service);
        // Without the claim, the mail services are the operator's.
        if managed.is_switched && !durable.enabled.contains(&service) {
            continue;
        }
        names.push(managed.unit);
        if service == Service::Postfix {
            names.extend([LEGACY_POSTFIX_UNIT, POSTSRSD_UNIT]);
        }
    }
    let mut counts = BTreeMap::new();
    for unit in names {
        if let Ok(count) = units.automatic_restarts(unit).await {
            counts.insert(unit, count);
        }
    }
    counts
}
