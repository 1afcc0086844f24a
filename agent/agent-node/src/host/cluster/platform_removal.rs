//! Reads from a Platform's status whether it can be deleted (ADD-15).
//!
//! The garbage collector deletes everything that a Platform owns with it. So only an inventory that
//! is present, current and empty allows the deletion, and a missing field never does.

use agent_core::pbx::addon::object::ObjectId;
use kube::api::DynamicObject;
use serde_json::{Map, Value, json};

use super::addons::condition;

const INVENTORY: &str = "status.inventory.entries";
const OBSERVED_GENERATION: &str = "status.observedGeneration";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Removal {
    /// The Platform still has components, or its controller has yet to remove them.
    Pending,
    Cleared,
    /// With the message of the condition `Removable=False`.
    Refused(String),
    /// The controller has failed to reconcile the empty spec, or the status lacks a field, or both.
    Unconfirmed {
        failure: Option<String>,
        missing_field: Option<&'static str>,
    },
}

/// A spec without the list of components may install them through other fields.
pub(super) fn installs_nothing(platform: &DynamicObject) -> bool {
    let spec = &platform.data["spec"];
    spec["components"] == json!([]) || spec.as_object().is_none_or(Map::is_empty)
}

impl Removal {
    pub(super) fn of(platform: &DynamicObject) -> Self {
        if let Some(message) = condition(platform, "Removable", "False") {
            return Self::Refused(message);
        }
        let status = &platform.data["status"];
        if !installs_nothing(platform) || status.as_object().is_none_or(Map::is_empty) {
            return Self::Pending;
        }
        let failure = match Activity::of(platform) {
            Activity::Working => return Self::Pending,
            Activity::Failed(message) => Some(message),
            Activity::Idle => None,
        };

        let observed = status["observedGeneration"].as_i64();
        let is_current = observed.is_some() && observed == platform.metadata.generation;
        let entries = status["inventory"]["entries"].as_array();
        let missing_field = match (observed, entries) {
            // Its deletion has been requested already.
            _ if platform.metadata.deletion_timestamp.is_some() => None,
            (None, _) => Some(OBSERVED_GENERATION),
            (Some(_), None) if is_current || failure.is_some() => Some(INVENTORY),
            (Some(_), _) => None,
        };
        if failure.is_some() || missing_field.is_some() {
            Self::Unconfirmed {
                failure,
                missing_field,
            }
        } else if is_current && entries.is_some_and(Vec::is_empty) {
            Self::Cleared
        } else {
            Self::Pending
        }
    }

    /// Why the Platform is kept, unless the agent only has to wait. `redact` is applied to the
    /// controller's message.
    pub(super) fn obstacle(
        self,
        id: &ObjectId,
        redact: impl FnOnce(&str) -> String,
    ) -> Option<String> {
        let (failure, missing_field) = match self {
            Self::Pending | Self::Cleared => return None,
            Self::Refused(message) if message.is_empty() => {
                return Some(format!("{id} has the condition Removable=False"));
            }
            Self::Refused(message) => return Some(redact(&message)),
            Self::Unconfirmed {
                failure,
                missing_field,
            } => (failure, missing_field),
        };
        let failure =
            failure.map(|message| format!("its controller reports: {:.300}", redact(&message)));
        let gap = missing_field
            .map(|field| format!("it has no {field}, so it is unknown what it still owns"));
        let reasons: Vec<String> = failure.into_iter().chain(gap).collect();
        let (group, _) = id.api_version().split_once('/').unwrap_or_default();
        Some(format!(
            "{id} is kept: {}; to delete it with everything that it owns, run `kubectl delete Platform.{group} {}`",
            reasons.join("; "),
            id.name()
        ))
    }
}

/// What the controller reports about the current spec, by the conventions of Flux.
enum Activity {
    Idle,
    Working,
    /// With the controller's message.
    Failed(String),
}

impl Activity {
    fn of(platform: &DynamicObject) -> Self {
        if let Some(stalled) = current_condition(platform, "Stalled", "True") {
            return Self::failed(stalled, "Stalled=True");
        }
        let reconciling = current_condition(platform, "Reconciling", "True");
        let Some(not_ready) = current_condition(platform, "Ready", "False") else {
            return reconciling.map_or(Self::Idle, |_| Self::Working);
        };

        // A Platform is not ready while its controller works. After a failure, the controller keeps
        // reconciling too.
        let reason = not_ready["reason"].as_str().unwrap_or_default();
        let is_working = reconciling.is_some() || platform.metadata.deletion_timestamp.is_some();
        let has_failed = reason.ends_with("Failed")
            || reconciling.is_some_and(|it| it["reason"] == "ProgressingWithRetry");
        if reason == "Progressing" || (is_working && !has_failed) {
            Self::Working
        } else {
            Self::failed(not_ready, "Ready=False")
        }
    }

    fn failed(condition: &Value, fallback: &str) -> Self {
        let message = condition["message"].as_str().filter(|it| !it.is_empty());
        Self::Failed(message.unwrap_or(fallback).to_owned())
    }
}

