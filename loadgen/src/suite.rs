//! Suites: several runs with one verdict, one exit code and one report.
//!
//! `run`, `sim` and `check` act on a suite if the command line has several scenarios, a directory
//! or `--each`. Every run is loaded and validated before the first one starts. Each then takes the
//! same path as a single run, in this process, and only its verdict stays in memory.
//!
//! - `arguments`: the options, and whether they describe a suite.
//! - `sources`: finds and reads the scenario files.
//! - `plan`: makes a run for each scenario and combination of values; `names` names them.
//! - `earlier`: finds the results that `--only-failed` keeps.
//! - `live` and `virtual_time`: perform the runs.
//! - `outcome`: what remains of a finished run.
//! - `ledger`: the suite's directory, rows and last line.

mod arguments;
mod earlier;
mod ledger;
pub(crate) mod live;
mod names;
mod outcome;
mod plan;
pub(crate) mod sources;
pub(crate) mod virtual_time;

pub(crate) use self::arguments::{MoreScenarios, SuiteArgs};
