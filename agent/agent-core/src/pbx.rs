//! The agent of the portal protocol.
//!
//! Each concern is a sub-state machine with its own rules. [`Agent`] routes inputs to them and
//! schedules their actions. The source is grouped by subject, and each group's header says what it
//! may use.
//!
//! | Module | Subject |
//! |---|---|
//! | `agent` | Scheduling of the sub-state machines |
//! | `portal` | Enrollment, syncs, and when requests may be sent |
//! | `desired_state` | Accepting a document, and applying it |
//! | [`addon`] | Add-on objects, their decision table and their reconciliation |
//! | `operations` | Running operations, and delivering their events |
//! | `release` | Verifying releases, and the self-update |
//! | `release_review` | The checks of all these groups, applied to a release before it is published |
//! | `state` | The persisted state ([`durable`]), and the state that all sub-state machines share |
//! | `host` | Observations ([`facts`], [`boot`]), requests to the host ([`task`], [`lease`]), and content that it writes ([`k3s`], [`diagnostics`]) |

pub mod addon;
pub(crate) mod agent;
mod desired_state;
pub(crate) mod host;
mod operations;
pub(crate) mod portal;
pub mod release;
pub mod release_review;
pub(crate) mod state;

pub use self::agent::state::Agent;
pub use self::host::cron::snapshot_deadline;
pub use self::host::host_task::{PlatformLookupFailure, Task, TaskOutput};
pub use self::host::k3s_status::{ClusterStatus, K3sStatus, KubeletStatus};
pub use self::host::{boot, diagnostics, facts, k3s, lease, resolution, task};
pub use self::portal::enroll::FIRST_START_MS;
pub use self::portal::enroll::settings::{Correction, EnrollmentSettings};
pub use self::state::durable;
pub use self::state::duty::{Duty, FailingDuty};