/// A condition that is not known to be about an earlier spec. After a failure, Flux advances only
/// the condition's own `observedGeneration`.
fn current_condition<'a>(
    platform: &'a DynamicObject,
    kind: &str,
    value: &str,
) -> Option<&'a Value> {
    let status = &platform.data["status"];
    let is_current = |condition: &Value| {
        let observed = condition["observedGeneration"].as_i64();
        let observed = observed.or(status["observedGeneration"].as_i64());
        observed.is_none() || observed == platform.metadata.generation
    };
    let mut conditions = status["conditions"].as_array()?.iter();
    conditions.find(|it| it["type"] == kind && it["status"] == value && is_current(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An emptied Platform in its second generation.
    fn platform(status: &Value) -> DynamicObject {
        let metadata = json!({"name": "c-1", "generation": 2});
        let object = json!({"metadata": metadata, "spec": {"components": []}, "status": status});
        serde_json::from_value(object).unwrap()
    }

    fn unconfirmed(failure: Option<&str>, missing_field: Option<&'static str>) -> Removal {
        Removal::Unconfirmed {
            failure: failure.map(str::to_owned),
            missing_field,
        }
    }

    // rule ADD-15
    #[test]
    fn only_a_current_and_empty_inventory_clears_a_platform() {
        let empty = json!({"entries": []});
        let not_ready = json!([{"type": "Ready", "status": "False", "message": "no"}]);
        let failed_at = |generation: i64| json!([{"type": "Ready", "status": "False", "observedGeneration": generation}]);
        let rows = [
            (
                json!({"observedGeneration": 2, "inventory": empty}),
                Removal::Cleared,
            ),
            (
                json!({"observedGeneration": 2, "inventory": empty, "conditions": failed_at(1)}),
                Removal::Cleared,
            ),
            (json!(null), Removal::Pending),
            (
                json!({"observedGeneration": 1, "inventory": empty}),
                Removal::Pending,
            ),
            (
                json!({"observedGeneration": 1, "conditions": not_ready}),
                Removal::Pending,
            ),
            (
                json!({"observedGeneration": 2, "inventory": {"entries": [{}]}}),
                Removal::Pending,
            ),
            (
                json!({"observedGeneration": 2}),
                unconfirmed(None, Some(INVENTORY)),
            ),
            (
                json!({"observedGeneration": 2, "inventory": {}}),
                unconfirmed(None, Some(INVENTORY)),
            ),
            (
                json!({"observedGeneration": 2, "inventory": {"entries": "db"}}),
                unconfirmed(None, Some(INVENTORY)),
            ),
            (
                json!({"inventory": empty}),
                unconfirmed(None, Some(OBSERVED_GENERATION)),
            ),
            (
                json!({"observedGeneration": 2, "conditions": not_ready}),
                unconfirmed(Some("no"), Some(INVENTORY)),
            ),
            (
                json!({"observedGeneration": 2, "inventory": empty, "conditions": not_ready}),
                unconfirmed(Some("no"), None),
            ),
            (
                json!({"observedGeneration": 1, "inventory": empty, "conditions": failed_at(2)}),
                unconfirmed(Some("Ready=False"), None),
            ),
            (
                json!({"conditions": [{"type": "Removable", "status": "False", "message": "in use"}]}),
                Removal::Refused("in use".to_owned()),
            ),
        ];
        for (status, expected) in rows {
            assert_eq!(Removal::of(&platform(&status)), expected, "{status}");
        }
    }

    // rule ADD-15
    #[test]
    fn controller_that_is_at_work_has_not_failed() {
        let not_ready = |reason| json!({"type": "Ready", "status": "False", "reason": reason});
        let reconciling =
            |reason| json!({"type": "Reconciling", "status": "True", "reason": reason});
        let stalled = json!({"type": "Stalled", "status": "True"});
        let mut outdated = reconciling("Progressing");
        outdated["observedGeneration"] = 1.into();
        let rows = [
            (
                json!([reconciling("Progressing"), not_ready("Progressing")]),
                None,
            ),
            (json!([not_ready("Progressing")]), None),
            (json!([reconciling("Progressing")]), None),
            (
                json!([reconciling("Progressing"), not_ready("Pruning")]),
                None,
            ),
            (
                json!([reconciling("Progressing"), not_ready("PruneFailed")]),
                Some("Ready=False"),
            ),
            (
                json!([reconciling("ProgressingWithRetry"), not_ready("Denied")]),
                Some("Ready=False"),
            ),
            (json!([outdated, not_ready("Denied")]), Some("Ready=False")),
            (
                json!([stalled, not_ready("Progressing")]),
                Some("Stalled=True"),
            ),
        ];
        for (conditions, failure) in rows {
            for entries in [json!([{}]), json!([])] {
                let status = json!({"observedGeneration": 2, "inventory": {"entries": entries}, "conditions": conditions});
                let expected = failure.map_or(Removal::Pending, |it| unconfirmed(Some(it), None));
                assert_eq!(Removal::of(&platform(&status)), expected, "{status}");
            }
        }
    }

    #[test]
    fn platform_that_is_being_deleted_need_not_be_ready() {
        for (reason, expected) in [
            ("Deleting", Removal::Pending),
            ("PruneFailed", unconfirmed(Some("Ready=False"), None)),
        ] {
            let conditions = json!([{"type": "Ready", "status": "False", "reason": reason}]);
            let mut deleted = platform(&json!({"conditions": conditions}));
            deleted.metadata.deletion_timestamp =
                serde_json::from_value(json!("2026-12-01T00:00:00Z")).unwrap();
            assert_eq!(Removal::of(&deleted), expected, "{reason}");
        }
    }

    #[test]
    fn platform_with_components_is_never_cleared() {
        let mut full = platform(&json!({"observedGeneration": 2, "inventory": {"entries": []}}));
        full.data["spec"]["components"] = json!(["database"]);
        assert_eq!(Removal::of(&full), Removal::Pending);
    }
}
