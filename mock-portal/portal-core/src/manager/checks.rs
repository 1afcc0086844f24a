//! Handles check-in requests. The checks run in the same order as in the original Manager (MGR-3).

use core::net::IpAddr;
use protocol::checkin::report::INSECURE_TRANSPORT;
use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::checkin::{self, EntityTag, REPORT_BYTES_MAX, SiteId};
use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;
use scenario::fault::Snapshot;
use serde_json::{Map, Value, json};

use super::{ApiKey, Host, Manager, ManagerState, RejectionWindow};

/// The window in which rejections are counted.
const REJECTION_WINDOW_MS: i64 = 5 * 60 * 1_000;
/// The length limit of a hostname in the original's database.
const HOSTNAME_CHARS_MAX: usize = 255;
const COOKIE: &str = "connect.sid=";
/// Just below 2^53, beyond which a JavaScript number cannot hold every integer.
const EXACT_INTEGER_LIMIT: f64 = 9e15;

/// An HTTP request to the Manager.
#[derive(Debug, Clone, Copy)]
pub struct ManagerRequest<'a> {
    /// The address of the connection's peer.
    pub peer: IpAddr,
    /// The matched route.
    pub place: ManagerRoute,
    pub method: &'a str,
    /// The headers, with lower-case names.
    pub headers: &'a [(&'a str, &'a [u8])],
    /// The body, or `None` if it was too large to read.
    pub body: Option<&'a [u8]>,
}

/// A route of the Manager's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagerRoute {
    /// The host collection, for check-ins and for listing the hosts.
    Hosts,
    /// The API key pin of the host with this ID.
    KeyPin(u64),
}

impl ManagerRoute {
    /// Matches a request, or returns `None` if it is not addressed to the Manager.
    pub fn of(method: &str, target: &str) -> Option<Self> {
        let suffix = target.split('?').next()?.strip_prefix(checkin::PATH)?;
        let host = || suffix.strip_prefix('/')?.strip_suffix("/api-key-pin");
        match suffix {
            "" => Some(Self::Hosts),
            _ if method == "DELETE" => Some(Self::KeyPin(host()?.parse().ok()?)),
            _ => None,
        }
    }
}

/// An HTTP response from the Manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerResponse {
    pub status: u16,
    /// The headers, except connection-level ones.
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
    /// The error code, if the request was rejected.
    pub code: Option<&'static str>,
}

/// The status, error code and message of a rejection, as in the original.
pub(super) struct Rejection {
    status: u16,
    code: &'static str,
    message: &'static str,
}

impl Rejection {
    pub(super) const fn new(status: u16, code: &'static str, message: &'static str) -> Self {
        Self {
            status,
            code,
            message,
        }
    }
}

const CSRF: Rejection = Rejection::new(403, "csrf_invalid", "Invalid CSRF token");
const UNAUTHORIZED: Rejection = Rejection::new(401, "unauthorized", "Authentication required");
const FORBIDDEN: Rejection = Rejection::new(403, "forbidden", "Admin access required");
const KEY_MISMATCH: Rejection = Rejection::new(
    403,
    "agent_key_mismatch",
    "This agent is known by another API key",
);
const NOT_FOUND: Rejection = Rejection::new(404, "not_found", "Agent not found");
const INVALID: Rejection =
    Rejection::new(422, "validation_failed", "siteId and hostname are required");
const TOO_LONG: Rejection = Rejection::new(500, "internal_error", "Internal server error");
const TOO_LARGE: Rejection = Rejection::new(413, "error", "request entity too large");

pub(super) enum Caller {
    /// A client on the Manager's own machine.
    Local,
    /// A client that presented the administrator key with this ID.
    Admin(u64),
}

impl ManagerRequest<'_> {
    fn header(&self, name: &str) -> Option<&str> {
        let entry = self.headers.iter().find(|(it, _)| *it == name);
        std::str::from_utf8(entry?.1).ok()
    }

    /// The bearer token. The scheme is case-sensitive, and the token must not be empty.
    fn bearer(&self) -> Option<&str> {
        let key = self.header("authorization")?.strip_prefix("Bearer ")?;
        Some(key.trim()).filter(|key| !key.is_empty())
    }

    /// Whether the request has a session cookie, as a browser's would.
    fn has_session(&self) -> bool {
        self.header("cookie").is_some_and(|it| it.contains(COOKIE))
    }
}

