//! The command-line front end of a load test: options, progress lines and the verdict.
//!
//! `pbx-agent simulate` uses it directly, and `loadgen run` adds the dashboard.
pub mod findings;
mod input_file;
mod interrupts;
mod layout;
pub mod mode;
pub mod options;
pub mod output;
pub mod placeholders;
mod preparation;
pub mod read;
pub mod reports;
mod result_directory;
mod result_redaction;
pub mod run;
pub mod summary;
mod tags;
pub mod worker;

use std::process::ExitCode;

use results::Exit;

pub use crate::result_directory::{PassedRuns, reserve_out};
pub use crate::tags::parse_tags;

/// A usage error, with one line of text per problem. The exit code is 2.
#[derive(Debug)]
pub struct Usage(pub String);

/// Prints a usage error, if any, and returns the process's exit code.
pub fn exit_code(result: Result<Exit, Usage>) -> ExitCode {
    let exit = result.unwrap_or_else(|Usage(text)| {
        // The message may quote arbitrary file content.
        text.trim_end()
            .lines()
            .for_each(|line| output::print_diagnostic(&output::one_line(line)));
        Exit::Usage
    });
    ExitCode::from(output::check_stdout(exit).code())
}
