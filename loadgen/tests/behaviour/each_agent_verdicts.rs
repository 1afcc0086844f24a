//! Which triggers and reactions count for an `each_agent` expectation, and whether the advice of
//! each `NO_DATA` gives a verdict.

use results::Verdict::{self, Fail, NoData, Pass};

use super::program::{TestDir, small_scenario};

const RELEASE: &str = "at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0' }";
const TOO_OLD: &str = "at = '2m', do.inject = { name = 'old', fault = 426, lasts = '3m' }";
const OUTAGE: &str = "at = '2m', do.inject = { name = 'outage', fault = 503, lasts = '1m' }";
const DENIED: &str =
    "at = '2m', do.inject = { name = 'denied', fault = 'bad_signature', lasts = '1m' }";
const SAVE: &str = "do.operation = { kind = 'snapshot.save', params.name = 'a' }";
const DOCUMENT: &str = "do.set_document = { release = '2026.11.1', agent_version = '1.4.0' }";
const NODES: &str = "{ name = 'nodes', count = 10 }";

/// A scenario with one expectation.
#[derive(Clone, Copy)]
struct Case<'a> {
    population: &'a str,
    duration: &'a str,
    steps: &'a [&'a str],
    keys: &'a str,
}

struct Outcome {
    verdict: Verdict,
    /// The number of agents that were judged.
    agents: Option<u64>,
    /// The summary, without its line breaks.
    text: String,
}

fn case<'a>(steps: &'a [&'a str], keys: &'a str) -> Case<'a> {
    Case {
        population: NODES,
        duration: "15m",
        steps,
        keys,
    }
}

impl Case<'_> {
    fn run(self) -> Outcome {
        let steps: Vec<String> = self.steps.iter().map(|it| format!("{{ {it} }}")).collect();
        let dir = TestDir::with_scenario(&format!(
            "name = 's'\nduration = '{}'\npopulation = [{}]\ntimeline = [{}]\n[[expect]]\neach_agent = {{ {} }}",
            self.duration,
            self.population,
            steps.join(", "),
            self.keys
        ));
        let output = dir.call(&["sim", "s.toml", "--out", "out"]);
        assert!(dir.path("out/result.json").exists(), "{output:#?}");
        let result = dir.result();
        let words: Vec<&str> = output.stdout.split_whitespace().collect();
        Outcome {
            verdict: result.verdict,
            agents: result.expectations[0].of,
            text: words.join(" "),
        }
    }

    /// Asserts the verdict of the run, and a part of its summary.
    #[track_caller]
    fn assert(self, verdict: Verdict, part: &str) -> Outcome {
        let outcome = self.run();
        assert!(
            outcome.verdict == verdict && outcome.text.contains(part),
            "{}: expected {verdict:?} with {part:?}: {}",
            self.keys,
            outcome.text
        );
        outcome
    }
}

impl Outcome {
    /// The time that follows `words`, in the form of a scenario file.
    fn time_after(&self, words: &str) -> Option<String> {
        let (_, rest) = self.text.split_once(words)?;
        let words: Vec<&str> = rest.split([' ', ',', ')']).collect();
        let parts = words.chunks(2).map_while(|pair| {
            let number: u64 = pair[0].parse().ok()?;
            Some(format!("{number}{}", &pair[1][..1]))
        });
        Some(parts.collect())
    }
}

#[test]
fn triggering_request_that_reports_the_state_is_the_reaction() {
    for after in ["426", "'old'", "{ endpoint = 'sync', outcome = '4xx' }"] {
        let keys = format!("after = {after}, then.agent_version = '1.5.0', within = '2m'");
        case(&[RELEASE, TOO_OLD], &keys).assert(Pass, "10 of 10 agents ran 1.5.0");
        let tampered = "at = '0s', do.inject = { name = 'bad', fault.manifest = 'tampered' }";
        case(&[tampered, RELEASE, TOO_OLD], &keys).assert(Fail, "0 of 10 agents ran 1.5.0");
    }
}

