//! Runs the shards of a load test as an Indexed Job on an existing Kubernetes cluster.
//!
//! Pods talk only to the API server, so a run needs no Service and survives the loss of the command
//! that started it:
//!
//! 1. [`manifests`] puts each shard's assignment into Secrets, and [`Cluster::start_job`] creates
//!    them with the Job.
//! 2. Each pod runs [`run_shard`]. It reports its status in its Lease. In the run's ConfigMap,
//!    shard 0 sets the start time once all shards are ready. At the end it stores its result in
//!    further ConfigMaps, which exist from the start so that no quota can reject them.
//! 3. [`Cluster::follow_run`] watches statuses and pods, and returns the results.
//!
//! Each shard performs the timeline's steps for its own clusters. Shard 0 publishes releases and
//! triggers the `once` steps, so both can happen a few seconds later than in a local run.

mod client;
mod cluster;
mod error;
mod follow;
mod manifest;
mod monitor;
mod parts;
mod pod;
mod proxy;
mod quantity;
mod quota;
mod relay;
mod shard_error;
mod silence;
mod state;
mod steps;

pub use crate::follow::Outcome;
pub use crate::manifest::manifests;
pub use cluster::Cluster;
pub use manifest::{JobOptions, Limits, run_name, yaml};
pub use pod::run_shard;
pub use quantity::thousandths;
