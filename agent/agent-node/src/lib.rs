//! Performs the agents' tasks on a real Linux host.
//!
//! For `pbx-agent`, [`host`] controls systemd, k3s, Kubernetes and boot entries; [`config`],
//! [`records`], [`server_id`], [`status`] and [`uninstall`] cover its files and commands.
//! [`checkin`] is the host of `opensource-agent`. Both store crash-safe files through [`state`].

pub mod checkin;
mod child;
mod conditions;
pub mod config;
mod crashes;
mod environment_file;
pub mod host;
pub mod login_path;
mod pem;
pub mod portal_errors;
mod process_file;
pub mod records;
mod redact;
mod run_file;
pub mod server_id;
pub mod state;
pub mod status;
mod textfile;
pub mod trust;
pub mod uninstall;
