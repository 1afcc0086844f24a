//! The reasons, known before the start, why a run cannot end in PASS.

use std::collections::BTreeMap;
use std::fmt;

use protocol::id::AgentVersion;
use protocol::pbx::operation::OperationKind;
use protocol::problem::ProblemCode;
use results::pluralize;
use results::population::Protocol;
use results::run::Unavailable;
use results::traffic::Gauge;

use crate::checks::invariants::PortalKind;
use crate::coverage::skip::selection::Skips;
use crate::expect::Limit;
use crate::expect::expectation::{Expectation, Expected};
use crate::expect::limit::Headcount;
use crate::fault::catalog::Fault;
use crate::fault::properties::ResponseChange;
use crate::format::form::leaf::duration_text;
use crate::scenario::validated::Scenario;
use crate::setup::portal::SiteSpec;
use crate::timeline::entry::{Action, ReleaseSpec, TimelineEntry};

/// The mean time between the syncs or check-ins of an agent, at tempo 1.
pub(crate) const INTERVAL_SECONDS: f64 = 30.0;

/// A statistical expectation that cannot be decided with so few agents.
#[derive(Debug, Clone, Copy)]
pub struct TooFewAgents<'a> {
    expectation: &'a Expectation,
    /// The agents that it is about.
    agents: u64,
    /// The smallest size of the whole fleet that would decide it.
    needed: u64,
}

impl TooFewAgents<'_> {
    pub fn advice(self) -> String {
        format!(
            "with {}, any peak could be random; pass --agents {} or more",
            pluralize(self.agents, "agent"),
            self.needed
        )
    }
}

impl fmt::Display for TooFewAgents<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expectation = self.expectation.text();
        write!(f, "too few agents: {expectation} ({})", self.advice())
    }
}

/// Each reason, with its remedy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Obstacles(Vec<String>);

impl Obstacles {
    pub fn reasons(&self) -> &[String] {
        &self.0
    }

    /// The lines with which a run starts. There are none if it can pass.
    pub fn announcement(&self) -> Vec<String> {
        let headline = match self.0.len() {
            0 => return Vec::new(),
            1 => "this run cannot end in PASS, for this reason:".to_owned(),
            count => format!("this run cannot end in PASS, for these {count} reasons:"),
        };
        [&[headline], &self.0[..]].concat()
    }
}

impl Scenario {
    /// Why a run against a target that lacks these capabilities cannot pass.
    pub fn obstacles(&self, portal: PortalKind, unavailable: &Unavailable) -> Obstacles {
        let skips = self.skips(unavailable);
        let mut reasons = skips.required();
        reasons.extend(self.too_few_agents().iter().map(ToString::to_string));
        reasons.extend(self.ineffective_settings(portal, skips));
        reasons.extend(self.unmeasurable_metrics(skips));
        // An external target may publish releases and queue operations by itself.
        if portal == PortalKind::Embedded {
            reasons.extend(self.no_data_warnings(portal));
            reasons.extend(self.impossible_expectations(skips));
        } else {
            reasons.extend(self.unexercised_invariants(skips));
        }
        Obstacles(reasons)
    }

    /// Describes the expectations that no step can make true at the embedded portal.
    fn impossible_expectations(&self, skips: Skips<'_, '_>) -> Vec<String> {
        let evaluated = self.expect.iter().filter(|expectation| {
            skips.expectation(expectation, true).is_none() && !self.is_declared(expectation)
        });
        let describe = |expectation: &Expectation| {
            let reason = self.impossibility(expectation)?;
            Some(format!("cannot pass: {} ({reason})", expectation.text()))
        };
        evaluated.filter_map(describe).collect()
    }

    fn unmeasurable_metrics(&self, skips: Skips<'_, '_>) -> Vec<String> {
        let expectations = self.expect.iter();
        let evaluated = expectations.filter(|it| skips.expectation(it, true).is_none());
        let describe = |expectation: &Expectation| {
            let reason = self.metric_obstacle(expectation)?;
            Some(format!("cannot pass: {} ({reason})", expectation.text()))
        };
        evaluated.filter_map(describe).collect()
    }

