//! Removes secrets from a captured exchange. A value is shown only if it is known to be public, or
//! explains a failure.

use std::collections::BTreeSet;
use std::sync::Arc;

use agent_drive::secrets::{is_sensitive_name, redact, redact_known, redact_start};
use agent_drive::transport::{RawResponse, Transport};
use http::HeaderName;
use protocol::client::HttpVersion;
use protocol::dialect::{Dialect, HeaderField, Message};
use protocol::endpoint::{Endpoint, route};
use protocol::text::mask_url;
use redaction::{REDACTED, SecretSet};
use results::traffic::{RecordedExchange, RecordedMessage};

use super::capture::{Capture, ID_HEADERS};
use super::error_text;
use super::mask::{Mask, TEXT_BYTES_MAX};
use super::public_values::{Body, Values, normalize};
use super::rejection::{RejectionMask, Role, is_rejection, literals};

/// The headers whose values are shown, besides request IDs.
const PUBLIC_HEADERS: &str = "accept accept-encoding age allow cache-control connection content-encoding content-length \
                              content-type date etag expires host if-none-match keep-alive last-modified retry-after server \
                              server-timing strict-transport-security transfer-encoding user-agent vary via \
                              x-content-type-options x-frame-options www-authenticate x-amzn-errortype x-cache \
                              x-ratelimit-limit x-ratelimit-remaining x-ratelimit-reset";

/// The base URL under which calls to the control adapter are shown. Its real URL may be a
/// credential, and a command has none.
const CONTROL_URL: &str = "http://control-adapter.invalid";

/// The length of a W3C `traceparent` value.
const TRACEPARENT_BYTES: usize = 55;

/// Redacts the exchanges with one target.
#[derive(Debug, Clone)]
pub struct Redactor {
    transport: Transport,
    dialect: Dialect,
    /// The normalized names of the headers and fields that the user's checks read.
    checked: BTreeSet<String>,
}

impl Redactor {
    pub fn new(transport: &Transport, dialect: &Dialect) -> Self {
        Self {
            transport: transport.clone(),
            dialect: dialect.clone(),
            checked: BTreeSet::new(),
        }
    }