impl ManagerState {
    /// The presented key, if this Manager issued it.
    fn find_key(&self, request: &ManagerRequest<'_>) -> Option<Arc<ApiKey>> {
        let sha256 = Sha256Hex::of(request.bearer()?.as_bytes());
        self.keys.iter().find(|key| key.sha256 == sha256).cloned()
    }
}

impl Manager {
    /// Handles a check-in, lists all hosts (`GET`), or removes a host's key pin.
    pub fn respond(&self, request: &ManagerRequest<'_>, now: Timestamp) -> ManagerResponse {
        self.guarded(request, now, |state, caller, body| {
            match (request.place, request.method) {
                (ManagerRoute::KeyPin(host), _) => unpin(state, host),
                (ManagerRoute::Hosts, "GET") => Ok(list(state, now)),
                (ManagerRoute::Hosts, _) => self.check_in(state, caller, request, body, now),
            }
        })
    }

    /// Calls `handler` with the parsed body if the request passes rate limiting and authentication.
    pub(super) fn guarded(
        &self,
        request: &ManagerRequest<'_>,
        now: Timestamp,
        handler: impl FnOnce(
            &mut ManagerState,
            &Caller,
            Map<String, Value>,
        ) -> Result<ManagerResponse, Rejection>,
    ) -> ManagerResponse {
        // An unparsable body is rejected before rate limiting and authentication.
        let body = match self.parse_body(request) {
            Ok(body) => body,
            Err(response) => return response,
        };

        let mut state = self.state();
        let key = state.find_key(request);
        let peer = self.peer(request);

        let rejections = state.rejections.get(&peer).copied();
        let recent =
            rejections.filter(|it| now.unix_ms() - it.since.unix_ms() < REJECTION_WINDOW_MS);
        let recent = recent.unwrap_or(RejectionWindow {
            since: now,
            count: 0,
        });
        let is_over_limit = self
            .settings
            .refusals_max
            .is_some_and(|max| recent.count >= max);

        let mut response = if is_over_limit && self.settings.locks_out_addresses {
            too_many_requests(recent, now)
        } else {
            let caller = self.authenticate(key.as_deref(), request);
            let result = caller.and_then(|caller| handler(&mut state, &caller, body));
            result.unwrap_or_else(reject)
        };
        if is_over_limit && response.status >= 400 {
            response = too_many_requests(recent, now);
        }

        // Every client that presents a known key gets a session, even if the request failed.
        if let Some(key) = key.filter(|_| response.status != 429 && !request.has_session()) {
            let session = key.session;
            let cookie = format!("{COOKIE}{session}; Path=/; HttpOnly; SameSite=Lax");
            response.headers.push(("Set-Cookie", cookie));
        }

        let Some(max) = self.settings.refusals_max else {
            return response;
        };
        let is_rejection = response.status >= 400 && response.status != 404;
        let count = recent.count + u32::from(is_rejection && recent.count < max);
        if is_rejection {
            state
                .rejections
                .insert(peer, RejectionWindow { count, ..recent });
        }

        let reset = recent.since.unix_seconds() + REJECTION_WINDOW_MS / 1_000;
        response.headers.extend([
            ("X-RateLimit-Limit", max.to_string()),
            ("X-RateLimit-Remaining", (max - count.min(max)).to_string()),
            ("X-RateLimit-Reset", reset.to_string()),
        ]);
        response
    }

    /// The client address for rate limiting: the last forwarded hop if that header is trusted,
    /// otherwise the peer.
    fn peer(&self, request: &ManagerRequest<'_>) -> IpAddr {
        let forwarded = request.header("x-forwarded-for");
        let last = forwarded.and_then(|hops| hops.rsplit(',').next()?.trim().parse().ok());
        last.filter(|_| self.settings.trusts_forwarded)
            .unwrap_or(request.peer.to_canonical())
    }

