//! What an agent needs to connect to this portal.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::control_api::error::ControlApiError;
use crate::control_api::{CallResult, ControlApi, ControlRequest, json_response};

/// The response of `GET /connection`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConnectionView {
    /// The URL of the agent API, as in the ready line.
    pub agents_url: String,
    /// The PEM certificate of the CA, if the portal has generated its certificate.
    pub ca_pem: Option<String>,
    /// The settings of the portal's dialect, unless it has the default one.
    pub dialect: Option<Value>,
}

pub(super) fn connection(_: &ControlApi, request: &ControlRequest) -> CallResult {
    let connection = request.connection.as_deref().ok_or_else(|| {
        ControlApiError::not_found(
            "this control API has no listener for agents",
            "start the portal with `Server::start`",
        )
    })?;
    json_response(connection)
}
