//! `loadgen reference`, `schema`, `completions` and `man`: generated documentation, schemas and
//! shell completions.

use clap::builder::PossibleValuesParser;
use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use fleet_cli::Usage;
use fleet_cli::options::SCENARIO;
use fleet_cli::output::{print_bytes, print_line};
use results::Exit;
use scenario::shipped::shipped;

use crate::cli::{self, Cli, CompletionsOptions, ManOptions, SchemaKind, SchemaOptions};

pub(crate) fn reference() -> Exit {
    print_bytes(scenario::reference::scenario().as_bytes());
    Exit::Passed
}

pub(crate) fn schema(options: &SchemaOptions) -> Exit {
    let schema = match options.file {
        SchemaKind::Scenario => scenario::schema(),
        SchemaKind::Result => results::RunResult::schema().to_value(),
        SchemaKind::Dialect => protocol::dialect::Dialect::schema(),
    };
    print_bytes(format!("{schema:#}\n").as_bytes());
    Exit::Passed
}

pub(crate) fn completions(options: &CompletionsOptions) -> Exit {
    let cli_command = Cli::<cli::Command>::command();
    let cli_command = match options.shell {
        // Only bash falls back to file names if no value matches. Other shells would offer only the
        // shipped names.
        Shell::Bash => with_shipped_names(cli_command),
        _ => cli_command,
    };
    print_bytes(&command_line::completions(options.shell, cli_command));
    Exit::Passed
}

/// Declares the shipped scenarios as the possible values of every scenario argument.
fn with_shipped_names(cli_command: Command) -> Command {
    cli_command.mut_subcommands(|command| {
        command.mut_args(|argument| {
            if argument.get_id() == SCENARIO {
                let names = shipped().iter().map(|shipped| shipped.name);
                argument.value_parser(PossibleValuesParser::new(names))
            } else {
                argument
            }
        })
    })
}

pub(crate) fn man(options: &ManOptions) -> Result<Exit, Usage> {
    let cli_command = Cli::<cli::Command>::command();
    match &options.folder {
        None => print_bytes(&command_line::page(cli_command)),
        Some(directory) => {
            let pages = command_line::write_pages(cli_command, directory).map_err(|error| {
                Usage(format!(
                    "{}: cannot write the manual pages: {error}",
                    directory.display()
                ))
            })?;
            for page in pages {
                print_line(&page.display().to_string());
            }
        }
    }
    Ok(Exit::Passed)
}
