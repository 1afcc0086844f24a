//! Invariants 14 and 15: each document has the content that was set for its cluster and generation,
//! and generations only increase.

use std::num::NonZeroU64;
use std::sync::Arc;

use protocol::id::Generation;
use protocol::json::RawJson;
use protocol::pbx::sync::DesiredState;
use protocol::seal::Sealed;
use serde_json::{Value, json};

use super::compare::{addition, difference, fingerprint};
use super::removals::secret_options;
use super::secrets::{DecryptedDocument, Secrets, foreign_canary, unseal};
use super::{Findings, Recipient, Template};
use crate::content::findings::Unchecked;
use crate::evidence::offences::Source;
use results::invariant::Invariant;
use results::traffic::ContentKind;

/// How many of a cluster's latest generations are remembered.
const GENERATIONS_MAX: usize = 8;

/// The documents of one agent.
#[derive(Debug, Clone, Default)]
pub(super) struct DocumentHistory {
    /// The generations that the portal assigned, each with the index of its template.
    set: Vec<(Generation, usize)>,
    last: Option<LastDocument>,
    highest: Generation,
    /// A document that arrived before the control call which may have set it returned.
    pending: Option<Box<Pending>>,
    /// What is wrong with the last document.
    defect: Option<Box<Defect>>,
}

/// What is wrong with a document. A violation does not show that, because the return to a right
/// document is one too.
#[derive(Debug, Clone)]
pub(crate) struct Defect {
    pub(crate) kind: ContentKind,
    /// It names no agent and quotes no value.
    pub(crate) detail: String,
    /// The first document of the same generation, if nothing else shows what is right.
    original: Option<LastDocument>,
}

impl Defect {
    fn new(kind: ContentKind, detail: String) -> Box<Self> {
        Box::new(Self {
            kind,
            detail,
            original: None,
        })
    }
}

#[derive(Debug, Clone)]
struct LastDocument {
    /// Shares its memory with the agent's copy.
    raw: RawJson,
    generation: Generation,
    /// `None` if a secret could not be decrypted.
    secrets_hash: Option<NonZeroU64>,
}

#[derive(Debug, Clone)]
struct Pending {
    generation: Generation,
    /// As text, which is several times smaller than a `Value`.
    content: String,
    source: Option<Source>,
}

pub(super) struct Context<'a> {
    pub(super) name: &'a Recipient,
    pub(super) templates: &'a [Arc<Template>],
    pub(super) expects_documents: bool,
}

impl DocumentHistory {
    pub(super) fn defect(&self) -> Option<&Defect> {
        self.defect.as_deref()
    }

    pub(super) fn latest_generation(&self) -> Option<Generation> {
        self.last.as_ref().map(|it| it.generation)
    }

    pub(super) fn is_new(&mut self, raw: &RawJson) -> bool {
        match &mut self.last {
            Some(last) if last.raw.is_same_as(raw) => false,
            Some(last) if last.raw == *raw => {
                last.raw = raw.clone();
                false
            }
            _ => true,
        }
    }

    /// Records the generation of the latest template.
    pub(super) fn set(
        &mut self,
        context: &Context<'_>,
        generation: Generation,
        findings: &mut Findings,
    ) {
        let name = context.name;
        let latest = context.templates.len() - 1;
        if let Some(&(previous, index)) = self.set.last() {
            let content = |index: usize| context.templates[index].for_cluster(&name.cluster);
            let is_wrong = generation < previous
                || (generation == previous && content(index) != content(latest));
            let text = || {
                format!(
                    "{name}: the portal assigned generation {generation} to a changed document, after generation {previous}"
                )
            };
            let violation = is_wrong.then(|| (ContentKind::ReusedGeneration, text()));
            findings.check(Invariant::GenerationOrder, violation);
        }
        if self.set.len() == GENERATIONS_MAX {
            self.set.remove(0);
        }
        self.set.reserve_exact(1);
        self.set.push((generation, latest));
        self.check_pending(context, findings);
    }