#[test]
fn reaction_that_is_a_further_request_needs_that_request() {
    // Each agent's last request reports all of these states.
    for keys in [
        "after = 'sync', then = 'sync'",
        "after = 401, then = 'request'",
        "after = 401, then = { api = 'up', outcome = 'success' }",
        "after = 401, then = { api = 'up', count = 2 }",
        "after.api = 'up', then.api = 'up'",
        "after.agent_version = '1.4.0', then.agent_version.below = '1.5.0'",
        "after = 'denied.end', then.api = 'up'",
    ] {
        case(&[DENIED], &format!("{keys}, within = '2m'")).assert(Fail, "0 of 10 agents");
    }
    case(&[DENIED], "after = 401, then.api = 'up', within = '2m'").assert(Pass, "10 of 10");
}

#[test]
fn event_that_the_portal_did_not_accept_is_still_required() {
    let save = format!("at = '2m', {SAVE}");
    let outage = "at = '1m', do.inject = { name = 'down', fault = 503, when.endpoint = 'events', lasts = '8m' }";
    let keys = "after = { operation.step = 'save', outcome = 503 }, then.operation = { kind = 'snapshot.save', step = 'save' }, within = '1s'";
    case(&[outage, &save], keys).assert(Fail, "0 of 10");
}

#[test]
fn reaction_to_a_step_is_about_its_own_operation() {
    let broken = "at = '2m', do.inject = { name = 'broken', fault.task = 'fails', when.step = 'save', times = 1 }";
    let save = format!("name = 'save', at = '2m', {SAVE}");
    let rotation = "at = '150s', do.operation.kind = 'agent.rotate_key'";
    let second = format!("name = 'second', at = '150s', {SAVE}");
    let succeeds = "after.step = 'save', then.operation = 'succeeded', within = '3m'";
    let none = "0 of 10 agents reported the step's operation as `succeeded`";

    case(&[&save, rotation], succeeds).assert(Pass, "10 of 10");
    case(&[broken, &save, rotation], succeeds).assert(Fail, none);
    case(&[broken, &save, &second], succeeds).assert(Fail, none);
    let never_fails = |step| format!("after.step = '{step}', never.operation = 'failed'");
    case(&[broken, &save, &second], &never_fails("save")).assert(Fail, "10 of 10");
    let at_once = second.replace("150s", "2m");
    case(&[broken, &save, &at_once], &never_fails("second")).assert(Pass, "none of 10");

    let other_kind = "after.step = 'save', then.operation = { kind = 'agent.rotate_key', state = 'succeeded' }, within = '3m'";
    case(&[broken, &save, rotation], other_kind).assert(Pass, "10 of 10");

    let repeated = format!("{save}, repeat = {{ every = '20s', times = 2 }}");
    case(&[&repeated], succeeds).assert(Pass, "10 of 10");
    case(&[broken, &repeated], succeeds).assert(Fail, none);
}

#[test]
fn live_shards_know_the_operations_of_a_step() {
    let scenario = small_scenario(&format!(
        "[[timeline]]\nat = '0s'\ndo.inject = {{ name = 'broken', fault.task = 'fails', when.step = 'save', times = 1 }}
        [[timeline]]\nname = 'first'\nat = '3s'\n{SAVE}
        [[timeline]]\nname = 'second'\nat = '3s'\n{SAVE}
        [[expect]]\neach_agent = {{ after = 'first', then.operation = 'succeeded', within = '6s' }}
        [[expect]]\neach_agent = {{ after = 'second', then.operation = 'succeeded', within = '6s' }}
        [[expect]]\neach_agent = {{ after = 'sync', then = 'sync', within = '5s' }}"
    ));
    let dir = TestDir::with_scenario(&scenario.replacen("\"2s\"", "'10s'", 1));
    let output = dir.run(&["--shards", "2"]);
    output.assert_verdict(1, "FAIL");
    let evaluations = dir.result().expectations;
    let verdicts: Vec<Verdict> = evaluations.iter().map(|it| it.verdict).collect();
    assert_eq!(verdicts, [Fail, Pass, Pass], "{}", output.stdout);
}

