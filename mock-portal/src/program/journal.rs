//! `mock-portal journal`: prints and verifies the requests that a running portal received.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::anyhow;
use command_line::StdoutError;
use mock_portal::journal::Match;
use serde_json::{Value, json};

use super::cli::{Journal, JournalCommand, Verify};
use super::client::{ApiError, Client};
use super::{Failure, print_bytes, print_json};

/// The timeout of each wait call, and so the longest interval between two checks for held requests.
const WAIT_SECONDS: u64 = 1;
/// How long a request must be in flight for `--follow` to print it before it ends.
const SLOW_MICROSECONDS: u64 = 1_000_000;

pub(super) fn run(options: Journal) -> Result<(), Failure> {
    match options.command {
        Some(JournalCommand::Verify(options)) => verify(options),
        None => show(options),
    }
}

/// Prints entries, oldest first.
fn show(options: Journal) -> Result<(), Failure> {
    let client = Client::new(options.lab)?;
    let matching = query(&options.matching);
    let mut page = client.get(&format!("/journal?limit={}{matching}", options.limit))?;
    let is_complete = array_field(&page, "entries").len() < options.limit as usize;
    if let Some(requests) = page["dropped"]
        .as_u64()
        .filter(|dropped| is_complete && *dropped > 0)
    {
        tracing::warn!(
            requests,
            "older entries were evicted; raise serve --journal"
        );
    }

    let mut slow = BTreeSet::new();
    loop {
        let mut text = String::new();
        for entry in array_field(&page, "entries") {
            if options.follow && is_in_flight(entry) {
                continue;
            }
            if options.json {
                _ = writeln!(text, "{entry}");
            } else {
                text.push_str(&format_entry(entry, ""));
            }
        }

        // JSON output has each request once.
        if options.follow && !options.json {
            let open = client.get(&format!("/journal?in_flight=true&limit=1000{matching}"))?;
            let now_slow: BTreeSet<String> = array_field(&open, "entries")
                .iter()
                .filter(|entry| entry["latency_us"].as_u64() >= Some(SLOW_MICROSECONDS))
                .map(|entry| format_entry(entry, ""))
                .collect();
            text.extend(now_slow.difference(&slow).map(String::as_str));
            slow = now_slow;
        }

        let stdout_open = command_line::print_if_open(text.as_bytes());
        if !stdout_open.map_err(|error| anyhow!("{}", StdoutError(&error)))? || !options.follow {
            return Ok(());
        }

        let next = page["next"].as_u64().unwrap_or_default();
        wait_for_next(&client, &options.matching, next)?;
        page = client.get(&format!("/journal?since={next}{matching}"))?;
        let requests = missed_entries(&page, next);
        if requests > 0 {
            tracing::warn!(
                requests,
                "some entries were lost before they were read: the portal was reset, or serve --journal is too small"
            );
        }
    }
}

/// Returns the number of entries after `last_read` that were evicted before they could be read.
fn missed_entries(page: &Value, last_read: u64) -> u64 {
    let first = page["first"].as_u64().unwrap_or_default();
    first.saturating_sub(last_read + 1)
}

fn is_in_flight(entry: &Value) -> bool {
    entry["sequence"] == 0
}

/// Blocks until there is a matching request after sequence number `since`, or the wait times out.
fn wait_for_next(client: &Client, matching: &Match, since: u64) -> Result<(), Failure> {
    let request = json!({"match": matching, "since": since, "timeout_seconds": WAIT_SECONDS});
    assertion_outcome(client.post("/journal/wait", &request)).map(drop)
}

