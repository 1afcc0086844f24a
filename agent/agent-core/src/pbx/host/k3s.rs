//! Renders k3s's configuration drop-ins (FILE-16) and the Secrets that k3s reads (FILE-17). The
//! host writes them and decrypts the sealed values.

use protocol::hash::Sha256Hex;
use protocol::id::ClusterId;
use protocol::pbx::enroll::BootstrapSecrets;
use protocol::pbx::sync::{HostConfig, IngressMode};
use protocol::seal::Sealed;

use super::cron;
use super::task::DropIns;
use crate::pbx::addon::object::MANAGED_LABEL;

pub const SNAPSHOTS_DROP_IN: &str = "50-pbx-snapshots.yaml";
pub const INGRESS_DROP_IN: &str = "50-pbx-ingress.yaml";

/// The number of hex digits in k3s's hash of a token.
const TOKEN_HASH_DIGITS: usize = 12;

/// A complete file in k3s's configuration directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropIn {
    pub name: &'static str,
    /// The YAML content.
    pub content: String,
}

impl From<&HostConfig> for DropIns {
    fn from(host: &HostConfig) -> Self {
        Self {
            snapshot_schedule: host.snapshot_schedule.clone(),
            snapshot_retention: host.snapshot_retention,
            ingress_mode: Some(host.ingress_mode.clone())
                .filter(|mode| !matches!(mode, IngressMode::Unknown(_))),
        }
    }
}

impl DropIns {
    /// The drop-ins to write. A drop-in for an unknown ingress mode (WIRE-5) or an invalid schedule
    /// is omitted, which leaves the existing file unchanged.
    pub fn files(&self) -> Vec<DropIn> {
        // A JSON string is always a valid YAML string.
        let schedule = serde_json::Value::from(self.snapshot_schedule.as_str());
        let snapshots = DropIn {
            name: SNAPSHOTS_DROP_IN,
            content: format!(
                "etcd-snapshot-schedule-cron: {schedule}\netcd-snapshot-retention: {}\n",
                self.snapshot_retention
            ),
        };
        let ingress = match &self.ingress_mode {
            Some(IngressMode::Bundled) => Some(""),
            Some(IngressMode::Addon) => Some("disable+:\n- traefik\n- servicelb\n"),
            Some(IngressMode::Unknown(_)) | None => None,
        };
        let ingress = ingress.map(|content| DropIn {
            name: INGRESS_DROP_IN,
            content: content.to_owned(),
        });
        let snapshots = cron::validate(&self.snapshot_schedule)
            .is_ok()
            .then_some(snapshots);
        snapshots.into_iter().chain(ingress).collect()
    }
}

/// A Secret in the namespace `kube-system`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretSpec<'a> {
    pub name: &'static str,
    /// The `type` field.
    pub kind: &'static str,
    /// The label required by ADD-3.
    pub label: (&'static str, &'static str),
    pub keys: Vec<(&'static str, Value<'a>)>,
}

/// A value in a Secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// Plain text.
    Clear(&'a str),
    /// A sealed box that the host decrypts.
    Sealed(&'a Sealed),
}

/// The Secrets of a cluster (FILE-17). Neither is ever deleted (ADD-5).
pub fn secrets<'a>(_cluster: &'a ClusterId, source: &'a BootstrapSecrets) -> [SecretSpec<'a>; 2] {
    use Value::{Clear, Sealed};
    let s3 = &source.s3;
    let (host, insecure) = s3_endpoint(&s3.endpoint).unwrap_or((&s3.endpoint, false));
    let network = source
        .hcloud_network
        .as_deref()
        .map(|network| ("network", Clear(network)));
    [
        SecretSpec {
            name: "hcloud",
            kind: "Opaque",
            label: MANAGED_LABEL,
            keys: [("token", Sealed(&source.hcloud_token))]
                .into_iter()
                .chain(network)
                .collect(),
        },
        SecretSpec {
            name: "pbx-etcd-s3",
            kind: "etcd.k3s.cattle.io/s3-config-secret",
            label: MANAGED_LABEL,
            keys: [
                ("etcd-s3-endpoint", Clear(host)),
                ("etcd-s3-region", Clear(&s3.region)),
                ("etcd-s3-bucket", Clear(&s3.bucket)),
                ("etcd-s3-folder", Clear(&s3.folder)),
                ("etcd-s3-access-key", Sealed(&s3.access_key)),
                ("etcd-s3-secret-key", Sealed(&s3.secret_key)),
            ]
            .into_iter()
            .chain(insecure.then_some(("etcd-s3-insecure", Clear("true"))))
            .collect(),
        },
    ]
}

/// The token hash that k3s stores with a snapshot: the first 12 hex digits of the SHA-256 of the
/// token's password. A token is `K10<hash>::<user>:<password>`, or only the password.
pub fn token_hash(token: &str) -> String {
    let long = token.strip_prefix("K10").and_then(|it| it.split_once("::"));
    let password = long.map_or(token, |(_, user)| {
        user.split_once(':').map_or(user, |(_, password)| password)
    });
    let mut hash = Sha256Hex::of(password.as_bytes()).to_string();
    hash.truncate(TOKEN_HASH_DIGITS);
    hash
}

