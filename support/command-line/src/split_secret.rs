//! Keeps the words of an unquoted secret out of usage errors.
//!
//! The shell splits `--header X-Api-Key: SECRET` into three arguments, and clap repeats the one
//! that it cannot place.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The option, such as `--header`, whose secret may continue in the argument that `error` repeats.
pub(crate) fn find_option(
    program: &Command,
    arguments: &[String],
    error: &clap::Error,
) -> Option<String> {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(repeated)) = error.get(context) else {
        return None;
    };
    // A positional argument may rightly follow a complete value, and its own error is more useful.
    if context == ContextKind::InvalidValue && !has_after_header_name(arguments, repeated) {
        return None;
    }
    // Of `-abc` and `--abc=def`, clap repeats only the start.
    let is_repeated = |word: &String| {
        word == repeated || repeated.starts_with('-') && word.starts_with(repeated.as_str())
    };
    secret_options(program)
        .into_iter()
        .find(|option| words_after_values(option, arguments).any(is_repeated))
}

/// The error for an argument that [`find_option`] has attributed to `option`.
pub(crate) fn message(option: &str) -> String {
    format!(
        "unexpected argument after the value of '{option}'; it is not shown, because it may be part of a secret\n\n  \
         tip: put quotes around a value that has spaces"
    )
}

/// The options whose values the help hides, in all subcommands.
fn secret_options(command: &Command) -> Vec<String> {
    let own = command
        .get_arguments()
        .filter(|it| it.is_hide_env_values_set())
        .filter_map(|it| Some(format!("--{}", it.get_long()?)));
    own.chain(command.get_subcommands().flat_map(secret_options))
        .collect()
}

/// The words of the process's arguments that may continue the unquoted value of an option that
/// takes a secret, each after that option. clap accepts them if a command takes any number of
/// positional arguments.
pub fn words_after_secrets(program: &Command) -> Vec<(String, String)> {
    let arguments = process_arguments();
    let mut words = Vec::new();
    for option in secret_options(program) {
        let after = words_after_values(&option, &arguments);
        words.extend(after.map(|word| (option.clone(), word.clone())));
    }
    words
}

/// The words between each value of `option` and the next option.
fn words_after_values<'a>(
    option: &'a str,
    arguments: &'a [String],
) -> impl Iterator<Item = &'a String> {
    let values = arguments.iter().enumerate().filter_map(move |(at, word)| {
        let rest = &arguments[at + 1..];
        match word.strip_prefix(option)? {
            "" => rest
                .split_first()
                .map(|(value, rest)| (value.as_str(), rest)),
            attached => Some((attached.strip_prefix('=')?, rest)),
        }
    });
    values.flat_map(|(value, rest)| {
        // After a bare header name, even a word that looks like an option is likely to be the
        // header's value.
        let (certain, rest) = rest.split_at(usize::from(value.ends_with(':')).min(rest.len()));
        certain
            .iter()
            .chain(rest.iter().take_while(|it| !it.starts_with('-')))
    })
}

/// Whether `word` follows a bare header name among the process's arguments, as in
/// `--header X-Api-Key: SECRET`. clap accepts such a word if the command still lacks a positional
/// argument.
pub fn follows_header_name(word: &str) -> bool {
    has_after_header_name(&process_arguments(), word)
}

fn has_after_header_name(arguments: &[String], word: &str) -> bool {
    let mut pairs = arguments.windows(2);
    pairs.any(|pair| pair[0].ends_with(':') && pair[1] == word)
}

pub(crate) fn process_arguments() -> Vec<String> {
    std::env::args_os()
        .map(|it| it.to_string_lossy().into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::{Arg, ArgAction, value_parser};

    use super::*;

    fn option_of(line: &str) -> Option<String> {
        let secret = |name| {
            let option = Arg::new(name).long(name).hide_env_values(true);
            option.action(ArgAction::Append)
        };
        let run = Command::new("run").args([
            secret("header"),
            Arg::new("name").long("name"),
            Arg::new("count").value_parser(value_parser!(u8)),
        ]);
        let program = Command::new("doer").arg(secret("token")).subcommand(run);
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let error = program.clone().try_get_matches_from(&arguments);
        find_option(&program, &arguments, &error.unwrap_err())
    }

    #[test]
    fn any_word_of_an_unquoted_secret_is_recognized() {
        for line in [
            "doer run 1 --header Key: secret",
            "doer run 1 --header=Key: secret",
            "doer run --header Key: secret",
            "doer run --header Key: 1 secret",
            "doer run 1 --header Key:Bearer secret",
            "doer run 1 --header Key: -secret",
            "doer run 1 --header Key: --secret=x",
            "doer run 1 --header A:b --name n --header Key: secret",
        ] {
            assert_eq!(option_of(line).as_deref(), Some("--header"), "{line}");
        }
        let option = option_of("doer --token open sesame run");
        assert_eq!(option.as_deref(), Some("--token"));
    }

    #[test]
    fn other_usage_errors_keep_their_message() {
        for line in [
            "doer run 1 --header Key:secret --nmae n",
            "doer run 1 --header Key:secret --name two words",
            "doer run 1 extra --header Key:secret",
            "doer run x --header Key:",
            "doer run --header Key:secret x",
        ] {
            assert_eq!(option_of(line), None, "{line}");
        }
    }
}
