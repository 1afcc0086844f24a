//! Removes DHCP leases that block a reservation, and the names of removed hosts (SVC-12).

use std::collections::BTreeSet;
use std::{fs, io};

use agent_core::checkin::{LEASES, ManagedService, RESERVATIONS, TaskOutput, corrected_leases};
use agent_drive::crash_point;
use agent_drive::files::{Durability, replace};
use protocol::checkin::Service;

use super::daemons::Marker;
use super::{Host, TaskError};
use crate::host::systemd::JobKind;

impl Host<'_> {
    /// A running dnsmasq would overwrite the file from its memory.
    pub(super) async fn release_leases(
        &self,
        removed_hosts: &BTreeSet<String>,
    ) -> Result<TaskOutput, TaskError> {
        let unit = ManagedService::of(Service::Dnsmasq).unit;
        let units = self.units(unit)?;
        let reservations = fs::read_to_string(self.path(RESERVATIONS))?;
        if let Some(suspension) = self.suspension(unit).await? {
            return Ok(TaskOutput::Suspended(suspension));
        }
        self.mark(unit, Marker::Paused)?;
        units.stop(unit).await?;
        crash_point!("site.dnsmasq_stopped");
        let edited = self.edit_leases(&reservations, removed_hosts);
        self.bring_up(JobKind::Start, unit).await?;
        edited.map(|()| TaskOutput::Plain).map_err(|error| {
            TaskError(format!(
                "cannot update the leases of moved addresses and removed hosts: {LEASES}: {error}"
            ))
        })
    }

    fn edit_leases(&self, reservations: &str, removed_hosts: &BTreeSet<String>) -> io::Result<()> {
        let path = self.path(LEASES);
        let leases = fs::read_to_string(&path)?;
        if let Some(rest) = corrected_leases(&leases, reservations, removed_hosts) {
            replace(&path, 0o644, rest.as_bytes(), Durability::PowerLoss)?;
            tracing::info!(
                "dnsmasq: restarting to update the leases of moved addresses and removed hosts"
            );
        }
        Ok(())
    }
}
