//! An editable scenario file, for commands that write scenarios.
//!
//! A draft is the file's tree of values. It is validated by rendering and parsing it, so a scenario
//! that ran is exactly the scenario that is written.

use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::format::form::leaf::{duration_text, read_duration};
use crate::format::form::syntax::BYTES_MAX;
use crate::format::parameters::Parameters;
use crate::format::short_forms::LongForm;
use crate::format::validation::ValidationErrors;
use crate::scenario::validated::Scenario;

/// A scenario file without its comments and layout. `Display` renders it as TOML.
#[derive(Debug, Clone, PartialEq)]
pub struct Draft(pub(crate) Value);

/// The keys that are rendered first, in this order. Others follow alphabetically.
const KEY_ORDER: &str = "name about seed duration warm_up invariants population portal timeline \
                         expect count at once kind version release fault when";

impl Draft {
    /// The value at a JSON pointer, for an edit in place.
    pub fn value_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        self.0.pointer_mut(pointer)
    }

    /// The draft of `scenario`, which was parsed from `source`, with its overrides and short forms
    /// written out. Parameters that are not yet filled in get their defaults.
    ///
    /// # Errors
    /// If `source` is not TOML.
    pub fn from_source(scenario: &Scenario, source: &str) -> Result<Self, toml::de::Error> {
        // Only a text that is no scenario has errors here, and `to_scenario` reports them.
        let parameters = Parameters::resolve(&scenario.name, source, &[]);
        let mut draft = Self::of_text(parameters.as_ref().map_or(source, Parameters::text))?;
        draft.set("seed", scenario.seed.into());
        draft.set("duration", duration_value(scenario.duration));
        for (index, population) in scenario.populations.iter().enumerate() {
            draft.set_count(index, population.count);
            if scenario.spec.tempo.is_some()
                && let Some(written) = draft.0.pointer_mut(&format!("/population/{index}"))
            {
                written["tempo"] = population.tempo.into();
            }
        }
        Ok(draft)
    }

    /// The draft of a file as it is written, apart from its short forms.
    pub(crate) fn of_text(text: &str) -> Result<Self, toml::de::Error> {
        let long = LongForm::of_scenario(text, BYTES_MAX);
        let tree: Map<String, Value> = toml::from_str(long.text().trim_start_matches('\u{feff}'))?;
        Ok(Self(Value::Object(tree)))
    }

    /// Validates the draft.
    ///
    /// # Errors
    /// If it is not a valid scenario.
    pub fn to_scenario(&self) -> Result<Scenario, ValidationErrors> {
        Scenario::parse("generated scenario", &self.to_string())
    }

    /// The value at a JSON pointer, such as `/portal/document`.
    pub fn get(&self, pointer: &str) -> Option<&Value> {
        self.0.pointer(pointer)
    }

    /// Sets a top-level key.
    pub fn set(&mut self, key: &str, value: Value) {
        self.0[key] = value;
    }

    /// Removes the key at a JSON pointer, if it exists.
    pub fn remove(&mut self, pointer: &str) {
        if let Some((parent, key)) = pointer.rsplit_once('/')
            && let Some(Value::Object(table)) = self.0.pointer_mut(parent)
        {
            table.remove(key);
        }
    }

    /// The total number of agents.
    pub fn agents(&self) -> u64 {
        self.list("population")
            .iter()
            .filter_map(|it| it["count"].as_u64())
            .sum()
    }

    /// The number of timeline entries.
    pub fn steps(&self) -> usize {
        self.list("timeline").len()
    }

    /// The duration of the run.
    pub fn duration(&self) -> Duration {
        duration_of(&self.0["duration"]).unwrap_or_default()
    }

    /// The entries of a top-level array.
    pub fn list(&self, key: &str) -> &[Value] {
        self.0[key].as_array().map_or(&[], Vec::as_slice)
    }

    /// Appends an entry to a top-level array, which need not exist.
    pub(crate) fn push(&mut self, key: &str, entry: Value) {
        let mut entries = self.list(key).to_vec();
        entries.push(entry);
        self.set(key, Value::Array(entries));
    }

    /// Keeps the entries of a top-level array for whose index and value `keep` is true.
    pub fn retain(&mut self, key: &str, keep: impl Fn(usize, &Value) -> bool) {
        let kept = self
            .list(key)
            .iter()
            .enumerate()
            .filter(|(index, entry)| keep(*index, entry));
        let kept = kept.map(|(_, entry)| entry.clone()).collect();
        self.set(key, Value::Array(kept));
    }

    /// Resizes a population. Its arrival stages keep their proportions.
    pub fn set_count(&mut self, index: usize, count: u64) {
        let Some(population) = self.0.pointer_mut(&format!("/population/{index}")) else {
            return;
        };
        let before = population["count"].as_u64().unwrap_or(count);
        population["count"] = count.into();
        if before != count
            && let Some(Value::Array(stages)) = population.pointer_mut("/arrival/stages")
        {
            for stage in stages.iter_mut().filter_map(Value::as_object_mut) {
                if let Some(agents) = stage.remove("count").and_then(|it| it.as_f64()) {
                    stage.insert("share".to_owned(), json!(agents / before as f64));
                }
            }
        }
    }
}

