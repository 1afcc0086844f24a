//! The Manager of a simulation, and check-ins on their way to it and back.
//!
//! The Manager accepts only JSON and the protocol has no signatures, so check-ins are the same on
//! every [`Wire`](super::Wire).

use core::net::IpAddr;
use std::sync::Arc;

use portal_core::fault::RequestFaults;
use portal_core::manager::{Manager, ManagerRequest, ManagerRoute, ManagerSettings};
use portal_core::{Body, EncodedResponse, Portal, PortalNow, RawRequest};
use protocol::checkin::{self, CheckIn, read_reply};
use protocol::endpoint::Endpoint;
use protocol::limits::BODY_BYTES_MAX;
use protocol::outcome::Outcome;
use results::traffic::PortalCounters;

use super::Simulation;
use super::calls::CallResult;
use super::wire::borrow_headers;

/// A check-in in transit.
#[derive(Debug)]
pub(super) struct CheckInRequest {
    peer: IpAddr,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

impl CheckInRequest {
    pub(super) fn new(check_in: &CheckIn, api_key: Option<&str>, peer: IpAddr) -> Self {
        let mut headers = vec![("content-type", "application/json".to_owned())];
        headers.extend(
            check_in
                .tag
                .as_ref()
                .map(|tag| ("if-none-match", tag.to_string())),
        );
        headers.extend(api_key.map(|key| ("authorization", format!("Bearer {key}"))));
        Self {
            peer,
            headers,
            body: check_in.report.to_json(&[]),
        }
    }

    /// The faults that apply to this request.
    pub(super) fn faults(&self, portal: &Portal, now: PortalNow) -> Option<RequestFaults> {
        let request = RawRequest {
            method: "POST",
            target: checkin::PATH,
            headers: &borrow_headers(&self.headers),
            body: Body::Complete(&self.body),
        };
        portal.select_faults(&request, now)
    }
}

/// Parses a response as the agent's transport does.
pub(super) fn read_response(response: EncodedResponse) -> CallResult {
    if response.body.len() > BODY_BYTES_MAX {
        return CallResult::NoResponse(Outcome::AnswerTooLarge);
    }
    let headers: Vec<_> = response
        .headers
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .collect();
    let headers = borrow_headers(&headers);
    CallResult::CheckIn(read_reply(response.status, &headers, &response.body))
}

impl<O> Simulation<O> {
    /// Replaces the Manager, which by default has the settings of the default profile.
    pub fn set_manager(&mut self, settings: ManagerSettings) {
        self.manager = new_manager(settings, &self.portal);
    }

    /// The Manager that hosts check in with. The portal's fault rules apply to it too.
    pub fn manager(&self) -> &Manager {
        &self.manager
    }

    /// The check-ins that the Manager has handled. The portal counts those that a fault
    /// intercepted.
    pub fn manager_counters(&self) -> &PortalCounters {
        &self.manager_counters
    }

    /// Delivers a check-in to the Manager.
    pub(super) fn deliver_check_in(
        &mut self,
        request: &CheckInRequest,
        faults: Option<&mut RequestFaults>,
    ) -> EncodedResponse {
        let now = self.portal_now();
        let request = ManagerRequest {
            peer: request.peer,
            place: ManagerRoute::Hosts,
            method: "POST",
            headers: &borrow_headers(&request.headers),
            body: Some(&request.body),
        };
        let manager = &self.manager;
        let nonce = now.monotonic_ms;
        let response = manager.respond_with_faults(&request, &self.portal, faults, now, nonce);
        if let Some(status) = response.manager_status {
            let counters = &mut self.manager_counters;
            counters.received[Endpoint::CheckIn] += 1;
            counters.answered[Endpoint::CheckIn][Outcome::of_check_in_status(status)] += 1;
        }
        response.encoded
    }
}

/// Creates the Manager that shares a server with `portal`.
pub(super) fn new_manager(settings: ManagerSettings, portal: &Portal) -> Manager {
    let known_secrets = Arc::clone(portal.known_secrets());
    Manager::new(settings, portal.settings().seed, known_secrets)
}
