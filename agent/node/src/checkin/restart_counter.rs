//! Reads how often systemd has restarted a service because of its `Restart=`.

use std::collections::BTreeMap;

use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::internal::checkin::{ManagedService, POSTSRSD_UNIT};
use protocol::checkin::Service;
use zbus::proxy::CacheProperties;

use super::host::LEGACY_POSTFIX_UNIT;
use crate::host::systemd::Units;

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Manager {
    fn get_unit(&self, name: &str) -> zbus::Result<zbus::OwnedObjectPath>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Service",
    default_service = "org.freedesktop.systemd1",
    assume_defaults = false
)]
trait Service {
    #[zbus(property(emits_changed_signal = "false"), name = "NRestarts")]
    fn n_restarts(&self) -> zbus::Result<u32>;
}

/// The `NRestarts` of each managed unit that is loaded. A requested start or restart resets it to 0.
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
        counts.extend(read(units, unit).await.map(|count| (unit, count)));
    }
    counts
}

async fn read(units: &Units, unit: &str) -> Option<u32> {
    let Units::Systemd(bus) = units else {
        return None;
    };
    let manager = ManagerProxy::new(bus).await.ok()?;
    let path = manager.get_unit(unit).await.ok()?;
    let service = ServiceProxy::builder(bus)
        .path(path)
        .cache_properties(CacheProperties::No);
    service.build().await.ok()?.n_restarts().await.ok()
}
