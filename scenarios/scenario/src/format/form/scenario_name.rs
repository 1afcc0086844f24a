//! The name of a scenario. Unlike other names, nothing refers to it, so it can be that of a ticket.

use serde_json::{Value, json};

use super::{FromToml, Node, Reader};
use crate::format::validation::sanitize;

const CHARS_MAX: usize = 80;
const PUNCTUATION: &str = " -_.,:#+()";

#[derive(Debug, Clone)]
pub(crate) struct ScenarioName(pub(crate) String);

impl FromToml for ScenarioName {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = String::read(node, reader)?;
        let is_allowed = |it: char| it.is_alphanumeric() || PUNCTUATION.contains(it);
        if text.starts_with(char::is_alphanumeric)
            && text.chars().all(is_allowed)
            && text.chars().count() <= CHARS_MAX
        {
            return Some(Self(text.trim_end().to_owned()));
        }
        let message = format!(
            "`{}` is not a valid name: start with a letter or digit, and use at most {CHARS_MAX} letters, digits, spaces and {}",
            sanitize(&text),
            PUNCTUATION.trim_start()
        );
        reader.report(node, message, None);
        None
    }

    fn schema() -> Value {
        let pattern = "^[^ -/:-@\\[-`{-~][^!\"$%&'*/;-@\\[-^`{-~]*$";
        json!({ "type": "string", "maxLength": CHARS_MAX, "pattern": pattern })
    }
}
