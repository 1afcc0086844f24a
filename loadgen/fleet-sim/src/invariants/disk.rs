//! Invariants 1, 2 and 7: the stored state must justify every task that runs on the node.

use std::collections::VecDeque;
use std::sync::Arc;

use agent_core::journal::Work;
use agent_core::machine::Action;
use agent_core::pbx::durable::{Durable, StepData};
use agent_core::pbx::{Agent, Task};
use protocol::hash::Sha256Hex;
use protocol::id::{OperationId, ReleaseVersion};
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::Step;
use protocol::verified::{ReleaseKeys, SignedManifest};

use super::CheckRecorder;
use crate::trace::{Event, StartedTask, is_recorded};
use results::invariant::Invariant;

/// The checker's view of one agent's disk.
#[derive(Debug, Clone, Default)]
pub(super) struct DiskChecker {
    durable: Option<Arc<Durable>>,
    /// The last destructive step that began.
    destructive: Option<DestructiveStep>,
    /// Whether the next task belongs to the undo of its step, and so does not repeat it.
    is_undo: bool,
    /// The last manifest that was checked.
    manifest: Option<CheckedManifest>,
    /// The hashes of the binaries and images in recently verified manifests.
    verified: VecDeque<Sha256Hex>,
    /// The binary and image hashes that were already in the stored state at boot.
    inherited: [Option<Sha256Hex>; 2],
}

#[derive(Debug, Clone)]
struct DestructiveStep {
    operation: OperationId,
    step: Step,
    /// A probe has since shown that the step had no effect.
    may_repeat: bool,
}

impl DestructiveStep {
    fn is(&self, operation: &OperationId, step: Step) -> bool {
        self.operation == *operation && self.step == step
    }
}

#[derive(Debug, Clone)]
struct CheckedManifest {
    signed: Arc<SignedManifest>,
    release: ReleaseVersion,
    /// Whether a built-in key verifies it.
    is_verified: bool,
}

/// The number of binary and image hashes to remember.
const VERIFIED_MAX: usize = 16;

impl DiskChecker {
    pub(super) fn observe_action(&mut self, action: &Action<Agent>) {
        if let Action::Perform(_, task, _) = action {
            self.is_undo = matches!(
                **task,
                Task::UndoDatastore { .. } | Task::LeaveCluster | Task::CheckK3s
            );
        }
    }

    pub(super) fn observe(
        &mut self,
        event: &Event,
        keys: &ReleaseKeys,
        recorder: &mut CheckRecorder<'_>,
    ) {
        match event {
            Event::Booted(durable) => {
                self.inherited = [binary_hash(durable), image_hash(durable)];
                self.durable = Some(Arc::clone(durable));
            }
            Event::Stored(durable) => self.durable = Some(Arc::clone(durable)),
            Event::Answered {
                call,
                body: ResponseBody::Manifest(signed),
            } => {
                if let Request::Manifest(release) = &call.request {
                    self.verify_and_remember(keys, signed, release);
                }
            }
            Event::Began(task) => self.on_task_start(task, keys, recorder),
            Event::Probed {
                record,
                not_started: true,
            } => {
                if let Work::Operation { operation, step } = &record.work
                    && let Some(last) = &mut self.destructive
                    && last.is(operation, *step)
                {
                    last.may_repeat = true;
                }
            }
            _ => {}
        }
    }

    fn on_task_start(
        &mut self,
        task: &StartedTask,
        keys: &ReleaseKeys,
        recorder: &mut CheckRecorder<'_>,
    ) {
        recorder.record(Invariant::StepsRecorded, self.check_recorded(task));

        if let Work::Operation { operation, step } = &task.record.work
            && step.is_destructive()
            && !self.is_undo
        {
            recorder.record(
                Invariant::DestructiveOnce,
                self.check_destructive_repeat(operation, *step),
            );
        }

        match &task.record.work {
            Work::Document { .. } => recorder.record(
                Invariant::VerifiedManifests,
                self.check_document_manifest(keys),
            ),
            Work::Update { .. } => {
                // Called for its side effect: records the hashes in the stored document's
                // manifest.
                self.check_document_manifest(keys);
                let binary = self.durable.as_deref().and_then(binary_hash);
                recorder.record(
                    Invariant::VerifiedManifests,
                    self.check_artifact("program", binary),
                );
            }
            // There is no image until the manifest has been fetched.
            Work::Operation { .. } => {
                if let Some(image) = self.durable.as_deref().and_then(image_hash) {
                    recorder.record(
                        Invariant::VerifiedManifests,
                        self.check_artifact("image", Some(image)),
                    );
                }
            }
            Work::Enrollment { .. } => {}
        }
    }

