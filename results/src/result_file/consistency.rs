//! Checks that a result is internally consistent: totals match their parts, and the verdict matches
//! the data.
//!
//! Result files are untrusted input, and a real run never writes an inconsistent one. Conditions
//! that depend on the scenario, such as the generator's limits or the data that may be missing, are
//! not checked.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

use crate::judging::evaluation::Evaluation;
use crate::judging::invariant;
use crate::judging::invariant::report::InvariantReport;
use crate::judging::statistics::Statistics;
use crate::judging::verdict::{Exit, PRECEDENCE, Verdict};
use crate::recording::population::population_part::PopulationPart;
use crate::recording::run::timeline::StepStatus;
use crate::recording::traffic::counters::EndpointCounters;
use crate::recording::traffic::series::BUCKETS_MAX;
use crate::result_file::result::RunResult;
use protocol::label::Label as _;
use protocol::outcome::{Class, Outcome};

/// The largest valid count. No run reaches it, sums of such counts do not overflow, and every JSON
/// parser represents them exactly.
pub(super) const COUNT_MAX: u64 = 1 << 53;

/// An inconsistency in a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contradiction {
    /// The field's path, such as `figures.endpoints.sync.ended`.
    pub field: String,
    /// A description with the actual and the expected value.
    pub what: String,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.what)
    }
}

/// Returns every inconsistency in a result.
pub(crate) fn contradictions(result: &RunResult) -> Vec<Contradiction> {
    let mut checker = Checker::default();
    checker.check_count_limits(result);
    if checker.0.is_empty() {
        checker.check_sums(result);
        checker.check_durations(result);
        checker.check_fleet_and_window(result);
        checker.check_statistics(result);
        for (index, evaluation) in result.expectations.iter().enumerate() {
            checker.check_evaluation(index, evaluation);
        }
        for (index, invariant) in result.referees.iter().enumerate() {
            checker.check_invariant(index, invariant);
        }
        for (index, population) in result.populations.iter().enumerate() {
            checker.check_population(index, population);
        }
        checker.check_verdict(result);
    }
    checker.0
}

#[derive(Default)]
struct Checker(Vec<Contradiction>);

impl Checker {
    fn push(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.0.push(Contradiction {
            field: field.into(),
            what: message.into(),
        });
    }

    /// Checks that all counts are small enough to be summed. The seed is exempt, because it can be
    /// any number.
    fn check_count_limits(&mut self, result: &RunResult) {
        let mut file = to_json(result);
        file["run"]["seed"] = Value::Null;
        self.check_count_limits_in(&mut String::new(), &file);
        let len = result.series.len();
        let stored_len = result.series.stored_len();
        if len > BUCKETS_MAX || stored_len > len {
            let message = format!(
                "the length is {len}, but {stored_len} entries exist; the limit is {BUCKETS_MAX}"
            );
            self.push("series.len", message);
        }
    }

    fn check_count_limits_in(&mut self, path: &mut String, value: &Value) {
        let prefix_len = path.len();
        match value {
            Value::Object(fields) => {
                for (name, field) in fields {
                    push_field(path, name);
                    self.check_count_limits_in(path, field);
                    path.truncate(prefix_len);
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    path.push_str(&format!("[{index}]"));
                    self.check_count_limits_in(path, item);
                    path.truncate(prefix_len);
                }
            }
            Value::Number(number) if number.as_u64().is_some_and(|n| n > COUNT_MAX) => {
                let message = format!("{number} exceeds the limit of {COUNT_MAX}");
                self.push(path.clone(), message);
            }
            _ => {}
        }
    }

