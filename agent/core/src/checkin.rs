//! The agent of the check-in protocol: a program that is started every 30 seconds, asks its Manager once what its host should
//! serve, makes it so, says how it went, and ends.
//!
//! | Module | What it decides |
//! |---|---|
//! | `pass` | what a run does next: check in, bring everything into force, check in again, leave |
//! | `apply` | the way of one service to its configuration, and the way back |
//! | [`services`] | which services there are, and what each of them is tested and loaded with |
//! | [`nginx`], [`dnsmasq`], [`mail`] | what stands in their files |
//! | [`mailboxes`] | which mailboxes go |
//! | [`values`] | what a value of the Manager may be made of |
//! | [`volumes`] | where a directory may be made |
//! | [`durable`], [`facts`], [`task`], [`note`] | what is kept, what is found, what is asked of the host, what is worth knowing |
//!
//! Nothing is compared with what it was: each run makes everything out of the last snapshot, and whatever is not like that on the
//! host is work. So a change, a certificate that came later, a file that somebody has edited and an apply that was cut off are one
//! case.

mod apply;
pub mod dnsmasq;
pub mod durable;
pub mod facts;
mod field;
pub mod mail;
pub mod mailboxes;
pub mod nginx;
pub mod note;
mod pass;
pub mod services;
pub mod task;
pub mod values;
pub mod volumes;

pub use pass::{Agent, against, report};
