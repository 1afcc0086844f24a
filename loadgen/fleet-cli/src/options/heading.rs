//! The headings of `--help` that several commands share.
//!
//! An option struct declares its heading with `#[command(next_help_heading = …, end_heading())]`.

use clap::Command;
use clap::builder::Resettable;

pub const SCENARIO: &str = "Scenario";
pub const TARGET: &str = "Your portal or Manager";
pub const CONNECTION: &str = "Connection";
pub const PROCESSES: &str = "Several processes or machines";
pub const OUTPUT: &str = "Output";

/// A command with few options leaves these headings out.
pub const SHARED: [&str; 5] = [SCENARIO, TARGET, CONNECTION, PROCESSES, OUTPUT];

pub trait EndHeading {
    /// Ends a struct's heading. clap would also give it to the options that follow the struct.
    #[must_use]
    fn end_heading(self) -> Self;
}

impl EndHeading for Command {
    fn end_heading(self) -> Self {
        self.next_help_heading(Resettable::Reset)
    }
}