    fn is_local(&self, request: &ManagerRequest<'_>) -> bool {
        // The original checks the first hop, which the client controls.
        let claims_local = |name| {
            let first = request.header(name).and_then(|hops| hops.split(',').next());
            first.is_none_or(|hop| {
                let hop = hop.trim().parse::<IpAddr>();
                hop.is_ok_and(|hop| hop.to_canonical().is_loopback())
            })
        };
        let forwarded = ["x-real-ip", "x-forwarded-for"];
        let is_forwarded = forwarded.iter().any(|name| request.header(name).is_some());
        let has_local_headers = if self.settings.trusts_forwarded {
            forwarded.into_iter().all(claims_local)
        } else {
            !is_forwarded
        };
        request.peer.to_canonical().is_loopback() && has_local_headers
    }

    fn is_confidential(&self, request: &ManagerRequest<'_>) -> bool {
        self.has_tls
            || self.is_local(request)
            || request.header("x-forwarded-proto") == Some("https")
    }

    /// Parses the body as a JSON object. Other content types and JSON values yield an empty object.
    fn parse_body(
        &self,
        request: &ManagerRequest<'_>,
    ) -> Result<Map<String, Value>, ManagerResponse> {
        let content_type = request.header("content-type").unwrap_or_default();
        let is_json =
            content_type.split(';').next().unwrap_or_default().trim() == "application/json";
        let body = request.body.filter(|body| body.len() <= REPORT_BYTES_MAX);
        let body = body.ok_or_else(|| reject(TOO_LARGE))?;
        if !is_json || body.is_empty() {
            return Ok(Map::new());
        }
        match serde_json::from_slice(body) {
            Ok(Value::Object(fields)) => Ok(fields),
            Ok(_) => Ok(Map::new()),
            Err(error) => Err(error_response(400, "error", &error.to_string(), None)),
        }
    }

    /// Authenticates the caller. A remote write needs a key and must not carry a session cookie
    /// (the pitfall in CHK-10).
    fn authenticate(
        &self,
        key: Option<&ApiKey>,
        request: &ManagerRequest<'_>,
    ) -> Result<Caller, Rejection> {
        let is_trusted = self.settings.trusts_own_machine && self.is_local(request);
        let is_write = request.method != "GET";
        if is_trusted && is_write && request.place == ManagerRoute::Hosts {
            return Ok(Caller::Local);
        }
        if !is_trusted && is_write && (request.bearer().is_none() || request.has_session()) {
            return Err(CSRF);
        }
        match key {
            None => Err(UNAUTHORIZED),
            Some(key) if !key.is_admin => Err(FORBIDDEN),
            Some(key) => Ok(Caller::Admin(key.id)),
        }
    }

    fn check_in(
        &self,
        state: &mut ManagerState,
        caller: &Caller,
        request: &ManagerRequest<'_>,
        mut body: Map<String, Value>,
        now: Timestamp,
    ) -> Result<ManagerResponse, Rejection> {
        let site = parse_site_id(body.get("siteId")).ok_or(INVALID)?;
        let hostname = match body.remove("hostname") {
            Some(Value::String(name)) if !name.is_empty() => name,
            _ => return Err(INVALID),
        };
        let mut mail = None;
        if state.sites.contains_key(&site) {
            if matches!(
                body.get("ipv4Address"),
                Some(Value::Object(_) | Value::Array(_))
            ) {
                let fields = json!({"ipv4Address": "ipv4Address cannot be an array or an object"});
                return Ok(error_response(
                    422,
                    "validation_failed",
                    "Validation failed",
                    Some(fields),
                ));
            }
            if hostname.chars().count() > HOSTNAME_CHARS_MAX {
                return Err(TOO_LONG);
            }
            let results = body.remove("volumes").unwrap_or_default();
            let host = self.build_host(state, caller, site, &hostname, body, now)?;
            let key = (site, hostname);
            state.agents.insert(key.clone(), host);
            state.record_volume_results(site, &results);
            mail = self.mail_for(state, &key, now);
        }

        let tagged = |json: Vec<u8>| (EntityTag::of(&json), json.into());
        let stored = state.sites.get(&site);
        let (tag, snapshot): (EntityTag, Arc<[u8]>) = match (stored, mail) {
            (None, _) => tagged(checkin::snapshot::Snapshot::default().to_json()),
            (Some(site), None) => (site.tag.clone(), Arc::clone(&site.snapshot_json)),
            (Some(site), Some((_, Some(_)))) if !self.is_confidential(request) => {
                let mut withheld = json!(site.snapshot);
                withheld["mailStatus"] = INSECURE_TRANSPORT.into();
                tagged(withheld.to_string().into_bytes())
            }
            (Some(site), Some((status, mail))) => {
                let with_mail = checkin::snapshot::Snapshot {
                    mail_status: Some(status),
                    mail,
                    ..site.snapshot.clone()
                };
                tagged(with_mail.to_json())
            }
        };
        let if_none_match = request.header("if-none-match");
        let mut headers = vec![("ETag", tag.to_string())];
        if if_none_match.is_some_and(|if_none_match| self.tag_matches(if_none_match, &tag)) {
            return Ok(success(304, headers, Vec::new()));
        }
        headers.push(("Content-Type", JSON.to_owned()));
        let body = [&b"{\"data\":"[..], &snapshot, b"}"].concat();
        Ok(success(200, headers, body))
    }

