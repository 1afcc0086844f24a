//! Records the hosts' reports that a service was used (MGR-8).

use core::net::IpAddr;

use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;

use super::checks::{Rejection, success};
use super::{Manager, ManagerRequest, ManagerResponse, ManagerRoute};

/// The reports that a service was used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct LastAccess {
    /// The service's ID. Each site numbers its services from 1, and sites share an ID's entry.
    pub service: u64,
    /// The time of the latest report.
    pub last_accessed_at: Timestamp,
    /// The number of reports.
    pub reports: u64,
}

impl Manager {
    /// Handles `POST /api/v1/services/{id}/last-access`. Header names must be in lower case.
    pub fn record_last_access(
        &self,
        service: u64,
        peer: IpAddr,
        headers: &[(&str, &[u8])],
        now: Timestamp,
    ) -> ManagerResponse {
        // It is authorized like a check-in.
        let request = ManagerRequest {
            peer,
            place: ManagerRoute::Hosts,
            method: "POST",
            headers,
            body: Some(&[]),
        };
        self.guarded(&request, now, |state, _, _| {
            let mut ids = state.sites.values().flat_map(|site| {
                let nginx = &site.snapshot.nginx;
                let http = nginx.http_services.iter().map(|it| it.id);
                http.chain(nginx.stream_services.iter().map(|it| it.id))
            });
            if !ids.any(|id| id == Some(service)) {
                return Err(Rejection::new(404, "not_found", "Service not found"));
            }
            let earlier = state.last_access.get(&service).map_or(0, |it| it.reports);
            let entry = LastAccess {
                service,
                last_accessed_at: now,
                reports: earlier + 1,
            };
            state.last_access.insert(service, entry);
            Ok(success(204, Vec::new(), Vec::new()))
        })
    }

    /// The services that were reported as used, by ID.
    pub fn last_access(&self) -> Vec<LastAccess> {
        self.state().last_access.values().cloned().collect()
    }
}
