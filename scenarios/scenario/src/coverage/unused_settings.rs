//! Settings that never take effect. Like a fault that never triggers, each of them prevents a PASS.
//!
//! Most are known before the start. Whether an operation step ran or failed, and whether a
//! defective release was installed, shows only in the result.

use std::fmt;

use protocol::client::HttpClient;
use protocol::pbx::operation::{OperationKind, Step};
use results::population::{NodeEffects, Protocol, StepTasks};
use results::run::StepStatus;
use results::{RunResult, pluralize};

use crate::checks::invariants::PortalKind;
use crate::coverage::skip::selection::Skips;
use crate::scenario::validated::Scenario;
use crate::setup::node::why_not_simulated;
use crate::setup::population::Population;
use crate::setup::portal::SiteSpec;
use crate::setup::share::Share;
use crate::timeline::entry::{Action, ReleaseSpec};

/// A setting that has no effect.
#[derive(Debug, Clone)]
pub struct UnusedSetting {
    /// Such as ``"`crash_share` of population `nodes`"``.
    name: String,
    /// The cause, and then the remedy.
    reason: String,
}

impl UnusedSetting {
    fn in_population(key: &str, population: &Population, reason: String) -> Self {
        Self {
            name: format!("`{key}` of population `{}`", population.name),
            reason,
        }
    }

    fn defect_of(release: &ReleaseSpec, reason: String) -> Self {
        Self {
            name: format!("the `defect` of release {}", release.version),
            reason,
        }
    }
}

impl fmt::Display for UnusedSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has no effect: {}", self.name, self.reason)
    }
}

/// The settings for which a population has too few agents.
struct SettingsForLargerFleet {
    /// Those that have an effect at the file's own size, which `--agents` has changed.
    lost_by_scaling: Vec<UnusedSetting>,
    never_effective: Vec<UnusedSetting>,
}

/// An entry of `step_cost` or `failure_share`.
#[derive(Clone, Copy)]
struct StepSetting<'a> {
    population: &'a Population,
    step: Step,
    kind: StepSettingKind,
}

#[derive(Clone, Copy)]
enum StepSettingKind {
    Cost,
    FailureShare,
}

impl StepSetting<'_> {
    fn unused(self, reason: String) -> UnusedSetting {
        let table = match self.kind {
            StepSettingKind::Cost => "step_cost",
            StepSettingKind::FailureShare => "failure_share",
        };
        let key = format!("{table}.{}", self.step);
        UnusedSetting::in_population(&key, self.population, reason)
    }

    fn took_effect(self, tasks: StepTasks) -> bool {
        match self.kind {
            StepSettingKind::Cost => tasks.started > 0,
            StepSettingKind::FailureShare => tasks.failed > 0,
        }
    }

    /// Whether the action queues an operation with this step for this population.
    fn is_queued_by(self, action: &Action) -> bool {
        matches!(action, Action::Operation(operation)
            if operation.is_for(self.population) && operation.kind.steps().contains(&self.step))
    }
}

impl Scenario {
    /// Describes the settings and the shares of steps that are certain to have no effect.
    pub(crate) fn ineffective_settings(
        &self,
        portal: PortalKind,
        skips: Skips<'_, '_>,
    ) -> Vec<String> {
        let mut unused = self.inapplicable_settings();
        for setting in self.step_settings() {
            let reason = self.why_step_never_runs(setting, portal);
            unused.extend(reason.map(|it| setting.unused(it)));
        }
        // An external target may demand a release by itself.
        if portal == PortalKind::Embedded {
            for release in self.releases().filter(|it| it.defect.is_some()) {
                let reason = self.missing_update(&release.agent_version, false);
                unused.extend(reason.map(|it| UnusedSetting::defect_of(release, it)));
            }
        }
        let mut messages: Vec<String> = unused.iter().map(ToString::to_string).collect();
        for (entry, text) in self.timeline.iter().zip(self.step_texts()) {
            if skips.step(&entry.action).is_none() && self.selects_nothing(&entry.action) {
                let message = describe_empty_step(&text);
                if !messages.contains(&message) {
                    messages.push(message);
                }
            }
        }
        messages
    }

    /// The settings that had no effect in a run.
    pub fn unused_settings(
        &self,
        portal: PortalKind,
        result: &RunResult,
        effects: &NodeEffects,
    ) -> Vec<UnusedSetting> {
        let mut unused = self.inapplicable_settings();
        // Another reason already prevents a PASS, and the rest of the run might have used the
        // settings.
        let ended_early = result.interrupted || result.stopped.is_some();
        if !ended_early {
            for setting in self.step_settings() {
                let reason = self.why_step_was_spared(setting, portal, result, effects);
                unused.extend(reason.map(|it| setting.unused(it)));
            }
            unused.extend(self.untried_defects(result, effects));
        }
        unused
    }

