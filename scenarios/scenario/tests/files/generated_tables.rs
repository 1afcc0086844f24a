//! Generates the manual's tables of invariants, result fields and metrics, and checks that they are
//! current.

use std::fs;

use results::RunResult;
use results::catalogue::Metric;
use results::invariant::{Invariant, Scope};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");
const END: &str = "\n<!-- End of the generated table. -->";

fn invariants() -> String {
    let mut text = String::new();
    let mut previous = None;
    let mut invariants = Invariant::ALL;
    invariants.sort_by_key(|it| it.definition().scope as u8);
    for invariant in invariants {
        let row = invariant.definition();
        if previous.replace(row.scope) != Some(row.scope) {
            let heading = match row.scope {
                Scope::Agent => "Any agent",
                Scope::Node => "Agents on simulated nodes",
                Scope::Process => "Agent processes",
                Scope::Portal => "The portal",
            };
            text += &format!(
                "\n### {heading}\n\n| Name and number | Meaning | Needs |\n|---|---|---|\n"
            );
        }
        let number = invariant.number();
        let needs = row.needs.text();
        text += &format!("| `{invariant}` ({number}) | {} | {needs} |\n", row.meaning);
    }
    text
}

fn result_fields() -> String {
    let mut text = "\n| Field | Content |\n|---|---|\n".to_owned();
    let schema = RunResult::schema();
    let fields = schema.as_value()["properties"].as_object();
    for (name, field) in fields.expect("a result is an object") {
        let description = field["description"].as_str();
        let description = description
            .expect("each field has a comment")
            .replace('\n', " ");
        text += &format!("| `{name}` | {description} |\n");
    }
    text
}

fn metrics() -> String {
    let mut text = "\n| Metric | Labels | Meaning |\n|---|---|---|\n".to_owned();
    for metric in Metric::ALL {
        let labels = metric.dimensions().iter().map(|it| format!("`{it}`"));
        let labels = labels.collect::<Vec<_>>().join(", ");
        text += &format!("| `{metric}` | {labels} | {} |\n", metric.help());
    }
    text
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test cannot take options")]
fn tables_are_up_to_date() {
    for (name, source, table) in [
        ("rules.md", "the table of invariants", invariants()),
        ("formats.md", "the result's schema", result_fields()),
        ("formats.md", "the metric catalogue", metrics()),
    ] {
        let path = format!("{DOCS}/{name}");
        let page = fs::read_to_string(&path).unwrap();
        let start = format!("<!-- Generated from {source}. -->\n");
        let (before, rest) = page.split_once(&start).unwrap();
        let (stored, after) = rest.split_once(END).unwrap();
        match std::env::var_os("UPDATE_PAGE") {
            Some(_) => fs::write(path, [before, &start, &table, END, after].concat()).unwrap(),
            None => assert!(
                stored == table,
                "docs/{name} is out of date: UPDATE_PAGE=1 cargo test --workspace --test files generated_tables"
            ),
        }
    }
}
