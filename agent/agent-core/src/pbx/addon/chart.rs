//! Adapts rendered HelmCharts and HelmChartConfigs to helm-controller.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use serde_json::{Map, Value};

use super::object::{Content, Object, ObjectKind};

/// Completes the charts and chart configurations among one add-on's objects.
pub(super) fn adapt(objects: &mut [Object], offers_retry: bool) {
    inherit_failure_policy(objects, offers_retry);
    // helm-controller gained `forceConflicts` in the same releases as `retry`. Older ones reject
    // the field.
    if offers_retry {
        force_conflicts(objects);
    }
    for HelmObject { kind, spec, .. } in helm_objects(objects) {
        if kind == ObjectKind::HelmChart {
            normalize(spec);
        }
    }
}

/// A HelmChart or HelmChartConfig whose spec can be changed.
struct HelmObject<'a> {
    kind: ObjectKind,
    name: &'a str,
    spec: &'a mut Map<String, Value>,
}

/// The HelmCharts and HelmChartConfigs among `objects`.
fn helm_objects(objects: &mut [Object]) -> impl Iterator<Item = HelmObject<'_>> {
    objects
        .iter_mut()
        .filter_map(|object| match (object.id.kind(), &mut object.content) {
            (kind @ (ObjectKind::HelmChart | ObjectKind::HelmChartConfig), Content::Spec(spec)) => {
                Some(HelmObject {
                    kind,
                    name: object.id.name(),
                    spec,
                })
            }
            _ => None,
        })
}

/// A HelmChartConfig overrides its chart's failure policy, and the API server defaults it to
/// `reinstall`, which uninstalls a release after a failed upgrade. So it gets the policy of the
/// add-on's chart, or a safe one for a chart of k3s.
fn inherit_failure_policy(objects: &mut [Object], offers_retry: bool) {
    let policies: BTreeMap<String, Value> = helm_objects(objects)
        .filter(|object| object.kind == ObjectKind::HelmChart)
        .filter_map(|chart| {
            let policy = chart.spec.get("failurePolicy")?;
            Some((chart.name.to_owned(), policy.clone()))
        })
        .collect();
    let safe = Value::from(if offers_retry { "retry" } else { "abort" });
    for HelmObject { kind, name, spec } in helm_objects(objects) {
        if kind == ObjectKind::HelmChartConfig {
            let policy = policies.get(name).unwrap_or(&safe);
            spec.insert("failurePolicy".to_owned(), policy.clone());
        }
    }
}

/// Helm 4 applies on the server, so every upgrade fails once another client, such as
/// `kubectl scale`, has changed a field of the chart. The template's own choice is kept, and Helm
/// rejects the option together with client-side apply.
fn force_conflicts(objects: &mut [Object]) {
    let exempt: BTreeSet<String> = helm_objects(objects)
        .filter(|HelmObject { spec, .. }| {
            spec.contains_key("forceConflicts")
                || spec.get("serverSide").is_some_and(|it| it == "false")
        })
        .map(|object| object.name.to_owned())
        .collect();
    for object in helm_objects(objects).filter(|object| !exempt.contains(object.name)) {
        object.spec.insert("forceConflicts".to_owned(), true.into());
    }
}

/// helm-controller writes a new chart back from its Go type, which omits empty fields and reformats
/// the timeout. A spec that already has this form is not changed, so the rewrite does not look like
/// a manual change.
fn normalize(spec: &mut Map<String, Value>) {
    let omit_empty = |fields: &mut Map<String, Value>| {
        fields.retain(|key, value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            // The other mappings are pointers in Go, and an empty one overrides a default.
            Value::Object(entries) => key != "set" || !entries.is_empty(),
            Value::Bool(true) | Value::Number(_) => true,
        });
    };
    omit_empty(spec);
    if let Some(Value::Array(secrets)) = spec.get_mut("valuesSecrets") {
        secrets
            .iter_mut()
            .filter_map(Value::as_object_mut)
            .for_each(omit_empty);
    }
    if let Some(Value::String(timeout)) = spec.get_mut("timeout")
        && let Some(formatted) = go_duration(timeout)
    {
        *timeout = formatted;
    }
}

/// Formats a duration of whole seconds as Go does.
fn go_duration(text: &str) -> Option<String> {
    let duration: SignedDuration = text.parse().ok()?;
    let total = u64::try_from(duration.as_secs())
        .ok()
        .filter(|_| duration.subsec_nanos() == 0)?;
    Some(match (total / 3600, total / 60 % 60, total % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    })
}
