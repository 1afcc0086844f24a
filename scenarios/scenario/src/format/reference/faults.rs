//! The fault reference: `docs/faults.md` and `mock-portal fault kinds`.

use std::fmt::Write as _;

use protocol::problem::ProblemCode;
use serde_json::Value;

use super::fault_examples::{FAULT_EXAMPLES, FaultExample};
use super::{
    allowed_values_inline, example, help, is_required, properties, write_heading, write_table,
    write_toml,
};
use crate::fault::catalog::Fault;
use crate::fault::rule::{FaultRule, Injection, When};
use crate::format::form::FromToml as _;
use crate::format::short_forms::notation::Notation;

const INTRODUCTION: &str = include_str!("faults_intro.md.in");

const KINDS_INTRODUCTION: &str = "Each fault has an example for a scenario. If the mock portal can inject the fault, the same rule follows as a command. \
A fault without a command\nhappens on a simulated node, so it works only in a scenario. IDs such as WIRE-2 refer to the [rules](rules.md).";

/// The reference of all faults, in Markdown.
pub fn faults() -> String {
    let mut page = INTRODUCTION.to_owned();
    write_heading(&mut page, "A rule");
    write_table(&mut page, "Key", field_rows(&FaultRule::schema()));

    write_heading(&mut page, "Selection: `when`");
    page.push_str("\nA rule triggers only if all of the keys in its `when` match.\n");
    write_table(&mut page, "Key", field_rows(&When::schema()));

    write_heading(&mut page, "Fault kinds: `fault`");
    let _ = write!(page, "\n{KINDS_INTRODUCTION}\n");
    for (name, schema) in kinds(&Fault::schema()) {
        write_fault(&mut page, name, schema);
    }

    write_heading(&mut page, "Codes of `problem`");
    let codes = ProblemCode::ALL
        .iter()
        .map(|code| (format!("`{code}`"), format!("Status {}.", code.status())));
    write_table(&mut page, "Code", codes.collect());
    page
}

/// The name and the schema of each alternative of a choice.
pub(super) fn kinds(choice: &Value) -> Vec<(&str, &Value)> {
    let mut kinds = Vec::new();
    for form in choice["oneOf"].as_array().into_iter().flatten() {
        kinds.extend(form["const"].as_str().map(|keyword| (keyword, form)));
        kinds.extend(properties(form).map(|(key, value)| (key.as_str(), value)));
    }
    kinds
}

fn write_fault(page: &mut String, name: &str, schema: &Value) {
    let _ = write!(page, "\n### `{name}`\n\n{}\n", help(schema));
    for example in FAULT_EXAMPLES.iter().filter(|it| it.fault == name) {
        write_toml(page, &example.scenario_text());
        if let Some(command) = example.command() {
            let _ = write!(page, "\n```console\n$ {command}\n```\n");
        }
    }
    if schema["properties"].is_object() {
        write_table(page, "Key", field_rows(schema));
        return;
    }
    let rows: Vec<_> = values(name, schema)
        .into_iter()
        .map(|(value, help)| (format!("`{value}`"), help))
        .collect();
    if !rows.is_empty() {
        write_table(page, "Value", rows);
    }
}

/// The documented values of a fault, such as `reset = { byte = 1 }`, with their help text.
pub(super) fn values(name: &str, schema: &Value) -> Vec<(String, String)> {
    let with_syntax = |(key, form): (&str, &Value)| {
        let value = if form["const"].is_string() {
            format!("\"{key}\"")
        } else {
            format!("{{ {key} = {} }}", example(form))
        };
        (format!("{name} = {value}"), help(form))
    };
    kinds(schema).into_iter().map(with_syntax).collect()
}

/// The keys of a table with their help text.
fn field_rows(table: &Value) -> Vec<(String, String)> {
    let row = |(key, schema): (&String, &Value)| {
        let is_required = is_required(table, key);
        let prefix = if is_required { "Required. " } else { "" };
        let values = allowed_values_inline(schema).unwrap_or_default();
        (
            format!("`{key}`"),
            format!("{prefix}{}{values}", help(schema)),
        )
    };
    properties(table).map(row).collect()
}

impl FaultExample {
    /// The rule as an inline TOML table.
    fn rule(&self) -> String {
        format!("{{ name = \"{}\", {} }}", self.rule_name, self.keys)
    }

    /// `None` if the example is invalid, which a test rules out.
    pub(super) fn parse(&self) -> Option<Injection> {
        let document: Value = toml::from_str(&format!("rule = {}", self.rule())).ok()?;
        Injection::from_json(&document["rule"]).ok()
    }

    fn scenario_text(&self) -> String {
        let step = format!("[[timeline]]\nat = \"30s\"\ndo.inject = {}", self.rule());
        match self.setup {
            Some(setup) => format!("{step}\n\n# Gives the fault something to affect.\n{setup}"),
            None => step,
        }
    }

    /// `None` if the mock portal cannot inject the fault.
    pub(super) fn command(&self) -> Option<String> {
        if self.parse()?.rule.fault.site().is_at_node() {
            return None;
        }
        let arguments = Notation::CommandLine.show(self.keys);
        Some(format!(
            "mock-portal fault add {} {arguments}",
            self.rule_name
        ))
    }
}
