//! Command-line support shared by the binaries: argument parsing, log options, shell completions
//! and manual pages.

mod split_secret;
mod tips;

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub use crate::split_secret::{follows_header_name, words_after_secrets};
pub use crate::tips::Tip;
use clap::builder::{Resettable, StyledStr};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Parser, ValueEnum};
use clap_complete::Shell;
use clap_mangen::Man;
use protocol::text::{mask_url, mask_urls};
use roff::{Roff, roman};
use tracing_subscriber::filter::{LevelFilter, Targets};

/// The exit code that `clap` uses for usage errors.
const USAGE: u8 = 2;

/// Parses the process's arguments. `write_failure_code` is the exit code to use if the help cannot
/// be written.
///
/// # Errors
/// Returns the code to exit with after printing the help or a usage error.
pub fn parse<P: Parser>(write_failure_code: u8) -> Result<P, ExitCode> {
    parse_with_tips(write_failure_code, &[])
}

/// Like [`parse`], and shows the matching tip for an unknown option or command.
pub fn parse_with_tips<P: Parser>(write_failure_code: u8, tips: &[Tip]) -> Result<P, ExitCode> {
    P::try_parse().map_err(|mut error| {
        tips::add_tip(tips, &mut error);
        let mut program = P::command();
        program.build();
        let arguments = split_secret::process_arguments();
        if let Some(option) = split_secret::find_option(&program, &arguments, &error) {
            let message = split_secret::message(&option);
            error = clap::Error::raw(ErrorKind::UnknownArgument, format!("{message}\n"));
        }
        hide_secret(&program, &mut error);
        mask_invalid_value(&mut error);
        if error.get(ContextKind::Usage).is_some()
            && let Some(usage) = general_usage::<P>()
        {
            error.insert(ContextKind::Usage, ContextValue::StyledStr(usage));
        }
        ExitCode::from(print_error::<P>(&error, write_failure_code))
    })
}

/// The usage line of the subcommand in the process's arguments. The line in clap's errors lists
/// each option that has a value as if it were required, including those from the environment, such
/// as `--term`.
fn general_usage<P: Parser>() -> Option<StyledStr> {
    let mut program = P::command().ignore_errors(true);
    let matches = program.try_get_matches_from_mut(std::env::args_os()).ok()?;
    let mut matches = &matches;
    let mut command = &mut program;
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand_mut(name)?;
        matches = inner;
    }
    Some(command.render_usage())
}

/// Redacts an invalid value of an argument whose value is hidden in the help. It is a secret, and
/// error messages end up in logs.
fn hide_secret(program: &Command, error: &mut clap::Error) {
    let Some(ContextValue::String(invalid_arg)) = error.get(ContextKind::InvalidArg) else {
        return;
    };
    let is_secret = |arg: &Arg| arg.is_hide_env_values_set() && arg.to_string() == *invalid_arg;
    if program.get_arguments().any(is_secret) {
        let hidden = ContextValue::String("(not shown)".to_owned());
        error.insert(ContextKind::InvalidValue, hidden);
    }
    for command in program.get_subcommands() {
        hide_secret(command, error);
    }
}

/// Covers a URL that is too malformed for [`print_masked`] to recognize, such as one without a
/// scheme.
fn mask_invalid_value(error: &mut clap::Error) {
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && value.contains(':')
    {
        let masked = ContextValue::String(mask_url(value));
        error.insert(ContextKind::InvalidValue, masked);
    }
}

