//! Parses the `--declarations` file.

use std::collections::BTreeSet;

use results::{Declaration, Declarations};

use crate::format::form::{FromToml as _, Located, Reader, Slot, form, syntax};
use crate::format::validation::{Suggestion, ValidationErrors, describe_invisible};

const TEXT_CHARS_MAX: usize = 500;
const ENTRIES_MAX: usize = 200;

form! {
    /// Known properties of the portal under test.
    struct File {
        /// Cases and checks that are known to fail.
        expected_failure: Vec<Located<ExpectedFailure>>, optional;
        /// Secrets that several clusters may receive.
        shared_secret: Vec<Located<SharedSecret>>, optional;
    }
}

form! {
    /// A case or a check that is known to fail.
    struct ExpectedFailure {
        /// A case of `loadgen conformance portal`.
        case: String, optional;
        /// A check of `loadgen run`.
        check: String, optional;
        /// Why the failure is accepted.
        reason: String, required;
    }
}

form! {
    /// A secret that several clusters may receive.
    struct SharedSecret {
        /// The field, as a violation names it.
        field: String, required;
        /// Why it is shared.
        reason: String, required;
    }
}

/// Parses a declarations file, and reports all errors at once. `file` is the name used in errors.
///
/// # Errors
/// If the text is not TOML, or a declaration is incomplete or repeated.
pub fn parse_declarations(file: &str, text: &str) -> Result<Declarations, ValidationErrors> {
    // The file stays usable after its last declaration was removed.
    if syntax::is_blank(text) {
        return Ok(Declarations::default());
    }
    let mut reader = Reader::default();
    let parsed = syntax::with_tree(text, syntax::BYTES_MAX, &mut reader, |node, reader| {
        Some(validate(File::read(node, reader)?, reader))
    });
    match parsed {
        Some(declarations) if reader.errors.is_empty() => Ok(declarations),
        _ => Err(ValidationErrors::new(file, text, reader.errors)),
    }
}

fn validate(file: File, reader: &mut Reader) -> Declarations {
    let mut cases = Vec::new();
    let mut checks = Vec::new();
    for entry in file.expected_failure.value().unwrap_or_default() {
        let location = entry.location();
        match (entry.value.case, entry.value.check) {
            (Slot::Absent, Slot::Absent) => {
                let fix = "`case` for a conformance case, or `check` for a check of a run";
                let fix = Some(Suggestion::Write(fix.to_owned()));
                reader.report_at(&location, "does not name what fails", fix);
            }
            (case, Slot::Absent) => cases.push((case, entry.value.reason)),
            (Slot::Absent, check) => checks.push((check, entry.value.reason)),
            _ => reader.report_at(&location, "has case and check; only one is allowed", None),
        }
    }
    let secrets = file
        .shared_secret
        .value()
        .unwrap_or_default()
        .into_iter()
        .map(|it| (it.value.field, it.value.reason));
    Declarations {
        cases: declarations(cases, reader),
        checks: declarations(checks, reader),
        shared_secrets: declarations(secrets.collect(), reader),
    }
}

/// Validates pairs of a name and a reason.
fn declarations(
    entries: Vec<(Slot<String>, Slot<String>)>,
    reader: &mut Reader,
) -> Vec<Declaration> {
    let mut names = BTreeSet::new();
    let declare = |(name, reason): (Slot<String>, Slot<String>)| {
        let reason = reason.valid().and_then(|it| one_line(it, reader));
        let at = name.valid()?;
        let name = one_line(at, reader)?;
        if let Some(character) = describe_invisible(&name) {
            let message = format!("contains the invisible character {character}");
            reader.report_at(at, message, None);
        } else if !names.insert(name.clone()) {
            reader.report_at(at, "is declared twice", None);
        } else if names.len() == ENTRIES_MAX + 1 {
            let message = format!("exceeds the limit of {ENTRIES_MAX} declarations of one kind");
            reader.report_at(at, message, None);
        }
        Some(Declaration {
            name,
            reason: reason?,
        })
    };
    entries.into_iter().filter_map(declare).collect()
}

fn one_line(text: &Located<String>, reader: &mut Reader) -> Option<String> {
    let line = text.value.split_whitespace().collect::<Vec<_>>().join(" ");
    let message = match line.chars().count() {
        0 => "must not be empty".to_owned(),
        1..=TEXT_CHARS_MAX => return Some(line),
        _ => format!("is longer than {TEXT_CHARS_MAX} characters"),
    };
    reader.report_at(text, message, None);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_each_kind_of_declaration() {
        let text = "\u{feff}[[expected_failure]]\r\ncase = 'a'\r\nreason = '''two\r\n lines'''\r\n\
                    [[expected_failure]]\r\ncheck = 'a'\r\nreason = 'r'\r\n\
                    [[shared_secret]]\r\nfield = 'k3s.token'\r\nreason = 'r'";
        let parsed = parse_declarations("f", text).unwrap();
        assert_eq!(parsed.cases[0].reason, "two lines");
        assert_eq!(parsed.checks[0].name, "a");
        assert!(parsed.shared_secret("k3s.token").is_some());
        assert_eq!(
            parse_declarations("f", "# none\n").unwrap(),
            Declarations::default()
        );
    }

    #[test]
    fn comment_does_not_hide_lines_that_end_in_carriage_returns() {
        let text = "# Known problems\r[[expected_failure]]\rcheck = 'a'\rreason = 'r'\r";
        let errors = parse_declarations("f", text).unwrap_err().to_string();
        assert!(errors.contains("with LF or CRLF line ends"), "{errors}");
    }

    #[test]
    fn rejects_incomplete_declarations() {
        for (entries, error) in [
            ("{case = 'a'}", "reason: is missing"),
            ("{case = 'a', reason = ' '}", "must not be empty"),
            ("{reason = 'r'}", "does not name what fails"),
            ("{case = 'a', check = 'a', reason = 'r'}", "only one"),
            ("{cases = 'a', reason = 'r'}", "unknown key"),
            ("{case = 'a\u{200b}', reason = 'r'}", "invisible"),
            (
                "{case = 'a', reason = 'r'}, {case = 'a', reason = 's'}",
                "declared twice",
            ),
        ] {
            let errors = parse_declarations("f", &format!("expected_failure = [{entries}]"));
            let errors = errors.unwrap_err().to_string();
            assert!(errors.contains(error), "{errors}");
        }
    }
}
