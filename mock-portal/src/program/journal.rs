//! `mock-portal journal`: what agents asked of a running portal, and whether it was as it should be.

use std::fmt::Write as _;

use anyhow::anyhow;
use command_line::StdoutError;
use mock_portal::journal::Match;
use serde_json::{Value, json};

use super::cli::{Journal, JournalCommand, Verify};
use super::client::{Client, Refused};
use super::{Failure, answer, answer_all};

/// How long the portal is asked to wait for the next request: less than a call may take.
const WAIT_SECONDS: u64 = 20;

pub(super) fn run(options: Journal) -> Result<(), Failure> {
    match options.command {
        Some(JournalCommand::Verify(options)) => verify(options),
        None => show(options),
    }
}

/// Prints entries, the oldest first.
fn show(options: Journal) -> Result<(), Failure> {
    let client = Client::new(options.lab)?;
    let matching = query(&options.matching);
    let mut page = client.get(&format!("/journal?limit={}{matching}", options.limit))?;
    let is_all = list(&page, "entries").len() < options.limit as usize;
    if let Some(requests) = page["dropped"]
        .as_u64()
        .filter(|dropped| is_all && *dropped > 0)
    {
        tracing::warn!(
            requests,
            "older entries were evicted; raise serve --journal"
        );
    }
    loop {
        let mut text = String::new();
        for entry in list(&page, "entries") {
            match options.json {
                true => _ = writeln!(text, "{entry}"),
                false => text.push_str(&told(entry, "")),
            }
        }
        let is_read = command_line::print_if_open(text.as_bytes());
        if !is_read.map_err(|error| anyhow!("{}", StdoutError(&error)))? || !options.follow {
            return Ok(());
        }
        let next = page["next"].as_u64().unwrap_or_default();
        next_comes(&client, &options.matching, next)?;
        page = client.get(&format!("/journal?since={next}{matching}"))?;
        let requests = missed(&page, next);
        if requests > 0 {
            tracing::warn!(
                requests,
                "some entries were lost before they were read: the portal was reset, or serve --journal is too small"
            );
        }
    }
}

/// How many requests were gone before they could be read by whoever has read up to that number.
fn missed(page: &Value, read: u64) -> u64 {
    let first = page["first"].as_u64().unwrap_or_default();
    first.saturating_sub(read + 1)
}

/// Returns when there is a request after that number.
fn next_comes(client: &Client, matching: &Match, since: u64) -> Result<(), Failure> {
    let order = json!({"match": matching, "since": since, "timeout_seconds": WAIT_SECONDS});
    while judged(client.post("/journal/wait", &order))?.is_err() {}
    Ok(())
}

/// Says whether it is so: by the exit code, and in words.
fn verify(options: Verify) -> Result<(), Failure> {
    let order = json!({
        "match": options.matching, "exactly": options.exactly, "at_least": options.at_least, "at_most": options.at_most,
    });
    let verified = judged(Client::new(options.lab)?.post("/journal/verify", &order))?;
    let (Ok(found) | Err(found)) = &verified;
    if options.json {
        answer(found)?;
    } else {
        let mut text = String::new();
        for entry in list(found, "matches") {
            text.push_str(&told(entry, ""));
        }
        for miss in list(found, "nearest") {
            let but = format!(
                "  (its {} is {})",
                word(&miss["condition"]),
                word(&miss["came"])
            );
            text.push_str(&told(&miss["entry"], &but));
        }
        answer_all(text.as_bytes())?;
    }
    match verified {
        Ok(_) => Ok(()),
        Err(found) => {
            let (detail, hint) = (word(&found["detail"]), word(&found["hint"]));
            Err(Failure::Failed(anyhow!("{detail}; {hint}")))
        }
    }
}

/// What the portal says of something that was expected: it is so, or it is not.
fn judged(answer: anyhow::Result<Value>) -> Result<Result<Value, Value>, Failure> {
    let error = match answer {
        Ok(found) => return Ok(Ok(found)),
        Err(error) => error,
    };
    match error.downcast::<Refused>() {
        Ok(Refused(found)) if found["status"] == 409 => Ok(Err(found)),
        Ok(refused) if refused.0["status"] == 400 => Err(Failure::Usage(refused.into())),
        Ok(refused) => Err(Failure::Failed(refused.into())),
        Err(error) => Err(Failure::Failed(error)),
    }
}

/// A match as the rest of a query.
fn query(matching: &Match) -> String {
    let conditions = json!(matching);
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in conditions.as_object().into_iter().flatten() {
        query.append_pair(name, &word(value));
    }
    match query.finish() {
        none if none.is_empty() => none,
        query => format!("&{query}"),
    }
}

