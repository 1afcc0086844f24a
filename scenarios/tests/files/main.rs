//! Tests of scenario files, from parsing to the verdict.

mod evaluation;
mod parsing;
mod populations;
mod schedule;
mod trends;
mod validation;
