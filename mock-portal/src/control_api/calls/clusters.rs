//! Desired states and operations.

use portal_core::control::{DesiredInput, OperationInput};

use crate::control_api::reading::{self, Inside, Members};
use crate::control_api::{Asked, ControlApi, Done, Refusal, changed, done};

const DESIRED: Members = Members(&[
    ("release", Inside::Free),
    ("agent_version", Inside::Free),
    ("host", Inside::Object(&HOST)),
    ("maintenance_window", Inside::Object(&WINDOW)),
    ("secrets", Inside::Object(&SECRETS)),
    ("addons", Inside::Each(&ADDON)),
]);
const HOST: Members = Members(&[
    ("snapshot_schedule", Inside::Free),
    ("snapshot_retention", Inside::Free),
    ("ingress_mode", Inside::Free),
]);
const WINDOW: Members = Members(&[
    ("days", Inside::Free),
    ("start", Inside::Free),
    ("duration_minutes", Inside::Free),
    ("time_zone", Inside::Free),
]);
const SECRETS: Members = Members(&[
    ("hcloud_token", Inside::Free),
    ("hcloud_network", Inside::Free),
    ("s3", Inside::Object(&S3)),
]);
const S3: Members = Members(&[
    ("endpoint", Inside::Free),
    ("region", Inside::Free),
    ("bucket", Inside::Free),
    ("folder", Inside::Free),
    ("access_key", Inside::Free),
    ("secret_key", Inside::Free),
]);
const ADDON: Members = Members(&[
    ("name", Inside::Free),
    ("enabled", Inside::Free),
    ("options", Inside::Free),
    ("secret_options", Inside::Free),
]);

pub(super) fn set_desired(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let cluster = asked.id()?;
    let input: DesiredInput = reading::body(&asked.body, &DESIRED)?;
    let (set, changes) = api.control().set_desired(&cluster, input)?;
    tracing::info!(%cluster, generation = %set.generation, "document set");
    changed(&set, changes)
}

pub(super) fn desired(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    done(&api.control().desired(&asked.id()?)?)
}

const OPERATION: Members = Members(&[
    ("kind", Inside::Free),
    ("target", Inside::Free),
    ("params", Inside::Free),
    ("consent", Inside::Object(&CONSENT)),
]);
const CONSENT: Members = Members(&[
    ("by", Inside::Free),
    ("at", Inside::Free),
    ("text", Inside::Free),
]);

pub(super) fn post_operation(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let cluster = asked.id()?;
    let input: OperationInput = reading::body(&asked.body, &OPERATION)?;
    let kind = input.kind.clone();
    let (posted, changes) = api.control().post_operation(&cluster, input)?;
    tracing::info!(%cluster, operation = %posted.id, %kind, "operation queued");
    changed(&posted, changes)
}

pub(super) fn operation(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    done(&api.control().operation(&asked.id()?)?)
}
