//! The base path of the control API, and how a client recognizes that its URL lacks it.

use serde_json::Value;

/// The prefix of every control call.
pub const CONTROL_BASE_PATH: &str = "/_lab/v1";

/// The `detail` of the 404 for a path that is not a control call.
pub fn unknown_call_detail(method: &str, path: &str) -> String {
    format!("there is no call {method} {path}")
}

/// Whether `body`, a 404 to a call, shows that a mock portal received its `path` without
/// [`CONTROL_BASE_PATH`].
///
/// It is false for any other server, and for a proxy that adds the base path itself. Released
/// portals differ from those only in the text of this response.
pub fn lacks_base_path(method: &str, path: &str, body: &Value) -> bool {
    let without_query = path.split('?').next().unwrap_or(path);
    let hint = body["hint"].as_str().unwrap_or_default();
    body["detail"] == unknown_call_detail(method, without_query) && hint.contains(CONTROL_BASE_PATH)
}
