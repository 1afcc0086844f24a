//! `mock-portal completions` and `man`: shell completions and manual pages.

use anyhow::Context as _;
use clap::CommandFactory as _;

use super::cli::{Cli, Completions, ManPages};
use super::{Failure, print_bytes};

pub(super) fn completions(options: &Completions) -> Result<(), Failure> {
    let script = command_line::completions(options.shell, Cli::command());
    Ok(print_bytes(&script)?)
}

pub(super) fn man(options: &ManPages) -> Result<(), Failure> {
    let Some(directory) = &options.folder else {
        return Ok(print_bytes(&command_line::page(Cli::command()))?);
    };
    let files = command_line::write_pages(Cli::command(), directory)
        .with_context(|| format!("{}: cannot write the manual pages", directory.display()))?;
    let lines: String = files
        .iter()
        .map(|file| format!("{}\n", file.display()))
        .collect();
    Ok(print_bytes(lines.as_bytes())?)
}
