//! The decision table for add-ons. It maps the document, the release and the cluster's state to one
//! state, one message and one action (ADD-5 to ADD-16). The first matching row wins.
//!
//! The table is a pure function. [`plan`](super::plan) gathers the facts and performs the actions,
//! and [`order`](super::order) sorts the add-ons.

use protocol::id::AddonName;
use protocol::pbx::sync::AddonState;

/// The table's inputs for one add-on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Facts {
    /// The document enables the add-on.
    pub(super) is_enabled: bool,
    /// The document lists it twice.
    pub(super) is_duplicate: bool,
    pub(super) is_in_release: bool,
    /// A dependency cycle through it.
    pub(super) cycle: Option<Vec<AddonName>>,
    /// The add-ons that it requires.
    pub(super) requires: Vec<RelatedAddon>,
    /// The add-ons that conflict with it, whichever side declares the conflict.
    pub(super) conflicts: Vec<RelatedAddon>,
    /// The add-ons that require it.
    pub(super) required_by: Vec<RelatedAddon>,
    pub(super) cluster_state: ClusterState,
    /// How its objects compare with the desired ones. Computed only on demand.
    pub(super) comparison: Comparison,
    /// The error of the action that was just attempted.
    pub(super) action_error: Option<String>,
}

/// The relevant facts about another add-on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct RelatedAddon {
    pub(super) name: AddonName,
    /// The document enables it.
    pub(super) is_enabled: bool,
    /// It has objects or releases in the cluster.
    pub(super) is_present: bool,
    /// Its state is `applied`.
    pub(super) is_applied: bool,
}

/// An add-on's state in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct ClusterState {
    /// It has objects or releases in the cluster.
    pub(super) is_present: bool,
    /// It has objects that the agent may delete now.
    pub(super) has_deletable: bool,
    /// One of its objects that is being deleted.
    pub(super) deleting: Option<String>,
    /// Two consecutive observations found nothing of it.
    pub(super) is_removal_confirmed: bool,
    /// A release whose installation or upgrade has failed.
    pub(super) failed_release: Option<ReleaseFailure>,
    /// A release that could not be uninstalled.
    pub(super) failed_uninstall: Option<ReleaseFailure>,
    /// Helm has not deployed the current version of one of its charts.
    pub(super) is_installing: bool,
    /// Its health check passes, or it has none.
    pub(super) is_healthy: bool,
    /// Why its Platform or the applications may be missing from this state.
    pub(super) lookup_error: Option<String>,
    /// Its Platform, if it has one.
    pub(super) platform: Option<Platform>,
}

/// The name of a Helm release, and the cause of its failure.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ReleaseFailure {
    pub(super) release: String,
    pub(super) cause: String,
}

/// The Platform's state in the cluster (ADD-15).
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Platform {
    /// The `SaaSApplication` objects.
    pub(super) applications: Vec<String>,
    /// There are applications, and all of them are being deleted.
    pub(super) are_applications_deleting: bool,
    pub(super) removal_blocker: Option<String>,
    pub(super) is_empty: bool,
    pub(super) is_cleared: bool,
}