    /// Compares the time series and the window's samples with the counters of the whole run.
    fn check_sums(&mut self, result: &RunResult) {
        let series = &result.series;
        let samples = &result.samples;
        let buckets = 0..series.len();
        for (endpoint, counters) in result.account.by_endpoint() {
            let sum = |in_bucket: &dyn Fn(usize) -> u64| -> u128 {
                buckets
                    .clone()
                    .map(|index| u128::from(in_bucket(index)))
                    .sum()
            };
            let planned = sum(&|index| series.planned_in(index, endpoint));
            self.check_sum("planned", endpoint, planned, counters.planned);
            let started = sum(&|index| series.started_in(index, endpoint));
            self.check_sum("started", endpoint, started, counters.started);

            for (outcome, count) in counters.ended.iter() {
                if series.has_end_times() {
                    let ended = sum(&|index| series.ended_in(index, endpoint, outcome));
                    let field = format!("ended.{endpoint}");
                    self.check_sum(&field, outcome, ended, *count);
                }
                let in_window = samples.count(endpoint, outcome);
                if in_window > *count {
                    self.push(
                        format!("samples.cells.{endpoint}.{outcome}.count"),
                        format!(
                            "{in_window} requests in the measurement window, but {count} in the whole run"
                        ),
                    );
                }
            }
        }
    }

    /// Compares the number of durations in each cell with its number of requests.
    fn check_durations(&mut self, result: &RunResult) {
        for (endpoint, outcome, cell) in result.samples.cells() {
            let field = format!("samples.cells.{endpoint}.{outcome}");
            let response = cell.response.count();
            let service = cell.service.count();
            if outcome != Outcome::Aborted && response + cell.injected != cell.count {
                let message = format!("{response} durations for {} requests", cell.count);
                self.push(format!("{field}.response"), message);
            }
            if service > cell.count {
                let message = format!("{service} durations for {} requests", cell.count);
                self.push(format!("{field}.service"), message);
            }
        }
    }

    fn check_fleet_and_window(&mut self, result: &RunResult) {
        let fleet = &result.fleet;
        if fleet.enrolled > fleet.agents {
            let message = format!("{} of {} agents", fleet.enrolled, fleet.agents);
            self.push("fleet.enrolled", message);
        }

        let window = result.run.window;
        if window.from > window.until {
            let message = format!("it begins at {} and ends at {}", window.from, window.until);
            self.push("run.window", message);
        }
    }

    fn check_sum(&mut self, column: &str, label: impl fmt::Display, sum: u128, total: u64) {
        if sum != u128::from(total) {
            self.push(
                format!("series.{column}.{label}"),
                format!("the time series adds up to {sum}, but the total is {total}"),
            );
        }
    }

    /// Recomputes the statistics. This is skipped for results from an unknown version, which may
    /// compute them differently.
    fn check_statistics(&mut self, result: &RunResult) {
        let version = result.run.versions.get("loadgen");
        let version = version.and_then(|version| version.split('+').next());
        if !matches!(version, Some("0.1.0" | "0.2.0" | env!("CARGO_PKG_VERSION"))) {
            return;
        }
        let expected = Statistics::of(
            result.run.window,
            &result.series,
            &result.samples,
            &result.fleet,
        );
        if expected != result.figures {
            let mut path = "figures".to_owned();
            self.check_equal(&mut path, &to_json(&result.figures), &to_json(&expected));
        }
    }

    fn check_equal(&mut self, path: &mut String, actual: &Value, expected: &Value) {
        let prefix_len = path.len();
        match (actual, expected) {
            (Value::Object(actual), Value::Object(expected)) => {
                let mut names: Vec<&String> = actual.keys().chain(expected.keys()).collect();
                names.sort_unstable();
                names.dedup();
                for name in names {
                    push_field(path, name);
                    let field_of = |object: &serde_json::Map<String, Value>| {
                        object.get(name).cloned().unwrap_or_default()
                    };
                    self.check_equal(path, &field_of(actual), &field_of(expected));
                    path.truncate(prefix_len);
                }
            }
            (actual, expected) if actual == expected => {}
            (actual, expected) => {
                let message = format!("the value is {actual}, but the counters give {expected}");
                self.push(path.clone(), message);
            }
        }
    }

