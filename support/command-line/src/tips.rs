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
    let Some(tip) = tips
        .iter()
        .find(|tip| tip.guesses.contains(&unknown.as_str()))
    else {
        return;
    };
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.text.into()]),
    );
}
