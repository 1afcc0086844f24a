//! Plays the API of a node's k3s, and its provider's metadata service, for whoever tries the agent where there is neither:
//! `cargo run --example k3s -- NODE ADDRESS:PORT > k3s.yaml`. What it prints is the node's `/etc/rancher/k3s/k3s.yaml`; the server's
//! number is at `http://ADDRESS:PORT/number`. It forgets everything when it ends.

#![expect(
    clippy::unwrap_used,
    reason = "a part of the tests of a node, which unwrap"
)]

#[expect(dead_code, reason = "tests of a node need more of it")]
#[path = "../tests/node/kubernetes.rs"]
mod kubernetes;

use std::io::Write as _;

use anyhow::Context as _;
use axum::routing::get;
use kubernetes::Kubernetes;
use tokio::net::TcpListener;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut words = std::env::args().skip(1);
    let (Some(node), Some(address)) = (words.next(), words.next()) else {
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
    let number = get(async || "1");
    let router = Kubernetes::of(&node).router().route("/number", number);
    Ok(axum::serve(listener, router).await?)
}
