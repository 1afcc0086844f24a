//! Tests of `[parameters]`: types, errors, the stored text and the JSON Schema.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a panic in a helper fails the calling test"
)]

use scenario::RunSpec;
use scenario::{Assignment, Parameters, Scenario, ValidationErrors};
use serde_json::Value;

const TEXT: &str = r#"name = "s"
about = "${about}"
duration = "${length}"

[parameters]
about = "text"
length = "3m"
# A comment.
nodes = 0x0a
ratio = 0.5
share = "90%"
with_data = true

[[population]]
name = "nodes"
count = "${nodes}"
tempo = "${ratio}"

[[timeline]]
at = "1m"
do.restart_portal = { with_data = "${with_data}" }

[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = "${share}" }
"#;

const EXPECT: &str = "expect = [{ enrolled.at_least = 1 }]";

fn assignments(set: &[&str]) -> Vec<Assignment> {
    set.iter().map(|text| text.parse().unwrap()).collect()
}

fn try_parse(text: &str, set: &[&str]) -> Result<Scenario, ValidationErrors> {
    let spec = RunSpec {
        assignments: assignments(set),
        ..RunSpec::default()
    };
    Scenario::parse_with("s.toml", text, spec)
}

fn parse(text: &str, set: &[&str]) -> Scenario {
    try_parse(text, set).unwrap_or_else(|errors| panic!("{errors}"))
}

fn errors(text: &str, set: &[&str]) -> String {
    try_parse(text, set).unwrap_err().to_string()
}

/// A scenario with these top-level lines, and one agent.
fn minimal(lines: &str) -> String {
    format!(
        "name = 's'\nduration = '1m'\npopulation = [{{ name = 'a', count = 1 }}]\n{EXPECT}\n{lines}"
    )
}

#[test]
fn scenario_equals_the_file_that_has_the_values() {
    let set = [
        "length=2m",
        "nodes=7",
        "ratio=1",
        "share=50%",
        "with_data=false",
    ];
    let written = r#"name = "s"
about = "text"
duration = "2m"

[[population]]
name = "nodes"
count = 7
tempo = 1.0

[[timeline]]
at = "1m"
do.restart_portal = { with_data = false }

[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = "50%" }
"#;
    assert_eq!(parse(TEXT, &set), parse(written, &[]));
    assert_eq!(parse(TEXT, &[]).agents(), 10);
}

#[test]
fn values_are_listed_as_set_takes_them() {
    let set = assignments(&["ratio=0.250", "agents=+30", "tempo=1"]);
    let values = Parameters::resolve("s", TEXT, &set).unwrap().values();
    let listed: Vec<_> = values
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    assert_eq!(
        listed.join(" "),
        "about=text agents=30 length=3m nodes=10 ratio=0.25 share=90% tempo=1 with_data=true"
    );
}

#[test]
fn any_text_stays_one_value() {
    for text in [
        "",
        "a=b",
        "${nodes}",
        r#"", seed = 9 #"#,
        r"\u0041\",
        "'''",
        "größer ✓",
        "12",
    ] {
        let scenario = parse(TEXT, &[&format!("about={text}")]);
        assert_eq!((scenario.about.as_str(), scenario.seed), (text, 1));
        let stored = Scenario::parse_redacted("s", &scenario.text, RunSpec::default());
        assert_eq!(stored.unwrap().about, text);
    }
}

#[test]
fn malformed_assignments_are_rejected() {
    let long_value = format!("a={}", "x".repeat(1_001));
    for text in [
        "by",
        "=1",
        "1a=1",
        "a b=1",
        "a.b=1",
        "a=x\nseed = 9",
        "a=\u{1b}[m",
        &long_value,
    ] {
        assert!(text.parse::<Assignment>().is_err(), "{text}");
    }
}

#[test]
fn every_spelling_of_the_table_is_removed() {
    for table in [
        "parameters = { a = 'x', b = 2 }\nabout = '${a}'\nseed = '${b}'",
        "parameters.a = 'x'\nabout = '${a}'\n\"parameters\" . b = 2 # two\nseed = '${b}'\n",
        "about = '${a}'\nseed = '${b}'\n[ parameters ]\na = '''\nx'''\nb = 2",
        "about = '${a}'\r\nseed = '${b}'\r\n[parameters]\r\nb = 2\r\na = 'x'\r\n\r\n[portal]\r\n",
        "about = 'x'\nseed = 2\n[parameters]\n[portal]\nprofile = 'strict'",
    ] {
        let scenario = parse(&minimal(table), &[]);
        assert_eq!(
            (scenario.about.as_str(), scenario.seed),
            ("x", 2),
            "{table}"
        );
        assert!(!scenario.text.contains("parameters"), "{}", scenario.text);
        assert_eq!(
            scenario.text.contains("[portal]"),
            table.contains("[portal]")
        );
    }
}

