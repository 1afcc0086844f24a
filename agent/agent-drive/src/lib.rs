//! Runs an agent's state machine against real networks, clocks and files.
//!
//! [`Driver`] is the event loop. [`HttpPortal`] and [`HttpManager`] send its requests over a
//! [`transport::Transport`], which keeps one connection per agent and never retries. [`files`]
//! replaces files atomically, `meter` records request timings, and [`intercept`] lets a load test
//! inject faults.
//!
//! Start with a [`transport::Transport`] for the portal's URL, and give each agent one of its
//! connections:
//!
//! ```
//! use agent_drive::tls::{Trust, client_config};
//! use agent_drive::BaseUrl;
//! use agent_drive::transport::{Exchange, Settings, TimeoutMode, Transport};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # use std::io::{BufRead, BufReader, Write};
//! # let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
//! # let url = format!("http://{}", listener.local_addr()?);
//! # std::thread::spawn(move || {
//! #     let (mut stream, _) = listener.accept()?;
//! #     BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
//! #     stream.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n")
//! # });
//! let base = BaseUrl::parse(&url, &Default::default())?;
//! let transport = Transport::new(base, &client_config(&Trust::Only(Vec::new()))?, Settings::default())?;
//! let request = Exchange {
//!     method: http::Method::GET,
//!     path: "/",
//!     headers: Default::default(),
//!     body: Default::default(),
//!     timeout_mode: TimeoutMode::Whole,
//! };
//! // This server is unavailable. The agent, not the transport, decides when to retry.
//! let response = transport.connection().exchange(request, &mut ()).await?;
//! assert_eq!(response.status, 503);
//! # Ok(())
//! # }
//! ```

mod base_url;
pub mod client;
mod clock;
pub mod crash;
pub mod dns;
mod driver;
mod error_text;
mod failure;
pub mod files;
mod header_files;
mod http2;
mod http_manager;
mod http_portal;
pub mod intercept;
mod keep_alive;
mod meter;
mod observe;
pub mod own_process;
mod race;
pub mod secrets;
mod tcp;
pub mod tls;
pub mod transport;
mod tunnel;
pub mod unmeasured;

pub use crate::base_url::Host;
pub use crate::driver::log_event;
pub use crate::error_text::error_chain;
pub use base_url::{BaseUrl, InvalidUrl};
pub use clock::{NodeClock, SystemClock};
pub use driver::{Driver, ExitReason, World};
pub use failure::Failure;
pub use http_manager::HttpManager;
pub use http_portal::{DialectHeaders, HttpPortal, Signer};
pub use meter::{CallRecord, Meter};
pub use observe::Observer;
