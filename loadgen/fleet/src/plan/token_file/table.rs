//! Reads tokens from CSV, as spreadsheets export it and people type it.

use std::io;

use serde_json::{Map, Value};

use super::error::TokenFileError;
use super::{FIELDS, Position, RECORD_BYTES_MAX, Tokens, field_named, invisible_clause};

/// How many records, such as titles, may precede the header.
const PREAMBLE_MAX: usize = 20;
const COMMENT: u8 = b'#';
/// A record has `token`, `cluster_id` and `node_name`.
const CELLS_MIN: usize = 3;

/// Input that fails once `budget` bytes have been read. The CSV reader has no limit of its own.
struct Limited<'a> {
    rest: &'a [u8],
    budget: usize,
}

impl io::Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.budget == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let length = io::Read::read(&mut self.rest, buffer)?;
        self.budget = self.budget.saturating_sub(length);
        Ok(length)
    }
}

/// A text whose header has been found.
pub(super) struct Table<'a> {
    text: &'a str,
    delimiter: u8,
    reader: csv::Reader<Limited<'a>>,
    header: csv::StringRecord,
}

impl<'a> Table<'a> {
    /// The lines of `text` must end in line feeds.
    pub(super) fn find(text: &'a str) -> Result<Self, TokenFileError> {
        let mut header = csv::StringRecord::new();
        let mut preamble_error = None;
        for delimiter in *b",;\t|" {
            let mut reader = csv::ReaderBuilder::new()
                .delimiter(delimiter)
                .has_headers(false)
                .flexible(true)
                .comment(Some(COMMENT))
                .from_reader(Limited {
                    rest: text.as_bytes(),
                    budget: 0,
                });
            for _ in 0..PREAMBLE_MAX {
                match next_row(&mut reader, &mut header) {
                    Ok(Some(_)) if names(&header, "token") => {
                        return Ok(Self {
                            text,
                            delimiter,
                            reader,
                            header,
                        });
                    }
                    Ok(Some(_)) => {}
                    end => {
                        preamble_error = preamble_error.or(end.err());
                        break;
                    }
                }
            }
        }

        Err(preamble_error.unwrap_or_else(|| {
            let lines = text.lines().take(PREAMBLE_MAX).zip(1..);
            let mut clauses =
                lines.map(|(line, number)| invisible_clause(&format!("line {number}"), line));
            let hint = clauses.find(|clause| !clause.is_empty());
            TokenFileError::UnknownFormat {
                hint: hint.unwrap_or_default(),
            }
        }))
    }

    /// Reads the records that follow the header.
    pub(super) fn read(mut self, tokens: &mut Tokens) -> Result<(), TokenFileError> {
        tokens.commented_rows = self.commented_rows();
        let mut columns = columns_of(&self.header)?;
        let mut row = csv::StringRecord::new();
        while let Some(position) = next_row(&mut self.reader, &mut row)? {
            if row.iter().all(|cell| cell.trim().is_empty()) {
                continue;
            }
            // Joined exports have a header each.
            if names(&row, "token") && names(&row, "cluster_id") {
                columns = columns_of(&row)?;
                self.header.clone_from(&row);
                continue;
            }

            let cells: Option<Vec<&str>> = row.iter().map(unquoted).collect();
            let cells = cells.ok_or(TokenFileError::SpaceBeforeQuote { position })?;
            let fields = columns.iter().filter_map(|(name, column)| {
                Some(((*name).to_owned(), Value::from(*cells.get(*column)?)))
            });
            tokens
                .push(position, &Value::Object(fields.collect::<Map<_, _>>()))
                .map_err(|error| TokenFileError::CsvRow {
                    error: Box::new(error),
                    hint: invisible_clause("the header", self.header.as_slice()),
                })?;
        }
        Ok(())
    }

    /// The numbers of the comment lines after the header that have enough cells for a record.
    fn commented_rows(&self) -> Vec<u64> {
        let first = self.reader.position().line();
        let is_row = |line: &str| {
            line.starts_with(char::from(COMMENT))
                && line.split(char::from(self.delimiter)).count() >= CELLS_MIN
        };
        (1..)
            .zip(self.text.lines())
            .filter(|(number, line)| *number >= first && is_row(line))
            .map(|(number, _)| number)
            .collect()
    }
}

/// Reads the next record into `row`, and returns its position. `None` is the end of the file.
fn next_row(
    reader: &mut csv::Reader<Limited<'_>>,
    row: &mut csv::StringRecord,
) -> Result<Option<Position>, TokenFileError> {
    reader.get_mut().budget = RECORD_BYTES_MAX;
    let position = Position::Line(reader.position().line());
    // A flexible reader over valid UTF-8 has no other errors.
    let has_row = reader
        .read_record(row)
        .map_err(|_| TokenFileError::RecordTooLong { position })?;
    Ok(has_row.then_some(position))
}

fn field_in(cell: &str) -> Option<&'static str> {
    // The first cell of a joined export can have a byte order mark before its quote.
    field_named(cell.trim().trim_matches(['\u{feff}', '"']))
}

fn names(row: &csv::StringRecord, field: &str) -> bool {
    row.iter().any(|cell| field_in(cell) == Some(field))
}

/// The column of each field that the header has.
fn columns_of(header: &csv::StringRecord) -> Result<Vec<(&'static str, usize)>, TokenFileError> {
    let mut columns = Vec::new();
    for name in FIELDS {
        let mut matching = (0..header.len()).filter(|it| field_in(&header[*it]) == Some(name));
        columns.extend(matching.next().map(|column| (name, column)));
        if matching.next().is_some() {
            return Err(TokenFileError::DuplicateColumn { name });
        }
    }
    Ok(columns)
}

/// Removes the quotes that the reader leaves after a space. `None` if it has split the cell between
/// them.
fn unquoted(cell: &str) -> Option<&str> {
    match cell.trim().strip_prefix('"') {
        Some(rest) if cell.starts_with(char::is_whitespace) => rest.strip_suffix('"'),
        _ => Some(cell),
    }
}
