//! Generates the reference pages from the format's declarations: scenario keys (`docs/scenario.md`,
//! `loadgen reference`) and faults (`docs/faults.md`, `mock-portal fault kinds`).

mod fault_examples;
mod faults;
mod section_examples;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;

use serde_json::Value;

pub use self::faults::faults;
use self::section_examples::SECTION_EXAMPLES;
use crate::expect::outcomes::Outcomes;
use crate::format::form::FromToml as _;
use crate::format::raw;
use crate::format::short_forms::schema::is_rule;

const SCENARIO_INTRODUCTION: &str = include_str!("reference/scenario_intro.md.in");

/// The reference of all scenario keys, in Markdown.
pub fn scenario() -> String {
    let mut page = SCENARIO_INTRODUCTION.to_owned();
    let mut shared = SharedSections::default();
    describe(&mut page, &mut shared, "", &raw::Scenario::schema());
    for (key, values) in shared.value_lists {
        let meaning = |keyword: &String| Outcomes::description_of(keyword);
        let (documented, plain): (Vec<_>, Vec<_>) = values
            .into_iter()
            .partition(|keyword| meaning(keyword).is_some());
        start_section(&mut page, &format!("Values of `{key}`"));
        if documented.is_empty() {
            page.push('\n');
        } else {
            let rows = documented.iter().map(|keyword| {
                let help = meaning(keyword).unwrap_or_default();
                (format!("`{keyword}`"), format!("{help}."))
            });
            write_table(&mut page, "Value", rows.collect());
            page.push_str(
                "\nYou can also write an HTTP status from 200 to 599, such as `426`, or one of the portal's error codes. \
                 A code matches with any status.\nThe codes are ",
            );
        }
        let plain: Vec<String> = plain.iter().map(|keyword| format!("`{keyword}`")).collect();
        let _ = writeln!(page, "{}", plain.join(", "));
    }
    page
}

/// The maximum number of values listed next to their key. Longer lists appear once, at the end of
/// the page.
const INLINE_VALUES_MAX: usize = 12;

/// Content that is printed once and then referenced.
#[derive(Default)]
struct SharedSections {
    /// The value lists for the end of the page, each with the first key that uses it.
    value_lists: Vec<(String, Vec<String>)>,
    /// The fields of each table, with the first path that uses them.
    tables: Vec<(String, Value)>,
}

/// Documents the keys of a table, and then its nested tables.
fn describe(page: &mut String, shared: &mut SharedSections, path: &str, table: &Value) {
    let fields: Vec<_> = properties(table).collect();
    let title = if path.is_empty() { "Top level" } else { path };
    let rows = fields.iter().map(|(key, schema)| {
        // The short forms supply the default of `of`.
        let star = if is_required(table, key) && *key != "of" {
            " \\*"
        } else {
            ""
        };
        (
            format!("`{key}`{star}"),
            help(schema) + &allowed_values(shared, key, schema),
        )
    });
    start_section(page, title);
    write_table(page, "Key", rows.collect());
    for (key, schema) in fields {
        let path = match path {
            "" => key.clone(),
            path => format!("{path}.{key}"),
        };
        describe_nested(page, shared, &path, schema);
    }
}

/// Documents the value at `path` if it is a table, an array of tables or a choice.
fn describe_nested(page: &mut String, shared: &mut SharedSections, path: &str, schema: &Value) {
    let schema = element_of(schema);
    if is_rule(schema) {
        start_section(page, path);
        page.push_str("\nThe value is a fault rule. [The fault reference](faults.md) lists its keys and all faults.\n");
        return;
    }

    if schema["properties"].is_object() {
        if !refer_to_earlier(page, shared, path, &schema["properties"]) {
            describe(page, shared, path, schema);
        }
        return;
    }

    let is_table = |form: &&Value| form["properties"].is_object();
    let forms: Vec<&Value> = schema["oneOf"].as_array().into_iter().flatten().collect();
    if !forms.iter().any(&is_table) || refer_to_earlier(page, shared, path, &schema["oneOf"]) {
        return;
    }

    let rows = forms.iter().flat_map(|form| match form["const"].as_str() {
        Some(keyword) => vec![(format!("`\"{keyword}\"`"), help(form))],
        None => properties(form)
            .map(|(key, value)| (format!("`{key} = {}`", example(value)), help(value)))
            .collect(),
    });
    // The keys of a single table, such as a version range, can be combined.
    let is_choice = forms.iter().filter(|form| is_table(form)).count() > 1;
    start_section(page, path);
    write_table(
        page,
        if is_choice { "One of" } else { "Key" },
        rows.collect(),
    );

    for form in forms.into_iter().filter(is_table) {
        for (key, value) in properties(form) {
            describe_nested(page, shared, &format!("{path}.{key}"), value);
        }
    }
}

