//! Recorded HTTP exchanges, and their export as a HAR 1.2 file. Callers redact secrets first.

use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::micros::Micros;
use crate::base::text::truncate;
use protocol::client::HttpVersion;

/// The number of exchanges in a file.
pub const HAR_ENTRIES_MAX: usize = 100;
/// The length at which a body is cut.
pub const RECORDED_BODY_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 40;
/// The length of a header's name, and the length to which any value is kept.
const HEADER_BYTES_MAX: usize = 200;
/// The bytes that all longer values of a message may use in addition.
const LONG_VALUES_BYTES_MAX: usize = 3 << 10;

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
    /// The protocol of the connection. Omitted if it was HTTP/1.1, or if there was no connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_version: Option<HttpVersion>,
    /// The size in which the response's body was received, if the client decompressed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compressed_bytes: Option<u64>,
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
        let mut spare_bytes = LONG_VALUES_BYTES_MAX;
        let headers = headers.take(HEADERS_MAX).map(|(name, value)| {
            let extra_bytes = value
                .len()
                .saturating_sub(HEADER_BYTES_MAX)
                .min(spare_bytes);
            spare_bytes -= extra_bytes;
            (
                truncate(&name, HEADER_BYTES_MAX).into_owned(),
                truncate(&value, HEADER_BYTES_MAX + extra_bytes).into_owned(),
            )
        });
        Self {
            headers: headers.collect(),
            body: truncate(body, RECORDED_BODY_BYTES_MAX).into_owned(),
            bytes: bytes as u64,
        }
    }

    fn as_har(&self) -> HarMessage<'_> {
        let content_type = header(&self.headers, "content-type");
        HarMessage {
            headers: &self.headers,
            content_type,
            text: Some(&self.body),
            bytes: Some(self.bytes),
        }
    }
}

/// The standard fields of an entry in a HAR file.
#[derive(Debug)]
pub struct HarEntry<'a> {
    pub started_at: Timestamp,
    pub duration: Micros,
    pub method: &'a str,
    pub url: &'a str,
    pub request: HarMessage<'a>,
    /// 0 if no response arrived, as browsers write it.
    pub status: u16,
    pub status_text: &'a str,
    pub response: HarMessage<'a>,
    pub comment: &'a str,
}

/// What is known of a request or response.
#[derive(Debug, Default)]
pub struct HarMessage<'a> {
    pub headers: &'a [(String, String)],
    pub content_type: &'a str,
    pub text: Option<&'a str>,
    /// The size of the original body.
    pub bytes: Option<u64>,
}

impl HarMessage<'_> {
    /// The fields that a request and a response have in common. An unknown size is -1.
    fn to_json(&self) -> Value {
        let headers: Value = self
            .headers
            .iter()
            .map(|(name, value)| json!({"name": name, "value": value}))
            .collect();
        let size = self.bytes.map_or(json!(-1), Value::from);
        json!({
            "httpVersion": "HTTP/1.1",
            "cookies": [],
            "headers": headers,
            "headersSize": -1,
            "bodySize": size,
        })
    }
}

impl HarEntry<'_> {
    /// The entry, to which the caller can add fields of its own.
    pub fn to_json(&self) -> Value {
        let mut request = self.request.to_json();
        request["method"] = json!(self.method);
        request["url"] = json!(self.url);
        request["queryString"] = json!([]);
        if let Some(text) = self.request.text.filter(|text| !text.is_empty()) {
            request["postData"] = json!({"mimeType": self.request.content_type, "text": text});
        }
        let mut response = self.response.to_json();
        response["status"] = json!(self.status);
        response["statusText"] = json!(self.status_text);
        response["redirectURL"] = json!(header(self.response.headers, "location"));
        response["content"] =
            json!({"size": response["bodySize"], "mimeType": self.response.content_type});
        if let Some(text) = self.response.text {
            response["content"]["text"] = json!(text);
        }
        let time = self.duration.0 as f64 / 1e3;
        json!({
            "startedDateTime": self.started_at, "time": time, "request": request, "response": response, "cache": {},
            "timings": {"send": 0, "wait": time, "receive": 0}, "comment": self.comment,
        })
    }
}

