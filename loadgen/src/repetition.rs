//! Writes a run that was changed on the dashboard as a scenario file, and builds the commands that
//! repeat it.

use std::io;
use std::path::Path;

use agent_drive::secrets::{add_own_path, redact, redact_known, scrub};
use clap::CommandFactory as _;
use clap::parser::ValueSource;
use fleet_cli::placeholders;
use protocol::text::mask_urls;
use results::{Micros, RunInfo};
use scenario::draft::duration_value;
use scenario::{InvalidChange, Repetition, Scenario};

use crate::cli::{AnyCommand, Cli};
use crate::masked_options;
use crate::output_file::write_scenario;
use crate::text::quoted_file;
use fleet::process::command::quoted;

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Scenario(#[from] InvalidChange),
    #[error(transparent)]
    Stored(#[from] scenario::ValidationErrors),
    #[error(transparent)]
    File(#[from] io::Error),
}

/// Writes the file into `out`, and returns the lines that describe it.
pub(crate) fn save(run: &RunInfo, out: &Path) -> Vec<String> {
    write(run, out).unwrap_or_else(|error| {
        vec![format!(
            "{}: the scenario was not written: {error}",
            out.display()
        )]
    })
}

fn write(run: &RunInfo, out: &Path) -> Result<Vec<String>, WriteError> {
    let repetition = Repetition::of_run(run)?;
    let overrides = overrides(run, &repetition);
    let text = scrub(&format!(
        "# A run that was changed on the dashboard. Repeat it with: loadgen run FILE{overrides}\n\n{}",
        repetition.draft
    ));
    let path = write_scenario(out, "scenario", &text).map_err(|failure| failure.error)?;
    add_own_path(&path);

    let mut lines = vec![format!("scenario: {}", path.display())];
    if repetition.is_extended {
        lines.push(format!(
            "  it lasts {}, longer than this run, because the scenario's ramp, steps or expectations need that time",
            Micros::from(repetition.duration)
        ));
    }
    // A result marks a secret only by its placeholder.
    if text.contains("\"redacted\"") || text.contains("[redacted") {
        lines.push("  its secrets are masked as `redacted`, as in the result".to_owned());
    }
    let file = quoted_file(&path.to_string_lossy());
    let live = live_options(run);
    lines.push(format!(
        "  repeat live: loadgen run {file}{overrides}{}",
        live.text
    ));
    for masked in &live.masked {
        lines.push(format!("    first fill in the real value for {masked}"));
    }
    if run.portal.is_some() {
        for masked in placeholders::in_scenario(&Scenario::of_run(run)?, live.has_control) {
            lines.push(format!(
                "    first edit the file: fill in the real value for {masked}"
            ));
        }
    }
    lines.push(format!(
        "  repeat in virtual time: loadgen sim {file}{overrides}"
    ));
    Ok(lines)
}

/// The options that changed the scenario, each after a space. They may have come from the
/// environment.
fn overrides(run: &RunInfo, repetition: &Repetition) -> String {
    let mut options = String::new();
    for (option, value) in &run.overrides {
        options += &match option.as_str() {
            "--real-pace" => format!(" {option}"),
            // The file has this duration, but LOADGEN_DURATION would replace it.
            "--duration" => {
                let duration = duration_value(repetition.duration);
                format!(" {option} {}", duration.as_str().unwrap_or(value))
            }
            _ if option.starts_with("--") => format!(" {option} {}", quoted(value)),
            _ => continue,
        };
    }
    options
}

#[derive(Default)]
pub(crate) struct GivenOptions {
    /// Each option after a space.
    pub(crate) text: String,
    /// The placeholders in `text`, which the user must replace.
    masked: Vec<String>,
    has_control: bool,
}

/// The other options of this process's command line, such as `--portal`.
fn live_options(run: &RunInfo) -> GivenOptions {
    // The file has the added faults and the values of the parameters.
    let is_replaced = |option: &str| {
        run.overrides.contains_key(option) || matches!(option, "--fault" | "--set" | "--out")
    };
    given_options(is_replaced, redact)
}

/// The options of this process's `loadgen run` that are not replaced. A value that can be a secret
/// passes through `mask`.
pub(crate) fn given_options(
    is_replaced: impl Fn(&str) -> bool,
    mask: impl Fn(&str) -> String,
) -> GivenOptions {
    let mut program = Cli::<AnyCommand>::command();
    let matches = program.get_matches_mut();
    let mut options = GivenOptions::default();
    let Some((command, matches)) = program
        .find_subcommand("run")
        .zip(matches.subcommand_matches("run"))
    else {
        return options;
    };

    options.has_control = matches.contains_id("control");
    let arguments = command.get_arguments();
    for argument in arguments.filter(|it| matches.ids().any(|id| id == it.get_id())) {
        let id = argument.get_id().as_str();
        let Some(option) = argument.get_long().map(|name| format!("--{name}")) else {
            continue;
        };
        if is_replaced(&option) || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        if !argument.get_action().takes_values() {
            options.text += &format!(" {option}");
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            let mut value = value.to_string_lossy().into_owned();
            if id == "tags" {
                // `redact` would take a commit hash for a key.
                value = redact_known(&value);
            } else if argument.is_hide_env_values_set() {
                value = mask(&value);
            }
            // Printing would do this too, but without saying so.
            let value = mask_urls(&scrub(&value));
            options
                .masked
                .extend(masked_options::describe(argument, &value));
            options.text += &format!(" {option}={}", quoted(&value));
        }
    }
    options
}
