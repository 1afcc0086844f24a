//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

pub(crate) mod checkin;
pub(crate) mod machine;
pub(crate) mod pbx;
pub(crate) mod services;

use crate::checkin::durable::Retry;
use crate::checkin::durable::VolumeStatus;
use crate::checkin::services::ManagedService;
use crate::checkin::task::DirectorySpec;
use crate::checkin::task::File;
use crate::checkin::task::FileState;
use crate::journal::Work;
use protocol::checkin::Seconds;
use protocol::hash::Sha256Hex;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `log_event`")]
    pub mod note {
        pub use crate::log_event::LogEvent as Note;
        pub use crate::log_event::*;
    }
}

pub(crate) mod in_checkin {
    #[deprecated(since = "0.2.0", note = "use `log_event`")]
    pub mod note {
        pub use crate::checkin::log_event::LogEvent as Note;
        pub use crate::checkin::log_event::RunOutcome as Ending;
        pub use crate::checkin::log_event::*;
    }
    #[deprecated(since = "0.2.0", note = "use `rejection_reason`")]
    pub fn against(
        snapshot: &protocol::checkin::RawSnapshot,
        facts: &crate::checkin::facts::BootFacts,
        previous: Option<&protocol::checkin::RawSnapshot>,
    ) -> Option<String> {
        crate::checkin::rejection_reason(snapshot, facts, previous)
    }
}

pub(crate) mod in_checkin_durable {
    #[deprecated(since = "0.2.0", note = "use `ServiceStatus`")]
    pub type Left = crate::checkin::durable::ServiceStatus;
    #[deprecated(since = "0.2.0", note = "use `VolumeStatus`")]
    pub type LeftVolume = crate::checkin::durable::VolumeStatus;
}

pub(crate) mod in_checkin_services {
    #[deprecated(since = "0.2.0", note = "use `ManagedService`")]
    pub type Managed = crate::checkin::services::ManagedService;
    #[deprecated(since = "0.2.0", note = "use `DesiredFiles`")]
    pub type Wanted = crate::checkin::services::DesiredFiles;
    pub use crate::checkin::services::RenderError as Cannot;
}

pub(crate) mod in_checkin_task {
    #[deprecated(since = "0.2.0", note = "use `backup_path`")]
    pub fn kept(path: &str) -> String {
        crate::checkin::task::backup_path(path)
    }
    #[deprecated(since = "0.2.0", note = "use `InspectRequest`")]
    pub type Look = crate::checkin::task::InspectRequest;
    #[deprecated(since = "0.2.0", note = "use `HostState`")]
    pub type Seen = crate::checkin::task::HostState;
    #[deprecated(since = "0.2.0", note = "use `FileState`")]
    pub type Held = crate::checkin::task::FileState;
    #[deprecated(since = "0.2.0", note = "use `DirectorySpec`")]
    pub type Folder = crate::checkin::task::DirectorySpec;
    #[deprecated(since = "0.2.0", note = "use `FileReplacement`")]
    pub type Place = crate::checkin::task::FileReplacement;
    pub use crate::checkin::task::TaskOutput as Done;
}

pub(crate) mod in_checkin_values {
    #[deprecated(since = "0.2.0", note = "use `InvalidValue`")]
    pub type Unfit = crate::checkin::values::InvalidValue;
    #[deprecated(since = "0.2.0", note = "use `one_of`")]
    pub fn word<'a>(
        field: impl Fn() -> String,
        text: &'a str,
        allowed: &[&str],
        expected: &'static str,
    ) -> Result<&'a str, crate::checkin::values::InvalidValue> {
        crate::checkin::values::one_of(field, text, allowed, expected)
    }
}

pub(crate) mod in_checkin_volumes {
    pub use crate::checkin::volumes::VolumePathError as NoPlace;
    #[deprecated(since = "0.2.0", note = "use `resolve_directory`")]
    pub fn place(
        mounts: &str,
        volume: &protocol::checkin::snapshot::Volume,
    ) -> Result<crate::checkin::volumes::Directory, crate::checkin::volumes::VolumePathError> {
        crate::checkin::volumes::resolve_directory(mounts, volume)
    }
}

pub(crate) mod in_journal {
    #[deprecated(since = "0.2.0", note = "use `resume_action`")]
    pub fn found_started(work: &crate::journal::Work) -> crate::journal::Resume {
        crate::journal::resume_action(work)
    }
}