/// Prints an error or help without the credentials in URLs. Errors repeat arguments, and help shows
/// environment variables.
fn print_masked(error: &clap::Error) -> io::Result<()> {
    let text = error.render().to_string();
    let masked = mask_urls(&text);
    if masked == text {
        error.print()
    } else if error.use_stderr() {
        io::stderr().write_all(masked.as_bytes())
    } else {
        io::stdout().write_all(masked.as_bytes())
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl LogFormat {
    /// The value as written on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// Parses a comma-separated log filter of levels and `target=level` entries. Other bare words are
/// rejected, because the logging library would treat them as target names and then log nothing.
pub fn log_filter(filter: &str) -> Result<Targets, String> {
    let parse_level = |text: &str| {
        let error =
            |_| format!("`{text}` is not a log level (off, error, warn, info, debug, trace)");
        text.parse::<LevelFilter>().map_err(error)
    };
    let mut targets = Targets::new();
    for entry in filter.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        if entry.contains('[') {
            return Err(format!("`{entry}` selects a span, which is not supported"));
        }
        targets = match entry.split_once('=') {
            Some((target, level)) => targets.with_target(target, parse_level(level)?),
            None => targets.with_default(parse_level(entry)?),
        };
    }
    Ok(targets)
}

/// Prints help to standard output or a usage error to standard error, and returns the exit code.
fn print_error<P: Parser>(error: &clap::Error, write_failure_code: u8) -> u8 {
    // A failure to write to stderr cannot be reported.
    if error.use_stderr() {
        let _ = match missing_command::<P>(error) {
            Some(mut command) => writeln!(
                io::stderr(),
                "{}",
                mask_urls(&command.render_help().to_string())
            ),
            None => print_masked(error),
        };
        return USAGE;
    }
    match print_masked(error).and_then(|()| io::stdout().flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let _ = writeln!(io::stderr(), "{}", StdoutError(&error));
            write_failure_code
        }
        Ok(()) | Err(_) => 0,
    }
}

/// Returns the command that lacks a subcommand, if that is the error. Its help is more useful than
/// clap's list of names, which includes hidden subcommands.
fn missing_command<P: Parser>(error: &clap::Error) -> Option<Command> {
    if error.kind() != ErrorKind::MissingSubcommand {
        return None;
    }
    let mut program = P::command();
    program.build();
    let Some(ContextValue::String(path)) = error.get(ContextKind::InvalidSubcommand) else {
        return Some(program);
    };
    let mut names = path.split(' ').skip(1);
    names.try_fold(program, |command, name| {
        command.find_subcommand(name).cloned()
    })
}

/// Formats a failure to write to standard output.
#[derive(Debug, Clone, Copy)]
pub struct StdoutError<'a>(pub &'a io::Error);

impl std::fmt::Display for StdoutError<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "standard output cannot be written: {}", self.0)
    }
}

/// Writes all bytes to standard output and flushes it. A closed pipe is not an error.
pub fn print(bytes: &[u8]) -> io::Result<()> {
    print_if_open(bytes).map(|_| ())
}

/// Like [`print()`], but returns `false` if the reader has closed the pipe, so that the caller can
/// stop.
pub fn print_if_open(bytes: &[u8]) -> io::Result<bool> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// Generates a shell completion script.
pub fn completions(shell: Shell, mut program: Command) -> Vec<u8> {
    let name = program.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, name, &mut script);
    script
}

/// Renders the program's manual page.
pub fn page(program: Command) -> Vec<u8> {
    render_page(&build(program))
}

/// Writes manual pages for the program and each visible subcommand into a directory, and returns
/// their paths.
pub fn write_pages(program: Command, directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::create_dir_all(directory)?;
    let mut files = Vec::new();
    let mut commands = vec![build(program)];
    while let Some(command) = commands.pop() {
        let file = directory.join(Man::new(command.clone()).get_filename());
        fs::write(&file, render_page(&command)).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", file.display()))
        })?;
        files.push(file);
        let subcommands = command
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set());
        commands.extend(subcommands.cloned());
    }
    files.sort_unstable();
    Ok(files)
}

fn build(program: Command) -> Command {
    // The `help` subcommand needs no page of its own.
    let mut program = program.disable_help_subcommand(true);
    program.build();
    program
}

/// Renders `clap_mangen`'s page, followed by the after-help text as sections with its line breaks
/// preserved.
fn render_page(command: &Command) -> Vec<u8> {
    let after_help = command.get_after_long_help().or(command.get_after_help());
    let after_help = after_help.map(ToString::to_string);
    let bare = command
        .clone()
        .after_help(Resettable::Reset)
        .after_long_help(Resettable::Reset);
    let mut page = Vec::new();
    let result = Man::new(bare)
        .render(&mut page)
        .and_then(|()| sections(&after_help.unwrap_or_default()).to_writer(&mut page));
    result.expect("writing to a Vec cannot fail");
    page
}

