//! Accepts or rejects desired-state documents (SYNC-4, SYNC-7, SEAL-2, SEAL-3, UPD-6).
//!
//! A document is accepted atomically. It is parsed, its release's manifest is fetched and verified,
//! all of its secrets are checked for decryption, and it is persisted. Only then does
//! [`converge`](super::converge) change the host.

use std::sync::Arc;

use protocol::id::{Generation, ReleaseVersion};
use protocol::json::RawJson;
use protocol::mutant;
use protocol::pbx::call::ErrorResponse;
use protocol::pbx::sync::{DesiredState, DocumentReport, DocumentResult};
use protocol::seal::Sealed;
use protocol::verified::{ManifestRejected, SignedManifest};

use crate::pbx::portal::pacing::{BadRequest, RequestHistory, code_or_status};
use crate::pbx::release::manifest;
use crate::pbx::state::durable::AcceptedDocument;

use crate::log_event::LogEvent;
use crate::machine::{FieldPath, Unopenable};
use crate::pbx::release::manifest::ManifestError;
use crate::pbx::state::shared::{Shared, sealed_values};

/// The sub-state machine that accepts documents. Its persisted state is [`AcceptedDocument`].
#[derive(Debug)]
pub(crate) struct DocumentIntake {
    status: DocumentStatus,
    /// The document that is being validated.
    candidate: Option<Box<Candidate>>,
    /// The last rejected document.
    rejected: Option<RejectedDocument>,
    abandoned: Option<Box<AbandonedRequest>>,
    /// The attempt history of the manifest request, and its release. Several documents may name the
    /// same release.
    pub(crate) history: RequestHistory,
    history_release: Option<ReleaseVersion>,
}

/// A manifest request that the portal has permanently rejected (ANS-2).
#[derive(Debug)]
struct AbandonedRequest {
    release: ReleaseVersion,
    /// The problem code, or the HTTP status if there was none.
    code: String,
}

/// The document status for reports.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DocumentStatus {
    seen_generation: Generation,
    result: DocumentResult,
    message: Option<String>,
}

/// A document that is being validated.
#[derive(Debug)]
struct Candidate {
    raw: RawJson,
    desired: DesiredState,
    manifest: ManifestState,
}

/// The state of a candidate's manifest.
#[derive(Debug)]
enum ManifestState {
    /// The manifest must be requested. That happens once per sync response, so that a portal
    /// without it is not polled continuously.
    Needed,
    /// The last request failed.
    Missing,
    Verified {
        signed: Arc<SignedManifest>,
        floor: u64,
    },
}

#[derive(Debug)]
struct RejectedDocument {
    raw: RawJson,
    /// The content is invalid, so validating it again is pointless.
    is_permanent: bool,
}

/// A document's text and its sealed values, by path.
pub(crate) type DocumentSecrets = (RawJson, Vec<(FieldPath, Sealed)>);

impl DocumentIntake {
    pub(crate) fn boot(shared: &Shared) -> Self {
        let is_applied = shared.journal.in_force;
        Self {
            status: DocumentStatus {
                seen_generation: shared
                    .journal
                    .document
                    .as_ref()
                    .map_or(Generation(0), |accepted| accepted.generation),
                result: if is_applied {
                    DocumentResult::Applied
                } else {
                    DocumentResult::Pending
                },
                message: None,
            },
            candidate: None,
            rejected: None,
            abandoned: None,
            history: RequestHistory::default(),
            history_release: None,
        }
    }

    /// The status for the next report. A document is reported as applied only once that is
    /// persisted.
    pub(crate) fn report(&self, shared: &Shared) -> DocumentReport {
        let DocumentStatus {
            seen_generation,
            result,
            message,
        } = self.status.clone();
        let on_disk = shared.journal.on_disk();
        let not_yet_on_disk = result == DocumentResult::Applied && !on_disk.in_force;
        DocumentReport {
            applied_generation: on_disk.applied_generation,
            seen_generation,
            result: if not_yet_on_disk {
                DocumentResult::Pending
            } else {
                result
            },
            message,
        }
    }

