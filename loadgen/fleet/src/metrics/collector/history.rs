//! Describes agents' events for their histories, and exports the histories of named agents.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_core::checkin::log_event::{LogEvent as CheckInEvent, RunOutcome};
use agent_core::log_event::{LogEvent, Severity};
use protocol::id::ReleaseVersion;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::Micros;
use results::population::AffectedAgent;
use results::population::HistoryEventKind::{self, Problem, Routine, State};
use results::population::{AgentHistory, AgentName, Event, Fleet, Wait, visit_rankings};
use results::traffic::{Gauge, error_name};

use super::MetricsCollector;

/// A single event that other agents are likely to have too.
fn event(at: Micros, kind: HistoryEventKind, text: &str) -> Event<'_> {
    Event {
        at,
        kind,
        text,
        duration: Micros::ZERO,
        is_common: true,
        is_milestone: false,
    }
}

fn milestone(at: Micros, text: &str) -> Event<'_> {
    Event {
        is_milestone: true,
        ..event(at, State, text)
    }
}

fn kind_of(severity: Severity) -> HistoryEventKind {
    match severity {
        Severity::Warn | Severity::Error => Problem,
        _ => Routine,
    }
}

impl MetricsCollector {
    /// The only way for text to enter a history. It removes secrets and escapes control characters.
    fn remember(&mut self, index: usize, event: Event<'_>) {
        let redacted =
            (!self.histories.is_shared(event.text)).then(|| self.redact_secrets(index, event.text));
        let text = redacted.as_deref().unwrap_or(event.text);
        Arc::make_mut(&mut self.histories).event(index, Event { text, ..event });
        self.refresh_followed(index);
    }

    /// Adds the agent's latest request, which has no error details.
    pub(super) fn remember_request(&mut self, index: usize) {
        let agent = &self.agents[index];
        if let Some(request) = agent.last_call {
            let at = agent.request_ended;
            let duration = agent.request_duration();
            Arc::make_mut(&mut self.histories).request(index, at, request, duration);
            self.refresh_followed(index);
        }
    }

    /// Adds the agent's latest request, which failed.
    pub(super) fn remember_error(
        &mut self,
        index: usize,
        status: Option<u16>,
        code: Option<&str>,
        detail: Option<&str>,
        release: Option<&ReleaseVersion>,
    ) {
        let agent = &self.agents[index];
        let Some((endpoint, outcome)) = agent.last_call else {
            return;
        };
        // The portal records the request of a process as soon as a fault begins to hold it.
        if agent.is_process && outcome == Outcome::TimedOutAnswer {
            let text = format!("{endpoint}: no response, because a fault holds it back");
            return self.remember(index, event(agent.request_ended, Problem, &text));
        }
        let error = error_name(outcome, status, code);
        let injected = if agent.interference.caused(outcome) {
            " (injected)"
        } else {
            ""
        };
        let detail = detail.filter(|it| *it != code.unwrap_or(outcome.label()));
        let detail = detail.map_or_else(String::new, |detail| format!(": {detail}"));
        let release = release.map_or_else(String::new, |it| format!(", naming release {it}"));
        let text = format!("{endpoint}: {error}{release}{injected}{detail}");
        let failure = Event {
            duration: agent.request_duration(),
            ..event(agent.request_ended, Problem, &text)
        };
        self.remember(index, failure);
    }

    #[cfg(feature = "portal")]
    pub(super) fn remember_waiting(&mut self, index: usize, name: &str, sent: Micros, at: Micros) {
        let wait = at.since(sent).format_elapsed();
        let text =
            format!("{name}: still waiting for the response after {wait}, when the run ends");
        self.remember(index, event(at, Problem, &text));
    }

    pub(super) fn remember_state(&mut self, index: usize, state: Gauge, at: Micros) {
        // The log event that causes one of these states describes it, with the length of the wait.
        if !matches!(state, Gauge::BackingOff | Gauge::ToldToWait) {
            self.remember(index, event(at, State, &format!("state: {state}")));
        }
    }

    /// Adds a change of the agent's version or keys.
    pub(super) fn remember_milestone(&mut self, index: usize, text: &str, at: Micros) {
        self.remember(index, milestone(at, text));
    }

    fn last_request_failed(&self, index: usize) -> bool {
        let last_call = self.agents[index].last_call;
        last_call.is_some_and(|(_, outcome)| !outcome.is_success())
    }

    /// Returns `true` if the line of the agent's failed request covers the event, after adding any
    /// wait to that line.
    fn merge_into_failure(&mut self, index: usize, logged: &LogEvent) -> bool {
        let wait = match logged {
            _ if !self.last_request_failed(index) => return false,
            LogEvent::BackedOff { wait_ms, .. } => Wait::Backoff(Micros::from_ms(*wait_ms)),
            LogEvent::PortalWait { wait_ms, .. } => Wait::RetryAfter(Micros::from_ms(*wait_ms)),
            LogEvent::ProtocolTooOld { .. }
            | LogEvent::RequestRefused { .. }
            | LogEvent::SignedAgain { .. } => return true,
            _ => return false,
        };
        let failed_at = self.agents[index].request_ended;
        let is_merged = Arc::make_mut(&mut self.histories).add_wait(index, failed_at, wait);
        self.refresh_followed(index);
        is_merged
    }