    /// Also shows the headers and fields of these names, unless they hold credentials.
    pub fn showing<'a>(self, names: impl Iterator<Item = &'a str>) -> Self {
        Self {
            checked: names.map(normalize).collect(),
            ..self
        }
    }

    /// Registered secrets and the values of the exchange's private fields are removed even from
    /// public fields.
    pub fn record(&self, capture: &Capture, sender: &str) -> RecordedExchange {
        let response = capture.response.as_ref().ok();
        let (request_kind, response_kind) = self.kinds(capture);
        let sent = Values::of(request_kind, &self.dialect, &self.checked, &capture.body);
        let received =
            response.map(|it| Values::of(response_kind, &self.dialect, &self.checked, &it.body));
        let received = received.unwrap_or_default();

        let mut known = SecretSet::default();
        // An unknown field may repeat a public value, such as the node's name.
        let is_public = |text: &String| {
            [&sent, &received]
                .iter()
                .any(|it| it.identifiers.contains(text))
        };
        let private = sent.private.iter().chain(&received.private);
        known.extend(private.filter(|it| !is_public(it)).map(String::as_str));

        let rejection = self.rejection_mask(capture);
        let mut response_mask = Mask(known.clone());
        if let Some(rejection) = &rejection {
            response_mask.0.merge(rejection.quoted.0.clone());
        }
        let mask = Mask(known);

        let base = if capture.is_control {
            CONTROL_URL.to_owned()
        } else {
            redact(&self.transport.base().to_string())
        };
        RecordedExchange {
            at: capture.at,
            duration_us: capture.duration,
            sender: sender.to_owned(),
            method: capture.method.to_string(),
            url: base + &redact_known(&mask_url(&capture.path)),
            request: self.request_message(capture, &sent, &mask),
            status: response.map(|it| it.status),
            response: response.map_or_else(RecordedMessage::default, |response| {
                self.response_message(
                    capture,
                    response,
                    &received,
                    &response_mask,
                    rejection.as_ref(),
                )
            }),
            error: capture.response.as_ref().err().map(|it| mask.text(it)),
            request_id: capture.request_id.clone(),
            portal_request_id: capture.portal_request_id().map(|it| mask.identifier(it)),
            problem: None,
            http_version: capture.is_http2.then_some(HttpVersion::Http2),
            compressed_bytes: capture.compressed_bytes.map(|it| it as u64),
        }
    }

    fn request_message(&self, capture: &Capture, values: &Values, mask: &Mask) -> RecordedMessage {
        let shared = if capture.is_control {
            Arc::default()
        } else {
            self.transport.headers()
        };
        let has_id = |value: &str| capture.has_request_id(value);
        let own = capture.headers.iter().filter(|(name, value)| {
            !shared.contains_key(*name) || value.to_str().is_ok_and(has_id)
        });
        let headers = shared.iter().chain(own).map(|(name, value)| {
            let text = value.to_str().ok().filter(|_| !value.is_sensitive());
            self.header(name, text, capture, mask)
        });

        let shown = mask.body(&capture.body, values, &self.checked);
        RecordedMessage::new(headers, &shown, capture.body.len())
    }

    fn response_message(
        &self,
        capture: &Capture,
        response: &RawResponse,
        values: &Values,
        mask: &Mask,
        rejection: Option<&RejectionMask>,
    ) -> RecordedMessage {
        let body = &response.body;
        let whole = rejection.and_then(|it| it.body(response.status, body));
        let shown = whole.unwrap_or_else(|| match error_text(response.status, body) {
            Some(text) if text.len() < body.trim_ascii().len() => {
                format!("{} (from a page of {} bytes)", mask.text(text), body.len())
            }
            Some(text) => mask.text(text),
            None => mask.body(body, values, &self.checked),
        });

        let headers = response
            .headers
            .iter()
            .map(|(name, value)| self.header(name, value.to_str().ok(), capture, mask));
        RecordedMessage::new(headers, &shown, body.len())
    }

    /// Hides everything that the request's own record hides, if the portal responded with a 4xx
    /// status.
    pub(super) fn rejection_mask(&self, capture: &Capture) -> Option<RejectionMask> {
        if capture.is_control || !is_rejection(capture.response.as_ref().ok()?.status) {
            return None;
        }
        let mut mask = RejectionMask::new(SecretSet::default());
        let sent = Values::of(
            self.kinds(capture).0,
            &self.dialect,
            &self.checked,
            &capture.body,
        );
        let is_public = |text: &str| sent.public.contains(text) || sent.identifiers.contains(text);

        // Unlike `sent`, the body also has the fields that the dialect adds.
        for literal in literals(str::from_utf8(&capture.body).unwrap_or_default()).0 {
            if literal.role == Role::Name || is_public(&literal.text) {
                continue;
            }
            if literal.role == Role::Secret || sent.private.contains(&literal.text) {
                mask.hide_credential(&literal.text);
            } else {
                mask.hide(&literal.text);
            }
        }

        let query = capture.path.split_once('?').map_or("", |(_, query)| query);
        for (name, value) in query.split('&').filter_map(|it| it.split_once('=')) {
            if is_sensitive_name(name) {
                mask.hide_credential(value);
            } else if !is_public(value) {
                mask.hide(value);
            }
        }

        let header = |name: &str| capture.headers.get(name)?.to_str().ok();
        let signature = self.dialect.header_field(HeaderField::Signature, header);
        for credential in signature.into_iter().chain(header("authorization")) {
            mask.hide_credential(credential);
        }
        mask.identifiers = sent.identifiers;
        mask.identifiers.extend(capture.request_id.clone());
        Some(mask)
    }

    /// The kinds of the request's and the response's body.
    fn kinds(&self, capture: &Capture) -> (Body, Body) {
        if capture.is_control {
            return (Body::Control, Body::Control);
        }
        let route = ["POST", "GET"]
            .into_iter()
            .find_map(|method| route(&self.dialect, method, &capture.path).ok());
        let body = |message: Option<Message>| message.map_or(Body::Unknown, Body::Of);
        let is_success = capture.response.as_ref().is_ok_and(|it| it.status < 300);
        match route.map(|it| it.endpoint) {
            Some(Endpoint::CheckIn) => (Body::CheckIn, Body::CheckIn),
            endpoint => (
                body(endpoint.and_then(Message::request)),
                if is_success {
                    body(endpoint.and_then(Message::response))
                } else {
                    Body::Of(Message::Error)
                },
            ),
        }
    }

    fn header(
        &self,
        name: &HeaderName,
        value: Option<&str>,
        capture: &Capture,
        mask: &Mask,
    ) -> (String, String) {
        let name = name.as_str();
        let signed = self
            .dialect
            .signature_headers()
            .iter()
            .find(|it| it.name().eq_ignore_ascii_case(name));
        let request_id = capture.request_id.as_deref();
        let shown = value.and_then(|value| match request_id {
            // The rest of the value is the user's, and may be a credential.
            Some(id) if value.contains(id) => {
                let is_trace =
                    value.len() == TRACEPARENT_BYTES && value.starts_with(&format!("00-{id}-"));
                Some(if value == id || is_trace {
                    value.to_owned()
                } else {
                    format!("{REDACTED} {id}")
                })
            }
            _ if ID_HEADERS.contains(&name)
                || signed.is_some_and(|it| !it.has(HeaderField::Signature)) =>
            {
                Some(mask.identifier(value))
            }
            _ if name == "location" => Some(mask.text(&mask_url(value))),
            _ if self.checked.contains(&normalize(name))
                && signed.is_none()
                && !is_sensitive_name(name) =>
            {
                Some(mask.text(value))
            }
            _ => PUBLIC_HEADERS
                .split(' ')
                .any(|it| it == name)
                .then(|| mask.text(value)),
        });
        (
            redact_start(name, TEXT_BYTES_MAX, &SecretSet::default()),
            shown.unwrap_or(REDACTED.to_owned()),
        )
    }
}

