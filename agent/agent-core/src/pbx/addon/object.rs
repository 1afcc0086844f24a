//! The objects that an add-on may consist of, and how secrets are embedded in them (ADD-4).
//!
//! Kinds and names are restricted to an allowlist, so no other object can be represented, applied
//! or deleted (ADD-2).

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::{AddonName, ClusterId};
use protocol::seal::{Sealed, Secret};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The namespace of all namespaced add-on objects. helm-controller lets a chart read Secrets only
/// from its own namespace.
pub const NAMESPACE: &str = "kube-system";
/// The only add-on that may have an [`ObjectKind::Platform`].
pub const PLATFORM_ADDON: &str = "platform";
/// The label of every managed object, and its value (ADD-3).
pub const MANAGED_LABEL: (&str, &str) = ("pbx.io/managed", "true");
/// The label that names an object's add-on (ADD-3).
pub const ADDON_LABEL: &str = "pbx.io/addon";
/// The labels that every object of an add-on has (ADD-3).
pub(super) fn labels_of(addon: &AddonName) -> [(String, String); 2] {
    let (managed, value) = MANAGED_LABEL;
    [
        (managed.to_owned(), value.to_owned()),
        (ADDON_LABEL.to_owned(), addon.to_string()),
    ]
}

/// The required name prefix of add-on Secrets.
const SECRET_PREFIX: &str = "pbx-addon-";
/// The maximum length of a Kubernetes name (RFC 1123 subdomain).
const NAME_BYTES_MAX: usize = 253;
/// The length at which an error truncates an invalid name.
const SHOWN_CHARS_MAX: usize = 80;

/// A kind of object that an add-on may have (ADD-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObjectKind {
    /// A chart that helm-controller installs.
    HelmChart,
    /// Values for a chart that is bundled with k3s.
    HelmChartConfig,
    /// A Secret that a chart reads.
    Secret,
    /// The PaaSbox Platform; cluster-wide (ADD-17).
    Platform,
}

impl ObjectKind {
    pub const ALL: [Self; 4] = [
        Self::HelmChart,
        Self::HelmChartConfig,
        Self::Secret,
        Self::Platform,
    ];

    /// The value of the `kind` field.
    pub const fn name(self) -> &'static str {
        match self {
            Self::HelmChart => "HelmChart",
            Self::HelmChartConfig => "HelmChartConfig",
            Self::Secret => "Secret",
            Self::Platform => "Platform",
        }
    }

    /// The position of this kind in an add-on's installation. An object depends on those before it,
    /// and is removed before them (ADD-18): a chart reads its Secret and its configuration, and may
    /// bring the Platform's definition and controller.
    pub const fn install_order(self) -> u8 {
        match self {
            Self::Secret => 0,
            Self::HelmChartConfig => 1,
            Self::HelmChart => 2,
            Self::Platform => 3,
        }
    }

    /// The value of the `apiVersion` field. A Platform's template can choose another one (ADD-17).
    pub const fn api_version(self) -> &'static str {
        match self {
            Self::HelmChart | Self::HelmChartConfig => "helm.cattle.io/v1",
            Self::Secret => "v1",
            Self::Platform => "platform.pbx.io/v1alpha1",
        }
    }

    /// Whether an object of this kind may have this `apiVersion`. It becomes part of a request's
    /// path.
    pub(super) fn allows(self, api_version: &str) -> bool {
        match self {
            Self::HelmChart | Self::HelmChartConfig | Self::Secret => {
                api_version == self.api_version()
            }
            Self::Platform => api_version.split_once('/').is_some_and(|(group, version)| {
                is_kubernetes_name(group)
                    && group.contains('.')
                    && is_kubernetes_name(version)
                    && !version.contains('.')
            }),
        }
    }

    /// The namespace of objects of this kind; `None` if they are cluster-wide.
    pub const fn namespace(self) -> Option<&'static str> {
        match self {
            Self::HelmChart | Self::HelmChartConfig | Self::Secret => Some(NAMESPACE),
            Self::Platform => None,
        }
    }
}

