//! Releases.

use portal_core::control::{ReleaseKeyView, ReleaseView};
use schemars::JsonSchema;
use serde::Serialize;

use crate::control_api::{Asked, ControlApi, Done, Refusal, changed, done};

pub(super) fn publish_release(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let (published, changes) = api.control().publish_release(&asked.body)?;
    tracing::info!(release = %published.version, "release published");
    changed(&published, changes)
}

/// What `GET /releases` shows.
#[derive(Serialize, JsonSchema)]
pub(super) struct ReleasesView {
    /// The releases.
    releases: Vec<ReleaseView>,
    /// The keys that sign them.
    release_keys: Vec<ReleaseKeyView>,
}

pub(super) fn releases(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let control = api.control();
    done(&ReleasesView {
        releases: control.releases(),
        release_keys: control.release_keys(),
    })
}