    fn check_evaluation(&mut self, index: usize, evaluation: &Evaluation) {
        let bound = &evaluation.bound;
        let verdict = evaluation.verdict;
        let expected = bound.verdict(evaluation.figure);
        let may_be_noise = (expected, verdict) == (Verdict::Fail, Verdict::NoData);
        let is_skipped = (expected, verdict) == (Verdict::NoData, Verdict::Skipped);
        if expected != verdict && !may_be_noise && !is_skipped {
            let value = match evaluation.figure {
                Some(value) => value.to_string(),
                None => "nothing".to_owned(),
            };
            self.push(
                format!("expectations[{index}].verdict"),
                format!("the verdict is `{verdict}`, but {value} for {bound} means `{expected}`"),
            );
        }
    }

    fn check_invariant(&mut self, index: usize, report: &InvariantReport) {
        let listed = report.broken.len();
        if listed as u64 > report.breaches {
            self.push(
                format!("referees[{index}].breaches"),
                format!("the count is {}, but {listed} are listed", report.breaches),
            );
        }
    }

    fn check_population(&mut self, index: usize, part: &PopulationPart) {
        let included: u128 = part.ranges.iter().map(|r| u128::from(r.count)).sum();
        let count = part.count;
        let is_out_of_range = part.ranges.iter().any(|range| range.end() > count);
        if is_out_of_range || included > u128::from(count) {
            let message = format!("more agents than the population's {count}");
            self.push(format!("populations[{index}].ranges"), message);
        }
    }

    /// Checks the exit code against the data that determines it.
    fn check_verdict(&mut self, result: &RunResult) {
        let code = result.exit_code;
        let verdict = result.verdict;
        let mut exits = Exit::ALL.iter();
        let Some(exit) = exits.find(|exit| exit.code() == code && exit.verdict().is_some()) else {
            self.push("exit_code", format!("unknown exit code {code}"));
            return;
        };
        if exit.verdict() != Some(verdict) {
            let expected = exit.verdict().map_or("none", Verdict::label);
            let message =
                format!("the verdict is `{verdict}`, but exit code {code} means `{expected}`");
            self.push("verdict", message);
            return;
        }
        if result.is_unevaluated() {
            return;
        }
        let rank = |exit: &Exit| PRECEDENCE.iter().position(|one| one == exit);
        let rank = |exit: &Exit| rank(exit).unwrap_or(PRECEDENCE.len());
        for (expected, cause) in findings(result) {
            if rank(exit) > rank(&expected) {
                let message = format!(
                    "the exit code is {code}, but {cause}, which means {}",
                    expected.code()
                );
                self.push("exit_code", message);
            }
        }
        if let Some(missing) = missing_cause(*exit, result) {
            self.push(
                "exit_code",
                format!("the exit code is {code}, but {missing}"),
            );
        }
    }
}

/// Lists the findings in a result. Each requires its exit code or one with higher precedence.
fn findings(result: &RunResult) -> Vec<(Exit, String)> {
    let mut findings = Vec::new();
    let mut add_finding = |exit, is_present: bool, cause: &str| {
        if is_present {
            findings.push((exit, cause.to_owned()));
        }
    };
    add_finding(Exit::Interrupted, result.interrupted, "it was interrupted");
    // The faults of a timeline can withhold every response, which does not abort the run.
    add_finding(
        Exit::Preflight,
        has_no_responses(&result.account.total()) && result.timeline.is_empty(),
        "no request was answered",
    );
    add_finding(
        Exit::Failed,
        has_verdict(result, Verdict::Fail),
        "an expectation failed",
    );
    add_finding(
        Exit::NoData,
        has_unchecked_invariant(result),
        "a required invariant was never checked",
    );
    add_finding(
        Exit::NoData,
        result.stopped.is_some(),
        "it was stopped early",
    );
    // A late generator can itself violate an invariant about durations, and the run is then
    // overloaded.
    let is_excused = result.verdict == Verdict::Overloaded;
    let violation = find_violation(result, is_excused).map(|cause| (Exit::Broken, cause));
    findings.extend(violation);
    findings
}

