//! Finds the options that have a placeholder instead of a credential, as in a printed command.

use clap::{Arg, CommandFactory as _};
use fleet_cli::{Usage, placeholders};

use crate::cli::{AnyCommand, Cli};

/// Options that can hold a credential, although `--help` shows their environment variables.
const OTHER_OPTIONS: [&str; 3] = ["portal", "manager", "command"];

/// Such as `` `[redacted]` in --header X-Gate``. It never quotes the rest of the value.
pub(crate) fn describe(option: &Arg, value: &str) -> Option<String> {
    let long = option.get_long()?;
    if !option.is_hide_env_values_set() && !OTHER_OPTIONS.contains(&long) {
        return None;
    }
    match value.split_once(':').filter(|_| long.ends_with("header")) {
        Some((name, value)) => {
            let placeholder = placeholders::in_field(name, value)?;
            Some(format!("`{placeholder}` in --{long} {name}"))
        }
        None => Some(format!("`{}` in --{long}", placeholders::in_text(value)?)),
    }
}

/// Rejects such options of this process, from its command line or its environment.
pub(crate) fn reject() -> Result<(), Usage> {
    let mut program = Cli::<AnyCommand>::command();
    let all_matches = program.get_matches_mut();
    let mut command = &program;
    let mut matches = &all_matches;
    while let Some((name, inner_matches)) = matches.subcommand()
        && let Some(inner) = command.find_subcommand(name)
    {
        command = inner;
        matches = inner_matches;
    }

    let mut errors = Vec::new();
    for option in command.get_arguments() {
        let values = matches.try_get_raw(option.get_id().as_str());
        for value in values.into_iter().flatten().flatten() {
            errors.extend(describe(option, &value.to_string_lossy()).map(|masked| {
                format!("{masked} is a placeholder; replace it with the real value")
            }));
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Usage(errors.join("\n")))
    }
}
