//! Cases for revocation.

use fleet::content::REVOCATION_SECONDS;
use results::run::Capability;

use super::Basis::{Project, Public};
use super::operations::{event, start_operation};
use super::rotation::rotation;
use super::session::Agent;
use super::state::manifest_request;
use super::{Case, Check, Session, precondition};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "revoked",
        basis: Public,
        rule: "ANS-4",
        summary: "a revoked agent gets 401",
        check: |portal| {
            let agent = revoked_agent(portal)?;
            let check = |portal: &mut Session| {
                portal.on_every_instance(|it| it.sync(&agent)?.unauthorized())
            };
            // The public description sets no time. `revoked-endpoints` checks this project's limit.
            check(portal).or_else(|first| {
                portal.wait(portal.max_lag.as_secs().saturating_sub(REVOCATION_SECONDS));
                check(portal).map_err(|_| first)
            })
        },
    },
    Case {
        id: "revoked-endpoints",
        basis: Project,
        rule: "ANS-4",
        summary: "a revoked agent is rejected at every endpoint",
        check: |portal| {
            portal.needs(Capability::Revoke)?;
            let (agent, id) = start_operation(portal)?;
            let (_, manifest) = manifest_request(portal, &agent)?;
            let requests = [
                manifest,
                event(portal, &id, 1, "started"),
                rotation(&agent, &agent.with_other_keys()),
            ];
            fill_caches(portal, &agent)?;
            revoke(portal, &agent)?;
            for request in requests {
                portal.on_every_instance(|it| it.call(&agent, request.clone())?.unauthorized())?;
            }
            Ok(())
        },
    },
];

/// Lets every instance see the agent before its state changes.
pub(super) fn fill_caches(portal: &mut Session, agent: &Agent) -> Check {
    precondition(
        "a valid sync",
        portal.on_every_instance(|it| it.sync(agent)?.accepted()),
    )
}

fn revoked_agent(portal: &mut Session) -> Check<Agent> {
    portal.needs(Capability::Revoke)?;
    let agent = portal.new_agent()?;
    fill_caches(portal, &agent)?;
    revoke(portal, &agent).map(|()| agent)
}

fn revoke(portal: &Session, agent: &Agent) -> Check {
    portal.control(async |adapter| {
        adapter
            .revoke(vec![agent.id.clone()])
            .await
            .pop()
            .map_or(Ok(()), Err)
    })?;
    portal.wait(REVOCATION_SECONDS);
    Ok(())
}