    /// Whether the declarations expect it to fail.
    pub fn is_declared(&self, expectation: &Expectation) -> bool {
        let names = expectation.names();
        self.spec
            .declarations
            .checks
            .iter()
            .any(|declared| names.contains(&declared.name))
    }

    pub fn too_few_agents<'a>(&'a self) -> Vec<TooFewAgents<'a>> {
        let shortage = |expectation: &'a Expectation| {
            let all = self.populations.iter();
            let populations = all.filter(|it| expectation.includes(&it.name));
            let agents: u64 = populations.clone().map(|population| population.count).sum();
            let rates = populations
                .map(|population| population.count as f64 / (INTERVAL_SECONDS * population.tempo));
            let needed = expectation
                .expected
                .agents_needed(agents, rates.sum(), self.window())?;
            Some(TooFewAgents {
                expectation,
                agents,
                needed: (needed * self.agents()).div_ceil(agents),
            })
        };
        let required = self
            .expect
            .iter()
            .filter(|expectation| !self.is_declared(expectation));
        required.filter_map(shortage).collect()
    }

    /// Why no step can make the expectation true at the embedded portal, with the remedy.
    pub fn impossibility(&self, expectation: &Expectation) -> Option<String> {
        if let Expected::Updated { to, limit } = &expectation.expected {
            let needs_update = !matches!(
                limit,
                Limit::AtMost(_)
                    | Limit::AtLeast(Headcount::Count(0))
                    | Limit::Exactly(Headcount::Count(0))
            );
            return self
                .missing_update(to, needs_update)
                .filter(|_| needs_update || !expectation.allow_empty);
        }
        if let Some(reason) = self.missing_reaction_version(expectation) {
            return Some(reason);
        }
        if let Some(reason) = self.unmeetable_deadline(expectation) {
            return Some(reason);
        }
        if let Some(reason) = self.unmatched_selector(expectation) {
            return Some(reason);
        }
        if expectation.allow_empty {
            return None;
        }
        match &expectation.expected {
            Expected::Operations { kind, .. } if !self.may_queue(Some(kind)) => Some(format!(
                "no step queues a `{kind}` operation; add an `operation` step"
            )),
            Expected::Results { .. } if !self.may_queue(None) => {
                Some("no step queues an operation; add an `operation` step".to_owned())
            }
            Expected::Convergence { .. }
            | Expected::Agents {
                state: Gauge::Converged,
                ..
            } if !self.has_documents() => Some(
                "there is no document; add `portal.document` or a `set_document` step".to_owned(),
            ),
            _ => None,
        }
    }

    /// Why the scenario gives no agent a version that the expectation selects.
    pub fn unmatched_selector(&self, expectation: &Expectation) -> Option<String> {
        let range = expectation.agent_version.as_ref()?;
        let has_versions = self.populations.iter().any(|population| {
            population.protocol == Protocol::Pbx && expectation.includes(&population.name)
        });
        if !has_versions {
            return Some(format!(
                "there are never any {range}, because check-in agents report no version; remove `agent_version`"
            ));
        }
        let first = self.starting_version();
        (!self.has_version_in(range)).then(|| format!(
            "there are never any {range}, because they start with {first} and no `release` step has such a version; change `agent_version`"
        ))
    }

    /// Describes the 426s after which no agent can update. A scenario may intend that.
    pub fn unpublished_releases(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for action in self.actions() {
            let Action::Inject(injection) = action else {
                continue;
            };
            let fault = &injection.rule.fault;
            if let Fault::Problem(problem) = fault
                && problem.code == ProblemCode::ProtocolTooOld
                && !self.releases().any(|release| demands(fault, release))
            {
                let release = problem.release.as_ref().map_or_else(
                    || "a newer release".to_owned(),
                    |name| format!("release {name}"),
                );
                let warning = format!(
                    "fault `{}` demands {release}, which no `release` step publishes, so its agents cannot update",
                    injection.rule.name
                );
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            }
        }
        warnings
    }

    /// Describes the `set_site` steps that leave every site as it is. A scenario may intend that.
    pub fn unchanged_sites(&self) -> Vec<String> {
        // After these, the timeline does not show which sites the Manager has.
        let hides_sites = |step: &TimelineEntry| match step.action {
            Action::SetSite { .. } => step.once.is_some(),
            Action::ResetPortal | Action::RestartPortal { with_data: false } => true,
            _ => false,
        };
        let populations = self.populations.iter().enumerate();
        let mut sites: BTreeMap<_, _> = populations
            .filter(|(_, population)| population.protocol == Protocol::CheckIn)
            .map(|(index, _)| (index, self.portal.site))
            .collect();

        let mut unchanged = Vec::new();
        for step in self.timeline.iter().take_while(|step| !hides_sites(step)) {
            let Action::SetSite { site, population } = step.action else {
                continue;
            };
            let mut has_changed = false;
            for (index, current) in &mut sites {
                if population.is_none_or(|only| only == *index) {
                    has_changed |= std::mem::replace(current, site) != site;
                }
            }
            if !has_changed && unchanged.iter().all(|(_, known)| *known != site) {
                unchanged.push((step.at, site));
            }
        }

        let describe = |(at, site): (_, SiteSpec)| {
            format!(
                "the `set_site` step at {} changes nothing, because its sites already have {}; to test a change, write `services = {}`",
                duration_text(at),
                site.text(),
                site.services
                    .checked_sub(1)
                    .filter(|fewer| *fewer > 0)
                    .unwrap_or(2)
            )
        };
        unchanged.into_iter().map(describe).collect()
    }

    /// Why no agent tries to update to `version`, or, if it `must_succeed`, why none stays with it.
    pub fn missing_update(&self, version: &AgentVersion, must_succeed: bool) -> Option<String> {
        if *version == self.first_agent_version() {
            return self.releases().next().is_none().then(|| {
                format!("agents start with version {version}, and no `release` step has another; expect a later version")
            });
        }
        let releases: Vec<_> = self
            .releases()
            .filter(|release| release.agent_version == *version)
            .collect();
        let is_named = self.actions().any(|action| match action {
            Action::SetDocument { document, .. } => document.agent_version == *version,
            Action::Operation(operation) => operation.kind == OperationKind::ClusterUpgrade,
            _ => false,
        });
        if releases.is_empty() {
            let may_be_demanded = self.has_fault(
                |fault| matches!(fault, Fault::Problem(it) if it.code == ProblemCode::ProtocolTooOld),
            );
            let next_step = if is_named || may_be_demanded {
                ""
            } else {
                ", and name it in a document"
            };
            return Some(format!(
                "no release has agent version {version}; publish one with a `release` step{next_step}"
            ));
        }
        if must_succeed && releases.iter().all(|release| release.defect.is_some()) {
            return Some(format!(
                "every release of agent version {version} has a `defect`; publish one without"
            ));
        }
        let is_demanded =
            self.has_fault(|fault| releases.iter().any(|release| demands(fault, release)));
        (!is_named && !is_demanded).then(|| {
            format!("nothing makes agents update to {version}; name it in a `set_document` step, or inject `protocol_too_old` with release {}", releases[0].version)
        })
    }

    /// Whether an operation of this kind, or else of any, can be queued.
    fn may_queue(&self, kind: Option<&OperationKind>) -> bool {
        let is_selected = |queued: &OperationKind| kind.is_none_or(|kind| kind == queued);
        self.actions().any(
            |action| matches!(action, Action::Operation(operation) if is_selected(&operation.kind)),
        ) || self.may_cause_operation(kind.is_none_or(|it| *it == OperationKind::AgentRotateKey))
    }

    /// Whether a fault can make the portal offer an operation that no step queues.
    pub(crate) fn may_cause_operation(&self, counts_rotations: bool) -> bool {
        self.has_fault(|fault| {
            // The portal rotates keys that appear to be old.
            let may_rotate = counts_rotations && fault.clock().is_some();
            may_rotate || fault.response_change() == ResponseChange::Operation
        })
    }

    pub fn has_documents(&self) -> bool {
        self.sets_document() || self.has_protocol(Protocol::CheckIn)
    }

    fn has_fault(&self, matches: impl Fn(&Fault) -> bool) -> bool {
        self.fault_rules()
            .iter()
            .any(|injection| matches(&injection.rule.fault))
    }
}

