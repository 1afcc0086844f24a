//! Evaluates an expectation on one window of a capacity search.

use protocol::endpoint::Endpoint;
use results::traffic::{EndpointCounters, RequestCounters, Samples};
use results::{Evaluation, Micros};

use super::Evidence;
use super::expectation::{Expectation, Expected};

impl Expectation {
    /// The limit applies as written at every size, and a count covers only the window.
    pub fn evaluate_at_one_size(&self, evidence: &Evidence<'_>) -> Evaluation {
        let as_written = Self {
            each: Vec::new(),
            agents: 0,
            ..self.clone()
        };
        let evaluation = match self.expected {
            Expected::Count { .. } | Expected::CountPerAgent { .. } => {
                self.within_population(evidence, |scoped| as_written.count_in_window(scoped))
            }
            _ => as_written.evaluate(evidence),
        };
        // The agents that it names may be from an earlier size.
        Evaluation {
            broke: None,
            ..evaluation
        }
    }

    /// `scoped` is the evidence of its population.
    fn count_in_window(mut self, scoped: &Evidence<'_>) -> Evaluation {
        let text = self.text();
        self.population = None;
        let in_window = Evidence {
            account: &counters(scoped.samples),
            ..*scoped
        };
        let window = scoped.window;
        let [from, until] = [window.from, window.until].map(Micros::format_elapsed);
        Evaluation {
            text,
            place: format!("{from} to {until}"),
            ..self.evaluate(&in_window)
        }
    }
}

fn counters(samples: &Samples) -> RequestCounters {
    let of_endpoint = |endpoint: &Endpoint| {
        let mut counters = EndpointCounters::default();
        for (_, outcome, cell) in samples.cells().filter(|it| it.0 == *endpoint) {
            counters.ended[outcome] += cell.count;
        }
        (*endpoint, counters)
    };
    Endpoint::ALL.iter().map(of_endpoint).collect()
}