/// The result of comparing an add-on's objects with the desired ones.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Comparison {
    /// Not compared yet.
    Unknown,
    /// The template failed, or its output must not be applied.
    Invalid(String),
    /// Objects are missing or differ.
    Differs,
    /// Only its Platform differs, and must wait until Helm has deployed its charts (ADD-18).
    PlatformWaits,
    /// All objects are up to date.
    Same,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Decision {
    pub(super) state: AddonState,
    pub(super) message: Option<String>,
    pub(super) action: AddonAction,
    /// Whether to check again in every cycle, instead of only on a change or the periodic reapply
    /// (ADD-12).
    pub(super) recheck: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum AddonAction {
    Nothing,
    /// Render the template, compare, and evaluate again.
    Compare,
    /// Apply its objects.
    Apply,
    /// Apply a Platform that installs nothing, if there is no application (ADD-15).
    EmptyPlatform,
    /// Delete its objects (ADD-5).
    Delete,
    /// Observe again to confirm the removal, and evaluate again.
    ObserveAgain,
}

/// Evaluates the table.
pub(super) fn decide(facts: &Facts) -> Decision {
    if facts.is_duplicate {
        return failed("the document names it twice");
    }
    if facts.is_enabled {
        decide_enabled(facts)
    } else {
        decide_disabled(facts)
    }
}

fn decide_enabled(facts: &Facts) -> Decision {
    let Facts { cluster_state, .. } = facts;
    if !facts.is_in_release {
        return failed("the release has no such add-on");
    }
    if let Some(path) = &facts.cycle {
        let path: Vec<&str> = path.iter().map(AddonName::as_str).collect();
        return failed(format!("requires itself: {}", path.join(" → ")));
    }

    if let Some(disabled) = facts.requires.iter().find(|other| !other.is_enabled) {
        return failed(format!("requires add-on {}, which is off", disabled.name));
    }
    let installed = facts.conflicts.iter().filter(|other| other.is_present);
    if let Some(other) = installed.clone().find(|other| other.is_enabled) {
        let other = &other.name;
        return failed(format!(
            "conflicts with add-on {other}; switch that off first"
        ));
    }
    if let Some(other) = installed.clone().next() {
        return pending(format!("waiting for add-on {} to be removed", other.name));
    }
    if let Some(other) = facts.requires.iter().find(|other| !other.is_applied) {
        return pending(format!("waiting for add-on {}", other.name));
    }

    if let Some(object) = &cluster_state.deleting {
        return uninstalling(
            cluster_state,
            format!("waiting for the deletion of {object}"),
        );
    }

    match &facts.comparison {
        Comparison::Unknown => with_action(AddonAction::Compare, pending("checking")),
        Comparison::Invalid(reason) => failed(reason.as_str()),
        Comparison::Differs => match &facts.action_error {
            Some(reason) => failed_transiently(reason.as_str()),
            None => with_action(AddonAction::Apply, pending("applying")),
        },
        Comparison::Same | Comparison::PlatformWaits => match &cluster_state.failed_release {
            Some(ReleaseFailure { release, cause }) => {
                failed_transiently(format!("release {release} is failed, needs retry: {cause}"))
            }
            None if facts.comparison == Comparison::PlatformWaits => pending(WAITING_FOR_CHARTS),
            None if !cluster_state.is_healthy => pending("health check not passing yet"),
            // Without a health check it counts as applied, but Helm can still fail.
            None => Decision {
                recheck: cluster_state.is_installing,
                ..settled(AddonState::Applied)
            },
        },
    }
}

fn decide_disabled(facts: &Facts) -> Decision {
    let Facts { cluster_state, .. } = facts;
    if facts.required_by.iter().any(|other| other.is_enabled) {
        return failed("still required");
    }

    if !cluster_state.is_present {
        return if cluster_state.is_removal_confirmed {
            settled(AddonState::Removed)
        } else {
            with_action(AddonAction::ObserveAgain, pending("confirming the removal"))
        };
    }

    if let Some(other) = facts.required_by.iter().find(|other| other.is_present) {
        let other = &other.name;
        return pending(format!(
            "waiting for the dependent add-on {other} to be removed"
        ));
    }

    if let Some(reason) = &facts.action_error {
        return failed_transiently(reason.as_str());
    }
    if let Some(cause) = &cluster_state.lookup_error {
        return failed_transiently(format!(
            "cannot check for a Platform and SaaSApplications, so the agent removes nothing: {cause}"
        ));
    }

    if let Some(decision) = cluster_state.platform.as_ref().and_then(decide_platform) {
        return decision;
    }
    if cluster_state.has_deletable {
        with_action(AddonAction::Delete, pending(WAITING_FOR_DELETION))
    } else {
        uninstalling(cluster_state, WAITING_FOR_DELETION)
    }
}

/// The row for a Platform that keeps its add-on from being deleted (ADD-15). `None` once it is
/// cleared.
fn decide_platform(platform: &Platform) -> Option<Decision> {
    let applications = &platform.applications;
    if platform.are_applications_deleting {
        let names = list_applications(applications);
        return Some(pending(format!(
            "waiting for the deletion of the SaaSApplications {names}"
        )));
    }
    if !applications.is_empty() {
        return Some(failed_transiently(applications_exist_message(applications)));
    }
    if let Some(reason) = &platform.removal_blocker {
        return Some(failed_transiently(reason.as_str()));
    }

    if !platform.is_empty {
        return Some(with_action(
            AddonAction::EmptyPlatform,
            pending(WAITING_FOR_FLUX),
        ));
    }
    (!platform.is_cleared).then(|| pending(WAITING_FOR_FLUX))
}

/// Waits for a deletion, unless the uninstall has failed.
fn uninstalling(cluster_state: &ClusterState, waiting: impl Into<String>) -> Decision {
    match &cluster_state.failed_uninstall {
        Some(ReleaseFailure { release, cause }) => {
            failed_transiently(format!("cannot uninstall release {release}: {cause}"))
        }
        None => pending(waiting),
    }
}

const WAITING_FOR_CHARTS: &str =
    "waiting for Helm to deploy its charts before the Platform is applied";
const WAITING_FOR_DELETION: &str = "waiting for its objects and releases to be removed";
const WAITING_FOR_FLUX: &str = "waiting for Flux to remove the platform's components";

/// The message while applications still exist (ADD-15).
pub(super) fn applications_exist_message(applications: &[String]) -> String {
    let names = list_applications(applications);
    format!("SaaSApplications exist: {names}; delete them first")
}

fn list_applications(applications: &[String]) -> String {
    const SHOWN_MAX: usize = 20;
    let shown = applications.len().min(SHOWN_MAX);
    let mut names = applications[..shown].join(", ");
    if applications.len() > shown {
        names.push_str(&format!(" and {} more", applications.len() - shown));
    }
    names
}

fn settled(state: AddonState) -> Decision {
    Decision {
        state,
        message: None,
        action: AddonAction::Nothing,
        recheck: false,
    }
}

/// A failure that lasts until the document, the release or the cluster changes.
fn failed(reason: impl Into<String>) -> Decision {
    Decision {
        message: Some(reason.into()),
        ..settled(AddonState::Failed)
    }
}

/// A failure that may resolve without intervention.
fn failed_transiently(reason: impl Into<String>) -> Decision {
    Decision {
        recheck: true,
        ..failed(reason)
    }
}

fn pending(reason: impl Into<String>) -> Decision {
    Decision {
        state: AddonState::Pending,
        message: Some(reason.into()),
        action: AddonAction::Nothing,
        recheck: true,
    }
}

fn with_action(action: AddonAction, decision: Decision) -> Decision {
    Decision { action, ..decision }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn related(name: &str, is_enabled: bool, is_present: bool, is_applied: bool) -> RelatedAddon {
        RelatedAddon {
            name: name.parse().unwrap(),
            is_enabled,
            is_present,
            is_applied,
        }
    }

    /// Enabled, in the release, applied and healthy.
    fn healthy() -> Facts {
        Facts {
            is_enabled: true,
            is_duplicate: false,
            is_in_release: true,
            cycle: None,
            requires: Vec::new(),
            conflicts: Vec::new(),
            required_by: Vec::new(),
            cluster_state: ClusterState {
                is_present: true,
                has_deletable: true,
                is_healthy: true,
                ..ClusterState::default()
            },
            comparison: Comparison::Same,
            action_error: None,
        }
    }

    /// Disabled, with its objects still in the cluster.
    fn disabled_and_present() -> Facts {
        Facts {
            is_enabled: false,
            ..healthy()
        }
    }

    fn platform(change: fn(&mut Platform)) -> impl Fn(&mut Facts) {
        move |facts| {
            let mut platform = Platform::default();
            change(&mut platform);
            facts.cluster_state.platform = Some(platform);
        }
    }

    /// The label, the initial facts, a change to them, the expected state and message, and the
    /// expected action.
    type Row<'a> = (&'a str, fn() -> Facts, Change<'a>, &'a str, AddonAction);
    type Change<'a> = &'a dyn Fn(&mut Facts);

    #[test]
    fn every_row_of_the_table() {
        use AddonAction::{Apply, Compare, Delete, EmptyPlatform, Nothing, ObserveAgain};
        const ON: fn() -> Facts = healthy;
        const OFF: fn() -> Facts = disabled_and_present;
        let rows: &[Row<'_>] = &[
            // rule ADD-8
            (
                "add_8",
                ON,
                &|f| f.requires = vec![related("r", false, true, true)],
                "failed: requires add-on r, which is off",
                Nothing,
            ),
            // rule ADD-9
            (
                "add_9",
                ON,
                &|f| f.conflicts = vec![related("c", true, true, false)],
                "failed: conflicts with add-on c; switch that off first",
                Nothing,
            ),
            (
                "add_9: on, but not installed",
                ON,
                &|f| f.conflicts = vec![related("c", true, false, false)],
                "applied",
                Nothing,
            ),
            // rule ADD-10
            (
                "add_10",
                ON,
                &|f| f.conflicts = vec![related("c", false, true, false)],
                "pending: waiting for add-on c to be removed",
                Nothing,
            ),
            (
                "add_10: gone",
                ON,
                &|f| f.conflicts = vec![related("c", false, false, false)],
                "applied",
                Nothing,
            ),
            (
                "add_9 before add_10",
                ON,
                &|f| {
                    f.conflicts = vec![
                        related("b", false, true, false),
                        related("c", true, true, false),
                    ];
                },
                "failed: conflicts with add-on c; switch that off first",
                Nothing,
            ),
            // rule ADD-11
            (
                "add_11",
                ON,
                &|f| f.requires = vec![related("r", true, true, false)],
                "pending: waiting for add-on r",
                Nothing,
            ),
            (
                "add_11: applied",
                ON,
                &|f| f.requires = vec![related("r", true, true, true)],
                "applied",
                Nothing,
            ),
            // rule ADD-6
            (
                "add_6: the template",
                ON,
                &|f| f.comparison = Comparison::Invalid("template error".into()),
                "failed: template error",
                Nothing,
            ),
            (
                "add_6: the apply",
                ON,
                &|f| {
                    f.comparison = Comparison::Differs;
                    f.action_error = Some("403".into());
                },
                "failed: 403",
                Nothing,
            ),
            // rule ADD-1
            (
                "add_1: not compared yet",
                ON,
                &|f| f.comparison = Comparison::Unknown,
                "pending: checking",
                Compare,
            ),
            (
                "add_1: differs",
                ON,
                &|f| f.comparison = Comparison::Differs,
                "pending: applying",
                Apply,
            ),
            // rule ADD-12
            (
                "add_12",
                ON,
                &|f| f.cluster_state.is_healthy = false,
                "pending: health check not passing yet",
                Nothing,
            ),
            // rule ADD-18
            (
                "add_18",
                ON,
                &|f| f.comparison = Comparison::PlatformWaits,
                "pending: waiting for Helm to deploy its charts before the Platform is applied",
                Nothing,
            ),
            (
                "add_18: the chart fails",
                ON,
                &|f| {
                    f.comparison = Comparison::PlatformWaits;
                    f.cluster_state.failed_release = Some(ReleaseFailure {
                        release: "x".into(),
                        cause: "timeout".into(),
                    });
                },
                "failed: release x is failed, needs retry: timeout",
                Nothing,
            ),
            // rule ADD-13
            ("add_13", ON, &|_| {}, "applied", Nothing),
            // rule ADD-14
            (
                "add_14",
                OFF,
                &|f| f.required_by = vec![related("x", true, false, false)],
                "failed: still required",
                Nothing,
            ),
            (
                "add_14: dependent is also off",
                OFF,
                &|f| f.required_by = vec![related("x", false, false, false)],
                "pending: waiting for its objects and releases to be removed",
                Delete,
            ),
            (
                "add_16: dependents are removed first",
                OFF,
                &|f| f.required_by = vec![related("x", false, true, false)],
                "pending: waiting for the dependent add-on x to be removed",
                Nothing,
            ),
            // rule ADD-15
            (
                "add_15: applications",
                OFF,
                &platform(|p| p.applications = vec!["a/b".into(), "c/d".into()]),
                "failed: SaaSApplications exist: a/b, c/d; delete them first",
                Nothing,
            ),
            (
                "add_15: applications, and it is empty",
                OFF,
                &platform(|p| {
                    p.applications = vec!["a/b".into()];
                    p.is_empty = true;
                    p.is_cleared = true;
                }),
                "failed: SaaSApplications exist: a/b; delete them first",
                Nothing,
            ),
            (
                "add_15: applications that are being deleted",
                OFF,
                &platform(|p| {
                    p.applications = vec!["a/b".into()];
                    p.are_applications_deleting = true;
                }),
                "pending: waiting for the deletion of the SaaSApplications a/b",
                Nothing,
            ),
            (
                "add_15: not removable",
                OFF,
                &platform(|p| {
                    p.removal_blocker = Some("a database needs it".into());
                    p.is_empty = true;
                }),
                "failed: a database needs it",
                Nothing,
            ),
            (
                "add_15: step one",
                OFF,
                &platform(|_| {}),
                "pending: waiting for Flux to remove the platform's components",
                EmptyPlatform,
            ),
            (
                "add_15: waits",
                OFF,
                &platform(|p| p.is_empty = true),
                "pending: waiting for Flux to remove the platform's components",
                Nothing,
            ),
            (
                "add_15: step two",
                OFF,
                &platform(|p| (p.is_empty, p.is_cleared) = (true, true)),
                "pending: waiting for its objects and releases to be removed",
                Delete,
            ),
            // rule ADD-5
            (
                "add_5",
                OFF,
                &|_| {},
                "pending: waiting for its objects and releases to be removed",
                Delete,
            ),
            (
                "add_5: being deleted",
                OFF,
                &|f| f.cluster_state.has_deletable = false,
                "pending: waiting for its objects and releases to be removed",
                Nothing,
            ),
            (
                "add_5: removal unconfirmed",
                OFF,
                &|f| f.cluster_state = ClusterState::default(),
                "pending: confirming the removal",
                ObserveAgain,
            ),
            (
                "add_5: gone",
                OFF,
                &|f| {
                    f.cluster_state = ClusterState {
                        is_removal_confirmed: true,
                        ..ClusterState::default()
                    }
                },
                "removed",
                Nothing,
            ),
            (
                "add_6: the deletion fails",
                OFF,
                &|f| f.action_error = Some("403".into()),
                "failed: 403",
                Nothing,
            ),
            // rule ADD-16
            (
                "add_16",
                ON,
                &|f| f.cycle = Some(["a", "b", "a"].map(|it| it.parse().unwrap()).to_vec()),
                "failed: requires itself: a → b → a",
                Nothing,
            ),
            (
                "add_16: off",
                OFF,
                &|f| f.cycle = Some(["a", "a"].map(|it| it.parse().unwrap()).to_vec()),
                "pending: waiting for its objects and releases to be removed",
                Delete,
            ),
            // Cases that the rules do not specify.
            (
                "on again while it is being deleted",
                ON,
                &|f| f.cluster_state.deleting = Some("HelmChart kube-system/x".into()),
                "pending: waiting for the deletion of HelmChart kube-system/x",
                Nothing,
            ),
            (
                "a release that is stuck",
                ON,
                &|f| {
                    f.cluster_state.failed_release = Some(ReleaseFailure {
                        release: "x".into(),
                        cause: "timeout".into(),
                    });
                },
                "failed: release x is failed, needs retry: timeout",
                Nothing,
            ),
            (
                "not in the release",
                ON,
                &|f| f.is_in_release = false,
                "failed: the release has no such add-on",
                Nothing,
            ),
            (
                "off, and not in the release",
                OFF,
                &|f| f.is_in_release = false,
                "pending: waiting for its objects and releases to be removed",
                Delete,
            ),
            (
                "named twice",
                ON,
                &|f| f.is_duplicate = true,
                "failed: the document names it twice",
                Nothing,
            ),
        ];
        for (row, facts, change, expected, action) in rows {
            let mut facts = facts();
            change(&mut facts);
            let decision = decide(&facts);
            let actual = match &decision.message {
                Some(message) => format!("{}: {message}", decision.state),
                None => decision.state.to_string(),
            };
            assert_eq!(
                (actual.as_str(), decision.action),
                (*expected, *action),
                "{row}"
            );
            // rule ADD-12: a pending add-on is checked again in every cycle.
            let is_pending = decision.state == AddonState::Pending;
            assert!(!is_pending || decision.recheck, "{row}");
        }
    }

    // rule ADD-7: every add-on has one of four states, with a message unless it is `applied` or
    // `removed`.
    #[test]
    fn add_7_every_combination_has_a_state_and_message() {
        let bits = 12;
        for combination in 0..1_u32 << bits {
            let bit = |index: u32| combination & (1 << index) != 0;
            let facts = Facts {
                is_enabled: bit(0),
                is_in_release: bit(1),
                requires: vec![related("r", bit(2), bit(3), bit(4))],
                conflicts: vec![related("c", bit(5), bit(6), false)],
                required_by: vec![related("x", bit(7), bit(8), false)],
                comparison: match (bit(9), bit(10)) {
                    (false, false) => Comparison::Unknown,
                    (false, true) => Comparison::Invalid("no".into()),
                    (true, false) => Comparison::Differs,
                    (true, true) => Comparison::Same,
                },
                cluster_state: ClusterState {
                    is_present: bit(11),
                    ..ClusterState::default()
                },
                ..healthy()
            };
            let decision = decide(&facts);
            let is_enabled = facts.is_enabled;
            let has_message = decision.message.is_some();
            match decision.state {
                AddonState::Applied => assert!(is_enabled && !has_message),
                AddonState::Removed => assert!(!is_enabled && !has_message),
                AddonState::Pending | AddonState::Failed => assert!(has_message, "{facts:?}"),
                AddonState::Unknown(value) => panic!("unknown state {value}"),
            }
            // rule ADD-6: an enabled add-on is never deleted; rule ADD-5: a disabled one is never
            // applied.
            match decision.action {
                AddonAction::Apply | AddonAction::Compare => assert!(is_enabled),
                AddonAction::Delete | AddonAction::EmptyPlatform | AddonAction::ObserveAgain => {
                    assert!(!is_enabled);
                }
                AddonAction::Nothing => {}
            }
        }
    }
}
