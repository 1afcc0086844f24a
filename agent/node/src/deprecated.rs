//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

pub(crate) mod task;

use crate::checkin::host::Host;
use crate::checkin::records::Records;
use crate::host::download::DownloadError;
use crate::host::download::Downloads;
use crate::host::systemd::UnitError;
use crate::host::systemd::Units;
use crate::state::LoadedRecord;
use crate::state::RecordFile;
use crate::state::StateDir;
use crate::state::StateError;
use agent_core::checkin::durable::Durable;
use agent_core::checkin::task::HostState;
use agent_core::checkin::task::InspectRequest;
use agent_drive::files::Root;
use protocol::hash::Sha256Hex;
use protocol::seal::Sealed;
use serde_json::value::RawValue;
use std::fs::Metadata;
use std::io;
use std::path::Path;

pub(crate) mod in_checkin_preview {
    pub use protocol::checkin::RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX;
    #[deprecated(since = "0.2.0", note = "use `reported_facts`")]
    pub fn told(
        facts: &agent_core::checkin::facts::BootFacts,
        durable: &agent_core::checkin::durable::Durable,
        load_problems: &[String],
    ) -> Result<agent_core::checkin::facts::BootFacts, String> {
        crate::checkin::preview::reported_facts(facts, durable, load_problems)
    }
    #[deprecated(since = "0.2.0", note = "use `fetch_snapshot`")]
    pub async fn ask(
        manager: &mut impl agent_core::port::Portal<agent_core::checkin::Agent>,
        host: &crate::checkin::host::Host<'_>,
        facts: &agent_core::checkin::facts::BootFacts,
        durable: &agent_core::checkin::durable::Durable,
        now: agent_core::time::Now,
    ) -> Result<protocol::checkin::RawSnapshot, String> {
        crate::checkin::preview::fetch_snapshot(manager, host, facts, durable, now).await
    }
}

pub(crate) mod in_checkin_settings {
    pub use crate::checkin::settings::ValidationErrors as Mistakes;
}

pub(crate) mod in_config {
    pub use crate::config::ConfigError as ConfigRefused;
    #[deprecated(since = "0.2.0", note = "use `LineNumber`")]
    pub type Place = crate::config::LineNumber;
}

pub(crate) mod in_host {
    #[deprecated(since = "0.2.0", note = "use `binaries`")]
    pub mod programs {
        pub use crate::host::binaries::*;
        #[deprecated(since = "0.2.0", note = "use `AgentBinaries`")]
        pub type Programs = AgentBinaries;
        pub use crate::host::binaries::BinaryError as ProgramRefused;
    }
    pub use crate::host::NodeOpenError as NotReady;
    #[deprecated(since = "0.2.0", note = "use `random_bytes`")]
    pub fn drawn<const N: usize>() -> Result<[u8; N], rand::rngs::SysError> {
        crate::host::random_bytes()
    }
}

pub(crate) mod in_host_download {
    pub use crate::host::download::DownloadError as DownloadRefused;
}

pub(crate) mod in_host_slots {
    pub use crate::host::slots::SlotError as SlotRefused;
    #[deprecated(since = "0.2.0", note = "use `handle_trial_deadline`")]
    pub async fn go_back(
        root: &agent_drive::files::Root,
        units: &crate::host::systemd::Units,
    ) -> Result<bool, crate::host::slots::SlotError> {
        crate::host::slots::handle_trial_deadline(root, units).await
    }
}

pub(crate) mod in_host_systemd {
    pub use crate::host::systemd::UnitError as UnitRefused;
}

pub(crate) mod in_records {
    #[deprecated(since = "0.2.0", note = "use `RecoveredState`")]
    pub type Remembered = crate::records::RecoveredState;
    pub use crate::records::RecoveryError as NotRemembered;
}

pub(crate) mod in_state {
    #[deprecated(since = "0.2.0", note = "use `StateDir`")]
    pub type StateFolder = crate::state::StateDir;
    pub use crate::state::CorruptFilePolicy as Broken;
    pub use crate::state::LoadedRecord as Found;
    pub use crate::state::StateError as Unusable;
}

pub(crate) mod in_status {
    #[deprecated(since = "0.2.0", note = "use `StatusWriter`")]
    pub type Reporting = crate::status::StatusWriter;
}

pub(crate) mod in_uninstall {
    pub use crate::uninstall::UninstallError as Refused;
}

impl Downloads {
    #[deprecated(since = "0.2.0", note = "use `fetch_verified`")]
    pub async fn whole(
        &self,
        url: &str,
        size: u64,
        sha256: Sha256Hex,
    ) -> Result<Vec<u8>, DownloadError> {
        self.fetch_verified(url, size, sha256).await
    }
    #[deprecated(since = "0.2.0", note = "use `fetch_metadata`")]
    pub async fn word(&self, url: &str) -> Result<String, DownloadError> {
        self.fetch_metadata(url).await
    }
}

impl StateDir {
    #[deprecated(since = "0.2.0", note = "use `is_locked`")]
    pub fn is_held(root: &Root) -> Option<bool> {
        Self::is_locked(root)
    }
    #[deprecated(since = "0.2.0", note = "use `reserve_space`")]
    pub fn keep_reserve(&self) -> bool {
        self.reserve_space()
    }
    #[deprecated(since = "0.2.0", note = "use `parsed_record`")]
    pub fn record_of<T>(
        &self,
        name: &str,
        parse: impl Fn(&RawValue) -> serde_json::Result<T>,
    ) -> Result<(RecordFile<'_>, LoadedRecord<T>), StateError> {
        self.parsed_record(name, parse)
    }
}

impl Units {
    #[deprecated(since = "0.2.0", note = "use `install`")]
    pub async fn put(&self, directory: &Path, unit: &str, text: &str) -> Result<(), UnitError> {
        self.install(directory, unit, text).await
    }
    #[deprecated(since = "0.2.0", note = "use `uninstall`")]
    pub async fn take_away(&self, directory: &Path, units: [&str; 2]) -> Result<(), UnitError> {
        self.uninstall(directory, units).await
    }
    #[deprecated(since = "0.2.0", note = "use `invocation_id`")]
    pub async fn run_of(&self, unit: &str) -> Result<Option<String>, UnitError> {
        self.invocation_id(unit).await
    }
}

impl<'a> Host<'a> {
    #[deprecated(since = "0.2.0", note = "use `inspect`")]
    pub async fn look(&self, query: &InspectRequest) -> io::Result<HostState> {
        self.inspect(query).await
    }
}

impl<'a> Records<'a> {
    #[deprecated(since = "0.2.0", note = "use `open_read_only`")]
    pub fn look_at(state_dir: &'a StateDir) -> Result<(Self, Durable, Vec<String>), StateError> {
        Self::open_read_only(state_dir)
    }
    #[deprecated(since = "0.2.0", note = "use `cache_nginx_build`")]
    pub fn keep_nginx_build(&self, program: &Metadata, build_info: &str) {
        self.cache_nginx_build(program, build_info);
    }
}

impl<'a> crate::records::Records<'a> {
    #[deprecated(since = "0.2.0", note = "use `can_decrypt`")]
    pub fn opens(&self, sealed: &Sealed) -> bool {
        self.can_decrypt(sealed)
    }
}
