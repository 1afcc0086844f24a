//! Formatting that several commands share.

pub(crate) use fleet::internal::quoted;
pub(crate) use record::internal::pluralize;
