//! `loadgen report`: prints a stored result in another format.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use console::Usage;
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

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Html,
    Junit,
    #[value(alias = "md")]
    Markdown,
    Csv,
    Har,
}

pub(crate) fn report(options: &Options) -> Result<Exit, Usage> {
    let result = crate::result_file::read(&options.result)?;
    let text = match options.format {
        Format::Html => console::reports::html_with_details(&result, &result.details),
        Format::Junit => report::junit::of_run_with_details(&result, &result.details),
        Format::Markdown => report::markdown_with_details(&result, &result.details),
        Format::Csv => report::csv_with_details(&result, &result.details),
        Format::Har => {
            // A file keeps its last exchanges, and the first failure matters most.
            let failures = result.details.failures.iter().rev();
            let exchanges = Vec::from_iter(failures.flat_map(|it| it.exchanges.iter().cloned()));
            record::internal::har(&result.reason, &exchanges)
        }
    };
    console::output::print_bytes(text.as_bytes());
    Ok(Exit::Held)
}
