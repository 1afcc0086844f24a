//! Reads and edits one of k3s's configuration files.
//!
//! Like k3s (`pkg/configfilearg`), this reads only the first YAML document, and accepts repeated
//! keys. Both parsers are ports of libyaml, which accepts more than YAML 1.2 does. Edits keep the
//! text of other settings, because k3s reads `0644` and `"0644"` differently.

use std::collections::BTreeMap;
use std::mem;

use libyaml_safer::{Event, EventData, Parser, STR_TAG, ScalarStyle};
use serde_json::Value;
use zeroize::Zeroizing;

use super::flags::{flag_of, is_list};

const BOM: char = '\u{feff}';
/// Protects the stack. The values of k3s's flags have one level at most.
const DEPTH_MAX: usize = 32;

/// The messages omit the parser's own, which can quote a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::host) enum SyntaxError {
    #[error("line {0} is not valid YAML")]
    Line(usize),
    #[error("expected `key: value` lines")]
    Shape,
    #[error("the text is not UTF-8")]
    Encoding,
    #[error("the text has control characters")]
    Control,
}

/// A YAML value, with its aliases expanded.
#[derive(Clone, PartialEq)]
pub(super) enum Yaml {
    /// A scalar without quotes, whose text decides its type.
    Plain(String),
    Quoted(String),
    List(Vec<Yaml>),
    /// No flag of k3s takes a mapping. Keys and values alternate.
    Mapping(Vec<Yaml>),
}

impl From<&Value> for Yaml {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => Self::Plain(value.to_string()),
            Value::String(text) => Self::Quoted(text.clone()),
            Value::Array(items) => Self::List(items.iter().map(Self::from).collect()),
            Value::Object(fields) => {
                let pairs = fields
                    .iter()
                    .flat_map(|(key, value)| [Self::Quoted(key.clone()), value.into()]);
                Self::Mapping(pairs.collect())
            }
        }
    }
}

impl Yaml {
    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Plain(text) if text.is_empty() => Value::Null,
            Self::Plain(text) => match serde_saphyr::from_str(text) {
                Ok(typed @ (Value::Null | Value::Bool(_) | Value::Number(_))) => typed,
                _ => text.as_str().into(),
            },
            Self::Quoted(text) => text.as_str().into(),
            Self::List(items) => items.iter().map(Self::to_json).collect(),
            Self::Mapping(items) => {
                let (pairs, _) = items.as_chunks();
                let fields = pairs
                    .iter()
                    .map(|[key, value]| (key.text(), value.to_json()));
                fields.collect()
            }
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Plain(text) | Self::Quoted(text) => text.clone(),
            Self::List(_) | Self::Mapping(_) => self.to_json().to_string(),
        }
    }

    /// The value on one line. JSON is valid YAML.
    fn inline(&self) -> String {
        match self {
            Self::Plain(text) => text.clone(),
            Self::Quoted(_) | Self::List(_) | Self::Mapping(_) => self.to_json().to_string(),
        }
    }
}

struct Setting {
    key: String,
    value: Yaml,
    /// Its lines in the file. `None` for a new setting.
    text: Option<String>,
    /// The comments and blank lines that follow it.
    comments: String,
}

impl Setting {
    fn render(&self) -> String {
        let is_word = |c: char| c.is_ascii_alphanumeric() || "-+".contains(c);
        let key = if !self.key.is_empty() && self.key.chars().all(is_word) {
            self.key.clone()
        } else {
            Value::from(self.key.as_str()).to_string()
        };
        match &self.value {
            // Between brackets, a comma would split a plain scalar.
            Yaml::List(items) if !items.is_empty() => {
                let items = items.iter().map(|item| format!("\n  - {}", item.inline()));
                format!("{key}:{}\n", items.collect::<String>())
            }
            value => format!("{key}: {}\n", value.inline()),
        }
    }
}

#[derive(Default)]
pub(super) struct Document {
    /// The text before the first setting.
    head: String,
    settings: Vec<Setting>,
    /// The text from the end of the first YAML document on.
    tail: String,
}

