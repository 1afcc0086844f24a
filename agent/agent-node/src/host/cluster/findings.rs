//! Finds the parts of a cluster that do not work although k3s does (OP-13). It only reads.

use agent_drive::transport::reachable_address;
use futures_util::future::join_all;
use http::{Request, Uri};
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;
use protocol::id::NodeName;
use serde_json::Value;

use super::health::is_available;
use super::{ApiError, Cluster, HTTPS_PORT, KUBE_SYSTEM, PROBE_TIMEOUT, Result};
use crate::host::support::items;

impl Cluster {
    /// `node` is this server's, if it runs a kubelet.
    pub(in crate::host) async fn findings(&self, node: Option<&NodeName>) -> Result<Vec<String>> {
        let mut findings = Vec::new();
        if let Some(node) = node
            && !self.status_of(node).await?.is_ready
        {
            findings.push(format!("Node {node} is not Ready"));
        }
        for kind in ["mutating", "validating"] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations");
            let list = self.read_json(&path).await?;
            let mut webhooks: Vec<_> = items(&list["items"])
                .flat_map(|it| items(&it["webhooks"]))
                .collect();
            webhooks.retain(|it| it["failurePolicy"] != "Ignore");
            let checks: Vec<_> = webhooks
                .iter()
                .map(|it| self.has_backend(&it["clientConfig"]))
                .collect();
            for (has_backend, webhook) in join_all(checks).await.into_iter().zip(webhooks) {
                if !has_backend? {
                    findings.push(format!("webhook {} has no backend", text(&webhook["name"])));
                }
            }
        }
        let deployments: Vec<Deployment> =
            self.list(&self.namespaced(KUBE_SYSTEM).await?, "").await?;
        let unavailable = deployments.iter().filter(|it| !is_available(it));
        findings.extend(unavailable.map(|deployment| {
            format!(
                "Deployment {KUBE_SYSTEM}/{} is not available",
                deployment.name_any()
            )
        }));
        Ok(findings)
    }

    async fn has_backend(&self, client: &Value) -> Result<bool> {
        if let Some(url) = client["url"].as_str().and_then(|it| it.parse::<Uri>().ok()) {
            let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
            let connect = reachable_address(host, url.port_u16().unwrap_or(HTTPS_PORT));
            return Ok(matches!(
                tokio::time::timeout(PROBE_TIMEOUT, connect).await,
                Ok(Ok(_))
            ));
        }
        let namespace = text(&client["service"]["namespace"]);
        let name = text(&client["service"]["name"]);
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=kubernetes.io/service-name%3D{name}"
        );
        let slices = self.read_json(&path).await?;
        let mut endpoints = items(&slices["items"]).flat_map(|it| items(&it["endpoints"]));
        Ok(endpoints.any(|it| it["conditions"]["ready"] != false))
    }

    /// The typed forms of these kinds would enlarge the binary for a few fields.
    async fn read_json(&self, path: &str) -> Result<Value> {
        let request = Request::get(path).body(Vec::new());
        let request = request.map_err(|error| ApiError::Unexpected(error.to_string()))?;
        self.checked(self.client().await?.request(request).await)
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
