//! Wire types, signing and sealing for the portal and Manager protocols.
//!
//! [`pbx`] and [`checkin`] hold the messages, [`sign`] and [`seal`] the cryptography, [`verified`]
//! the signed release manifests, and [`json`] the strict parser. This crate does no I/O.
//! `docs/protocol.md` describes the protocol.
//!
//! Start with [`sign`]. Sign a request as an agent does, and verify it as a portal does:
//!
//! ```
//! use protocol::dialect::Dialect;
//! use protocol::hash::Sha256Hex;
//! use protocol::sign::{SigningKey, VerifyingKey, canonical};
//! use protocol::time::UnixSeconds;
//!
//! let key = SigningKey::from_seed([1; 32]);
//! let time = UnixSeconds::parse("1796000523").unwrap();
//! let bytes = canonical(&Dialect::default(), "POST", "/agent/v1/sync", time, &Sha256Hex::of(b"{}"));
//! let signature = key.sign(&bytes);
//!
//! let public = VerifyingKey::parse(&key.public()).unwrap();
//! assert!(public.verify(&bytes, &signature));
//! assert!(!public.verify(b"another request", &signature));
//! ```

pub mod checkin;
pub mod client;
pub mod dialect;
pub mod endpoint;
pub mod hash;
pub mod id;
pub mod json;
pub mod key_file;
pub mod label;
pub mod limits;
pub mod mutant;
pub mod outcome;
pub mod pbx;
pub mod problem;
pub mod seal;
pub mod sign;
mod string_enum;
pub mod text;
pub mod time;
pub mod verified;

pub use crate::string_enum::{StrVisitor, StringEnum, UnknownValue, deserialize_string};
