//! Gives each request an ID by which the user can find it in the portal's logs and traces.

use std::sync::atomic::{AtomicU64, Ordering};

use agent_drive::client::{REQUEST_ID, TRACEPARENT};
use http::{HeaderMap, HeaderName};
use protocol::hash::Sha256Hex;

/// The lengths of the IDs in a W3C `traceparent` header.
const TRACE_ID_DIGITS: usize = 32;
const SPAN_ID_DIGITS: usize = 16;

#[derive(Debug)]
pub struct RequestIds {
    templates: Vec<(HeaderName, String)>,
    run_id: String,
    count: AtomicU64,
}

impl RequestIds {
    /// Returns `None` if no header asks for an ID.
    pub fn new(templates: Vec<(HeaderName, String)>, run_id: String) -> Option<Self> {
        (!templates.is_empty()).then_some(Self {
            templates,
            run_id,
            count: AtomicU64::new(0),
        })
    }

    /// Adds the headers and returns the ID, which is also the trace ID. `sender` keeps the IDs of
    /// shards apart.
    pub fn add(&self, headers: &mut HeaderMap, sender: &str) -> String {
        let unique = format!(
            "{} {sender} {}",
            self.run_id,
            self.count.fetch_add(1, Ordering::Relaxed)
        );
        let hash = Sha256Hex::of(unique.as_bytes()).to_string();
        let (id, rest) = hash.split_at(TRACE_ID_DIGITS);
        let span = &rest[..SPAN_ID_DIGITS];
        for (name, _) in &self.templates {
            headers.remove(name);
        }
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
}