/// Identifies an object that an add-on may have. Other objects, such as the Secrets `hcloud` and
/// `pbx-etcd-s3`, cannot be represented and therefore cannot be deleted (ADD-5).
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ObjectId {
    kind: ObjectKind,
    name: Arc<str>,
    /// Where a rendered or observed Platform is served. A cluster has one Platform, so this is
    /// neither compared nor stored.
    api_version: Option<Arc<str>>,
}

impl PartialEq for ObjectId {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for ObjectId {}

impl PartialOrd for ObjectId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ObjectId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl Hash for ObjectId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

/// An object name is invalid or not allowed for add-ons.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidObjectId {
    /// The name is not a valid Kubernetes name.
    #[error(
        "{name:?} is not a valid Kubernetes name: it must be a-z 0-9 - ., beginning and ending with a letter or digit"
    )]
    Name {
        /// The name, truncated to 80 characters.
        name: String,
    },
    /// The Secret's name lacks the add-on prefix.
    #[error(
        "Secret {name} is not allowed: add-on Secrets must be named {SECRET_PREFIX}* (rule ADD-2)"
    )]
    ForeignSecret { name: String },
    /// The text is not in the form `KIND/NAME`.
    #[error("{text:?} does not name an object of an add-on: it must be KIND/NAME")]
    Text {
        /// The text, truncated to 80 characters.
        text: String,
    },
}

impl ObjectId {
    /// Validates a name for the given kind.
    pub fn new(kind: ObjectKind, name: &str) -> Result<Self, InvalidObjectId> {
        if !is_kubernetes_name(name) {
            let name = name.chars().take(SHOWN_CHARS_MAX).collect();
            return Err(InvalidObjectId::Name { name });
        }
        if kind == ObjectKind::Secret && !name.starts_with(SECRET_PREFIX) {
            let name = name.to_owned();
            return Err(InvalidObjectId::ForeignSecret { name });
        }
        Ok(Self {
            kind,
            name: Arc::from(name),
            api_version: None,
        })
    }

    /// `None` if the name or the API version is not valid for a custom resource.
    pub fn platform(api_version: &str, name: &str) -> Option<Self> {
        let id = Self::new(ObjectKind::Platform, name).ok()?;
        id.kind
            .allows(api_version)
            .then(|| id.served_at(api_version))
    }

    /// The kind must allow `api_version`.
    pub(super) fn served_at(mut self, api_version: &str) -> Self {
        self.api_version = (api_version != self.kind.api_version()).then(|| api_version.into());
        self
    }
    pub fn api_version(&self) -> &str {
        self.api_version
            .as_deref()
            .unwrap_or(self.kind.api_version())
    }

    pub(super) fn api_group(&self) -> &str {
        self.api_version()
            .split_once('/')
            .map_or("", |(group, _)| group)
    }

    fn key(&self) -> (ObjectKind, &str) {
        (self.kind, &self.name)
    }

    pub fn kind(&self) -> ObjectKind {
        self.kind
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for ObjectId {
    /// Formats as `HelmChart kube-system/cert-manager`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.kind.name())?;
        match self.kind.namespace() {
            Some(namespace) => write!(formatter, " {namespace}/{}", self.name),
            None => write!(formatter, " {}", self.name),
        }
    }
}

impl fmt::Debug for ObjectId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{self}")
    }
}

impl From<ObjectId> for String {
    fn from(id: ObjectId) -> Self {
        format!("{}/{}", id.kind.name(), id.name)
    }
}

impl TryFrom<String> for ObjectId {
    type Error = InvalidObjectId;

    fn try_from(text: String) -> Result<Self, InvalidObjectId> {
        text.parse()
    }
}

impl FromStr for ObjectId {
    type Err = InvalidObjectId;

    fn from_str(text: &str) -> Result<Self, InvalidObjectId> {
        let named = text.split_once('/').and_then(|(kind, name)| {
            let kind = ObjectKind::ALL.into_iter().find(|it| it.name() == kind)?;
            Some((kind, name))
        });
        let (kind, name) = named.ok_or_else(|| InvalidObjectId::Text {
            text: text.chars().take(SHOWN_CHARS_MAX).collect(),
        })?;
        Self::new(kind, name)
    }
}