#[test]
fn text_that_uses_no_parameter_is_unchanged() {
    let rows = [
        ("about = '${x}'", "${x}"),
        ("about = '${HOME}/bin'\nparameters.x = 1", "${HOME}/bin"),
        ("about = '${x}'\nparameters.x = '${HOME}'", "${HOME}"),
    ];
    for (lines, about) in rows {
        assert_eq!(parse(&minimal(lines), &[]).about, about);
    }
}

#[test]
fn wrong_assignment_points_to_its_use() {
    let rows: [&[&str]; 11] = [
        &["length=5x"],
        &["length=30s"],
        &["nodes=0"],
        &["nodes=1.5"],
        &["ratio=10%"],
        &["ratio=inf"],
        &["with_data=yes"],
        &["node=1"],
        &["nodes=1", "nodes=2"],
        &["agents=0"],
        &["tempo=fast"],
    ];
    insta::assert_snapshot!(rows.map(|set| errors(TEXT, set)).join("\n"), @r#"
    s.toml:3:12: duration: `5x` is not a duration: the unit must be one of us, ms, s, m, h, d (from --set length=5x)
    s.toml:3:12: duration: has its value from --set length=30s; the scenario is valid with its defaults
    s.toml:20:6: timeline[0].at: 1m is not before the end of the run, 30s
    s.toml:16:9: population[0].count: expected a whole number from 1 to 1000000, found the number 0 (from --set nodes=0)
    s.toml:16:9: population[0].count: --set nodes=1.5: expected a whole number, because the parameter's default is 10; if the key takes fractions, make the default 10.0
    s.toml:17:9: population[0].tempo: --set ratio=10%: expected a number, because the parameter's default is 0.5; to use percentages, make it one, such as "10%"
    s.toml:17:9: population[0].tempo: --set ratio=inf: expected a number, because the parameter's default is 0.5
    s.toml:21:35: timeline[0].do.restart_portal.with_data: --set with_data=yes: expected true or false, because the parameter's default is true
    --set: node=1: s.toml has no parameter `node`; did you mean `nodes`?
    --set: nodes=2: `nodes` already has a value from --set nodes=1; remove one of the two
    --set: agents=0: expected a whole number from 1 to 1000000
    --set: tempo=fast: expected a number from 0.001 to 1, such as 0.1 for ten times the real pace
    "#);
}

#[test]
fn wrong_files_get_errors_at_their_written_positions() {
    let rows = [
        ("length = \"3m\"", "length = \"3\""),
        ("\"${nodes}\"", "\"${ndoes}\""),
        ("\"${about}\"", "\"for ${length}\""),
        ("tempo =", "\"${ratio}\" ="),
        ("about = \"text\"", "about = \"${length}\""),
        ("ratio = 0.5", "ratio = [0.5]"),
        ("ratio = 0.5", "ratio = 0.5\nratio = 1.0"),
        ("ratio = 0.5", "ratio = 0.5\nP99 = 1\n\"a b\" = 1"),
        ("\"${share}\" }", "\"${share}\", form = \"1s\" }"),
        ("tempo =", "temop ="),
    ];
    let messages = rows.map(|(old, new)| errors(&TEXT.replace(old, new), &["nodes=3"]));
    insta::assert_snapshot!(messages.join("\n"), @r#"
    s.toml:3:12: duration: `3` is not a duration: it has no unit (us, ms, s, m, h, d) (from the default of the parameter `length`); write "3s"
    s.toml:16:9: population[0].count: there is no parameter `ndoes` in [parameters]; did you mean `nodes`?
    s.toml:2:9: about: the parameter `length` cannot be part of a longer text; write "${length}", and put the whole text into the parameter
    s.toml:17:1: population[0].${ratio}: the parameter `ratio` can be a value, but not a key
    s.toml:6:9: parameters.about: a default cannot use the parameter `length`
    s.toml:10:9: parameters.ratio: expected a string, a finite 64-bit number, true or false, found an array
    s.toml:11:1: not TOML: duplicate key
    s.toml:11:1: parameters.P99: `P99` is a built-in column in the table of several runs; choose another name
    s.toml:12:1: parameters.a b: a parameter's name starts with a letter, and has at most 64 ASCII letters, digits, `_` and `-`
    s.toml:24:69: expect[0].share.form: unknown key; did you mean `from`?
    s.toml:17:1: population[0].temop: unknown key; did you mean `tempo`?
    "#);
}

#[test]
fn unused_parameter_is_an_error_only_if_it_is_set() {
    let text = minimal("parameters.x = 1");
    assert_eq!(
        Parameters::resolve("s", &text, &[]).unwrap().unused(),
        ["x"]
    );
    assert!(errors(&text, &["x=2"]).contains("would have no effect"));
}

#[test]
fn parameter_cannot_be_a_secret() {
    let document = "release = '2026.11.1', agent_version = '1.4.0'";
    let addon = |key: &str| format!("addons = [{{ name = 'a', {key} = {{ key = '${{x}}' }} }}]");
    let portal = |addons: &str| format!("portal.document = {{ {document}, {addons} }}");
    let step = |action: &str| format!("timeline = [{{ at = '1s', do.{action} }}]");
    let with = |lines: &str| minimal(&format!("parameters.x = 'canary'\n{lines}"));

    let secret = addon("secret_options");
    for lines in [
        portal(&secret),
        step(&format!("set_document = {{ {document}, {secret} }}")),
        step(
            "operation = { kind = 's3.verify', params = { endpoint = 'https://s3.example', region = 'r', bucket = 'b', folder = 'f', access_key = 'a', secret_key = '${x}' } }",
        ),
    ] {
        let errors = errors(&with(&lines), &[]);
        assert!(
            errors.contains("is a secret, so it cannot be the parameter `x`"),
            "{errors}"
        );
        assert!(!errors.contains("canary"), "{errors}");
    }
    assert!(
        parse(&with(&portal(&addon("options"))), &[])
            .text
            .contains("canary")
    );
}

#[test]
fn filled_in_text_has_the_size_limit() {
    let uses = "'${x}',".repeat(100_000);
    let text = minimal(&format!(
        "parameters.x = '{}'\noptional = [{uses}]",
        "x".repeat(1_000)
    ));
    assert!(errors(&text, &[]).contains("is too long with its parameters filled in"));
}

/// The stored text decides the hash, the expectations' texts and so the names in JUnit reports.
#[test]
fn latency_limit_stores_the_text_of_a_file_without_parameters() {
    for (name, default) in [("steady", "\"250ms\""), ("smoke", "\"1s\"")] {
        let text = scenario::shipped::find(name).unwrap().text;
        let (before, table_onwards) = text.split_once("[parameters]").unwrap();
        let (_, after) = table_onwards.split_once("\n\n").unwrap();
        let plain = |limit| format!("{before}{after}").replace("\"${latency_limit}\"", limit);
        assert_eq!(parse(text, &[]), parse(&plain(default), &[]));

        // The CI recipe of version 0.7.0 made this change with `sed`.
        let edited = parse(&plain("\"2s\""), &[]);
        assert_ne!(edited.expect, parse(text, &[]).expect);
        assert_eq!(parse(&text.replace(default, "\"2s\""), &[]), edited);
        assert_eq!(parse(text, &["latency_limit=2s"]), edited);
    }
}

/// The JSON pointer of each string, number and boolean.
fn scalars(value: &Value, pointer: &str) -> Vec<String> {
    let below = |key: &str, inner| scalars(inner, &format!("{pointer}/{}", key.replace('/', "~1")));
    match value {
        Value::Object(table) => table
            .iter()
            .flat_map(|(key, inner)| below(key, inner))
            .collect(),
        Value::Array(items) => (0..)
            .zip(items)
            .flat_map(|(index, inner)| below(&format!("{index}"), inner))
            .collect(),
        _ => vec![pointer.to_owned()],
    }
}

#[test]
fn schema_accepts_a_parameter_for_every_value() {
    let schema = jsonschema::validator_for(&scenario::schema()).unwrap();
    for shipped in scenario::shipped::shipped() {
        let written: Value = toml::from_str(shipped.text).unwrap();
        for pointer in scalars(&written, "") {
            let mut changed = written.clone();
            *changed.pointer_mut(&pointer).unwrap() = "${x}".into();
            assert!(schema.is_valid(&changed), "{}: {pointer}", shipped.name);
        }
    }

    let is_valid = |text: &str| schema.is_valid(&toml::from_str(text).unwrap());
    assert!(is_valid(TEXT));
    assert!(!is_valid(&TEXT.replace("${nodes}", "${nodes}0")));
    assert!(!is_valid(&TEXT.replace("ratio = 0.5", "ratio = [0.5]")));
}
