//! The `edit` role: `view` cluster-wide, and `edit` in each namespace that allows no privilege
//! escalation (OP-7).
//!
//! Kubernetes's `edit` can read a namespace's Secrets and act as any of its ServiceAccounts. It is
//! therefore withheld in system namespaces, and wherever a ServiceAccount has sensitive permissions
//! cluster-wide or in a withheld namespace.

use std::collections::BTreeSet;

use agent_core::pbx::task::AccountName;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::api::rbac::v1::{
    ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};
use kube::ResourceExt as _;
use protocol::pbx::operation;

use super::access::{LABEL, cluster_role, labelled, subject};
use super::{AccountSet, ApiError, Cluster, KUBE_SYSTEM, NAMESPACE, Result, uid};

impl Cluster {
    /// Brings the bindings of the `edit` accounts up to date. Deleted accounts get none, nor do the
    /// `restored` ones, which are to be deleted.
    pub(in crate::host) async fn reconcile_editors(&self, restored: &AccountSet) -> Result<()> {
        let api = self.namespaced::<ServiceAccount>(NAMESPACE).await?;
        let accounts = self.list_metadata(&api, "").await?;
        let editors: Vec<String> = accounts
            .into_iter()
            .filter(|account| account.deletion_timestamp.is_none())
            .filter_map(|account| {
                let name = account.name?;
                let is_editor = AccountName::read(&name)?.role == operation::Role::Edit;
                (is_editor && !restored.includes(&name, account.uid.as_deref())).then_some(name)
            })
            .collect();
        self.bind_editors(&editors).await
    }

    /// Brings the bindings of these `edit` accounts up to date, and binds no other account.
    pub(super) async fn bind_editors(&self, editors: &[String]) -> Result<()> {
        if editors.is_empty() {
            return Ok(());
        }

        for editor in editors {
            self.bind_cluster_wide(editor, "view").await?;
        }

        let namespaces = self.list::<Namespace>(&self.all().await?, "").await?;
        let withheld = Rbac {
            cluster_roles: self.list(&self.all().await?, "").await?,
            cluster_bindings: self.list(&self.all().await?, "").await?,
            roles: self.list(&self.all().await?, "").await?,
            bindings: self.list(&self.all().await?, "").await?,
        }
        .withheld_namespaces();
        let bound = self.unbind_editors(&withheld).await?;

        let active = namespaces
            .iter()
            .filter(|it| it.metadata.deletion_timestamp.is_none())
            .map(Namespace::name_any);
        for namespace in active.filter(|it| !withheld.contains(it)) {
            for editor in editors {
                if bound.contains(&(namespace.clone(), editor.clone())) {
                    continue;
                }
                let binding = RoleBinding {
                    metadata: labelled(editor),
                    role_ref: cluster_role("edit"),
                    subjects: Some(vec![subject(editor)]),
                };
                match self
                    .apply(&self.namespaced(&namespace).await?, &binding)
                    .await
                {
                    // The namespace was deleted meanwhile, or its admission policy forbids the
                    // binding.
                    Ok(_)
                    | Err(ApiError::Status {
                        code: 403 | 404, ..
                    }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Deletes the agents' RoleBindings in these namespaces. Returns the others.
    async fn unbind_editors(
        &self,
        namespaces: &BTreeSet<String>,
    ) -> Result<BTreeSet<(String, String)>> {
        let mut remaining = BTreeSet::new();
        for binding in self.list::<RoleBinding>(&self.all().await?, LABEL).await? {
            let namespace = binding.namespace().unwrap_or_default();
            let name = binding.name_any();
            if AccountName::read(&name).is_some() && namespaces.contains(&namespace) {
                self.delete::<RoleBinding>(
                    &self.namespaced(&namespace).await?,
                    &name,
                    &uid(&binding),
                )
                .await?;
            } else {
                remaining.insert((namespace, name));
            }
        }
        Ok(remaining)
    }
}

struct Rbac {
    cluster_roles: Vec<ClusterRole>,
    cluster_bindings: Vec<ClusterRoleBinding>,
    roles: Vec<Role>,
    bindings: Vec<RoleBinding>,
}

impl Rbac {
    fn withheld_namespaces(&self) -> BTreeSet<String> {
        let mut pending = vec![KUBE_SYSTEM, NAMESPACE, "kube-public", "kube-node-lease"];
        for binding in self
            .cluster_bindings
            .iter()
            .filter(|it| self.is_sensitive(&it.role_ref, ""))
        {
            pending.extend(account_namespaces(binding.subjects.as_deref()));
        }
        let mut withheld = BTreeSet::new();
        while let Some(namespace) = pending.pop() {
            if !withheld.insert(namespace.to_owned()) {
                continue;
            }
            for binding in &self.bindings {
                if binding.metadata.namespace.as_deref() == Some(namespace)
                    && self.is_sensitive(&binding.role_ref, namespace)
                {
                    pending.extend(account_namespaces(binding.subjects.as_deref()));
                }
            }
        }
        withheld
    }

    /// A role that does not exist yet counts as sensitive.
    fn is_sensitive(&self, role: &RoleRef, namespace: &str) -> bool {
        let rules = match role.kind.as_str() {
            "Role" => self
                .roles
                .iter()
                .find(|candidate| {
                    candidate.name_any() == role.name
                        && candidate.metadata.namespace.as_deref() == Some(namespace)
                })
                .map(|it| &it.rules),
            _ => self
                .cluster_roles
                .iter()
                .find(|it| it.name_any() == role.name)
                .map(|it| &it.rules),
        };
        rules.is_none_or(|rules| rules.iter().flatten().any(is_sensitive))
    }
}

/// Whether a rule can read Secrets, reach into containers or change state.
fn is_sensitive(rule: &PolicyRule) -> bool {
    let writes = rule
        .verbs
        .iter()
        .any(|verb| !matches!(verb.as_str(), "get" | "list" | "watch"));
    rule.resources
        .iter()
        .flatten()
        .any(|resource| match resource.rsplit('/').next() {
            Some("*" | "secrets" | "exec" | "attach" | "proxy" | "portforward") => true,
            Some("events" | "tokenreviews" | "subjectaccessreviews") => false,
            _ => writes,
        })
}

/// The namespace of the ServiceAccounts that a subject names, in any of its three spellings.
fn account_namespace(subject: &Subject) -> Option<&str> {
    match subject.kind.as_str() {
        "ServiceAccount" => subject.namespace.as_deref(),
        "Group" => subject.name.strip_prefix("system:serviceaccounts:"),
        _ => subject
            .name
            .strip_prefix("system:serviceaccount:")?
            .split(':')
            .next(),
    }
}

fn account_namespaces(subjects: Option<&[Subject]>) -> impl Iterator<Item = &str> {
    subjects.into_iter().flatten().filter_map(account_namespace)
}
