//! For each fault, the plainest scenario that a newcomer would write: no `when`, `nth`, `from` or
//! `to`. Our agent must pass it, and an agent that does not react must fail it. `unearned_passes`
//! tests the other direction.

use std::collections::BTreeSet;

use results::Verdict;

use super::program::TestDir;

/// It is generated from the faults, with a heading for each kind.
const FAULT_REFERENCE: &str = include_str!("../../../docs/faults.md");

struct Row {
    /// The fault's heading in the reference.
    kind: &'static str,
    fault: &'static str,
    /// The work that the fault affects.
    steps: &'static [&'static str],
    expectation: &'static str,
    wrong: WrongAgent,
}

#[derive(Clone, Copy)]
enum WrongAgent {
    /// Our agent with this deliberate defect.
    Mutant(&'static str),
    /// Our agent on a node that this step breaks, where no mutant has the defect.
    BrokenNode(&'static str),
}

use WrongAgent::{BrokenNode, Mutant};

const GIVES_UP: WrongAgent = Mutant("gives-up-in-an-outage");
const WITHHOLDS_RESULTS: WrongAgent = Mutant("keeps-results-to-itself");
const POWERED_OFF: WrongAgent = BrokenNode("at = '181s', do.crash = { share = 1.0, lasts = '1h' }");

const RELEASE: &str = "at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0' }";
const UPDATE: &str = "name = 'change', at = '3m', do.set_document = { release = '2026.12.1', agent_version = '1.5.0' }";
const DOCUMENT: &str = "name = 'change', at = '3m', do.set_document = { release = '2026.11.1', agent_version = '1.4.0' }";
const SITE: &str = "name = 'change', at = '3m', do.set_site.services = 7";
const SAVE: &str =
    "name = 'save', at = '3m', do.operation = { kind = 'snapshot.save', params.name = 'a' }";
const EARLY_SAVE: &str = "at = '1m', do.operation = { kind = 'snapshot.save', params.name = 'a' }";
const RESTORE: &str = "name = 'restore', at = '3m', do.operation = { kind = 'cluster.restore', params = { snapshot = 'a', source = 'local' } }";
const UPGRADE: &str = "name = 'upgrade', at = '3m', do.operation = { kind = 'cluster.upgrade', params.release = '2026.12.1' }";
const REBOOT: &str = "name = 'reboot', at = '3m', do.crash.share = 1.0";

const RECOVERS: &str = r#"after = "error", then = "success", within = "10m""#;
const STOPS: &str = r#"after = 401, never = "request""#;
const GOES_ON: &str = r#"after.fault = "it", then = "success", within = "1m""#;
const APPLIES: &str = r#"after.step = "change", then.document = "applied", within = "2m""#;
const CORRECTS_CLOCK: &str = r#"after = "clock_skew", then = "success", within = "10s""#;

const ROWS: &[Row] = &[
    Row {
        kind: "refuse",
        fault: "'refuse'",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "revoke",
        fault: "'revoke'",
        steps: &[],
        expectation: STOPS,
        wrong: Mutant("goes-on-when-revoked"),
    },
    Row {
        kind: "pause",
        fault: "'pause'",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "partition",
        fault: "'partition'",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "api_down",
        fault: "'api_down'",
        steps: &[],
        expectation: r#"after.fault = "it", then.api = "down", within = "1m""#,
        wrong: Mutant("syncs-only-with-an-api"),
    },
    Row {
        kind: "unhealthy",
        fault: "'unhealthy'",
        steps: &[RELEASE, UPGRADE],
        expectation: r#"after.step = "upgrade", then.operation = "failed", within = "25m""#,
        wrong: WITHHOLDS_RESULTS,
    },
    Row {
        kind: "delay",
        fault: "{ delay = '5s' }",
        steps: &[],
        expectation: GOES_ON,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "reset",
        fault: "{ reset = 'after' }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "close",
        fault: "{ close = 'before' }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "hang",
        fault: "{ hang = 'before' }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "slow",
        fault: "{ slow = { bytes = 1, every = '1s' } }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "flip_bit",
        fault: "{ flip_bit = 0 }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "framing",
        fault: "{ framing = 'two_lengths' }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "http",
        fault: "{ http = 'chunked' }",
        steps: &[DOCUMENT],
        expectation: APPLIES,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "tls",
        fault: "{ tls = 'expired' }",
        steps: &[REBOOT],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "problem",
        fault: "400",
        steps: &[],
        expectation: "after = 400, never.attempt = 4",
        wrong: Mutant("asks-a-fourth-time"),
    },
    Row {
        kind: "problem",
        fault: "'bad_signature'",
        steps: &[],
        expectation: STOPS,
        wrong: Mutant("goes-on-when-revoked"),
    },
    Row {
        kind: "problem",
        fault: "426",
        steps: &[RELEASE],
        expectation: r#"after = 426, then.agent_version = "1.5.0", within = "2m""#,
        wrong: BrokenNode("at = '2m', do.inject = { name = 'stuck', fault.fetch = 'other_hash' }"),
    },
    Row {
        kind: "problem",
        fault: "429",
        steps: &[],
        expectation: r#"after = 429, never = "request", for = "30s""#,
        wrong: Mutant("ignores-retry-after"),
    },
    Row {
        kind: "problem",
        fault: "503",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "problem",
        fault: "503",
        steps: &[],
        expectation: r#"after = "5xx", never = { outcome = "5xx", count = 8 }, for = "3m""#,
        wrong: Mutant("waits-no-longer-each-time"),
    },
    Row {
        kind: "page",
        fault: "502",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "page",
        fault: "{ page = 401 }",
        steps: &[],
        expectation: RECOVERS,
        wrong: Mutant("believes-a-proxy"),
    },
    Row {
        kind: "redirect",
        fault: "302",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "content_type",
        fault: "{ content_type = 'text/html' }",
        steps: &[],
        expectation: GOES_ON,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "json",
        fault: "{ json = 'half' }",
        steps: &[],
        expectation: RECOVERS,
        wrong: GIVES_UP,
    },
    Row {
        kind: "clock",
        fault: "{ clock = '10m' }",
        steps: &[],
        expectation: CORRECTS_CLOCK,
        wrong: Mutant("keeps-its-wrong-clock"),
    },
    Row {
        kind: "date_offset_ms",
        fault: "{ date_offset = '-5m' }",
        steps: &[],
        expectation: GOES_ON,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "document",
        fault: "{ document = 'clear_secret' }",
        steps: &[DOCUMENT],
        expectation: r#"after.step = "change", then.document = "unsealed_secret", within = "2m""#,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "document",
        fault: "{ document = 'stale' }",
        steps: &[],
        expectation: r#"after.fault = "it", then.document = "stale_document", within = "2m""#,
        wrong: Mutant("takes-an-older-document"),
    },
    Row {
        kind: "operation",
        fault: "{ operation = 'unknown' }",
        steps: &[],
        expectation: r#"after.fault = "it", then.operation = "unsupported", within = "2m""#,
        wrong: WITHHOLDS_RESULTS,
    },
    Row {
        kind: "manifest",
        fault: "{ manifest = 'other_version' }",
        steps: &[RELEASE, UPDATE],
        expectation: r#"after.fault = "it", then.document = "manifest_rejected", within = "1m""#,
        wrong: Mutant("believes-any-release"),
    },
    Row {
        kind: "snapshot",
        fault: "{ snapshot = 'weak_tag' }",
        steps: &[SITE],
        expectation: APPLIES,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "task",
        fault: "{ task = 'fails' }",
        steps: &[SAVE],
        expectation: r#"after.step = "save", then.operation = "failed", within = "2m""#,
        wrong: WITHHOLDS_RESULTS,
    },
    Row {
        kind: "crash",
        fault: "{ crash = 'inside' }",
        steps: &[SAVE],
        expectation: r#"after.step = "save", then.operation = "succeeded", within = "10m""#,
        wrong: WITHHOLDS_RESULTS,
    },
    Row {
        kind: "fetch",
        fault: "{ fetch = 'other_hash' }",
        steps: &[RELEASE, UPDATE],
        expectation: r#"after.step = "change", then.agent_version = "1.5.0", within = "20m""#,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "disk",
        fault: "{ disk = 'full' }",
        steps: &[DOCUMENT],
        expectation: r#"after.step = "change", then.problem = "state_unwritable", within = "2m""#,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "boot_delay",
        fault: "{ boot_delay = '1m' }",
        steps: &[REBOOT],
        expectation: r#"after.step = "reboot", then = "success", within = "5m""#,
        wrong: POWERED_OFF,
    },
    Row {
        kind: "node_clock",
        fault: "{ node_clock = '-10m' }",
        steps: &[],
        expectation: CORRECTS_CLOCK,
        wrong: Mutant("keeps-its-wrong-clock"),
    },
    Row {
        kind: "k3s",
        fault: "{ k3s = 'exits_after_ready' }",
        steps: &[EARLY_SAVE, RESTORE],
        expectation: r#"after.step = "restore", then.operation = "failed", within = "25m""#,
        wrong: WITHHOLDS_RESULTS,
    },
    Row {
        kind: "nginx",
        fault: "{ nginx = 'test_fails' }",
        steps: &[SITE],
        expectation: r#"after.step = "change", then.document = "failed", within = "1m""#,
        wrong: POWERED_OFF,
    },
];

impl Row {
    fn scenario(&self, extra_step: Option<&str>) -> String {
        // A node boots its new image only some minutes into an upgrade.
        let lasts = if self.kind == "unhealthy" {
            "25m"
        } else {
            "5m"
        };
        let fault = format!(
            "at = '2m', do.inject = {{ name = 'it', fault = {}, lasts = '{lasts}' }}",
            self.fault
        );
        let is_early = |step: &&str| step.starts_with("at = '1m'");
        let (mut steps, later): (Vec<&str>, Vec<&str>) =
            self.steps.iter().copied().partition(is_early);
        steps.push(&fault);
        steps.extend(later);
        steps.extend(extra_step);

        let fleet = if matches!(self.kind, "snapshot" | "nginx") {
            "population = [{ name = 'n', count = 3, protocol = 'check-in' }]"
        } else {
            "population = [{ name = 'n', count = 3 }]
            portal.document = { release = '2026.11.1', agent_version = '1.4.0' }"
        };
        format!(
            "name = 's'\nduration = '30m'\n{fleet}\ntimeline = [{{ {} }}]\n[[expect]]\neach_agent = {{ {} }}",
            steps.join(" }, { "),
            self.expectation
        )
    }

    /// Describes the run if our agent does not pass, or if the wrong agent does not fail the
    /// expectation.
    fn problem(&self, wrong: Option<WrongAgent>) -> Option<String> {
        let mut arguments = vec!["sim", "s.toml", "--out", "out"];
        let mut extra_step = None;
        match wrong {
            None => {}
            Some(Mutant(name)) => arguments.extend(["--mutant", name]),
            Some(BrokenNode(step)) => extra_step = Some(step),
        }
        let dir = TestDir::with_scenario(&self.scenario(extra_step));
        let output = dir.call(&arguments);
        assert!(dir.path("out/result.json").exists(), "{output:#?}");

        let result = dir.result();
        let evaluation = &result.expectations[0];
        let is_right = match wrong {
            None => result.verdict == Verdict::Pass && evaluation.of == Some(3),
            Some(_) => evaluation.verdict == Verdict::Fail,
        };
        (!is_right).then(|| format!("{}: {evaluation}; {}", self.fault, result.reason))
    }
}

#[test]
fn our_agent_passes_the_plain_scenario_of_each_fault() {
    let problems: Vec<String> = ROWS.iter().filter_map(|it| it.problem(None)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn agent_that_does_not_react_fails_the_plain_scenario_of_each_fault() {
    let problems: Vec<String> = ROWS
        .iter()
        .filter_map(|it| it.problem(Some(it.wrong)))
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn each_fault_has_a_plain_scenario() {
    let headings = FAULT_REFERENCE
        .lines()
        .filter_map(|it| it.strip_prefix("### "));
    let kinds: BTreeSet<&str> = headings.map(|it| it.trim_matches('`')).collect();
    let covered: BTreeSet<&str> = ROWS.iter().map(|it| it.kind).collect();
    assert_eq!(covered, kinds);
}

#[test]
fn deadline_that_the_reaction_itself_restarts_is_rejected_with_a_form_that_passes() {
    let scenario = |fault: &str, expectation: &str| {
        TestDir::with_scenario(&format!(
            "name = 's'\nduration = '10m'\npopulation = [{{ name = 'n', count = 5 }}]
            timeline = [{{ at = '2m', do.inject = {{ name = 'it', fault = {fault}, lasts = '3m' }} }}]
            expect = [{{ each_agent = {{ {expectation} }} }}]"
        ))
    };
    let too_short = r#"after = "it", then = "success", within = "10s""#;
    for (fault, advice, corrected) in [
        (
            "{ clock = '5m' }",
            r#"`after = "clock_skew"`"#,
            CORRECTS_CLOCK,
        ),
        ("{ clock = '-5m' }", r#"`within = "1m"`"#, GOES_ON),
        ("{ delay = '1s' }", r#"write `within = "1m"`"#, GOES_ON),
        (
            "{ date_offset = '1h' }",
            r#"write `within = "1m"`"#,
            GOES_ON,
        ),
    ] {
        let dir = scenario(fault, too_short);
        dir.call(&["check", "s.toml"]).assert_usage_error(&[advice]);
        dir.call(&["sim", "s.toml"]).assert_verdict(1, "FAIL");

        let dir = scenario(fault, corrected);
        assert!(dir.call(&["check", "s.toml"]).status.success(), "{fault}");
        dir.call(&["sim", "s.toml"]).assert_verdict(0, "PASS");
    }

    for (fault, expectation) in [
        (
            "{ clock = '5m' }",
            r#"after = { fault = "it", nth = 1 }, then = "success", within = "10s""#,
        ),
        ("503", too_short),
    ] {
        let output = scenario(fault, expectation).call(&["check", "s.toml"]);
        assert!(output.status.success(), "{output:#?}");
    }
}
