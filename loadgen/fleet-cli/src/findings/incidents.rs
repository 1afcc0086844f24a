//! The incidents as a table for the terminal. What followed an incident is too long for a column,
//! and ends the notes below its row.

use results::diagnosis::{INCIDENTS_SHOWN, Incident, Problem};
use results::{grouped, pluralize};

use super::INDENT;
use crate::layout::{redacted_line, wrap};

const HEADING: &str = "incidents, most important first (times are when the requests were sent):";
const COLUMNS: usize = Incident::HEADINGS.len() - 1;
/// How readily each column is wrapped. Words suffer less from that than times and counts.
const WRAP_WEIGHTS: [usize; COLUMNS] = [2, 1, 3, 1, 3];
/// A narrower table would have a word in each row of a cell.
const TABLE_WIDTH_MIN: usize = 72;
const GAP: &str = "  ";
const NOTE_INDENT: &str = "    ";

type Cells = [String; COLUMNS];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// One row for each event, with the main notes.
    Brief,
    /// One row for each incident, with all notes.
    Full,
}

/// `omitted` counts the incidents that the result lacks.
pub(super) fn lines(
    incidents: &[Incident],
    omitted: u64,
    detail: Detail,
    width: usize,
) -> Vec<String> {
    let mut problems = match detail {
        Detail::Brief => Problem::gather(incidents),
        Detail::Full => incidents.chunks(1).flat_map(Problem::gather).collect(),
    };
    // The incidents that explain a failed expectation come first, and all of them are shown.
    let explaining = problems
        .iter()
        .filter(|it| !it.main.explains.is_empty())
        .count();
    let hidden = problems.split_off(problems.len().min(INCIDENTS_SHOWN.max(explaining)));

    let mut lines = Vec::new();
    if !problems.is_empty() {
        lines.extend(wrap(HEADING, width, INDENT));
        lines.extend(
            table(&problems, detail, width).unwrap_or_else(|| paragraphs(&problems, detail, width)),
        );
    }

    if let count @ 1.. = hidden.iter().map(|it| 1 + it.others.len() as u64).sum() {
        let more = pluralize(count, "more incident");
        lines.push(format!("{INDENT}and {more} in the report"));
    }
    if omitted > 0 {
        let more = pluralize(omitted, "smaller incident");
        lines.push(format!("{INDENT}and {more}, only counted"));
    }
    lines
}

/// `None` if it cannot fit `width`, and for the incidents of 0.5.0, which have no columns.
fn table(problems: &[Problem<'_>], detail: Detail, width: usize) -> Option<Vec<String>> {
    if width < TABLE_WIDTH_MIN {
        return None;
    }

    let [headings @ .., _] = Incident::HEADINGS;
    let mut rows = vec![(headings.map(str::to_owned), String::new())];
    for problem in problems {
        let ([cells @ .., _], _) = problem.main.cells_and_notes()?;
        rows.push((cells.map(redacted_line), notes(problem, detail)?));
    }

    let widths = widths(
        &rows.iter().map(|(cells, _)| cells).collect::<Vec<_>>(),
        width,
    )?;
    let mut lines = Vec::new();
    for (cells, notes) in &rows {
        lines.extend(row_lines(cells, widths));
        let notes = wrap(notes, width - NOTE_INDENT.len(), "");
        lines.extend(notes.iter().map(|it| format!("{NOTE_INDENT}{it}")));
    }
    Some(lines)
}

fn notes(problem: &Problem<'_>, detail: Detail) -> Option<String> {
    let row = problem.main.row.as_ref()?;
    let mut notes = match &row.main_notes {
        Some(main) if detail == Detail::Brief => main.clone(),
        _ => row.notes.clone(),
    };
    notes.push(format!("Afterwards: {}.", row.afterwards));

    let mut elsewhere: Vec<(&str, u64)> = Vec::new();
    for other in &problem.others {
        let endpoint = other.endpoints.first()?.label();
        let affected = other.measured.as_ref()?.affected;
        match elsewhere.iter_mut().find(|(known, _)| *known == endpoint) {
            Some((_, count)) => *count += affected,
            None => elsewhere.push((endpoint, affected)),
        }
    }
    if !elsewhere.is_empty() {
        let count = |(endpoint, count): &(&str, u64)| format!("{} on {endpoint}", grouped(*count));
        let counts: Vec<_> = elsewhere.iter().map(count).collect();
        notes.insert(0, format!("Also {}.", counts.join(", ")));
    }
    Some(redacted_line(&notes.join(" ")))
}

/// Narrows the widest columns until the table fits `width`. `None` if that would break a word.
fn widths(rows: &[&Cells], width: usize) -> Option<[usize; COLUMNS]> {
    let width_within = |column: usize, limit: usize| {
        let lines = rows.iter().flat_map(|it| wrap(&it[column], limit, ""));
        lines.map(|it| it.chars().count()).max().unwrap_or(0)
    };
    let mut widths: [usize; COLUMNS] = std::array::from_fn(|column| width_within(column, width));
    let narrowest: [usize; COLUMNS] = std::array::from_fn(|column| width_within(column, 0));

    let available = width - INDENT.len() - (COLUMNS - 1) * GAP.len();
    while widths.iter().sum::<usize>() > available {
        let wrappable = (0..COLUMNS).filter(|&column| widths[column] > narrowest[column]);
        let widest = wrappable.max_by_key(|&column| widths[column] * WRAP_WEIGHTS[column])?;
        widths[widest] = width_within(widest, widths[widest] - 1);
    }
    Some(widths)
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

fn paragraphs(problems: &[Problem<'_>], detail: Detail, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in problems {
        let main = problem.main;
        let text = match (&main.row, notes(problem, detail)) {
            (Some(row), Some(notes)) => format!("{}. Agents: {}. {notes}", main.brief, row.agents),
            _ => main.text.clone(),
        };
        let text = redacted_line(&format!("{}: {text}", main.when));
        let rows = wrap(&text, width - INDENT.len(), INDENT);
        lines.extend(rows.iter().map(|it| format!("{INDENT}{it}")));
    }
    lines
}