/// Runs a verification, prints the result and fails if the count is wrong.
fn verify(options: Verify) -> Result<(), Failure> {
    let request = json!({
        "match": options.matching, "exactly": options.exactly, "at_least": options.at_least, "at_most": options.at_most,
    });
    let outcome = assertion_outcome(Client::new(options.lab)?.post("/journal/verify", &request))?;
    let (Ok(result) | Err(result)) = &outcome;
    if options.json {
        print_json(result)?;
    } else {
        let mut text = String::new();
        for entry in array_field(result, "matches") {
            text.push_str(&format_entry(entry, ""));
        }
        for miss in array_field(result, "nearest") {
            let mismatch = format!(
                "  (its {} is {})",
                display_value(&miss["condition"]),
                display_value(&miss["came"])
            );
            text.push_str(&format_entry(&miss["entry"], &mismatch));
        }
        print_bytes(text.as_bytes())?;
    }
    match outcome {
        Ok(_) => Ok(()),
        Err(result) => {
            let detail = display_value(&result["detail"]);
            let hint = display_value(&result["hint"]);
            Err(Failure::Failed(anyhow!("{detail}; {hint}")))
        }
    }
}

/// Separates the outcome of an assertion (the inner result) from a failure of the call itself (the
/// outer result).
fn assertion_outcome(response: anyhow::Result<Value>) -> Result<Result<Value, Value>, Failure> {
    let error = match response {
        Ok(result) => return Ok(Ok(result)),
        Err(error) => error,
    };
    match error.downcast::<ApiError>() {
        Ok(ApiError(result)) if result["status"] == 409 => Ok(Err(result)),
        Ok(rejected) if rejected.0["status"] == 400 => Err(Failure::Usage(rejected.into())),
        Ok(rejected) => Err(Failure::Failed(rejected.into())),
        Err(error) => Err(Failure::Failed(error)),
    }
}

/// Encodes a filter as a suffix for a query string.
fn query(matching: &Match) -> String {
    let conditions = json!(matching);
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in conditions.as_object().into_iter().flatten() {
        query.append_pair(name, &display_value(value));
    }
    match query.finish() {
        empty if empty.is_empty() => empty,
        query => format!("&{query}"),
    }
}

fn array_field<'a>(response: &'a Value, name: &str) -> &'a [Value] {
    response[name].as_array().map_or(&[], Vec::as_slice)
}

/// Formats a value for display. Control characters are replaced, so that an agent cannot inject
/// terminal escapes.
fn display_value(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    text.replace(char::is_control, " ")
}

