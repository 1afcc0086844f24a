//! Deletes issued access, for `access.revoke` and after a restore (OP-2, OP-8).
//!
//! A webhook can reject any single deletion, so each is attempted whatever happens to the others.
//! Bindings go first: a token has no rights without them, even if its ServiceAccount cannot be
//! deleted.

use std::collections::BTreeMap;

use agent_core::pbx::task::{AccountName, Uid};
use agent_drive::crash_point;
use futures_util::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding};
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::access::LABEL;
use super::{
    ADMISSION_TIMEOUT, ApiError, Cluster, FINALIZER_POLL_INTERVAL, FINALIZER_TIMEOUT, NAMESPACE,
    Result, WAITS_FOR_FINALIZERS,
};

const PARALLEL_REQUESTS: usize = 32;
/// The leader can bind an `edit` account again just before the account is deleted.
const ROUNDS: u32 = 2;

/// The issued accounts at one time, each with the UID of its ServiceAccount. An account of which
/// only a binding is left has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::host) struct AccountSet(BTreeMap<String, Option<String>>);

impl AccountSet {
    /// Whether the account of this name, whose ServiceAccount now has this UID, is still the one in
    /// the set.
    pub(super) fn includes(&self, name: &str, current_uid: Option<&str>) -> bool {
        self.0
            .get(name)
            .is_some_and(|listed| current_uid.is_none() || current_uid == listed.as_deref())
    }

    pub(in crate::host) fn has_name(&self, name: &AccountName) -> bool {
        self.0.contains_key(&name.to_string())
    }

    pub(in crate::host) fn only(&self, name: &AccountName) -> Self {
        let entry = self.0.get_key_value(&name.to_string());
        let entry = entry.map(|(name, uid)| (name.clone(), uid.clone()));
        Self(entry.into_iter().collect())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AccessKind {
    ClusterRoleBinding,
    RoleBinding,
    ServiceAccount,
}

/// An object of an issued account. All of them have the account's name.
#[derive(Clone)]
struct AccessObject {
    kind: AccessKind,
    name: String,
    namespace: String,
    uid: Uid,
    is_deleting: bool,
}

impl AccessObject {
    /// `None` if the object is not named like an account.
    fn of(kind: AccessKind, metadata: ObjectMeta) -> Option<Self> {
        let name = metadata.name?;
        AccountName::read(&name)?;
        Some(Self {
            kind,
            name,
            namespace: metadata.namespace.unwrap_or_default(),
            uid: Uid(metadata.uid.unwrap_or_default()),
            is_deleting: metadata.deletion_timestamp.is_some(),
        })
    }

    fn describe(&self) -> String {
        let Self {
            name, namespace, ..
        } = self;
        match self.kind {
            AccessKind::ClusterRoleBinding => format!("ClusterRoleBinding {name}"),
            AccessKind::RoleBinding => format!("RoleBinding {namespace}/{name}"),
            AccessKind::ServiceAccount => format!("ServiceAccount {namespace}/{name}"),
        }
    }
}

/// The UID of the ServiceAccount of this name.
fn account_uid<'a>(objects: &'a [AccessObject], name: &str) -> Option<&'a str> {
    objects
        .iter()
        .find(|object| object.kind == AccessKind::ServiceAccount && object.name == name)
        .map(|account| account.uid.0.as_str())
}

impl Cluster {
    pub(in crate::host) async fn account_set(&self) -> Result<AccountSet> {
        let objects = self.access_objects().await?;
        let entries = objects.iter().map(|object| {
            let uid = account_uid(&objects, &object.name);
            (object.name.clone(), uid.map(str::to_owned))
        });
        Ok(AccountSet(entries.collect()))
    }

    /// Deletes the accounts that have these names now, and their bindings.
    pub(in crate::host) async fn delete_accounts(&self, names: &[AccountName]) -> Result<()> {
        let names: Vec<String> = names.iter().map(AccountName::to_string).collect();
        self.delete_access(|name, _| names.iter().any(|it| it == name))
            .await
    }

    /// Deletes these accounts and their bindings, but no account that has been issued since under
    /// one of their names.
    pub(in crate::host) async fn delete_account_set(&self, accounts: &AccountSet) -> Result<()> {
        if accounts.0.is_empty() {
            return Ok(());
        }
        self.delete_access(|name, uid| accounts.includes(name, uid))
            .await
    }

