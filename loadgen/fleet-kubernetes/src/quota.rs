//! Checks before a run that its objects and pods fit the namespace's ResourceQuotas and
//! LimitRanges.

use std::collections::BTreeMap;

use kube::api::ListParams;
use serde_json::{Value, json};

use crate::cluster::{Cluster, items, retry};
use crate::error::{Cause, Tolerance};
use crate::quantity::{self, thousandths};

/// The amount of a count quota that one object uses, in thousandths.
const ONE_OBJECT: u128 = 1_000;
const RESOURCE_OPTIONS: &str = "--cpu, --memory, --cpu-limit and --memory-limit";

impl Cluster {
    /// Checks that the objects of [`manifests`](crate::manifest::manifests) fit into the namespace. It
    /// creates nothing.
    ///
    /// # Errors
    /// A line for each quota that is too small, or the reason why the API server is unusable.
    pub async fn check_quotas(&self, objects: &[Value], log: fn(&str)) -> Result<(), Vec<String>> {
        let Some(job) = objects.last() else {
            return Ok(());
        };
        let list = async || self.list("ResourceQuota", &ListParams::default()).await;
        let quotas = match retry(Tolerance::SHORT, log, list).await {
            Ok(quotas) => quotas,
            Err(error) if error.cause == Cause::Denied => {
                log(&format!("warning: cannot check the quotas: {error}"));
                Vec::new()
            }
            Err(error) => return Err(vec![error.to_string()]),
        };
        // A dry run adds the default limits, the priority class and any sidecars.
        let mut pod = job["spec"]["template"].clone();
        pod["apiVersion"] = json!("v1");
        pod["kind"] = json!("Pod");
        pod["metadata"]["generateName"] = "loadgen-".into();
        // The run's own service account does not exist yet.
        pod["spec"]["serviceAccountName"] = "default".into();
        let admitted = self.post_dry_run(&pod).await;
        let mut problems = shortfalls(objects, admitted.as_ref().unwrap_or(&pod), &quotas);
        // Other policies may reject only this pod, which has no Job and another service account.
        if let Err(error) = admitted
            && problems.is_empty()
            && is_about_resources(&error.to_string())
        {
            problems.push(format!(
                "the namespace rejects the pods: {error}; see {RESOURCE_OPTIONS}"
            ));
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }
}

/// Whether a pod was rejected by a quota or a LimitRange.
fn is_about_resources(message: &str) -> bool {
    let phrases = [
        "exceeded quota",
        "failed quota",
        " usage per ",
        " limit to request ratio ",
        ".resources.",
    ];
    phrases.iter().any(|it| message.contains(it))
}

/// Describes each resource of which a quota has less left than the run needs.
fn shortfalls(objects: &[Value], pod: &Value, quotas: &[Value]) -> Vec<String> {
    let needs = needs(objects, pod);
    let mut problems = Vec::new();
    for quota in quotas.iter().filter(|it| applies(&it["spec"], pod)) {
        for (resource, hard) in quota["spec"]["hard"].as_object().into_iter().flatten() {
            let used = amount(&quota["status"]["used"][resource]);
            let left = amount(hard).saturating_sub(used);
            let Some(needed) = needs.get(resource).filter(|it| **it > left) else {
                continue;
            };
            let option = match resource.as_str() {
                "cpu" | "requests.cpu" => " or a lower --cpu",
                "memory" | "requests.memory" => " or a lower --memory",
                "limits.cpu" => " or a lower --cpu-limit",
                "limits.memory" => " or a lower --memory-limit",
                _ => "",
            };
            problems.push(format!(
                "the run needs {} {resource}, and the quota {} has {} left; raise it, or use fewer --shards{option}",
                quantity::format(resource, *needed),
                quota["metadata"]["name"].as_str().unwrap_or_default(),
                quantity::format(resource, left),
            ));
        }
    }
    problems
}

fn amount(quantity: &Value) -> u128 {
    quantity.as_str().and_then(thousandths).unwrap_or(0)
}

/// What the run uses of each resource, in thousandths, under every name that a quota may have for
/// it.
fn needs(objects: &[Value], pod: &Value) -> BTreeMap<String, u128> {
    let mut needs = BTreeMap::<String, u128>::new();
    let mut add = |resource: &str, amount| *needs.entry(resource.to_owned()).or_default() += amount;
    let mut pods = 0;
    for object in objects {
        let plural = format!("{}s", object["kind"].as_str().unwrap_or_default()).to_lowercase();
        let group = object["apiVersion"]
            .as_str()
            .and_then(|it| it.split_once('/'));
        let group = group
            .map(|(group, _)| format!(".{group}"))
            .unwrap_or_default();
        add(&format!("count/{plural}{group}"), ONE_OBJECT);
        add(&plural, ONE_OBJECT);
        pods += u128::from(object["spec"]["parallelism"].as_u64().unwrap_or(0));
    }
    add("pods", pods * ONE_OBJECT);
    add("count/pods", pods * ONE_OBJECT);
    for resource in ["cpu", "memory", "ephemeral-storage"] {
        let request = pod_total(&pod["spec"], "requests", resource);
        let limit = pod_total(&pod["spec"], "limits", resource);
        add(resource, pods * request);
        add(&format!("requests.{resource}"), pods * request);
        add(&format!("limits.{resource}"), pods * limit);
    }
    needs
}

/// The sum over the containers that run together, or the largest init container if that needs more.
fn pod_total(spec: &Value, kind: &str, resource: &str) -> u128 {
    let of = |container: &Value| amount(&container["resources"][kind][resource]);
    let mut sidecars = 0;
    let mut peak = 0;
    for container in items(&spec["initContainers"]) {
        peak = peak.max(sidecars + of(container));
        if container["restartPolicy"] == "Always" {
            sidecars += of(container);
        }
    }
    peak.max(sidecars + items(&spec["containers"]).map(of).sum::<u128>())
}

/// Whether all scopes of a quota match the run's pods.
fn applies(spec: &Value, pod: &Value) -> bool {
    let class = &pod["spec"]["priorityClassName"];
    let matches = |scope: &Value, selector: &Value| match scope.as_str() {
        // The deadline is the Job's, not the pods'.
        Some("NotTerminating" | "NotBestEffort") => true,
        Some("PriorityClass") => {
            let is_listed = items(&selector["values"]).any(|it| it == class);
            match selector["operator"].as_str() {
                Some("In") => is_listed,
                Some("NotIn") => !is_listed,
                Some("DoesNotExist") => class.is_null(),
                _ => !class.is_null(),
            }
        }
        _ => false,
    };
    items(&spec["scopes"]).all(|it| matches(it, &Value::Null))
        && items(&spec["scopeSelector"]["matchExpressions"]).all(|it| matches(&it["scopeName"], it))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(spec: Value, used: Value) -> Vec<String> {
        let objects = [
            json!({"apiVersion": "v1", "kind": "ConfigMap"}),
            json!({"apiVersion": "v1", "kind": "ConfigMap"}),
            json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"parallelism": 3}}),
        ];
        let container = |cpu| json!({"resources": {"requests": {"cpu": cpu, "memory": "1Gi"}}});
        let mut sidecar = container("100m");
        sidecar["restartPolicy"] = "Always".into();
        let pod = json!({"spec": {"initContainers": [container("1"), sidecar], "containers": [container("1")]}});
        let quota = json!({"metadata": {"name": "q"}, "spec": spec, "status": {"used": used}});
        shortfalls(&objects, &pod, &[quota])
    }

    #[test]
    fn reports_each_resource_that_does_not_fit() {
        let hard = json!({"hard": {"configmaps": "3", "count/jobs.batch": "1", "cpu": "3300m", "pods": "3", "requests.memory": "6Gi"}});
        assert_eq!(check(hard.clone(), json!({"configmaps": "1"})), [""; 0]);
        let used = json!({"configmaps": "2", "count/jobs.batch": "1", "cpu": "1m", "pods": "9", "requests.memory": "1Gi"});
        let problems = check(hard, used);
        assert_eq!(
            problems
                .iter()
                .filter_map(|it| it.split(';').next())
                .collect::<Vec<_>>(),
            [
                "the run needs 2 configmaps, and the quota q has 1 left",
                "the run needs 1 count/jobs.batch, and the quota q has 0 left",
                "the run needs 3.3 cpu, and the quota q has 3.299 left",
                "the run needs 3 pods, and the quota q has 0 left",
                "the run needs 6144Mi requests.memory, and the quota q has 5120Mi left",
            ]
        );
    }

    #[test]
    fn ignores_quotas_for_other_pods() {
        let class = |operator| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": ["high"]}]}});
        for (mut spec, problems) in [
            (json!({"scopes": ["NotTerminating"]}), 1),
            (json!({"scopes": ["NotTerminating", "BestEffort"]}), 0),
            (class("In"), 0),
            (class("NotIn"), 1),
        ] {
            spec["hard"] = json!({"pods": "0"});
            assert_eq!(check(spec.clone(), json!({})).len(), problems, "{spec}");
        }
    }
}