impl Document {
    pub(super) fn parse(text: &str) -> Result<Self, SyntaxError> {
        let body = text.trim_start_matches(BOM);
        let entries = read_entries(body)?;

        let lines: Vec<&str> = body.split_inclusive('\n').collect();
        let lines_in = |range| lines.get(range).unwrap_or_default();
        let is_end_marker = |line: &&str| line.starts_with("---") || line.starts_with("...");
        let last_start = entries.last().map_or(lines.len(), |entry| entry.line_index);
        let last_lines = lines_in(last_start..lines.len()).iter();
        let mut end = last_start + last_lines.take_while(|line| !is_end_marker(line)).count();
        let tail = lines_in(end..lines.len()).concat();

        let mut settings = Vec::new();
        for entry in entries.into_iter().rev() {
            let own = lines_in(entry.line_index..end);
            let comments = own.iter().rev().take_while(|line| is_comment(line)).count();
            let (content, comments) = own.split_at(own.len() - comments);
            settings.push(Setting {
                key: entry.key,
                value: entry.value,
                text: Some(content.concat()),
                comments: comments.concat(),
            });
            end = entry.line_index;
        }
        settings.reverse();

        let bom = text.strip_suffix(body).unwrap_or_default();
        Ok(Self {
            head: [bom, &lines_in(0..end).concat()].concat(),
            settings,
            tail,
        })
    }

    /// The keys as they are written, with their values.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, &Yaml)> {
        self.settings
            .iter()
            .map(|setting| (setting.key.as_str(), &setting.value))
    }

    /// Removes the matching keys and returns them. The comments around them stay.
    pub(super) fn remove(&mut self, matches: impl Fn(&str) -> bool) -> Vec<String> {
        let mut removed = Vec::new();
        for setting in mem::take(&mut self.settings) {
            if !matches(&setting.key) {
                self.settings.push(setting);
                continue;
            }
            let previous = self.settings.last_mut();
            let comments = previous.map_or(&mut self.head, |previous| &mut previous.comments);
            comments.push_str(&setting.comments);
            removed.push(setting.key);
        }
        removed
    }

    /// Sets a key in place of every other spelling of it, and returns whether that is a change. A
    /// `key+` stays behind a list, which it extends. Setting `key+` leaves `key` alone.
    pub(super) fn set(&mut self, key: &str, value: Yaml) -> bool {
        let flag = flag_of(key);
        let is_related =
            |other: &str| other == key || (!key.ends_with('+') && flag_of(other) == flag);
        let is_list = is_list(&flag) || matches!(value, Yaml::List(_));
        let is_extension = |other: &str| is_list && other != key && other.ends_with('+');
        let is_replaced = |other: &str| is_related(other) && !is_extension(other);

        let replaced = self.entries().filter(|(other, _)| is_replaced(other));
        let replaced = replaced.map(|(other, current)| (other, current.to_json()));
        if replaced.eq([(key, value.to_json())]) {
            return false;
        }

        let first = self.entries().position(|(other, _)| is_related(other));
        let mut rest = Self {
            settings: self
                .settings
                .split_off(first.unwrap_or(self.settings.len())),
            ..Self::default()
        };
        rest.remove(is_replaced);
        self.settings.push(Setting {
            key: key.to_owned(),
            value,
            text: None,
            comments: rest.head,
        });
        self.settings.append(&mut rest.settings);
        true
    }

    /// The file's new text. If its layout cannot be edited line by line, as in JSON, all settings
    /// are written again without the comments.
    pub(super) fn text(&self) -> String {
        let edited = self.edited_text();
        let has_same_settings = |parsed: Self| parsed.rendered_text() == self.rendered_text();
        if Self::parse(&edited).is_ok_and(has_same_settings) {
            edited
        } else {
            self.rendered_text()
        }
    }

    fn rendered_text(&self) -> String {
        self.settings.iter().map(Setting::render).collect()
    }

    fn edited_text(&self) -> String {
        let mut original = self.settings.iter().filter_map(|it| it.text.as_deref());
        let model = original.next().unwrap_or_default();
        let indent = " ".repeat(model.len() - model.trim_start_matches(' ').len());
        let newline = if model.ends_with("\r\n") {
            "\r\n"
        } else {
            "\n"
        };

        let mut text = self.head.clone();
        for setting in &self.settings {
            if !text.trim_start_matches(BOM).is_empty() && !text.ends_with('\n') {
                text.push_str(newline);
            }
            match &setting.text {
                Some(original) => text.push_str(original),
                None => {
                    for line in setting.render().lines() {
                        text.extend([indent.as_str(), line, newline]);
                    }
                }
            }
            text.push_str(&setting.comments);
        }
        text + &self.tail
    }
}

/// Blank lines count too.
fn is_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#')
}

/// A key of the top-level mapping.
struct Entry {
    key: String,
    value: Yaml,
    line_index: usize,
}

