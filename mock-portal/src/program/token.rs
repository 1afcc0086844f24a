//! `mock-portal token`: creates enrollment tokens in a running portal.

use anyhow::anyhow;
use serde_json::{Map, Value, json};

use super::cli::Token;
use super::client::Client;
use super::{Failure, print_json};

/// Creates tokens and prints each as one JSON line, the format that `loadgen run --tokens` reads.
pub(super) fn run(options: Token) -> Result<(), Failure> {
    let mut request = Map::new();
    let mut put = |name: &str, value: Option<Value>| {
        value.map(|value| request.insert(name.to_owned(), value))
    };
    put("cluster_id", Some(json!(options.cluster)));
    put("node_name", Some(json!(options.node)));
    put("server_id", options.server_id.map(Value::from));
    put(
        "boot_image_sha256",
        options.boot_image.map(|hash| json!(hash)),
    );
    put("expires_in_seconds", options.expires_in.map(Value::from));
    put("count", options.count.map(Value::from));
    put("first", options.first.map(Value::from));
    put(
        "servers_per_cluster",
        options.servers_per_cluster.map(Value::from),
    );

    let response = Client::new(options.lab)?.post("/tokens", &request)?;
    let tokens = response["tokens"]
        .as_array()
        .ok_or_else(|| anyhow!("--lab-url is not a control API: the response has no `tokens`"))?;
    for token in tokens {
        print_json(token)?;
    }
    Ok(())
}
