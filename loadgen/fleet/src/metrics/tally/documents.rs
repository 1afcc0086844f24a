//! Convergence: the documents that each agent is expected to apply.

use protocol::checkin::EntityTag;
use protocol::id::Generation;
use record::Micros;
use record::offenders::ViolationRule;

use super::Tally;
use super::agent::Owed;

impl Tally {
    /// Sets the keys with which the invariant checkers verify a document's manifest.
    pub(crate) fn use_release_keys(
        &mut self,
        keys: &std::sync::Arc<protocol::verified::ReleaseKeys>,
    ) {
        self.referees.use_release_keys(keys.clone());
    }

    /// A member begins. What was set before is owed from now on.
    pub fn began(&mut self, member: usize, at: Micros) {
        for document in &mut self.standings[member].documents {
            document.since = at;
        }
    }

    /// A document was set for a member.
    pub fn document_set(&mut self, member: usize, generation: Generation, at: Micros) {
        let standing = &mut self.standings[member];
        // The control call's result and the agent's sync can report the same document in either order.
        if self.is_external && standing.newest >= Some(generation) {
            return;
        }
        standing.newest = Some(generation);
        let number = standing.documents_set;
        standing.documents_set += 1;
        if standing.is_exempt() {
            return self.forgive_documents(member, at);
        }
        self.fleet.convergence.record_expected(number);
        standing.documents.push(Owed {
            generation,
            number,
            since: at,
        });
        standing.has_document = true;
        self.update_converged(member);
    }

    /// An exempt agent is not expected to apply its pending documents.
    pub(super) fn forgive_documents(&mut self, member: usize, at: Micros) {
        let standing = &mut self.standings[member];
        standing.has_document = false;
        for document in standing.documents.drain(..) {
            let waited = at.since(document.since);
            self.fleet
                .convergence
                .record_exempt(document.number, waited);
            let wait =
                |unwanted: &ViolationRule| unwanted.check_document_wait(document.since, waited);
            standing.offences.weigh(&self.fleet.unwanted, wait);
        }
    }

    /// The site of a member that checks in has a new snapshot.
    pub fn site_described(&mut self, member: usize, tag: EntityTag, at: Micros) {
        // A proxy may turn a tag into a weak one.
        let strong = |tag: &EntityTag| tag.as_str().trim_start_matches("W/").to_owned();
        let known = self.standings[member].site.as_ref();
        if self.is_external && known.is_some_and(|(known, _)| strong(known) == strong(&tag)) {
            return;
        }
        let before = self.standings[member].site.take();
        let generation = Generation(before.map_or(1, |(_, generation)| generation.0 + 1));
        self.standings[member].site = Some((tag, generation));
        self.document_set(member, generation, at);
    }

    /// An external portal sent a document. If no control call announced it, convergence is measured from now.
    pub(crate) fn document_received(
        &mut self,
        member: usize,
        generation: Option<Generation>,
        at: Micros,
    ) {
        self.standings[member].received_document = true;
        if let Some(generation) = generation {
            self.document_set(member, generation, at);
        }
    }

    /// The same for a snapshot from an external Manager.
    pub(crate) fn snapshot_received(&mut self, member: usize, tag: Option<EntityTag>, at: Micros) {
        self.standings[member].received_document = true;
        if let Some(tag) = tag {
            self.site_described(member, tag, at);
        }
    }
}
