//! A plain log of every request, read from the trace of a run.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use serde::Deserialize;

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) agent: String,
    pub(super) endpoint: String,
    pub(super) sent_ms: u64,
    pub(super) ended_ms: u64,
    pub(super) end: End,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum End {
    Success {
        is_stale: bool,
    },
    Status(u16),
    /// The name of an outcome without a response.
    Error(String),
    /// It timed out, or was still open after the run's grace period.
    NoResponse,
}

impl Request {
    pub(super) fn has_failed(&self) -> bool {
        !matches!(self.end, End::Success { .. })
    }

    pub(super) fn duration_ms(&self) -> u64 {
        self.ended_ms - self.sent_ms
    }
}

#[derive(Deserialize)]
struct Event {
    at_ms: u64,
    agent: String,
    event: String,
    endpoint: Option<String>,
    status: Option<u16>,
    error: Option<String>,
    generation: Option<u64>,
}

#[derive(Default)]
struct State {
    line: Vec<u8>,
    requests: Vec<Request>,
    /// By agent, the index of its latest request and its highest generation.
    agents: BTreeMap<String, (usize, u64)>,
}

/// Takes the JSON Lines of a trace.
#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<State>>);

impl Log {
    /// In the order in which they were sent.
    pub(super) fn requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.0.lock().unwrap().requests)
    }
}

impl State {
    fn add(&mut self, event: Event) {
        let (latest, highest) = self.agents.entry(event.agent.clone()).or_default();
        let end = match (event.event.as_str(), event.status, event.error) {
            ("request", ..) => {
                *latest = self.requests.len();
                return self.requests.push(Request {
                    agent: event.agent,
                    endpoint: event.endpoint.unwrap(),
                    sent_ms: event.at_ms,
                    ended_ms: event.at_ms,
                    end: End::NoResponse,
                });
            }
            ("no_response", _, Some(error)) if error.starts_with("timed_out") => End::NoResponse,
            ("no_response", _, Some(error)) => End::Error(error),
            ("response", Some(status), _) => End::Status(status),
            ("response", None, _) => {
                let generation = event.generation.unwrap_or(*highest);
                *highest = generation.max(*highest);
                End::Success {
                    is_stale: generation < *highest,
                }
            }
            _ => return,
        };
        let request = &mut self.requests[*latest];
        request.ended_ms = event.at_ms;
        request.end = end;
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.0.lock().unwrap();
        state.line.extend_from_slice(bytes);
        if bytes.ends_with(b"\n") {
            let line = String::from_utf8(std::mem::take(&mut state.line)).unwrap();
            // Parsing every event would take most of the test's time.
            if line.contains(r#""event":"request""#) || line.contains(r#"response","what""#) {
                state.add(serde_json::from_str(&line).unwrap());
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
