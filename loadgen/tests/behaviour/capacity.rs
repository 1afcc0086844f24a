//! `loadgen capacity` against portals whose limit is known.

use std::cell::OnceCell;
use std::fs;
use std::sync::Arc;

use protocol::endpoint::Endpoint;
use record::capacity::{Capacity, LimitedBy, Purpose};
use record::{Outcome, Verdict};

use super::portal::{Between, Fate, Message, Portal};
use super::program::{Done, ENROLLED, Going, Place, adds_up, expecting};

const SYNCS_SUCCEED: &str = r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.8 }"#;

fn start(place: &Place, options: &[&str]) -> Going {
    let arguments = [&["capacity", "s.toml", "--out=out"], options].concat();
    Going::start(&mut place.loadgen(&arguments))
}

/// Runs a search to its end. Each line of its progress restarts the limit for a hanging test.
fn search(place: &Place, options: &[&str]) -> (Done, Capacity) {
    let mut going = start(place, options);
    going.tells("result: ");
    (going.end(), place.result().capacity.unwrap())
}

fn sizes(capacity: &Capacity) -> Vec<(u64, Purpose, Verdict)> {
    capacity
        .steps
        .iter()
        .map(|it| (it.agents, it.purpose, it.verdict))
        .collect()
}

/// Rejects syncs while more than `limit` connections are open.
fn limited(portal: &Portal, limit: usize) -> Between {
    thread_local! {
        /// Each connection has its own thread, and holds a reference until that ends.
        static CONNECTION: OnceCell<Arc<()>> = const { OnceCell::new() };
    }
    let connections = Arc::new(());
    Between::stand(portal.address(), move |_, request| {
        CONNECTION.with(|it| drop(it.get_or_init(|| Arc::clone(&connections)).clone()));
        match request.endpoint() == "sync" && Arc::strong_count(&connections) - 1 > limit {
            true => Fate::Instead(Message::answer(503, "text/plain", "too many connections")),
            false => Fate::Honest,
        }
    })
}

#[test]
fn a_known_limit_is_found_with_one_enrollment_per_agent() {
    let (place, portal) = (Place::with(&expecting(SYNCS_SUCCEED)), Portal::plain());
    place.write("tokens", portal.tokens(12));
    let url = limited(&portal, 11).url;
    let (done, capacity) = search(
        &place,
        &[
            "--portal",
            &url,
            "--tokens=tokens",
            "--agents=12",
            "--start=10",
            "--shards=2",
        ],
    );
    assert_eq!(
        done.ended(0, "PASS"),
        "PASS capacity is 11 agents; 12 do not pass (at least 80 % of sync requests end `ok`: 0 %)"
    );
    assert_eq!(
        sizes(&capacity),
        [
            (10, Purpose::Probe, Verdict::Pass),
            (12, Purpose::Probe, Verdict::Fail),
            (11, Purpose::Probe, Verdict::Pass),
            (12, Purpose::Recheck, Verdict::Fail),
            (11, Purpose::Confirm, Verdict::Pass),
        ]
    );
    assert_eq!(
        (capacity.agents, capacity.limited_by),
        (Some(11), Some(LimitedBy::Portal))
    );
    let result = place.result();
    adds_up(&result);
    assert_eq!(result.account.endpoint(Endpoint::Enroll).started, 12);
    assert_eq!(result.run.window, capacity.steps[4].window);
    let report = fs::read_to_string(place.path("out/report.html")).unwrap();
    assert!(report.contains("Response time against agents") && report.contains(">recheck<"));
}

#[test]
fn an_outage_precedes_each_measurement() {
    let (place, portal) = (Place::with(&expecting(SYNCS_SUCCEED)), Portal::plain());
    place.write("tokens", portal.tokens(5));
    let (done, capacity) = search(
        &place,
        &[
            "--portal",
            &portal.running.manager_url,
            "--tokens=tokens",
            "--outage=2s",
        ],
    );
    assert_eq!(
        done.ended(0, "PASS"),
        "PASS capacity after an outage of 2 s is at least 5 agents; raise --agents to search further"
    );
    assert_eq!(capacity.limited_by, Some(LimitedBy::Maximum));
    let result = place.result();
    assert!(
        result.account.total().ended[Outcome::ConnectRefused] >= 10,
        "each agent meets both outages"
    );
    assert_eq!(
        (
            result.fleet.recoveries[0].owed,
            result.fleet.recoveries[0].back.count()
        ),
        (5, 5)
    );
}

#[test]
fn a_late_generator_is_not_blamed_on_the_portal() {
    let place = Place::with(&expecting(SYNCS_SUCCEED).replace("\"30s\"", "\"1us\""));
    let (done, capacity) = search(&place, &["--start=1"]);
    assert!(
        done.ended(3, "OVERLOADED")
            .contains("the generator cannot run a single agent")
    );
    assert_eq!(capacity.limited_by, Some(LimitedBy::Generator));
}

#[test]
fn a_portal_that_serves_nobody_fails() {
    let place = Place::with(&expecting(
        r#"latency = { of = "response", percentile = 50, at_most = "1us" }"#,
    ));
    let (done, capacity) = search(&place, &["--start=1"]);
    assert!(
        done.ended(1, "FAIL")
            .contains("not even a single agent passes")
    );
    assert_eq!(capacity.agents, None);
}

#[test]
fn an_interrupted_search_confirms_nothing() {
    let place = Place::with(&expecting(SYNCS_SUCCEED));
    let mut going = start(&place, &["--start=2"]);
    going.tells("measuring 4 agents");
    going.signal("-INT");
    assert_eq!(
        going.end().ended(130, "ABORTED"),
        "ABORTED the search did not finish; 2 agents passed, unconfirmed"
    );
    assert_eq!(place.result().capacity.unwrap().agents, None);
}

#[test]
fn a_search_that_could_not_decide_is_rejected() {
    let place = Place::with(&expecting(ENROLLED));
    start(&place, &[])
        .end()
        .refused(&["no expectation applies to every fleet size"]);
    place
        .call(&["capacity", "large-fleet", "--measure=10s"])
        .refused(&["--measure: at least 60 s is needed"]);
    place
        .call(&["capacity", "large-fleet", "--duration=1h"])
        .refused(&["use --measure"]);
}
