//! Buffers a row for each request, in a run with `--requests`.

use std::sync::Arc;

use http::HeaderMap;
use results::Micros;
use results::run::RowCounts;
use results::traffic::Sample;

use super::MetricsCollector;
use crate::request_file::row::Row;
use crate::request_file::{Agent, CountedAs, Observations};

/// Several seconds of the requests that one core can send. The buffer is emptied every second.
const ROWS_MAX: usize = 1 << 17;

/// More than the file shows, so that redaction sees a secret that the final cut divides.
const KEPT_HEADER_BYTES: usize = 512;

#[derive(Debug, Clone, Default)]
pub(super) struct RowBuffer {
    /// By the agents' indices.
    senders: Vec<Sender>,
    /// The names of the response headers to record.
    headers: Vec<String>,
    rows: Vec<Row>,
    dropped: RowCounts,
}

#[derive(Debug, Clone)]
struct Sender {
    population: Arc<str>,
    /// The agent of its latest row.
    agent: Option<Arc<Agent>>,
    in_flight: Observations,
}

impl MetricsCollector {
    /// Starts to buffer the rows of the next agent. Call it for each agent, in the order of their
    /// indices.
    pub(crate) fn buffer_rows(&mut self, population: Arc<str>, headers: &[String]) {
        let buffer = self.rows.get_or_insert_with(|| RowBuffer {
            headers: headers.to_vec(),
            ..RowBuffer::default()
        });
        buffer.senders.push(Sender {
            population,
            agent: None,
            in_flight: Observations::default(),
        });
    }

    pub(crate) fn buffers_rows(&self) -> bool {
        self.rows.is_some()
    }

    /// The part of the next row that is known before its request ends, if rows are buffered.
    pub(crate) fn observations(&mut self, index: usize) -> Option<&mut Observations> {
        Some(&mut self.rows.as_mut()?.senders[index].in_flight)
    }

    pub(crate) fn records_headers(&self) -> bool {
        self.rows.as_ref().is_some_and(|it| !it.headers.is_empty())
    }

    /// Keeps the recorded headers of the response to the agent's current request.
    pub(crate) fn record_headers(&mut self, index: usize, response: &HeaderMap) {
        let Some(buffer) = &mut self.rows else {
            return;
        };
        let value = |name: &String| {
            let lines: Vec<_> = response
                .get_all(name)
                .iter()
                .map(|it| it.as_bytes())
                .collect();
            let mut joined = lines.join(&b", "[..]);
            joined.truncate(KEPT_HEADER_BYTES);
            (!lines.is_empty()).then(|| String::from_utf8_lossy(&joined).into_owned())
        };
        buffer.senders[index].in_flight.headers = buffer.headers.iter().map(value).collect();
    }

    /// Sets the names of the fault rules that act on the agent's current request.
    pub(crate) fn name_faults<'a>(
        &mut self,
        index: usize,
        rules: impl IntoIterator<Item = &'a str>,
    ) {
        if let Some(observed) = self.observations(index) {
            observed.faults = rules.into_iter().map(str::to_owned).collect();
        }
    }

    /// `call` is the sample that the table counts, whose start excludes an injected delay.
    pub(super) fn record_row(&mut self, index: usize, call: &Sample, is_injected: bool) {
        let Some(buffer) = &mut self.rows else {
            return;
        };
        let state = &self.agents[index];
        let sender = &mut buffer.senders[index];
        sender.agent.take_if(|agent| agent.id != state.identity);
        let agent = sender.agent.get_or_insert_with(|| {
            Arc::new(Agent::new(
                state.cluster.clone(),
                state.node.clone(),
                &sender.population,
                state.identity.clone(),
            ))
        });

        let held = state.interference.delay;
        let row = Row {
            agent: Arc::clone(agent),
            endpoint: call.endpoint,
            outcome: call.outcome,
            counted_as: CountedAs::of(call.outcome, is_injected),
            due: call.intended.since(held),
            sent: call.started,
            ended: call.ended,
            held,
            is_measured: self.window.contains(call.intended),
            observed: std::mem::take(&mut sender.in_flight),
        };
        if buffer.rows.len() < ROWS_MAX {
            buffer.rows.push(row);
        } else {
            row.count_in(&mut buffer.dropped);
        }
    }

    /// Removes the rows of the requests that ended by `time`. Adds the rows for which the buffer
    /// had no room to `dropped`.
    pub(crate) fn take_rows(&mut self, time: Micros, dropped: &mut RowCounts) -> Vec<Row> {
        let Some(buffer) = &mut self.rows else {
            return Vec::new();
        };
        dropped.add(&std::mem::take(&mut buffer.dropped));

        // Agents wait for this lock, so only the few later rows are moved.
        let mut later = Vec::with_capacity(buffer.rows.len());
        later.extend(buffer.rows.extract_if(.., |row| row.ended > time));
        std::mem::replace(&mut buffer.rows, later)
    }
}
