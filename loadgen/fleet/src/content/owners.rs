//! Invariant 19: a secret reaches only the cluster that owns it, and only in sealed form.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use fleet_sim::host::TOKEN_MARK;
use protocol::id::ClusterId;
use redaction::Patterns;
use results::Declarations;
use scenario::Scenario;
use scenario::timeline::Action;
use serde_json::Value;

use super::Findings;
use super::compare::{field_path, fingerprint};
use super::secrets::Secrets;
use super::template::{CANARY_PREFIXES, canary_at, canary_in};
use crate::content::findings::Unchecked;
use crate::panics::lock;

const SECRETS_MAX: usize = 1 << 20;
/// A shorter secret could occur in ordinary text by chance.
const SEARCHED_BYTES_MIN: usize = 12;
/// A secret of the scenario is also found at this length, if it is a whole value.
const WHOLE_VALUE_BYTES_MIN: usize = 8;

/// The fingerprints of the secrets that a run has set or opened. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Owners(Arc<Mutex<Registry>>);

#[derive(Debug)]
struct Registry {
    owners: BTreeMap<u64, Owner>,
    /// The secrets to find in clear text, and the starts of the default ones.
    patterns: Patterns,
    /// Whether opened secrets are added to `patterns`. Only the responses of an external portal are
    /// searched.
    searches_opened: bool,
    /// The fingerprints of the secrets that the scenario's documents spell out.
    literals: BTreeSet<u64>,
    declarations: Declarations,
}

impl Default for Registry {
    fn default() -> Self {
        let mut patterns = Patterns::new(SEARCHED_BYTES_MIN);
        for prefix in CANARY_PREFIXES {
            patterns.insert(prefix.as_bytes());
        }
        Self {
            owners: BTreeMap::new(),
            patterns,
            searches_opened: true,
            literals: BTreeSet::new(),
            declarations: Declarations::default(),
        }
    }
}

#[derive(Debug, Clone)]
enum Owner {
    /// The scenario gives it to any number of clusters.
    Scenario,
    Cluster(ClusterId),
    /// A credential that the user may have given to several clusters, with the first one that
    /// received it.
    User(ClusterId),
}

impl Owners {
    /// Starts with the secrets that the scenario spells out. Those of documents come from
    /// `canaries`, because a worker process has only the redacted scenario.
    pub(crate) fn of_scenario(scenario: &Scenario, canaries: &[String]) -> Self {
        let mut registry = Registry::default();
        let mut add = |secret: &str| _ = registry.insert(join_password(secret), Owner::Scenario);
        for step in &scenario.timeline {
            if let Action::Operation(it) = &step.action {
                it.kind
                    .secrets()
                    .iter()
                    .filter_map(|path| it.params.get(*path.first()?)?.as_str())
                    .for_each(&mut add);
            }
        }
        for literal in canaries.iter().filter(|it| *it != TOKEN_MARK) {
            registry.insert(join_password(literal), Owner::Scenario);
            registry.patterns.insert(literal.as_bytes());
            registry.literals.insert(fingerprint(literal.as_bytes()));
        }
        registry.searches_opened = false;
        registry.declarations = scenario.spec.declarations.clone();
        Self(Arc::new(Mutex::new(registry)))
    }

    /// Lets [`Self::find_in_clear`] also find the secrets that are claimed from now on.
    pub(super) fn search_opened(&self) {
        lock(&self.0).searches_opened = true;
    }

    /// Records secrets that were sealed to an agent of `cluster`, and describes the first that
    /// belongs to another one. `is_exclusive` selects the fields whose values no two clusters may
    /// share.
    pub fn claim(
        &self,
        cluster: &ClusterId,
        secrets: &Secrets,
        is_exclusive: impl Fn(&str) -> bool,
        findings: &mut Findings,
    ) -> Option<String> {
        let mut registry = lock(&self.0);
        let mut violation = None;
        for (field, secret) in secrets {
            // A default secret names its owner, so it needs no memory.
            let Some(secret) = secret
                .as_deref()
                .filter(|it| !it.is_empty() && canary_in(it).is_none())
            else {
                continue;
            };
            if !is_exclusive(field) && is_placeholder(secret, secrets) {
                continue;
            }

            let secret = join_password(secret);
            let declared = registry.declarations.shared_secret(field);
            findings
                .shared_secrets
                .extend(declared.map(|it| it.name.clone()));
            let is_declared = declared.is_some();

            match registry.owners.get(&fingerprint(secret.as_bytes())) {
                None => {
                    let owner = if is_exclusive(field) && !is_declared {
                        Owner::Cluster(cluster.clone())
                    } else {
                        Owner::User(cluster.clone())
                    };
                    if !registry.insert(secret, owner) {
                        findings.unchecked(Unchecked::TooManySecrets);
                    }
                }
                Some(Owner::Scenario) => {}
                Some(Owner::Cluster(first) | Owner::User(first)) if first == cluster => {}
                Some(Owner::User(_)) if is_declared => {}
                Some(Owner::User(_)) if !is_exclusive(field) => {
                    findings.unchecked(Unchecked::SharedCredentials);
                }
                Some(Owner::Cluster(first) | Owner::User(first)) => {
                    violation
                        .get_or_insert_with(|| format!("{field} was also sent to cluster {first}"));
                }
            }
        }

        violation
    }

