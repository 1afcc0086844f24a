//! Cases for the owners of secrets.

use std::collections::BTreeMap;

use fleet::content::{Findings, Owners, foreign_canary, is_join_token, join_tokens};
use results::run::Capability;
use scenario::ClearText;
use serde_json::{Value, json};

use super::Basis::Project;
use super::operations::sibling;
use super::session::Agent;
use super::state::{put_edited_document, sync_until};
use super::{Case, Check, Session, ensure, ensure_none, precondition, require, untested};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "secret-owners",
        basis: Project,
        rule: "SEAL-1",
        summary: "no field has another cluster's secret, or a secret in clear",
        check: secret_owners,
    },
    Case {
        id: "join-token",
        basis: Project,
        rule: "ENR-6",
        summary: "the servers of a cluster get the same join tokens",
        check: |portal| {
            let first = portal.enrolled()?;
            let second = sibling(portal, &first)?;
            let tokens = |mut agent: Agent| {
                join_tokens(&agent.node.keys.unseal(&mut agent.enrollment))
                    .ok_or_else(|| untested("a join token does not open"))
            };
            ensure(
                tokens(first)? == tokens(second)?,
                "the first server's k3s.token and k3s.agent_token",
                "other tokens for the second server",
            )
        },
    },
];

fn secret_owners(portal: &mut Session) -> Check {
    const EXPECTED: &str = "only the cluster's own secrets, sealed";
    portal.needs(Capability::Document)?;
    let first = portal.new_agent()?;
    let second = portal.node_with_same_name()?;
    require(
        second.token.cluster_id != first.node.token.cluster_id,
        "needs nodes in two clusters; omit --tokens so that --control creates them",
    )?;
    let second = precondition("enrollment", portal.enroll(second))?;

    let secret = ClearText::new(format!("canary-acme-key-of-{}", first.id));
    let documents = [
        put_edited_document(portal, &first, 7, |document| {
            document.addons[0]
                .secret_options
                .values_mut()
                .for_each(|option| option.clone_from(&secret));
        })?,
        put_edited_document(portal, &second, 7, |it| it.addons.clear())?,
    ];

    let owners = Owners::default();
    let mut messages = Vec::new();
    let mut first_owners = BTreeMap::new();
    for (agent, sent) in [&first, &second].into_iter().zip(&documents) {
        let cluster = &agent.node.token.cluster_id;
        for (endpoint, mut message) in [
            ("enroll", agent.enrollment.clone()),
            ("sync", sync_until(portal, agent, sent)?),
        ] {
            messages.push(json!({endpoint: message}));
            // Fields are named as in a run, so that one declaration serves both.
            let mut document = message
                .get_mut("desired")
                .map(Value::take)
                .unwrap_or_default();
            let mut secrets = agent.node.keys.unseal(&mut document);
            secrets.extend(agent.node.keys.unseal(&mut message));

            let declared = |field: &str| portal.declarations.shared_secret(field);
            let is_exclusive = |field: &str| {
                (endpoint == "sync" || is_join_token(field)) && declared(field).is_none()
            };
            for (field, text) in &secrets {
                if *first_owners.entry(text.clone()).or_insert(cluster) != cluster {
                    portal
                        .shared_secrets
                        .extend(declared(field).map(|it| it.name.clone()));
                }
            }

            ensure_none(
                EXPECTED,
                foreign_canary(&secrets, cluster)
                    .map(|(field, owner)| format!("{field} of cluster {owner}")),
            )?;
            ensure_none(
                EXPECTED,
                owners.claim(cluster, &secrets, is_exclusive, &mut Findings::default()),
            )?;
        }
    }

    ensure_none(
        EXPECTED,
        messages.iter().find_map(|it| owners.find_in_clear(it)),
    )
}