#[test]
fn reaction_to_a_step_is_about_its_own_document() {
    let plain =
        "at = '2m', do.inject = { name = 'plain', fault.document = 'clear_secret', lasts = '1m' }";
    let first = format!("name = 'first', at = '2m', {DOCUMENT}");
    let second = format!("name = 'second', at = '3m', {DOCUMENT}");
    let steps = [plain, &first, &second];
    for (keys, verdict) in [
        ("'first', then.document = 'applied', within = '5m'", Fail),
        (
            "'first', then.document = 'unsealed_secret', within = '5m'",
            Pass,
        ),
        ("'first', never.document = 'applied'", Pass),
        ("'second', then.document = 'applied', within = '5m'", Pass),
        (
            "'second', then.document = 'unsealed_secret', within = '5m'",
            Fail,
        ),
        ("'second', never.document = 'unsealed_secret'", Pass),
    ] {
        case(&steps, &format!("after.step = {keys}")).assert(verdict, "the step's document");
    }

    // No agent gets to see a document that is replaced at once.
    let at_once = second.replace("3m", "2m");
    let keys = "after.step = 'first', then.document = 'applied', within = '2m'";
    case(&[&first, &at_once], keys).assert(Pass, "10 of 10");
}

#[test]
fn reaction_to_a_step_is_about_its_own_site() {
    let steps = [
        "name = 'broken', at = '2m', do.set_site = { services = 4, broken = true }",
        "name = 'fixed', at = '4m', do.set_site.services = 7",
    ];
    for (keys, verdict) in [
        ("'broken', then.document = 'applied', within = '5m'", Fail),
        ("'broken', then.document = 'failed', within = '2m'", Pass),
        ("'fixed', then.document = 'applied', within = '2m'", Pass),
        ("'fixed', never.document = 'failed'", Pass),
    ] {
        let keys = format!("after.step = {keys}");
        let hosts = Case {
            population: "{ name = 'hosts', count = 10, protocol = 'check-in' }",
            ..case(&steps, &keys)
        };
        hosts.assert(verdict, "of 10 agents");
    }
}

#[test]
fn never_is_undecided_for_agents_that_stopped_for_another_reason() {
    let power_cut = "name = 'cut', at = '2m', do.crash = { share = 1.0, lasts = '10m' }";
    let one_denied = DENIED.replace("lasts", "when.node = 'nodes-3', lasts");
    for (step, keys) in [
        (DENIED, "after = 'denied.end', never = 'error'"),
        (DENIED, "after = '1m', never = 503"),
        (DENIED, "after = 'sync', never = 'enroll'"),
        (one_denied.as_str(), "after = 'denied.end', never = 'error'"),
        (power_cut, "after = '3m', never = 'error', for = '5m'"),
        (power_cut, "after = '1m', never = 'error'"),
    ] {
        case(&[step], keys).assert(NoData, "remove the fault or step that stops agents");
        case(&[], &keys.replace("denied.end", "3m")).assert(Pass, "none of 10");
    }

    // The advice also offers to make the cause the trigger.
    case(&[DENIED], "after = 401, never = 'success'").assert(Pass, "none of 10");
    case(&[DENIED], "after = 'denied', never = 'success'").assert(Pass, "none of 10");
    case(&[power_cut], "after = 'cut', never = 'sync', for = '5m'").assert(Pass, "none of 10");

    let reboot = power_cut.replace("10m", "30s");
    case(&[&reboot], "after = '1m', never = 503").assert(Pass, "none of 10");
    case(&[DENIED], "after = '1m', never = 503, for = '50s'").assert(Pass, "none of 10");
    case(&[DENIED], "after = '1m', never = 'error'").assert(Fail, "10 of 10");
}

