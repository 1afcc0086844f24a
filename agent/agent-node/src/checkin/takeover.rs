//! Reads the `state.json` of the original Node agent, which uses the same state directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use agent_core::checkin::durable::{Durable, ServiceStatus};
use agent_drive::files::{Durability, link};
use protocol::checkin::{Group, LastApply, Service, VolumeId, VolumeResult};
use serde::Deserialize;

use crate::state::StateError;

const BYTES_MAX: u64 = 16 << 20;

/// The Node agent's state. Its ETag is left out, because this agent does not have the snapshot that
/// the tag belongs to.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NodeState {
    last_apply: BTreeMap<String, LastApply>,
    #[serde(default)]
    pending_volume_results: BTreeMap<VolumeId, VolumeResult>,
    #[serde(default)]
    mail_managed: bool,
}

/// The state to continue from, if the Node agent wrote `path`. With `keep_copy`, the file is also
/// saved as `state.node.json`.
pub(super) fn inherit(path: &Path, keep_copy: bool) -> Result<Option<Durable>, StateError> {
    let bytes = fs::metadata(path)
        .ok()
        .filter(|it| it.is_file() && it.len() <= BYTES_MAX)
        .and_then(|_| fs::read(path).ok());
    let Some(state) = bytes.and_then(|it| serde_json::from_slice::<NodeState>(&it).ok()) else {
        return Ok(None);
    };
    if keep_copy {
        link(
            path,
            &path.with_extension("node.json"),
            Durability::PowerLoss,
        )
        .map_err(|error| StateError::Io {
            path: path.to_owned(),
            what: "saving a copy",
            error,
        })?;
    }
    let services = Service::ALL.iter().copied();
    Ok(Some(Durable {
        services: services
            .clone()
            .filter_map(|service| {
                let status = ServiceStatus {
                    last: *state.last_apply.get(service.as_str())?,
                    detail: None,
                    retry: None,
                };
                Some((service, status))
            })
            .collect(),
        enabled: services
            .filter(|it| state.mail_managed && it.group() == Group::Mail)
            .collect(),
        undelivered: state.pending_volume_results,
        ..Durable::default()
    }))
}
