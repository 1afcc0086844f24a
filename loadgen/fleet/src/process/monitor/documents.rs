//! An agent may report only a valid document as applied, and run only a version from a valid
//! manifest.

use protocol::id::{AgentVersion, Generation, ReleaseVersion};
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::sync::{DesiredState, SyncReport};
use protocol::verified::ReleaseKeys;

use super::{Checks, Exchange, Recent};
use results::invariant::Invariant;

/// A document that the portal has sent. A valid form of a generation takes precedence over an
/// invalid one.
enum SentDocument {
    Valid { release: ReleaseVersion },
    Invalid { defect: String },
}

#[derive(Default)]
pub(super) struct Documents {
    keys: ReleaseKeys,
    sent: Recent<Generation, Option<SentDocument>>,
    verified: Recent<ReleaseVersion, ()>,
    versions: Recent<AgentVersion, ()>,
    offered: Option<AgentVersion>,
    running: Option<AgentVersion>,
    applied: u64,
}

impl Documents {
    pub(super) fn new(keys: ReleaseKeys) -> Self {
        Self {
            keys,
            ..Self::default()
        }
    }

    pub(super) fn pending_update(&self) -> Option<&AgentVersion> {
        self.offered
            .as_ref()
            .filter(|_| self.offered != self.running)
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        if let Some(report) = exchange.report() {
            self.check_version(&report.agent_version, checks);
            self.check_applied(report, checks);
        }
        match (&exchange.request, exchange.content()) {
            (_, Some(ResponseBody::Sync(response))) => {
                match response.desired.as_ref().map(|it| DesiredState::read(it)) {
                    Some(Ok(desired)) => {
                        *self.sent.entry(desired.generation) = Some(SentDocument::Valid {
                            release: desired.release,
                        });
                    }
                    Some(Err(error)) => {
                        if let Some(generation) = error.generation() {
                            self.sent
                                .entry(generation)
                                .get_or_insert(SentDocument::Invalid {
                                    defect: error.to_string(),
                                });
                        }
                    }
                    None => {}
                }
            }
            (Some(Request::Manifest(release)), Some(ResponseBody::Manifest(signed))) => {
                if let Ok(manifest) = self.keys.verify(signed, release) {
                    self.verified.entry(release.clone());
                    self.versions.entry(manifest.agent.version.clone());
                    self.offered = Some(manifest.agent.version.clone());
                }
            }
            _ => {}
        }
    }

    fn check_version(&mut self, version: &AgentVersion, checks: &mut Checks) {
        if self
            .running
            .replace(version.clone())
            .is_some_and(|it| it != *version)
        {
            checks.ensure(
                Invariant::VerifiedManifests,
                self.versions.get(version).is_some(),
                "an update only from a valid manifest (UPD-4)",
                format_args!("a report of version {version}"),
            );
        }
        self.versions.entry(version.clone());
    }

    fn check_applied(&mut self, report: &SyncReport, checks: &mut Checks) {
        let generation = report.document.applied_generation;
        let previous = std::mem::replace(&mut self.applied, generation.0);
        if generation.0 < previous {
            let received =
                format_args!("generation {generation} reported as applied after {previous}");
            checks.ensure(
                Invariant::Convergence,
                false,
                "no return to an older document (SYNC-7)",
                received,
            );
        } else if generation.0 > previous {
            let defect = match self.sent.get(&generation).and_then(Option::as_ref) {
                Some(SentDocument::Valid { release }) if self.verified.get(release).is_some() => {
                    None
                }
                Some(SentDocument::Valid { release }) => {
                    Some(format!("the agent got no valid manifest of {release}"))
                }
                Some(SentDocument::Invalid { defect }) => Some(defect.clone()),
                None => Some("it was never sent".to_owned()),
            };
            let expected = "a document is applied only with a verified manifest and sealed \
                            secrets (SYNC-4, SEAL-2)";
            checks.ensure(
                Invariant::VerifiedManifests,
                defect.is_none(),
                expected,
                format_args!(
                    "generation {generation} reported as applied, although {}",
                    defect.unwrap_or_default()
                ),
            );
        }
    }
}
