//! Finds kinds by name in the API server's aggregated discovery document.

use http::header::ACCEPT;
use http::{HeaderValue, Request, Uri};
use kube::api::{ApiResource, GroupVersionKind};
use serde_json::Value;

use super::{ApiError, Cluster, Result};
use crate::host::support::items;

/// Kubernetes serves `v2` from 1.30 on, and `v2beta1` from 1.27 on.
const MEDIA_TYPES: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
                           application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";

#[derive(Default)]
pub(super) struct Discovery {
    /// The versions of a group are adjacent, with the preferred one first.
    served: Vec<ServedKind>,
    /// The group versions whose extension server does not respond. They may have any kind.
    pub(super) unavailable: Vec<String>,
}

pub(super) struct ServedKind {
    pub(super) resource: ApiResource,
    pub(super) is_namespaced: bool,
}

impl Cluster {
    pub(super) async fn discover(&self) -> Result<Discovery> {
        let mut request = Request::new(Vec::new());
        *request.uri_mut() = Uri::from_static("/apis");
        request
            .headers_mut()
            .insert(ACCEPT, HeaderValue::from_static(MEDIA_TYPES));
        let text = self.checked(self.client().await?.request_text(request).await)?;
        Discovery::parse(&text)
            .ok_or_else(|| ApiError::Unexpected("/apis is not an APIGroupDiscoveryList".to_owned()))
    }
}

impl Discovery {
    pub(super) fn unavailable_groups(&self) -> Vec<String> {
        let versions = self.unavailable.iter().filter_map(|it| it.split_once('/'));
        versions.map(|(group, _)| group.to_owned()).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let document: Value = serde_json::from_str(text).ok()?;
        if document["kind"] != "APIGroupDiscoveryList" {
            return None;
        }
        let mut discovery = Self::default();
        for group in items(&document["items"]) {
            for version in items(&group["versions"]) {
                discovery.add(group["metadata"]["name"].as_str()?, version)?;
            }
        }
        Some(discovery)
    }

    fn add(&mut self, group: &str, version: &Value) -> Option<()> {
        let name = version["version"].as_str()?;
        if version["freshness"] == "Stale" {
            self.unavailable.push(format!("{group}/{name}"));
            return Some(());
        }
        for resource in items(&version["resources"]) {
            // An entry that has only subresources has no kind.
            if let Some(kind) = resource["responseKind"]["kind"].as_str() {
                let kind = GroupVersionKind::gvk(group, name, kind);
                self.served.push(ServedKind {
                    resource: ApiResource::from_gvk_with_plural(
                        &kind,
                        resource["resource"].as_str()?,
                    ),
                    is_namespaced: resource["scope"] == "Namespaced",
                });
            }
        }
        Some(())
    }

    /// The kinds of this name, in every group and version.
    pub(super) fn all_versions(&self, kind: &str) -> Vec<&ServedKind> {
        self.served
            .iter()
            .filter(|it| it.resource.kind == kind)
            .collect()
    }

    /// The kinds of this name, once for each group.
    pub(super) fn preferred_versions(&self, kind: &str) -> Vec<&ServedKind> {
        let mut kinds = self.all_versions(kind);
        kinds.dedup_by(|a, b| a.resource.group == b.resource.group);
        kinds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule ADD-17
    #[test]
    fn another_document_does_not_mean_that_no_kind_exists() {
        for text in ["", "{}", r#"{"kind": "APIGroupList", "groups": []}"#] {
            assert!(Discovery::parse(text).is_none(), "{text}");
        }
    }
}
