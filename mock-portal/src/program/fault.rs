//! `mock-portal fault`: adds, lists and clears the fault rules of a running portal.

use std::fmt::Write as _;

use anyhow::anyhow;
use scenario::internal::Injection;
use scenario::reference;
use serde_json::{Value, json};

use super::cli::{AddFault, FaultCommand};
use super::client::Client;
use super::{Failure, print_bytes, print_json};

pub(super) fn run(command: FaultCommand) -> Result<(), Failure> {
    match command {
        FaultCommand::Kinds => print_bytes(reference::faults().as_bytes())?,
        FaultCommand::List { lab, json } => {
            let response = Client::new(lab)?.get("/faults")?;
            match json {
                true => print_json(&response)?,
                false => print_bytes(format_rules(&response, false).as_bytes())?,
            }
        }
        FaultCommand::Add(options) => {
            // Validate locally, so that errors are reported even if no portal is running.
            let rule = rule_json(&options).map_err(Failure::Usage)?;
            let added = Client::new(options.lab)?.post("/faults", &rule)?;
            print_bytes(format_rules(&json!({ "faults": [added] }), false).as_bytes())?;
        }
        FaultCommand::Clear { name, lab } => {
            let client = Client::new(lab)?;
            let cleared = match name {
                None => client.delete("/faults")?,
                Some(name) => json!({ "faults": [client.delete(&format!("/faults/{name}"))?] }),
            };
            print_bytes(format_rules(&cleared, true).as_bytes())?;
        }
    }
    Ok(())
}

/// Assembles the options into a rule in the control API's JSON form.
fn rule_json(options: &AddFault) -> anyhow::Result<Value> {
    let is_bare_name = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let fault = match options.fault.trim() {
        name if is_bare_name(name) => format!("\"{name}\""),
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
        .map_err(|errors| {
            let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
            anyhow!("{}; see `mock-portal fault kinds`", messages.join("; "))
        })
}

/// Formats one line per rule. `cleared` marks the rules as removed.
fn format_rules(response: &Value, cleared: bool) -> String {
    let mut text = String::new();
    for fault in response["faults"].as_array().into_iter().flatten() {
        let state = match fault["in_force"].as_bool() {
            _ if cleared => "removed",
            Some(true) => "active",
            _ => "over",
        };
        let rule = &fault["rule"];
        let trigger_count = match rule["fault"].as_str() {
            // The server cannot count connections while its port is closed.
            Some("refuse") => String::new(),
            _ if fault["struck"] == 1 => ", triggered once".to_owned(),
            _ => format!(", triggered {} times", fault["struck"]),
        };
        let when = match &rule["when"] {
            Value::Object(when) if !when.is_empty() => format!(", when {}", rule["when"]),
            _ => String::new(),
        };
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "{}  {state}{trigger_count}: {}{when}",
            fault["name"].as_str().unwrap_or_default(),
            rule["fault"],
        );
    }
    text
}
