//! Releases.

use portal_core::control::{ReleaseKeyView, ReleaseView};
use schemars::JsonSchema;
use serde::Serialize;

use crate::control_api::error::ControlApiError;
use crate::control_api::{
    CallResult, ControlApi, ControlRequest, json_response, json_with_changes,
};

pub(super) fn publish_release(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let (published, changes) = api.control().publish_release(&request.body)?;
    tracing::info!(release = %published.version, "release published");
    json_with_changes(&published, changes)
}

pub(super) fn publish_signed_release(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let (published, changes) = api.control().publish_signed_release(&request.body)?;
    tracing::info!(release = %published.version, "signed release published");
    json_with_changes(&published, changes)
}

pub(super) fn release(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let version = request.id()?;
    let manifest = api.control().release(&version).ok_or_else(|| {
        ControlApiError::not_found(
            format!("there is no release {version}"),
            "GET /releases lists them",
        )
    })?;
    json_response(&manifest)
}

/// The response of `GET /releases`.
#[derive(Serialize, JsonSchema)]
pub(super) struct ReleasesView {
    /// The releases.
    releases: Vec<ReleaseView>,
    /// The keys that sign them.
    release_keys: Vec<ReleaseKeyView>,
}

pub(super) fn releases(api: &ControlApi, _: &ControlRequest) -> CallResult {
    let control = api.control();
    json_response(&ReleasesView {
        releases: control.releases(),
        release_keys: control.release_keys(),
    })
}
