//! Keeps the HTTP exchanges that explain a failure.
//!
//! A [`Capture`] is cheap to take and contains secrets. A [`Redactor`] turns the few that are needed into records without any.

mod capture;
mod public_values;
mod redactor;

pub(crate) use self::capture::Capture;
pub(crate) use self::redactor::Redactor;
