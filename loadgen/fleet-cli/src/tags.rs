//! Validates the values of `--tag`. No error quotes a value, because it may be a secret.

use std::collections::BTreeMap;
use std::sync::Once;

use agent_drive::secrets::{add_labels, is_secret_label};
use results::is_built_in_column;

use crate::Usage;
use crate::output::print_diagnostic;

const TAGS_MAX: usize = 20;
const NAME_LENGTH_MAX: usize = 40;
const VALUE_LENGTH_MAX: usize = 200;
/// The parameters that every scenario has.
const IMPLICIT_PARAMETERS: [&str; 2] = ["agents", "tempo"];

#[derive(Debug, thiserror::Error)]
enum InvalidTag {
    #[error("--tag: a run can have at most {TAGS_MAX} tags; remove some")]
    TooMany,
    #[error("--tag: expected NAME=VALUE, such as pool=20")]
    Syntax,
    #[error(
        "--tag: a name starts with a letter, and has at most {NAME_LENGTH_MAX} ASCII letters, \
         digits, `_`, `-` and `.`, as in pool_size=20"
    )]
    Name,
    #[error("--tag {0}: the value is empty; give one, or leave out the tag")]
    EmptyValue(String),
    #[error("--tag {0}: the value is longer than {VALUE_LENGTH_MAX} characters; shorten it")]
    LongValue(String),
    #[error("--tag {0}: this name is given twice; a run has one value for each tag")]
    Repeated(String),
    #[error("--tag {0}: a table of runs has a built-in column of this name; choose another name")]
    BuiltIn(String),
    #[error(
        "--tag {name}: `{parameter}` is a parameter of the scenario; change it with \
         --set {parameter}=VALUE, or choose another name for the tag"
    )]
    Parameter { name: String, parameter: String },
}

/// Parses the tags of a run that has these `parameters`.
pub fn parse_tags(
    arguments: &[String],
    parameters: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Usage> {
    let tags = parse(arguments, parameters).map_err(|error| Usage(error.to_string()))?;
    add_labels(&tags);

    // A suite parses the same tags for each of its runs.
    static NOTES: Once = Once::new();
    NOTES.call_once(|| {
        for name in tags.keys().filter(|name| is_secret_label(name)) {
            print_diagnostic(&format!(
                "note: the name of the tag `{name}` suggests a secret, so its value is not \
                 stored; to keep the value, choose another name"
            ));
        }
    });
    Ok(tags)
}

fn parse(
    arguments: &[String],
    parameters: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, InvalidTag> {
    if arguments.len() > TAGS_MAX {
        return Err(InvalidTag::TooMany);
    }

    let mut tags = BTreeMap::<String, String>::new();
    for argument in arguments {
        let (name, value) = argument.split_once('=').ok_or(InvalidTag::Syntax)?;
        check_name(name, parameters)?;
        if tags.keys().any(|other| other.eq_ignore_ascii_case(name)) {
            return Err(InvalidTag::Repeated(name.to_owned()));
        }

        let value = value.trim();
        if value.is_empty() {
            return Err(InvalidTag::EmptyValue(name.to_owned()));
        }
        if value.chars().count() > VALUE_LENGTH_MAX {
            return Err(InvalidTag::LongValue(name.to_owned()));
        }
        tags.insert(name.to_owned(), value.to_owned());
    }
    Ok(tags)
}

fn check_name(name: &str, parameters: &BTreeMap<String, String>) -> Result<(), InvalidTag> {
    if is_built_in_column(name) {
        return Err(InvalidTag::BuiltIn(name.to_owned()));
    }
    let is_valid = name.len() <= NAME_LENGTH_MAX
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
    if !is_valid {
        return Err(InvalidTag::Name);
    }

    let declared = parameters.keys().map(String::as_str);
    let mut parameters = declared.chain(IMPLICIT_PARAMETERS);
    match parameters.find(|parameter| parameter.eq_ignore_ascii_case(name)) {
        Some(parameter) => Err(InvalidTag::Parameter {
            name: name.to_owned(),
            parameter: parameter.to_owned(),
        }),
        None => Ok(()),
    }
}
