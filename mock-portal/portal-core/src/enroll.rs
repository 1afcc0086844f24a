//! `POST /enroll`, from the key checks onwards: exchanges a token for an identity (ENR-4, ENR-10
//! and the last steps of SIGN-6).

use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, EnrollmentToken, ManifestName, NodeName, ServerId};
use protocol::mutant;
use protocol::pbx::enroll::{EnrollRequest, EnrollResponse, FirstManifest, K3sBootstrap};
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::clock::PortalInstant;
use crate::hetzner::Hetzner;
use crate::identities::{Agent, Enrollment, KeyPair, KeyRegistry, parse_strong_keys};
use crate::releases::Releases;
use crate::response::Rejection;
use crate::seals::Sealer;
use crate::state::{Change, Cluster, ShardState, Transaction};

/// A stored enrollment token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) bound: TokenBinding,
    pub(crate) used_by: Option<AgentId>,
}

/// The constraints that an enrollment token is bound to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TokenBinding {
    pub cluster: ClusterId,
    pub node_name: NodeName,
    /// `None` accepts the first server that uses the token.
    pub server_id: Option<ServerId>,
    /// `None` accepts any boot image.
    pub boot_image_sha256: Option<Sha256Hex>,
    /// The deadline for the first use. `None` never expires.
    pub expires_at: Option<Timestamp>,
}

/// The key under which a token is stored.
pub(crate) fn hash_token(token: &EnrollmentToken) -> Sha256Hex {
    Sha256Hex::of(token.expose().as_bytes())
}

/// Shared state that an enrollment reads but does not change.
#[derive(Clone, Copy)]
pub(crate) struct EnrollContext<'a> {
    pub(crate) releases: &'a Releases,
    pub(crate) hetzner: &'a Hetzner,
}

/// Always false, except in two mutants that reject a fleet for enrolling too fast or too late.
fn is_full(state: &ShardState, now: PortalInstant) -> bool {
    let enrolled_this_second =
        |agent: &&Agent| agent.enrollment.at.unix_seconds() == now.time.unix_seconds();
    if mutant!("turns-a-crowd-away") {
        return state.agents.values().filter(enrolled_this_second).count() >= 6;
    }
    mutant!("closes-after-two-minutes") && now.monotonic_ms > 120_000
}

/// Compares the Hetzner API's record of the server with the token's cluster and node name.
fn check_server(
    hetzner: &Hetzner,
    request: &EnrollRequest,
    binding: &TokenBinding,
) -> Result<(), Box<Rejection>> {
    let server = request.server_id;
    let Some(record) = hetzner.record(server) else {
        return Ok(());
    };
    if !record.reachable {
        return Err(Rejection::new(
            ProblemCode::Internal,
            "ENR-4",
            format!("the Hetzner API's record of server {server}"),
            "no response; try again later",
        ));
    }

    let cluster = binding.cluster.as_str();
    let node = binding.node_name.as_str();
    let label = record.label.as_deref().unwrap_or(cluster);
    let name = record.name.as_deref().unwrap_or(node);
    if label == cluster && name == node {
        return Ok(());
    }
    Err(Rejection::new(
        ProblemCode::ServerMismatch,
        "ENR-4",
        format!("server {server} with label {cluster:?} and name {node:?} at the Hetzner API"),
        format!("one with label {label:?} and name {name:?}"),
    ))
}