    /// The settings without effect that only qualify a PASS, because the command line
    /// caused that.
    pub fn waived_settings(&self) -> Vec<UnusedSetting> {
        let mut unused = self.settings_for_larger_fleet().lost_by_scaling;
        let populations = self.populations.iter();
        for population in populations.filter(|it| self.processes.populations.contains(&it.name)) {
            for key in cost_keys(population) {
                let reason = "agent processes take their own time".to_owned();
                unused.push(UnusedSetting::in_population(key, population, reason));
            }
            if self.client_of(population) == HttpClient::Go {
                unused.push(UnusedSetting {
                    name: format!(
                        "{} for population `{}`",
                        self.go_client_setting(),
                        population.name
                    ),
                    reason: "agent processes use their own HTTP client".to_owned(),
                });
            }
        }
        unused
    }

    fn settings_for_larger_fleet(&self) -> SettingsForLargerFleet {
        let of_fleet = |scenario: &Self| -> Vec<UnusedSetting> {
            let populations = scenario.populations.iter();
            populations.flat_map(settings_for_more_agents).collect()
        };
        let unused = of_fleet(self);

        let mut spec = self.spec.clone();
        let is_scaled = spec.agents.take().is_some();
        let at_own_size = if is_scaled && !unused.is_empty() {
            self.reparsed(spec).as_ref().map(of_fleet)
        } else {
            None
        };

        let (lost_by_scaling, never_effective) = unused.into_iter().partition(|setting| {
            at_own_size
                .as_ref()
                .is_some_and(|unused| unused.iter().all(|it| it.name != setting.name))
        });
        SettingsForLargerFleet {
            lost_by_scaling,
            never_effective,
        }
    }

    /// The settings for which the fleet has no agents.
    fn inapplicable_settings(&self) -> Vec<UnusedSetting> {
        let mut unused = self.settings_for_larger_fleet().never_effective;
        for population in &self.populations {
            if population.protocol == Protocol::CheckIn && population.node.task_cost.is_some() {
                let reason = "the tasks of check-in hosts have fixed durations; remove it";
                unused.push(UnusedSetting::in_population(
                    "task_cost",
                    population,
                    reason.to_owned(),
                ));
            }
        }
        let portal = &self.portal;
        for (key, is_set, protocol) in [
            ("document", portal.document.is_some(), Protocol::Pbx),
            (
                "site",
                portal.site != SiteSpec::default(),
                Protocol::CheckIn,
            ),
            ("check_in_keys", portal.check_in_keys, Protocol::CheckIn),
        ] {
            if is_set && !self.has_protocol(protocol) {
                unused.push(UnusedSetting {
                    name: format!("`portal.{key}`"),
                    reason: format!(
                        "no population has the protocol `{protocol}`; add one, or remove the setting"
                    ),
                });
            }
        }
        unused
    }

