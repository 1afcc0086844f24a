//! The part of a result that a table needs.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use results::{Conclusion, MeasuredValue};
use results::{RunInfo, RunResult, SuiteRun, Verdict, pluralize};

use super::ScenarioFacts;
use super::differences::Setup;
use crate::compare::{ComparedRun, Estimate, Statistic, estimate};
use crate::junit::Cases;

/// One run. That of a suite may have no result.
#[derive(Clone)]
pub struct Run {
    /// The path of the result, as the user wrote it. It differs between all runs of a table.
    pub(super) name: String,
    /// The path of the run's own report, relative to the table's page.
    pub link: Option<String>,
    pub(super) scenario: String,
    pub(super) parameters: BTreeMap<String, String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) verdict: Verdict,
    pub(super) reason: String,
    /// The qualifications and further failures.
    pub(super) remarks: Vec<String>,
    /// What the scenario tests. It may be empty.
    pub(super) about: String,
    /// Whether a suite has kept this result of an earlier attempt.
    pub(super) is_earlier: bool,
    /// The most runs that shared the machine, including this one.
    pub(super) jobs: u64,
    pub(super) stored: Option<Stored>,
}

/// What is known only from the result.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) info: RunInfo,
    pub(super) is_virtual: bool,
    pub(super) written_load: BTreeMap<String, String>,
    pub(super) setup: Setup,
    pub(super) cases: Cases,
    /// The texts of the expectations.
    pub(super) expectations: Vec<String>,
    measured: Vec<MeasuredValue>,
    pub(super) are_errors_injected: bool,
    /// `None` if no sync or check-in ended after the warm-up.
    statistics: Option<Statistics>,
    caveats: Vec<String>,
}

#[derive(Clone)]
struct Statistics {
    endpoint: Endpoint,
    estimates: Vec<(Statistic, Estimate)>,
}

impl Run {
    pub fn of_result(name: String, result: &RunResult, scenario: ScenarioFacts) -> Self {
        let Conclusion {
            sentence, remarks, ..
        } = crate::conclusion(result);
        let expectations = result.expectations.iter();
        let stored = Stored {
            info: result.run.clone(),
            is_virtual: result.is_virtual(),
            written_load: result.details.written_load.clone(),
            setup: Setup::of(result, &scenario.added_steps),
            expectations: expectations.clone().map(|it| it.text.clone()).collect(),
            measured: expectations.filter_map(|it| it.measured.clone()).collect(),
            are_errors_injected: result.details.are_all_failures_injected(),
            cases: Cases::of(result),
            statistics: Statistics::of(result),
            caveats: caveats(result),
        };
        Self {
            name,
            link: None,
            scenario: result.run.scenario.clone(),
            parameters: result.details.parameters.clone(),
            tags: result.details.tags.clone(),
            verdict: result.verdict,
            reason: sentence,
            remarks,
            about: scenario.about,
            is_earlier: false,
            jobs: result.details.jobs.unwrap_or(1),
            stored: Some(stored),
        }
    }

    /// A run of a suite. The suite's verdict for it takes precedence over that of its `result`,
    /// because it also covers failures to write the run's files.
    pub fn of_suite(name: String, listed: &SuiteRun, result: Option<Self>) -> Self {
        let run = result.unwrap_or_else(|| Self {
            name: String::new(),
            link: None,
            scenario: String::new(),
            parameters: BTreeMap::new(),
            tags: BTreeMap::new(),
            verdict: Verdict::Aborted,
            reason: String::new(),
            remarks: Vec::new(),
            about: String::new(),
            is_earlier: false,
            jobs: 1,
            stored: None,
        });
        Self {
            name,
            scenario: listed.name.clone(),
            parameters: listed.parameters.clone(),
            verdict: listed.exit.verdict().unwrap_or(Verdict::Aborted),
            reason: listed.reason.clone(),
            is_earlier: listed.is_earlier,
            ..run
        }
    }

    pub fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// The remarks that qualify a PASS, as opposed to its notes.
    pub(super) fn qualifications(&self) -> impl Iterator<Item = &str> {
        let remarks = self.remarks.iter().map(String::as_str);
        remarks.filter(|it| it.starts_with(Conclusion::QUALIFICATION))
    }

    pub(super) fn measured(&self) -> &[MeasuredValue] {
        self.stored.as_ref().map_or(&[], |stored| &stored.measured)
    }

    /// The measured value with this [key](MeasuredValue::key), which includes its unit.
    pub(super) fn measured_as(&self, key: &str) -> Option<&MeasuredValue> {
        self.measured().iter().find(|it| it.key() == key)
    }

    fn statistics(&self) -> Option<&Statistics> {
        self.stored.as_ref()?.statistics.as_ref()
    }

    /// The endpoint that the statistics describe.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        Some(self.statistics()?.endpoint)
    }

    pub(super) fn estimate(&self, statistic: Statistic) -> Option<Estimate> {
        let mut estimates = self.statistics()?.estimates.iter();
        let (_, estimate) = estimates.find(|(kind, _)| *kind == statistic)?;
        Some(*estimate)
    }

    /// The start of a live run, as Unix time in milliseconds and as text in UTC.
    pub(super) fn start(&self) -> Option<(i64, String)> {
        let stored = self.stored.as_ref().filter(|stored| !stored.is_virtual)?;
        let start = stored.info.started_at;
        let text = start.civil().strftime("%Y-%m-%d %H:%M:%S").to_string();
        Some((start.unix_ms(), text))
    }

    /// The limits of the statistics that do not depend on other runs.
    pub(super) fn caveats(&self) -> Vec<String> {
        let mut caveats = match &self.stored {
            Some(stored) => stored.caveats.clone(),
            None => vec!["no result".to_owned()],
        };
        caveats.extend(
            self.is_earlier
                .then(|| "from an earlier attempt".to_owned()),
        );
        caveats
    }
}

impl Statistics {
    fn of(result: &RunResult) -> Option<Self> {
        let endpoint = [Endpoint::Sync, Endpoint::CheckIn]
            .into_iter()
            .find(|endpoint| result.figures.endpoints[*endpoint].ended > 0)?;
        let estimates = Statistic::ALL
            .into_iter()
            .filter_map(|statistic| Some((statistic, estimate(result, endpoint, statistic)?)));
        Some(Self {
            endpoint,
            estimates: estimates.collect(),
        })
    }
}

fn caveats(result: &RunResult) -> Vec<String> {
    let mut caveats = Vec::new();
    if result.verdict == Verdict::Overloaded {
        caveats.push("overloaded: the numbers are unreliable".to_owned());
    }
    if result.interrupted {
        caveats.push("partial: interrupted".to_owned());
    } else if result.stopped.is_some() {
        caveats.push("partial: stopped early".to_owned());
    }
    if let Some(capacity) = &result.capacity {
        caveats.push(match capacity.steps.last() {
            Some(step) => format!(
                "capacity search: its last measurement had {}",
                pluralize(step.agents, "agent")
            ),
            None => "capacity search without a measurement".to_owned(),
        });
    }
    let incomplete = ComparedRun::unnamed(result).incomplete_steps().len() as u64;
    if incomplete > 0 {
        let steps = pluralize(incomplete, "timeline step");
        caveats.push(format!("did not complete {steps}"));
    }
    caveats
}
