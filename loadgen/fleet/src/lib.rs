//! Runs a scenario's fleet: real agent engines on simulated nodes, over real connections or in virtual time.
//!
//! To run a load test from your own code, use the `load-test` crate. The functions of earlier releases, such as `virtual_time::simulate`
//! and `run::prepare`, keep working, but accept only the scenarios of those releases.
//!
//! A live or virtual run returns a result that the `scenario` crate has evaluated. Each module imports only those above it in this table:
//!
//! | Module | Purpose |
//! |---|---|
//! | `acceleration`, `panics`, [`usage`], [`worker`] | the cryptography, the panics and the resource usage of this process; workers in this or another process |
//! | `plan` | inputs that are known before the run: agents, credentials, resource needs |
//! | `evidence` | capturing and redacting the exchanges that explain a failure |
//! | `content` | comparing the data that agents receive and the portal stores with the data that the run set |
//! | `process` | agents that are real processes, and the checks of their requests |
//! | `metrics` | collecting and merging measurements |
//! | `targets` | the portal-control interface, the embedded portal, and access to an external one |
//! | `setup` | the options of a live run or a portal check, and the preflight of an external target |
//! | `timeline` | the interpreter that performs a scenario's steps on any backend |
//! | [`outlook`] | the expected fault periods of a run in progress, for the dashboard |
//! | [`live`] | runs over real connections, with the embedded and the external backend |
//! | [`conformance`] | checks of a portal or an agent against the rules, and the probe for dialects; independent of `live` |
//! | `process_run` | probing the user's agent, and fitting a live run to it |
//! | [`virtual_time`] | runs without a clock or connections, with the virtual backend |
//! | [`explore`] | searching random schedules for failures, and shrinking them |

#[cfg(feature = "fast-signing")]
mod acceleration;
pub mod conformance;
mod content;
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "defines the facades"
)]
mod deprecated;
mod evidence;
pub mod explore;
#[doc(hidden)]
pub mod internal;
pub mod live;
mod metrics;
pub mod outlook;
mod panics;
mod plan;
#[cfg(feature = "portal")]
mod process;
#[cfg(feature = "portal")]
mod process_run;
mod setup;
mod targets;
mod timeline;
pub mod usage;
pub mod virtual_time;
pub mod worker;

pub use live::{capacity, distributed, manifest_cache, node, run, shard};
pub use metrics::{agent_problems, collector};
pub use plan::{credentials, forecast, identities, population, preflight};
pub use targets::embedded;

pub use crate::deprecated::in_root::*;