/// Returns an error message if the result lacks the cause that this exit code requires.
fn missing_cause(exit: Exit, result: &RunResult) -> Option<&'static str> {
    let (has_cause, missing) = match exit {
        Exit::Interrupted => (result.interrupted, "it was not interrupted"),
        Exit::Broken => (
            find_violation(result, false).is_some(),
            "no invariant was violated",
        ),
        Exit::Failed => (has_verdict(result, Verdict::Fail), "no expectation failed"),
        Exit::NoData => (
            has_unchecked_invariant(result)
                || result.stopped.is_some()
                || has_verdict(result, Verdict::NoData)
                || has_verdict(result, Verdict::Skipped)
                || result.timeline.iter().any(|step| match &step.became {
                    StepStatus::Done(outcome) => outcome.refused > 0 || step.became.had_no_effect(),
                    StepStatus::ToCome | StepStatus::LeftOut => true,
                }),
            "everything was evaluated",
        ),
        Exit::Preflight => (
            has_no_responses(&result.account.total()),
            "the portal responded",
        ),
        // The limit on the generator's lateness is defined only in the scenario.
        Exit::Passed | Exit::Overloaded | Exit::Usage => (true, ""),
    };
    (!has_cause).then_some(missing)
}

fn has_verdict(result: &RunResult, verdict: Verdict) -> bool {
    result
        .expectations
        .iter()
        .any(|evaluation| evaluation.verdict == verdict)
}

fn has_no_responses(total: &EndpointCounters) -> bool {
    total.started > 0 && total.of(Class::Answered) == 0
}

fn has_unchecked_invariant(result: &RunResult) -> bool {
    let mut required = result.referees.iter().filter(|invariant| invariant.owed);
    required.any(|invariant| invariant.judged == 0)
}

/// Describes a violated invariant, if there is one.
fn find_violation(result: &RunResult, excuse_durations: bool) -> Option<String> {
    let is_excused = |number| excuse_durations && invariant::checks_durations(number);
    if let Some(error) = result.counter_errors().first() {
        return Some(format!("its request counters are inconsistent ({error})"));
    }
    let mut invariants = result.referees.iter();
    if let Some(invariant) = invariants.find(|it| it.breaches > 0 && !is_excused(it.number)) {
        return Some(format!("invariant {} was violated", invariant.number));
    }
    if !result.fleet.responses.violations.is_empty() {
        return Some("the portal violated the protocol".to_owned());
    }
    let duplicates = result.fleet.duplicate_identities;
    (duplicates > 0).then(|| "an identity is duplicated".to_owned())
}

fn push_field(path: &mut String, name: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(name);
}