    fn step_settings(&self) -> Vec<StepSetting<'_>> {
        let mut settings = Vec::new();
        for population in &self.populations {
            let setting = |step: &Step, kind| StepSetting {
                population,
                step: *step,
                kind,
            };
            for (step, share) in &population.node.failure_share {
                if share.get() > 0.0 {
                    settings.push(setting(step, StepSettingKind::FailureShare));
                }
            }
            let costs = population.node.step_cost.keys();
            settings.extend(costs.map(|step| setting(step, StepSettingKind::Cost)));
        }
        settings
    }

    /// Why no node of the population can run a task of the step.
    fn why_step_never_runs(&self, setting: StepSetting<'_>, portal: PortalKind) -> Option<String> {
        if setting.population.protocol == Protocol::CheckIn {
            return Some("check-in hosts run no operations; remove it".to_owned());
        }
        if let Some(reason) = why_not_simulated(setting.step) {
            return Some(reason.to_owned());
        }
        let is_rotation = OperationKind::AgentRotateKey
            .steps()
            .contains(&setting.step);
        // An external target may queue operations by itself.
        let may_run = portal == PortalKind::Foreign
            || self.actions().any(|it| setting.is_queued_by(it))
            || self.may_cause_operation(is_rotation);
        (!may_run).then(|| {
            "no operation for that population has this step; add an `operation` step, or remove the setting".to_owned()
        })
    }

    /// Why the setting changed no task in a finished run.
    fn why_step_was_spared(
        &self,
        setting: StepSetting<'_>,
        portal: PortalKind,
        result: &RunResult,
        effects: &NodeEffects,
    ) -> Option<String> {
        let population = &setting.population.name;
        // The tasks of a process are not visible, and an older result has no counts.
        let tasks = effects
            .step_tasks
            .get(population)
            .and_then(|steps| steps.get(setting.step.as_str()))
            .filter(|_| !self.processes.populations.contains(population));
        if tasks.is_some_and(|it| setting.took_effect(*it)) {
            return None;
        }
        if let Some(reason) = self.why_step_never_runs(setting, portal) {
            return Some(reason);
        }
        // A skipped step has its own message, and may be optional.
        let mut steps = self.timeline.iter().zip(&result.timeline);
        if steps.any(|(entry, step)| {
            setting.is_queued_by(&entry.action) && step.became == StepStatus::LeftOut
        }) {
            return None;
        }
        Some(match tasks?.started {
            0 => "no operation reached that step; check why they ended earlier, or run longer"
                .to_owned(),
            started => format!(
                "none of {} failed; raise it, or try more `--agents` or another `--seed`",
                pluralize(started, "attempt")
            ),
        })
    }

    fn untried_defects(&self, result: &RunResult, effects: &NodeEffects) -> Vec<UnusedSetting> {
        let mut unused = Vec::new();
        for (entry, step) in self.timeline.iter().zip(&result.timeline) {
            let (Action::Release(release), StepStatus::Done(_)) = (&entry.action, &step.became)
            else {
                continue;
            };
            if release.defect.is_none() {
                continue;
            }
            let version = &release.agent_version;
            if !result.fleet.updated.contains_key(version.as_str()) {
                let reason = self.missing_update(version, false).unwrap_or_else(|| {
                    format!(
                        "no agent tried to update to {version}; demand it earlier, or for longer"
                    )
                });
                unused.push(UnusedSetting::defect_of(release, reason));
            } else if effects.installed.get(version.as_str()) == Some(&false) {
                let reason = format!(
                    "no agent installed {version}; run longer, or remove what keeps the update from finishing"
                );
                unused.push(UnusedSetting::defect_of(release, reason));
            }
        }
        unused
    }

    /// Whether the action is an operation whose share rounds to no cluster. The parser rejects
    /// other steps without targets.
    fn selects_nothing(&self, action: &Action) -> bool {
        let Action::Operation(operation) = action else {
            return false;
        };
        let eligible = self.populations.iter().filter(|it| operation.is_for(it));
        operation.share.of(eligible.map(Population::clusters).sum()) == 0
    }
}

/// The message about a step without targets. `step` is its description.
pub fn describe_empty_step(step: &str) -> String {
    format!("a timeline step selects no agents: {step}; raise its `share`, or use more agents")
}

/// The settings that need a larger population.
fn settings_for_more_agents(population: &Population) -> Vec<UnusedSetting> {
    let count = population.count;
    let mut unused = Vec::new();
    for (key, share) in [
        ("crash_share", population.node.crash_share),
        ("wrong_images", population.wrong_images),
        ("wrong_keys", population.wrong_keys),
    ] {
        if share.get() > 0.0 && share.of(count) == 0 {
            let reason = format!(
                "{share} of {} is none; raise it, or give the population at least {}",
                pluralize(count, "agent"),
                pluralize(smallest_population(share), "agent")
            );
            unused.push(UnusedSetting::in_population(key, population, reason));
        }
    }
    if population.servers_per_cluster > 1 && count == 1 {
        let reason = format!(
            "it has only 1 agent; give it at least {}",
            population.servers_per_cluster
        );
        unused.push(UnusedSetting::in_population(
            "servers_per_cluster",
            population,
            reason,
        ));
    }
    unused
}

/// The number of agents from which a share above zero selects one.
fn smallest_population(share: Share) -> u64 {
    let estimate = (1.0 / share.get()).floor() as u64;
    estimate.saturating_add(u64::from(share.of(estimate) == 0))
}

/// The keys with which a population changes the duration of simulated tasks.
fn cost_keys(population: &Population) -> impl Iterator<Item = &'static str> {
    let node = &population.node;
    let keys = [
        node.task_cost.is_some().then_some("task_cost"),
        (!node.step_cost.is_empty()).then_some("step_cost"),
    ];
    keys.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_population_is_the_first_with_a_selected_agent() {
        for (share, agents) in [(1.0, 1), (0.5, 2), (0.3, 4), (0.1, 10), (0.01, 100)] {
            let share = Share::new(share).unwrap();
            assert_eq!(smallest_population(share), agents);
            assert_eq!([share.of(agents - 1), share.of(agents)], [0, 1]);
        }
    }
}
