//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

use crate::LogFormat;

pub(crate) mod in_root {
    pub use crate::StdoutError as Unwritten;
    #[deprecated(since = "0.2.0", note = "use `print_if_open`")]
    pub fn print_on(bytes: &[u8]) -> std::io::Result<bool> {
        crate::print_if_open(bytes)
    }
}

impl LogFormat {
    #[deprecated(since = "0.2.0", note = "use `as_str`")]
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}
