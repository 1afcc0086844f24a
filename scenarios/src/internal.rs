//! The scenario model that this workspace's crates use. The public types of the same names are
//! facades over it.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::checks::declarations::parse_declarations;
pub use crate::checks::response_checks::{CheckedResponse, CompiledChecks, ResponseCheck};
pub use crate::coverage::obstacles::Obstacles;
pub use crate::coverage::skip::processes::{NodeUse, Processes, TEST_BUILDS};
pub use crate::coverage::skip::selection::Skips;
pub use crate::expect::expectation::{Expectation, Expected};
pub use crate::expect::metric::{Metric, MetricOutcome, Selector};
pub use crate::expect::outcomes::Outcomes;
pub use crate::fault::active::{ActiveRule, FaultRules, TriggeredFault};
pub use crate::fault::arguments::{InvalidArguments, RuleArguments};
pub use crate::fault::catalog::{Fault, K3s as K3sFault, Nginx as NginxFault};
pub use crate::fault::drops::Drops;
pub use crate::fault::properties::ResponseChange;
pub use crate::fault::rule::{FaultRule, Injection, When};
pub use crate::fault_family;
pub use crate::format::parameters::Parameters;
pub use crate::format::parameters::assignment::{Assignment, InvalidAssignment};
pub use crate::scenario::added_faults::InvalidChange;
pub use crate::scenario::changes::{FaultChange, Repetition};
pub use crate::scenario::load::{UnreadableScenario, load_differences};
pub use crate::scenario::ramp::{InvalidRamp, Ramp};
pub use crate::scenario::secret_labels::is_hidden_label;
pub use crate::scenario::short_duration::DurationAdvice;
pub use crate::scenario::tempo::{InvalidTempo, Tempo};
pub use crate::scenario::validated::{Adjustments, NoScalableExpectation, Scenario};
pub use crate::setup::version::VersionRange;
pub use crate::timeline::entry::{Action, Condition, RequestsCondition, TimelineEntry};

/// The `each_agent` expectation, and the monitor that follows one agent for it.
pub mod each_agent {
    pub use crate::expect::each_agent::{
        AgentMonitor, DocumentStatus, EachAgent, EndedRequest, Observation, Reaction,
        RequestContent, RequestPattern, Stage, Standing, StepDocument, StopCause, Subject, Timing,
        Trigger,
    };
}

/// The current version of each shipped scenario.
pub mod shipped {
    pub use crate::shipped::Shipped;
    pub use crate::shipped::current::{SHIPPED, find, shipped};
}
pub use crate::expect::metric::{LATEST_READ, LIMIT_RANGE_MIN};
