//! Recognizes a run in progress that can only end as OVERLOADED.

use protocol::outcome::Outcome;
use results::traffic::EndpointCounters;
use results::{Histogram, Micros, grouped};

use scenario::Scenario;
use scenario::expect::RATE_MARGIN;

/// The outcomes of requests that the generator could not send, with the resource that it lacked.
pub(crate) const SHORTAGES: [(Outcome, &str); 2] = [
    (Outcome::ClientPorts, "source ports"),
    (Outcome::ClientFiles, "file descriptors"),
];

/// Why the generator's limits stay exceeded, even if no further request is late or dropped.
/// `requests` are those until `at`, `lateness` is that of the window so far, and `planned_rate`
/// the whole fleet's syncs per second.
pub fn certain_overload(
    scenario: &Scenario,
    requests: &EndpointCounters,
    lateness: &Histogram,
    at: Micros,
    planned_rate: f64,
) -> Option<String> {
    if let Some((_, resource)) = SHORTAGES
        .iter()
        .find(|(outcome, _)| requests.ended[*outcome] > 0)
    {
        return Some(format!("the generator ran out of {resource}"));
    }
    let window = scenario.window();
    // The most requests of a period that began at `from`, and has had `so_far` of them.
    let total_max = |so_far: u64, from: Micros| {
        let observed_rate = so_far as f64 / at.since(from).as_seconds().max(1.0);
        let remaining = window.until.since(at.max(from)).as_seconds();
        so_far as f64 + RATE_MARGIN * planned_rate.max(observed_rate) * remaining
    };
    let limit = Micros::from(scenario.generator.lateness_p99_at_most);
    let late = lateness.count() - lateness.count_within(limit);
    if late as f64 > 0.01 * total_max(lateness.count(), window.from)
        && lateness.quantile(0.99) > Some(limit)
    {
        return Some(format!(
            "{} requests started more than {limit} late",
            grouped(late)
        ));
    }
    let dropped_max =
        scenario.generator.dropped_share_at_most.get() * total_max(requests.planned, Micros::ZERO);
    (requests.dropped as f64 > dropped_max).then(|| {
        format!(
            "the generator dropped {} requests",
            grouped(requests.dropped)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run of 100 s with 100 requests a second, after `seconds`.
    fn overload(
        seconds: u64,
        late: u64,
        change: impl FnOnce(&mut EndpointCounters),
    ) -> Option<String> {
        let text = r#"name = "s"
            duration = "100s"
            population = [{ name = "a", count = 3000 }]
            expect = [{ enrolled = { exactly = "all" } }]"#;
        let mut requests = EndpointCounters {
            planned: 100 * seconds,
            ..EndpointCounters::default()
        };
        change(&mut requests);
        let mut lateness = Histogram::default();
        for number in 0..requests.planned {
            lateness.record(Micros::from_ms(if number < late { 500 } else { 1 }));
        }
        certain_overload(
            &Scenario::parse("s", text).unwrap(),
            &requests,
            &lateness,
            Micros::from_seconds(seconds),
            100.0,
        )
    }

    #[test]
    fn lateness_that_the_rest_of_the_run_can_offset_is_not_an_overload() {
        assert_eq!(overload(10, 190, |_| {}), None);
        assert_eq!(overload(10, 0, |requests| requests.dropped = 19), None);
    }

    #[test]
    fn more_than_the_whole_run_allows_is_one() {
        assert_eq!(
            overload(10, 191, |_| {}).unwrap(),
            "191 requests started more than 100 ms late"
        );
        assert_eq!(
            overload(90, 111, |_| {}).unwrap(),
            "111 requests started more than 100 ms late"
        );
        assert_eq!(
            overload(10, 0, |requests| requests.dropped = 20).unwrap(),
            "the generator dropped 20 requests"
        );
    }

    #[test]
    fn one_request_without_a_port_decides() {
        let reason = overload(1, 0, |requests| requests.ended[Outcome::ClientPorts] = 1);
        assert_eq!(reason.unwrap(), "the generator ran out of source ports");
    }
}
