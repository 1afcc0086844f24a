//! Removes DHCP leases that block a reservation (SVC-12).

use std::{fs, io};

use agent_core::internal::checkin::{
    LEASES, ManagedService, RESERVATIONS, TaskOutput, without_blocking_leases,
};
use agent_drive::crash_point;
use agent_drive::files::{Durability, replace};
use protocol::checkin::Service;

use super::daemons::Marker;
use super::{Host, TaskError};
use crate::host::systemd::JobKind;

impl Host<'_> {
    /// A running dnsmasq would overwrite the file from its memory.
    pub(super) async fn release_leases(&self) -> Result<TaskOutput, TaskError> {
        let unit = ManagedService::of(Service::Dnsmasq).unit;
        let units = self.units(unit)?;
        let reservations = fs::read_to_string(self.path(RESERVATIONS))?;
        if let Some(suspension) = self.suspension(unit).await? {
            return Ok(TaskOutput::Suspended(suspension));
        }
        self.mark(unit, Marker::Paused)?;
        units.stop(unit).await?;
        crash_point!("site.dnsmasq_stopped");
        let edited = self.edit_leases(&reservations);
        self.bring_up(JobKind::Start, unit).await?;
        edited.map(|()| TaskOutput::Plain).map_err(|error| {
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
