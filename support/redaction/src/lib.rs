//! Finds known secrets in text, however they are escaped or encoded.
//!
//! Each program decides for itself which values are secret, and puts them into a [`SecretSet`].
//!
//! Not offered to other programs: anything here may change in any release.

mod decode;
mod patterns;
mod set;
mod words;

pub use self::decode::find_unescaped;
pub use self::patterns::Patterns;
pub use self::set::{REDACTED, SecretSet, VALUE_BYTES_MIN, replace_ranges};
pub use self::words::{SECRET_WORDS, has_secret_word};
