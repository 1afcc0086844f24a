//! The command-line front end of a load test: options, progress lines and the verdict.
//!
//! `pbx-agent simulate` uses it directly, and `loadgen run` adds the dashboard.

mod interrupts;
pub mod mode;
pub mod options;
mod preparation;
pub mod read;
pub mod reports;
pub mod run;
pub mod told;
pub mod worker;

use std::process::ExitCode;

use record::Exit;

/// What was asked for cannot be meant; text for a person, a line a mistake. Exit code 2.
#[derive(Debug)]
pub struct Usage(pub String);

/// How the program ends, once it has said what there is to say.
pub fn ended(done: Result<Exit, Usage>) -> ExitCode {
    let exit = done.unwrap_or_else(|Usage(text)| {
        // What is wrong in a file may be anything.
        text.trim_end()
            .lines()
            .for_each(|line| told::tell(&told::one_line(line)));
        Exit::Usage
    });
    ExitCode::from(told::if_told(exit).code())
}
