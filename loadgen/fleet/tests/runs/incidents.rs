//! Every statement of an incident is true, whatever goes wrong at the same time.
//!
//! Each seed gives a run in virtual time with one to three faults. The diagnosis is not told of
//! them. Its printed rows are then recomputed from a plain log of every request, which comes from
//! the trace and shares no code with the metrics. `INCIDENT_SEEDS` sets the number of runs.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

mod log;
mod witness;

use std::collections::BTreeMap;

use fleet::virtual_time::trace::Trace;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_sim::simulation::Wire;
use results::diagnosis::{Incident, Observed, diagnose};
use results::summary::compact::injected_lines;
use results::{Micros, RunResult, Window};
use scenario::Scenario;

use self::log::{End, Log, Request};
use self::witness::Witness;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The seconds and the agents of a run. More than 100 agents are simulated in parts, whose metrics
/// are merged like those of shards.
const SIZES: [(u64, u64); 6] = [
    (2 * MINUTE, 150),
    (5 * MINUTE, 60),
    (15 * MINUTE, 30),
    (40 * MINUTE, 20),
    (3 * HOUR, 8),
    (DAY, 2),
];
const FAULTS: [&str; 11] = [
    "fault.page = 502",
    "fault.page = 464",
    "fault.page = 413, when.endpoint = 'sync'",
    "fault.problem.code = 'internal'",
    "fault.problem.code = 'too_many_requests'",
    "fault.hang = 'before'",
    // Only the scenario's own limit makes these responses slow.
    "fault.delay = '130ms'",
    "fault.delay = '800ms'",
    "fault.delay = '3s'",
    "fault.reset = 'before'",
    "fault.document = 'stale'",
];
const SELECTIONS: [&str; 6] = [
    "",
    "",
    ", when.probability = 0.3",
    ", when.probability = 0.05",
    ", when.share = 0.2",
    ", when.node = 'nodes-1'",
];

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn choose<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len() as u64) as usize]
    }
}

fn scenario_text(seed: u64, seconds: u64, agents: u64) -> String {
    let mut random = Random(seed);
    let mut steps = String::new();
    for number in 0..=random.below(3) {
        let at = random.below(seconds * 9 / 10);
        let rest = seconds - at;
        // Some end shortly before the run does, and some never.
        let almost = rest.saturating_sub(random.below(2 * MINUTE));
        let lasts = random.choose(&[20, 2 * MINUTE, seconds / 5, almost, 2 * rest]);
        let lasts = lasts.clamp(10, 30 * DAY);
        let fault = random.choose(&FAULTS);
        let selection = random.choose(&SELECTIONS);
        steps += &format!(
            "{{ at = '{at}s', do.inject = {{ name = 'f{number}', {fault}{selection}, lasts = '{lasts}s' }} }},\n"
        );
    }
    let limit = random.choose(&["", ", { latency = { endpoint = 'sync', p99 = '120ms' } }"]);
    format!(
        "name = 'truth'
        seed = {seed}
        duration = '{seconds}s'
        population = [{{ name = 'nodes', count = {agents}, node.boot_time = '1s' }}]
        portal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}
        expect = [{{ enrolled.exactly = 'all' }}{limit}]
        timeline = [\n{steps}]"
    )
}

fn simulate(text: &str) -> (RunResult, Vec<Request>) {
    let scenario = Scenario::parse("truth", text).unwrap_or_else(|error| panic!("{error}"));
    let log = Log::default();
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::default(),
        trace: Some(Trace::to(log.clone())),
        versions: BTreeMap::new(),
        commit: None,
    };
    let outcome = simulate_scenario(&scenario, &options, &Progress::default()).unwrap();
    // What a stored result lacks must not be needed.
    let stored = RunResult::read(outcome.result.to_text().as_bytes()).unwrap();
    (stored, log.requests())
}

fn incidents_without_knowing_the_faults(result: &RunResult) -> Vec<Incident> {
    let diagnosis = diagnose(&Observed {
        commands: &[],
        sent: &result.details.sent,
        series: &result.series,
        breakdown: &result.details.breakdown,
        window: result.run.window,
        agents: result.fleet.agents,
        populations: &result.populations,
        started_at: None,
        causes: &[],
        side_effects: &[],
        failed_expectations: &[],
        changes: &[],
        has_unknown_faults: false,
        has_real_times: false,
    });
    assert_eq!(diagnosis.omitted_incidents, 0);
    diagnosis.incidents
}

