//! Copies the settings of a Node, and applies them to its successor (OP-4).

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::time::Duration;

use backon::Retryable as _;
use k8s_openapi::api::core::v1::{Node, NodeSpec, Taint};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use protocol::id::NodeName;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{ApiError, Cluster, Result, named, post_params, uid};

/// These annotations describe the etcd member, which a rejoin replaces.
const MEMBER_ANNOTATIONS: &str = "etcd.k3s.cattle.io/";
/// Kubernetes derives these taints from the Node's state.
const STATE_TAINTS: [&str; 2] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/shutdown",
];
/// The cloud controller removes this taint once it has set up a Node, so it must not be added
/// again.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// The kubelet and the controllers also write to a new Node.
const PATCH_RETRIES: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::host) struct SavedNode {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    spec: NodeSpec,
}

impl SavedNode {
    fn of(node: Node) -> Self {
        let mut annotations = node.metadata.annotations.unwrap_or_default();
        annotations.retain(|key, _| !key.starts_with(MEMBER_ANNOTATIONS));
        let mut spec = node.spec.unwrap_or_default();
        if let Some(taints) = &mut spec.taints {
            taints.retain(|taint| {
                !STATE_TAINTS
                    .iter()
                    .any(|prefix| taint.key.starts_with(prefix))
            });
        }
        Self {
            labels: node.metadata.labels.unwrap_or_default(),
            annotations,
            spec,
        }
    }

    fn taints(&self) -> &[Taint] {
        self.spec.taints.as_deref().unwrap_or_default()
    }

    fn pod_ranges(&self) -> &[String] {
        self.spec.pod_cidrs.as_deref().unwrap_or_default()
    }

    /// The Node to create. It gives up a pod range that one of `others` has taken.
    fn into_node(mut self, name: &NodeName, others: &[Node]) -> Node {
        let mut taken = others.iter().flat_map(pod_ranges);
        if taken.any(|range| self.pod_ranges().contains(range)) {
            self.spec.pod_cidr = None;
            self.spec.pod_cidrs = None;
        }
        Node {
            metadata: ObjectMeta {
                labels: Some(self.labels),
                annotations: Some(self.annotations),
                ..named(name.as_str())
            },
            spec: Some(self.spec),
            status: None,
        }
    }

    /// The patch that adds what `node` lacks, if anything. Values that it has are newer, and stay.
    fn patch_for(&self, node: &Node) -> Option<Value> {
        let missing = |saved: &BTreeMap<String, String>, current: &BTreeMap<String, String>| {
            let mut missing = saved.clone();
            missing.retain(|key, _| !current.contains_key(key));
            missing
        };
        let labels = missing(&self.labels, node.labels());
        let annotations = missing(&self.annotations, node.annotations());
        let spec = node.spec.clone().unwrap_or_default();
        let current = spec.taints.unwrap_or_default();
        let added: Vec<_> = self
            .taints()
            .iter()
            .filter(|taint| {
                let is_same =
                    |other: &Taint| other.key == taint.key && other.effect == taint.effect;
                taint.key != UNINITIALIZED && !current.iter().any(is_same)
            })
            .collect();
        let unschedulable = spec.unschedulable.or(self.spec.unschedulable);
        let is_complete = labels.is_empty()
            && annotations.is_empty()
            && added.is_empty()
            && unschedulable == spec.unschedulable;
        if is_complete {
            return None;
        }
        // The list of taints is replaced as a whole.
        let taints: Vec<&Taint> = current.iter().chain(added).collect();
        Some(json!({
            "metadata": {
                "resourceVersion": node.resource_version(),
                "labels": labels,
                "annotations": annotations,
            },
            "spec": {"taints": taints, "unschedulable": unschedulable},
        }))
    }

    /// The labels and taints as kubectl takes them, without those that Kubernetes and k3s set on
    /// every Node.
    fn describe(&self) -> String {
        let is_automatic = |key: &str| {
            let domain = key.split_once('/').map_or("", |(domain, _)| domain);
            domain.ends_with("kubernetes.io") && domain != "node-role.kubernetes.io"
        };
        let labels = self.labels.iter().filter(|(key, _)| !is_automatic(key));
        let labels = labels.map(|(key, value)| format!("{key}={value}"));
        let taints = self.taints().iter().map(|taint| {
            let value = taint.value.as_deref().unwrap_or_default();
            format!("{}={value}:{}", taint.key, taint.effect)
        });
        taints.chain(labels).collect::<Vec<_>>().join(" ")
    }
}

fn pod_ranges(node: &Node) -> &[String] {
    let ranges = node
        .spec
        .as_ref()
        .and_then(|spec| spec.pod_cidrs.as_deref());
    ranges.unwrap_or_default()
}

