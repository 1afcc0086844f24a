//! Parses, validates and evaluates scenario files.
//!
//! A scenario defines agent populations, a timeline with [`fault`] rules, and expectations. The
//! parser reports all errors at once, with their positions. The same declarations generate the JSON
//! Schema and the reference pages. The shipped scenarios are embedded.
//!
//! To load and run a scenario from your own code, use the `load-test` crate. [`Scenario::parse`]
//! keeps working, but rejects what later releases have added, such as response checks and `k3s`
//! faults.

// The directories, from the file to the verdict:
//
// - These define a scenario, and may use each other: `format`, `setup`, `fault`, `timeline`,
//   `expect`, `checks`, `scenario`, `coverage` and `shipped`.
// - `evaluation` uses them to give a finished run its verdict.
// - `search` uses all of these.
//
// Code in this crate imports an item from its directory, not from the re-exports below.

mod checks;
mod coverage;
mod evaluation;
pub mod expect;
pub mod fault;
mod format;
mod scenario;
mod search;
mod setup;
pub mod shipped;
pub mod timeline;

pub use crate::checks::declarations::parse_declarations;
pub use crate::checks::response_checks::{CheckedResponse, CompiledChecks};
pub use crate::coverage::obstacles::Obstacles;
pub use crate::coverage::skip::processes::{NodeUse, TEST_BUILDS};
pub use crate::coverage::skip::selection::Skips;
pub use crate::format::form::syntax::BYTES_MAX;
pub use crate::format::parameters::Parameters;
pub use crate::format::parameters::assignment::{Assignment, InvalidAssignment};
pub use crate::scenario::added_faults::InvalidChange;
pub use crate::scenario::changes::{FaultChange, Repetition};
pub use crate::scenario::load::load_differences;
pub use crate::scenario::ramp::Ramp;
pub use crate::scenario::secret_labels::is_hidden_label;
pub use crate::scenario::short_duration::DurationAdvice;
pub use crate::scenario::tempo::Tempo;
pub use crate::scenario::validated::overrides::Adjustments;
pub use crate::scenario::validated::{NoScalableExpectation, Scenario};
pub use crate::setup::version::VersionRange;
pub use format::{draft, reference};
pub use search::{capacity, finding, shrink};

pub use crate::checks::invariants::{InvariantId, InvariantSet, PortalKind};
pub use crate::format::validation::{
    SourceLocation, ValidationError, ValidationErrors, describe_invisible,
};
pub use crate::setup::node::{Cost, NodeModel};
pub use crate::setup::population::{AGENTS_MAX, Arrival, Population, Stage};
pub use crate::setup::portal::{ClearText, DocumentSpec, PortalSpec, SiteSpec};
pub use crate::setup::share::Share;
pub use format::form::leaf::read_duration;
pub use scenario::{Overrides, schema};