/// Returns the incidents that were checked.
fn check(seed: u64, seconds: u64, agents: u64) -> Vec<Incident> {
    let text = scenario_text(seed, seconds, agents);
    let (result, log) = simulate(&text);
    assert_eq!(log.len() as u64, result.account.total().started, "{text}");
    let incidents = incidents_without_knowing_the_faults(&result);
    let all_time = Window {
        from: Micros::ZERO,
        until: Micros(u64::MAX),
    };
    let interval_ms = result.details.sent.steps(all_time)[0].length().0 / 1_000;
    let mut untrue = Vec::new();
    for incident in &incidents {
        let witness = Witness::new(incident, &log, agents, interval_ms);
        let contradictions = witness.contradictions().into_iter();
        untrue.extend(
            contradictions.map(|it| format!("{it}, in: {}: {}", incident.when, incident.text)),
        );
    }
    assert!(untrue.is_empty(), "{text}\n{untrue:#?}");
    let failures = log.iter().filter(|it| it.has_failed()).count() as u64;
    let reported: u64 = incidents.iter().map(Incident::failures).sum();
    assert_eq!(
        reported, failures,
        "each failure is in one incident: {text}"
    );
    let unlabelled: Vec<_> = result
        .details
        .incidents
        .iter()
        .filter(|it| !it.text.contains("Caused by fault"))
        .collect();
    assert!(unlabelled.is_empty(), "{text}\n{unlabelled:#?}");
    check_named_faults(&text, &result.details.incidents);
    check_injected_lines(&text, &result, &log);
    incidents
}

/// An incident with an HTTP status names only the faults that send that status.
fn check_named_faults(scenario: &str, incidents: &[Incident]) {
    for incident in incidents {
        let fault = match incident.label().strip_prefix("HTTP ") {
            None => continue,
            Some("503") => "'internal'".to_owned(),
            Some("429") => "'too_many_requests'".to_owned(),
            Some(status) => format!("fault.page = {status}"),
        };
        for rest in incident.text.split("fault `").skip(1) {
            let name = format!("name = '{}'", rest.split('`').next().unwrap());
            let step = scenario.lines().find(|it| it.contains(&name)).unwrap();
            assert!(step.contains(&fault), "{scenario}\n{}", incident.text);
        }
    }
}

/// Checks the lines about HTTP errors that a PASS would show.
fn check_injected_lines(scenario: &str, result: &RunResult, log: &[Request]) {
    for line in injected_lines(&result.details, result.run.window.until) {
        let Some((count, rest)) = line.split_once(" × HTTP ") else {
            continue;
        };
        let end = End::Status(rest[..3].parse().unwrap());
        let affected: Vec<_> = log.iter().filter(|it| it.end == end).collect();
        let stated = witness::number(count.trim_start_matches("injected: "));
        assert_eq!(stated, affected.len() as u64, "{scenario}\n{line}");

        let latest: BTreeMap<_, _> = affected
            .iter()
            .map(|it| ((&it.agent, &it.endpoint), it.sent_ms))
            .collect();
        let back_at = |(sender, at): (&(&String, &String), &u64)| {
            let mut later = log.iter().filter(|it| it.sent_ms > *at && !it.has_failed());
            Some(
                later
                    .find(|it| (&it.agent, &it.endpoint) == *sender)?
                    .ended_ms,
            )
        };
        let back: Option<Vec<u64>> = latest.iter().map(back_at).collect();
        let logged = back.map(|it| it.into_iter().max().unwrap().div_ceil(1_000));
        let stated = rest.split_once("; all agents back by ");
        let stated = stated.map(|(_, time)| witness::ms(time) / 1_000);
        assert_eq!(stated, logged, "{scenario}\n{line}");
    }
}

#[test]
fn every_statement_follows_from_the_log() {
    #[expect(clippy::disallowed_methods, reason = "a test has no options")]
    let seeds = std::env::var("INCIDENT_SEEDS").map_or(48, |it| it.parse().unwrap());
    let mut answers = BTreeMap::<String, u64>::new();
    for (seed, (seconds, agents)) in (0..seeds).zip(SIZES.into_iter().cycle()) {
        for incident in check(seed, seconds, agents) {
            *answers.entry(incident.recovery.to_string()).or_default() += 1;
        }
    }
    println!("incidents by their recovery: {answers:?}");
    let given: Vec<_> = answers.keys().collect();
    assert_eq!(given, ["not_recovered", "recovered", "unknown"]);
}

#[test]
fn every_statement_follows_from_the_log_of_30_days() {
    assert!(!check(1_000, 30 * DAY, 1).is_empty());
}
