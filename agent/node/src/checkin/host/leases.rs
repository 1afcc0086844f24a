//! Removes DHCP leases that block a reservation (SVC-12).

use std::{fs, io};

use agent_core::internal::checkin::{
    LEASES, ManagedService, RESERVATIONS, without_blocking_leases,
};
use agent_drive::crash_point;
use agent_drive::files::{Durability, replace};
use protocol::checkin::Service;

use super::{Host, TaskError};

impl Host<'_> {
    /// A running dnsmasq would overwrite the file from its memory.
    pub(super) async fn release_leases(&self) -> Result<(), TaskError> {
        let unit = ManagedService::of(Service::Dnsmasq).unit;
        let units = self.units(unit)?;
        let reservations = fs::read_to_string(self.path(RESERVATIONS))?;
        units.stop(unit).await?;
        crash_point!("site.dnsmasq_stopped");
        let edited = self.edit_leases(&reservations);
        units.start(unit).await?;
        edited.map_err(|error| {
            TaskError(format!(
                "a reserved address is still leased to another client: {LEASES}: {error}"
            ))
        })
    }

    fn edit_leases(&self, reservations: &str) -> io::Result<()> {
        let path = self.path(LEASES);
        if let Some(rest) = without_blocking_leases(&fs::read_to_string(&path)?, reservations) {
            replace(&path, 0o644, rest.as_bytes(), Durability::PowerLoss)?;
            tracing::info!(
                "dnsmasq: restarting to release addresses that are now reserved for other clients"
            );
        }
        Ok(())
    }
}
