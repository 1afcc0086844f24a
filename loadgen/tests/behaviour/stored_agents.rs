//! Expectations about enrollment, in a run whose agents `--identities` has restored.

use results::Verdict;

use super::portal::Portal;
use super::program::{ENROLLED, ProcessOutput, TestDir, scenario_expecting, small_scenario};

const ENROLLS: &str = "share = { endpoint = 'enroll', outcome = 'ok', at_least = '99%' }";
const SYNCS: &str = "share = { endpoint = 'sync', outcome = 'ok', at_least = '99%' }";

struct StoredFleet {
    portal: Portal,
    dir: TestDir,
    /// The top-level keys of the later scenarios.
    top: &'static str,
}

impl StoredFleet {
    fn enroll() -> Self {
        let portal = Portal::plain();
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        dir.write("tokens", portal.tokens(5));
        let url = &portal.running.manager_url;
        dir.start(&[
            "--portal",
            url,
            "--identities=kept",
            "--tokens=tokens",
            "--duration=3m",
        ])
        .interrupt_once_enrolled(5);
        Self {
            portal,
            dir,
            top: "optional = ['enrollment']",
        }
    }

    fn run(&self, expectations: &[&str], options: &[&str]) -> ProcessOutput {
        let tables: Vec<_> = expectations
            .iter()
            .map(|it| format!("[[expect]]\n{it}\n"))
            .collect();
        let scenario = small_scenario(&tables.concat());
        self.dir
            .write("s.toml", format!("{}\n{scenario}", self.top));
        self.dir.run_with_identities(&self.portal, options)
    }

    fn verdicts(&self) -> Vec<Verdict> {
        self.dir
            .result()
            .expectations
            .iter()
            .map(|it| it.verdict)
            .collect()
    }
}

#[test]
fn enrollment_is_skipped_if_later_requests_are_tested() {
    let fleet = StoredFleet::enroll();
    let expectations = [
        SYNCS,
        ENROLLS,
        "latency = { endpoint = 'enroll', p99 = '5s' }",
        "count = { endpoint = 'enroll', at_most_per_agent = 3 }",
        "each_agent = { after = '0s', then = { endpoint = 'enroll', outcome = 'success' }, within = '1s' }",
    ];
    for options in [&[][..], &["--shards", "2"]] {
        let output = fleet.run(&expectations, options);
        output.assert_verdict(0, "PASS");
        assert_eq!(fleet.verdicts()[1..], [Verdict::Skipped; 4]);
        assert!(output.stdout.contains("already enrolled"), "{output:#?}");
    }
}

#[test]
fn run_that_tests_only_enrollment_or_its_rejection_does_not_pass() {
    let fleet = StoredFleet::enroll();
    let output = fleet.run(&[ENROLLED, ENROLLS], &[]);
    assert!(
        output
            .assert_verdict(5, "NO_DATA")
            .contains("use an empty directory"),
        "{output:#?}"
    );

    let is_rejected = "count = { endpoint = 'enroll', outcome = 401, at_least = 1 }";
    fleet
        .run(&[SYNCS, is_rejected], &[])
        .assert_verdict(5, "NO_DATA");
    assert_eq!(fleet.verdicts(), [Verdict::Pass, Verdict::NoData]);
}

#[test]
fn enrollment_is_required_unless_it_is_optional() {
    let fleet = StoredFleet {
        top: "",
        ..StoredFleet::enroll()
    };
    let output = fleet.run(&[SYNCS, ENROLLS], &[]);
    output.assert_verdict(5, "NO_DATA");
    let remedy = "add \"enrollment\" to `optional`";
    assert!(output.stdout.contains(remedy), "{output:#?}");
    fleet.run(&[SYNCS], &[]).assert_verdict(0, "PASS");
}