fn list<'a>(answer: &'a Value, name: &str) -> &'a [Value] {
    answer[name].as_array().map_or(&[], Vec::as_slice)
}

/// A value as a person reads it. What an agent wrote may not move a terminal's cursor.
fn word(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    text.replace(char::is_control, " ")
}

/// An entry in a line: number, time, node, endpoint or path, status and code; and why it was refused.
fn told(entry: &Value, more: &str) -> String {
    let of = |name: &str| word(&entry[name]);
    let who = match &entry["node"] {
        Value::Null => of("agent"),
        _ => format!("{}/{}", of("cluster"), of("node")),
    };
    let what = match &entry["endpoint"] {
        Value::Null => format!("{} {}", of("method"), of("target")),
        _ => of("endpoint"),
    };
    let mut how = match &entry["code"] {
        Value::Null if entry["status"] == 0 => "no response".to_owned(),
        Value::Null => of("status"),
        _ => format!("{} {}", of("status"), of("code")),
    };
    if entry["lost"] == true && entry["status"] != 0 {
        how.push_str(", lost");
    }
    let why = match &entry["explanation"] {
        Value::Null => String::new(),
        why => {
            let said = |name: &str| word(&why[name]);
            format!(
                "  {}: expected {}; got {}",
                said("rule"),
                said("expected"),
                said("came")
            )
        }
    };
    let faults = entry["faults"].as_array().into_iter().flatten();
    let struck: String = faults
        .map(|name| format!("  fault `{}`", word(name)))
        .collect();
    let flags: Vec<String> = list(entry, "flags").iter().map(word).collect();
    let mut odd = match flags.is_empty() {
        true => String::new(),
        false => format!("  anomalies: {}", flags.join(", ")),
    };
    let unknown: Vec<String> = list(entry, "unknown_members").iter().map(word).collect();
    if !unknown.is_empty() {
        odd.push_str(&format!(" ({})", unknown.join(", ")));
    }
    format!(
        "{:>6}  {:<24}  {who:<20}  {what:<10}  {how}{why}{struck}{odd}{more}\n",
        of("sequence"),
        of("at")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_a_line_whatever_an_agent_wrote() {
        let done = json!({
            "sequence": 7, "at": "2026-11-30T01:02:03.004Z", "agent": "agt_1", "node": "n1", "cluster": "c1",
            "endpoint": "sync", "method": "POST", "target": "/agent/v1/sync", "status": 200, "code": null,
        });
        assert_eq!(
            told(&done, ""),
            "     7  2026-11-30T01:02:03.004Z  c1/n1                 sync        200\n"
        );
        let lost = json!({"lost": true, "status": 200, "code": null});
        assert!(told(&lost, "").contains("200, lost"));
        let refused = json!({
            "sequence": 8, "at": "2026-11-30T01:02:03Z", "agent": null, "node": null, "cluster": null, "endpoint": null,
            "method": "GET", "target": "/\u{1b}[2Jx", "status": 404, "code": "not_found",
            "explanation": {"rule": "SIGN-6", "expected": "a path", "came": "a\nb"}, "faults": ["storm"],
        });
        assert_eq!(
            told(&refused, ""),
            "     8  2026-11-30T01:02:03Z      -                     GET / [2Jx  404 not_found  SIGN-6: expected a path; got a b  fault `storm`\n"
        );
    }

    #[test]
    fn what_is_odd_about_an_entry_stands_at_its_end() {
        let odd = json!({"flags": ["too_often", "unknown_members"], "unknown_members": ["mood", "k3s.\u{7}x"]});
        let line = told(&odd, "");
        assert!(
            line.ends_with("  anomalies: too_often, unknown_members (mood, k3s. x)\n"),
            "{line:?}"
        );
    }

    // A reset begins to count anew what was dropped, and numbers go on.
    #[test]
    fn what_was_missed_is_told_after_a_reset_too() {
        let page = json!({"first": 5_301, "next": 5_400, "dropped": 300});
        assert_eq!(missed(&page, 5_000), 300);
        assert_eq!(missed(&page, 5_300), 0);
        assert_eq!(
            missed(&json!({"first": 1}), 5_000),
            0,
            "it is another portal"
        );
    }

    #[test]
    fn a_match_goes_into_a_query_as_it_is_meant() {
        let matching = Match {
            status: Some(401),
            rule: Some("RFC 9112 & more".to_owned()),
            ..Match::default()
        };
        assert_eq!(query(&matching), "&rule=RFC+9112+%26+more&status=401");
        assert_eq!(query(&Match::default()), "");
    }
}