/// Converts through text, because `to_value` would compile a second serializer for each type of a
/// result.
fn to_json(part: &impl Serialize) -> Value {
    serde_json::to_vec(part)
        .and_then(|text| serde_json::from_slice(&text))
        .expect("a result always serializes to JSON")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result_file::result::ReadError;
    use crate::result_file::result::tests::passing_result;

    fn read(file: &Value) -> Result<RunResult, ReadError> {
        RunResult::read(file.to_string().as_bytes())
    }

    #[test]
    fn valid_result_is_consistent() {
        let result = passing_result();
        assert_eq!(contradictions(&result), []);
        assert_eq!(read(&to_json(&result)).unwrap(), result);
    }

    #[test]
    fn contradictions_are_reported_by_field() {
        let rows: &[(&str, Value, &str)] = &[
            ("/exit_code", 7.into(), "exit_code: unknown exit code 7"),
            ("/exit_code", 2.into(), "exit_code: unknown exit code 2"),
            (
                "/verdict",
                "fail".into(),
                "verdict: the verdict is `fail`, but exit code 0 means `pass`",
            ),
            (
                "/interrupted",
                true.into(),
                "exit_code: the exit code is 0, but it was interrupted, which means 130",
            ),
            (
                "/referees/0/judged",
                0.into(),
                "exit_code: the exit code is 0, but a required invariant was never checked, which means 5",
            ),
            (
                "/referees/0/breaches",
                3.into(),
                "exit_code: the exit code is 0, but invariant 6 was violated, which means 6",
            ),
            (
                "/fleet/duplicate_identities",
                1.into(),
                "exit_code: the exit code is 0, but an identity is duplicated, which means 6",
            ),
            (
                "/expectations/0/figure/value",
                9.into(),
                "expectations[0].verdict: the verdict is `pass`, but 9 for exactly 10 means `fail`",
            ),
            (
                "/expectations/0/figure",
                Value::Null,
                "expectations[0].verdict: the verdict is `pass`, but nothing for exactly 10 means `no_data`",
            ),
            (
                "/account/sync/planned",
                9.into(),
                "series.planned.sync: the time series adds up to 8, but the total is 9",
            ),
            (
                "/account/sync/ended/ok",
                3.into(),
                "samples.cells.sync.ok.count: 8 requests in the measurement window, but 3 in the whole run",
            ),
            (
                "/account/sync/planned",
                u64::MAX.into(),
                "account.sync.planned: 18446744073709551615 exceeds the limit of 9007199254740992",
            ),
            (
                "/series/planned/sync/11",
                u64::MAX.into(),
                "series.planned.sync[11]: 18446744073709551615 exceeds the limit of 9007199254740992",
            ),
            (
                "/series/len",
                4_000_000.into(),
                "series.len: the length is 4000000, but 12 entries exist; the limit is 7260",
            ),
            (
                "/samples/cells/sync/ok/count",
                5.into(),
                "samples.cells.sync.ok.response: 8 durations for 5 requests",
            ),
            (
                "/figures/endpoints/sync/successes",
                7.into(),
                "figures.endpoints.sync.successes: the value is 7, but the counters give 8",
            ),
            (
                "/figures/lateness/p99",
                1.into(),
                "figures.lateness.p99: the value is 1, but the counters give 2000",
            ),
            (
                "/fleet/enrolled",
                1_000.into(),
                "fleet.enrolled: 1000 of 11 agents",
            ),
            (
                "/populations/0/ranges/0/count",
                2_000.into(),
                "populations[0].ranges: more agents than the population's 1000",
            ),
            (
                "/run/window/until",
                0.into(),
                "run.window: it begins at 10 s and ends at 0 s",
            ),
        ];
        for (pointer, value, expected) in rows {
            let mut file = to_json(&passing_result());
            let target = file.pointer_mut(pointer);
            *target.unwrap_or_else(|| panic!("{pointer}")) = value.clone();
            let error = read(&file).unwrap_err().to_string();
            assert!(error.contains(expected), "{pointer}: {error}");
        }
    }

    // A failing exit code requires a matching cause in the result.
    #[test]
    fn exit_code_without_cause_is_reported() {
        let rows = [
            (1, "fail", "no expectation failed"),
            (4, "aborted", "the portal responded"),
            (5, "no_data", "everything was evaluated"),
            (6, "fail", "no invariant was violated"),
            (130, "aborted", "it was not interrupted"),
        ];
        for (code, verdict, expected) in rows {
            let mut file = to_json(&passing_result());
            file["exit_code"] = code.into();
            file["verdict"] = verdict.into();
            let error = read(&file).unwrap_err().to_string();
            assert!(error.ends_with(expected), "{code}: {error}");
        }
    }

    #[test]
    fn statistics_of_any_build_of_a_known_version_are_checked() {
        for version in ["0.1.0", "0.2.0", env!("CARGO_PKG_VERSION")] {
            let mut file = to_json(&passing_result());
            file["run"]["versions"]["loadgen"] = format!("{version}+0123abcd").into();
            read(&file).unwrap();
            file["figures"]["lateness"]["p99"] = 1.into();
            read(&file).unwrap_err();
        }
    }

    // Another version may compute the statistics differently.
    #[test]
    fn statistics_of_other_versions_are_not_checked() {
        let mut file = to_json(&passing_result());
        file["figures"]["lateness"]["p99"] = 1.into();
        file["run"]["versions"]["loadgen"] = "0.0.9".into();
        assert_eq!(read(&file).unwrap().figures.lateness.unwrap().p99.0, 1);
    }
}
