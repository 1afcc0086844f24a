//! Runs `opensource-agent` on a site's host.
//!
//! - [`settings`]: reads the environment variables.
//! - `environment`: the files that set them.
//! - [`records`]: persists state between runs.
//! - [`preview`]: computes the changes that a run would make.
//! - [`host`]: performs the engine's tasks on files, programs and units.
//! - [`manager`]: the connection to the Manager.
//! - [`last_use`]: reports the services that were used.
//! - `status`: the result of the last run, and its metrics.
//! - `revivals`: counts how often a daemon had to be started again.
//! - `restart_counter`: systemd's count of its own restarts.
//! - `workers`: finds nginx's processes.
//! - `udp_drops`: the UDP ports at nginx's session limit.
//! - `nginx_log`: empties the logs that nginx writes for the agent.
//! - `secrets`: removes secrets from diffs and error messages.
//! - `sockets`: finds the open sessions of stream services.
//! - `volumes`: creates directories strictly below a mount point.
//! - `mailboxes`: lists the mailboxes and removes those of deleted accounts.
//! - `owners`: maps user and group names to IDs.
pub mod environment;
pub mod host;
pub mod last_use;
mod mailboxes;
pub mod manager;
mod nginx_log;
mod owners;
pub mod preview;
pub mod records;
mod restart_counter;
mod revivals;
mod secrets;
pub mod settings;
mod sockets;
pub mod status;
mod takeover;
mod udp_drops;
mod volumes;
mod workers;
