//! Convergence: the documents that each agent is expected to apply.

use protocol::checkin::EntityTag;
use protocol::id::Generation;
use protocol::pbx::sync::{DocumentReport, DocumentResult};
use results::Micros;
use results::population::ViolationRule;

use super::MetricsCollector;
use super::agent::PendingDocument;

impl MetricsCollector {
    /// Sets the keys with which the invariant checkers verify a document's manifest.
    pub(crate) fn use_release_keys(
        &mut self,
        keys: &std::sync::Arc<protocol::verified::ReleaseKeys>,
    ) {
        self.referees.use_release_keys(keys.clone());
    }

    /// Records an agent's start. Convergence on documents that were set earlier is measured from
    /// now.
    pub(crate) fn agent_started(&mut self, index: usize, at: Micros) {
        for document in &mut self.agents[index].documents {
            document.since = at.max(self.convergence_from);
        }
    }

    /// Records that a document was set for an agent.
    pub(crate) fn document_set(&mut self, index: usize, generation: Generation, at: Micros) {
        let agent = &mut self.agents[index];
        // The control call's result and the agent's sync can report the same document in either
        // order.
        if self.is_external && agent.newest >= Some(generation) {
            return;
        }
        agent.newest = Some(generation);
        let number = agent.documents_set;
        agent.documents_set += 1;
        if agent.is_exempt() {
            return self.waive_documents(index, at);
        }
        self.fleet.convergence.record_expected(number);
        // A host reports a tag, which identifies the content.
        let may_have_other_document = agent.last_sync.is_some() && agent.site.is_none();
        agent.documents.push(PendingDocument {
            generation,
            number,
            since: at.max(self.convergence_from),
            has_failed: false,
            unconfirmed_since: may_have_other_document.then_some(at),
        });
        agent.has_document = true;
        self.update_converged(index);
    }

    /// Records that a document was set for other agents only.
    pub(crate) fn document_skipped(&mut self, index: usize) {
        self.agents[index].documents_set += 1;
    }

    /// Marks the documents that a report names as applied, rejected or failed.
    pub(super) fn record_document_result(&mut self, index: usize, report: &DocumentReport) {
        let has_failed = match report.result {
            // A stale document is not one that the agent is expected to apply.
            DocumentResult::Applied | DocumentResult::Pending | DocumentResult::StaleDocument => {
                false
            }
            DocumentResult::ManifestRejected
            | DocumentResult::UnsealedSecret
            | DocumentResult::UnopenableSecret
            | DocumentResult::Failed => true,
        };
        let agent = &mut self.agents[index];
        let mut documents = agent.documents.iter_mut();
        if let Some(document) = documents.rfind(|it| it.generation <= report.seen_generation) {
            document.has_failed |= has_failed;
        }

        if report.result == DocumentResult::Applied {
            for document in &mut agent.documents {
                if document.generation <= report.applied_generation
                    && document.unconfirmed_since <= agent.last_sync
                {
                    document.unconfirmed_since = None;
                }
            }
        }
    }

    /// An exempt agent is not expected to apply its pending documents.
    pub(super) fn waive_documents(&mut self, index: usize, at: Micros) {
        let agent = &mut self.agents[index];
        agent.has_document = false;
        for document in agent.documents.drain(..) {
            let waited = at.since(document.since);
            self.fleet
                .convergence
                .record_exempt(document.number, waited);
            let wait =
                |condition: &ViolationRule| condition.check_document_wait(document.since, waited);
            agent.violations.check(&self.fleet.unwanted, wait);
        }
    }

    /// Records a new snapshot for the site of a check-in agent.
    pub(crate) fn site_described(&mut self, index: usize, tag: EntityTag, at: Micros) {
        // A proxy may turn a tag into a weak one.
        let strong = |tag: &EntityTag| tag.as_str().trim_start_matches("W/").to_owned();
        let known = self.agents[index].site.as_ref();
        if self.is_external && known.is_some_and(|(known, _)| strong(known) == strong(&tag)) {
            return;
        }
        let previous = self.agents[index].site.take();
        let generation = Generation(previous.map_or(1, |(_, generation)| generation.0 + 1));
        self.agents[index].site = Some((tag, generation));
        self.document_set(index, generation, at);
    }

    /// An external portal sent a document. If no control call announced it, convergence is measured
    /// from now.
    pub(crate) fn document_received(
        &mut self,
        index: usize,
        generation: Option<Generation>,
        at: Micros,
    ) {
        self.agents[index].received_document = true;
        if let Some(generation) = generation {
            self.document_set(index, generation, at);
        }
    }

    /// Like [`Self::document_received`], for a snapshot from an external Manager.
    pub(crate) fn snapshot_received(&mut self, index: usize, tag: Option<EntityTag>, at: Micros) {
        self.agents[index].received_document = true;
        if let Some(tag) = tag {
            self.site_described(index, tag, at);
        }
    }
}