pub(crate) mod in_pbx_addon {
    #[deprecated(since = "0.2.0", note = "use `observed`")]
    pub mod seen {
        pub use crate::pbx::addon::observed::*;
        #[deprecated(since = "0.2.0", note = "use `AddonQuery`")]
        pub type Look = AddonQuery;
        #[deprecated(since = "0.2.0", note = "use `ObservedAddons`")]
        pub type AddonsSeen = ObservedAddons;
        #[deprecated(since = "0.2.0", note = "use `ObservedObject`")]
        pub type SeenObject = ObservedObject;
        #[deprecated(since = "0.2.0", note = "use `AddonRecord`")]
        pub type KeptAddon = AddonRecord;
        #[deprecated(since = "0.2.0", note = "use `ObjectRecord`")]
        pub type KeptObject = ObjectRecord;
        #[deprecated(since = "0.2.0", note = "use `ApplyDigest`")]
        pub type KeptForm = ApplyDigest;
    }
}

pub(crate) mod in_pbx_addon_object {
    pub use crate::pbx::addon::object::InvalidObjectId as ObjectRefused;
    pub use crate::pbx::addon::object::SecretTextError as SecretTextRefused;
}

pub(crate) mod in_pbx_addon_render {
    pub use crate::pbx::addon::render::RenderError as RenderRefused;
}

pub(crate) mod in_pbx_durable {
    pub use crate::pbx::state::durable::LoadStateError as DurableRefused;
    #[deprecated(since = "0.2.0", note = "use `AcceptedDocument`")]
    pub type TakenDocument = crate::pbx::state::durable::AcceptedDocument;
    #[deprecated(since = "0.2.0", note = "use `RejectedRelease`")]
    pub type Tried = crate::pbx::state::durable::RejectedRelease;
    #[deprecated(since = "0.2.0", note = "use `PreUpgradeState`")]
    pub type CameFrom = crate::pbx::state::durable::PreUpgradeState;
    pub use crate::pbx::state::durable::RestoredAccounts as Again;
    #[deprecated(since = "0.2.0", note = "use `GoneNode`")]
    pub type Gone = crate::pbx::state::durable::GoneNode;
}

pub(crate) mod in_pbx_k3s {
    #[deprecated(since = "0.2.0", note = "use `SecretSpec`")]
    pub type SecretOf<'a> = crate::pbx::host::k3s::SecretSpec<'a>;
}

pub(crate) mod in_pbx_task {
    pub use crate::pbx::host::task::StopReason as StopFor;
    #[deprecated(since = "0.2.0", note = "use `DeletionTarget`")]
    pub type Doomed = crate::pbx::host::task::DeletionTarget;
    pub use crate::pbx::host::task::TaskOutput as Done;
}

pub(crate) mod in_seed {
    #[deprecated(since = "0.2.0", note = "use `SeededRng`")]
    pub type Chance = crate::seed::SeededRng;
}

impl DirectorySpec {
    #[deprecated(since = "0.2.0", note = "use `world_readable`")]
    pub fn open(path: impl Into<String>) -> Self {
        Self::world_readable(path)
    }
    #[deprecated(since = "0.2.0", note = "use `expected_state`")]
    pub fn held(&self) -> FileState {
        self.expected_state()
    }
    #[deprecated(since = "0.2.0", note = "use `matches`")]
    pub fn is(&self, actual: Option<&FileState>) -> bool {
        self.matches(actual)
    }
}

impl File {
    #[deprecated(since = "0.2.0", note = "use `world_readable`")]
    pub fn open(path: impl Into<String>, content: String) -> Self {
        Self::world_readable(path, content)
    }
    #[deprecated(since = "0.2.0", note = "use `expected_state`")]
    pub fn held(&self) -> FileState {
        self.expected_state()
    }
    #[deprecated(since = "0.2.0", note = "use `matches`")]
    pub fn is(&self, actual: Option<&FileState>) -> bool {
        self.matches(actual)
    }
}

impl ManagedService {
    #[deprecated(since = "0.2.0", note = "use `test_command`")]
    pub fn test_of(&self, changed: &[File]) -> Option<Vec<String>> {
        self.test_command(changed)
    }
}

impl Retry {
    #[deprecated(since = "0.2.0", note = "use `is_delayed`")]
    pub fn holds_back(&self, content_hash: Sha256Hex, now: Seconds) -> bool {
        self.is_delayed(content_hash, now)
    }
}

impl VolumeStatus {
    #[deprecated(since = "0.2.0", note = "use `is_applied`")]
    pub fn is_like(&self, spec_hash: Sha256Hex) -> bool {
        self.is_applied(spec_hash)
    }
}

impl Work {
    #[deprecated(since = "0.2.0", note = "use `interrupts_k3s`")]
    pub fn moves_k3s(&self) -> bool {
        self.interrupts_k3s()
    }
}
