//! Groups the commands by task; options declare their own headings. `-h` shows the common options
//! on one screen, and `--help` shows everything.

use clap::builder::Resettable;
use clap::{Arg, Command};
use fleet_cli::options::heading;

struct CommandGroup {
    /// The end of a heading that starts with "Commands".
    purpose: &'static str,
    /// The names, separated by spaces.
    commands: &'static str,
}

const COMMAND_GROUPS: [CommandGroup; 6] = [
    CommandGroup {
        purpose: "for live runs",
        commands: "run capacity kubernetes merge",
    },
    CommandGroup {
        purpose: "for virtual time",
        commands: "sim explore shrink",
    },
    CommandGroup {
        purpose: "for scenarios",
        commands: "list show check explain reference",
    },
    CommandGroup {
        purpose: "for results",
        commands: "view report compare",
    },
    CommandGroup {
        purpose: "for the protocol",
        commands: "conformance probe",
    },
    CommandGroup {
        purpose: "for other tools",
        commands: "schema completions man",
    },
];

/// A command with more options than this has headings, and its `-h` shows only those in
/// [`COMMON_OPTIONS`].
const UNGROUPED_MAX: usize = 8;
const COMMON_OPTIONS: &str = "agents duration seed seeds set fault portal tokens control release_key i_own_this_target out command case list \
                              start image history each";

/// `{before-help}` is the list of commands, because clap cannot group them.
const PROGRAM_TEMPLATE: &str = "\
{about}

{usage-heading} {usage}

{before-help}Options:
{options}{after-help}";

const FIRST_STEPS: &str = "\
Start with `loadgen run steady`. `loadgen --help` describes each command, and
`loadgen COMMAND -h` shows its common options.";

/// Lets the derived parser arrange its help once it has all commands.
pub(crate) trait ArrangeHelp {
    fn arrange_help(self) -> Self;
}

impl ArrangeHelp for Command {
    fn arrange_help(self) -> Self {
        let descriptions = described_commands(&self);
        let program = self
            .mut_args(|option| option.hide_short_help(true))
            .mut_subcommands(arrange_command)
            .help_template(PROGRAM_TEMPLATE)
            .before_help(command_names())
            .before_long_help(descriptions);
        move_notes_to_long_help(program).after_help(FIRST_STEPS)
    }
}

fn command_names() -> String {
    let lines = COMMAND_GROUPS.map(|CommandGroup { purpose, commands }| {
        let purpose = format!("{purpose}:");
        format!("\n  {purpose:18} {}", commands.replace(' ', ", "))
    });
    format!("Commands{}", lines.concat())
}

fn described_commands(program: &Command) -> String {
    let groups = COMMAND_GROUPS.map(|CommandGroup { purpose, commands }| {
        let lines = commands.split(' ').filter_map(|name| {
            let about = program.find_subcommand(name)?.get_about()?;
            Some(format!("\n  {name:12} {about}"))
        });
        format!("Commands {purpose}:{}", lines.collect::<String>())
    });
    groups.join("\n\n")
}

fn arrange_command(command: Command) -> Command {
    let command = command.mut_subcommands(arrange_command);
    let options = command.get_opts().filter(|option| !option.is_hide_set());
    if options.count() <= UNGROUPED_MAX {
        return command.mut_args(without_shared_heading);
    }
    let command = command.mut_args(shorten);
    move_notes_to_long_help(command)
        .after_help("Use --help for all options, examples and exit codes.")
}

fn without_shared_heading(option: Arg) -> Arg {
    match option.get_help_heading() {
        Some(heading) if heading::SHARED.contains(&heading) => option.help_heading(None),
        _ => option,
    }
}

/// Keeps only the first sentence or clause of a common option in the short help, and hides the
/// others there.
fn shorten(option: Arg) -> Arg {
    if !option.is_positional() && !is_common(&option) {
        return option.hide_short_help(true);
    }
    let help = option.get_long_help().or(option.get_help()).cloned();
    let text = help.clone().unwrap_or_default().to_string();
    let ends = [". ", ": ", " [default"].map(|end| text.find(end));
    let end = ends.into_iter().flatten().min().unwrap_or(text.len());
    option
        .help(text[..end].to_owned())
        .long_help(help.unwrap_or_default())
}

fn is_common(option: &Arg) -> bool {
    COMMON_OPTIONS.split(' ').any(|id| option.get_id() == id)
}

fn move_notes_to_long_help(command: Command) -> Command {
    match command.get_after_help().cloned() {
        Some(notes) => command.after_help(Resettable::Reset).after_long_help(notes),
        None => command,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::{self, Cli};

    const SCREEN_LINES: usize = 45;

    fn all_commands() -> Vec<Command> {
        let mut program = Cli::<cli::Command>::command().disable_help_subcommand(true);
        program.build();
        let mut commands = vec![program];
        let mut next = 0;
        while let Some(command) = commands.get(next).cloned() {
            commands.extend(command.get_subcommands().cloned());
            next += 1;
        }
        commands
    }

    #[test]
    fn every_command_is_in_one_group() {
        let program = Cli::<cli::Command>::command();
        let mut names: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<_> = COMMAND_GROUPS
            .iter()
            .flat_map(|group| group.commands.split(' '))
            .collect();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }

    #[test]
    fn every_option_of_run_has_a_heading() {
        let commands = all_commands();
        let run = commands
            .iter()
            .find(|command| command.get_name() == "run")
            .unwrap();
        let without_heading: Vec<_> = run
            .get_arguments()
            .filter(|option| !option.is_hide_set() && !option.is_positional())
            .filter(|option| option.get_help_heading().is_none())
            .map(Arg::get_id)
            .collect();
        assert_eq!(without_heading, ["help"]);
    }

    #[test]
    fn every_common_option_exists() {
        let commands = all_commands();
        for id in COMMON_OPTIONS.split(' ') {
            let mut options = commands.iter().flat_map(Command::get_arguments);
            assert!(options.any(|option| option.get_id() == id), "{id}");
        }
    }

    #[test]
    fn short_help_fits_one_screen() {
        for command in all_commands() {
            let help = command.term_width(100).render_help().to_string();
            assert!(help.lines().count() <= SCREEN_LINES, "{help}");
        }
    }
}
