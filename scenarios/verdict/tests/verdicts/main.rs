//! Tests of the verdicts on runs and capacity searches.

mod capacity;
mod evaluation;
mod trends;
