//! Black-box tests of the check-in agent, with an in-memory host and Manager.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap shows the failing line of a test"
)]

mod files;
mod mail;
mod nginx_settings;
mod operator;
mod retries;
mod runs;
mod workers;
mod world;
