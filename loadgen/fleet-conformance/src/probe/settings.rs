//! A dialect as the keys of its file, so that it can be edited, compared and written.

use std::collections::BTreeMap;

use protocol::dialect::{Dialect, Message};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

/// The key in `[fields.*]` for the object that wraps a whole message.
pub(super) const ROOT: &str = ".";

/// All keys of a valid dialect file.
#[derive(Clone)]
pub(super) struct Settings(Value);

struct ChangedSetting<'a> {
    /// The names of the enclosing tables, and then that of the setting.
    key: Vec<&'a str>,
    value: &'a Value,
    old: Option<&'a Value>,
}

impl Settings {
    pub(super) fn of(dialect: &Dialect) -> Self {
        Self(json!(dialect))
    }

    pub(super) fn dialect(&self) -> Dialect {
        Dialect::deserialize(&self.0).expect("`with` keeps the settings valid")
    }

    /// A copy with `value` at the nested `key`, or `None` if the result is not a valid dialect.
    pub(super) fn with(&self, key: &[&str], value: impl Into<Value>) -> Option<Self> {
        let mut file = self.0.clone();
        *key.iter().fold(&mut file, |table, name| &mut table[*name]) = value.into();
        Dialect::deserialize(&file).ok().map(|_| Self(file))
    }

    /// A copy for each of the `values` that is valid for a top-level `key`.
    pub(super) fn with_each(&self, key: &str, values: &[&str]) -> Vec<Self> {
        let copies = values.iter().filter_map(|value| self.with(&[key], *value));
        copies.collect()
    }

    /// The portal's path of the field at a canonical path, or of the [`ROOT`].
    pub(super) fn wire_path(&self, message: Message, path: &str) -> String {
        if let Some(renamed) = self.renamed(message, path) {
            return renamed.to_owned();
        }
        if path == ROOT {
            return String::new();
        }
        let (parent, name) = self.split(message, path);
        if self.is_camel_case() {
            join(&parent, &camel_case(name))
        } else {
            join(&parent, name)
        }
    }

    pub(super) fn is_camel_case(&self) -> bool {
        self.0["field_naming"] == "camelCase"
    }

    pub(super) fn renamed(&self, message: Message, path: &str) -> Option<&str> {
        self.0["fields"][message.name()][path].as_str()
    }

    /// The portal's path of a field's parent, and the field's canonical name.
    pub(super) fn split<'a>(&self, message: Message, path: &'a str) -> (String, &'a str) {
        let (parent, name) = path.rsplit_once('.').unwrap_or((ROOT, path));
        let parent = match parent.strip_suffix("[]") {
            Some(list) => self.wire_path(message, list) + "[]",
            None => self.wire_path(message, parent),
        };
        (parent, name)
    }

    /// Each setting with its nested key.
    fn flat(&self) -> BTreeMap<Vec<&str>, &Value> {
        fn add<'a>(key: &[&'a str], value: &'a Value, all: &mut BTreeMap<Vec<&'a str>, &'a Value>) {
            match value
                .as_object()
                .filter(|it| key != ["sealed_form"] && (key.len() < 2 || !it.is_empty()))
            {
                Some(table) => table
                    .iter()
                    .for_each(|(name, value)| add(&[key, &[name]].concat(), value, all)),
                None => drop(all.insert(key.to_vec(), value)),
            }
        }
        let mut all = BTreeMap::new();
        add(&[], &self.0, &mut all);
        all
    }

    /// Each setting that differs from `before`.
    fn changed<'a>(&'a self, before: &'a Self) -> Vec<ChangedSetting<'a>> {
        let old = before.flat();
        let all = self.flat().into_iter().map(|(key, value)| {
            let old = old.get(&key).copied();
            ChangedSetting { key, value, old }
        });
        all.filter(|setting| Some(setting.value) != setting.old)
            .collect()
    }

    /// `key = value` for each setting that differs from `before`.
    pub(super) fn changes(&self, before: &Self) -> Vec<String> {
        self.changed(before)
            .into_iter()
            .map(|setting| format!("{} = {}", dotted(&setting.key), setting.value))
            .collect()
    }

    /// Like [`Self::changes`], but also shows the old values.
    pub(super) fn differences(&self, before: &Self) -> Vec<String> {
        let describe = |ChangedSetting { key, value, old }: ChangedSetting<'_>| {
            let old = old.map(|it| format!(", not {it}")).unwrap_or_default();
            format!("{} is {value}{old}", dotted(&key))
        };
        self.changed(before).into_iter().map(describe).collect()
    }

    /// A dialect file with the settings that differ from the default.
    pub(super) fn to_toml(&self) -> String {
        let default = Self::of(&Dialect::default());
        let mut file = Value::Object(Map::new());
        for ChangedSetting { key, value, .. } in self.changed(&default) {
            *key.iter().fold(&mut file, |table, name| &mut table[*name]) = value.clone();
        }
        toml::to_string(&file).expect("settings are strings, lists and tables")
    }
}

pub(super) fn join(parent: &str, name: &str) -> String {
    match parent {
        "" => name.to_owned(),
        _ => format!("{parent}.{name}"),
    }
}

pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        let mut letters = word.chars();
        let initial = letters.next().map(|it| it.to_ascii_uppercase());
        name + &initial.into_iter().chain(letters).collect::<String>()
    })
}

pub(super) fn dotted(key: &[&str]) -> String {
    let quoted = key.iter().map(|name| {
        if name.contains(|it: char| !it.is_ascii_alphanumeric() && !"_-".contains(it)) {
            format!("{name:?}")
        } else {
            (*name).to_owned()
        }
    });
    quoted.collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposed_file_preserves_configured_settings() {
        let configured = r#"
            header_signature = "X-Sig"
            signed_string = "{timestamp}\n{method}\n{path}\n{body}"
            sealed_form = { alg = "x25519", box = "{box}" }
            paths.sync = "/heartbeat"
            fields.sync_response."desired.addons[].name" = "desired.addons[].slug"
        "#;
        let configured = Settings::of(&toml::from_str(configured).unwrap());
        let detected = configured
            .with(&["success_statuses", "enroll"], [201])
            .unwrap();
        assert_eq!(
            detected.differences(&configured),
            ["success_statuses.enroll is [201]"]
        );
        let text = detected.to_toml();
        assert_eq!(
            toml::from_str::<Dialect>(&text).unwrap(),
            detected.dialect()
        );
        assert!(!text.contains("base_path"), "{text}");
    }
}