/// Formats an entry as one line: number, time, node, endpoint or path, status, code and rejection
/// reason.
fn format_entry(entry: &Value, suffix: &str) -> String {
    let field = |name: &str| display_value(&entry[name]);
    let source = match &entry["node"] {
        Value::Null => field("agent"),
        _ => format!("{}/{}", field("cluster"), field("node")),
    };
    let route = match &entry["endpoint"] {
        Value::Null => format!("{} {}", field("method"), field("target")),
        _ => field("endpoint"),
    };

    let mut outcome = match &entry["code"] {
        Value::Null if is_in_flight(entry) => "in flight".to_owned(),
        Value::Null if entry["status"] == 0 => "no response".to_owned(),
        Value::Null => field("status"),
        _ => format!("{} {}", field("status"), field("code")),
    };
    if entry["lost"] == true && entry["status"] != 0 {
        outcome.push_str(", lost");
    }

    let explanation = match &entry["explanation"] {
        Value::Null => String::new(),
        // These blame no protocol rule, so nothing was expected of the request.
        explanation if matches!(explanation["rule"].as_str(), Some("fault" | "aborted")) => {
            format!("  {}", display_value(&explanation["came"]))
        }
        explanation => {
            let explanation_field = |name: &str| display_value(&explanation[name]);
            format!(
                "  {}: expected {}; got {}",
                explanation_field("rule"),
                explanation_field("expected"),
                explanation_field("came")
            )
        }
    };
    let fault_names: String = array_field(entry, "faults")
        .iter()
        .map(|name| format!("  fault `{}`", display_value(name)))
        .filter(|label| !explanation.contains(label.trim_start()))
        .collect();

    let flags: Vec<String> = array_field(entry, "flags")
        .iter()
        .map(display_value)
        .collect();
    let mut anomalies = if flags.is_empty() {
        String::new()
    } else {
        format!("  anomalies: {}", flags.join(", "))
    };
    let unknown: Vec<String> = array_field(entry, "unknown_members")
        .iter()
        .map(display_value)
        .collect();
    if !unknown.is_empty() {
        anomalies.push_str(&format!(" ({})", unknown.join(", ")));
    }

    format!(
        "{:>6}  {:<24}  {source:<20}  {route:<10}  {outcome}{explanation}{fault_names}{anomalies}{suffix}\n",
        if is_in_flight(entry) {
            "-".to_owned()
        } else {
            field("sequence")
        },
        field("at")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_entry_as_one_sanitized_line() {
        let accepted = json!({
            "sequence": 7, "at": "2026-11-30T01:02:03.004Z", "agent": "agt_1", "node": "n1", "cluster": "c1",
            "endpoint": "sync", "method": "POST", "target": "/agent/v1/sync", "status": 200, "code": null,
        });
        assert_eq!(
            format_entry(&accepted, ""),
            "     7  2026-11-30T01:02:03.004Z  c1/n1                 sync        200\n"
        );
        let lost = json!({"lost": true, "status": 200, "code": null});
        assert!(format_entry(&lost, "").contains("200, lost"));
        let rejected = json!({
            "sequence": 8, "at": "2026-11-30T01:02:03Z", "agent": null, "node": null, "cluster": null, "endpoint": null,
            "method": "GET", "target": "/\u{1b}[2Jx", "status": 404, "code": "not_found",
            "explanation": {"rule": "SIGN-6", "expected": "a path", "came": "a\nb"}, "faults": ["storm"],
        });
        assert_eq!(
            format_entry(&rejected, ""),
            "     8  2026-11-30T01:02:03Z      -                     GET / [2Jx  404 not_found  SIGN-6: expected a path; got a b  fault `storm`\n"
        );
    }

    #[test]
    fn describes_injected_aborted_and_open_requests() {
        let explanation = |rule, came| json!({"rule": rule, "expected": "x", "came": came});
        let rows = [
            (
                json!({"sequence": 1, "status": 503, "code": "internal", "faults": ["late", "storm"],
                       "explanation": explanation("fault", "injected by fault `storm`")}),
                "503 internal  injected by fault `storm`  fault `late`\n",
            ),
            (
                json!({"sequence": 2, "status": 0, "lost": true, "explanation": explanation("aborted", "closed")}),
                "no response  closed\n",
            ),
            (
                json!({"sequence": 0, "status": 0, "faults": ["late"]}),
                "in flight  fault `late`\n",
            ),
        ];
        for (entry, end) in rows {
            let line = format_entry(&entry, "");
            assert!(line.ends_with(end), "{line:?}");
        }
    }

    #[test]
    fn appends_anomalies_to_line() {
        let anomalies = json!({"flags": ["too_often", "unknown_members"], "unknown_members": ["mood", "k3s.\u{7}x"]});
        let line = format_entry(&anomalies, "");
        assert!(
            line.ends_with("  anomalies: too_often, unknown_members (mood, k3s. x)\n"),
            "{line:?}"
        );
    }

    // A reset restarts the `dropped` count, but sequence numbers continue.
    #[test]
    fn counts_missed_entries_after_reset() {
        let page = json!({"first": 5_301, "next": 5_400, "dropped": 300});
        assert_eq!(missed_entries(&page, 5_000), 300);
        assert_eq!(missed_entries(&page, 5_300), 0);
        assert_eq!(
            missed_entries(&json!({"first": 1}), 5_000),
            0,
            "the portal has restarted"
        );
    }

    #[test]
    fn encodes_filter_as_query() {
        let matching = Match {
            status: Some(401),
            rule: Some("RFC 9112 & more".to_owned()),
            ..Match::default()
        };
        assert_eq!(query(&matching), "&rule=RFC+9112+%26+more&status=401");
        assert_eq!(query(&Match::default()), "");
    }
}
