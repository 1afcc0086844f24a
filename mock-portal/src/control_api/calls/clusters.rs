//! Desired states and operations.

use portal_core::control::{DesiredInput, OperationInput};

use crate::control_api::parse::{self, Fields, Shape};
use crate::control_api::{
    CallResult, ControlApi, ControlRequest, json_response, json_with_changes,
};

const DESIRED: Fields = Fields(&[
    ("release", Shape::Any),
    ("agent_version", Shape::Any),
    ("host", Shape::Object(&HOST)),
    ("maintenance_window", Shape::Object(&WINDOW)),
    ("secrets", Shape::Object(&SECRETS)),
    ("addons", Shape::ArrayOf(&ADDON)),
]);
const HOST: Fields = Fields(&[
    ("snapshot_schedule", Shape::Any),
    ("snapshot_retention", Shape::Any),
    ("ingress_mode", Shape::Any),
]);
const WINDOW: Fields = Fields(&[
    ("days", Shape::Any),
    ("start", Shape::Any),
    ("duration_minutes", Shape::Any),
    ("time_zone", Shape::Any),
]);
const SECRETS: Fields = Fields(&[
    ("hcloud_token", Shape::Any),
    ("hcloud_network", Shape::Any),
    ("s3", Shape::Object(&S3)),
]);
const S3: Fields = Fields(&[
    ("endpoint", Shape::Any),
    ("region", Shape::Any),
    ("bucket", Shape::Any),
    ("folder", Shape::Any),
    ("access_key", Shape::Any),
    ("secret_key", Shape::Any),
]);
const ADDON: Fields = Fields(&[
    ("name", Shape::Any),
    ("enabled", Shape::Any),
    ("options", Shape::Any),
    ("secret_options", Shape::Any),
]);

pub(super) fn set_desired(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let cluster = request.id()?;
    let input: DesiredInput = parse::body(&request.body, &DESIRED)?;
    let (result, changes) = api.control().set_desired(&cluster, input)?;
    tracing::info!(%cluster, generation = %result.generation, "document set");
    json_with_changes(&result, changes)
}

pub(super) fn cluster(api: &ControlApi, request: &ControlRequest) -> CallResult {
    json_response(&api.control().cluster(&request.id()?)?)
}

pub(super) fn desired(api: &ControlApi, request: &ControlRequest) -> CallResult {
    json_response(&api.control().desired(&request.id()?)?)
}

const OPERATION: Fields = Fields(&[
    ("kind", Shape::Any),
    ("target", Shape::Any),
    ("params", Shape::Any),
    ("consent", Shape::Object(&CONSENT)),
]);
const CONSENT: Fields = Fields(&[("by", Shape::Any), ("at", Shape::Any), ("text", Shape::Any)]);

pub(super) fn post_operation(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let cluster = request.id()?;
    let input: OperationInput = parse::body(&request.body, &OPERATION)?;
    let kind = input.kind.clone();
    let (queued, changes) = api.control().post_operation(&cluster, input)?;
    tracing::info!(%cluster, operation = %queued.id, %kind, "operation queued");
    json_with_changes(&queued, changes)
}

pub(super) fn operation(api: &ControlApi, request: &ControlRequest) -> CallResult {
    json_response(&api.control().operation(&request.id()?)?)
}