#[test]
fn revoked_agent_is_left_out_of_later_triggers() {
    // Revoked in the outage, an agent learns of it only afterwards.
    for at in ["1m", "150s"] {
        let step = format!("name = 'out', at = '{at}', do.revoke.share = 0.2");
        let steps = if at == "1m" {
            [step.as_str(), OUTAGE]
        } else {
            [OUTAGE, step.as_str()]
        };
        let left_out = "2 revoked or rejected agents left out";
        case(
            &steps,
            "after = 'outage.end', then = 'success', within = '5m'",
        )
        .assert(Pass, left_out);
        case(&steps, "after = 'error', then = 'success', within = '5m'").assert(Pass, "8 of 8");
        case(&steps, "after = '8m', never = 'error'").assert(Pass, left_out);
        case(&steps, "after = 'sync', then = 'sync', within = '5m'")
            .assert(Pass, "8 triggers came too late");

        case(&steps, "after = 'out', then = 401, within = '5m'").assert(Pass, "2 of 2");
        case(&steps, "after = 'out', never = 'success'").assert(Pass, "none of 2");
        case(&steps, "after = 'out', never = 'sync'").assert(Fail, "2 of 2");
        case(&steps, "after = 401, never = 'sync'").assert(Pass, "none of 2");
        case(&steps, "after = 401, then = 'sync', within = '1m'").assert(Fail, "0 of 2");
    }

    let by_fault =
        "at = '1m', do.inject = { name = 'out', fault = 'revoke', when.node = 'nodes-3' }";
    let recovers = "after = 'outage.end', then = 'success', within = '5m'";
    case(&[by_fault, OUTAGE], recovers).assert(Pass, "9 of 9");
}

#[test]
fn revocation_excuses_neither_a_missed_deadline_nor_a_lost_agent() {
    let revocation = "at = '5m', do.revoke.share = 1.0";
    let too_soon = "after = 'outage.start', then = 'success', within = '30s'";
    case(&[OUTAGE, revocation], too_soon).assert(Fail, "0 of 10");
    let later = "after = '6m', then = 'sync', within = '1m'";
    case(&[DENIED, revocation], later).assert(Fail, "0 of 10");
}

#[test]
fn revoked_fleet_leaves_nothing_to_evaluate() {
    let everyone = "at = '2m', do.revoke.share = 1.0";
    for keys in [
        "after = '5m', then = 'sync', within = '1m'",
        "after = '5m', never = 'error'",
        "after = '1m', never = 503",
    ] {
        case(&[everyone], keys).assert(NoData, "let some agents keep running");
        case(&[&everyone.replace("1.0", "0.5")], keys).assert(Pass, "of 5 agents");
    }
    case(&[everyone], "after = 401, never = 'sync'").assert(Pass, "none of 10");
}

#[test]
fn recurring_trigger_is_evaluated_where_its_deadline_is_inside_the_run() {
    let keeps_syncing = "after = 'sync', then = 'sync', within = '1m'";
    case(&[], keeps_syncing).assert(Pass, "10 triggers came too late to judge");
    let pauses = "after = 'sync', never = 'sync', for = '10s'";
    case(&[], pauses).assert(Pass, "came too late to judge");
    case(&[], &keeps_syncing.replace("1m", "20s")).assert(Fail, "0 of 10");

    // This violation follows a trigger whose deadline is after the end.
    let late = "at = '14m', do.inject = { name = 'late', fault = 502 }";
    case(&[late], "after = 502, never = 'sync', for = '5m'").assert(Fail, "10 of 10");
}

