//! Runs a scenario from Rust code, as `loadgen run` and `loadgen sim` do.
//!
//! Load a [`LoadTest`], adjust it, run it against a [`Target`] or in virtual time, and read the
//! [`Outcome`]:
//!
//! ```no_run
//! use load_test::{LoadTest, Target};
//!
//! # fn main() -> Result<(), load_test::Error> {
//! let scenario = r#"
//! name = "smoke"
//! duration = "10s"
//! population = [{ name = "nodes", count = 20, tempo = 0.05, arrival.ramp.over = "2s" }]
//! expect = [
//!   { enrolled = { exactly = "all" } },
//!   { share = { endpoint = "sync", outcome = "ok", at_least = 0.99 } },
//! ]
//! "#;
//! let portal = Target::portal("http://127.0.0.1:8470")
//!     .control("http://127.0.0.1:8471/_lab/v1")
//!     .release_key("release.pub");
//! let outcome = LoadTest::from_toml(scenario).run(&portal)?;
//! outcome.save("target/load-test")?;
//! outcome.assert_passed();
//! # Ok(())
//! # }
//! ```
//!
//! A live run signs every request. Without optimization it soon ends as [`Verdict::Overloaded`], so
//! add this to your `Cargo.toml`:
//!
//! ```toml
//! [profile.dev.package."*"]
//! opt-level = 1
//! ```
//!
//! All agents run in the calling process, whose limit of open files bounds the fleet. For larger
//! fleets, use the `loadgen` program.

#![warn(missing_docs)]

mod error;
mod outcome;
mod statistics;
mod target;
mod test;

pub use self::error::{Error, ErrorKind};
pub use self::outcome::{Outcome, ReportFormat, Verdict};
pub use self::target::Target;
pub use self::test::LoadTest;
