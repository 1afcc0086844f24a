//! `--client go` without a front end. The `front-ends` tier tests it over HTTP/2.

use results::RunResult;

use crate::program::{ENROLLED, TestDir, scenario_expecting};

const NO_EFFECT: &str = "has no effect in virtual time";

fn client_lines(dir: &TestDir) -> Vec<String> {
    let text = std::fs::read(dir.path("out/result.json")).unwrap();
    RunResult::read(&text).unwrap().details.clients.lines()
}

#[test]
fn summary_and_result_name_the_client_and_its_protocol() {
    for (arguments, line) in [
        (&[][..], "client: default over HTTP/1.1"),
        (&["--client=go"], "client: go over HTTP/1.1"),
        (
            &["--client=go", "--shards=2", "--summary=compact"],
            "client: go over HTTP/1.1",
        ),
    ] {
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        let output = dir.run(arguments);
        assert!(output.status.success(), "{}", output.stdout);
        assert!(
            output.stdout.lines().any(|it| it == line),
            "{}",
            output.stdout
        );
        assert_eq!(client_lines(&dir), [line]);
    }
}

#[test]
fn virtual_time_notes_that_the_client_has_no_effect() {
    let plain = scenario_expecting(ENROLLED);
    let with_setting = plain.replace("count = 5", "count = 5\nclient = 'go'");
    for (text, arguments, setting) in [
        (&plain, &[][..], None),
        (&plain, &["--client=go"], Some("`--client go`")),
        (&with_setting, &[], Some("`client = \"go\"`")),
        (&with_setting, &["--client=default"], None),
    ] {
        let dir = TestDir::with_scenario(text);
        let command = ["sim", "s.toml", "--out=out", "--summary=compact"];
        let output = dir.call(&[&command, arguments].concat());
        assert!(output.status.success(), "{}", output.stdout);
        let note = output
            .stderr
            .lines()
            .find_map(|it| it.split_once(NO_EFFECT));
        let named = note.map(|(start, _)| start.trim_start_matches("note:").trim());
        assert_eq!(named, setting, "{}", output.stderr);
        assert!(client_lines(&dir).is_empty());
    }
}
