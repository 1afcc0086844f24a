//! Compares the data that agents receive and the portal stores with the data that the run gave the
//! portal.
//!
//! A [`Checker`] sees the responses to a part of the fleet. It checks documents as they arrive, and
//! keeps a `Receipt` for each operation, which `audit` compares with the timeline and the portal
//! at the end of the run. Memory is fixed per agent and per operation. A portal may add fields and
//! defaults.
//!
//! Violations are ranked in this order, the worst first: another cluster's secret, a secret in
//! clear, an ignored revocation, operations that are misdelivered, changed, repeated or out of
//! order, different join tokens, wrong documents, wrong generations, and operations, results,
//! events or reports that the portal lost.
//!
//! A secret in clear is found in a body if it has at least 12 bytes, starts a word, is not encoded,
//! and was set or opened before. The scenario's own secrets are also found inside a word, and from
//! 8 bytes as a whole value. The violation names the field, known or not, and `no-secret-leak` then
//! does not blame agents for storing it. The whole body of an error is searched, in one pass. A run
//! opens sealed values in unknown fields only inside `desired` and `params`.

pub(crate) mod audit;
mod compare;
mod documents;
pub(crate) mod findings;
mod operations;
mod owners;
pub(crate) mod queue;
mod removals;
pub(crate) mod reports;
mod revocation;
pub(crate) mod secrets;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, Generation, NodeName, ReleaseVersion};
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::OperationEvents;
use protocol::pbx::release::Manifest;
use results::Micros;
use results::population::AgentName;
use scenario::Scenario;
use scenario::fault::{Fault, ResponseChange};
use scenario::timeline::Action;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::compare::{difference, differences};
use self::documents::{Defect, DocumentHistory};
pub use self::findings::Findings;
use self::findings::{RESPONSE_INVARIANTS, Unchecked, Violation};
use self::operations::{OperationHistory, Receipt};
pub use self::operations::{TEXT_FIELDS, added_parameter};
pub use self::owners::{Owners, is_join_token, join_tokens};
use self::queue::IdleSyncs;
pub use self::removals::leftover;
use self::reports::{RecentReports, SentReports};
pub use self::reports::{report_as_sent, report_difference};
pub use self::revocation::REVOCATION_SECONDS;
use self::secrets::DecryptedContent;
pub use self::secrets::{Secrets, foreign_canary, unseal};
pub use self::template::Template;
use crate::evidence::offences::Source;
use results::invariant::Invariant;
use results::traffic::ContentKind;

/// The agents' invariant that a secret in clear from the portal would violate too.
pub(crate) const NO_SECRET_LEAK: u8 = Invariant::NoSecretLeak.number();

const RELEASES_MAX: usize = 1_000;

/// The agent that a finding is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeName,
}

impl Recipient {
    pub fn name(&self) -> AgentName {
        AgentName {
            cluster: self.cluster.to_string(),
            node: self.node.to_string(),
        }
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {}", self.node, self.cluster)
    }
}

/// The content checks of the agents of one metrics collector, indexed like its agents.
#[derive(Debug, Clone, Default)]
pub struct Checker {
    /// The time of the event that is being recorded.
    pub(crate) now: Micros,
    agents: Vec<AgentHistory>,
    /// Every document that the run has set, in order.
    templates: Vec<Arc<Template>>,
    /// Whether a step may set a document while agents run, so that an agent can receive it before
    /// the control call returns.
    expects_documents: bool,
    queues_operations: bool,
    has_several_clusters: bool,
    /// Only the embedded portal loses data on purpose.
    is_external: bool,
    /// A portal cannot have stored the fields that this omits.
    dialect: Dialect,
    owners: Owners,
    /// By agent, a response to search for secrets once its own sealed values are known.
    unsearched: BTreeMap<usize, (Value, Option<Source>)>,
    /// When the portal confirmed each revocation, by agent.
    revoked_at: BTreeMap<usize, Micros>,
    /// For the first agents, if the portal is external.
    reports: Vec<RecentReports>,
    /// By agent, if the portal is external and the scenario queues operations.
    idle_syncs: Vec<IdleSyncs>,
    releases: BTreeMap<ReleaseVersion, Value>,
    findings: Findings,
}

#[derive(Debug, Clone)]
struct AgentHistory {
    name: Recipient,
    documents: DocumentHistory,
    operations: OperationHistory,
    join_tokens: Option<u64>,
}