/// The name of the only Secret that may contain an add-on's secret options (ADD-4).
pub fn secret_name(addon: &AddonName) -> String {
    format!("{SECRET_PREFIX}{addon}")
}

/// The name of a cluster's Platform: the cluster ID, converted to a valid Kubernetes name (ADD-2).
pub(crate) fn platform_name(cluster: &ClusterId) -> String {
    let plain = cluster.as_str().to_ascii_lowercase().replace('_', "-");
    plain.trim_matches('-').to_owned()
}

/// Checks for an RFC 1123 subdomain, which Kubernetes requires for most object names.
fn is_kubernetes_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let ends = [label.as_bytes().first(), label.as_bytes().last()];
        let is_plain = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        ends.iter().all(|end| end.is_some_and(is_plain))
            && label.bytes().all(|b| is_plain(&b) || b == b'-')
    };
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label)
}

/// The desired state of an add-on object.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct Object {
    pub id: ObjectId,
    /// The labels, including the two required by ADD-3.
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub content: Content,
}

/// The body of an object.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub enum Content {
    /// The `spec` field.
    Spec(Map<String, Value>),
    /// A Secret's `type` and `data`, before base64 encoding. Only the host decrypts the embedded
    /// secrets.
    Secret {
        /// The `type` field.
        kind: String,
        /// The values, by key.
        data: BTreeMap<String, SecretText>,
    },
}

impl Object {
    /// A hash of the whole object. Secrets are hashed in their sealed form.
    pub fn hash(&self) -> Sha256Hex {
        let mut json = serde_json::to_vec(self).expect("an object has string keys only");
        json.extend(self.id.api_version.as_deref().unwrap_or_default().bytes());
        Sha256Hex::of(&json)
    }

    /// For a HelmChart, the namespace of its release.
    pub fn release_namespace(&self) -> Option<&str> {
        let Content::Spec(spec) = &self.content else {
            return None;
        };
        (self.id.kind == ObjectKind::HelmChart)
            .then(|| spec.get("targetNamespace").and_then(Value::as_str))
            .map(|target| target.filter(|it| !it.is_empty()).unwrap_or(NAMESPACE))
    }
}

/// A value in a Secret, made of literal text and sealed secrets.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct SecretText(pub Vec<Piece>);

/// A part of a [`SecretText`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub enum Piece {
    /// Literal text.
    Text(String),
    /// A sealed secret and its encoding.
    Secret { sealed: Sealed, form: SecretForm },
}

/// How a secret is encoded so that it cannot alter the surrounding text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
pub enum SecretForm {
    /// The secret is the whole value and is written as raw bytes.
    Whole,
    /// The secret is a YAML or JSON value and is written as a quoted JSON string.
    Quoted,
    /// The text already has the quotes, so the secret is only JSON-escaped.
    WithinQuotes,
}

/// A [`SecretText`] cannot be assembled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretTextError {
    /// A secret cannot be decrypted.
    #[error("a secret option cannot be decrypted")]
    Unopenable,
    /// A secret that is embedded in text is not UTF-8.
    #[error("a secret option inside a string must be UTF-8")]
    NoText,
}

impl SecretText {
    /// Assembles the value, decrypting each secret with `open`.
    pub fn open<S: Borrow<Secret>>(
        &self,
        mut open: impl FnMut(&Sealed) -> Option<S>,
    ) -> Result<Secret, SecretTextError> {
        // Allocate the full size up front, because a reallocation would leave copies of the
        // plaintext in memory.
        const ESCAPED_BYTES_MAX: usize = 6;
        let sizes = self.0.iter().map(|piece| match piece {
            Piece::Text(text) => text.len(),
            Piece::Secret { sealed, .. } => 2 + ESCAPED_BYTES_MAX * sealed.as_bytes().len(),
        });
        let mut buffer = Vec::with_capacity(sizes.sum());
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => buffer.extend_from_slice(text.as_bytes()),
                Piece::Secret { sealed, form } => {
                    let secret = open(sealed).ok_or(SecretTextError::Unopenable)?;
                    let secret = secret.borrow();
                    match form {
                        SecretForm::Whole => buffer.extend_from_slice(secret.expose()),
                        SecretForm::Quoted | SecretForm::WithinQuotes => {
                            let text = secret.expose_text().ok_or(SecretTextError::NoText)?;
                            let quotes = *form == SecretForm::Quoted;
                            write_json_string(text, quotes, &mut buffer);
                        }
                    }
                }
            }
        }
        Ok(buffer.into())
    }
}