    /// Adds a log event, without the counters and IDs that would keep repeats from collapsing.
    pub(super) fn remember_log_event(&mut self, index: usize, logged: &LogEvent, at: Micros) {
        if self.merge_into_failure(index, logged) {
            return;
        }

        let mut kind = kind_of(logged.severity());
        let (text, wait_ms) = match logged {
            LogEvent::BackedOff { why, wait_ms, .. } => (format!("backing off: {why}"), *wait_ms),
            LogEvent::PortalWait { wait_ms, .. } => {
                ("waiting for Retry-After".to_owned(), *wait_ms)
            }
            LogEvent::StoreFailed { message, .. } => {
                (format!("cannot save the state: {message}"), 0)
            }
            LogEvent::Enrolled { .. } => ("enrolled".to_owned(), 0),
            LogEvent::KeysRotated { .. } => {
                return self.remember_milestone(index, "keys rotated", at);
            }
            LogEvent::StepEnded {
                step, succeeded, ..
            } => {
                kind = if *succeeded { Routine } else { Problem };
                let outcome = if *succeeded { "succeeded" } else { "failed" };
                (format!("operation step {step} {outcome}"), 0)
            }
            LogEvent::ClockCorrected { offset_ms } => {
                let text = match offset_ms {
                    ..0 => "adopts the portal's time: its own clock is ahead",
                    0 => "adopts the portal's time: its own clock agrees",
                    1.. => "adopts the portal's time: its own clock is behind",
                };
                let duration = Micros::from_ms(offset_ms.unsigned_abs());
                return self.remember(
                    index,
                    Event {
                        duration,
                        ..milestone(at, text)
                    },
                );
            }
            LogEvent::Updated { .. } | LogEvent::OtherKeyTried => {
                return self.remember_milestone(index, &logged.to_string(), at);
            }
            LogEvent::UpdateBegun { .. } => {
                kind = State;
                (logged.to_string(), 0)
            }
            _ => (logged.to_string(), 0),
        };

        let described = Event {
            duration: Micros::from_ms(wait_ms),
            is_common: !matches!(
                logged,
                LogEvent::OperationAccepted { .. } | LogEvent::OperationEnded { .. }
            ),
            ..event(at, kind, &text)
        };
        self.remember(index, described);
    }

    pub(super) fn remember_check_in(&mut self, index: usize, logged: &CheckInEvent, at: Micros) {
        let text = match logged {
            CheckInEvent::Leaves(RunOutcome::Finished) => return,
            CheckInEvent::Leaves(_) if self.last_request_failed(index) => return,
            CheckInEvent::NewSnapshot { .. } => "new snapshot".to_owned(),
            _ => logged.to_string(),
        };
        self.remember(index, event(at, kind_of(logged.severity()), &text));
    }

    pub(super) fn history(&self, index: usize) -> Option<AgentHistory> {
        let (events, omitted) = self.histories.events(index)?;
        Some(AgentHistory::new(self.name(index), events, omitted))
    }

    /// The history of the agent whose request failed first.
    pub(super) fn first_affected(&self) -> Option<AffectedAgent> {
        let (since, index) = self.first_failure?;
        let history = self.history(index)?;
        Some(AffectedAgent { since, history })
    }

    /// The history of the agent on this node, if it belongs to this collector.
    pub(crate) fn history_of_node(&self, node: &str) -> Option<AgentHistory> {
        self.history(self.agents.iter().position(|it| it.node.as_str() == node)?)
    }

    /// The history of an agent, if it belongs to this collector.
    pub(crate) fn history_of(&self, name: &AgentName) -> Option<AgentHistory> {
        if self.histories.is_empty() {
            return None;
        }
        let index = self.agents.iter().position(|agent| {
            agent.node.as_str() == name.node && agent.cluster.as_str() == name.cluster
        })?;
        self.history(index)
    }

    /// Attaches the histories of this collector's agents to rankings that were made elsewhere.
    pub(crate) fn attach_histories_to(&self, fleet: &mut Fleet) {
        visit_rankings(fleet, &mut [], &mut |ranking| {
            ranking.attach_histories(&mut |name| self.history_of(name));
        });
    }

    /// Attaches histories to the first agents of every ranking, after [`Self::close`].
    pub(crate) fn attach_histories(&mut self) {
        let mut wanted = BTreeMap::new();
        visit_rankings(
            &mut self.fleet,
            self.recorder.windows_mut(),
            &mut |ranking| {
                ranking.attach_histories(&mut |name| wanted.insert(name.clone(), None).flatten());
            },
        );
        for (name, history) in &mut wanted {
            *history = self.history_of(name);
        }
        visit_rankings(
            &mut self.fleet,
            self.recorder.windows_mut(),
            &mut |ranking| {
                ranking.attach_histories(&mut |name| wanted.get(name).cloned().flatten());
            },
        );
    }
}
