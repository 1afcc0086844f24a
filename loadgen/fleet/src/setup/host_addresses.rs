//! Chooses the source addresses of the hosts that check in with an external Manager, and reports
//! their effect on a run.
//!
//! The Manager of mieweb/opensource-server treats a request according to its source address:
//!
//! - It accepts `127.0.0.1` and `::1` without looking at the API key, and requires a key from every
//!   other address.
//! - It counts each request against its address until the request has succeeded, and responds with
//!   429 above ten.
//!
//! Real hosts each have an address of their own, so simulated hosts get one wherever that is
//! possible.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_drive::Host;
use agent_drive::transport::Transport;
use http::header::AUTHORIZATION;
use protocol::checkin::SiteId;
use protocol::endpoint::Endpoint;
use results::grouped;
use results::traffic::Responses;
use scenario::Scenario;
use serde::{Deserialize, Serialize};

use super::external::{ValidatedTarget, get_root};
use crate::plan::population::loopback_address;
use crate::plan::{NotStarted, preflight_failed};
use crate::usage::has_loopback_range;

const TOO_MANY_REQUESTS: u16 = 429;

/// The source addresses of a run's hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HostAddresses {
    /// Each host has a loopback address of its own.
    Separate,
    /// All hosts share one loopback address from which a key is required. A scenario with
    /// `wrong_keys` tests whether the rejected hosts lock out the others at their address, and
    /// would test nothing with separate addresses.
    SharedWithWrongKeys,
    /// The hosts are spread over the addresses of `--source-address`.
    Given(Vec<IpAddr>),
    /// The operating system chooses the address, so all hosts share it.
    SystemDefault(SharingCause),
}

/// Why the hosts cannot have addresses of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SharingCause {
    Proxy,
    RemoteManager,
    NoKey,
    NoLoopbackRange,
    Ipv6Only,
}

/// How the hosts of a run appear to an external Manager.
#[derive(Debug, Clone)]
pub(crate) struct ManagerAccess {
    given_addresses: Vec<IpAddr>,
    has_key: bool,
    has_wrong_keys: bool,
    has_proxy: bool,
    is_loopback: bool,
    has_loopback_range: bool,
    /// Whether a loopback Manager can be reached over IPv4. IPv6 has only one loopback address.
    has_ipv4: bool,
}

impl ManagerAccess {
    /// Examines a target that is known to respond. Returns `None` if it is not a Manager.
    pub(crate) async fn examine(
        target: &ValidatedTarget,
        scenario: &Scenario,
    ) -> Result<Option<Self>, NotStarted> {
        if !target.address.is_manager {
            return Ok(None);
        }
        let transport = target
            .address
            .transport_with(&target.client)
            .map_err(preflight_failed)?;
        let mut access = Self {
            given_addresses: target.client.source_addresses().to_vec(),
            has_key: target.address.api_key.is_some() || has_bearer_header(&transport),
            has_wrong_keys: scenario
                .populations
                .iter()
                .any(|population| population.wrong_keys.of(population.count) > 0),
            has_proxy: target.client.proxy().map_err(preflight_failed)?.is_some(),
            is_loopback: target.is_loopback,
            has_loopback_range: has_loopback_range(),
            has_ipv4: true,
        };
        // The check can send a request, so it runs only if its result matters.
        if matches!(
            access.addresses(),
            HostAddresses::Separate | HostAddresses::SharedWithWrongKeys
        ) {
            access.has_ipv4 = responds_over_ipv4(&transport).await;
        }
        Ok(Some(access))
    }

    pub(crate) fn addresses(&self) -> HostAddresses {
        if !self.given_addresses.is_empty() {
            HostAddresses::Given(self.given_addresses.clone())
        } else if let Some(cause) = self.sharing_cause() {
            HostAddresses::SystemDefault(cause)
        } else if self.has_wrong_keys {
            HostAddresses::SharedWithWrongKeys
        } else {
            HostAddresses::Separate
        }
    }

    fn sharing_cause(&self) -> Option<SharingCause> {
        if self.has_proxy {
            Some(SharingCause::Proxy)
        } else if !self.is_loopback {
            Some(SharingCause::RemoteManager)
        } else if !self.has_loopback_range {
            Some(SharingCause::NoLoopbackRange)
        } else if !self.has_key {
            Some(SharingCause::NoKey)
        } else if !self.has_ipv4 {
            Some(SharingCause::Ipv6Only)
        } else {
            None
        }
    }

    /// Whether the hosts send an API key.
    pub(crate) fn has_key(&self) -> bool {
        self.has_key
    }

    /// The line that names the addresses before the run starts.
    pub(crate) fn announcement(&self) -> String {
        let first = loopback_address(0);
        let description = match self.addresses() {
            HostAddresses::Separate => format!("each host has its own, from {first} up"),
            HostAddresses::SharedWithWrongKeys => {
                format!("all hosts share {first}, because the scenario has `wrong_keys`")
            }
            HostAddresses::Given(addresses) => match distinct_count(&addresses) {
                1 => format!("all hosts use {}", addresses[0]),
                count => format!("the hosts are spread over the {count} of --source-address"),
            },
            HostAddresses::SystemDefault(cause) => {
                format!("all hosts share one, because {}", cause.description())
            }
        };
        format!("source addresses: {description}")
    }

