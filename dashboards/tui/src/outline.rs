//! What the dashboard knows about a run's scenario, other than its [faults](crate::Fault).

use std::collections::BTreeSet;

use results::Titles;

/// The parts of a scenario that snapshots do not contain.
#[derive(Debug, Clone, Default)]
pub struct Outline {
    pub titles: Titles,
    /// The indexes of the timeline steps that neither start nor end a fault, such as a new
    /// document.
    pub ordinary_steps: BTreeSet<usize>,
}
