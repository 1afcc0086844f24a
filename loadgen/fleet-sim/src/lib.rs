//! Simulated nodes, and a deterministic simulation of whole fleets in virtual time.
//!
//! [`host`] and [`cluster`] model a server and its Kubernetes API, for live and virtual runs alike.
//! [`simulation`] connects agents and a portal without I/O, so a seed always gives the same run.
//! [`invariants`] checks the rules that must hold in every run.
//!
//! Start with [`simulation::Simulation`]. To run a scenario file, use the `load-test` crate
//! instead.
//!
//! ```
//! use agent_core::port::Unwatched;
//! use agent_core::time::Monotonic;
//! use fleet_sim::simulation::{Nodes, Settings, Simulation};
//!
//! let settings = Settings::new(1);
//! let portal = settings.portal();
//! let mut simulation = Simulation::<Vec<Unwatched>>::new(settings, portal);
//! let agents = Nodes::new(3).add_to(&mut simulation, |_, _| Unwatched).unwrap();
//!
//! simulation.run_until(Monotonic::from_ms(120_000)).unwrap();
//! assert_eq!(agents.filter(|agent| simulation.durable(*agent).identity.is_some()).count(), 3);
//! ```

pub mod addons;
pub mod boxes;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod faults;
pub mod host;
pub mod invariants;
pub mod sealing;
pub mod signing;
pub mod simulation;
pub mod site;
mod trace;
