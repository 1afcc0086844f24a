//! Generates the list of invariants in `docs/rules.md`, and checks that it is current.

use std::fs;

use results::invariant::{Invariant, Scope};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/rules.md");
const MARKER: &str =
    "<!-- The rest is generated from results/src/judging/invariant/table.rs. -->\n";

fn tables() -> String {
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

#[test]
#[expect(clippy::disallowed_methods, reason = "a test cannot take options")]
fn page_is_up_to_date() {
    let page = fs::read_to_string(PAGE).unwrap();
    let current = [page.split_once(MARKER).unwrap().0, MARKER, &tables()].concat();
    match std::env::var_os("UPDATE_PAGE") {
        Some(_) => fs::write(PAGE, current).unwrap(),
        None => assert!(
            page == current,
            "docs/rules.md is out of date: UPDATE_PAGE=1 cargo test --workspace --test files invariants_page"
        ),
    }
}
