//! `loadgen report`: prints a stored result in another format.

use std::path::PathBuf;

use clap::Args;
use console::Usage;
use console::reports::Format;
use record::Exit;

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen report out > report.html
  loadgen report out/result.json --format markdown

The exit code is 0 for any verdict, and 2 for an unreadable result.";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// A result.json, or the directory that contains it.
    #[arg(value_name = "FILE|DIR")]
    result: PathBuf,
    /// Output format.
    #[arg(long, value_enum, default_value = "html", env = "LOADGEN_FORMAT")]
    format: Format,
}

pub(crate) fn report(options: &Options) -> Result<Exit, Usage> {
    let result = crate::result_file::read(&options.result)?;
    console::output::print_bytes(options.format.render(&result).as_bytes());
    Ok(Exit::Held)
}
