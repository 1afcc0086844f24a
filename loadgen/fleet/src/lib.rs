//! Runs a scenario's fleet: real agent engines on simulated nodes, over real connections or in
//! virtual time. To run a load test from your own code, use the `load-test` crate.
//!
//! | Module | Purpose |
//! |---|---|
//! | `acceleration`, `panics`, [`usage`], [`worker`] | the cryptography, the panics and the resource usage of this process; workers in this or another process |
//! | `plan` | inputs that are known before the run: agents, credentials, resource needs |
//! | `evidence` | capturing and redacting the exchanges that explain a failure |
//! | `content` | comparing the data that agents receive and the portal stores with the data that the run set |
//! | `process` | agents that are real processes, and the checks of their requests |
//! | `process_tree` | starting a shell command so that nothing of it outlives the run |
//! | `request_file` | the rows of `requests.csv`, and the thread that writes them |
//! | `metrics` | collecting and merging measurements |
//! | `targets` | the portal-control interface, the embedded portal, and access to an external one |
//! | `setup` | the options of a live run or a portal check, and the preflight of an external target |
//! | `timeline` | the interpreter that performs a scenario's steps on any backend |
//! | [`outlook`] | the expected fault periods of a run in progress, for the dashboard |
//! | [`live`] | runs over real connections, on one machine or several |
//! | [`virtual_time`] | runs without a clock or connections, with the virtual backend |
//! | [`explore`] | searching random schedules for failures, and shrinking them |

#[cfg(feature = "fast-signing")]
pub mod acceleration;
pub mod content;
pub mod evidence;
pub mod explore;
pub mod live;
pub mod metrics;
pub mod outlook;
pub mod panics;
pub mod plan;
#[cfg(feature = "portal")]
pub mod process;
mod process_tree;
mod request_file;
pub mod setup;
pub mod targets;
mod timeline;
pub mod usage;
pub mod virtual_time;
pub mod worker;
