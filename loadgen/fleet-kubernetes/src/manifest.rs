//! The Kubernetes objects of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet::live::distributed::{Assignment, Goal};
use protocol::hash::Sha256Hex;
use scenario::Scenario;
use serde_json::{Value, json};

use crate::parts;
use crate::quantity::thousandths;
use crate::state::{RUN, RunSpec, SHARD};

/// The label that carries the run's name on all its objects.
pub(crate) const LABEL: &str = "app.kubernetes.io/instance";
/// The name of the container that runs a shard. A pod may have others.
pub(crate) const CONTAINER: &str = "loadgen";
/// The time after the run's duration for the last responses and the results.
const FINISH_SECONDS: u64 = 900;
/// A search has no duration. This ends the sidecars of one that is never deleted.
const SEARCH_SECONDS_MAX: u64 = 7 * 24 * 3_600;
/// How long a finished Job stays, if nothing deletes it.
const KEEP_SECONDS: u64 = 24 * 3_600;
/// By how many parts a result may outgrow those that are reserved for it.
const EXTRA_PARTS: usize = 8;
/// Any user but root. The image needs no entry for it.
const USER: u32 = 65_532;
/// The longest part of a run's name before its hash.
const STEM_BYTES_MAX: usize = 40;
/// The time that a terminated shard has to store its result.
const GRACE_PERIOD_SECONDS: u64 = 60;

/// The options of a run's Job.
#[derive(Debug, Clone)]
pub struct JobOptions {
    /// The name of the Job, and the prefix of all other objects.
    pub name: String,
    /// The version of `loadgen` with its build ID, which the image must match.
    pub version: String,
    /// An image with `loadgen` in its `PATH`.
    pub image: String,
    /// Secrets for pulling the image.
    pub pull_secrets: Vec<String>,
    /// The CPU request of each pod.
    pub cpu: String,
    /// The memory request of each pod; estimated if absent.
    pub memory: Option<String>,
    /// Labels that a pod's node must have.
    pub node_selector: BTreeMap<String, String>,
    /// How long all shards may take to become ready.
    pub start_timeout: Duration,
}

/// The resource limits of each pod. By default there are none, because throttling makes requests
/// late.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Limits {
    pub cpu: Option<String>,
    pub memory: Option<String>,
}

impl Limits {
    /// Sets the limits in the objects of [`manifests`].
    ///
    /// # Errors
    /// If a limit is below its request.
    pub fn apply(&self, objects: &mut [Value]) -> Result<(), String> {
        let Some(job) = objects.last_mut() else {
            return Ok(());
        };
        let resources = &mut job["spec"]["template"]["spec"]["containers"][0]["resources"];
        for (resource, limit) in [("cpu", &self.cpu), ("memory", &self.memory)] {
            let Some(limit) = limit else { continue };
            let request = resources["requests"][resource].as_str().unwrap_or_default();
            if thousandths(limit) < thousandths(request) {
                return Err(format!(
                    "--{resource}-limit {limit} is below each pod's request of {request}; raise it, or lower --{resource}"
                ));
            }
            resources["limits"][resource] = limit.as_str().into();
        }
        Ok(())
    }
}

/// A valid Job name for a scenario, which differs for each `unique` value.
pub fn run_name(scenario: &str, unique: &str) -> String {
    let words = scenario
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|it| !it.is_empty());
    let mut stem = ["loadgen"]
        .into_iter()
        .chain(words)
        .collect::<Vec<_>>()
        .join("-")
        .to_lowercase();
    stem.truncate(STEM_BYTES_MAX);
    format!(
        "{}-{:.6}",
        stem.trim_end_matches('-'),
        Sha256Hex::of(unique.as_bytes()).to_string()
    )
}

pub(crate) fn secret_name(run: &str, shard: usize, part: usize) -> String {
    format!("{run}-input-{shard}-{part}")
}

pub(crate) fn result_name(run: &str, shard: usize, part: usize) -> String {
    format!("{run}-result-{shard}-{part}")
}

pub(crate) fn lease_name(run: &str, shard: usize) -> String {
    format!("{run}-status-{shard}")
}

fn labels(run: &str) -> Value {
    json!({"app.kubernetes.io/name": "loadgen", LABEL: run})
}

fn object(version: &str, kind: &str, run: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"] = json!({"name": name, "labels": labels(run)});
    fields
}

/// Makes Kubernetes delete `object` together with its owner.
pub(crate) fn set_owner(object: &mut Value, version: &str, kind: &str, name: &str, uid: &str) {
    object["metadata"]["ownerReferences"] =
        json!([{"apiVersion": version, "kind": kind, "name": name, "uid": uid}]);
}

/// An empty ConfigMap for one part of a shard's result.
pub(crate) fn result_part(run: &str, shard: usize, part: usize) -> Value {
    let name = result_name(run, shard, part);
    object("v1", "ConfigMap", run, &name, json!({}))
}