    /// Describes the first known secret that `message` has in clear text.
    pub fn find_in_clear(&self, message: &Value) -> Option<String> {
        lock(&self.0).search("", message)
    }

    /// Like [`Self::find_in_clear`], for a body in any format.
    pub(super) fn find_in_body(&self, name: &str, body: &[u8]) -> Option<String> {
        lock(&self.0).describe_secret(name, body)
    }
}

impl Registry {
    /// Returns false if there are too many secrets.
    fn insert(&mut self, secret: &str, owner: Owner) -> bool {
        if self.owners.len() == SECRETS_MAX {
            return false;
        }
        self.owners.insert(fingerprint(secret.as_bytes()), owner);
        if secret.len() >= SEARCHED_BYTES_MIN {
            agent_drive::secrets::add(secret);
        }
        if self.searches_opened {
            self.patterns.insert(secret.as_bytes());
        }
        true
    }

    fn search(&self, path: &str, value: &Value) -> Option<String> {
        match value {
            Value::String(text) => self.describe_secret(path, text.as_bytes()),
            Value::Array(items) => items
                .iter()
                .enumerate()
                .find_map(|(index, item)| self.search(&format!("{path}[{index}]"), item)),
            Value::Object(fields) => fields.iter().find_map(|(name, value)| {
                self.describe_secret(path, name.as_bytes())
                    .or_else(|| self.search(&field_path(path, name), value))
            }),
            _ => None,
        }
    }

    fn describe_secret(&self, place: &str, text: &[u8]) -> Option<String> {
        Some(match self.owner_in(text)? {
            Owner::Scenario => format!("{place} has a secret of the scenario in clear text"),
            Owner::Cluster(owner) | Owner::User(owner) => {
                format!("{place} has a secret of cluster {owner} in clear text")
            }
        })
    }

    /// The owner of the first secret in `text`. One that the portal chose must start a word.
    fn owner_in(&self, text: &[u8]) -> Option<Owner> {
        if text.len() < SEARCHED_BYTES_MIN {
            let is_literal =
                text.len() >= WHOLE_VALUE_BYTES_MIN && self.literals.contains(&fingerprint(text));
            return is_literal.then_some(Owner::Scenario);
        }
        self.patterns.find(text).into_iter().find_map(|range| {
            if let Some(cluster) = canary_at(&text[range.start..]) {
                return Some(Owner::Cluster(cluster));
            }
            let starts_word = !text[..range.start]
                .last()
                .is_some_and(u8::is_ascii_alphanumeric);
            let secret = fingerprint(&text[range]);
            if self.literals.contains(&secret) {
                return Some(Owner::Scenario);
            }
            self.owners.get(&secret).filter(|_| starts_word).cloned()
        })
    }
}

/// Whether `value` fills several of a cluster's cloud credentials, which no real credential does.
fn is_placeholder(value: &str, secrets: &Secrets) -> bool {
    const CREDENTIALS: [&str; 3] = [
        "secrets.hcloud_token",
        "secrets.s3.access_key",
        "secrets.s3.secret_key",
    ];
    let has_value = |name: &&str| {
        secrets
            .iter()
            .any(|(field, text)| field == name && text.as_deref() == Some(value))
    };
    CREDENTIALS.into_iter().filter(has_value).count() > 1
}

pub fn is_join_token(field: &str) -> bool {
    matches!(field, "k3s.token" | "k3s.agent_token")
}

/// The fingerprint of an enrollment's join tokens, if they could be decrypted.
pub fn join_tokens(secrets: &Secrets) -> Option<u64> {
    let tokens = secrets.iter().filter(|(field, _)| is_join_token(field));
    let passwords: Option<Vec<_>> = tokens
        .map(|(_, token)| token.as_deref().map(join_password))
        .collect();
    Some(fingerprint(&passwords?))
}

/// k3s accepts a token as `PASSWORD` or as `K10<CA hash>::USER:PASSWORD`.
fn join_password(token: &str) -> &str {
    let password = || {
        let (_ca_hash, credentials) = token.strip_prefix("K10")?.split_once("::")?;
        let (_user, password) = credentials.split_once(':')?;
        Some(password)
    };
    password().unwrap_or(token)
}