    /// Succeeds only if a new listing no longer has the objects. `is_target` gets an account's name
    /// and UID.
    async fn delete_access(&self, is_target: impl Fn(&str, Option<&str>) -> bool) -> Result<()> {
        let targets = |objects: Vec<AccessObject>| -> Vec<AccessObject> {
            objects
                .iter()
                .filter(|object| is_target(&object.name, account_uid(&objects, &object.name)))
                .cloned()
                .collect()
        };
        let mut remaining = targets(self.access_objects().await?);
        let mut last_error = None;
        let mut finalizer_deadline = None;
        for _ in 0..ROUNDS {
            if remaining.is_empty() || last_error.is_some() {
                break;
            }
            let (accounts, bindings) = remaining
                .into_iter()
                .partition(|object| object.kind == AccessKind::ServiceAccount);
            let binding_error = self.delete_each(bindings).await;
            crash_point!("access.deleted");
            last_error = self.delete_each(accounts).await.or(binding_error);
            remaining = targets(self.access_objects().await?);

            let deadline = *finalizer_deadline.get_or_insert(Instant::now() + FINALIZER_TIMEOUT);
            while last_error.is_none()
                && remaining.iter().any(|object| object.is_deleting)
                && Instant::now() < deadline
            {
                sleep(FINALIZER_POLL_INTERVAL).await;
                remaining = targets(self.access_objects().await?);
            }
        }

        let Some(first) = remaining.first() else {
            return Ok(());
        };
        Err(ApiError::Undeleted {
            objects: match remaining.len() - 1 {
                0 => first.describe(),
                more => format!("{} and {more} more", first.describe()),
            },
            cause: match last_error {
                Some(error) => error.summary(),
                None if first.is_deleting => WAITS_FOR_FINALIZERS.to_owned(),
                None => "it is still listed after its deletion".to_owned(),
            },
        })
    }

    /// Returns the last error.
    async fn delete_each(&self, objects: Vec<AccessObject>) -> Option<ApiError> {
        let deadline = Instant::now() + ADMISSION_TIMEOUT;
        let deletions: Vec<_> = objects
            .into_iter()
            .map(|object| timeout_at(deadline, self.delete_object(object)))
            .collect();
        let mut results = stream::iter(deletions).buffer_unordered(PARALLEL_REQUESTS);
        let mut last_error = None;
        while let Some(result) = results.next().await {
            let result = result.unwrap_or(Err(ApiError::NoResponse(ADMISSION_TIMEOUT)));
            last_error = result.err().or(last_error);
        }
        last_error
    }

    async fn delete_object(&self, object: AccessObject) -> Result<()> {
        let AccessObject { name, uid, .. } = &object;
        match object.kind {
            AccessKind::ClusterRoleBinding => {
                let api = self.all::<ClusterRoleBinding>().await?;
                self.delete(&api, name, uid).await
            }
            AccessKind::RoleBinding => {
                let api = self.namespaced::<RoleBinding>(&object.namespace).await?;
                self.delete(&api, name, uid).await
            }
            AccessKind::ServiceAccount => {
                let api = self.namespaced::<ServiceAccount>(NAMESPACE).await?;
                self.delete(&api, name, uid).await
            }
        }
    }

    /// Lists the ServiceAccounts last. An account is created before its bindings, so the bindings
    /// of one that another server is issuing are never seen without it.
    async fn access_objects(&self) -> Result<Vec<AccessObject>> {
        let cluster_bindings = self.all::<ClusterRoleBinding>().await?;
        let bindings = self.all::<RoleBinding>().await?;
        let accounts = self.namespaced::<ServiceAccount>(NAMESPACE).await?;
        let lists = [
            (
                AccessKind::ClusterRoleBinding,
                self.list_metadata(&cluster_bindings, "").await?,
            ),
            (
                AccessKind::RoleBinding,
                self.list_metadata(&bindings, LABEL).await?,
            ),
            (
                AccessKind::ServiceAccount,
                self.list_metadata(&accounts, "").await?,
            ),
        ];
        let objects = lists.into_iter().flat_map(|(kind, list)| {
            list.into_iter()
                .filter_map(move |metadata| AccessObject::of(kind, metadata))
        });
        Ok(objects.collect())
    }
}
