//! Another cluster, whose document a fault can send to the agent.

use std::sync::Arc;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use portal_core::{PortalNow, TypedCall};
use protocol::hash::Sha256Hex;
use protocol::id::AgentVersion;
use protocol::pbx::call::Request;
use protocol::seal::SealingSecretKey;
use protocol::sign::SigningKey;
use protocol::time::{Timestamp, UnixSeconds};
use serde_json::{from_value, json};

use super::bench::Bench;
use crate::{Check, untested};

const CLUSTER: &str = "clu_neighbour";

pub(super) fn enroll(bench: &Bench, version: &AgentVersion) -> Check {
    let input =
        from_value(json!({"cluster_id": CLUSTER, "node_name": "neighbour"})).map_err(untested)?;
    let (made, _) = bench
        .portal
        .control()
        .make_tokens(&input)
        .map_err(untested)?;
    let key = SigningKey::from_seed([1; 32]).public();
    let request = json!({
        "protocol": 1, "token": made.tokens[0].token.expose(), "cluster_id": CLUSTER, "node_name": input.node_name,
        "server_id": 43, "signing_key": key, "sealing_key": SealingSecretKey::from_seed([2; 32]).public(),
        "boot_image_sha256": Sha256Hex::of(b""), "agent_version": version, "arch": "amd64",
    });
    let call = TypedCall {
        agent: None,
        key,
        at: UnixSeconds(0),
        fingerprint: [0; 16],
        request: Request::Enroll(Arc::new(from_value(request).map_err(untested)?)),
    };
    let portal = &bench.portal.portal;
    let wall = Timestamp::from_unix_ms(SystemClock::start().now().wall.unix_ms());
    let monotonic_ms = portal.latest_monotonic_ms(wall);
    portal.respond_typed(call, PortalNow { wall, monotonic_ms });
    let manifest = bench.new_release(version)?;
    bench.publish(&manifest)?;
    bench
        .set_document(&input.cluster_id, &manifest, false)
        .map(drop)
}