/// Whether the fault is a 426 that can name the release.
fn demands(fault: &Fault, release: &ReleaseSpec) -> bool {
    let Fault::Problem(problem) = fault else {
        return false;
    };
    problem.code == ProblemCode::ProtocolTooOld
        && problem
            .release
            .as_ref()
            .is_none_or(|name| *name == release.version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::run_spec::RunSpec;
    use crate::shipped::current::SHIPPED;

    const RELEASE: &str =
        "{ at = '10s', do.release = { version = '2026.12.1', agent_version = '1.5.0' } }";
    const DEMAND: &str =
        "{ at = '20s', do.inject = { name = 'old', fault.problem.code = 'protocol_too_old' } }";

    fn text(steps: &str, expectation: &str) -> String {
        format!(
            "name = 's'\nduration = '5m'\npopulation = [{{ name = 'n', count = 5 }}]\ntimeline = [{steps}]\nexpect = [{{ {expectation} }}]"
        )
    }

    fn reasons(scenario: &Scenario, portal: PortalKind) -> String {
        scenario
            .obstacles(portal, &Unavailable::new())
            .reasons()
            .join("\n")
    }

    #[test]
    fn impossible_expectations_are_rejected_only_by_the_strict_parser() {
        let updated = "updated = { to = '1.5.0', exactly = 'all' }";
        let defective = format!(
            "{}, {DEMAND}",
            RELEASE.replace("'1.5.0'", "'1.5.0', defect = 'other_hash'")
        );
        for (steps, expectation, expected) in [
            ("", updated, "publish one with a `release` step"),
            (
                "",
                "updated = { to = '1.5.0', exactly = 0 }",
                "publish one with a `release` step",
            ),
            (
                "",
                "updated = { to = '1.4.0', exactly = 'all' }",
                "expect a later version",
            ),
            (RELEASE, updated, "nothing makes agents update"),
            (&defective, updated, "has a `defect`"),
            ("", "results.once = 'all'", "add an `operation` step"),
            (
                "",
                "operations = { kind = 'node.drain', state = 'succeeded', exactly = 'all' }",
                "no step queues a `node.drain`",
            ),
            (
                "",
                "convergence = { share = 1, within = '1m' }",
                "there is no document",
            ),
            (
                "",
                "count = { outcome = 'ok', at_least = 1, agent_version.at_least = '1.5.0' }",
                "never any agents from version 1.5.0",
            ),
        ] {
            let text = text(steps, expectation);
            let error = Scenario::parse_strictly("s", &text, RunSpec::default())
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{expectation}: {error}");
            let scenario = Scenario::parse("s", &text).unwrap();
            assert!(
                reasons(&scenario, PortalKind::Embedded).contains(expected),
                "{expectation}"
            );
            assert_eq!(reasons(&scenario, PortalKind::Foreign), "", "{expectation}");
        }
    }

    #[test]
    fn possible_and_optional_expectations_are_not_obstacles() {
        let own = [
            text(
                &format!("{RELEASE}, {DEMAND}"),
                "updated = { to = '1.5.0', exactly = 'all' }",
            ),
            text(
                "",
                "updated = { to = '1.5.0', exactly = 0, allow_empty = true }",
            ),
            text("", "results = { once = 'all', allow_empty = true }"),
            // Even five agents are likely to stay below this limit.
            text("", "peak.at_most = 40"),
        ];
        for text in own
            .iter()
            .map(String::as_str)
            .chain(SHIPPED.iter().map(|shipped| shipped.text))
        {
            let scenario = Scenario::parse_strictly("s", text, RunSpec::default()).unwrap();
            assert_eq!(reasons(&scenario, PortalKind::Embedded), "", "{text}");
        }
    }

    #[test]
    fn a_peak_names_the_agents_that_it_needs() {
        let with = |agents| {
            let overrides = RunSpec {
                agents: Some(agents),
                ..RunSpec::default()
            };
            let scenario = Scenario::parse_with(
                "s",
                crate::shipped::current::find("portal-outage").unwrap().text,
                overrides,
            )
            .unwrap();
            reasons(&scenario, PortalKind::Embedded)
        };
        assert!(with(6).contains("pass --agents 10 or more"), "{}", with(6));
        assert_eq!(with(10), "");
    }
}
