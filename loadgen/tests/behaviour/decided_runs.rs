//! A run that has shown what its scenario asks gets a verdict, and a dead fleet still gets none.

use results::Verdict;

use crate::program::{ProcessOutput, TestDir};

const WRONG_IMAGE: &str = "{ at = '0s', do.inject = { name = 'image', fault = 'image_mismatch' } }";
const OUTAGE: &str = "{ at = '0s', do.inject = { name = 'down', fault = 503, lasts = '10m' } }";
const STOPS: &str = "{ each_agent = { after = 'image_mismatch', never = 'request' } }";
const NONE_ENROLLED: &str = "{ enrolled.exactly = 0 }";

/// Ten minutes of the populations `a` and `b`, of five agents each. Both get `settings`.
fn scenario(settings: &str, timeline: &str, expect: &str, rest: &str) -> TestDir {
    TestDir::with_scenario(&format!(
        "name = 's'
        duration = '10m'
        population = [{{ name = 'a', count = 5{settings} }}, {{ name = 'b', count = 5{settings} }}]
        timeline = [{timeline}]
        expect = [{expect}]
        {rest}"
    ))
}

fn simulate(dir: &TestDir) -> ProcessOutput {
    dir.call(&["sim", "s.toml", "--out", "out"])
}

#[test]
fn measured_rejection_of_every_agent_passes() {
    let counted = "{ count = { endpoint = 'enroll', outcome = 409, at_least = 10 } }";
    let invalid_token = WRONG_IMAGE.replace("image_mismatch", "invalid_token");
    for (settings, timeline, expect) in [
        ("", WRONG_IMAGE, STOPS),
        ("", WRONG_IMAGE, counted),
        ("", &invalid_token, NONE_ENROLLED),
        (", wrong_images = '100%'", "", STOPS),
    ] {
        let dir = scenario(settings, timeline, expect, "");
        let output = simulate(&dir);
        let reason = output.assert_verdict(0, "PASS");
        let (_, untested) = reason.split_once("was rejected as planned: ").unwrap();
        assert!(untested.ends_with("unique-signatures"), "{reason}");
        dir.call(&["view", "out"]).assert_verdict(0, "PASS");
    }
}

#[test]
fn measured_rejection_passes_in_a_live_run_with_shards() {
    let dir = TestDir::with_scenario(&format!(
        "name = 's'
        duration = '3s'
        generator.lateness_p99_at_most = '10s'
        population = [{{ name = 'a', count = 4, tempo = 0.01, wrong_images = '100%' }}]
        expect = [{STOPS}]"
    ));
    dir.run(&["--shards", "2"]).assert_verdict(0, "PASS");
}

#[test]
fn default_invariants_still_guard_a_dead_fleet() {
    let harmless = "{ count = { outcome = 'bad_signature', at_most = 0 } }";
    let outage_of_b = OUTAGE.replace("lasts", "when.population = 'b', lasts");
    let half = WRONG_IMAGE.replace("' } }", "', when.population = 'a' } }") + "," + &outage_of_b;
    let counted_outage = "{ count = { outcome = 503, at_least = 1 } }";
    for (settings, timeline, expect) in [
        ("", OUTAGE, NONE_ENROLLED),
        ("", OUTAGE, counted_outage),
        // These agents are exempt, but the outage keeps the portal from rejecting them.
        (", wrong_images = '100%'", OUTAGE, NONE_ENROLLED),
        (", wrong_images = '100%'", OUTAGE, counted_outage),
        ("", &half, STOPS),
        ("", WRONG_IMAGE, harmless),
    ] {
        let output = simulate(&scenario(settings, timeline, expect, ""));
        let reason = output.assert_verdict(5, "NO_DATA");
        assert!(reason.contains("requires it by default"), "{reason}");
    }
}

#[test]
fn listed_invariant_stays_required() {
    let dir = scenario("", WRONG_IMAGE, STOPS, "invariants = ['pacing']");
    let output = simulate(&dir);
    let reason = output.assert_verdict(5, "NO_DATA");
    assert!(reason.contains("but the scenario requires it"), "{reason}");
}

#[test]
fn advice_about_default_invariants_leads_to_a_verdict() {
    let harmless = "{ count = { outcome = 'bad_signature', at_most = 0 } }";
    let output = simulate(&scenario("", WRONG_IMAGE, harmless, ""));
    let reason = output.assert_verdict(5, "NO_DATA");
    let advice = reason.split('`').find(|it| it.starts_with("invariants = "));
    simulate(&scenario("", WRONG_IMAGE, harmless, advice.unwrap())).assert_verdict(0, "PASS");
}

#[test]
fn staleness_without_any_sync_never_passes() {
    for (timeline, limit, expected) in [
        (WRONG_IMAGE, "5m", Verdict::NoData),
        (OUTAGE, "595s", Verdict::NoData),
        (OUTAGE, "1m", Verdict::Fail),
        ("", "5m", Verdict::Pass),
    ] {
        let expect = format!("{{ staleness.at_most = '{limit}' }}");
        let dir = scenario("", timeline, &expect, "invariants = []");
        simulate(&dir);
        let evaluation = &dir.result().expectations[0];
        assert_eq!(evaluation.verdict, expected, "{evaluation}");
    }
}

#[test]
fn rejected_manifest_shows_that_no_agent_updated() {
    const FORGED: &str = "
        { at = '0s', do.inject = { name = 'forged', fault.manifest = 'other_key' } },
        { at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0' } },";
    let document = |at: &str, rest: &str| {
        format!(
            "{{ at = '{at}', do.set_document = {{ release = '2026.12.1', agent_version = '1.5.0'{rest} }} }}"
        )
    };
    let too_old = "{ at = '2m', do.inject = { name = 'old', fault = 426, lasts = '2m' } }";
    for (demand, scope, expected) in [
        (document("2m", ""), "", Verdict::Pass),
        (too_old.to_owned(), "", Verdict::Pass),
        (
            document("2m", ", population = 'a'"),
            ", population = 'a'",
            Verdict::Pass,
        ),
        // These agents never requested the manifest.
        (
            document("2m", ", population = 'a'"),
            ", population = 'b'",
            Verdict::NoData,
        ),
        (document("599999ms", ""), "", Verdict::NoData),
    ] {
        let expect = format!("{{ updated = {{ to = '1.5.0', exactly = 0{scope} }} }}");
        let dir = scenario("", &format!("{FORGED}{demand}"), &expect, "");
        let output = simulate(&dir);
        assert_ne!(output.status.code(), Some(2), "{}", output.stderr);
        let evaluation = &dir.result().expectations[0];
        assert_eq!(evaluation.verdict, expected, "{demand}: {evaluation}");
    }
}

#[test]
fn clock_fault_explains_the_409s_of_another_endpoint() {
    let timeline = "
        { at = '30s', do.release = { version = '2026.12.1', agent_version = '1.5.0' } },
        { at = '1m', do.inject = { name = 'skew', fault.node_clock = '5m', lasts = '1m' } },
        { at = '100s', do.inject = { name = 'old', fault = 426, when.agent_version.below = '1.5.0', lasts = '2m' } }";
    let dir = scenario(
        "",
        timeline,
        "{ updated = { to = '1.5.0', exactly = 'all' } }",
        "",
    );
    let output = dir.call(&["sim", "s.toml", "--out", "out", "--summary", "compact"]);
    assert!(
        output.stdout.contains("HTTP 409 on sync and manifest")
            && !output.stdout.contains("incidents"),
        "{}",
        output.stdout
    );
}
