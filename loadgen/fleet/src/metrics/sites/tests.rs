use results::run::Unavailable;

use super::*;

/// The status after snapshots that arrived in these seconds, with or without a site.
fn status_after(snapshots: &[(u64, bool)]) -> SiteStatus {
    let mut status = SiteStatus::default();
    for &(second, has_site) in snapshots {
        status = status.after_snapshot(has_site, Micros::from_seconds(second));
    }
    status
}

#[test]
fn site_is_confirmed_missing_only_if_it_stays_missing_and_never_existed() {
    assert_eq!(
        status_after(&[(1, false), (7, false)]),
        SiteStatus::ConfirmedMissing
    );
    for snapshots in [
        &[(60, false)][..],
        &[(1, false), (2, false), (3, false)],
        &[(1, false), (7, false), (13, true)],
        &[(1, true), (7, false), (13, false)],
    ] {
        assert_ne!(status_after(snapshots), SiteStatus::ConfirmedMissing);
    }
}

/// Nine hosts in the population `known`, and one in `orphans`.
fn scenario(expectations: &str) -> Scenario {
    let text = format!(
        "name = 's'\nduration = '5m'\nexpect = [{expectations}]\npopulation = [\n\
         {{ name = 'known', protocol = 'check-in', count = 9 }},\n\
         {{ name = 'orphans', protocol = 'check-in', count = 1 }}]"
    );
    Scenario::parse("s", &text).unwrap()
}

fn stops(scenario: &Scenario, orphan: SiteStatus) -> bool {
    let populations = [
        SiteCounts::of_host(SiteId(1), SiteStatus::Found),
        SiteCounts::of_host(SiteId(10), orphan),
    ];
    must_stop(scenario, scenario.skips(&Unavailable::new()), &populations)
}

#[test]
fn run_stops_unless_the_scenario_provides_for_the_missing_site() {
    for expectations in [
        "{ enrolled = { exactly = 'all' } }",
        "{ enrolled = { exactly = 'all', population = 'orphans' } }",
        "{ agents = { state = 'enrolled', at_least = 0.95 } }",
        "{ share = { endpoint = 'check-in', outcome = 'not_modified', at_least = 0.99 } }",
        "{ latency = { of = 'response', percentile = 99, at_most = '1s' } }",
        "{ enrolled = { at_least = 9 } }, { convergence = { share = 1.0, within = '1m' } }",
    ] {
        let scenario = scenario(expectations);
        assert!(
            stops(&scenario, SiteStatus::ConfirmedMissing),
            "{expectations}"
        );
        assert!(!stops(&scenario, status_after(&[(1, false)])));
    }
    for expectations in [
        "{ enrolled = { exactly = 9 } }",
        "{ enrolled = { exactly = 0, population = 'orphans' } }",
        "{ enrolled = { exactly = 'all', population = 'known' } }",
        "{ agents = { state = 'enrolled', at_least = 0.9 } }",
        "{ agents = { state = 'backing_off', at_least = 0.1 } }",
        "{ share = { endpoint = 'check-in', outcome = 'not_modified', at_least = 0.5 } }",
        "{ share = { endpoint = 'check-in', outcome = 'ok', at_least = 0.1 } }",
        "{ count = { endpoint = 'check-in', outcome = 'not_modified', at_most = 0 } }",
    ] {
        assert!(
            !stops(&scenario(expectations), SiteStatus::ConfirmedMissing),
            "{expectations}"
        );
    }
}

#[test]
fn declared_failure_does_not_stop_the_run() {
    let mut scenario = scenario("{ enrolled = { exactly = 'all' } }");
    let declaration = results::Declaration {
        name: scenario.expect[0].text(),
        reason: "one site is missing".to_owned(),
    };
    scenario.spec.declarations.checks.push(declaration);
    assert!(!stops(&scenario, SiteStatus::ConfirmedMissing));
}
