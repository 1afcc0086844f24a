//! Recorded HTTP exchanges, and their export as a HAR 1.2 file. Callers redact secrets first.

use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Micros;

/// The number of exchanges in a file.
pub const HAR_ENTRIES_MAX: usize = 100;
/// The length at which a body is cut.
pub const RECORDED_BODY_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 40;
const HEADER_BYTES_MAX: usize = 200;

/// A request and its response, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedExchange {
    /// When the request was sent, by the generator's clock.
    pub at: Timestamp,
    pub duration_us: Micros,
    /// The agent or the step that sent the request.
    pub sender: String,
    pub method: String,
    pub url: String,
    pub request: RecordedMessage,
    /// Null if no response arrived.
    pub status: Option<u16>,
    pub response: RecordedMessage,
    /// Why no response arrived.
    pub error: Option<String>,
    /// The ID that `--header` gave the request.
    pub request_id: Option<String>,
    /// The ID in the response, if it is another one.
    pub portal_request_id: Option<String>,
    /// What is wrong with this exchange. Null if it is only context.
    pub problem: Option<String>,
}

/// The headers and body of a request or response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedMessage {
    /// Names and values; at most 40.
    pub headers: Vec<(String, String)>,
    /// The redacted body, which ends in `…` if it was cut at 8 KiB.
    pub body: String,
    /// The size of the original body.
    pub bytes: u64,
}

impl RecordedMessage {
    /// Truncates the headers and the body.
    pub fn new(headers: impl Iterator<Item = (String, String)>, body: &str, bytes: usize) -> Self {
        let headers = headers.take(HEADERS_MAX).map(|(name, value)| {
            (
                truncate(&name, HEADER_BYTES_MAX),
                truncate(&value, HEADER_BYTES_MAX),
            )
        });
        Self {
            headers: headers.collect(),
            body: truncate(body, RECORDED_BODY_BYTES_MAX),
            bytes: bytes as u64,
        }
    }

    fn header(&self, name: &str) -> &str {
        let header = self.headers.iter().find(|it| it.0 == name);
        header.map_or("", |it| &it.1)
    }

    /// The fields that a HAR request and response have in common.
    fn to_har(&self) -> Value {
        let headers = self.headers.iter();
        let headers: Value = headers
            .map(|(name, value)| json!({"name": name, "value": value}))
            .collect();
        json!({"httpVersion": "HTTP/1.1", "cookies": [], "headers": headers, "headersSize": -1, "bodySize": self.bytes})
    }
}

fn truncate(text: &str, bytes_max: usize) -> String {
    match text.len() > bytes_max {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes_max)]),
        false => text.to_owned(),
    }
}

impl RecordedExchange {
    fn to_har(&self, page: &str) -> Value {
        let mut request = self.request.to_har();
        request["method"] = json!(self.method);
        request["url"] = json!(self.url);
        request["queryString"] = json!([]);
        if self.request.bytes > 0 {
            request["postData"] =
                json!({"mimeType": self.request.header("content-type"), "text": self.request.body});
        }
        let mut response = self.response.to_har();
        // Browsers also write status 0 and `_error` for a request without a response.
        response["status"] = json!(self.status.unwrap_or(0));
        response["statusText"] = json!("");
        response["redirectURL"] = json!(self.response.header("location"));
        response["content"] = json!({
            "size": self.response.bytes, "mimeType": self.response.header("content-type"), "text": self.response.body,
        });
        if let Some(error) = &self.error {
            response["_error"] = json!(error);
        }
        let time = self.duration_us.0 as f64 / 1e3;
        let mut entry = json!({
            "pageref": page, "startedDateTime": self.at, "time": time, "request": request, "response": response, "cache": {},
            "timings": {"send": 0, "wait": time, "receive": 0},
            "comment": self.problem.as_ref().unwrap_or(&self.sender),
            "_sender": self.sender, "_offending": self.problem.is_some(),
        });
        for (name, id) in [
            ("_requestId", &self.request_id),
            ("_portalRequestId", &self.portal_request_id),
        ] {
            if let Some(id) = id {
                entry[name] = json!(id);
            }
        }
        entry
    }
}

/// A HAR file with the last [`HAR_ENTRIES_MAX`] of `exchanges`, in the order in which they were sent.
pub fn har(title: &str, exchanges: &[RecordedExchange]) -> String {
    const PAGE: &str = "page_1";
    let omitted = exchanges.len().saturating_sub(HAR_ENTRIES_MAX);
    let mut exchanges = Vec::from_iter(&exchanges[omitted..]);
    exchanges.sort_by_key(|it| it.at);
    let pages = exchanges.first().map(|first| {
        json!({"id": PAGE, "title": title, "startedDateTime": first.at, "pageTimings": {"onContentLoad": -1, "onLoad": -1}})
    });
    let log = json!({"log": {
        "version": "1.2",
        "creator": {"name": "loadgen", "version": env!("CARGO_PKG_VERSION")},
        "comment": match omitted {
            0 => "Secrets and unknown values are redacted.".to_owned(),
            _ => format!("Secrets and unknown values are redacted. Earlier exchanges omitted: {omitted}."),
        },
        "pages": Vec::from_iter(pages),
        "entries": Vec::from_iter(exchanges.iter().map(|it| it.to_har(PAGE))),
    }});
    format!("{log:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_bounded_and_keeps_the_latest_exchanges() {
        let headers = (0..1_000).map(|it| (it.to_string(), "ü".repeat(1_000)));
        let message = RecordedMessage::new(headers, &"ü".repeat(100_000), 200_000);
        let exchange = |number: i64| RecordedExchange {
            at: Timestamp::from_unix_ms(number),
            duration_us: Micros(1_500),
            sender: "n of cluster c".to_owned(),
            method: "POST".to_owned(),
            url: "https://portal.example/agent/v1/sync".to_owned(),
            request: message.clone(),
            status: None,
            response: RecordedMessage::default(),
            error: Some("connection reset".to_owned()),
            request_id: Some(number.to_string()),
            portal_request_id: None,
            problem: None,
        };
        let text = har("case", &Vec::from_iter((0..150).map(exchange)));
        assert!(text.len() < HAR_ENTRIES_MAX * 24_000, "{}", text.len());
        let file: Value = serde_json::from_str(&text).unwrap();
        let entries = file["log"]["entries"].as_array().unwrap();
        assert_eq!(entries.len(), HAR_ENTRIES_MAX);
        assert_eq!(entries[0]["_requestId"], "50");
        assert_eq!(entries[0]["time"], 1.5);
        assert_eq!(entries[0]["request"]["bodySize"], 200_000);
        assert_eq!(entries[0]["response"]["status"], 0);
    }
}
