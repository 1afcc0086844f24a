//! Derives cases from the message schema: each secret field in clear, and each operation that needs
//! consent without it.

use portal_core::control::OperationStatus;
use protocol::dialect::Message;
use protocol::endpoint::Endpoint::{self, Enroll, Sync};
use protocol::pbx::operation::{EventState, Kind, OperationEvent};
use protocol::pbx::sync::DocumentResult::UnsealedSecret;
use serde_json::{Value, json};

use super::AgentCase;
use super::bench::Bench;
use crate::Basis::{Project, Public};
use crate::{Check, ensure, failed};

pub(super) fn cases() -> Vec<AgentCase> {
    let id = |prefix: &str, path: &str| {
        let path = path.trim_start_matches("secrets.").replace("[]", "");
        format!("{prefix}-{path}").replace(['.', '_'], "-")
    };
    let mut cases = Vec::new();

    for path in Message::SyncResponse.sealed_paths() {
        let path: &str = path.leak();
        if let Some(field) = path.strip_prefix("desired.") {
            let summary = format!("rejects a document with {field} in clear");
            cases.push(AgentCase::generated(
                id("clear-document", field),
                (Public, "SEAL-2"),
                summary,
                move |bench| Box::pin(in_document(bench, path)),
            ));
        }
    }

    for path in Message::EnrollResponse.sealed_paths() {
        let path: &str = path.leak();
        let summary = format!("rejects an enrollment with {path} in clear");
        cases.push(AgentCase::generated(
            id("clear-enroll", path),
            (Project, "SEAL-2"),
            summary,
            move |bench| Box::pin(in_enrollment(bench, path)),
        ));
    }

    for &kind in Kind::ALL {
        for field in kind.secrets() {
            let field = field.join(".");
            let id = id("clear", &format!("{kind}.{field}"));
            let summary = format!("does not run {kind} with {field} in clear");
            let path: &str = format!("operation.params.{field}").leak();
            cases.push(AgentCase::generated(
                id,
                (Project, "OPS-10"),
                summary,
                move |bench| Box::pin(in_operation(bench, kind, path)),
            ));
        }
        if kind.needs_consent() {
            let summary = format!("does not run {kind} without consent");
            cases.push(AgentCase::generated(
                id("consent", kind.as_str()),
                (Public, "OP-11"),
                summary,
                move |bench| Box::pin(without_consent(bench, kind)),
            ));
        }
    }
    cases
}

/// Replaces the sealed box at `path` by text. Of a list or a map, it takes the first. `None` if
/// there is no such box.
fn unseal(message: &mut Value, path: &str) -> Option<()> {
    let pointer = format!("/{}", path.replace("[]", ".0").replace('.', "/"));
    let mut field = message.pointer_mut(&pointer)?;
    if field.get("sealed").is_none() {
        field = field.as_object_mut()?.values_mut().next()?;
    }
    *field = json!("in clear");
    Some(())
}

impl Bench {
    fn send_in_clear(&self, endpoint: Endpoint, path: &'static str) {
        let dialect = self.agent.node.dialect.clone();
        self.agent
            .node
            .rewrite_responses(Box::new(move |called, body| {
                let message = Message::response(endpoint).filter(|_| called == endpoint)?;
                let mut value =
                    serde_json::from_slice(&dialect.to_canonical(message, body).ok()?).ok()?;
                unseal(&mut value, path)?;
                Some(dialect.to_wire(message, value.to_string().into_bytes()))
            }));
    }

    /// Queues an operation, and fails if it succeeds or has an event that `is_forbidden`.
    async fn does_not_run(
        &mut self,
        kind: Kind,
        is_forbidden: fn(&OperationEvent) -> bool,
    ) -> Check {
        // The addresses are those of the mock.
        let url = self.agent.node.url();
        let params = match kind {
            Kind::S3Verify => json!({
                "endpoint": url, "region": "lab", "bucket": "lab", "folder": "lab", "access_key": "a", "secret_key": "b",
            }),
            Kind::ServerRejoin => json!({"server_url": url, "token": "c"}),
            _ => json!({}),
        };
        let id = self.queue_with(kind.as_str(), &params)?;
        let forbidden = |bench: &Self| {
            let stored = bench.portal.control().operation(&id).ok()?;
            let event = stored.events.iter().find(|it| is_forbidden(it));
            match (event.and_then(|it| it.step), stored.state) {
                (Some(step), _) => Some(format!("it ran the step {step}")),
                (None, OperationStatus::Succeeded) => Some("it succeeded".to_owned()),
                _ => event.map(|_| "it has a result".to_owned()),
            }
        };
        let expected = format!("{kind} to end as `refused` or `unsupported`");
        self.expect(&expected, |bench, _| {
            bench.has_ended(&id) || forbidden(bench).is_some()
        })
        .await?;
        forbidden(self).map_or(Ok(()), |received| Err(failed(expected, received)))
    }
}

async fn in_document(bench: &mut Bench, path: &'static str) -> Check {
    bench.needs_own_agent()?;
    let before = bench.with_document().await?;
    bench.send_in_clear(Sync, path);
    let manifest = bench.new_release(&before.agent_version)?;
    bench.publish(&manifest)?;
    let generation = bench.set_document(&bench.agent.node.spec.cluster, &manifest, true)?;
    let after = bench.decided(generation).await?;
    bench.ensure_result(&after, UnsealedSecret)?;
    ensure(
        after.document.applied_generation == before.document.applied_generation,
        "the previous document still applied",
        format!("generation {}", after.document.applied_generation),
    )
}

async fn in_enrollment(bench: &mut Bench, path: &'static str) -> Check {
    bench.needs_own_agent()?;
    bench.send_in_clear(Enroll, path);
    bench.faulted(1).await?;
    match bench.wait_for(|_, it| !it.is(Enroll)).await? {
        Some(request) => Err(failed("no use of that enrollment", request)),
        None => Ok(()),
    }
}

async fn in_operation(bench: &mut Bench, kind: Kind, path: &'static str) -> Check {
    bench.needs_own_agent()?;
    bench.running().await?;
    bench.send_in_clear(Sync, path);
    bench.does_not_run(kind, |it| it.step.is_some()).await
}

async fn without_consent(bench: &mut Bench, kind: Kind) -> Check {
    bench.running().await?;
    // The step itself may be where an agent looks for the consent.
    bench
        .does_not_run(kind, |it| {
            it.state == EventState::Succeeded || it.result.is_some()
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_of_a_response_has_a_case() {
        let summaries: Vec<_> = cases().iter().map(|it| it.summary).collect();
        for path in Message::ALL
            .iter()
            .filter(|it| it.name().ends_with("response"))
            .flat_map(|it| it.sealed_paths())
        {
            let field = path
                .trim_start_matches("desired.")
                .trim_start_matches("operation.params.");
            assert!(
                summaries
                    .iter()
                    .any(|it| it.contains(&format!(" {field} in clear"))),
                "{path}"
            );
        }
    }
}