#[cfg(test)]
mod tests {
    use agent_drive::BaseUrl;
    use agent_drive::client::ClientOptions;
    use agent_drive::transport::{Exchange, RawResponse, TimeoutMode};
    use http::HeaderMap;
    use protocol::time::Timestamp;
    use results::Micros;
    use results::traffic::RECORDED_BODY_BYTES_MAX;
    use serde_json::json;

    use super::*;

    const AT: Timestamp = Timestamp::from_unix_ms(0);

    fn redactor(dialect: &Dialect) -> Redactor {
        let options = ClientOptions {
            headers: vec!["Via: hunter2-header".to_owned()],
            ..ClientOptions::default()
        };
        let base = BaseUrl::parse("http://127.0.0.1:1/prefix", dialect).unwrap();
        let transport = options.load().unwrap().transport(base, 1).unwrap();
        Redactor::new(&transport, dialect)
    }

    fn record(
        dialect: &Dialect,
        path: &str,
        sent: &str,
        received: (u16, &str),
    ) -> RecordedExchange {
        let headers = |lines: &[(&str, &str)]| {
            let parse = |it: &(&str, &str)| (it.0.parse().unwrap(), it.1.parse().unwrap());
            lines.iter().map(parse).collect::<HeaderMap>()
        };
        let exchange = Exchange {
            method: http::Method::POST,
            path,
            headers: headers(&[("pbx-signature", "hunter2"), ("pbx-agent-id", "agt_1")]),
            body: sent.to_owned().into(),
            timeout_mode: TimeoutMode::Whole,
        };
        let response = RawResponse {
            status: received.0,
            headers: headers(&[
                ("set-cookie", "id=hunter2"),
                ("x-unknown", "hunter2"),
                ("location", "/login?signature=hunter2"),
                ("x-request-id", "0123456789abcdef0123456789abcdef"),
            ]),
            body: received.1.to_owned().into(),
        };
        let capture = Capture::of_request(&exchange, AT).finish(Micros(1), Ok(response));
        agent_drive::secrets::add("hunter2-known");
        let record = redactor(dialect).record(&capture, "n1");
        assert!(!format!("{record:?}").contains("hunter2"), "{record:?}");
        record
    }