#[test]
fn longer_run_that_the_advice_names_gives_a_verdict() {
    let late = "at = '14m', do.inject = { name = 'late', fault = 502 }";
    let rare = "at = '14m', do.inject = { name = 'rare', fault = 502, when.probability = 0.15 }";
    let revocation = "at = '880s', do.revoke.share = 0.5";
    for (step, keys) in [
        (late, "after = 502, then = 'success', within = '5m'"),
        (late, "after = 502, then = 'sync', within = '6m'"),
        (late, "after = 'late', never = 'success', for = '5m'"),
        (late, "after = 'late.start', never = 'success', for = '5m'"),
        (rare, "after = 502, never = 'enroll', for = '2m'"),
        (revocation, "after = 'revoked', never = 'sync'"),
    ] {
        let steps = [step];
        let advice = case(&steps, keys).assert(NoData, "run for at least ");
        let duration = advice.time_after("run for at least ").unwrap();
        let keys = match advice.time_after("leave out the triggers after ") {
            Some(to) => format!("{keys}, to = '{to}'"),
            None => keys.to_owned(),
        };
        let longer = Case {
            duration: &duration,
            ..case(&steps, &keys)
        };
        let outcome = longer.run();
        assert!([Pass, Fail].contains(&outcome.verdict), "{}", outcome.text);
    }
}

#[test]
fn advice_for_a_trigger_that_no_agent_meets_gives_a_verdict() {
    let once = OUTAGE.replace("lasts", "times = 1, lasts");
    let early = format!("name = 'early', at = '0s', {DOCUMENT}");
    let moved = early.replace("0s", "2m");
    let elsewhere = OUTAGE.replace("lasts", "when.endpoint = 'events', lasts");
    let follow = |advice: &str, before: (&[&str], &str), after: (&[&str], &str)| {
        let keys = |trigger| format!("{trigger}, then = 'success', within = '5m'");
        case(before.0, &keys(before.1)).assert(NoData, advice);
        let outcome = case(after.0, &keys(after.1)).assert(Pass, "");
        assert_eq!(outcome.agents, Some(10), "{advice}");
    };

    let by_status = "after = 503";
    follow(
        "add a step or a fault",
        (&[], by_status),
        (&[OUTAGE], by_status),
    );
    let by_name = "after = 'outage'";
    follow("its `when`", (&[&elsewhere], by_name), (&[OUTAGE], by_name));
    let by_step = "after = 'early'";
    follow("move it", (&[&early], by_step), (&[&moved], by_step));
    follow(
        "choose a time",
        (&[], "after = '1ms'"),
        (&[], "after = '2m'"),
    );
    follow(
        "`after = \"0s\"`",
        (&[], "after = '1ms'"),
        (&[], "after = '0s'"),
    );
    let narrow = "after = 503, from = '10m'";
    follow("widen `from`", (&[OUTAGE], narrow), (&[OUTAGE], by_status));
    let nth = |number| format!("after = {{ outcome = 503, nth = {number} }}");
    follow("lower `nth`", (&[&once], &nth(2)), (&[&once], &nth(1)));
    case(&[], "after = 503, never = 'sync', allow_empty = true").assert(Pass, "");
}

#[test]
fn start_of_the_run_triggers_every_agent() {
    let keys = "after = '0s', then = { endpoint = 'enroll', outcome = 'success' }, within = '2m'";
    case(&[], keys).assert(Pass, "10 of 10 agents enrolled");
    let ramp = |keys| Case {
        population: "{ name = 'nodes', count = 10, arrival.ramp.over = '10m' }",
        ..case(&[], keys)
    };
    ramp(keys).assert(Fail, "of 10 agents enrolled");
    ramp("after = '0s', never = 'error'").assert(Pass, "none of 10");
    let early = ramp("after = '0s', never = 'error', for = '3m'").assert(Pass, "");
    assert!(early.agents < Some(10), "{}", early.text);
}

#[test]
fn version_that_no_step_publishes_does_not_pass() {
    let never = |version| format!("after = '1m', never.agent_version = '{version}'");
    case(&[], &never("1.5.0")).assert(NoData, "publish such a version");
    case(&[], &(never("1.5.0") + ", allow_empty = true")).assert(NoData, "never any agents");
    case(&[RELEASE], &never("2026.12.1")).assert(NoData, "write its `agent_version`, 1.5.0");
    case(&[RELEASE], &never("1.5.0")).assert(Pass, "none of 10");
}
