//! The data that the dashboard needs in addition to a snapshot.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;

use crate::base::histogram::Histogram;
use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::judging::caption::Caption;
use crate::recording::population::agents::AgentName;
use crate::recording::population::composition::Composition;
use crate::recording::run::generator_status::GeneratorStatus;
use crate::recording::traffic::error_statuses::ErrorStatuses;
use crate::recording::traffic::samples::Samples;
use crate::recording::traffic::sent::WrongResponses;
use crate::recording::traffic::waiting::Waiting;
use crate::result_file::details::{Details, Traffic};
use crate::result_file::result::RunResult;

/// What the dashboard shows besides a snapshot.
#[derive(Debug, Clone, Default)]
pub struct Dashboard {
    /// The response times of successful requests after the warm-up.
    pub responses: ByLabel<Endpoint, Histogram>,
    pub traffic: Traffic,
    /// The versions of the agents in the snapshot's page.
    pub versions: BTreeMap<AgentName, String>,
    pub composition: Composition,
    pub generator: GeneratorStatus,
    pub waiting: Waiting,
    /// In a live run, the total so far.
    pub wrong_responses: WrongResponses,
    /// In a finished run, the total at each time when it changed.
    pub wrong_responses_over_time: Vec<(Micros, WrongResponses)>,
    pub error_statuses: ErrorStatuses,
    /// The evaluations that read as one sentence, by their index in the snapshot.
    pub sentences: BTreeMap<usize, String>,
    /// For the evaluations whose stored text or value would mislead.
    pub captions: Vec<Caption>,
}

impl Dashboard {
    pub fn new(samples: &Samples, details: &Details) -> Self {
        let mut dashboard = Self {
            traffic: details.traffic.clone(),
            composition: details.composition.clone(),
            ..Self::default()
        };
        for (endpoint, _, cell) in samples
            .cells()
            .filter(|(_, outcome, _)| outcome.is_success())
        {
            dashboard.responses[endpoint].add(&cell.response);
        }
        dashboard
    }

    /// For the replay of a finished run.
    pub fn of_result(result: &RunResult) -> Self {
        let sent = &result.details.sent;
        Self {
            wrong_responses_over_time: sent.wrong_responses_over_time(result.run.window.until),
            error_statuses: ErrorStatuses::of_finished_run(&result.fleet.responses, sent),
            ..Self::new(&result.samples, &result.details)
        }
    }

    /// The responses with wrong content from the start of the run up to the displayed time.
    pub fn wrong_responses_at(&self, at: Micros) -> WrongResponses {
        let latest = self
            .wrong_responses_over_time
            .iter()
            .rfind(|(time, _)| *time <= at);
        latest.map_or(self.wrong_responses, |(_, total)| *total)
    }
}