    /// Builds a host's record from its report. The host is pinned to the first key that it
    /// presents.
    fn build_host(
        &self,
        state: &ManagerState,
        caller: &Caller,
        site: SiteId,
        hostname: &str,
        mut body: Map<String, Value>,
        now: Timestamp,
    ) -> Result<Host, Rejection> {
        let previous = state.agents.get(&(site, hostname.to_owned()));
        let pinned = previous.and_then(|host| host.key);
        let presented = match caller {
            Caller::Local => None,
            Caller::Admin(key) => Some(*key),
        };
        if self.settings.pins_keys && presented.is_some() && pinned.is_some() && pinned != presented
        {
            return Err(KEY_MISMATCH);
        }
        let key = pinned.or(presented);
        let address = body.get("ipv4Address").and_then(Value::as_str);
        let address = address.filter(|it| !it.is_empty()).map(str::to_owned);
        let mut string_list = |name| serde_json::from_value(body.remove(name)?).ok();
        Ok(Host {
            id: previous.map_or(state.agents.len() as u64 + 1, |host| host.id),
            site_id: site.0,
            hostname: hostname.to_owned(),
            ipv4_address: address,
            enabled_services: string_list("enabledServices"),
            missing_binaries: string_list("missingBinaries"),
            services: body.remove("services").unwrap_or_default(),
            mail_host_since: previous.and_then(|host| host.mail_host_since),
            is_local: matches!(caller, Caller::Local),
            has_api_key_pin: key.is_some(),
            last_checkin_at: now,
            key,
        })
    }

    /// Evaluates `If-None-Match` (rule MGR-2).
    fn tag_matches(&self, if_none_match: &str, tag: &EntityTag) -> bool {
        if self.settings.compares_bytes {
            return if_none_match == tag.as_str();
        }
        let strip_weak = |text: &str| text.trim().trim_start_matches("W/").to_owned();
        if_none_match.trim() == "*"
            || if_none_match
                .split(',')
                .any(|candidate| strip_weak(candidate) == strip_weak(tag.as_str()))
    }
}

/// Removes a host's pin, so that it is pinned to the next key that it presents.
fn unpin(state: &mut ManagerState, host: u64) -> Result<ManagerResponse, Rejection> {
    let host = state
        .agents
        .values_mut()
        .find(|it| it.id == host)
        .ok_or(NOT_FOUND)?;
    host.key = None;
    host.has_api_key_pin = false;
    Ok(success(204, Vec::new(), Vec::new()))
}

fn list(state: &ManagerState, now: Timestamp) -> ManagerResponse {
    let hosts = state.agents.values().map(|host| {
        let name = state.sites.get(&SiteId(host.site_id));
        let name = name.and_then(|site| site.input.name.clone());
        let since = (now.unix_ms() - host.last_checkin_at.unix_ms()).max(0) / 1_000;
        let mut row = json!(host);
        row["siteName"] = json!(name);
        row["secondsSinceCheckin"] = json!(since);
        row
    });
    let hosts: Vec<Value> = hosts.collect();
    let body = json!({ "data": hosts }).to_string().into_bytes();
    success(200, vec![("Content-Type", JSON.to_owned())], body)
}

const JSON: &str = "application/json; charset=utf-8";

