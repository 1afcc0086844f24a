//! The incidents as a table for the terminal.

use agent_drive::secrets::scrub;
use record::internal::{Details, INCIDENTS_SHOWN, Incident, pluralize};
use record::summary::compact::WIDTH;

use super::{INDENT, wrap};
use crate::output::one_line;

const COLUMNS: usize = Incident::HEADINGS.len();
/// How readily each column is wrapped. Words suffer less from that than times and counts.
const WRAP_WEIGHTS: [usize; COLUMNS] = [2, 1, 3, 1, 3, 4];
const GAP: &str = "  ";
const NOTE_INDENT: &str = "    ";
/// The widest column of times beside the paragraphs of 0.5.0.
const TIMES_WIDTH_MAX: usize = 40;

type Cells = [String; COLUMNS];

pub(super) fn lines(details: &Details) -> Vec<String> {
    // The incidents that explain a failed expectation come first, and all of them are shown.
    let all = &details.incidents;
    let explaining = all.iter().filter(|it| !it.explains.is_empty()).count();
    let shown = &all[..all.len().min(INCIDENTS_SHOWN.max(explaining))];
    let mut lines = table(shown).unwrap_or_else(|| paragraphs(shown));
    let not_shown = (all.len() - shown.len()) as u64;
    if not_shown > 0 {
        let more = pluralize(not_shown, "more incident");
        lines.push(format!("{INDENT}and {more} in the report"));
    }
    if details.omitted_incidents > 0 {
        let more = pluralize(details.omitted_incidents, "smaller incident");
        lines.push(format!("{INDENT}and {more}, only counted"));
    }
    lines
}

/// Redacts a text. This must precede wrapping, which could split a credential that contains a space.
fn printable(text: &str) -> String {
    one_line(&scrub(text))
}

/// `None` for the incidents of 0.5.0, which have no columns.
fn table(incidents: &[Incident]) -> Option<Vec<String>> {
    let mut rows = vec![(Incident::HEADINGS.map(str::to_owned), String::new())];
    for incident in incidents {
        let (cells, notes) = incident.cells_and_notes()?;
        rows.push((cells.map(printable), printable(&notes)));
    }
    let widths = widths(&rows.iter().map(|(cells, _)| cells).collect::<Vec<_>>());
    let mut lines = Vec::new();
    for (cells, notes) in &rows {
        lines.extend(row_lines(cells, widths));
        let notes = wrap(notes, WIDTH - NOTE_INDENT.len(), "");
        lines.extend(notes.iter().map(|it| format!("{NOTE_INDENT}{it}")));
    }
    Some(lines)
}

/// Narrows the widest columns until the table fits, but breaks no word.
fn widths(rows: &[&Cells]) -> [usize; COLUMNS] {
    let width_within = |column: usize, limit: usize| {
        let lines = rows.iter().flat_map(|it| wrap(&it[column], limit, ""));
        lines.map(|it| it.chars().count()).max().unwrap_or(0)
    };
    let mut widths: [usize; COLUMNS] = std::array::from_fn(|column| width_within(column, WIDTH));
    let narrowest: [usize; COLUMNS] = std::array::from_fn(|column| width_within(column, 0));
    let available = WIDTH - INDENT.len() - (COLUMNS - 1) * GAP.len();
    while widths.iter().sum::<usize>() > available {
        let wrappable = (0..COLUMNS).filter(|&column| widths[column] > narrowest[column]);
        let Some(widest) = wrappable.max_by_key(|&column| widths[column] * WRAP_WEIGHTS[column])
        else {
            break;
        };
        widths[widest] = width_within(widest, widths[widest] - 1);
    }
    widths
}

fn row_lines(cells: &Cells, widths: [usize; COLUMNS]) -> Vec<String> {
    let wrapped: [_; COLUMNS] =
        std::array::from_fn(|column| wrap(&cells[column], widths[column], ""));
    let height = wrapped.iter().map(Vec::len).max().unwrap_or(0);
    let line = |number: usize| {
        let parts = wrapped
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{:width$}", cell.get(number).map_or("", String::as_str)));
        let line = parts.collect::<Vec<_>>().join(GAP);
        format!("{INDENT}{}", line.trim_end())
    };
    (0..height).map(line).collect()
}

fn paragraphs(incidents: &[Incident]) -> Vec<String> {
    let times = incidents.iter().map(|it| it.when.chars().count());
    let column = times.max().unwrap_or(0).min(TIMES_WIDTH_MAX);
    let mut lines = Vec::new();
    for incident in incidents {
        let mut when = printable(&incident.when);
        let width = WIDTH - INDENT.len() - column - GAP.len();
        for line in wrap(&printable(&incident.text), width, "") {
            let when = std::mem::take(&mut when);
            lines.push(format!("{INDENT}{when:column$}{GAP}{line}"));
        }
    }
    lines
}
