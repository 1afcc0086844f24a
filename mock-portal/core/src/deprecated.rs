//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

pub(crate) mod fault;
pub(crate) mod mail;

use crate::Changes;
use crate::Control;
use crate::EncodedResponse;
use crate::KnownSecrets;
use crate::Manager;
use crate::Portal;
use crate::PortalNow;
use crate::PortalResponse;
use crate::RawRequest;
use crate::Rejection;
use crate::RequestFaults;
use crate::ShardCountMismatch;
use crate::TypedCall;
use crate::fault::script::Script;
use crate::manager::ManagerRequest;
use crate::manager::ManagerResponse;
use crate::manager::ManagerSettings;
use core::net::IpAddr;
use protocol::id::AgentId;
use protocol::pbx::call::Request;
use protocol::pbx::call::ResponseBody;
use protocol::time::Timestamp;
use scenario::fault::Fault;
use scenario::fault::kind::Snapshot;
use scenario::fault::rules::ClearedFlag;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `response`")]
    pub mod answer {
        pub use crate::response::*;
        #[deprecated(since = "0.2.0", note = "use `PortalResponse`")]
        pub type Answer = PortalResponse;
        #[deprecated(since = "0.2.0", note = "use `Rejection`")]
        pub type Refused = Rejection;
        #[deprecated(since = "0.2.0", note = "use `EncodedResponse`")]
        pub type Encoded = EncodedResponse;
    }
    #[deprecated(since = "0.2.0", note = "use `known_secrets`")]
    pub mod given {
        pub use crate::known_secrets::*;
        #[deprecated(since = "0.2.0", note = "use `KnownSecrets`")]
        pub type Given = KnownSecrets;
    }
    #[deprecated(since = "0.2.0", note = "use `PortalResponse`")]
    pub type Answer = crate::PortalResponse;
    #[deprecated(since = "0.2.0", note = "use `EncodedResponse`")]
    pub type Encoded = crate::EncodedResponse;
    #[deprecated(since = "0.2.0", note = "use `Rejection`")]
    pub type Refused = crate::Rejection;
    #[deprecated(since = "0.2.0", note = "use `FAULT_POLL_INTERVAL`")]
    pub const LOOKS_AGAIN_AFTER: std::time::Duration = crate::FAULT_POLL_INTERVAL;
    #[deprecated(since = "0.2.0", note = "use `RequestFaults`")]
    pub type Strikes = crate::RequestFaults;
    #[deprecated(since = "0.2.0", note = "use `KnownSecrets`")]
    pub type Given = crate::KnownSecrets;
    #[deprecated(since = "0.2.0", note = "use `ShardCountMismatch`")]
    pub type OtherShards = crate::ShardCountMismatch;
}

pub(crate) mod in_fault {
    #[deprecated(since = "0.2.0", note = "use `FAULT_POLL_INTERVAL`")]
    pub const LOOKS_AGAIN_AFTER: std::time::Duration = crate::FAULT_POLL_INTERVAL;
    #[deprecated(since = "0.2.0", note = "use `RequestFaults`")]
    pub type Strikes = crate::RequestFaults;
}

pub(crate) mod in_manager {
    #[deprecated(since = "0.2.0", note = "use `ManagerRequest`")]
    pub type Asked<'a> = crate::manager::ManagerRequest<'a>;
    pub use crate::manager::ManagerRoute as Place;
    #[deprecated(since = "0.2.0", note = "use `ManagerResponse`")]
    pub type Said = crate::manager::ManagerResponse;
    #[deprecated(since = "0.2.0", note = "use `ManagerSettings`")]
    pub type Manners = crate::manager::ManagerSettings;
}

pub(crate) mod in_manager_site {
    pub use crate::manager::site::InvalidSite as SiteMistake;
}

pub(crate) mod in_snapshot {
    #[deprecated(since = "0.2.0", note = "use `ShardSnapshot`")]
    pub type ShardMemory = crate::snapshot::ShardSnapshot;
    #[deprecated(since = "0.2.0", note = "use `SharedSnapshot`")]
    pub type SharedMemory = crate::snapshot::SharedSnapshot;
    #[deprecated(since = "0.2.0", note = "use `ShardCountMismatch`")]
    pub type OtherShards = crate::ShardCountMismatch;
}

impl EncodedResponse {
    #[deprecated(since = "0.2.0", note = "use `to_http1`")]
    pub fn written(&self) -> Vec<u8> {
        self.to_http1()
    }
}

impl KnownSecrets {
    #[deprecated(since = "0.2.0", note = "use `redact`")]
    pub fn taken_out_of(&self, text: &str) -> String {
        self.redact(text)
    }
}

impl Manager {
    #[deprecated(since = "0.2.0", note = "use `respond`")]
    pub fn answer(&self, request: &ManagerRequest<'_>, now: Timestamp) -> ManagerResponse {
        self.respond(request, now)
    }
}