    fn set_status(
        &mut self,
        shared: &mut Shared,
        seen_generation: Option<Generation>,
        result: DocumentResult,
        message: Option<String>,
    ) {
        let status = DocumentStatus {
            seen_generation: seen_generation.unwrap_or(self.status.seen_generation),
            result,
            message,
        };
        if status != self.status {
            shared.log(LogEvent::Document {
                generation: seen_generation,
                result,
                message: status.message.clone(),
            });
            self.status = status;
        }
    }

    fn set_pending(&mut self, shared: &mut Shared, seen: Generation, message: Option<String>) {
        self.set_status(shared, Some(seen), DocumentResult::Pending, message);
    }

    /// Sets the status of the accepted document, unless the status of a later document takes
    /// precedence.
    pub(crate) fn set_accepted_status(
        &mut self,
        shared: &mut Shared,
        accepted: &AcceptedDocument,
        result: DocumentResult,
        message: Option<String>,
    ) {
        if self.candidate.is_none() && self.rejected.is_none() {
            self.set_status(shared, Some(accepted.generation), result, message);
        }
    }
}

/// Accepting a document.
impl DocumentIntake {
    /// Handles the document in a sync response. An already accepted or permanently rejected
    /// document costs only a comparison.
    ///
    /// Returns whether the accepted document has superseded a rejected one, in which case the
    /// caller must restore its status.
    #[must_use]
    pub(crate) fn handle_offer(
        &mut self,
        shared: &mut Shared,
        is_manifest_trusted: bool,
        offer: Option<&RawJson>,
    ) -> bool {
        let Some(raw) = offer else { return false };

        let accepted = shared.journal.document.clone();
        // A document whose manifest is no longer trusted is validated again, because the portal may
        // have re-signed the manifest with another key.
        let trusted = accepted.as_deref().filter(|_| is_manifest_trusted);
        if trusted.is_some_and(|accepted| accepted.raw == *raw) {
            return self.handle_repeated_offer();
        }

        if let Some(candidate) = self
            .candidate
            .as_deref_mut()
            .filter(|candidate| candidate.raw == *raw)
        {
            if matches!(candidate.manifest, ManifestState::Missing) {
                candidate.manifest = ManifestState::Needed;
            }
            return false;
        }

        let earlier_rejection = self
            .rejected
            .as_ref()
            .filter(|rejected| rejected.raw == *raw);
        if earlier_rejection.is_some_and(|rejected| rejected.is_permanent) {
            return false;
        }
        let is_new = earlier_rejection.is_none();

        self.candidate = None;
        let desired = match DesiredState::of(raw) {
            Ok(desired) => desired,
            // rules SEAL-2, FAIL-5: nothing changes.
            Err(error) => {
                self.set_status(
                    shared,
                    error.generation(),
                    error.result(),
                    Some(error.to_string()),
                );
                self.reject(raw, true);
                return false;
            }
        };

        // A portal may serialize the same document with a different field order or different
        // escapes each time.
        let is_equivalent = |accepted: &AcceptedDocument| {
            accepted.desired().is_some_and(|parsed| parsed == desired)
        };
        if trusted.is_some_and(is_equivalent) {
            return self.handle_repeated_offer();
        }

        let is_stale = |accepted: &&AcceptedDocument| {
            desired.generation < accepted.generation && !mutant!("takes-an-older-document")
        };
        if let Some(accepted) = accepted.as_deref().filter(is_stale) {
            // rule SYNC-7
            let message = format!("generation {} was already accepted", accepted.generation);
            self.set_status(
                shared,
                Some(desired.generation),
                DocumentResult::StaleDocument,
                Some(message),
            );
            self.reject(raw, true);
            return false;
        }

        if is_new {
            self.set_pending(shared, desired.generation, None);
        }
        self.start_validation(shared, trusted, raw, desired);
        false
    }