fn header<'a>(headers: &'a [(String, String)], name: &str) -> &'a str {
    let header = headers.iter().find(|(key, _)| key == name);
    header.map_or("", |(_, value)| value)
}

impl RecordedExchange {
    /// The same for all copies of an exchange, whichever `problem` they describe.
    pub fn key(&self) -> (Timestamp, &str, Micros) {
        (self.at, &self.sender, self.duration_us)
    }

    fn to_har(&self, page: &str) -> Value {
        let entry = HarEntry {
            started_at: self.at,
            duration: self.duration_us,
            method: &self.method,
            url: &self.url,
            request: self.request.as_har(),
            status: self.status.unwrap_or(0),
            status_text: "",
            response: self.response.as_har(),
            comment: self.problem.as_ref().unwrap_or(&self.sender),
        };
        let mut entry = entry.to_json();
        entry["pageref"] = json!(page);
        entry["_sender"] = json!(self.sender);
        entry["_offending"] = json!(self.problem.is_some());
        if let Some(version) = self.http_version {
            entry["request"]["httpVersion"] = json!(version);
            entry["response"]["httpVersion"] = json!(version);
        }
        if let Some(bytes) = self.compressed_bytes {
            entry["response"]["bodySize"] = json!(bytes);
        }
        if let Some(error) = &self.error {
            entry["response"]["_error"] = json!(error);
        }
        if let Some(id) = &self.request_id {
            entry["_requestId"] = json!(id);
        }
        if let Some(id) = &self.portal_request_id {
            entry["_portalRequestId"] = json!(id);
        }
        entry
    }
}

/// A HAR file with the last [`HAR_ENTRIES_MAX`] of `exchanges`, in the order in which they were
/// sent.
pub fn har(title: &str, exchanges: &[RecordedExchange]) -> String {
    const PAGE: &str = "page_1";
    let omitted = exchanges.len().saturating_sub(HAR_ENTRIES_MAX);
    let mut exchanges: Vec<_> = exchanges[omitted..].iter().collect();
    exchanges.sort_by_key(|it| it.at);
    let mut pages = Vec::new();
    if let Some(first) = exchanges.first() {
        pages.push(json!({
            "id": PAGE,
            "title": title,
            "startedDateTime": first.at,
            "pageTimings": {"onContentLoad": -1, "onLoad": -1},
        }));
    }
    let mut comment = "Secrets and unknown values are redacted.".to_owned();
    if omitted > 0 {
        comment += &format!(" Earlier exchanges omitted: {omitted}.");
    }
    let entries: Vec<_> = exchanges.iter().map(|it| it.to_har(PAGE)).collect();
    let log = json!({"log": {
        "version": "1.2",
        "creator": {"name": "loadgen", "version": env!("CARGO_PKG_VERSION")},
        "comment": comment,
        "pages": pages,
        "entries": entries,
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
            http_version: Some(HttpVersion::Http2),
            compressed_bytes: None,
        };
        let text = har("case", &(0..150).map(exchange).collect::<Vec<_>>());
        assert!(text.len() < HAR_ENTRIES_MAX * 24_000, "{}", text.len());
        let file: Value = serde_json::from_str(&text).unwrap();
        let entries = file["log"]["entries"].as_array().unwrap();
        assert_eq!(entries.len(), HAR_ENTRIES_MAX);
        assert_eq!(entries[0]["_requestId"], "50");
        assert_eq!(entries[0]["time"], 1.5);
        assert_eq!(entries[0]["request"]["httpVersion"], "HTTP/2");
        assert_eq!(entries[0]["request"]["bodySize"], 200_000);
        assert_eq!(entries[0]["response"]["status"], 0);
    }

    #[test]
    fn long_header_values_are_kept_while_they_fit() {
        let timer = r#"edge;dur=1.2;desc="Time in the edge proxy and its filters", "#;
        let value = format!("{}db;dur=41", timer.repeat(25));
        let headers = vec![("server-timing".to_owned(), value.clone()); 4];
        let kept = RecordedMessage::new(headers.into_iter(), "", 0).headers;
        assert_eq!([&kept[0].1, &kept[1].1], [&value, &value]);
        assert!(kept[2].1.ends_with('…'));
        assert_eq!(kept[3].1, truncate(&value, HEADER_BYTES_MAX));
    }
}
