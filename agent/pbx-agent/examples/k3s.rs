//! A mock of the k3s API and the cloud metadata service, for trying the agent without either.
//!
//! Run `cargo run --example k3s -- NODE ADDRESS:PORT > k3s.yaml`. The output is the node's
//! `/etc/rancher/k3s/k3s.yaml`, and the server ID is served at `http://ADDRESS:PORT/number`. All
//! state is in memory.

use std::io::Write as _;

use anyhow::Context as _;
use axum::routing::get;
use mock_portal::kubernetes::Kubernetes;
use tokio::net::TcpListener;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let (Some(node), Some(address)) = (args.next(), args.next()) else {
        anyhow::bail!(
            "expected the node's name and an address that the node can reach, such as: n1 10.0.0.1:6443"
        );
    };
    let listener = TcpListener::bind(&address).await.context(address)?;
    let server = listener.local_addr()?;
    writeln!(
        std::io::stdout().lock(),
        "apiVersion: v1\nkind: Config\ncurrent-context: it\nclusters:\n- name: it\n  cluster: {{server: 'http://{server}'}}\n\
         contexts:\n- name: it\n  context: {{cluster: it, user: it}}\nusers:\n- name: it\n  user: {{}}"
    )?;
    let server_id = get(async || "1");
    let router = Kubernetes::of(&node).router().route("/number", server_id);
    Ok(axum::serve(listener, router).await?)
}
