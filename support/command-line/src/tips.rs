//! Tips for options and commands that people know from other tools.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// What to type in place of some unknown options or commands.
#[derive(Debug, Clone, Copy)]
pub struct Tip {
    /// The unknown options, with their hyphens, or the unknown commands.
    pub guesses: &'static [&'static str],
    /// Shows the working form.
    pub text: &'static str,
}

/// Replaces clap's suggestions, which only compare spellings, if there is a tip for the unknown
/// argument.
pub(crate) fn add_tip(tips: &[Tip], error: &mut clap::Error) {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => return,
    };
    let Some(ContextValue::String(unknown)) = error.get(context) else {
        return;
    };
    let tip = tips
        .iter()
        .find(|tip| tip.guesses.contains(&unknown.as_str()));
    let Some(tip) = tip else {
        if context == ContextKind::InvalidArg && unknown.starts_with("--") {
            let unknown = unknown.clone();
            remove_unrelated_suggestions(&unknown, error);
        }
        return;
    };
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.text.into()]),
    );
}

/// clap proposes `--tempo` for `--report`, and otherwise to pass the option as a value. Only the
/// correction of a typing error, or a longer or shorter form of the name, helps.
fn remove_unrelated_suggestions(unknown: &str, error: &mut clap::Error) {
    const TYPING_ERRORS_MAX: usize = 2;
    let Some(ContextValue::String(similar)) = error.get(ContextKind::SuggestedArg) else {
        error.remove(ContextKind::Suggested);
        return;
    };
    let [unknown, similar] = [unknown, similar].map(|it| it.trim_start_matches('-'));
    let errors_max = TYPING_ERRORS_MAX.min(unknown.len() / 3);
    let is_related = similar.contains(unknown)
        || unknown.contains(similar)
        || strsim::damerau_levenshtein(unknown, similar) <= errors_max;
    if !is_related {
        error.remove(ContextKind::SuggestedArg);
    }
}
