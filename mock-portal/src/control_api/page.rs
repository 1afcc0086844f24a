//! The web page at the root of the control address. It contains no data; its script calls the
//! control API.

use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use protocol::hash::Sha256Hex;

use crate::control_api::error::ControlApiError;

const HTML: &str = include_str!("page/index.html");
const SCRIPT: &str = include_str!("page/script.js");

/// A browser cannot send a bearer token when it navigates, so a 401 also carries the page, which
/// then asks for the token.
pub(super) fn respond(access: Result<(), ControlApiError>) -> Response {
    let mut response = access.into_response();
    if matches!(response.status(), StatusCode::OK | StatusCode::UNAUTHORIZED) {
        let hash = STANDARD.encode(Sha256Hex::of(SCRIPT.as_bytes()).as_bytes());
        let policy = format!(
            "default-src 'none'; script-src 'sha256-{hash}'; style-src 'unsafe-inline'; connect-src 'self'; frame-ancestors 'none'"
        );
        let headers = response.headers_mut();
        headers.remove(CONTENT_LENGTH);
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("text/html; charset=utf-8"),
        );
        headers.insert(
            CONTENT_SECURITY_POLICY,
            policy.try_into().expect("the policy is ASCII"),
        );
        *response.body_mut() = format!("{HTML}<script type=\"module\">{SCRIPT}</script>\n").into();
    }
    response
}
