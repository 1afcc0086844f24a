//! `mock-portal fault`: things go wrong at a running portal, and right again.

use std::fmt::Write as _;

use anyhow::anyhow;
use scenario::fault::Injection;
use scenario::reference;
use serde_json::{Value, json};

use super::cli::{AddFault, FaultCommand};
use super::client::Client;
use super::{Failure, answer, answer_all};

pub(super) fn run(command: FaultCommand) -> Result<(), Failure> {
    match command {
        FaultCommand::Kinds => answer_all(reference::faults().as_bytes())?,
        FaultCommand::List { lab, json } => {
            let listed = Client::new(lab)?.get("/faults")?;
            match json {
                true => answer(&listed)?,
                false => answer_all(lines(&listed, false).as_bytes())?,
            }
        }
        FaultCommand::Add(options) => {
            // Its mistakes are told here, with what to write instead, whether or not a portal runs.
            let rule = written(&options).map_err(Failure::Usage)?;
            let added = Client::new(options.lab)?.post("/faults", &rule)?;
            answer_all(lines(&json!({ "faults": [added] }), false).as_bytes())?;
        }
        FaultCommand::Clear { name, lab } => {
            let client = Client::new(lab)?;
            let cleared = match name {
                None => client.delete("/faults")?,
                Some(name) => json!({ "faults": [client.delete(&format!("/faults/{name}"))?] }),
            };
            answer_all(lines(&cleared, true).as_bytes())?;
        }
    }
    Ok(())
}

/// The rule that was written in pieces, as the control API takes it.
fn written(options: &AddFault) -> anyhow::Result<Value> {
    let is_word = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let fault = match options.fault.trim() {
        word if is_word(word) => format!("\"{word}\""),
        key => format!("{{ {key} }}"),
    };
    let times = options.times.map(|times| format!("times = {times}\n"));
    let text = format!(
        "name = {}\nfault = {fault}\nwhen = {{ {} }}\nlasts = {}\n{}",
        json!(options.name),
        options.when,
        json!(options.lasts),
        times.unwrap_or_default(),
    );
    Injection::parse("rule", &text)
        .map(|injection| injection.written)
        .map_err(|mistakes| {
            let told: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
            anyhow!("{}; see `mock-portal fault kinds`", told.join("; "))
        })
}

/// A line for each rule; `cleared` are no longer there.
fn lines(listed: &Value, cleared: bool) -> String {
    let mut text = String::new();
    for fault in listed["faults"].as_array().into_iter().flatten() {
        let state = match fault["in_force"].as_bool() {
            _ if cleared => "removed",
            Some(true) => "active",
            _ => "over",
        };
        let rule = &fault["rule"];
        let struck = match rule["fault"].as_str() {
            // Nobody is there to count.
            Some("refuse") => String::new(),
            _ => format!(", triggered {} times", fault["struck"]),
        };
        let when = match &rule["when"] {
            Value::Object(when) if !when.is_empty() => format!(", when {}", rule["when"]),
            _ => String::new(),
        };
        // Writing to a text does not fail.
        let _ = writeln!(
            text,
            "{}  {state}{struck}: {}{when}",
            fault["name"].as_str().unwrap_or_default(),
            rule["fault"],
        );
    }
    text
}