    #[test]
    fn shows_only_public_values() {
        let received = r#"{"portal_time": "2026-11-30T01:02:03Z", "debug": {"name": "hunter2\"", "pin": -1.5e3, "on": true},
            "desired": {"generation": 3, "generation": 3, "secrets": {"hcloud_token": "hunter2", "s3": {
            "endpoint": "https://u:hunter2@s3.example/?X-Amz-Signature=abc", "access_key": {"sealed": "hunter2"}}}}}"#;
        let record = record(&Dialect::default(), "/agent/v1/sync", "", (200, received));
        assert_eq!(
            record.response.body.split_whitespace().collect::<Vec<_>>().concat(),
            r#"{"portal_time":"2026-11-30T01:02:03Z","debug":{"name":"[redacted]","pin":"[redacted]","on":true},"#.to_owned()
                + r#""desired":{"generation":3,"generation":3,"secrets":{"hcloud_token":"[redacted]","s3":{"#
                + r#""endpoint":"https://…@s3.example/?…","access_key":{"sealed":"[redacted]"}}}}}"#
        );
        assert_eq!(record.url, "http://127.0.0.1:1/prefix/agent/v1/sync");
        assert_eq!(record.portal_request_id.unwrap().len(), 32);
        let agent_id = ("pbx-agent-id".to_owned(), "agt_1".to_owned());
        assert!(record.request.headers.contains(&agent_id));
    }

    #[test]
    fn error_does_not_quote_secrets() {
        let dialect = Dialect::default();
        let path = "/agent/v1/enroll";
        let sent = r#"{"token":"hunter2-token","node_name":"n1"}"#;
        let error =
            r#"{"code":"invalid_token","detail":"hunter2-token, hunter2-header or hunter2-known"}"#;
        assert_eq!(
            record(&dialect, path, sent, (401, error)).response.body,
            r#"{"code":"invalid_token","detail":"[redacted], [redacted] or [redacted]"}"#
        );
        let page = record(&dialect, path, sent, (200, "<p>hunter2"));
        assert_eq!(
            page.response.body,
            "[redacted] (10 bytes that are not JSON)"
        );
    }

    #[test]
    fn only_a_rejection_is_shown_in_any_shape() {
        let body = r#"{"tenant": ["This field is required."]}"#;
        let shown = |status| {
            record(
                &Dialect::default(),
                "/agent/v1/enroll",
                "{}",
                (status, body),
            )
            .response
            .body
        };
        assert_eq!(shown(400), body);
        for status in [200, 500] {
            assert_eq!(shown(status), r#"{"tenant": ["[redacted]"]}"#);
        }
        let body = json!({"tenant": "required"});
        let capture =
            Capture::of_control_call(("PUT", "/x", &json!({})), AT, Micros(1), Ok((400, &body)));
        let record = redactor(&Dialect::default()).record(&capture, "adapter");
        assert_eq!(record.response.body, r#"{"tenant":"[redacted]"}"#);
    }

    #[test]
    fn rejection_that_echoes_the_request_shows_only_its_public_values() {
        let dialect = json!({"add": {"all": {"tenant": "hunter2-added"}}, "query": {"all": {"q": "hunter2-query"}}});
        let dialect = serde_json::from_value(dialect).unwrap();
        let path = "/agent/v1/enroll?q=hunter2-query";
        let sent = r#"{"token":"hunter2-token","node_name":"n1","tenant":"hunter2-added"}"#;
        let echo = json!({"raw": sent, "path": path, "values": ["hunter2-token", "hunter2", "hunter2-header", "n1"]});
        for body in [
            echo.to_string(),
            json!({"detail": sent, "x": " ".repeat(2_000)}).to_string(),
        ] {
            let shown = record(&dialect, path, sent, (422, &body)).response.body;
            assert!(shown.contains("n1"), "{shown}");
            for rest in ["-token", "-added", "-query", "-header"] {
                assert!(!shown.contains(rest), "{shown}");
            }
        }
    }

    #[test]
    fn long_error_is_cut_without_a_part_of_a_secret() {
        for padding in TEXT_BYTES_MAX - 14..TEXT_BYTES_MAX {
            let detail = " ".repeat(padding) + &"hunter2-known ".repeat(1_000);
            let error = json!({"detail": detail}).to_string();
            let record = record(&Dialect::default(), "/agent/v1/sync", "", (500, &error));
            let body = record.response.body.replace(' ', "");
            assert_eq!(body, r#"{"detail":"[redacted]…"}"#);
        }
    }

    #[test]
    fn checked_field_is_shown_after_a_long_document() {
        let addons = vec![json!({"name": "x", "options": {"operation": "hunter2"}}); 1_000];
        let body = json!({"desired": {"addons": addons}, "operation": null});
        let exchange = Exchange {
            method: http::Method::POST,
            path: "/agent/v1/sync",
            headers: HeaderMap::new(),
            body: Default::default(),
            timeout_mode: TimeoutMode::Whole,
        };
        let response = RawResponse {
            status: 200,
            headers: HeaderMap::new(),
            body: body.to_string().into(),
        };
        let capture = Capture::of_request(&exchange, AT).finish(Micros(1), Ok(response));
        let shown = |names: &[&str]| {
            let redactor = redactor(&Dialect::default()).showing(names.iter().copied());
            redactor.record(&capture, "n1").response.body
        };
        let with_check = shown(&["operation"]);
        assert!(with_check.starts_with(r#"{"desired":{"addons":[{"name":"x""#));
        assert!(
            with_check.ends_with(r#"…"operation":null}"#),
            "{with_check}"
        );
        assert!(!with_check.contains("hunter2"));
        assert_eq!(shown(&[]).len(), RECORDED_BODY_BYTES_MAX + '…'.len_utf8());
    }

    #[test]
    fn shows_a_dialect_as_it_was_sent() {
        let dialect = json!({"field_naming": "camelCase", "values": {"arch": {"amd64": "x86_64"}}});
        let dialect = serde_json::from_value(dialect).unwrap();
        let sent = r#"{"token":"hunter2","nodeName":"n1","arch":"x86_64"}"#;
        assert_eq!(
            record(&dialect, "/agent/v1/enroll", sent, (200, ""))
                .request
                .body,
            sent.replace("hunter2", REDACTED)
        );
    }

    #[test]
    fn control_call_shows_the_same_fields() {
        let document = json!({"release": "1", "secrets": {"hcloud_token": "hunter2"}});
        let tokens = json!({"tokens": [{"node_name": "n1", "token": "hunter2"}]});
        let capture =
            Capture::of_control_call(("PUT", "/x", &document), AT, Micros(1), Ok((200, &tokens)));
        let record = redactor(&Dialect::default()).record(&capture, "adapter");
        for (shown, body) in [(record.request, document), (record.response, tokens)] {
            assert_eq!(shown.body, body.to_string().replace("hunter2", REDACTED));
        }
    }
}
