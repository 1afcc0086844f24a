//! Issued access: a ServiceAccount for each subject and role, its bindings, and expiring tokens
//! (OP-7, OP-8).

use agent_core::pbx::task::{Account, AccountName};
use agent_drive::crash_point;
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding, RoleRef, Subject};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use protocol::id::NodeName;
use protocol::pbx::operation::Role;
use protocol::seal::Secret;
use protocol::time::Timestamp;
use serde_json::json;

use super::{ApiError, Cluster, DEFAULT_API_PORT, NAMESPACE, Result, named, post_params, uid};

pub(super) const LABEL: &str = "pbx.io/access";
/// When access was requested, in Unix milliseconds. After a restore, agents up to 0.4.0 compare it
/// with their revocations.
const REQUESTED_AT: &str = "pbx.io/asked-at";

pub(in crate::host) struct Token {
    pub(in crate::host) text: Secret,
    pub(in crate::host) lifetime_seconds: u64,
}

impl Cluster {
    /// Returns false only if the API confirms that the ServiceAccount does not exist.
    pub(in crate::host) async fn has_service_account(&self, name: &AccountName) -> Result<bool> {
        let api = self.namespaced::<ServiceAccount>(NAMESPACE).await?;
        Ok(self.find(&api, &name.to_string()).await?.is_some())
    }

    /// Creates an account unless it exists, and binds it to its role. It binds no other account,
    /// which may be a restored one.
    pub(in crate::host) async fn ensure_account(&self, account: &Account) -> Result<()> {
        let name = account.name.to_string();
        self.ensure_namespace().await?;
        let api = self.namespaced::<ServiceAccount>(NAMESPACE).await?;
        let mut existing = self.find(&api, &name).await?;
        // Binding a revoked account again would make its tokens work.
        if let Some(revoked) = existing.take_if(|it| it.metadata.deletion_timestamp.is_some()) {
            self.wait_until_gone(&api, &revoked).await?;
        }
        self.wait_for_deleted_bindings(&account.name).await?;
        if existing.is_none() {
            let mut desired = ServiceAccount {
                metadata: labelled(&name),
                ..ServiceAccount::default()
            };
            desired.annotations_mut().insert(
                REQUESTED_AT.to_owned(),
                account.asked_at.unix_ms().to_string(),
            );
            self.apply(&api, &desired).await?;
        }
        crash_point!("access.account");
        match account.name.role {
            Role::Admin => self.bind_cluster_wide(&name, "cluster-admin").await?,
            Role::View => self.bind_cluster_wide(&name, "view").await?,
            Role::Edit => self.bind_editors(&[name]).await?,
        }
        crash_point!("access.bound");
        Ok(())
    }

    /// Waits until those bindings of an account are gone that are being deleted. An update of such
    /// a binding succeeds, but the access would end with its last finalizer.
    async fn wait_for_deleted_bindings(&self, account: &AccountName) -> Result<()> {
        let name = account.to_string();
        let api = self.all::<ClusterRoleBinding>().await?;
        if let Some(binding) = self.find(&api, &name).await?
            && binding.metadata.deletion_timestamp.is_some()
        {
            self.wait_until_gone(&api, &binding).await?;
        }
        if account.role != Role::Edit {
            return Ok(());
        }

        let namespaces = self.all::<Namespace>().await?;
        for binding in self.list::<RoleBinding>(&self.all().await?, LABEL).await? {
            if binding.name_any() != name || binding.metadata.deletion_timestamp.is_none() {
                continue;
            }
            // A namespace that is being deleted gets no new binding.
            let namespace = binding.namespace().unwrap_or_default();
            let found = self.find(&namespaces, &namespace).await?;
            if found.is_some_and(|found| found.metadata.deletion_timestamp.is_none()) {
                self.wait_until_gone(&self.namespaced(&namespace).await?, &binding)
                    .await?;
            }
        }
        Ok(())
    }

    pub(super) async fn bind_cluster_wide(&self, account: &str, role: &str) -> Result<()> {
        let api = self.all::<ClusterRoleBinding>().await?;
        // A binding's role is immutable, and version 0.1.0 bound `edit` cluster-wide.
        if let Some(old) = self.find(&api, account).await?
            && old.role_ref.name != role
        {
            self.delete(&api, account, &uid(&old)).await?;
            self.wait_until_gone(&api, &old).await?;
        }
        let binding = ClusterRoleBinding {
            metadata: labelled(account),
            role_ref: cluster_role(role),
            subjects: Some(vec![subject(account)]),
        };
        self.apply(&api, &binding).await.map(drop)
    }