    fn check_recorded(&self, task: &StartedTask) -> Option<String> {
        (!is_recorded(self.durable.as_ref(), &task.record))
            .then(|| format!("{:?} began before it was recorded", task.record))
    }

    fn check_destructive_repeat(&mut self, operation: &OperationId, step: Step) -> Option<String> {
        let is_repeat = match &self.destructive {
            Some(last) => last.is(operation, step) && !last.may_repeat,
            None => false,
        };
        self.destructive = Some(DestructiveStep {
            operation: operation.clone(),
            step,
            may_repeat: false,
        });
        is_repeat.then(|| {
            format!("{step:?} of {operation} was repeated without evidence that it had not started")
        })
    }

    fn check_document_manifest(&mut self, keys: &ReleaseKeys) -> Option<String> {
        let Some(document) = self
            .durable
            .as_ref()
            .and_then(|durable| durable.document.as_ref())
        else {
            return Some("a task of a document began, and no document is on disk".to_owned());
        };
        let verified = match &self.manifest {
            Some(last)
                if Arc::ptr_eq(&last.signed, &document.manifest)
                    && last.release == document.release =>
            {
                last.is_verified
            }
            _ => {
                let manifest = Arc::clone(&document.manifest);
                let release = document.release.clone();
                let verified = self.verify_and_remember(keys, &manifest, &release);
                self.manifest = Some(CheckedManifest {
                    signed: manifest,
                    release,
                    is_verified: verified,
                });
                verified
            }
        };
        let release = self.manifest.as_ref().map(|checked| &checked.release);
        release.filter(|_| !verified).map(|release| {
            format!("a task of a document began, and no key verifies the manifest of {release}")
        })
    }

    /// Whether a built-in key verifies a manifest. If so, remembers its artifact hashes.
    fn verify_and_remember(
        &mut self,
        keys: &ReleaseKeys,
        signed: &SignedManifest,
        release: &ReleaseVersion,
    ) -> bool {
        let Ok(manifest) = keys.verify(signed, release) else {
            return false;
        };
        let binaries = manifest.agent.artifacts.iter().map(|it| it.sha256);
        let images = manifest.image.artifacts.iter().map(|it| it.image_sha256);
        for hash in binaries.chain(images) {
            if !self.verified.contains(&hash) {
                self.verified.push_back(hash);
            }
        }
        while self.verified.len() > VERIFIED_MAX {
            self.verified.pop_front();
        }
        true
    }

    fn check_artifact(&self, kind: &str, hash: Option<Sha256Hex>) -> Option<String> {
        let Some(hash) = hash else {
            return Some(format!("work on a {kind} began, and none is on disk"));
        };
        let is_known = self.verified.contains(&hash) || self.inherited.contains(&Some(hash));
        (!is_known).then(|| format!("work on {kind} {hash} began, and no verified manifest has it"))
    }
}

/// The hash of the binary in the stored self-update.
fn binary_hash(durable: &Durable) -> Option<Sha256Hex> {
    let update = durable.update.as_deref()?;
    Some(update.program.sha256)
}

/// The hash of the image in the stored upgrade.
fn image_hash(durable: &Durable) -> Option<Sha256Hex> {
    match &durable.operation.as_deref()?.data {
        StepData::ClusterUpgrade(upgrade) => Some(upgrade.image.as_ref()?.image_sha256),
        _ => None,
    }
}