/// The parts of a response that were not checked before. Most syncs have none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewContent {
    pub(crate) document: bool,
    operation: bool,
}

/// The results of one or more checkers at the end of a run.
#[derive(Default, Serialize, Deserialize)]
pub struct CheckResults {
    pub findings: Findings,
    pub(crate) receipts: Vec<Receipt>,
    pub reports: Vec<SentReports>,
    idle_syncs: Vec<(Recipient, IdleSyncs)>,
    /// The `release_summary` of each manifest that an external portal served.
    pub releases: BTreeMap<ReleaseVersion, Value>,
}

impl Checker {
    pub(crate) fn new(scenario: &Scenario, canaries: &[String]) -> Self {
        let mut actions = scenario.timeline.iter().map(|step| &step.action);
        let clusters = scenario.populations.iter().map(|it| it.clusters());
        Self {
            has_several_clusters: clusters.sum::<u64>() > 1,
            owners: Owners::of_scenario(scenario, canaries),
            queues_operations: actions
                .clone()
                .any(|action| matches!(action, Action::Operation(_))),
            expects_documents: actions.any(|action| matches!(action, Action::SetDocument { .. })),
            ..Self::default()
        }
    }

    pub(crate) fn register(&mut self, cluster: ClusterId, node: NodeName) {
        self.agents.push(AgentHistory {
            name: Recipient { cluster, node },
            documents: DocumentHistory::default(),
            operations: OperationHistory::default(),
            join_tokens: None,
        });
    }

    /// Prepares for an external portal. All checkers of a process share the `owners` of the first.
    pub(crate) fn use_external(&mut self, owners: &mut Option<Owners>) {
        self.owners = owners.get_or_insert_with(|| self.owners.clone()).clone();
        self.owners.search_opened();
        self.is_external = true;
        self.reports = vec![RecentReports::default(); reports::SAMPLE];
        if self.queues_operations {
            self.idle_syncs = vec![IdleSyncs::default(); self.agents.len()];
        }
    }

    /// Sets the dialect in which the agents send their requests.
    pub(crate) fn use_dialect(&mut self, dialect: &Dialect) {
        self.dialect = dialect.clone();
    }

    /// The events as the portal reads them, if the dialect omits some of their fields.
    fn events_as_received(&self, events: &OperationEvents) -> Option<OperationEvents> {
        if self
            .dialect
            .omitted_fields(Message::EventsRequest)
            .is_empty()
        {
            return None;
        }
        let sent = serde_json::to_vec(events).ok()?;
        serde_json::from_slice(&self.dialect.as_received(Message::EventsRequest, &sent)).ok()
    }

    /// Sets the exchange that the following checks are about.
    pub(crate) fn set_source(&mut self, source: Option<Source>) {
        self.findings.source = source;
    }

    /// Takes parts of an external portal's response, including fields that agents ignore.
    pub(crate) fn search_later(&mut self, agent: usize, parts: Value) {
        self.search(agent);
        self.unsearched
            .insert(agent, (parts, self.findings.source.clone()));
    }

    /// Searches the agent's latest response now. Until then, its capture stays in memory.
    pub(crate) fn search(&mut self, agent: usize) {
        if let Some((parts, source)) = self.unsearched.remove(&agent) {
            let found = self.owners.find_in_clear(&parts);
            self.record_search(agent, found, source.as_ref());
        }
    }

    /// Searches the body of an external portal's error, which has no sealed values to wait for.
    pub(crate) fn search_error(
        &mut self,
        agent: usize,
        endpoint: Endpoint,
        status: u16,
        body: &[u8],
    ) {
        self.search(agent);
        let name = format!("the HTTP {status} response to {endpoint}");
        let found = self.owners.find_in_body(&name, body);
        let source = self.findings.source.clone();
        self.record_search(agent, found, source.as_ref());
    }

    fn record_search(&mut self, agent: usize, found: Option<String>, source: Option<&Source>) {
        let name = &self.agents[agent].name;
        let violation = found.map(|text| (ContentKind::ClearSecret, format!("{name}: {text}")));
        self.findings.has_clear_secret |= violation.is_some();
        self.findings
            .check_at(Invariant::SecretOwners, violation, source);
    }

    pub(crate) fn release_served(&mut self, version: ReleaseVersion, summary: Value) {
        if self.releases.len() < RELEASES_MAX {
            self.releases.insert(version, summary);
        }
    }

