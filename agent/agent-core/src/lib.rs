//! The decision logic of both agents, as state machines without I/O, clocks or randomness of their
//! own.
//!
//! A driver passes inputs and the time to a [`machine::Machine`] and performs the actions it
//! returns, through the traits in [`port`]. The same engines run on a node, in a load test and in
//! virtual time. [`pbx`] implements the portal protocol and [`checkin`] the Manager protocol.
//! [`journal`] ensures that a step is stored before it runs, [`limits`] holds the timing constants,
//! and [`log_event`] the log events.
//!
//! Rule IDs such as ANS-8 are defined in `docs/rules.md`.
//!
//! Start with [`machine::Machine`]. A check-in agent first asks its driver to observe the host, and
//! then to send a request:
//!
//! ```
//! use agent_core::checkin::Agent;
//! use agent_core::checkin::facts::{BootFacts, Observation};
//! use agent_core::machine::{Action, Input, Machine};
//! use agent_core::seed::Seed;
//! use agent_core::time::{Monotonic, Now, Wall};
//! use protocol::checkin::{Group, SiteId};
//!
//! let now = Now { monotonic: Monotonic::from_ms(0), wall: Wall::from_unix_ms(1_796_000_000_000) };
//! let facts = BootFacts { site: SiteId(1), groups: vec![Group::Nginx], is_with_manager: false, ca_file: None, mail: Default::default() };
//! let mut agent = Agent::boot(Default::default(), facts, Seed(1), now);
//!
//! let mut requests = Vec::new();
//! while let Some(action) = agent.poll_action() {
//!     match action {
//!         Action::Observe(ticket) => agent.handle(Input::Observed(ticket, Observation::default()), now),
//!         Action::Call(_, call) => requests.push(call.request),
//!         _ => {}
//!     }
//! }
//! assert_eq!(requests.len(), 1);
//! ```

mod backoff;
pub mod checkin;
mod duties;
mod effect;
pub mod journal;
pub mod limits;
pub mod log_event;
pub mod machine;
pub mod pbx;
pub mod port;
mod reason;
pub mod seed;
mod severity;
pub mod time;
mod work;

pub use crate::duties::{Duties, DutyProblem};