/// Writes a JSON string that is also a valid YAML scalar. YAML requires more characters to be
/// escaped.
fn write_json_string(text: &str, quotes: bool, out: &mut Vec<u8>) {
    if quotes {
        out.push(b'"');
    }
    for char in text.chars() {
        match char {
            '"' | '\\' => out.extend_from_slice(&[b'\\', char as u8]),
            '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' => {
                const HEX: &[u8; 16] = b"0123456789abcdef";
                let code = char as u32;
                out.extend_from_slice(b"\\u");
                let digit = |shift: u32| HEX[(code >> shift & 0xf) as usize];
                out.extend([12, 8, 4, 0].map(digit));
            }
            _ => out.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    if quotes {
        out.push(b'"');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule ADD-2, rule ADD-5: an object outside the allowlist cannot be represented, so it is
    // neither created nor deleted.
    #[test]
    fn add_2_only_allowlisted_objects_have_ids() {
        let rows = [
            ("HelmChart/cert-manager", true),
            ("HelmChartConfig/traefik", true),
            ("Secret/pbx-addon-cert-manager", true),
            ("Platform/clu-01j9", true),
            ("Secret/hcloud", false),
            ("Secret/pbx-etcd-s3", false),
            ("Secret/my-pbx-addon-x", false),
            ("Deployment/x", false),
            ("ConfigMap/pbx-addon-x", false),
            ("HelmChart/Upper", false),
            ("HelmChart/a_b", false),
            ("HelmChart/-a", false),
            ("HelmChart/a..b", false),
            ("HelmChart/", false),
            ("HelmChart", false),
            ("HelmChart/kube-system/x", false),
        ];
        for (text, is_allowed) in rows {
            assert_eq!(text.parse::<ObjectId>().is_ok(), is_allowed, "{text}");
        }
        let id: ObjectId = "HelmChart/cert-manager".parse().unwrap();
        assert_eq!(id.to_string(), "HelmChart kube-system/cert-manager");
        let json = serde_json::to_string(&id).unwrap();
        assert_eq!(serde_json::from_str::<ObjectId>(&json).unwrap(), id);
        assert!(serde_json::from_str::<ObjectId>(r#""Secret/hcloud""#).is_err());
    }

    #[test]
    fn platform_name_is_a_valid_kubernetes_name() {
        for (cluster, name) in [
            ("clu_01J9ZK", "clu-01j9zk"),
            ("-_a_", "a"),
            ("plain", "plain"),
        ] {
            assert_eq!(platform_name(&cluster.parse().unwrap()), name);
        }
    }

    #[test]
    fn secret_cannot_escape_surrounding_text() {
        let secret = "a\"b\\c\nd: e\u{85}é";
        let escaped = r#"a\"b\\c\u000ad: e\u0085é"#;
        let rows = [
            (SecretForm::Whole, secret.to_owned()),
            (SecretForm::Quoted, format!("\"{escaped}\"")),
            (SecretForm::WithinQuotes, escaped.to_owned()),
        ];
        for (form, encoded) in rows {
            let piece = Piece::Secret {
                sealed: Sealed::from_bytes(*b"box"),
                form,
            };
            let text = SecretText(vec![Piece::Text("k: ".into()), piece]);
            let opened = text
                .open(|_| Some(Secret::from(secret.to_owned())))
                .unwrap();
            assert_eq!(opened.expose_text().unwrap(), format!("k: {encoded}"));
            assert_eq!(
                text.open(|_| None::<Secret>).err(),
                Some(SecretTextError::Unopenable)
            );
        }
        let quoted = format!("\"{escaped}\"");
        assert_eq!(serde_json::from_str::<String>(&quoted).unwrap(), secret);
    }
}
