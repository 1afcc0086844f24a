//! `mock-portal fault`: adds, lists and clears the fault rules of a running portal.

use std::fmt::Write as _;

use anyhow::{anyhow, bail};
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

/// Follows an error that has no suggestion of its own.
const FORMS: &str = "examples: 503, refuse, delay=2s, problem.code=429,problem.retry_after=30s, --when endpoint=sync,share=30%; see `mock-portal fault kinds`";

/// Assembles the options into a rule in the control API's JSON form.
fn rule_json(options: &AddFault) -> anyhow::Result<Value> {
    if !options.surplus.is_empty() {
        bail!(
            "the fault is one argument after the rule's name, with `=` before its value; {FORMS}"
        );
    }
    let when = options.when.join(",");
    let parse = |fault: &str, when: &str| {
        let fault = if fault.contains('=') {
            inline_table(fault)
        } else {
            json!(fault.trim().trim_matches('"')).to_string()
        };
        let times = options.times.map(|times| format!("times = {times}\n"));
        let text = format!(
            "name = {}\nfault = {fault}\nwhen = {}\nlasts = {}\n{}",
            json!(options.name),
            inline_table(when),
            json!(options.lasts),
            times.unwrap_or_default(),
        );
        Injection::from_arguments(&text)
    };
    parse(&options.fault, &when)
        .or_else(|_| parse(&quote_values(&options.fault), &quote_values(&when)))
        .map(|injection| injection.written)
        .map_err(|errors| {
            // A syntax error describes the assembled text. The released error type marks it only by its message.
            if errors
                .iter()
                .any(|error| error.what.starts_with("not TOML"))
            {
                return anyhow!(
                    "expected KEY=VALUE in the fault and in --when, \
                     with commas between several; {FORMS}"
                );
            }
            let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
            if errors.iter().all(|error| error.suggestion.is_some()) {
                return anyhow!("{}", messages.join("; "));
            }
            anyhow!("{}; {FORMS}", messages.join("; "))
        })
}

/// Adds the braces, unless they were copied from a scenario file.
fn inline_table(keys: &str) -> String {
    if keys.trim_start().starts_with('{') {
        keys.to_owned()
    } else {
        format!("{{ {keys} }}")
    }
}

/// Quotes each bare value in TOML that is neither a number nor a boolean. A shell removes the quotes of `delay="2s"`.
fn quote_values(mut text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || "=,{}[]\"'".contains(c);
    let mut quoted = String::new();
    let mut follows_key = false;
    while let Some(first) = text.chars().next() {
        let length = match first {
            '"' | '\'' => string_length(text, first),
            _ if is_separator(first) => Some(first.len_utf8()),
            _ => text.find(is_separator),
        };
        let (token, rest) = text.split_at(length.unwrap_or(text.len()));
        follows_key |= first == '=';
        let ends_value = matches!(
            rest.trim_start().chars().next(),
            None | Some(',' | '}' | ']')
        );
        let is_literal = token.parse::<bool>().is_ok()
            || token.replace('_', "").parse().is_ok_and(f64::is_finite);
        if follows_key && ends_value && !is_separator(first) && !is_literal {
            quoted += &json!(token).to_string();
        } else {
            quoted += token;
        }
        text = rest;
    }
    quoted
}

/// The length of the string at the start of `text`, with both quotes.
fn string_length(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1);
    loop {
        match characters.next()? {
            (_, '\\') if quote == '"' => characters.next()?,
            (end, character) if character == quote => return Some(end + 1),
            _ => continue,
        };
    }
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
    use super::{FaultCommand, quote_values, reference, rule_json};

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

    #[test]
    fn quotes_only_bare_text_values() {
        for (text, expected) in [
            ("delay=2s", r#"delay="2s""#),
            (
                "delay.uniform = [1s, 1.5s]",
                r#"delay.uniform = ["1s", "1.5s"]"#,
            ),
            (
                "problem={code=internal,empty=true}",
                r#"problem={code="internal",empty=true}"#,
            ),
            (
                "node=é-*,share=0.3,agent_version=1.4.0",
                r#"node="é-*",share=0.3,agent_version="1.4.0""#,
            ),
        ] {
            assert_eq!(quote_values(text), expected);
        }
        for unchanged in [
            "refuse",
            "clock.offset_ms=-90_000",
            r#"a="b\"=c,d", e='f=g,\'"#,
            "a=\"open",
            "",
        ] {
            assert_eq!(quote_values(unchanged), unchanged);
        }
    }
}
