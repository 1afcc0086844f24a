//! The identity of a Kubernetes object, as used in tasks, observations and persisted state.

use serde::{Deserialize, Serialize};

/// The UID of a Kubernetes object. A recreated object with the same name has a different UID.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Uid(pub String);
