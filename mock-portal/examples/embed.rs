//! Embeds the mock portal in a test: `cargo run --example embed`.
//!
//! The client under test enrolls over HTTP, while the test injects a fault and inspects the portal
//! in process.

use std::error::Error;

use agent_drive::tls::{Trust, client_config};
use mock_portal::{Config, Server};
use portal_core::Settings;
use protocol::seal::SealingSecretKey;
use protocol::sign::SigningKey;
use serde_json::{Value, json};

#[expect(clippy::print_stdout, reason = "the example shows its results")]
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The portal listens on free loopback ports, so tests can run in parallel.
    let portal = Server::start(Config::new(Settings::of_seed(1))).await?;
    let node = serde_json::from_value(json!({"cluster_id": "c1", "node_name": "n1"}))?;
    let (created, _changes) = portal.control().make_tokens(&node)?;

    // Replace this with your own client.
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(client_config(&Trust::Only(Vec::new()))?)
        .no_proxy()
        .build()?;
    let request = json!({
        "protocol": 1,
        "token": created.tokens[0].token,
        "cluster_id": "c1",
        "node_name": "n1",
        "server_id": 42,
        "signing_key": SigningKey::from_seed([1; 32]).public(),
        "sealing_key": SealingSecretKey::from_seed([2; 32]).public(),
        "boot_image_sha256": "ab".repeat(32),
        "agent_version": "1.4.0",
        "arch": "amd64",
    });
    let url = format!("{}/enroll", portal.agents_url);
    let enroll = || client.post(&url).json(&request).send();

    // Fault rules have the same form as in scenario files (see `docs/faults.md`).
    let outage = json!({"name": "outage", "fault": {"problem": {"code": "internal"}}});
    portal.control().add_fault(&outage)?;
    portal.faults_changed();
    let response = enroll().await?;
    println!("during the outage: {}", response.status());
    assert_eq!(response.status(), 503);

    portal.control().clear_fault("outage")?;
    portal.faults_changed();
    let response = enroll().await?;
    println!("after the outage: {}", response.status());
    let enrolled: Value = response.error_for_status()?.json().await?;

    let agents = portal.control().agents(&Default::default())?.agents;
    assert_eq!(agents.len(), 1);
    assert_eq!(enrolled["agent_id"], agents[0].id.as_str());
    println!("enrolled as {}", agents[0].id);

    portal.shutdown().await;
    Ok(())
}

#[test]
fn example_runs() {
    main().unwrap();
}
