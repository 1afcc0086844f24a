//! Passes responses to the content checks and to the store of evidence.

use std::collections::BTreeSet;

use protocol::id::AgentId;
use protocol::pbx::call::ResponseBody;
use results::Micros;
use results::traffic::Sample;

use super::{MetricsCollector, Origin};
use crate::content::reports::SentReports;
use crate::content::secrets::DecryptedContent;
use crate::content::{Checker, NewContent};

impl MetricsCollector {
    /// Keeps the exchange of a finished request for the latency limits that it exceeded. `is_timed`
    /// says whether those count it.
    pub(super) fn end_exchange(&mut self, index: usize, request: &Sample, is_timed: bool) {
        let Some(recording) = &self.evidence.recording else {
            return;
        };
        let limits = recording.latency_limits.iter().filter(|limit| {
            is_timed
                && (limit.population.is_none() || limit.population == self.scope)
                && limit.cohort.is_none_or(|it| self.is_in_cohort(index, it))
        });
        let excesses = limits.filter_map(|it| it.check(request, self.window));
        let excesses = excesses.collect();
        self.evidence.end_request(index, excesses);
    }

    /// Returns the parts of a successful response that must be decrypted and passed to
    /// [`Self::check_content`].
    pub(crate) fn new_content(&mut self, index: usize, body: &ResponseBody) -> Option<NewContent> {
        if self.agents[index].interference.origin != Origin::Target {
            self.content.skip_response(index);
            self.content.search(index);
            return None;
        }
        self.content.now = self.agents[index].request_started;
        let new = match body {
            ResponseBody::Events(_) => self.check_latest(index, |it| it.response(index, body)),
            _ => self.content.response(index, body),
        };
        if new.is_none() {
            self.content.search(index);
        }
        // A document is checked only once, but is as wrong each time that it is sent.
        let has_document = matches!(body, ResponseBody::Sync(sync) if sync.desired.is_some());
        if has_document && !new.is_some_and(|it| it.document) {
            self.record_document_defect(index);
        }
        new
    }

    /// Runs content checks on the agent's latest exchange, which any violation then cites.
    pub(crate) fn check_latest<T>(
        &mut self,
        index: usize,
        check: impl FnOnce(&mut Checker) -> T,
    ) -> T {
        self.content.set_source(self.evidence.retain_latest(index));
        let outcome = check(&mut self.content);
        self.content.set_source(None);
        outcome
    }
    pub(crate) fn check_content(&mut self, index: usize, decrypted: DecryptedContent) {
        // With release keys the agent opens its document itself, and reports the same secret.
        if let Some(field) = decrypted.unopenable().filter(|_| !self.has_release_keys) {
            self.record_unopenable_secret(index, field);
        }
        self.content.now = self.agents[index].request_ended;
        let has_document = decrypted.has_document();
        self.check_latest(index, |it| it.check(index, decrypted));
        if has_document {
            self.record_document_defect(index);
        }
    }

    /// Records that the portal has confirmed the revocation of these agents, which may belong to
    /// other collectors.
    pub(crate) fn revoked(&mut self, identities: &BTreeSet<AgentId>, at: Micros) {
        for index in 0..self.agents.len() {
            let identity = self.agents[index].identity.as_ref();
            if identity.is_some_and(|it| identities.contains(it)) {
                self.content.revoked(index, at);
                self.watch_revocation(index, at);
            }
        }
    }

    /// A portal may delete the report of an agent that it has revoked.
    pub(crate) fn sent_reports(&self) -> impl Iterator<Item = SentReports> {
        self.indexed_identities()
            .filter(|(_, index)| !self.agents[*index].rejection_expected)
            .filter_map(|(id, index)| self.content.sent_reports(index, id))
    }
}
