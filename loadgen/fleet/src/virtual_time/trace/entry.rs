//! The events that both agents have, each as fields and as a sentence. `docs/formats.md` lists
//! them.

use agent_core::log_event::Severity;
use agent_core::machine::{Action, Evidence, Input, Machine, Wake, WakeReason};
use protocol::label::Label as _;
use results::traffic::Gauge;
use serde::Serialize;
use serde_json::{Value, json};

/// One event of one agent.
#[derive(Serialize)]
pub(in crate::virtual_time) struct Entry {
    kind: Kind,
    event: &'static str,
    pub(super) what: String,
    #[serde(flatten)]
    fields: Value,
    /// Whether a history leaves the event out.
    #[serde(skip)]
    pub(super) is_routine: bool,
}

/// The source of an event. The serialized names are those of version 0.1.0.
#[derive(Clone, Copy, Serialize)]
pub(super) enum Kind {
    #[serde(rename = "starts")]
    Boot,
    #[serde(rename = "hears")]
    Input,
    #[serde(rename = "wants")]
    Action,
    #[serde(rename = "waits")]
    Wait,
    #[serde(rename = "ends")]
    Stop,
    #[serde(rename = "observed")]
    Observed,
}

/// Describes the values that are specific to one agent, as a sentence and as a JSON object.
pub(in crate::virtual_time) trait Traced: Machine {
    fn stored_state(state: &Self::Durable) -> Value;
    fn request(request: &Self::Request) -> (String, Value);
    fn response(reply: &Self::Reply) -> (String, Value);
    /// Returns `None` for a task that is not part of a recorded step.
    fn step(work: &Self::Work) -> Option<String>;
}

impl Entry {
    fn new(kind: Kind, event: &'static str, what: impl Into<String>, fields: Value) -> Self {
        Self {
            kind,
            event,
            what: what.into(),
            fields,
            is_routine: false,
        }
    }

    fn routine(mut self) -> Self {
        self.is_routine = true;
        self
    }

    /// The result of an action. Only failures are part of a history.
    fn result(event: &'static str, subject: &str, ticket: u32, error: Option<String>) -> Self {
        let fields = json!({"ticket": ticket, "error": error});
        match error {
            None => Self::new(Kind::Input, event, format!("{subject} succeeded"), fields).routine(),
            Some(error) => Self::new(
                Kind::Input,
                event,
                format!("{subject} failed: {error}"),
                fields,
            ),
        }
    }

    pub(in crate::virtual_time) fn boot<M: Traced>(state: &M::Durable) -> Self {
        Self::new(Kind::Boot, "boot", "agent started", M::stored_state(state))
    }

    pub(in crate::virtual_time) fn stop() -> Self {
        Self::new(Kind::Stop, "stop", "agent stopped", json!({}))
    }

    pub(in crate::virtual_time) fn state(state: Gauge) -> Self {
        let state = state.label();
        Self::new(
            Kind::Observed,
            "state",
            format!("state: {state}"),
            json!({"state": state}),
        )
    }

    pub(in crate::virtual_time) fn step(text: &str) -> Self {
        Self::new(
            Kind::Observed,
            "step",
            format!("timeline: {text}"),
            json!({}),
        )
    }

    pub(in crate::virtual_time) fn fault(name: &str) -> Self {
        Self::new(
            Kind::Observed,
            "fault",
            format!("fault `{name}` applies to the request"),
            json!({"name": name}),
        )
    }

