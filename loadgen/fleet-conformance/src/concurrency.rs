//! Cases in which requests arrive at the same time, each on its own connection.
//!
//! Races are nondeterministic, so each case has several rounds. A pass does not prove that the
//! portal has none.

use std::collections::BTreeSet;

use super::Basis::{Project, Public};
use super::message::{Request, Response, SECRETS};
use super::rotation::rotation;
use super::session::Node;
use super::session::delivery::is_transient;
use super::{Case, Check, ensure, precondition, untested};

const ROUNDS: usize = 3;
const AT_ONCE: usize = 6;

pub(super) const CASES: &[Case] = &[
    Case {
        id: "token-race",
        basis: Public,
        rule: "ENR-10",
        summary: "a token that is used with several keys at once enrolls one agent",
        check: |portal| {
            for _ in 0..ROUNDS {
                let next = |node: &Node| {
                    let token = node.token.clone();
                    let keys = node.keys.other();
                    Some(Node { token, keys })
                };
                let nodes = std::iter::successors(Some(portal.node()?), next).take(AT_ONCE);
                let requests = nodes.map(|node| Request::post("/enroll", node.enrollment()));
                one_accepted(&portal.send_together(&requests.collect::<Vec<_>>())?)?;
            }
            Ok(())
        },
    },
    Case {
        id: "enroll-race",
        basis: Public,
        rule: "ENR-10",
        summary: "an enrollment that is sent several times at once creates one identity",
        check: |portal| {
            for _ in 0..ROUNDS {
                let request = Request::post("/enroll", portal.node()?.enrollment());
                let responses = portal.send_together(&vec![request; AT_ONCE])?;
                let accepted = accepted(&responses)?.into_iter();
                let identities: BTreeSet<_> =
                    accepted.map(|it| it.json["agent_id"].to_string()).collect();
                let count = identities.len();
                ensure(
                    count == 1,
                    "one agent_id",
                    format!("{count} different ones"),
                )?;
                // An agent gives up after a 401, and retries after a 409 or 5xx.
                if let Some(rejected) = responses.iter().find(|it| it.raw.status == 401) {
                    return rejected.accepted();
                }
            }
            Ok(())
        },
    },
    Case {
        id: "replay-race",
        basis: Public,
        rule: "SIGN-5",
        summary: "a signed request that is sent several times at once is accepted once",
        check: |portal| {
            let agent = portal.agent()?;
            for _ in 0..ROUNDS {
                let request = portal.signed_sync(&agent, 0);
                one_accepted(&portal.send_together(&vec![request; AT_ONCE])?)?;
            }
            Ok(())
        },
    },
    Case {
        id: "rotate-race",
        basis: Project,
        rule: "OP-9",
        summary: "syncs during a rotation neither undo it nor get secrets for the wrong key",
        check: |portal| {
            let mut agent = super::state::agent_with_document(portal)?;
            // A sync that starts after the rotation can write it back, and so hide that an earlier
            // one undid it.
            for position in [AT_ONCE - 1, AT_ONCE / 2, 1] {
                let new = agent.with_other_keys();
                let mut requests: Vec<_> = (1..AT_ONCE)
                    .map(|_| portal.signed_sync(&agent, 0))
                    .collect();
                requests.insert(position, portal.sign(&agent, rotation(&agent, &new), 0));
                let mut responses = portal.send_together(&requests)?;
                let mut rotated = responses.remove(position);
                if is_transient(rotated.raw.status) {
                    rotated = portal.call(&agent, rotation(&agent, &new))?;
                }
                precondition("the rotation", rotated.accepted())?;
                // A portal may resolve a conflict with a 5xx, which agents retry.
                for sync in responses.iter().filter(|it| !is_transient(it.raw.status)) {
                    sync.accepted()?;
                    agent.node.keys.open(&sync.json["desired"], &SECRETS)?;
                }
                let sync = portal.sync(&new)?;
                sync.accepted()?;
                new.node.keys.open(&sync.json["desired"], &SECRETS)?;
                agent = new;
            }
            Ok(())
        },
    },
];

/// The successful responses. Without one, the rejections prove nothing.
fn accepted(responses: &[Response]) -> Check<Vec<&Response>> {
    let accepted: Vec<_> = responses
        .iter()
        .filter(|it| it.accepted().is_ok())
        .collect();
    match responses.first() {
        Some(first) if accepted.is_empty() => Err(untested(format!(
            "none of the requests was accepted: HTTP {} {}",
            first.raw.status, first.code
        ))),
        _ => Ok(accepted),
    }
}

fn one_accepted(responses: &[Response]) -> Check {
    let count = accepted(responses)?.len();
    ensure(
        count == 1,
        format!("HTTP 200 for one of {AT_ONCE} simultaneous requests"),
        format!("HTTP 200 for {count}"),
    )
}