    /// The portal offered the accepted document again, which supersedes any document offered since.
    /// Returns whether that one had been rejected.
    fn handle_repeated_offer(&mut self) -> bool {
        self.candidate = None;
        self.rejected.take().is_some()
    }

    fn reject(&mut self, raw: &RawJson, is_permanent: bool) {
        self.rejected = Some(RejectedDocument {
            raw: raw.clone(),
            is_permanent,
        });
    }

    /// Starts validation with the manifest, reusing the stored one if it is for the same release
    /// (SYNC-4).
    fn start_validation(
        &mut self,
        shared: &mut Shared,
        accepted: Option<&AcceptedDocument>,
        raw: &RawJson,
        desired: DesiredState,
    ) {
        if let Some(AbandonedRequest { release, code }) = self.abandoned.as_deref() {
            if *release == desired.release {
                let message = format!("the manifest of release {release} was refused: {code}");
                self.set_status(
                    shared,
                    Some(desired.generation),
                    DocumentResult::ManifestRejected,
                    Some(message),
                );
                self.reject(raw, false);
                return;
            }
            self.abandoned = None;
        }
        if shared.facts.release_keys.is_empty() {
            // rule UPD-4
            let message = ManifestRejected::NoReleaseKeys.to_string();
            self.set_status(
                shared,
                Some(desired.generation),
                DocumentResult::ManifestRejected,
                Some(message),
            );
            self.reject(raw, true);
            return;
        }
        let stored_manifest = accepted
            .filter(|accepted| accepted.release == desired.release)
            .map(|accepted| Arc::clone(&accepted.manifest));
        let release = desired.release.clone();
        self.track_manifest_request(&release);
        self.candidate = Some(Box::new(Candidate {
            raw: raw.clone(),
            desired,
            manifest: ManifestState::Needed,
        }));
        if let Some(signed) = stored_manifest {
            self.handle_manifest(shared, &release, signed);
        }
    }

    /// Must be called before any sub-state machine requests a manifest, so that rejections of the
    /// same request are counted together (ANS-2).
    pub(crate) fn track_manifest_request(&mut self, release: &ReleaseVersion) {
        if self.history_release.as_ref() != Some(release) {
            self.history_release = Some(release.clone());
            self.history = RequestHistory::default();
        }
    }

    /// Handles a release named by a 426 response. A different release that was abandoned may then
    /// be requested again (ANS-2).
    pub(crate) fn handle_named_release(&mut self, release: &ReleaseVersion) {
        self.abandoned
            .take_if(|abandoned| abandoned.release != *release);
    }

    /// The error code, if requests for this release's manifest were abandoned (ANS-2).
    pub(crate) fn abandoned_code(&self, release: &ReleaseVersion) -> Option<&str> {
        let abandoned = self.abandoned.as_deref()?;
        (abandoned.release == *release).then_some(&abandoned.code)
    }

    /// The release whose manifest must be requested.
    pub(crate) fn needed_manifest(&self) -> Option<&ReleaseVersion> {
        let candidate = self.candidate.as_deref()?;
        matches!(candidate.manifest, ManifestState::Needed).then_some(&candidate.desired.release)
    }

    /// The candidate, if it names this release.
    fn candidate_of(&mut self, release: &ReleaseVersion) -> Option<&mut Candidate> {
        let candidate = self.candidate.as_deref_mut()?;
        (candidate.desired.release == *release).then_some(candidate)
    }

    /// Verifies a manifest. If that fails, the document is rejected and nothing changes (SYNC-4,
    /// FAIL-4).
    pub(crate) fn handle_manifest(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        signed: Arc<SignedManifest>,
    ) {
        let Some(candidate) = self.candidate_of(release) else {
            return;
        };
        match verified_floor(shared, &candidate.desired, &signed) {
            Ok(floor) => candidate.manifest = ManifestState::Verified { signed, floor },
            Err(error) => {
                self.reject_candidate(shared, DocumentResult::ManifestRejected, error.to_string());
            }
        }
    }

