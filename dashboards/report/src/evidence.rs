//! The exchanges of the failed checks and the unexplained errors, as values for the HTML template
//! and as a table.

use results::population::{AGENT_REQUESTS_FILE, ProcessEvidence};
use results::traffic::{RecordedExchange, RecordedMessage};
use results::{Details, ERRORS_FILE};
use serde_json::{Value, json};

use crate::tables::{Table, or_dash};

/// One entry for each failed check that has exchanges, one for the unexplained errors, and one for
/// each failed agent process.
pub(crate) fn by_check(details: &Details) -> Vec<Value> {
    let mut entries = Vec::new();
    for (index, check) in details.failures.iter().enumerate() {
        if check.exchanges.is_empty() {
            continue;
        }
        let problems = || check.exchanges.iter().map(|it| it.problem.as_deref());
        let cited = problems()
            .position(|problem| problem.is_some_and(|text| check.message.ends_with(text)));
        // The report opens one exchange: the one that the first check's message cites, or else its
        // first offending one.
        let first = cited.or_else(|| problems().position(|problem| problem.is_some()));
        let exchanges: Vec<_> = check
            .exchanges
            .iter()
            .enumerate()
            .map(|(position, it)| exchange(it, index == 0 && Some(position) == first))
            .collect();
        entries.push(json!({
            "name": check.name,
            "expected": check.expected,
            "file": check.file_name(index),
            "exchanges": exchanges,
        }));
    }

    if !details.unexplained_errors.is_empty() {
        let errors = details.unexplained_errors.iter().enumerate();
        let exchanges: Vec<_> = errors
            .map(|(position, error)| exchange(error, entries.is_empty() && position == 0))
            .collect();
        entries.push(json!({
            "name": "Errors that no fault explains",
            "file": ERRORS_FILE,
            "exchanges": exchanges,
        }));
    }
    entries.extend(details.processes.iter().map(of_process));
    entries
}

fn of_process(process: &ProcessEvidence) -> Value {
    let command = process.command.iter().map(|it| format!("$ {it}"));
    let lines: Vec<_> = command.chain(process.log.iter().cloned()).collect();
    let exchanges = process.exchanges.iter().map(|it| exchange(it, false));
    json!({
        "name": format!("The command, the last output and the requests of {}", process.agent),
        "file": AGENT_REQUESTS_FILE,
        "details": lines.join("\n"),
        "exchanges": exchanges.collect::<Vec<_>>(),
    })
}

pub(crate) fn exchange(recorded: &RecordedExchange, is_open: bool) -> Value {
    let status = recorded.status.map(|status| format!("HTTP {status}"));
    let status_line = status
        .as_deref()
        .or(recorded.error.as_deref())
        .unwrap_or_default();
    json!({
        "open": is_open,
        "at": recorded.at,
        "sender": recorded.sender,
        "problem": recorded.problem,
        "title": format!("{} {}", recorded.method, path(&recorded.url)),
        "outcome": format!("{}, {}", status.as_deref().unwrap_or("no response"), recorded.duration_us),
        "request_id": recorded.request_id,
        "portal_request_id": recorded.portal_request_id,
        "request": message(&format!("{} {}", recorded.method, recorded.url), &recorded.request),
        "response": message(status_line, &recorded.response),
    })
}

/// The URL without its scheme and host.
fn path(url: &str) -> &str {
    url.match_indices('/')
        .nth(2)
        .map_or(url, |(at, _)| &url[at..])
}

fn message(first_line: &str, message: &RecordedMessage) -> String {
    let headers: String = message
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\n"))
        .collect();
    format!("{first_line}\n{headers}\n{}", indented(&message.body))
}

/// Puts each field of JSON text on its own line. Parsing would sort the fields, and fail on a
/// truncated body.
fn indented(json: &str) -> String {
    const DEPTH_MAX: usize = 12;
    if !json.trim_start().starts_with('{') {
        return json.to_owned();
    }
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut is_quoted = false;
    let mut is_escaped = false;
    let mut previous = ' ';
    for c in json.chars() {
        if is_quoted {
            is_quoted = is_escaped || c != '"';
            is_escaped = !is_escaped && c == '\\';
        } else if c.is_whitespace() {
            continue;
        } else {
            let opens = matches!(previous, '{' | '[');
            let closes = matches!(c, '}' | ']');
            depth = (depth + usize::from(opens)).saturating_sub(closes.into());
            if opens != closes || previous == ',' {
                text.push('\n');
                text.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
            } else if previous == ':' {
                text.push(' ');
            }
            is_quoted = c == '"';
            previous = c;
        }
        text.push(c);
    }
    text
}

/// The exchanges that failed a check, without their context.
pub(crate) fn offending_requests(details: &Details) -> Table {
    let rows = details.failures.iter().flat_map(|check| {
        let offending = check.exchanges.iter().filter(|it| it.problem.is_some());
        offending.map(|offender| {
            [
                check.name.clone(),
                offender.at.to_string(),
                offender.sender.clone(),
                or_dash(offender.status),
                or_dash(offender.request_id.as_ref()),
                or_dash(offender.portal_request_id.as_ref()),
            ]
        })
    });
    let columns = [
        "Check",
        "Sent",
        "Agent",
        "Status",
        "Request ID",
        "Portal's ID",
    ];
    Table::new("Requests that failed a check", columns, rows)
}

/// The name of a check that the request with this ID failed.
pub(crate) fn failed_check<'a>(details: &'a Details, request_id: &str) -> Option<&'a str> {
    let is_offending = |it: &RecordedExchange| {
        it.problem.is_some() && it.request_id.as_deref() == Some(request_id)
    };
    let check = details
        .failures
        .iter()
        .find(|it| it.exchanges.iter().any(is_offending))?;
    Some(&check.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indents_without_reordering_or_changing_strings() {
        assert_eq!(
            indented(r#"{"b": [], "a":{"x":"\", {"},"c":[1,…"#),
            "{\n  \"b\": [],\n  \"a\": {\n    \"x\": \"\\\", {\"\n  },\n  \"c\": [\n    1,\n    …"
        );
    }
}