    pub(in crate::virtual_time) fn input<M: Traced>(input: &Input<M>) -> Self {
        fn error<T>(result: &Result<T, impl ToString>) -> Option<String> {
            result.as_ref().err().map(ToString::to_string)
        }
        let entry = |event, what: &str, fields| Self::new(Kind::Input, event, what, fields);
        match input {
            Input::Tick => entry("tick", "timer fired", json!({})).routine(),
            Input::Observed(ticket, _) => {
                Self::result("observed", "inspecting the node", ticket.0, None)
            }
            Input::Reply(ticket, Ok(reply)) => {
                let (what, mut fields) = M::response(reply);
                fields["ticket"] = ticket.0.into();
                entry("response", &format!("< {what}"), fields)
            }
            Input::Reply(ticket, Err(error)) => entry(
                "no_response",
                &format!("< no response: {error}"),
                json!({"ticket": ticket.0, "error": error.to_string()}),
            ),
            Input::Stored(ticket, result) => {
                Self::result("stored", "storing the state", ticket.0, error(result))
            }
            Input::Opened(ticket, result) => {
                Self::result("decrypted", "decrypting secrets", ticket.0, error(result))
            }
            Input::Progress(ticket, lines) => {
                let lines: Vec<_> = lines.iter().map(|line| line.as_str()).collect();
                let fields = json!({"ticket": ticket.0, "lines": lines});
                entry("task_output", "task produced output", fields).routine()
            }
            Input::Performed(ticket, result) => {
                Self::result("task_result", "task", ticket.0, error(result))
            }
            Input::Probed(ticket, evidence) => {
                let (result, what) = match evidence {
                    Evidence::NotStarted => ("not_started", "had not started".to_owned()),
                    Evidence::Completed(_) => ("completed", "had completed".to_owned()),
                    Evidence::Unclear(reason) => {
                        ("unclear", format!("is in an unclear state: {reason}"))
                    }
                };
                let fields = json!({"ticket": ticket.0, "result": result});
                entry(
                    "probe_result",
                    &format!("the interrupted step {what}"),
                    fields,
                )
            }
            Input::Leased(ticket, result) => {
                Self::result("lease_result", "Lease request", ticket.0, error(result))
            }
        }
    }

    pub(in crate::virtual_time) fn action<M: Traced>(action: &Action<M>) -> Self {
        let entry = |event, what: &str, fields| Self::new(Kind::Action, event, what, fields);
        let routine =
            |event, what, ticket: u32| entry(event, what, json!({"ticket": ticket})).routine();
        match action {
            Action::Observe(ticket) => routine("observe", "inspecting the node", ticket.0),
            Action::Call(ticket, call) => {
                let (what, mut fields) = M::request(&call.request);
                fields["ticket"] = ticket.0.into();
                fields["intended_ms"] = call.intended.as_ms().into();
                entry("request", &format!("> {what}"), fields)
            }
            Action::Store(ticket, state) => {
                let mut fields = M::stored_state(state);
                fields["ticket"] = ticket.0.into();
                entry("store", "storing the state", fields).routine()
            }
            Action::Open(ticket, _) => routine("decrypt", "decrypting secrets", ticket.0),
            Action::Perform(ticket, task, _) | Action::Probe(ticket, task) => {
                let step = M::step(&task.record().work);
                let attempt = task.record().attempt;
                let fields = json!({"ticket": ticket.0, "step": step, "attempt": attempt});
                match (action, step) {
                    (_, None) => entry("task", "task", fields).routine(),
                    (Action::Probe(..), Some(step)) => entry(
                        "probe",
                        &format!("checking the interrupted step: {step}"),
                        fields,
                    ),
                    (_, Some(step)) if attempt > 1 => {
                        entry("task", &format!("step: {step}, attempt {attempt}"), fields)
                    }
                    (_, Some(step)) => entry("task", &format!("step: {step}"), fields),
                }
            }
            Action::Lease(ticket, ..) => routine("lease", "Lease request", ticket.0),
            Action::Exit => entry("exit", "agent exits", json!({})),
            Action::Note(event) => {
                let level = match event.severity() {
                    Severity::Debug => "debug",
                    Severity::Info => "info",
                    Severity::Warn => "warn",
                    Severity::Error => "error",
                };
                let fields = json!({"level": level, "message": event.to_string()});
                let mut entry = entry("log", &format!("{level}: {event}"), fields);
                entry.is_routine = event.severity() == Severity::Debug;
                entry
            }
        }
    }

    pub(in crate::virtual_time) fn wait(wake: Option<Wake>) -> Self {
        let reason = wake.map(|wake| match wake.why {
            WakeReason::FirstSync => "first_sync",
            WakeReason::SyncDue => "sync",
            WakeReason::Backoff { .. } => "backoff",
            WakeReason::PortalsWord { .. } => "retry_after",
            WakeReason::SignAgain => "sign_again",
            WakeReason::Reapply => "reapply",
            WakeReason::Lease => "lease",
            WakeReason::WindowOpens => "maintenance_window",
            WakeReason::TaskRetry { .. } => "task_retry",
            WakeReason::LooksAgain => "poll",
            WakeReason::StoreRetry { .. } => "store_retry",
            WakeReason::TaskDeadline => "task_deadline",
        });
        let what = format!("next timer: {}", reason.unwrap_or("none"));
        let fields = json!({"until_ms": wake.map(|wake| wake.at.as_ms()), "reason": reason});
        Self::new(Kind::Wait, "wait", what, fields).routine()
    }
}
