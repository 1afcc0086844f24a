//! Tests of scenario files.

mod document_changes;
mod each_agent;
mod generated_tables;
mod parameters;
mod parsing;
mod populations;
mod response_checks;
mod schedule;
mod short_forms;
mod validation;