/// Lists the allowed values of an enum, or links to their list. Returns an empty string for other
/// types.
fn allowed_values(shared: &mut SharedSections, key: &str, schema: &Value) -> String {
    let schema = element_of(schema);
    if let Some(list) = allowed_values_inline(schema) {
        return list;
    }
    let values = keywords(schema);
    if values.is_empty() {
        return String::new();
    }
    let first = match shared
        .value_lists
        .iter()
        .find(|(_, known)| *known == values)
    {
        Some((first, _)) => first.clone(),
        None => {
            shared.value_lists.push((key.to_owned(), values));
            key.to_owned()
        }
    };
    format!(" See the [values of `{first}`](#values-of-{first}).")
}

/// Lists the allowed values of an enum. `None` for other types, and if the list is too long for a
/// table cell.
fn allowed_values_inline(schema: &Value) -> Option<String> {
    documented_values(schema).or_else(|| {
        let values = keywords(schema);
        let fits = (1..=INLINE_VALUES_MAX).contains(&values.len());
        fits.then(|| format!(" Values: `{}`.", values.join("`, `")))
    })
}

fn keywords(schema: &Value) -> Vec<String> {
    schema["enum"]
        .as_array()
        .or(schema["anyOf"][0]["enum"].as_array())
        .into_iter()
        .flatten()
        .filter_map(|keyword| keyword.as_str().map(str::to_owned))
        .collect()
}

/// Lists the values of an enum whose variants have their own help text.
fn documented_values(schema: &Value) -> Option<String> {
    let keywords: Option<Vec<String>> = schema["oneOf"]
        .as_array()?
        .iter()
        .map(|keyword| {
            Some(format!(
                "`{}`: {}",
                keyword["const"].as_str()?,
                help(keyword)
            ))
        })
        .collect();
    Some(format!(" {}", keywords?.join(" ")))
}

/// Writes the heading and the example of a section of the scenario reference.
fn start_section(page: &mut String, title: &str) {
    write_heading(page, title);
    for (_, example) in SECTION_EXAMPLES
        .iter()
        .filter(|(section, _)| *section == title)
    {
        write_toml(page, example);
    }
}

/// If an earlier table has the same `fields`, writes a section that refers to it, and returns true.
/// Otherwise remembers them.
fn refer_to_earlier(
    page: &mut String,
    shared: &mut SharedSections,
    path: &str,
    fields: &Value,
) -> bool {
    let Some((first, _)) = shared.tables.iter().find(|(_, known)| known == fields) else {
        shared.tables.push((path.to_owned(), fields.clone()));
        return false;
    };
    start_section(page, path);
    let anchor = first.replace('.', "");
    let _ = write!(
        page,
        "\nThe keys are the same as in [`{first}`](#{anchor}).\n"
    );
    true
}

/// The keys of a table, each with the schema of its value.
fn properties(table: &Value) -> impl Iterator<Item = (&String, &Value)> {
    table["properties"].as_object().into_iter().flatten()
}

fn is_required(table: &Value, key: &str) -> bool {
    let required = table["required"].as_array();
    required.is_some_and(|keys| keys.iter().any(|it| it == key))
}

/// The schema of an array's elements. Any other schema stays as it is.
fn element_of(schema: &Value) -> &Value {
    schema.get("items").unwrap_or(schema)
}

fn write_heading(page: &mut String, title: &str) {
    // Writing to a `String` cannot fail.
    let _ = write!(page, "\n## {title}\n");
}

fn write_toml(page: &mut String, text: &str) {
    let _ = write!(page, "\n```toml\n{text}\n```\n");
}

/// Writes a Markdown table of syntax and its help text.
fn write_table(page: &mut String, first_column: &str, rows: Vec<(String, String)>) {
    let _ = write!(page, "\n| {first_column} | Description |\n|---|---|\n");
    for (syntax, help) in rows {
        let _ = writeln!(page, "| {syntax} | {} |", help.replace('|', "\\|"));
    }
}

/// An example value for a schema.
fn example(schema: &Value) -> String {
    let schema = match &schema["oneOf"] {
        Value::Array(alternatives) => alternatives.first().unwrap_or(schema),
        _ => schema,
    };
    let kind = schema["type"].as_str().or(schema["type"][0].as_str());
    match (kind, schema["pattern"].as_str()) {
        (Some("integer"), _) => schema["minimum"].as_i64().unwrap_or(1).max(1).to_string(),
        (Some("number"), _) => "0.5".to_owned(),
        (Some("string"), Some(pattern)) if pattern.contains("|ms|") => "\"2s\"".to_owned(),
        (Some("string"), _) => "\"…\"".to_owned(),
        _ => match schema["const"].as_str().or(schema["enum"][0].as_str()) {
            Some(keyword) => format!("\"{keyword}\""),
            None => "…".to_owned(),
        },
    }
}

fn help(schema: &Value) -> String {
    let help = schema["description"].as_str().unwrap_or_default();
    help.replace("\n ", " ").replace('\n', " ")
}
