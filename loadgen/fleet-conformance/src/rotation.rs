//! Cases for key rotation.

use serde_json::json;

use super::Basis::{Project, Public};
use super::message::{Request, SECRETS};
use super::session::Agent;
use super::{Case, Check, Session, precondition};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "rotate",
        basis: Public,
        rule: "OP-9",
        summary: "new keys work after a rotation",
        check: |portal| {
            let agent = portal.new_agent()?;
            let new = agent.with_other_keys();
            portal.call(&agent, rotation(&agent, &new))?.accepted()?;
            portal.sync(&new)?.accepted()
        },
    },
    Case {
        id: "rotate-signature",
        basis: Public,
        rule: "SIGN-1",
        summary: "a rotation needs the old key's signature",
        check: |portal| {
            let agent = portal.new_agent()?;
            let new = agent.with_other_keys();
            portal.call(&new, rotation(&agent, &new))?.rejected()?;
            portal.sync(&new)?.rejected()?;
            precondition(
                "a valid request",
                portal.call(&agent, rotation(&agent, &new))?.accepted(),
            )
        },
    },
    Case {
        id: "rotate-sealed",
        basis: Public,
        rule: "SEAL-1",
        summary: "secrets are sealed to the new key after a rotation",
        check: |portal| {
            let agent = super::state::agent_with_document(portal)?;
            let new = rotate(portal, &agent)?;
            let response = portal.allowing_lag(
                |it| it.sync(&new),
                |it| it.accepted().is_err() || it.json["desired"].is_object(),
            )?;
            precondition("a sync with the new key", response.accepted())?;
            new.node.keys.open(&response.json["desired"], &SECRETS)
        },
    },
    Case {
        id: "rotate-overlap",
        basis: Project,
        rule: "OP-9",
        summary: "the old key works until the new one is used",
        check: |portal| {
            let agent = portal.new_agent()?;
            rotate(portal, &agent)?;
            portal.sync(&agent)?.accepted()
        },
    },
    Case {
        id: "rotate-retire",
        basis: Project,
        rule: "OP-9",
        summary: "the old key stops working once the new one is used",
        check: |portal| {
            let agent = portal.new_agent()?;
            super::revocation::fill_caches(portal, &agent)?;
            let new = rotate(portal, &agent)?;
            precondition("a sync with the new key", portal.sync(&new)?.accepted())?;
            portal.on_every_instance(|it| it.sync(&agent)?.error(401, "bad_signature"))
        },
    },
    Case {
        id: "rotate-repeat",
        basis: Project,
        rule: "OP-9",
        summary: "a repeated rotation returns the new key's ID",
        check: |portal| {
            let agent = portal.new_agent()?;
            let new = rotate(portal, &agent)?;
            for signer in [&agent, &new] {
                portal.call(signer, rotation(&agent, &new))?.field(
                    "/active_key_id",
                    &json!(new.node.keys.signing().public().key_id()),
                )?;
            }
            Ok(())
        },
    },
    Case {
        id: "rotate-proof",
        basis: Project,
        rule: "KEY-1",
        summary: "a rotation with a wrong proof is rejected",
        check: |portal| {
            let agent = portal.new_agent()?;
            let new = agent.with_other_keys();
            portal
                .call(&agent, rotation(&new, &new))?
                .error(400, "invalid_key")
        },
    },
    Case {
        id: "rotate-bad-key",
        basis: Project,
        rule: "KEY-1",
        summary: "a rotation to a weak or registered key is rejected",
        check: |portal| {
            let agent = portal.new_agent()?;
            let new = agent.with_other_keys();
            let other = portal.enrolled()?;
            let mut weak = rotation(&agent, &new);
            weak.body = weak.body.replace(
                &new.node.keys.sealing().public().to_string(),
                super::enrollment::WEAK_KEY,
            );
            portal.call(&agent, weak)?.error(400, "invalid_key")?;
            portal
                .call(&agent, rotation(&agent, &other))?
                .error(400, "invalid_key")
        },
    },
];

pub(super) fn rotation(old: &Agent, new: &Agent) -> Request {
    let new = new.node.keys;
    Request::rotation(new, new, [old.node.keys, new])
}

/// Registers new keys without using them.
fn rotate(portal: &mut Session, agent: &Agent) -> Check<Agent> {
    let new = agent.with_other_keys();
    precondition(
        "the rotation",
        portal.call(agent, rotation(agent, &new))?.accepted(),
    )
    .map(|()| new)
}