/// All objects of a run, with the Job last. The Secrets contain tokens and the target's
/// credentials.
pub fn manifests(
    options: &JobOptions,
    scenario: &Scenario,
    assignments: &[Assignment],
) -> Vec<Value> {
    const RBAC: &str = "rbac.authorization.k8s.io/v1";
    let run = options.name.as_str();

    let mut secrets = Vec::new();
    let mut counts = Vec::new();
    for (shard, assignment) in assignments.iter().enumerate() {
        let parts =
            parts::split(&serde_json::to_vec(assignment).expect("an assignment has a JSON form"));
        counts.push(parts.len());
        secrets.extend(parts.into_iter().enumerate().map(|(part, content)| {
            let fields = json!({"immutable": true, "data": {parts::KEY: content}});
            object("v1", "Secret", run, &secret_name(run, shard, part), fields)
        }));
    }

    let shards = assignments.len();
    let spec = RunSpec {
        result_parts: parts::for_result(scenario.agents().div_ceil(shards.max(1) as u64)),
        is_search: assignments
            .iter()
            .any(|it| matches!(it.goal(), Goal::Capacity(_))),
        version: options.version.clone(),
        agents: scenario.agents(),
        duration_seconds: scenario.duration.as_secs(),
        start_timeout_seconds: options.start_timeout.as_secs(),
        secrets: counts,
    };

    let secret_names: Vec<&Value> = secrets.iter().map(|it| &it["metadata"]["name"]).collect();
    let results = (0..shards)
        .flat_map(|shard| (0..spec.result_parts).map(move |part| result_part(run, shard, part)));
    let results: Vec<Value> = results.collect();
    let result_names = (0..shards).flat_map(|shard| {
        (0..spec.result_parts + EXTRA_PARTS).map(move |part| result_name(run, shard, part))
    });
    let result_names: Vec<String> = result_names.collect();

    let leases: Vec<_> = (1..shards)
        .map(|shard| {
            let mut lease = object(
                "coordination.k8s.io/v1",
                "Lease",
                run,
                &lease_name(run, shard),
                json!({}),
            );
            lease["metadata"]["annotations"] = json!({SHARD: shard.to_string()});
            lease
        })
        .collect();

    // With no name at all, the rule would apply to every Lease.
    let lease_names: Vec<_> = (0..shards).map(|shard| lease_name(run, shard)).collect();
    let rules = json!({"rules": [
        {"apiGroups": [""], "resources": ["secrets"], "resourceNames": secret_names, "verbs": ["get"]},
        {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [run], "verbs": ["get", "patch"]},
        {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": result_names, "verbs": ["get", "patch"]},
        // For a result that outgrows its reserved parts. RBAC cannot restrict `create` by name.
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"]},
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "resourceNames": lease_names, "verbs": ["get", "patch"]},
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["list"]},
    ]});
    let binding = json!({
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": run},
        "subjects": [{"kind": "ServiceAccount", "name": run}],
    });

    let mut objects = vec![
        object("v1", "ServiceAccount", run, run, json!({})),
        object(RBAC, "Role", run, run, rules),
        object(RBAC, "RoleBinding", run, run, binding),
        object(
            "v1",
            "ConfigMap",
            run,
            run,
            json!({"data": {RUN: json!(spec).to_string()}}),
        ),
    ];
    objects.extend(secrets);
    objects.extend(results);
    objects.extend(leases);
    let memory_bytes = assignments
        .iter()
        .map(|it| it.memory_bytes)
        .max()
        .unwrap_or(0);
    objects.push(job(options, &spec, memory_bytes));
    objects
}

fn job(options: &JobOptions, spec: &RunSpec, memory_bytes: u64) -> Value {
    let run = options.name.as_str();
    let memory = options
        .memory
        .clone()
        .unwrap_or_else(|| format!("{}Mi", memory_bytes.div_ceil(1 << 20)));
    let container = json!({
        "name": CONTAINER,
        "image": options.image,
        "command": ["loadgen", "pod", run],
        "env": [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "resources": {"requests": {"cpu": options.cpu, "memory": memory}},
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });

    let pod = json!({
        "containers": [container],
        "restartPolicy": "Never",
        "serviceAccountName": run,
        // A Service named `loadgen` would otherwise set LOADGEN_ variables.
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": GRACE_PERIOD_SECONDS,
        "imagePullSecrets": options.pull_secrets.iter().map(|name| json!({"name": name})).collect::<Vec<_>>(),
        "nodeSelector": options.node_selector,
        "securityContext": {"runAsNonRoot": true, "runAsUser": USER, "seccompProfile": {"type": "RuntimeDefault"}},
        "topologySpreadConstraints": [{
            "maxSkew": 1,
            "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": {LABEL: run}},
        }],
    });

    let annotations = json!({
        // An evicted shard ends the run.
        "karpenter.sh/do-not-disrupt": "true",
        "cluster-autoscaler.kubernetes.io/safe-to-evict": "false",
        "kubectl.kubernetes.io/default-container": CONTAINER,
    });

    let run_seconds = if spec.is_search {
        SEARCH_SECONDS_MAX
    } else {
        spec.duration_seconds
    };
    let spec = json!({"spec": {
        "completionMode": "Indexed",
        "completions": spec.secrets.len(),
        "parallelism": spec.secrets.len(),
        // A shard cannot be repeated: its tokens are used, and the others have moved on.
        "backoffLimit": 0,
        "activeDeadlineSeconds": spec.start_timeout_seconds + run_seconds + FINISH_SECONDS,
        "ttlSecondsAfterFinished": KEEP_SECONDS,
        "template": {"metadata": {"labels": labels(run), "annotations": annotations}, "spec": pod},
    }});
    object("batch/v1", "Job", run, run, spec)
}

/// The objects as one YAML stream.
///
/// # Errors
/// If a value has no YAML form.
pub fn yaml(objects: &[Value]) -> Result<String, String> {
    serde_saphyr::to_string_multiple(objects).map_err(|it| it.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_name_is_valid_for_any_scenario() {
        for (scenario, stem) in [
            ("steady", "loadgen-steady"),
            ("_My fleet.v2_", "loadgen-my-fleet-v2"),
            ("é", "loadgen"),
            (
                "a234567890-234567890-234567890x-234567890",
                "loadgen-a234567890-234567890-234567890x",
            ),
        ] {
            assert_eq!(run_name(scenario, "abc"), format!("{stem}-ba7816"));
        }
    }
}