/// Splits an S3 endpoint into `host[:port]`, the only form that k3s accepts, and whether it uses
/// plain HTTP.
///
/// # Errors
/// When k3s cannot use the endpoint.
pub fn s3_endpoint(endpoint: &str) -> Result<(&str, bool), &'static str> {
    let endpoint = endpoint.trim();
    let (scheme, host) = endpoint.split_once("://").unwrap_or(("https", endpoint));
    let host = host.trim_end_matches('/');
    let insecure = scheme.eq_ignore_ascii_case("http");
    if !insecure && !scheme.eq_ignore_ascii_case("https")
        || host.is_empty()
        || host.contains(['/', '?', '#', '@', ' '])
    {
        return Err("k3s needs http(s)://HOST[:PORT], without a path or credentials");
    }
    Ok((host, insecure))
}

#[cfg(test)]
mod tests {
    use protocol::pbx::enroll::S3Access;

    use super::*;

    // rule FILE-16
    #[test]
    fn renders_drop_ins_for_each_ingress_mode() {
        let mode = |mode| DropIns {
            snapshot_schedule: "0 */6 * * *".to_owned(),
            snapshot_retention: 14,
            ingress_mode: mode,
        };
        let snapshots =
            "etcd-snapshot-schedule-cron: \"0 */6 * * *\"\netcd-snapshot-retention: 14\n";
        for (ingress, content) in [
            (Some(IngressMode::Bundled), Some("")),
            (
                Some(IngressMode::Addon),
                Some("disable+:\n- traefik\n- servicelb\n"),
            ),
            (Some(IngressMode::Unknown("other".to_owned())), None),
            (None, None),
        ] {
            let files = mode(ingress).files();
            let files: Vec<_> = files.iter().map(|it| (it.name, &*it.content)).collect();
            let mut expected = vec![("50-pbx-snapshots.yaml", snapshots)];
            expected.extend(content.map(|content| ("50-pbx-ingress.yaml", content)));
            assert_eq!(files, expected);
        }
    }

    // rule FILE-16
    #[test]
    fn schedule_cannot_inject_yaml() {
        let drop_ins = DropIns {
            snapshot_schedule: "@daily\"\ndisable: [\"coredns".to_owned(),
            snapshot_retention: 1,
            ingress_mode: None,
        };
        assert!(drop_ins.files().is_empty());
    }

    // rule FILE-17
    #[test]
    fn secrets_have_k3s_keys_and_sealed_credentials() {
        let sealed = |byte| Sealed::from_bytes(vec![byte; 64]);
        let source = BootstrapSecrets {
            hcloud_token: sealed(1),
            hcloud_network: Some("net-1".to_owned()),
            s3: S3Access {
                endpoint: "https://fsn1.example".to_owned(),
                region: "fsn1".to_owned(),
                bucket: "b".to_owned(),
                folder: "clu_1".to_owned(),
                access_key: sealed(2),
                secret_key: sealed(3),
            },
        };
        let cluster: ClusterId = "clu_1".parse().unwrap();
        let [hcloud, s3] = secrets(&cluster, &source);
        assert_eq!((hcloud.name, hcloud.kind), ("hcloud", "Opaque"));
        // rule ADD-3
        let managed = ("pbx.io/managed", "true");
        assert_eq!([hcloud.label, s3.label], [managed, managed]);
        assert_eq!(
            hcloud.keys,
            [
                ("token", Value::Sealed(&source.hcloud_token)),
                ("network", Value::Clear("net-1")),
            ]
        );
        assert_eq!(
            (s3.name, s3.kind),
            ("pbx-etcd-s3", "etcd.k3s.cattle.io/s3-config-secret")
        );
        let keys: Vec<_> = s3.keys.iter().map(|(key, _)| *key).collect();
        assert_eq!(
            keys,
            [
                "etcd-s3-endpoint",
                "etcd-s3-region",
                "etcd-s3-bucket",
                "etcd-s3-folder",
                "etcd-s3-access-key",
                "etcd-s3-secret-key",
            ]
        );
        let mismatches = s3
            .keys
            .iter()
            .filter(|(key, value)| key.ends_with("-key") != matches!(value, Value::Sealed(_)));
        assert_eq!(mismatches.count(), 0);
    }

    #[test]
    fn token_hash_ignores_token_format() {
        let hash = token_hash("swordfish");
        assert_eq!(hash, "b9f195c5cc7e");
        for token in ["K10abc::server:swordfish", "K10::swordfish"] {
            assert_eq!(token_hash(token), hash);
        }
    }

    #[test]
    fn s3_endpoint_scheme_is_stripped() {
        assert_eq!(
            s3_endpoint("HTTPS://s3.example/ "),
            Ok(("s3.example", false))
        );
        assert_eq!(s3_endpoint("http://[::1]:9000"), Ok(("[::1]:9000", true)));
        assert_eq!(s3_endpoint("s3.example:443"), Ok(("s3.example:443", false)));
        for unusable in [
            "",
            "s3://bucket",
            "https://s3.example/bucket",
            "https://a:b@s3.example",
        ] {
            assert!(s3_endpoint(unusable).is_err(), "{unusable}");
        }
    }
}
