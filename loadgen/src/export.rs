//! `loadgen report`: prints a stored result in another format, or several as one table.

use std::path::PathBuf;

use clap::Args;
use fleet_cli::Usage;
use fleet_cli::reports::Format;
use report::runs::RunTable;
use results::Exit;

use crate::{result_file, table};

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen report out > report.html
  loadgen report out/result.json --format markdown
  loadgen report runs/* > runs.html         a table and charts of several runs

The exit code is 0 for any verdict, and 2 for an unreadable result.";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// A result.json, or the directory that contains it. Several results, or a suite's directory,
    /// give a table with one row for each run.
    #[arg(value_name = "FILE|DIR", required = true)]
    results: Vec<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value = "html", env = "LOADGEN_FORMAT")]
    format: Format,
}

pub(crate) fn report(options: &Options) -> Result<Exit, Usage> {
    let text = match table::single_result(&options.results) {
        Some(path) => options.format.render(&result_file::read(path)?),
        None => {
            let render = table_renderer(options.format)?;
            render(&table::read(&options.results)?)
        }
    };
    fleet_cli::output::print_bytes(text.as_bytes());
    Ok(Exit::Passed)
}

fn table_renderer(format: Format) -> Result<fn(&RunTable) -> String, Usage> {
    match format {
        Format::Html => Ok(RunTable::html),
        Format::Junit => Ok(RunTable::junit),
        Format::Markdown => Ok(RunTable::markdown),
        Format::Csv => Ok(RunTable::csv),
        Format::Har => Err(Usage(
            "--format har: a HAR file has the exchanges of one run; name one result, \
             or use html, junit, markdown or csv"
                .to_owned(),
        )),
    }
}