    /// Requests a token. The API server may grant another lifetime.
    pub(in crate::host) async fn request_token(
        &self,
        account: &AccountName,
        seconds: u64,
    ) -> Result<Token> {
        let request = TokenRequest {
            spec: TokenRequestSpec {
                expiration_seconds: seconds.try_into().ok(),
                ..TokenRequestSpec::default()
            },
            ..TokenRequest::default()
        };
        let api = self.namespaced::<ServiceAccount>(NAMESPACE).await?;
        let issued = self.checked(
            api.create_token_request(&account.to_string(), &post_params(), &request)
                .await,
        )?;
        let status = issued
            .status
            .ok_or_else(|| ApiError::Unexpected("a TokenRequest without a token".to_owned()))?;
        Ok(Token {
            text: status.token.into(),
            lifetime_seconds: issued
                .spec
                .expiration_seconds
                .map_or(seconds, i64::unsigned_abs),
        })
    }

    /// A kubeconfig for use outside the node, with the node's address and the cluster's CA.
    pub(in crate::host) async fn build_kubeconfig(
        &self,
        token: &Secret,
        own_name: &NodeName,
    ) -> Result<Secret> {
        let addresses = self
            .node(own_name)
            .await?
            .and_then(|node| node.status?.addresses)
            .unwrap_or_default();
        let preferred = ["ExternalIP", "InternalIP"]
            .into_iter()
            .find_map(|kind| addresses.iter().find(|it| it.type_ == kind));
        let address = &preferred
            .ok_or_else(|| ApiError::Unexpected(format!("the Node {own_name} has no address")))?
            .address;
        let host = if address.contains(':') {
            format!("[{address}]")
        } else {
            address.clone()
        };

        let file = self.read_kubeconfig()?;
        let cluster = file.clusters.into_iter().find_map(|it| it.cluster);
        let (server, authority) = match cluster {
            Some(cluster) => (cluster.server, cluster.certificate_authority_data),
            None => (None, None),
        };
        let server = server.and_then(|url| url.parse::<http::Uri>().ok());
        let port = server
            .and_then(|url| url.port_u16())
            .unwrap_or(DEFAULT_API_PORT);

        let token = token.expose_text().unwrap_or_default();
        // JSON is valid YAML, and its quoting prevents injection.
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "pbx", "cluster": {
                "server": format!("https://{host}:{port}"),
                "certificate-authority-data": authority,
            }}],
            "users": [{"name": "pbx", "user": {"token": token}}],
            "contexts": [{"name": "pbx", "context": {"cluster": "pbx", "user": "pbx"}}],
            "current-context": "pbx",
        });
        Ok(Secret::from(kubeconfig.to_string()))
    }

    /// The accounts that agents have issued.
    async fn accounts(&self) -> Result<Vec<Account>> {
        let accounts = self
            .list::<ServiceAccount>(&self.namespaced(NAMESPACE).await?, "")
            .await?;
        Ok(accounts
            .iter()
            .filter_map(|account| {
                let requested_at = account
                    .annotations()
                    .get(REQUESTED_AT)
                    .and_then(|ms| ms.parse().ok());
                Some(Account {
                    name: AccountName::read(&account.name_any())?,
                    asked_at: Timestamp::from_unix_ms(requested_at.unwrap_or(0)),
                })
            })
            .collect())
    }

    /// Like `accounts`, but includes accounts of which only a binding is left. Such a binding would
    /// grant its role to a new ServiceAccount of the same name.
    pub(in crate::host) async fn accounts_and_orphans(&self) -> Result<Vec<Account>> {
        let mut accounts = self.accounts().await?;
        let mut bindings = self
            .list_metadata::<ClusterRoleBinding>(&self.all().await?, "")
            .await?;
        bindings.extend(
            self.list_metadata::<RoleBinding>(&self.all().await?, LABEL)
                .await?,
        );
        for name in bindings
            .iter()
            .filter_map(|it| AccountName::read(it.name.as_deref()?))
        {
            if !accounts.iter().any(|it| it.name == name) {
                accounts.push(Account {
                    name,
                    asked_at: Timestamp::from_unix_ms(0),
                });
            }
        }
        Ok(accounts)
    }
}

pub(super) fn labelled(name: &str) -> ObjectMeta {
    ObjectMeta {
        labels: Some([(LABEL.to_owned(), "true".to_owned())].into()),
        ..named(name)
    }
}

pub(super) fn cluster_role(name: &str) -> RoleRef {
    RoleRef {
        api_group: "rbac.authorization.k8s.io".to_owned(),
        kind: "ClusterRole".to_owned(),
        name: name.to_owned(),
    }
}

pub(super) fn subject(account: &str) -> Subject {
    Subject {
        kind: "ServiceAccount".to_owned(),
        name: account.to_owned(),
        namespace: Some(NAMESPACE.to_owned()),
        api_group: None,
    }
}