    pub(super) fn check_received<'a>(
        &mut self,
        context: &Context<'_>,
        peers: impl Iterator<Item = (&'a Recipient, &'a Self)>,
        document: &DecryptedDocument,
        findings: &mut Findings,
    ) {
        let previous = self.last.clone();
        let violations = findings.violations();
        self.check_invariants(context, peers, document, findings);
        if self.defect.is_some() || findings.violations() > violations {
            self.defect = self.find_defect(context, document, previous);
        }
    }

    /// `document` is already the last one, and `previous` was before it.
    fn find_defect(
        &self,
        context: &Context<'_>,
        document: &DecryptedDocument,
        previous: Option<LastDocument>,
    ) -> Option<Box<Defect>> {
        let generation = document.generation;
        let cluster = &context.name.cluster;
        let canary = foreign_canary(&document.secrets, cluster)
            .or_else(|| foreign_canary(&document.extra_secrets, cluster));
        if let Some((field, _)) = canary {
            let detail = format!("{field} belongs to another cluster");
            return Some(Defect::new(ContentKind::ForeignSecret, detail));
        }
        let is_latest = self.set.last().is_some_and(|(set, _)| *set == generation);
        if generation < self.highest && !is_latest {
            let detail = "its generation is lower than an earlier one".to_owned();
            return Some(Defect::new(ContentKind::DecreasingGeneration, detail));
        }
        match self.compare(context, generation, &document.content) {
            Comparison::Equal => None,
            Comparison::Old { change, .. } => Some(Defect::new(ContentKind::OldDocument, change)),
            Comparison::Different(change) => Some(Defect::new(ContentKind::WrongDocument, change)),
            Comparison::Unknown(_) => {
                let original = match &self.defect {
                    Some(defect) => defect.original.clone()?,
                    None => previous?,
                };
                Some(Box::new(Defect {
                    kind: ContentKind::InconsistentDocument,
                    detail: original.change_within_generation(self.last.as_ref()?)?,
                    original: Some(original),
                }))
            }
        }
    }

    fn check_invariants<'a>(
        &mut self,
        context: &Context<'_>,
        peers: impl Iterator<Item = (&'a Recipient, &'a Self)>,
        document: &DecryptedDocument,
        findings: &mut Findings,
    ) {
        let name = context.name;
        let generation = document.generation;

        let backwards = || {
            format!(
                "{name}: received generation {generation} after {}",
                self.highest
            )
        };
        findings.check(
            Invariant::GenerationOrder,
            (generation < self.highest).then(|| (ContentKind::DecreasingGeneration, backwards())),
        );
        self.highest = self.highest.max(generation);

        let new = LastDocument {
            secrets_hash: hash(&document.secrets),
            raw: document.raw.clone(),
            generation,
        };
        let is_repeated = self.latest_generation() == Some(generation);
        let changed = |history: &Self| history.last.as_ref()?.change_within_generation(&new);
        let mut peers = peers.filter(|_| !is_repeated);
        let mut inconsistency = || {
            let own = changed(self).map(|it| format!("changed without a new generation: {it}"));
            own.or_else(|| {
                peers.find_map(|(peer, history)| {
                    let change = changed(history)?;
                    Some(format!("differs from the one for {}: {change}", peer.node))
                })
            })
        };
        let violation = foreign_canary(&document.secrets, &name.cluster)
            .or_else(|| foreign_canary(&document.extra_secrets, &name.cluster))
            .map(|(field, owner)| format!("{field} belongs to cluster {owner}"))
            .map(|text| (ContentKind::ForeignSecret, text))
            .or_else(|| Some((ContentKind::InconsistentDocument, inconsistency()?)));
        self.last = Some(new);

        if let Some((kind, violation)) = violation {
            let text = format!("{name}: generation {generation}: {violation}");
            return findings.check(Invariant::DocumentContent, Some((kind, text)));
        }
        if is_repeated {
            // The portal only re-sealed or reformatted the document.
            return;
        }

        self.check_pending(context, findings);
        if context.expects_documents && self.set.last().is_none_or(|(set, _)| *set < generation) {
            self.pending = Some(Box::new(Pending {
                generation,
                content: document.content.to_string(),
                source: findings.source.clone(),
            }));
        } else {
            self.check(context, generation, &document.content, findings);
        }
    }

    /// Whether the run has set the content of this generation or of an earlier one.
    pub(super) fn is_set_by_run(&self, generation: Generation) -> bool {
        self.set
            .first()
            .is_some_and(|(first, _)| *first <= generation)
    }

    /// A secret option that the run set, but not for this cluster. That is certain only if the run
    /// knows the document's generation and remembers all earlier ones.
    fn foreign_secret(
        &self,
        generation: Generation,
        content: &Value,
        templates: &[Arc<Template>],
    ) -> Option<String> {
        let is_known = self.set.iter().any(|(set, _)| *set == generation);
        if !is_known || self.set.len() == GENERATIONS_MAX {
            return None;
        }
        let is_own = |secret| {
            self.set
                .iter()
                .any(|(_, it)| templates[*it].has_secret_option(secret))
        };
        let (field, _) = secret_options(content).find(|(_, secret)| {
            !is_own(*secret) && templates.iter().any(|it| it.has_secret_option(secret))
        })?;
        Some(field)
    }

    pub(super) fn check_pending(&mut self, context: &Context<'_>, findings: &mut Findings) {
        if let Some(pending) = self.pending.take() {
            let content = serde_json::from_str(&pending.content).unwrap_or_default();
            let current = std::mem::replace(&mut findings.source, pending.source);
            let defect = self.check(context, pending.generation, &content, findings);
            findings.source = current;
            let is_last = self.latest_generation() == Some(pending.generation);
            if is_last && self.defect.is_none() {
                self.defect = defect;
            }
        }
    }

    /// Checks a document against the one that was set for its generation, and returns what is wrong
    /// with it.
    fn check(
        &self,
        context: &Context<'_>,
        generation: Generation,
        content: &Value,
        findings: &mut Findings,
    ) -> Option<Box<Defect>> {
        let name = context.name;
        if let Some(field) = self.foreign_secret(generation, content, context.templates) {
            let text =
                format!("{name}: generation {generation}: {field} was set only for other clusters");
            let violation = (ContentKind::ForeignSecret, text);
            findings.check(Invariant::SecretOwners, Some(violation));
        }
        let (kind, violation, change) = match self.compare(context, generation, content) {
            Comparison::Equal => {
                findings.check(Invariant::DocumentContent, None);
                return None;
            }
            Comparison::Unknown(reason) => {
                findings.unchecked(reason);
                return None;
            }
            Comparison::Old { generation, change } => (
                ContentKind::OldDocument,
                format!("has the content of generation {generation}"),
                change,
            ),
            Comparison::Different(change) => (
                ContentKind::WrongDocument,
                "differs from the document that was set".to_owned(),
                change,
            ),
        };
        let text = format!("{name}: generation {generation} {violation}: {change}");
        findings.check(Invariant::DocumentContent, Some((kind, text)));
        Some(Defect::new(kind, change))
    }

    /// A portal may also raise the generation without a control call. Such a document is wrong only
    /// if it reverts to earlier content.
    fn compare(
        &self,
        context: &Context<'_>,
        generation: Generation,
        content: &Value,
    ) -> Comparison {
        let Some(at) = self.set.iter().rposition(|(set, _)| *set <= generation) else {
            return Comparison::Unknown(Unchecked::DocumentNotSet);
        };
        let (set, index) = self.set[at];
        let templates = context.templates;
        let mismatch = |index: usize| {
            let current = templates[index].for_cluster(&context.name.cluster);
            difference(&current, content).or_else(|| {
                let mut earlier = self.set.iter().filter(|(_, earlier)| *earlier < index);
                earlier.find_map(|(_, earlier)| templates[*earlier].leftover(&current, content))
            })
        };
        let Some(change) = mismatch(index) else {
            return Comparison::Equal;
        };
        // A control call can fail after it took effect, or raise the generation in several steps.
        if set != generation && (index + 1..templates.len()).any(|it| mismatch(it).is_none()) {
            return Comparison::Equal;
        }
        let mut earlier = self.set[..at].iter().rev();
        match earlier.find(|(_, index)| mismatch(*index).is_none()) {
            Some(&(generation, _)) => Comparison::Old { generation, change },
            None if set == generation => Comparison::Different(change),
            None => Comparison::Unknown(Unchecked::GenerationNotSet),
        }
    }
}

