//! What is measured while a run is in progress. Nothing here decides whether a measurement is
//! acceptable.
//!
//! | Folder | Subject |
//! |---|---|
//! | `traffic` | Requests and responses |
//! | `population` | Agents and the fleet |
//! | `run` | The timeline, the generator and the target's own metrics |
//!
//! These modules may use `base`.

pub mod population;
pub mod run;
pub mod traffic;