    pub(crate) fn sent_reports(&self, agent: usize, id: &AgentId) -> Option<SentReports> {
        self.reports
            .get(agent)?
            .finish(&self.agents[agent].name, id, &self.dialect)
    }

    /// What is wrong with the agent's latest document, if anything is known to be.
    pub(crate) fn document_defect(&self, agent: usize) -> Option<&Defect> {
        self.agents[agent].documents.defect()
    }

    /// The generation of the agent's latest document.
    pub(crate) fn latest_generation(&self, agent: usize) -> Option<Generation> {
        self.agents[agent].documents.latest_generation()
    }

    pub fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Records that a response is not checked, because a fault changed it in transit.
    pub(crate) fn skip_response(&mut self, agent: usize) {
        // The real response may have offered an operation.
        if let Some(syncs) = self.idle_syncs.get_mut(agent) {
            syncs.record_response(self.now, false);
        }
        self.findings.unchecked(Unchecked::AlteredResponses);
    }

    /// Records that the run gave `template` to the portal. Must precede [`Self::document_set`].
    pub(crate) fn add_template(&mut self, template: &Arc<Template>) {
        self.templates.push(Arc::clone(template));
        if self.has_several_clusters && !template.is_per_cluster() {
            self.findings.unchecked(Unchecked::SharedDocument);
        }
    }

    /// Records the generation that the portal gave the latest template in this agent's cluster.
    pub(crate) fn document_set(&mut self, agent: usize, generation: Generation) {
        let history = &mut self.agents[agent];
        let context = documents::Context {
            name: &history.name,
            templates: &self.templates,
            expects_documents: self.expects_documents,
        };
        let findings = &mut self.findings;
        history.documents.set(&context, generation, findings);
    }

    pub(crate) fn request(&mut self, agent: usize, request: &Request) {
        self.search(agent);
        if let (Request::Sync(report), Some(recent)) = (request, self.reports.get_mut(agent)) {
            recent.sent(report, self.now);
        }
        if let (Request::Sync(report), Some(syncs)) = (request, self.idle_syncs.get_mut(agent)) {
            syncs.record_report(report.leader);
        }
        if let Request::Events { operation, body } = request {
            let received = self.events_as_received(body);
            let events = received.as_ref().unwrap_or(body);
            let history = &mut self.agents[agent];
            history
                .operations
                .record_events(&history.name, operation, events, self.now);
        }
    }

    /// Inspects a successful response. If it has new content, the caller decrypts that and passes
    /// it to [`Self::check`].
    pub(crate) fn response(&mut self, agent: usize, body: &ResponseBody) -> Option<NewContent> {
        let history = &mut self.agents[agent];
        match body {
            ResponseBody::Enroll(_) => Some(NewContent {
                document: false,
                operation: false,
            }),
            ResponseBody::Sync(sync) => {
                if let Some(recent) = self.reports.get_mut(agent) {
                    recent.acknowledged();
                }
                if let Some(syncs) = self.idle_syncs.get_mut(agent) {
                    syncs.record_response(self.now, sync.operation.is_none());
                }
                let document = sync.desired.as_ref();
                let document = document.is_some_and(|raw| history.documents.is_new(raw));
                let operation = history.operations.is_new(sync.operation.as_ref());
                (document || operation).then_some(NewContent {
                    document,
                    operation,
                })
            }
            ResponseBody::Events(response) => {
                let lost = history.operations.lost_events(response.accepted_sequence);
                if let Some(text) = lost.filter(|_| self.is_external) {
                    let violation = (ContentKind::LostEvent, text);
                    self.findings
                        .check(Invariant::AcknowledgedStored, Some(violation));
                }
                history.operations.record_acknowledgement(
                    response.accepted_sequence,
                    self.findings.source.as_ref(),
                );
                None
            }
            ResponseBody::Manifest(_) | ResponseBody::RotateKey(_) => None,
        }
    }