    /// Handles a failed manifest request. It is retried after the next sync response.
    pub(crate) fn handle_manifest_failure(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        error_response: Option<&ErrorResponse>,
    ) {
        let Some(candidate) = self.candidate_of(release) else {
            return;
        };
        candidate.manifest = ManifestState::Missing;
        let generation = candidate.desired.generation;
        if self.rejected.is_none() {
            let outcome =
                error_response.map_or_else(|| "an unreadable response".to_owned(), code_or_status);
            let message =
                format!("the request for the manifest of release {release} returned {outcome}");
            self.set_pending(shared, generation, Some(message));
        }
    }

    /// Handles a 400 response to a manifest request. After the third, the manifest is not requested
    /// again until a document names another release (ANS-2).
    pub(crate) fn handle_manifest_bad_request(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        bad_request: BadRequest,
    ) {
        if bad_request.is_final() {
            let message = format!(
                "the manifest of release {release} was refused: {}",
                bad_request.code
            );
            self.abandoned = Some(Box::new(AbandonedRequest {
                release: release.clone(),
                code: bad_request.code,
            }));
            if self.candidate_of(release).is_some() {
                self.reject_candidate(shared, DocumentResult::ManifestRejected, message);
            }
        }
    }

    /// Rejects the candidate for now. It is validated again when the portal next offers it, because
    /// the cause may be fixed elsewhere.
    fn reject_candidate(&mut self, shared: &mut Shared, result: DocumentResult, message: String) {
        if let Some(candidate) = self.candidate.take() {
            self.set_status(
                shared,
                Some(candidate.desired.generation),
                result,
                Some(message),
            );
            self.reject(&candidate.raw, false);
        }
    }

    /// The secrets that must pass a decryption check before anything changes (SEAL-3).
    pub(crate) fn secrets_to_check(&self) -> Option<DocumentSecrets> {
        let candidate = self.candidate.as_deref()?;
        let is_verified = matches!(candidate.manifest, ManifestState::Verified { .. });
        is_verified.then(|| {
            (
                candidate.raw.clone(),
                sealed_values(candidate.desired.sealed_values()),
            )
        })
    }

    /// Handles the decryption check of `raw`. On success the document is accepted, and it is
    /// applied once it is on disk.
    pub(crate) fn handle_open_result(
        &mut self,
        shared: &mut Shared,
        raw: &RawJson,
        result: Result<(), Unopenable>,
    ) {
        let candidate = self.candidate.as_deref();
        if !candidate.is_some_and(|candidate| candidate.raw.is_same_as(raw)) {
            return;
        }
        if let Err(unopenable) = result {
            self.reject_candidate(
                shared,
                DocumentResult::UnopenableSecret,
                unopenable.to_string(),
            );
            return;
        }

        let Some(candidate) = self.candidate.take() else {
            return;
        };
        let Candidate {
            raw,
            desired,
            manifest: ManifestState::Verified { signed, floor },
        } = *candidate
        else {
            return;
        };

        if desired.agent_version != shared.facts.agent_version {
            shared.log(LogEvent::AgentVersionWanted {
                wanted: desired.agent_version,
            });
        }

        let durable = shared.journal.change();
        durable.floor = durable.floor.max(floor);
        durable.in_force = false;
        durable.document = Some(Arc::new(AcceptedDocument {
            generation: desired.generation,
            release: desired.release,
            raw,
            manifest: signed,
        }));

        self.rejected = None;
        self.set_pending(shared, desired.generation, None);
    }
}

/// Verifies that a manifest matches a document, and returns its rollback floor (SYNC-4, UPD-6).
fn verified_floor(
    shared: &Shared,
    desired: &DesiredState,
    signed: &SignedManifest,
) -> Result<u64, ManifestError> {
    let manifest = manifest::verify(shared, &desired.release, signed)?;
    manifest::check_agent_version(&manifest, &desired.agent_version)?;
    Ok(manifest.floor)
}
