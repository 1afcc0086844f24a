//! `mock-portal token`: creates enrollment tokens in a running portal.

use anyhow::anyhow;
use serde_json::json;

use super::cli::Token;
use super::client::Client;
use super::{Failure, print_json};

/// Creates tokens and prints each as one JSON line, the format that `loadgen run --tokens` reads.
pub(super) fn run(options: Token) -> Result<(), Failure> {
    let mut request = json!({
        "cluster_id": options.cluster,
        "node_name": options.node,
        "server_id": options.server_id,
        "boot_image_sha256": options.boot_image,
        "expires_in_seconds": options.expires_in,
        "count": options.count,
        "first": options.first,
        "servers_per_cluster": options.servers_per_cluster,
    });
    if let Some(fields) = request.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }

    let response = Client::new(options.lab)?.post("/tokens", &request)?;
    let tokens = response["tokens"]
        .as_array()
        .ok_or_else(|| anyhow!("--lab-url is not a control API: the response has no `tokens`"))?;
    for token in tokens {
        print_json(token)?;
    }
    Ok(())
}
