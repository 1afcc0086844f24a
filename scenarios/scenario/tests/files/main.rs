//! Tests of scenario files, from parsing to the verdict.

mod capacity;
mod document_changes;
mod each_agent;
mod evaluation;
mod invariants_page;
mod parameters;
mod parsing;
mod populations;
mod response_checks;
mod schedule;
mod short_forms;
mod trends;
mod validation;
