//! Parses, validates and evaluates scenario files.
//!
//! A scenario defines agent populations, a timeline with [`fault`] rules, and expectations. The parser reports all errors at
//! once, with their positions. The same declarations generate the JSON Schema and the reference pages. The shipped scenarios
//! are embedded.
//!
//! To load and run a scenario from your own code, use the `load-test` crate. [`Scenario::parse`] keeps working, but rejects what later
//! releases have added, such as response checks and `k3s` faults.

pub mod capacity;
mod clock_jumps;
mod declarations;
#[expect(clippy::disallowed_types, reason = "defines the facades")]
mod deprecated;
mod diagnosis;
pub mod draft;
pub mod evaluation;
pub mod expect;
mod explanation;
mod failed_checks;
mod failures;
pub mod fault;
pub mod finding;
mod form;
#[doc(hidden)]
pub mod internal;
pub mod invariants;
mod no_enrollment;
pub mod node;
mod obstacles;
mod overload;
mod periods;
pub mod population;
pub mod portal;
mod raw;
pub mod reference;
mod response_checks;
pub mod scenario;
pub mod share;
pub mod shipped;
mod short_forms;
pub mod shrink;
pub mod skip;
pub mod timeline;
mod unused_settings;
pub mod validation;
mod version;
mod worst_failure;

#[expect(clippy::disallowed_types, reason = "released path")]
pub use expect::{Evidence, Expectation};
#[expect(clippy::disallowed_types, reason = "released path")]
pub use fault::{Fault, FaultRule, Profile};
pub use form::leaf::read_duration;
pub use invariants::{InvariantId, InvariantSet, PortalKind};
pub use node::{Cost, NodeModel, Spread};
pub use periods::FaultPeriod;
pub use population::{Arrival, Population, Stage};
pub use portal::{DocumentSpec, PortalSpec, SiteSpec};
#[expect(clippy::disallowed_types, reason = "released path")]
pub use scenario::{GeneratorLimits, Overrides, Scenario, schema};
pub use share::Share;
#[expect(clippy::disallowed_types, reason = "released path")]
pub use timeline::{Action, Condition, OperationSpec, ReleaseSpec, ServerSelector, TimelineEntry};
pub use validation::{ValidationError, ValidationErrors};

pub use crate::deprecated::in_root::*;
