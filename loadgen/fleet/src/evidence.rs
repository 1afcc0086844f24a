//! Keeps the HTTP exchanges that explain a failure.
//!
//! A [`Capture`] is cheap to take and contains secrets. A [`Redactor`] turns the few that are needed into records without any. In a
//! run, each metrics collector has a [`Store`] of recent captures, and a violation refers to one by its [`Source`].

mod capture;
mod error_page;
mod excerpts;
mod offences;
mod pool;
mod public_values;
mod redactor;
mod store;

pub(crate) use self::capture::Capture;
pub(crate) use self::error_page::error_text;
pub(crate) use self::offences::{Offences, Source};
pub(crate) use self::pool::build_pool;
pub(crate) use self::redactor::Redactor;
pub(crate) use self::store::{Recording, Store, StoredCapture};