/// Runs the enrollment checks in the order of SIGN-6. State changes only after all of them pass.
pub(crate) fn enroll(
    tx: &mut Transaction<'_>,
    registry: &mut KeyRegistry,
    context: EnrollContext<'_>,
    sealer: &mut Sealer,
    request: &EnrollRequest,
    now: PortalInstant,
) -> Result<(AgentId, EnrollResponse), Box<Rejection>> {
    let (signing, sealing) = parse_strong_keys(&request.signing_key, &request.sealing_key)?;

    let token_hash = hash_token(&request.token);
    let token = tx.state().tokens.get(&token_hash);
    let Some(token) = token.filter(|_| !is_full(tx.state(), now)) else {
        return Err(Rejection::new(
            ProblemCode::InvalidToken,
            "ENR-4",
            "a token issued by this portal",
            "another",
        ));
    };

    let binding = &token.bound;
    if (&request.cluster_id, &request.node_name) != (&binding.cluster, &binding.node_name) {
        let expected = format!(
            "cluster {} and node {}, which the token is for",
            binding.cluster, binding.node_name
        );
        let actual = format!(
            "cluster {} and node {}",
            request.cluster_id, request.node_name
        );
        return Err(Rejection::new(
            ProblemCode::ServerMismatch,
            "ENR-4",
            expected,
            actual,
        ));
    }

    if let Some(agent_id) = token
        .used_by
        .as_ref()
        .filter(|_| !mutant!("forgets-whom-it-enrolled"))
    {
        return repeat_enrollment(tx, agent_id, request, now);
    }

    if let Some(expires_at) = binding
        .expires_at
        .filter(|expires_at| now.time >= *expires_at)
    {
        let expected = format!("a token before it expires, at {expires_at}");
        return Err(Rejection::new(
            ProblemCode::TokenExpired,
            "ENR-4",
            expected,
            format!("a request at {}", now.time),
        ));
    }
    if let Some(server_id) = binding
        .server_id
        .filter(|server_id| *server_id != request.server_id)
    {
        let expected = format!("server {server_id}, which the token is for");
        return Err(Rejection::new(
            ProblemCode::ServerMismatch,
            "ENR-4",
            expected,
            format!("server {}", request.server_id),
        ));
    }

    if let Some(owner) = registry.owner_of_signing(&request.signing_key) {
        let actual = format!("the signing key of agent {owner}");
        return Err(Rejection::new(
            ProblemCode::Conflict,
            "SIGN-6",
            "a signing key that no agent has registered",
            actual,
        ));
    }
    check_server(context.hetzner, request, binding)?;
    if let Some(image) = binding
        .boot_image_sha256
        .filter(|image| *image != request.boot_image_sha256 && !mutant!("takes-any-image"))
    {
        let expected = format!("boot image {image}, which the token is for");
        let actual = format!("boot image {}", request.boot_image_sha256);
        return Err(Rejection::new(
            ProblemCode::ImageMismatch,
            "ENR-4",
            expected,
            actual,
        ));
    }

    let binding = binding.clone();
    let Some(cluster) = tx.state().clusters.get(&binding.cluster) else {
        return Err(Rejection::new(
            ProblemCode::Internal,
            "KEY-4",
            "the token's cluster",
            "no cluster with that ID",
        ));
    };

    let keys = KeyPair {
        signing,
        sealing,
        registered_at: now.time,
        replaces: None,
    };
    let first = cluster
        .agents
        .first()
        .filter(|_| mutant!("gives-one-identity-to-two"));
    let agent_id = first
        .cloned()
        .unwrap_or_else(|| sealer.mint_agent(tx.state()));

    let response = enroll_response(
        cluster,
        &binding.cluster,
        &agent_id,
        &keys,
        context.releases,
        sealer,
        now,
    );

    let enrollment = Enrollment {
        at: now.time,
        server_id: request.server_id,
        keys,
        agent_version: request.agent_version.clone(),
        arch: request.arch,
        answer: Arc::new(response.clone()),
    };
    tx.apply_with_keys(
        Change::Enrolled {
            token: token_hash,
            agent: agent_id.clone(),
            enrollment: Box::new(enrollment),
        },
        registry,
    );
    Ok((agent_id, response))
}

/// Handles a token that was already used (ENR-10). The same keys and server get the original
/// response, even after the token has expired. Other senders and revoked agents are rejected.
fn repeat_enrollment(
    tx: &Transaction<'_>,
    agent_id: &AgentId,
    request: &EnrollRequest,
    now: PortalInstant,
) -> Result<(AgentId, EnrollResponse), Box<Rejection>> {
    let token_used = |actual| {
        Rejection::new(
            ProblemCode::TokenUsed,
            "ENR-10",
            "the keys and the server that the token was used with",
            actual,
        )
    };
    let agent = tx
        .agent(agent_id)
        .ok_or_else(|| token_used("a deleted agent"))?;
    let original = &agent.enrollment;
    if agent.is_revoked() {
        return Err(token_used("the token of a revoked agent"));
    }
    if (original.keys.signing.public(), original.keys.sealing)
        != (request.signing_key, request.sealing_key)
    {
        return Err(token_used("other keys"));
    }
    if original.server_id != request.server_id {
        return Err(token_used("another server"));
    }
    Ok((
        agent_id.clone(),
        EnrollResponse {
            portal_time: now.time,
            ..EnrollResponse::clone(&original.answer)
        },
    ))
}

/// Builds the enrollment response. The release and secrets come from the cluster's document, if
/// there is one.
fn enroll_response(
    cluster: &Cluster,
    cluster_id: &ClusterId,
    agent_id: &AgentId,
    keys: &KeyPair,
    releases: &Releases,
    sealer: &mut Sealer,
    now: PortalInstant,
) -> EnrollResponse {
    let document = cluster.document.as_ref().map(|document| &document.input);
    let mut seal = |secret: &_| sealer.seal(&keys.sealing, secret);
    let k3s = K3sBootstrap {
        config: k3s_config(),
        token: seal(&cluster.secrets.k3s_token),
        agent_token: seal(&cluster.secrets.k3s_agent_token),
    };
    let secrets = match &cluster.document {
        Some(document) => {
            let (_raw, secrets) = sealer.seal_document(agent_id, &keys.sealing, document);
            secrets
        }
        None => cluster.secrets.bootstrap.seal(&mut seal),
    };
    EnrollResponse {
        agent_id: agent_id.clone(),
        portal_time: now.time,
        release: document.map_or_else(|| releases.latest().clone(), |input| input.release.clone()),
        k3s,
        secrets,
        host: document.map(|input| input.host.clone()),
        manifests: vec![FirstManifest {
            name: ManifestName::new("pbx-hcloud-ccm.yaml").expect("the manifest name is valid"),
            content: format!(
                "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata:\n  name: hcloud-ccm\n  namespace: kube-system\n  \
                 labels:\n    pbx.io/managed: \"true\"\nspec:\n  chart: hcloud-cloud-controller-manager\n  \
                 targetNamespace: kube-system\n  set:\n    clusterID: {cluster_id}\n"
            ),
        }],
    }
}

/// The k3s configuration for a cluster's first server, with snapshots in the bucket that the Secret
/// names (FILE-17).
fn k3s_config() -> Map<String, Value> {
    let fields = [
        ("cluster-init", Value::Bool(true)),
        ("etcd-s3", Value::Bool(true)),
        ("etcd-s3-config-secret", Value::from("pbx-etcd-s3")),
    ];
    fields
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