/// A duration as it is written in a scenario file.
pub fn duration_value(duration: Duration) -> Value {
    duration_text(duration).into()
}

pub fn duration_of(value: &Value) -> Option<Duration> {
    read_duration(value.as_str()?).ok()
}

impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_section = |key: &str| matches!(key, "population" | "portal" | "timeline" | "expect");
        let (sections, settings): (Vec<_>, Vec<_>) = entries(&self.0)
            .into_iter()
            .partition(|(key, _)| is_section(key));
        for (key, value) in settings {
            writeln!(f, "{key} = {}", inline(value))?;
        }
        for (key, section) in sections {
            let (header, tables) = match section {
                Value::Array(tables) => (format!("[[{key}]]"), tables.as_slice()),
                table => (format!("[{key}]"), std::slice::from_ref(table)),
            };
            for table in tables {
                writeln!(f, "\n{header}")?;
                for (key, value) in entries(table) {
                    match (key.as_str(), entries(value).as_slice()) {
                        ("do" | "once", [(kind, value)]) => {
                            writeln!(f, "{key}.{kind} = {}", inline(value))?;
                        }
                        _ => writeln!(f, "{key} = {}", inline(value))?,
                    }
                }
            }
        }
        Ok(())
    }
}

/// The entries of a table in rendering order, with their keys quoted where necessary.
fn entries(table: &Value) -> Vec<(String, &Value)> {
    let mut entries: Vec<_> = table.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|(key, _)| {
        let rank = KEY_ORDER.split(' ').position(|it| it == key.as_str());
        (rank.unwrap_or(usize::MAX), *key)
    });
    let is_bare = |char: char| char.is_ascii_alphanumeric() || "_-".contains(char);
    let render = |key: &str| {
        if !key.is_empty() && key.chars().all(is_bare) {
            key.to_owned()
        } else {
            quoted(key)
        }
    };
    entries
        .into_iter()
        .map(|(key, value)| (render(key), value))
        .collect()
}

/// A TOML basic string. It has the escapes of JSON, and must also escape DEL.
pub(super) fn quoted(text: &str) -> String {
    Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}

fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(inline).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(table) if !table.is_empty() => {
            let entries = entries(value)
                .into_iter()
                .map(|(key, value)| format!("{key} = {}", inline(value)));
            format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::run_spec::RunSpec;

    #[test]
    fn shipped_scenarios_survive_rendering_with_their_overrides() {
        for shipped in crate::shipped::current::shipped() {
            let overrides = RunSpec {
                agents: Some(200),
                seed: Some(9),
                ..RunSpec::default()
            };
            let scenario = Scenario::parse_with(shipped.name, shipped.text, overrides).unwrap();
            let draft = Draft::from_source(&scenario, shipped.text).unwrap();
            let mut rendered = Scenario {
                text: scenario.text.clone(),
                spec: scenario.spec.clone(),
                ..draft.to_scenario().unwrap()
            };
            // An expectation records the fleet size in the file, which is now the overridden one.
            for (new, old) in rendered.expect.iter_mut().zip(&scenario.expect) {
                new.agents = old.agents;
            }
            assert_eq!(rendered, scenario, "{draft}");
        }
    }

    #[test]
    fn unusual_keys_and_strings_are_escaped() {
        let tree = json!({"about": "a\n\"b\"\u{7f}\u{1b}", "portal": {"a b": {"": [1, 0.5, {}]}}});
        let text = Draft(tree.clone()).to_string();
        assert_eq!(toml::from_str::<Value>(&text).unwrap(), tree, "{text}");
    }
}