    pub(crate) fn check(&mut self, agent: usize, decrypted: DecryptedContent) {
        let (before, rest) = self.agents.split_at_mut(agent);
        let Some((history, after)) = rest.split_first_mut() else {
            return;
        };
        let name = &history.name;
        let findings = &mut self.findings;
        // The servers of a cluster are registered consecutively.
        let is_peer = |other: &&AgentHistory| other.name.cluster == name.cluster;
        let peers = before
            .iter()
            .rev()
            .take_while(is_peer)
            .chain(after.iter().take_while(is_peer));

        if let Some(secrets) = decrypted.enrollment {
            if let Some((field, owner)) = foreign_canary(&secrets, &name.cluster) {
                let text = format!("{name}: {field} in its enrollment belongs to cluster {owner}");
                let violation = (ContentKind::ForeignSecret, text);
                findings.check(Invariant::DocumentContent, Some(violation));
            }
            history.join_tokens = join_tokens(&secrets);
            let violation = self
                .owners
                .claim(&name.cluster, &secrets, is_join_token, findings)
                .map(|text| (ContentKind::ForeignSecret, text))
                .or_else(|| {
                    let own = history.join_tokens?;
                    let peer = peers
                        .clone()
                        .find(|it| it.join_tokens.is_some_and(|it| it != own))?;
                    let text = format!(
                        "the k3s join tokens differ from those for {}",
                        peer.name.node
                    );
                    Some((ContentKind::DifferentJoinTokens, text))
                });
            findings.check(
                Invariant::SecretOwners,
                violation.map(|(kind, text)| (kind, format!("{name}: enrollment: {text}"))),
            );
        }

        if let Some(document) = decrypted.document {
            let is_set = history.documents.is_set_by_run(document.generation);
            let secrets = [&document.secrets[..], &document.extra_secrets].concat();
            let violation = self
                .owners
                .claim(&name.cluster, &secrets, |_| is_set, findings);
            findings.check(
                Invariant::SecretOwners,
                violation.map(|text| {
                    let text = format!("{name}: generation {}: {text}", document.generation);
                    (ContentKind::ForeignSecret, text)
                }),
            );

            let peers = peers.map(|peer| (&peer.name, &peer.documents));
            let context = documents::Context {
                name,
                templates: &self.templates,
                expects_documents: self.expects_documents,
            };
            history
                .documents
                .check_received(&context, peers, &document, findings);
        }

        if let Some(offer) = decrypted.operation {
            let violation = self
                .owners
                .claim(&name.cluster, &offer.secrets, |_| false, findings);
            findings.check(
                Invariant::SecretOwners,
                violation.map(|text| {
                    let text = format!("{name}: operation {}: {text}", offer.id);
                    (ContentKind::ForeignSecret, text)
                }),
            );
            history
                .operations
                .record_offer(name, offer, self.now, findings);
        }

        self.search(agent);
    }

    /// Ends the checks, and moves their results into `results`.
    pub fn finish(&mut self, results: &mut CheckResults) {
        for agent in 0..self.agents.len() {
            self.search(agent);
        }
        results.releases.append(&mut self.releases);
        let names = self.agents.iter().map(|it| it.name.clone());
        results
            .idle_syncs
            .extend(names.zip(std::mem::take(&mut self.idle_syncs)));
        for history in &mut self.agents {
            let context = documents::Context {
                name: &history.name,
                templates: &self.templates,
                expects_documents: self.expects_documents,
            };
            let findings = &mut self.findings;
            history.documents.check_pending(&context, findings);
            results.receipts.extend(history.operations.take_receipts());
        }
        results.findings.add(std::mem::take(&mut self.findings));
    }
}

/// The parts of a release that a scenario sets.
pub(crate) fn release_summary(manifest: &Manifest) -> Value {
    let addons: Value = manifest
        .addons
        .iter()
        .map(|it| json!({"name": it.name}))
        .collect();
    json!({"agent_version": manifest.agent.version, "floor": manifest.floor, "addons": addons})
}

/// The invariants that the embedded portal violates on purpose in this scenario. Its responses do
/// not show whether a fault changed them.
pub(crate) fn violated_by_faults(scenario: &Scenario) -> Vec<Invariant> {
    let affected = |fault: &Fault| match fault.response_change() {
        ResponseChange::Document => &[
            Invariant::DocumentContent,
            Invariant::GenerationOrder,
            Invariant::SecretOwners,
        ][..],
        ResponseChange::Operation => &[Invariant::OperationContent, Invariant::AcknowledgedStored],
        ResponseChange::AnyValue => &RESPONSE_INVARIANTS,
        ResponseChange::None
        | ResponseChange::Processing
        | ResponseChange::ProtocolError
        | ResponseChange::ProxyResponse
        | ResponseChange::Manifest
        | ResponseChange::Snapshot
        | ResponseChange::Encoding
        | ResponseChange::Delivery
        | ResponseChange::Cut(_) => &[],
    };
    let rules = scenario.fault_rules();
    rules
        .iter()
        .flat_map(|it| affected(&it.rule.fault).to_vec())
        .collect()
}
