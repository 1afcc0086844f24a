//! Methods with a released type of `scenario` in their signature.

use agent_core::time::Monotonic;
use scenario::Scenario;
use scenario::draft::Draft;
use scenario::fault::Injection;
use scenario::fault::rules::TooManyRules;

use crate::faults::NodeFaults;
use crate::simulation::schedule::Schedule;

impl NodeFaults {
    /// Activates a rule, replacing any rule of the same name.
    ///
    /// # Errors
    /// If there are too many rules.
    pub fn inject(&self, injection: Injection, now: Monotonic) -> Result<(), TooManyRules> {
        self.add_rule(injection.into(), now)
    }
}

impl Schedule {
    /// Generates a schedule for the populations and the initial document of `scenario`, whose file
    /// is `fleet`.
    pub fn new(seed: u64, scenario: &Scenario, fleet: &Draft) -> Self {
        Self::generate(seed, &scenario.outline(), fleet)
    }
}
