//! Problems that agents reported, such as failed operations and rejected documents. Only the
//! agent's message explains the cause, so the first message of each kind is stored along with the
//! count.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use protocol::pbx::operation::OperationKind;
use protocol::pbx::sync::{DocumentResult, OperationState};
use protocol::problem::ProblemCode;
use protocol::text::printable;
use results::population::IdleWhy;
use serde::{Deserialize, Serialize};

use crate::metrics::attribution::Attribution;

/// A count with the singular or plural form of the words that follow it.
pub(super) fn counted(count: u64, one: &str, many: &str) -> String {
    format!(
        "{} {}",
        results::grouped(count),
        if count == 1 { one } else { many }
    )
}

/// A number of agents, followed by the singular or plural form of a phrase.
fn counted_agents(count: u64, one: &str, many: &str) -> String {
    counted(count, &format!("agent {one}"), &format!("agents {many}"))
}

/// `cause` names the scenario's faults, if they explain the rejections.
fn describe_bad_signature(count: u64, cause: Option<&str>) -> String {
    if let Some(cause) = cause {
        let agents = counted_agents(count, "has", "have");
        return format!("{agents} stopped on `bad_signature` because of {cause}");
    }
    let agents = counted_agents(
        count,
        "has stopped because the portal rejected its",
        "have stopped because the portal rejected their",
    );
    format!(
        "{agents} signature (`bad_signature`); check --dialect, and that no proxy changes the \
         path, headers or body"
    )
}

fn describe_idle_timeout(count: u64) -> String {
    let requests = counted(count, "request", "requests");
    format!(
        "{requests} ended as `stale_connection`: the likely cause is the idle timeout of the \
         target or its proxy; announce it in a `Keep-Alive: timeout=SECONDS` response header, or \
         raise it well above the sync interval"
    )
}

/// The count and the first message for each kind of problem.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<ProblemEntry>", into = "Vec<ProblemEntry>")]
pub struct AgentProblems(BTreeMap<ProblemKind, (u64, Option<String>)>);

/// The serialized form of one entry: kind, count and first message.
type ProblemEntry = (ProblemKind, (u64, Option<String>));

/// A kind of problem.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum ProblemKind {
    /// An operation of this kind ended in this state.
    Operation(String, String),
    /// The agent reports this result for its latest document.
    Document(String),
    /// The agent has given up for this reason.
    GivenUp(String),
    /// The agent has stopped because the portal rejected its signature.
    BadSignature,
    /// The agent requested the manifest of an unpublished release.
    NoManifest,
    /// The agent is not enrolled, and its last attempt had this outcome.
    NotEnrolled(String),
    /// A request failed on a reused connection whose server announced no idle timeout.
    IdleTimeout,
}

impl From<Vec<ProblemEntry>> for AgentProblems {
    fn from(entries: Vec<ProblemEntry>) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl From<AgentProblems> for Vec<ProblemEntry> {
    fn from(problems: AgentProblems) -> Self {
        problems.0.into_iter().collect()
    }
}

impl AgentProblems {
    /// Records the end of an operation, unless it succeeded.
    pub fn operation(
        &mut self,
        kind: &OperationKind,
        state: OperationState,
        message: Option<&str>,
    ) {
        match state {
            OperationState::Running | OperationState::Succeeded => {}
            OperationState::Failed | OperationState::Refused | OperationState::Unsupported => {
                self.count(
                    ProblemKind::Operation(kind.to_string(), state.to_string()),
                    message,
                );
            }
        }
    }

    /// Records the document result in an agent's last report, if it is a failure.
    pub fn document(&mut self, result: &DocumentResult, message: Option<&str>) {
        match result {
            DocumentResult::Applied | DocumentResult::Pending => {}
            _ => self.count(ProblemKind::Document(result.to_string()), message),
        }
    }

    /// Records an agent that is not enrolled, with the outcome of its last attempt.
    pub fn not_enrolled(&mut self, last: Outcome) {
        self.count(ProblemKind::NotEnrolled(last.label().to_owned()), None);
    }

    /// Records an agent that requested the manifest of an unpublished release.
    pub(crate) fn no_manifest(&mut self) {
        self.count(ProblemKind::NoManifest, None);
    }

    /// Records an agent that has stopped sending requests, with the outcome of its last request.
    pub(crate) fn given_up(&mut self, reason: IdleWhy, last: Option<Outcome>) {
        let code = match (reason, last) {
            (IdleWhy::Revoked, Some(Outcome::Problem(code))) => Some(code),
            _ => None,
        };
        // Every 401 of the portal stops an agent as `revoked`.
        let reason = match code {
            Some(ProblemCode::BadSignature) => return self.count(ProblemKind::BadSignature, None),
            Some(code @ ProblemCode::UnknownAgent) => code.as_str(),
            _ => reason.label(),
        };
        let last = last.map(|outcome| format!("its last request ended as `{}`", outcome.label()));
        self.count(ProblemKind::GivenUp(reason.to_owned()), last.as_deref());
    }