/// Converts the after-help text into headings, paragraphs and verbatim blocks for indented lines.
fn sections(text: &str) -> Roff {
    let mut roff = Roff::new();
    let mut is_verbatim = false;
    for line in text.lines() {
        let heading = match line {
            "Examples:" => Some("EXAMPLES"),
            "Exit codes:" => Some("EXIT STATUS"),
            _ => None,
        };
        let is_indented = line.starts_with(' ');
        if is_verbatim != is_indented {
            // In roff, `nf` starts preserving line breaks, and `fi` stops it.
            roff.control(if is_indented { "nf" } else { "fi" }, []);
            is_verbatim = is_indented;
        }
        match heading {
            Some(heading) => roff.control("SH", [heading]),
            None if line.is_empty() => roff.control("PP", []),
            None => roff.text([roman(line)]),
        };
    }
    if is_verbatim {
        roff.control("fi", []);
    }
    roff
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::{Args, CommandFactory as _, Subcommand};

    use super::*;

    /// Does things.
    #[derive(Debug, Parser)]
    #[command(name = "doer", after_help = AFTER)]
    struct TestCli {
        #[command(subcommand)]
        command: TestCommand,
        /// An option that is always set through the environment, so that the arguments are never
        /// empty.
        #[arg(long, global = true, env = "PATH")]
        path: Option<String>,
    }

    #[derive(Debug, Subcommand)]
    enum TestCommand {
        /// Does it.
        Do(Options),
        /// Does several things.
        #[command(subcommand)]
        Several(Several),
        #[command(hide = true)]
        Secretly,
    }

    #[derive(Debug, Subcommand)]
    enum Several {
        /// The first.
        First,
    }

    #[derive(Debug, Args)]
    struct Options {
        /// The count.
        #[arg(long, env = "DOER_TIMES", default_value_t = 1)]
        times: u64,
        /// A secret.
        #[arg(long, env = "DOER_CODE", hide_env_values = true)]
        code: Option<u64>,
    }

    const AFTER: &str = "\
Examples:
  doer do
  doer do --times 7    seven times

Exit codes:
  0  done
  1  not done
Nothing else.";

    fn parse_error(arguments: &[&str]) -> clap::Error {
        let arguments = arguments.iter().map(OsString::from);
        TestCli::try_parse_from(arguments).unwrap_err()
    }

    #[test]
    fn missing_subcommand_prints_help_without_hidden_commands() {
        for (arguments, expected) in [(&["doer"][..], "several"), (&["doer", "several"], "first")] {
            let error = parse_error(arguments);
            // Without any arguments, clap prints the help of a nested command itself.
            let help = match missing_command::<TestCli>(&error) {
                Some(mut command) => command.render_help().to_string(),
                None => error.to_string(),
            };
            assert!(help.contains(expected), "{help}");
            assert!(help.contains("Usage: doer"), "{help}");
            assert!(!help.contains("secretly"), "{help}");
            assert!(error.use_stderr());
        }
        assert!(missing_command::<TestCli>(&parse_error(&["doer", "dance"])).is_none());
    }

    #[test]
    fn invalid_value_is_shown_unless_secret() {
        for (option, is_shown) in [("--times", true), ("--code", false)] {
            let mut error = parse_error(&["doer", "do", option, "open-sesame"]);
            let mut program = TestCli::command();
            program.build();
            hide_secret(&program, &mut error);
            let message = error.to_string();
            assert_eq!(message.contains("open-sesame"), is_shown, "{message}");
            assert!(message.contains(option), "{message}");
        }
    }

    #[test]
    fn log_filter_accepts_only_levels_and_targets_with_levels() {
        for valid in ["info", "WARN", "", "info,hyper=off", "a::b=debug, error"] {
            assert!(log_filter(valid).is_ok(), "{valid}");
        }
        for invalid in [
            "verbose",
            "info,loud",
            "hyper",
            "hyper=loud",
            "[agent]=debug",
            "a[b{c=1}]=debug",
        ] {
            assert!(log_filter(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn longest_target_and_last_entry_of_a_log_filter_apply() {
        let filter =
            log_filter("kube=off, warn, fleet=info, fleet::live=debug, kube=error").unwrap();
        let highest = |target| {
            let mut levels = [
                LevelFilter::DEBUG,
                LevelFilter::INFO,
                LevelFilter::WARN,
                LevelFilter::ERROR,
            ]
            .into_iter();
            levels.find(|it| filter.would_enable(target, &it.into_level().unwrap()))
        };
        assert_eq!(highest("other"), Some(LevelFilter::WARN));
        assert_eq!(highest("fleet::plan"), Some(LevelFilter::INFO));
        assert_eq!(highest("fleet::live::agent"), Some(LevelFilter::DEBUG));
        assert_eq!(highest("kube"), Some(LevelFilter::ERROR));
    }

    #[test]
    fn man_page_has_environment_and_verbatim_sections() {
        let page = String::from_utf8(page(TestCli::command())).unwrap();
        for part in [
            "\n.TH doer 1",
            "\\fBPATH\\fR environment variable",
            "\n.SH EXAMPLES\n.nf\n  doer do\n  doer do \\-\\-times 7    seven times\n.fi\n",
            "\n.SH \"EXIT STATUS\"\n.nf\n  0  done\n  1  not done\n.fi\nNothing else.\n",
        ] {
            assert!(page.contains(part), "{part:?} is not in {page}");
        }
        assert!(!page.contains("secretly"), "{page}");
    }

    #[test]
    fn completions_include_subcommands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = completions(shell, TestCli::command());
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains("doer") && script.contains("several"));
        }
    }
}