/// How a document compares with the one that was set for its generation.
enum Comparison {
    Equal,
    /// It has the content of an earlier generation.
    Old {
        generation: Generation,
        change: String,
    },
    Different(String),
    Unknown(Unchecked),
}

impl LastDocument {
    /// Describes how `other` differs, if it has the same generation.
    fn change_within_generation(&self, other: &Self) -> Option<String> {
        if self.generation != other.generation {
            return None;
        }
        let old = without_secrets(&self.raw)?;
        let new = without_secrets(&other.raw)?;
        difference(&old, &new)
            .or_else(|| addition(&old, &new))
            .or_else(|| {
                (self.secrets_hash? != other.secrets_hash?)
                    .then(|| "a value in secrets or secret_options".to_owned())
            })
    }
}

/// The document with each secret as an empty string, since sealing the same secret twice gives
/// different boxes.
fn without_secrets(raw: &RawJson) -> Option<Value> {
    let mut document = json!(DesiredState::read(raw).ok()?);
    let empty = Some(Arc::new(Vec::new().into()));
    unseal(&mut document, &mut |sealed: &[Sealed]| {
        vec![empty.clone(); sealed.len()]
    });
    Some(document)
}

/// Hashes the secrets, independently of the order of the add-ons.
fn hash(secrets: &Secrets) -> Option<NonZeroU64> {
    let sum = secrets.iter().try_fold(0_u64, |sum, (path, text)| {
        Some(sum.wrapping_add(fingerprint(&(path, text.as_ref()?))))
    });
    NonZeroU64::new(sum?)
}
