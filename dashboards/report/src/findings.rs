//! Findings as each report lists them.

use results::diagnosis::{Finding, Incident};
use results::summary::finding_title;
use results::{Details, pluralize};
use serde_json::{Value, json};

use crate::text;

/// The title with a capital letter.
fn heading(finding: &Finding) -> String {
    let mut title = finding_title(finding);
    if let Some(first) = title.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    title
}

/// The table of incidents, and a list of the other findings. The incidents of 0.5.0 have no
/// columns, and are in the list.
pub(crate) fn for_html(details: &Details) -> Value {
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for incident in &details.incidents {
        match incident.cells_and_notes() {
            Some((cells, notes)) => rows.push(json!({"cells": cells, "notes": notes})),
            None => items.push(json!({"title": incident.when, "text": incident.text})),
        }
    }
    let others = details.findings.iter().filter(|it| !it.kind.is_incident());
    items.extend(others.map(|it| json!({"title": heading(it), "text": it.text})));
    json!({
        "columns": Incident::HEADINGS,
        "incidents": rows,
        "omitted": details.omitted_incidents,
        "others": items,
    })
}

/// A section with a numbered list, or nothing.
pub(crate) fn markdown(details: &Details) -> String {
    if details.findings.is_empty() {
        return String::new();
    }
    let items = (1_usize..).zip(&details.findings).map(|(number, finding)| {
        let text = text::markdown(&finding.text);
        format!("{number}. **{}.** {text}\n", heading(finding))
    });
    let omitted = match details.omitted_incidents {
        0 => String::new(),
        count => format!("\nAnd {}.\n", pluralize(count, "more incident")),
    };
    format!("\n## Findings\n\n{}{omitted}", items.collect::<String>())
}

/// One line for each finding.
pub(crate) fn plain(details: &Details) -> Vec<String> {
    let line = |it: &Finding| format!("finding ({}): {}", finding_title(it), it.text);
    details.findings.iter().map(line).collect()
}