    pub(super) fn idle_timeout(&mut self) {
        self.count(ProblemKind::IdleTimeout, None);
    }

    fn count(&mut self, problem: ProblemKind, message: Option<&str>) {
        let (count, first) = self.0.entry(problem).or_default();
        *count += 1;
        if first.is_none() {
            *first = message.map(printable);
        }
    }

    /// Merges the problems from another collector.
    pub fn add(&mut self, other: Self) {
        for (problem, (count, first)) in other.0 {
            let (total, own_first) = self.0.entry(problem).or_default();
            *total += count;
            *own_first = own_first.take().or(first);
        }
    }

    /// One line of text for each kind of problem.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.notes(None)
    }

    /// The same lines. A problem that the scenario's faults explain names them instead of another
    /// cause.
    pub(super) fn notes(
        &self,
        attribution: Option<&Attribution<'_>>,
    ) -> impl Iterator<Item = String> + use<'_> {
        let cause = |only: Option<Endpoint>, code: ProblemCode| {
            let failures = attribution?.failures(|endpoint, outcome| {
                only.is_none_or(|it| it == endpoint) && outcome == Outcome::Problem(code)
            });
            failures.cause()
        };
        let bad_signature = cause(None, ProblemCode::BadSignature);
        let no_manifest = cause(Some(Endpoint::Manifest), ProblemCode::NotFound);

        self.0.iter().map(move |(problem, (count, first))| {
            let agents = |one, many| counted_agents(*count, one, many);
            let summary = match problem {
                ProblemKind::Operation(kind, state) => {
                    let operations = counted(
                        *count,
                        &format!("`{kind}` operation"),
                        &format!("`{kind}` operations"),
                    );
                    format!("{operations} ended as `{state}`")
                }
                ProblemKind::Document(result) => {
                    let their = if *count == 1 { "its" } else { "their" };
                    format!(
                        "{} `{result}` for {their} last document",
                        agents("reports", "report")
                    )
                }
                ProblemKind::NotEnrolled(last) => format!(
                    "{} last attempt ended as `{last}`",
                    agents("is not enrolled; its", "are not enrolled; their")
                ),
                ProblemKind::BadSignature => {
                    describe_bad_signature(*count, bad_signature.as_deref())
                }
                ProblemKind::NoManifest => match &no_manifest {
                    Some(cause) => {
                        format!("{} no manifest because of {cause}", agents("got", "got"))
                    }
                    None => format!("{} sent an unpublished release", agents("was", "were")),
                },
                ProblemKind::IdleTimeout => describe_idle_timeout(*count),
                ProblemKind::GivenUp(reason) => {
                    let send = if *count == 1 { "sends" } else { "send" };
                    format!(
                        "{} given up (`{reason}`) and {send} no more requests",
                        agents("has", "have")
                    )
                }
            };

            match first {
                Some(first) => format!("{summary}; the first: {first}"),
                None => summary,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_by_kind_and_quotes_first_message() {
        let mut local = AgentProblems::default();
        let restore = OperationKind::ClusterRestore;
        local.operation(&restore, OperationState::Succeeded, None);
        local.operation(&restore, OperationState::Failed, Some("no snapshot `a`"));
        let mut remote = AgentProblems::default();
        remote.operation(&restore, OperationState::Failed, Some("no snapshot `b`"));
        remote.operation(&restore, OperationState::Refused, None);
        remote.document(&DocumentResult::Applied, None);
        remote.document(&DocumentResult::ManifestRejected, Some("no such key"));
        let unknown = Outcome::Problem(ProblemCode::UnknownAgent);
        remote.given_up(IdleWhy::Revoked, Some(unknown));
        // Round-trip through JSON, as for a worker process.
        let remote = serde_json::to_string(&remote).unwrap();
        local.add(serde_json::from_str(&remote).unwrap());
        assert_eq!(
            local.lines().collect::<Vec<_>>(),
            [
                "2 `cluster.restore` operations ended as `failed`; the first: no snapshot `a`",
                "1 `cluster.restore` operation ended as `refused`",
                "1 agent reports `manifest_rejected` for its last document; the first: no such key",
                "1 agent has given up (`unknown_agent`) and sends no more requests; the first: its last request ended as `unknown_agent`",
            ]
        );
    }
}