impl Cluster {
    pub(in crate::host) async fn save_node(&self, name: &NodeName) -> Result<Option<SavedNode>> {
        Ok(self.node(name).await?.map(SavedNode::of))
    }

    /// Does nothing if the Node exists.
    pub(in crate::host) async fn recreate_node(
        &self,
        name: &NodeName,
        saved: SavedNode,
    ) -> Result<()> {
        match self.node(name).await? {
            Some(node) if node.metadata.deletion_timestamp.is_none() => return Ok(()),
            Some(node) => self.wait_for_deletion(name, &uid(&node)).await?,
            None => {}
        }
        let api = self.all::<Node>().await?;
        let node = saved.into_node(name, &self.list(&api, "").await?);
        self.checked(api.create(&post_params(), &node).await)
            .map(drop)
    }

    /// Adds the saved settings that the Node lacks, and returns those that it cannot get back.
    pub(in crate::host) async fn complete_node(
        &self,
        name: &NodeName,
        saved: &SavedNode,
    ) -> Vec<String> {
        let result = (|| self.patch_missing(name, saved))
            .retry(repeat_n(Duration::ZERO, PATCH_RETRIES))
            .when(|error| matches!(error, ApiError::Status { code: 409, .. }))
            .await;
        let lost = match result {
            Err(error) => format!(
                "cannot restore the taints and labels of Node {name} ({}): {}",
                saved.describe(),
                error.summary()
            ),
            Ok(node)
                if !saved.pod_ranges().is_empty() && pod_ranges(&node) != saved.pod_ranges() =>
            {
                format!(
                    "Node {name} has the pod range {} instead of {}",
                    pod_ranges(&node).join(","),
                    saved.pod_ranges().join(",")
                )
            }
            Ok(_) => return Vec::new(),
        };
        vec![lost]
    }

    async fn patch_missing(&self, name: &NodeName, saved: &SavedNode) -> Result<Node> {
        let node = self.node(name).await?;
        let node =
            node.ok_or_else(|| ApiError::Unexpected("the Node does not exist".to_owned()))?;
        if let Some(patch) = saved.patch_for(&node) {
            self.patch_node(name, patch).await?;
        }
        Ok(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(metadata: &Value, spec: &Value) -> Node {
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn taint(key: &str) -> Value {
        json!({"key": key, "effect": "NoSchedule"})
    }

    fn saved() -> SavedNode {
        SavedNode::of(node(
            &json!({
                "uid": "old", "finalizers": ["wrangler.cattle.io/node"],
                "labels": {"role": "media", "kubernetes.io/os": "linux"},
                "annotations": {"owner": "voice", "etcd.k3s.cattle.io/remove": "true"},
            }),
            &json!({
                "podCIDR": "10.42.1.0/24", "podCIDRs": ["10.42.1.0/24"], "unschedulable": true,
                "taints": [taint("dedicated"), taint("node.kubernetes.io/unreachable")],
            }),
        ))
    }

    // rule OP-4
    #[test]
    fn successor_has_the_settings_but_not_the_state_or_a_taken_range() {
        let name = "n-1".parse().unwrap();
        let metadata = json!({
            "name": "n-1", "labels": {"role": "media", "kubernetes.io/os": "linux"}, "annotations": {"owner": "voice"},
        });
        let mut spec = json!({"unschedulable": true, "taints": [taint("dedicated")]});
        let other = node(&json!({}), &json!({"podCIDRs": ["10.42.1.0/24"]}));
        assert_eq!(saved().into_node(&name, &[other]), node(&metadata, &spec));

        spec["podCIDR"] = json!("10.42.1.0/24");
        spec["podCIDRs"] = json!(["10.42.1.0/24"]);
        let successor = saved().into_node(&name, &[]);
        assert_eq!(successor, node(&metadata, &spec));
        assert_eq!(saved().patch_for(&successor), None);
        assert_eq!(saved().describe(), "dedicated=:NoSchedule role=media");
    }

    // rule OP-4
    #[test]
    fn registered_node_keeps_its_own_values() {
        let registered = node(
            &json!({"resourceVersion": "7", "labels": {"role": "edge"}}),
            &json!({"taints": [taint("own")]}),
        );
        let expected = json!({
            "metadata": {"resourceVersion": "7", "labels": {"kubernetes.io/os": "linux"}, "annotations": {"owner": "voice"}},
            "spec": {"taints": [taint("own"), taint("dedicated")], "unschedulable": true},
        });
        assert_eq!(saved().patch_for(&registered), Some(expected));
    }
}
