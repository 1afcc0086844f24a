//! The text of a scenario file: reading it, editing it, reporting its errors and documenting its
//! keys.
//!
//! - `form`: the macros and the reader that declare a value's syntax and its JSON Schema.
//! - `raw`: the file's tables, before validation across fields.
//! - `parameters`: the `[parameters]` table, whose values are filled in first.
//! - `short_forms`: the abbreviations, which are expanded before the file is parsed.
//! - `validation`: the errors, with their positions and suggestions.
//! - `draft`: an editable file, for commands that write scenarios.
//! - `reference`: the generated reference pages.
//!
//! The meaning of a value belongs beside its type. The declarations name those types, so this
//! directory may use the others that define a scenario. It uses neither `evaluation` nor `search`.

pub mod draft;
pub(crate) mod form;
pub(crate) mod parameters;
pub(crate) mod raw;
pub mod reference;
pub(crate) mod short_forms;
pub(crate) mod validation;
