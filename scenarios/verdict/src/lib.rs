//! Decides how a run or a search has ended. It does no I/O.
//!
//! [`evaluate`] gives a finished run its verdict, and [`Ending`] covers the runs that have no
//! result to evaluate. Each turns typed data into problems, and the worst problem gives the exit
//! status. [`capacity`] searches for the largest fleet that passes, and [`shrink`] for the smallest
//! scenario that fails.

mod ending;
mod evaluation;
mod reasons;
mod search;
mod seeds;

pub use crate::ending::Ending;
pub use crate::evaluation::certain_overload::certain_overload;
pub use crate::evaluation::diagnosis::causes;
pub use crate::evaluation::rejection::is_decided_by_rejected_keys;
pub use crate::evaluation::wording::caption::caption_so_far;
pub use crate::evaluation::wording::quit::conclusion_after_quit;
pub use crate::evaluation::{evaluate, evaluate_with_caveats};
pub use crate::search::{capacity, finding, shrink};
pub use crate::seeds::SeedDecisions;
