//! Parses and validates scenario files.
//!
//! A scenario defines agent populations, a timeline with [`fault`] rules, and expectations. The
//! parser reports all errors at once, with their positions. The same declarations generate the JSON
//! Schema and the reference pages. The shipped scenarios are embedded.
//!
//! To load and run a scenario from your own code, use the `load-test` crate.

mod checks;
mod coverage;
pub mod expect;
pub mod fault;
mod format;
mod scenario;
mod setup;
pub mod shipped;
pub mod timeline;

pub use crate::checks::declarations::parse_declarations;
pub use crate::checks::response_checks::{CheckedResponse, CompiledChecks, ResponseCheck};
pub use crate::coverage::clock_jumps::PrematureJump;
pub use crate::coverage::obstacles::{Obstacles, TooFewAgents};
pub use crate::coverage::skip::processes::{NodeUse, TEST_BUILDS};
pub use crate::coverage::skip::selection::{Skip, Skips};
pub use crate::coverage::unused_settings::{UnusedSetting, describe_empty_step};
pub use crate::format::form::syntax::BYTES_MAX;
pub use crate::format::form::time::Relative;
pub use crate::format::parameters::Parameters;
pub use crate::format::parameters::assignment::{Assignment, InvalidAssignment};
pub use crate::scenario::added_faults::InvalidChange;
pub use crate::scenario::changes::{FaultChange, Repetition};
pub use crate::scenario::load::load_differences;
pub use crate::scenario::ramp::Ramp;
pub use crate::scenario::run_spec::RunSpec;
pub use crate::scenario::secret_labels::is_hidden_label;
pub use crate::scenario::short_duration::DurationAdvice;
pub use crate::scenario::tempo::Tempo;
pub use crate::scenario::validated::{NoScalableExpectation, Scenario};
pub use crate::setup::version::VersionRange;
pub use format::{draft, reference};

pub use crate::checks::invariants::{
    InvariantId, InvariantSet, PortalKind, UncheckedInvariant, UncheckedInvariants,
};
pub use crate::format::validation::{
    SourceLocation, ValidationError, ValidationErrors, describe_invisible,
};
pub use crate::setup::node::{Cost, NodeModel, Spread};
pub use crate::setup::population::{AGENTS_MAX, Arrival, Population, Stage};
pub use crate::setup::portal::{ClearText, DocumentSpec, PortalSpec, SiteSpec};
pub use crate::setup::share::Share;
pub use format::form::leaf::read_duration;
pub use scenario::schema;
