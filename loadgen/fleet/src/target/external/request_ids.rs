//! Gives each request an ID by which the user can find it in the portal's logs and traces.

use std::sync::atomic::{AtomicU64, Ordering};

use agent_drive::client::{REQUEST_ID, TRACEPARENT};
use http::{HeaderMap, HeaderName};
use protocol::hash::Sha256Hex;

/// The response headers in which frameworks and gateways return their own ID.
const RESPONSE_HEADERS: [&str; 6] = [
    "x-request-id",
    "request-id",
    "x-correlation-id",
    "traceresponse",
    "x-amzn-requestid",
    "cf-ray",
];
const ID_BYTES_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct RequestIds {
    templates: Vec<(HeaderName, String)>,
    run_id: String,
    count: AtomicU64,
}

impl RequestIds {
    /// Returns `None` if no header asks for an ID.
    pub(crate) fn new(templates: Vec<(HeaderName, String)>, run_id: String) -> Option<Self> {
        (!templates.is_empty()).then_some(Self {
            templates,
            run_id,
            count: AtomicU64::new(0),
        })
    }

    /// Adds the headers and returns the ID, which is also the trace ID. `sender` keeps the IDs of shards apart.
    pub(crate) fn add(&self, headers: &mut HeaderMap, sender: &str) -> String {
        let unique = format!(
            "{} {sender} {}",
            self.run_id,
            self.count.fetch_add(1, Ordering::Relaxed)
        );
        let hash = Sha256Hex::of(unique.as_bytes()).to_string();
        let (id, span) = (&hash[..32], &hash[32..48]);
        for (name, template) in &self.templates {
            let value = template
                .replace(REQUEST_ID, id)
                .replace(TRACEPARENT, &format!("00-{id}-{span}-01"));
            headers.append(
                name,
                value.parse().expect("hex digits keep a header value valid"),
            );
        }
        id.to_owned()
    }

    /// The portal's ID for a request, unless it only echoes `ours`.
    pub(super) fn of_portal(&self, headers: &HeaderMap, ours: &str) -> Option<String> {
        let names = self
            .templates
            .iter()
            .map(|(name, _)| name.as_str())
            .chain(RESPONSE_HEADERS);
        let mut values = names.filter_map(|name| headers.get(name)?.to_str().ok());
        let id = values.find(|it| !it.contains(ours))?;
        Some(id[..id.len().min(ID_BYTES_MAX)].to_owned())
    }
}