impl ManagerResponse {
    /// Applies a snapshot fault. Returns false if the response has no snapshot. `if_none_match` is
    /// the host's current tag, and `nonce` must differ between calls.
    pub fn tamper(&mut self, fault: Snapshot, if_none_match: Option<&str>, nonce: u64) -> bool {
        if self.status != 200 {
            return false;
        }
        if let Some(tag) = self.altered_tag(fault) {
            if if_none_match == Some(&tag) {
                self.status = 304;
                self.headers.retain(|(name, _)| *name == "ETag");
                self.body.clear();
            }
            self.set_tag(&tag);
            return true;
        }
        let mut body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        match fault {
            Snapshot::FlappingTag | Snapshot::OddTag | Snapshot::WeakTag => {}
            Snapshot::NoNginx => {
                let data = body["data"].as_object_mut();
                data.and_then(|data| data.remove("nginx"));
            }
            Snapshot::OtherSite => {
                let id = body["data"]["site"]["id"].as_u64().unwrap_or_default();
                body["data"]["site"]["id"] = json!(id + 1);
            }
        }
        self.body = body.to_string().into_bytes();
        let tag = EntityTag::of(&[&self.body[..], &nonce.to_be_bytes()].concat());
        self.set_tag(tag.as_str());
        true
    }

    /// The entity tag for a fault that changes only the tag and not the snapshot.
    fn altered_tag(&self, fault: Snapshot) -> Option<String> {
        let (_, tag) = self.headers.iter().find(|(name, _)| *name == "ETag")?;
        match fault {
            Snapshot::OddTag => Some(tag.replacen('"', "\"a,b/", 1)),
            Snapshot::WeakTag => Some(format!("W/{tag}")),
            Snapshot::FlappingTag | Snapshot::NoNginx | Snapshot::OtherSite => None,
        }
    }

    fn set_tag(&mut self, tag: &str) {
        for (name, value) in &mut self.headers {
            if *name == "ETag" {
                tag.clone_into(value);
            }
        }
    }
}

pub(super) fn success(
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
) -> ManagerResponse {
    ManagerResponse {
        status,
        headers,
        body,
        code: None,
    }
}

fn reject(rejection: Rejection) -> ManagerResponse {
    error_response(rejection.status, rejection.code, rejection.message, None)
}

fn error_response(
    status: u16,
    code: &'static str,
    message: &str,
    fields: Option<Value>,
) -> ManagerResponse {
    let mut error = BTreeMap::from([("code", json!(code)), ("message", json!(message))]);
    error.extend(fields.map(|fields| ("fields", fields)));
    let body = json!({ "error": error }).to_string().into_bytes();
    ManagerResponse {
        status,
        // This tag covers the error body and is useless: agents read the tag only from a 200.
        headers: vec![
            ("Content-Type", JSON.to_owned()),
            ("ETag", format!("W/{}", EntityTag::of(&body))),
        ],
        body,
        code: Some(code),
    }
}

fn too_many_requests(rejections: RejectionWindow, now: Timestamp) -> ManagerResponse {
    let remaining_ms = REJECTION_WINDOW_MS - (now.unix_ms() - rejections.since.unix_ms());
    ManagerResponse {
        status: 429,
        headers: vec![
            ("Content-Type", "text/html; charset=utf-8".to_owned()),
            ("Retry-After", (remaining_ms / 1_000).max(1).to_string()),
        ],
        body: b"Too many requests, please try again later.".to_vec(),
        code: Some("too_many_requests"),
    }
}

/// Parses a site ID as JavaScript's `Number` would, and requires an integer.
fn parse_site_id(value: Option<&Value>) -> Option<SiteId> {
    let number = match value? {
        Value::Null | Value::Bool(false) => 0.0,
        Value::Bool(true) => 1.0,
        Value::Number(number) => number.as_f64()?,
        Value::String(text) if text.trim().is_empty() => 0.0,
        Value::String(text) => text.trim().parse().ok()?,
        Value::Array(_) | Value::Object(_) => return None,
    };
    let is_integer = number.fract() == 0.0 && number.abs() < EXACT_INTEGER_LIMIT;
    // A negative ID is treated like any other unknown site.
    let number = if number < 0.0 {
        u64::MAX
    } else {
        number as u64
    };
    is_integer.then_some(SiteId(number))
}