impl ManagerResponse {
    #[deprecated(since = "0.2.0", note = "use `tamper`")]
    pub fn twist(&mut self, fault: Snapshot, if_none_match: Option<&str>, nonce: u64) -> bool {
        self.tamper(fault, if_none_match, nonce)
    }
}

impl ManagerSettings {
    #[deprecated(since = "0.2.0", note = "use `describe`")]
    pub fn told(&self) -> Vec<String> {
        self.describe()
    }
}

impl Portal {
    #[deprecated(since = "0.2.0", note = "use `select_faults`")]
    pub fn strikes(&self, request: &RawRequest<'_>, now: PortalNow) -> Option<RequestFaults> {
        self.select_faults(request, now)
    }
    #[deprecated(since = "0.2.0", note = "use `select_faults_typed`")]
    pub fn strikes_typed(
        &self,
        agent: Option<&AgentId>,
        request: &Request,
        now: PortalNow,
    ) -> Option<RequestFaults> {
        self.select_faults_typed(agent, request, now)
    }
    #[deprecated(since = "0.2.0", note = "use `select_connection_fault`")]
    pub fn strikes_connection(&self, from: IpAddr, now: PortalNow) -> Option<Fault> {
        self.select_connection_fault(from, now)
    }
    #[deprecated(since = "0.2.0", note = "use `respond`")]
    pub fn answer(&self, request: &RawRequest<'_>, now: PortalNow) -> (PortalResponse, Changes) {
        self.respond(request, now)
    }
    #[deprecated(since = "0.2.0", note = "use `respond_typed`")]
    pub fn answer_typed(&self, call: TypedCall, now: PortalNow) -> (PortalResponse, Changes) {
        self.respond_typed(call, now)
    }
    #[deprecated(since = "0.2.0", note = "use `load_snapshot`")]
    pub fn begin_with(&self, snapshot: crate::Snapshot) -> Result<(), ShardCountMismatch> {
        self.load_snapshot(snapshot)
    }
    #[deprecated(since = "0.2.0", note = "use `has_same_state`")]
    pub fn remembers_the_same_as(&self, other: &Self) -> bool {
        self.has_same_state(other)
    }
    #[deprecated(since = "0.2.0", note = "use `known_secrets`")]
    pub fn given(&self) -> &Arc<KnownSecrets> {
        self.known_secrets()
    }
}

impl PortalResponse {
    #[deprecated(since = "0.2.0", note = "use `rejection`")]
    pub fn refused(&self) -> Option<&Rejection> {
        self.rejection()
    }
    #[deprecated(since = "0.2.0", note = "use `success_body`")]
    pub fn done(&self) -> Option<&ResponseBody> {
        self.success_body()
    }
}

impl RequestFaults {
    #[deprecated(since = "0.2.0", note = "use `removal_flags`")]
    pub fn taken_back(&self) -> impl Iterator<Item = &ClearedFlag> {
        self.removal_flags()
    }
    #[deprecated(since = "0.2.0", note = "use `pause_wait`")]
    pub fn stands_still(&self, portal: &Portal, now: PortalNow) -> Option<Duration> {
        self.pause_wait(portal, now)
    }
    #[deprecated(since = "0.2.0", note = "use `is_truncated`")]
    pub fn cut_off(&self) -> bool {
        self.is_truncated()
    }
    #[deprecated(since = "0.2.0", note = "use `respond`")]
    pub fn answer(
        &mut self,
        portal: &Portal,
        now: PortalNow,
        handle: impl FnOnce(PortalNow) -> (PortalResponse, Changes),
    ) -> (PortalResponse, Changes) {
        self.respond(portal, now, handle)
    }
    #[deprecated(since = "0.2.0", note = "use `intercept`")]
    pub fn instead(&self, portal: &Portal, now: PortalNow) -> Option<(PortalResponse, Changes)> {
        self.intercept(portal, now)
    }
    #[deprecated(since = "0.2.0", note = "use `has_snapshot_fault`")]
    pub fn wants_snapshot(&self) -> bool {
        self.has_snapshot_fault()
    }
    #[deprecated(since = "0.2.0", note = "use `tamper_with_snapshot`")]
    pub fn twist_snapshot(&mut self, portal: &Portal, tamper: impl FnMut(Snapshot) -> bool) {
        self.tamper_with_snapshot(portal, tamper);
    }
    #[deprecated(since = "0.2.0", note = "use `corrupt`")]
    pub fn garble(&mut self, portal: &Portal, encoded: &mut EncodedResponse, now: PortalNow) {
        self.corrupt(portal, encoded, now);
    }
}

impl Script {
    #[deprecated(since = "0.2.0", note = "use `is_cancelled`")]
    pub fn is_over(&self) -> bool {
        self.is_cancelled()
    }
}

impl<'a> Control<'a> {
    #[deprecated(since = "0.2.0", note = "use `injection_counts`")]
    pub fn struck(&self) -> BTreeMap<String, u64> {
        self.injection_counts()
    }
}
