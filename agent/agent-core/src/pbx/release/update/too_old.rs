//! Updates after a 426 response, which means that the protocol version is too old (ANS-6, UPD-8).

use std::sync::Arc;

use protocol::id::{AgentVersion, ReleaseVersion};
use protocol::mutant;
use protocol::verified::SignedManifest;

use super::{MissingBinary, Updater, ban_of, begin, binary_of, is_past_arming};
use crate::log_event::LogEvent;
use crate::pbx::host::task::Program;
use crate::pbx::release::manifest::{self, ManifestError};
use crate::pbx::state::durable::{BanReason, RejectedRelease};
use crate::pbx::state::shared::Shared;
use crate::time::Monotonic;

/// A release that a 426 response named.
#[derive(Debug)]
pub(super) struct Demand {
    release: ReleaseVersion,
    state: DemandState,
}

#[derive(Debug)]
enum DemandState {
    NeedsManifest,
    Verified(Arc<SignedManifest>),
    /// Only a successful sync gives the portal's time, so this block ends by the monotonic clock.
    Blocked {
        until: Monotonic,
    },
}

/// Why the agent cannot update to a release that a 426 response named.
#[derive(Debug, thiserror::Error)]
enum UnusableRelease {
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    MissingBinary(#[from] MissingBinary),
    #[error("it contains agent {version}, which is already running")]
    AlreadyRunning { version: AgentVersion },
    #[error("it contains agent {version}, which is blocked: {reason}")]
    Banned {
        version: AgentVersion,
        reason: BanReason,
    },
}

impl Demand {
    pub(super) fn manifest_of(&self, release: &ReleaseVersion) -> Option<&SignedManifest> {
        match &self.state {
            DemandState::Verified(signed) if self.release == *release => Some(signed),
            _ => None,
        }
    }
}

impl Updater {
    /// Handles a 426 response to a sync. An update whose timer is armed continues; in particular, a
    /// trial neither ends nor fails.
    pub(in crate::pbx) fn handle_too_old(
        &mut self,
        shared: &mut Shared,
        release: Option<&ReleaseVersion>,
    ) {
        let Some(release) = release.filter(|_| !is_past_arming(shared)) else {
            return;
        };
        let is_in_progress =
            shared.journal.update.as_deref().is_some_and(|update| {
                update.release == *release || mutant!("ignores-a-corrected-426")
            });
        if is_in_progress && self.manifest(shared).is_some() {
            return;
        }
        let is_rejected = shared
            .journal
            .tried
            .as_deref()
            .is_some_and(|it| it.release == *release);
        if is_rejected && !mutant!("asks-again-for-a-refused-release") {
            let Some(DemandState::Blocked { until }) = self.demand.as_deref().map(|it| &it.state)
            else {
                let reason = "an earlier attempt failed, as the log shows; \
                              name another release, or wait six hours";
                self.block(shared, release, reason.to_owned());
                return;
            };
            if *until > shared.now.monotonic {
                return;
            }
            let durable = shared.journal.change();
            durable.tried = None;
            durable.bans.retain(|ban| ban.reason == BanReason::TooOld);
        }
        if shared.facts.release_keys.is_empty() {
            // rule UPD-4
            self.reject(shared, release, "no release key is built in".to_owned());
        } else {
            self.set_demand(release, DemandState::NeedsManifest);
        }
    }

    /// After a successful sync, the document takes over from an update that a 426 began and that
    /// makes no progress.
    pub(super) fn end_stalled_demand(&mut self, shared: &mut Shared) {
        if self.retry.is_some() || self.manifest(shared).is_none() {
            self.cancel_if(shared, |update| update.too_old);
        }
        if shared.journal.update.is_none() {
            self.demand
                .take_if(|it| matches!(it.state, DemandState::Verified(_)));
        }
    }

    /// The release whose manifest must be requested.
    pub(in crate::pbx) fn needed_manifest(&self) -> Option<&ReleaseVersion> {
        let demand = self.demand.as_deref()?;
        matches!(demand.state, DemandState::NeedsManifest).then_some(&demand.release)
    }

    /// Updates to the agent in this manifest regardless of the document, or blocks the release for
    /// six hours.
    pub(in crate::pbx) fn handle_manifest(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        signed: &Arc<SignedManifest>,
    ) {
        if self.needed_manifest() != Some(release) {
            return;
        }
        match verified_binary(shared, release, signed) {
            Ok((program, floor)) => {
                let durable = shared.journal.change();
                durable.floor = durable.floor.max(floor);
                self.set_demand(release, DemandState::Verified(Arc::clone(signed)));
                self.cancel_if(shared, |it| it.release != *release || it.program != program);
                if shared.journal.update.is_none() {
                    begin(shared, release.clone(), program, true);
                }
            }
            Err(error) => self.reject(shared, release, error.to_string()),
        }
    }

    /// Handles a failed manifest request. With a definite error `code` the release is blocked;
    /// otherwise it is requested again after the next 426.
    pub(in crate::pbx) fn handle_manifest_failure(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        code: Option<String>,
    ) {
        if self.needed_manifest() != Some(release) {
            return;
        }
        self.demand = None;
        self.cancel_if(shared, |it| it.too_old && it.release != *release);
        if let Some(code) = code {
            self.reject(shared, release, format!("the portal returned {code}"));
        }
    }

    fn set_demand(&mut self, release: &ReleaseVersion, state: DemandState) {
        let release = release.clone();
        self.demand = Some(Box::new(Demand { release, state }));
    }

    /// Blocks a release, also for later processes.
    fn reject(&mut self, shared: &mut Shared, release: &ReleaseVersion, why: String) {
        shared.journal.change().tried = Some(Box::new(RejectedRelease {
            release: release.clone(),
            until: None,
        }));
        self.block(shared, release, why);
    }

    /// The portal has withdrawn the release of any earlier 426. A document's update continues,
    /// because it may end the 426.
    fn block(&mut self, shared: &mut Shared, release: &ReleaseVersion, why: String) {
        self.cancel_if(shared, |update| update.too_old);
        let until = shared.now.monotonic.plus_ms(shared.facts.limits.ban_ms);
        self.set_demand(release, DemandState::Blocked { until });
        let release = release.clone();
        shared.log(LogEvent::UpdateRefused { release, why });
    }
}

/// Verifies the manifest of a release named by a 426 response, and returns its binary and rollback
/// floor (ANS-6).
fn verified_binary(
    shared: &Shared,
    release: &ReleaseVersion,
    signed: &SignedManifest,
) -> Result<(Program, u64), UnusableRelease> {
    let manifest = manifest::verify(shared, release, signed)?;
    let version = &manifest.agent.version;
    if *version == shared.facts.agent_version {
        return Err(UnusableRelease::AlreadyRunning {
            version: version.clone(),
        });
    }
    if let Some(ban) = ban_of(shared, version) {
        return Err(UnusableRelease::Banned {
            version: version.clone(),
            reason: ban.reason.clone(),
        });
    }
    Ok((binary_of(shared, &manifest)?, manifest.floor))
}