fn read_entries(text: &str) -> Result<Vec<Entry>, SyntaxError> {
    // libyaml-safer 0.3 panics at a block scalar without a final line break, and at a tag that a
    // comma follows. `@` is an error wherever `!` would start a tag, and is text elsewhere.
    let text = Zeroizing::new(format!("{text}\n"));
    let words = text.split_inclusive([' ', '\t', '\r', '\n']);
    let probe = words.map(|word| match word.rsplit_once(',') {
        Some((before, after)) => format!("{},{after}", before.replace('!', "@")),
        None => word.to_owned(),
    });
    let probe = Zeroizing::new(probe.collect::<String>());
    if probe != text {
        Reader::new(&probe).entries()?;
    }
    Reader::new(&text).entries()
}

/// Builds values from the parser's events.
struct Reader<'a> {
    parser: Parser<&'a [u8]>,
    anchors: BTreeMap<String, Yaml>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        let mut parser = Parser::new();
        parser.set_input(text.as_bytes());
        Self {
            parser,
            anchors: BTreeMap::new(),
        }
    }

    fn entries(mut self) -> Result<Vec<Entry>, SyntaxError> {
        let first = self.next_event()?;
        match first.data {
            EventData::MappingStart { .. } => {}
            EventData::StreamEnd => return Ok(Vec::new()),
            _ if self.value(first, 0)?.to_json().is_null() => return Ok(Vec::new()),
            _ => return Err(SyntaxError::Shape),
        }

        let mut entries = Vec::new();
        loop {
            let event = self.next_event()?;
            if event.data == EventData::MappingEnd {
                return Ok(entries);
            }
            let line_index = event.start_mark.line as usize;
            let key = self.value(event, 0)?.text();
            let event = self.next_event()?;
            entries.push(Entry {
                key,
                value: self.value(event, 0)?,
                line_index,
            });
        }
    }

    fn next_event(&mut self) -> Result<Event, SyntaxError> {
        loop {
            let event = self.parser.parse().map_err(|error| {
                let line = error.problem_mark().map(|mark| mark.line as usize + 1);
                line.map_or(SyntaxError::Control, SyntaxError::Line)
            })?;
            match event.data {
                EventData::StreamStart { .. } | EventData::DocumentStart { .. } => {}
                _ => return Ok(event),
            }
        }
    }

    /// Reads the value that starts with `first`.
    fn value(&mut self, first: Event, depth: usize) -> Result<Yaml, SyntaxError> {
        let invalid = SyntaxError::Line(first.start_mark.line as usize + 1);
        let (value, anchor) = match first.data {
            EventData::Alias { anchor } => {
                return self.anchors.get(&anchor).cloned().ok_or(invalid);
            }
            EventData::Scalar {
                value,
                style,
                anchor,
                tag,
                ..
            } => {
                let is_string = style != ScalarStyle::Plain
                    || value.contains('\n')
                    || tag.as_deref() == Some(STR_TAG);
                let scalar = if is_string { Yaml::Quoted } else { Yaml::Plain };
                (scalar(value), anchor)
            }
            EventData::SequenceStart { anchor, .. } if depth < DEPTH_MAX => {
                (Yaml::List(self.items(depth + 1)?), anchor)
            }
            EventData::MappingStart { anchor, .. } if depth < DEPTH_MAX => {
                (Yaml::Mapping(self.items(depth + 1)?), anchor)
            }
            _ => return Err(invalid),
        };
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    /// Reads up to the end of the current list or mapping.
    fn items(&mut self, depth: usize) -> Result<Vec<Yaml>, SyntaxError> {
        let mut items = Vec::new();
        loop {
            let event = self.next_event()?;
            match event.data {
                EventData::SequenceEnd | EventData::MappingEnd => return Ok(items),
                _ => items.push(self.value(event, depth)?),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with(text: &str, key: &str, value: &Value) -> String {
        let mut document = Document::parse(text).unwrap();
        document.set(key, value.into());
        document.text()
    }

    // rule FILE-9
    #[test]
    fn setting_a_key_keeps_the_rest_of_the_file() {
        for (text, expected) in [
            ("", "NEW\n"),
            ("# only this", "# only this\nNEW\n"),
            ("---\n", "---\nNEW\n"),
            ("debug: true", "debug: true\nNEW\n"),
            ("a:\nb: ~\n", "a:\nb: ~\nNEW\n"),
            ("# a\n\"token\": old\n# b\nb: 1\n", "# a\nNEW\n# b\nb: 1\n"),
            ("token: >-\n  old\n\nb: 1 # c\n", "NEW\n\nb: 1 # c\n"),
            ("t: a\nb: 1\ntoken+:\n# c\n- d\n", "NEW\nb: 1\n"),
            ("a: 0644\na: 1.10\n", "a: 0644\na: 1.10\nNEW\n"),
            (
                "a: |\n  token: x\n  # y\n",
                "a: |\n  token: x\n  # y\nNEW\n",
            ),
            ("a: [\nb, # c\n]\n", "a: [\nb, # c\n]\nNEW\n"),
            ("\u{feff}a: é\r\n", "\u{feff}a: é\r\nNEW\r\n"),
            ("\u{feff}token: old\n", "\u{feff}NEW\n"),
            ("  a: 1\n", "  a: 1\n  NEW\n"),
            ("---\na: 1\n...\n", "---\na: 1\nNEW\n...\n"),
            ("a: 1\n---\ntoken: b\n", "a: 1\nNEW\n---\ntoken: b\n"),
            ("token: new # same\n", "token: new # same\n"),
        ] {
            let expected = expected.replace("NEW", "token: \"new\"");
            assert_eq!(with(text, "token", &json!("new")), expected, "{text:?}");
        }
    }

    #[test]
    fn layout_that_cannot_be_edited_keeps_the_text_of_its_scalars() {
        for (text, expected) in [
            ("{}", "NEW\n"),
            ("null\n", "NEW\n"),
            (
                r#"{"a": [1.10, "b,c"], "token": "old", d: 0644, e: '0644', f: !!str 1}"#,
                "a:\n  - 1.10\n  - \"b,c\"\nNEW\nd: 0644\ne: \"0644\"\nf: \"1\"\n",
            ),
            ("{\n  \"a\": 1\n}\n", "a: 1\nNEW\n"),
            (
                "token: &t old\nagent-token: *t\n",
                "NEW\nagent-token: old\n",
            ),
            ("a: 1\rtoken: old\rb: 2\r", "a: 1\nNEW\nb: 2\n"),
        ] {
            let expected = expected.replace("NEW", "token: \"new\"");
            assert_eq!(with(text, "token", &json!("new")), expected, "{text:?}");
        }
    }

    #[test]
    fn appending_key_extends_a_list_once() {
        for (text, key, expected) in [
            ("a+: [own]\n", "a", "a:\n  - 1\na+: [own]\n"),
            ("a: [old]\na+: [own]\n", "a", "a:\n  - 1\na+: [own]\n"),
            ("a: [own]\n", "a+", "a: [own]\na+:\n  - 1\n"),
        ] {
            assert_eq!(with(text, key, &json!([1])), expected);
            assert_eq!(with(expected, key, &json!([1])), expected);
        }
    }

    #[test]
    fn appending_key_extends_a_single_value_of_a_list_flag() {
        let text = with("tls-san+: [own]\n", "tls-san", &json!("portal"));
        assert_eq!(text, "tls-san: \"portal\"\ntls-san+: [own]\n");
    }

    /// The agents abort at a panic.
    #[test]
    fn parser_does_not_panic_on_typos() {
        let text =
            "%YAML 1.1\n---\na: [b, \"c\\x41\", {d: e}]\nf: &g !!str 'h'\ni:\n- *g\nj: |\n  k";
        for at in 0..=text.len() {
            let (before, after) = text.split_at(at);
            assert!(Document::parse(before).is_ok() || at < text.len());
            for mistake in " \t\r\n#:-[]{},\"'!&*|>%@?\\<é\0\u{85}\u{2028}\u{feff}".chars() {
                if let Ok(document) = Document::parse(&format!("{before}{mistake}{after}")) {
                    Document::parse(&document.text()).unwrap();
                }
            }
        }
    }

    #[test]
    fn invalid_file_is_an_error() {
        for (text, expected) in [
            ("a: 1\nb: c: d\n", SyntaxError::Line(2)),
            ("a: 1\nb: *absent\n", SyntaxError::Line(2)),
            ("a: 1\n- b\n", SyntaxError::Line(2)),
            ("token=secret\n", SyntaxError::Shape),
            ("- a\n", SyntaxError::Shape),
            ("a: 1\nb: [!c, d]\n", SyntaxError::Line(2)),
            ("a: \u{1b}\n", SyntaxError::Control),
            (&format!("a: {}", "[".repeat(10_000)), SyntaxError::Line(1)),
        ] {
            assert_eq!(Document::parse(text).err(), Some(expected), "{text:?}");
        }
    }
}
