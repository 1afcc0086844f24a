//! The mock portal as an embeddable HTTP server.
//!
//! [`Server::start`] opens two listeners: the [`agent_api`] and the [`control_api`]. Decisions are
//! made by `portal-core`. This crate adds [`tls`], connection faults ([`wire`]), the request
//! [`journal`], persistence ([`store`]) and the [`openapi`] documents.
//!
//! Start a portal on free loopback ports and create an enrollment token:
//!
//! ```
//! use mock_portal::{Config, Server};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let portal = Server::start(Config::new(portal_core::Settings::of_seed(1))).await?;
//! let input = serde_json::from_str(r#"{"cluster_id": "c1", "node_name": "n1"}"#)?;
//! let (created, _changes) = portal.control().make_tokens(&input)?;
//! assert_eq!(created.tokens.len(), 1);
//! assert!(portal.agents_url.ends_with("/agent/v1"));
//! portal.shutdown().await;
//! # Ok(())
//! # }
//! ```

pub mod agent_api;
pub mod clock;
pub mod connection_gate;
pub mod control_api;
pub mod fault_log;
pub mod journal;
pub mod keys;
pub mod kubernetes;
pub mod latency;
pub mod node_services;
pub mod openapi;
mod proxy;
mod reset_gate;
pub mod serve;
mod server;
pub mod store;
pub mod strictness;
pub mod tap;
pub mod tls;
pub mod wire;

pub use proxy::Upstream;
pub use server::{Config, RunningServer, Server, StartError};
