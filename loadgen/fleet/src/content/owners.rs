//! Invariant 19: a secret reaches only the cluster that owns it, and only in sealed form.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fleet_sim::host::TOKEN_MARK;
use protocol::id::ClusterId;
use record::internal::Declarations;
use scenario::internal::{Action, Scenario};
use serde_json::Value;

use super::compare::{field_path, fingerprint};
use super::secrets::Secrets;
use super::template::canary_in;
use super::{Findings, Unchecked};

const SECRETS_MAX: usize = 1 << 20;
const LENGTHS_MAX: usize = 64;
/// A shorter secret could occur in ordinary text by chance.
const SEARCHED_BYTES_MIN: usize = 12;
/// A secret of the scenario is also found at this length, if it is a whole value.
const WHOLE_VALUE_BYTES_MIN: usize = 8;

/// The fingerprints of the secrets that a run has set or opened. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Owners(Arc<Mutex<Registry>>);

#[derive(Debug, Default)]
struct Registry {
    owners: BTreeMap<u64, Owner>,
    lengths: BTreeSet<usize>,
    /// The secrets that the scenario's documents spell out.
    literals: Vec<String>,
    declarations: Declarations,
}

#[derive(Debug, Clone)]
enum Owner {
    /// The scenario gives it to any number of clusters.
    Scenario,
    Cluster(ClusterId),
    /// A credential that the user may have given to several clusters, with the first one that received it.
    User(ClusterId),
}

impl Owners {
    /// Starts with the secrets that the scenario spells out. Those of documents come from `canaries`, because a worker process has only
    /// the redacted scenario.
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
        canaries
            .iter()
            .filter(|it| *it != TOKEN_MARK)
            .for_each(|it| add(it));
        registry.literals = canaries
            .iter()
            .filter(|it| *it != TOKEN_MARK)
            .cloned()
            .collect();
        registry.declarations = scenario.declarations.clone();
        Self(Arc::new(Mutex::new(registry)))
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records secrets that were sealed to an agent of `cluster`, and describes the first that belongs to another one.
    /// `is_exclusive` selects the fields whose values no two clusters may share.
    pub(crate) fn claim(
        &self,
        cluster: &ClusterId,
        secrets: &Secrets,
        is_exclusive: impl Fn(&str) -> bool,
        findings: &mut Findings,
    ) -> Option<String> {
        let (mut registry, mut violation) = (self.lock(), None);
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
            match registry.owners.get(&fingerprint(secret)) {
                None => {
                    let owner = match is_exclusive(field) && !is_declared {
                        true => Owner::Cluster(cluster.clone()),
                        false => Owner::User(cluster.clone()),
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
    pub(crate) fn find_in_clear(&self, message: &Value) -> Option<String> {
        self.lock().search("", message)
    }
}

impl Registry {
    /// Returns false if a limit keeps the secret from being tracked in full.
    fn insert(&mut self, secret: &str, owner: Owner) -> bool {
        if self.owners.len() == SECRETS_MAX {
            return false;
        }
        self.owners.insert(fingerprint(secret), owner);
        if secret.len() < SEARCHED_BYTES_MIN {
            return true;
        }
        agent_drive::secrets::add(secret);
        if self.lengths.len() < LENGTHS_MAX {
            self.lengths.insert(secret.len());
        }
        self.lengths.contains(&secret.len())
    }

    fn search(&self, path: &str, value: &Value) -> Option<String> {
        let in_text = |text: &str| {
            Some(match self.owner_in(text)? {
                Owner::Scenario => format!("{path} has a secret of the scenario in clear text"),
                Owner::Cluster(owner) | Owner::User(owner) => {
                    format!("{path} has a secret of cluster {owner} in clear text")
                }
            })
        };
        match value {
            Value::String(text) => in_text(text),
            Value::Array(items) => (items.iter().enumerate())
                .find_map(|(index, item)| self.search(&format!("{path}[{index}]"), item)),
            Value::Object(fields) => fields.iter().find_map(|(name, value)| {
                in_text(name).or_else(|| self.search(&field_path(path, name), value))
            }),
            _ => None,
        }
    }

    /// Tries each known length at the start of each word.
    fn owner_in(&self, text: &str) -> Option<Owner> {
        let separators = text.match_indices(|c: char| !c.is_ascii_alphanumeric());
        let mut starts =
            std::iter::once(0).chain(separators.map(|(at, separator)| at + separator.len()));
        let is_literal = |it: &String| match it.len() {
            SEARCHED_BYTES_MIN.. => text.contains(it),
            length => length >= WHOLE_VALUE_BYTES_MIN && it == text,
        };
        let literal = || {
            self.literals
                .iter()
                .any(is_literal)
                .then_some(Owner::Scenario)
        };
        canary_in(text)
            .map(Owner::Cluster)
            .or_else(literal)
            .or_else(|| {
                starts.find_map(|start| {
                    let mut lengths = self.lengths.range(..=text.len() - start);
                    lengths.find_map(|length| {
                        self.owners
                            .get(&fingerprint(text.get(start..start + length)?))
                            .cloned()
                    })
                })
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

pub(crate) fn is_join_token(field: &str) -> bool {
    matches!(field, "k3s.token" | "k3s.agent_token")
}

/// The fingerprint of an enrollment's join tokens, if they could be decrypted.
pub(crate) fn join_tokens(secrets: &Secrets) -> Option<u64> {
    let tokens = secrets.iter().filter(|(field, _)| is_join_token(field));
    let passwords: Option<Vec<_>> = tokens
        .map(|(_, token)| token.as_deref().map(join_password))
        .collect();
    Some(fingerprint(&passwords?))
}

/// k3s accepts a token as `PASSWORD` or as `K10<CA hash>::USER:PASSWORD`.
fn join_password(token: &str) -> &str {
    let password = || {
        Some(
            token
                .strip_prefix("K10")?
                .split_once("::")?
                .1
                .split_once(':')?
                .1,
        )
    };
    password().unwrap_or(token)
}