    /// A note on the Manager's own 429 responses, if some of the `hosts` that sent a request shared
    /// an address.
    pub(crate) fn rate_limit_note(
        &self,
        responses: &Responses,
        check_ins: u64,
        hosts: u64,
    ) -> Option<String> {
        let limited: u64 = responses
            .errors
            .iter()
            .filter(|error| !error.kind.injected && error.kind.endpoint == Endpoint::CheckIn)
            .filter(|error| error.kind.status == Some(TOO_MANY_REQUESTS))
            .map(|error| error.occurrences.count)
            .sum();
        let (addresses, remedy) = match self.addresses() {
            HostAddresses::Separate => return None,
            // The Manager sees the proxy's address, whichever address the proxy sees.
            HostAddresses::Given(_) if self.has_proxy => (1, SharingCause::Proxy.remedy()),
            HostAddresses::Given(addresses) => (
                distinct_count(&addresses),
                "give --source-address one address for each host",
            ),
            HostAddresses::SharedWithWrongKeys => (
                1,
                "that is intended with `wrong_keys`, and a list in --source-address changes it",
            ),
            HostAddresses::SystemDefault(cause) => (1, cause.remedy()),
        };
        if limited == 0 || hosts <= addresses {
            return None;
        }
        let shared = match addresses {
            1 => "one source address".to_owned(),
            count => format!("{} source addresses", grouped(count)),
        };
        Some(format!(
            "{} of {} check-ins got HTTP 429 while {} hosts shared {shared}, so a limit per address counted them together; \
             {remedy}",
            grouped(limited),
            grouped(check_ins),
            grouped(hosts),
        ))
    }

    /// A note for a run whose successful check-ins cost the Manager less than those of real hosts.
    pub(crate) fn cost_note(&self) -> Option<String> {
        const EFFECT: &str = "the Manager of mieweb/opensource-server spends most of a remote host's check-in on verifying \
             the key, so this run understates its CPU cost";
        if !self.has_key {
            return Some(format!(
                "the run had no API key; {EFFECT}; add --api-key-file"
            ));
        }
        self.uses_trusted_address().then(|| {
            format!(
                "hosts connected from 127.0.0.1 or ::1, where no API key is verified; {EFFECT}; use other IPv4 addresses \
                 (--source-address)"
            )
        })
    }

    /// Whether some hosts connect from an address whose key the Manager does not verify.
    fn uses_trusted_address(&self) -> bool {
        if self.has_proxy || !self.is_loopback {
            return false;
        }
        match self.addresses() {
            HostAddresses::Separate | HostAddresses::SharedWithWrongKeys => false,
            HostAddresses::Given(addresses) => addresses
                .iter()
                .any(|address| *address == Ipv4Addr::LOCALHOST || *address == Ipv6Addr::LOCALHOST),
            HostAddresses::SystemDefault(_) => true,
        }
    }
}

impl HostAddresses {
    /// The address of the host of `site`, or `None` if the operating system chooses it. Sites are
    /// numbered across all populations and shards, so the address does not depend on how the fleet
    /// is split.
    pub(crate) fn of_host(&self, site: SiteId) -> Option<IpAddr> {
        let index = site.0.saturating_sub(1);
        match self {
            Self::Separate => Some(loopback_address(index).into()),
            Self::SharedWithWrongKeys => Some(loopback_address(0).into()),
            Self::Given(addresses) => {
                let position = index.checked_rem(addresses.len() as u64)?;
                Some(addresses[position as usize])
            }
            Self::SystemDefault(_) => None,
        }
    }
}

impl SharingCause {
    fn description(self) -> &'static str {
        match self {
            Self::Proxy => "they connect through --proxy",
            Self::RemoteManager => "the Manager is not on a loopback address",
            Self::NoKey => "other addresses need an API key (--api-key-file)",
            Self::NoLoopbackRange => "this system does not have all of 127.0.0.0/8",
            Self::Ipv6Only => "the Manager was not reached over IPv4",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Proxy => "remove --proxy, and give --source-address one address for each host",
            Self::RemoteManager | Self::NoLoopbackRange => {
                "add addresses to this machine, and list them in --source-address"
            }
            Self::NoKey => {
                "add --api-key-file, which gives each host its own address, or choose addresses with --source-address"
            }
            Self::Ipv6Only => {
                "reach the Manager at 127.0.0.1, or list more IPv6 addresses of this machine in --source-address"
            }
        }
    }
}

fn distinct_count(addresses: &[IpAddr]) -> u64 {
    let distinct: BTreeSet<_> = addresses.iter().collect();
    distinct.len() as u64
}

/// Whether `--header` supplies the API key.
fn has_bearer_header(transport: &Transport) -> bool {
    transport
        .headers()
        .get(AUTHORIZATION)
        .is_some_and(|value| value.as_bytes().starts_with(b"Bearer "))
}

/// Whether a loopback target responds over IPv4. A server at `localhost` may listen on `::1` only.
async fn responds_over_ipv4(transport: &Transport) -> bool {
    match transport.base().host() {
        Host::Address(address) => address.is_ipv4(),
        Host::Name(_) => {
            let ipv4 = transport.with_fixed_source(Ipv4Addr::LOCALHOST.into());
            get_root(&ipv4).await.is_ok()
        }
    }
}

#[cfg(test)]
mod tests;
