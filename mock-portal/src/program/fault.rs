//! `mock-portal fault`: adds, lists and clears the fault rules of a running portal.

use std::fmt::Write as _;

use anyhow::bail;
use scenario::fault::RuleArguments;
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
            if json {
                print_json(&response)?;
            } else {
                print_bytes(format_rules(&response, false).as_bytes())?;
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
    if !options.surplus.is_empty() {
        bail!(
            "the fault is one argument after the rule's name, with `=` before its value; {}",
            RuleArguments::EXAMPLES
        );
    }
    let arguments = RuleArguments {
        name: &options.name,
        fault: &options.fault,
        when: &options.when.join(","),
        times: options.times.map(Value::from),
        lasts: &options.lasts,
    };
    Ok(arguments.parse()?.written)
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

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::super::cli::{Cli, Command};
    use super::{FaultCommand, rule_json};
    use scenario::reference;

    #[test]
    fn commands_in_the_fault_reference_are_valid() {
        let page = reference::faults();
        let commands: Vec<_> = page
            .lines()
            .filter(|line| line.starts_with("$ mock-portal fault add "))
            .collect();
        assert!(commands.len() > 1);
        for command in commands {
            let cli = Cli::try_parse_from(command.split(' ').skip(1)).expect(command);
            let Command::Fault(FaultCommand::Add(options)) = cli.command else {
                unreachable!("{command} adds a fault");
            };
            rule_json(&options).expect(command);
        }
    }
}
