//! Parses, validates and evaluates scenario files.
//!
//! A scenario defines agent populations, a timeline with [`fault`] rules, and expectations. The parser reports all errors at
//! once, with their positions. The same declarations generate the JSON Schema and the reference pages. The shipped scenarios
//! are embedded.
//!
//! Start with [`Scenario::parse`], or with [`shipped::find`] for a shipped scenario:
//!
//! ```
//! use scenario::Scenario;
//!
//! let text = r#"
//!     name = "small"
//!     duration = "2m"
//!     population = [{ name = "nodes", count = 10 }]
//!     expect = [{ enrolled = { exactly = "all" } }]
//! "#;
//! let scenario = Scenario::parse("small.toml", text).unwrap();
//! assert_eq!(scenario.agents(), 10);
//! assert_eq!(scenario.expect[0].text(), "all agents are enrolled");
//!
//! let errors = Scenario::parse("small.toml", &text.replace("2m", "soon")).unwrap_err();
//! assert!(errors.to_string().starts_with("small.toml:3:"));
//! ```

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
pub mod shrink;
pub mod skip;
pub mod timeline;
pub mod validation;
mod version;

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
