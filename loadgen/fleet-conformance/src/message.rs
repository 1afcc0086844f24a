//! Requests that a case can alter freely, and assertions on responses.

use agent_drive::transport::RawResponse;
use fleet::content::{Secrets, unseal};
use fleet::evidence::error_text;
use http::Method;
use portal_core::control::TokenLine;
use protocol::dialect::{Dialect, HeaderField, Message, SignatureExtras};
use protocol::endpoint::{Endpoint, Route, route};
use protocol::hash::Sha256Hex;
use protocol::pbx::call::{Reply, read_reply};
use protocol::seal::{Sealed, SealingSecretKey};
use protocol::sign::{SigningKey, rotation_proof_bytes};
use protocol::time::Timestamp;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Check, ensure, failed};

/// The seed of a signing key and a sealing key.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Keys(pub(super) [u8; 32]);

impl Keys {
    pub(super) fn signing(self) -> SigningKey {
        SigningKey::from_seed(self.0)
    }

    pub(super) fn sealing(self) -> SealingSecretKey {
        SealingSecretKey::from_seed(self.other().0)
    }

    /// An unrelated pair.
    pub(super) fn other(self) -> Self {
        Self(*Sha256Hex::of(&self.0).as_bytes())
    }

    /// Replaces each sealed value that this pair opens with its plain text.
    pub(super) fn unseal(self, message: &mut Value) -> Secrets {
        let secrets = unseal(message, &mut |sealed| {
            sealed
                .iter()
                .map(|it| self.sealing().open(it).ok().map(Into::into))
                .collect()
        });
        secrets
            .iter()
            .filter_map(|(_, text)| text.as_deref())
            .for_each(agent_drive::secrets::add);
        secrets
    }

    /// Checks that the secrets at these JSON pointers open with this pair.
    pub(super) fn open(self, body: &Value, pointers: &[&str]) -> Check {
        for pointer in pointers {
            let error = |received| failed(format!("{pointer} sealed to the agent's key"), received);
            let value = body
                .pointer(pointer)
                .ok_or_else(|| error("no such field"))?;
            let sealed = <Sealed>::deserialize(value)
                .map_err(|_| error("a value that is not a sealed box"))?;
            self.sealing()
                .open(&sealed)
                .map_err(|_| error("a box that does not open"))?;
        }
        Ok(())
    }
}

pub(super) const SECRETS: [&str; 3] = [
    "/secrets/hcloud_token",
    "/secrets/s3/access_key",
    "/secrets/s3/secret_key",
];

/// The route of a canonical path, for any method.
pub(super) fn canonical_route(path: &str) -> Option<Route> {
    let dialect = Dialect::default();
    let path = format!("{}{path}", dialect.base_path());
    ["POST", "GET"]
        .iter()
        .find_map(|method| route(&dialect, method, &path).ok())
}

/// The values of a dialect's placeholders. They stay the same when a case changes the headers of a
/// signed request.
#[derive(Clone, Default)]
pub(super) struct Sender {
    pub(super) cluster_id: Option<String>,
    pub(super) node_name: Option<String>,
    pub(super) agent_id: Option<String>,
    pub(super) time: Option<Timestamp>,
}

impl Sender {
    /// The node that the canonical body of an enrollment names.
    pub(super) fn of_enrollment(body: &str) -> Self {
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        Self {
            cluster_id: body["cluster_id"].as_str().map(str::to_owned),
            node_name: body["node_name"].as_str().map(str::to_owned),
            ..Self::default()
        }
    }

    pub(super) fn of_token(token: &TokenLine) -> Self {
        Self {
            cluster_id: Some(token.cluster_id.to_string()),
            node_name: Some(token.node_name.to_string()),
            ..Self::default()
        }
    }
}

/// A request in canonical form. The session translates it into the portal's dialect.
#[derive(Clone)]
pub(super) struct Request {
    pub(super) method: Method,
    /// Relative to the dialect's base path.
    pub(super) path: String,
    pub(super) body: String,
    /// How the body is translated. It stays the same when a case changes the path.
    pub(super) message: Option<Message>,
    /// Empty to omit the header.
    pub(super) content_type: &'static str,
    pub(super) agent_id: Option<String>,
    pub(super) timestamp: Option<String>,
    pub(super) signatures: Vec<String>,
    pub(super) extras: SignatureExtras,
    pub(super) sender: Sender,
    /// A signature header that is sent twice.
    pub(super) repeated_header: Option<HeaderField>,
    /// Whether 409 `conflict` is the final response. Otherwise it asks for a retry (ENR-9).
    pub(super) provokes_conflict: bool,
}

impl Request {
    pub(super) fn post(path: &str, body: impl ToString) -> Self {
        let body = body.to_string();
        let message = canonical_route(path).and_then(|it| Message::request(it.endpoint));
        Self {
            method: Method::POST,
            path: path.to_owned(),
            sender: if message == Some(Message::EnrollRequest) {
                Sender::of_enrollment(&body)
            } else {
                Sender::default()
            },
            body,
            message,
            content_type: "application/json",
            agent_id: None,
            timestamp: None,
            signatures: Vec::new(),
            extras: SignatureExtras::default(),
            repeated_header: None,
            provokes_conflict: false,
        }
    }

    /// A request to register `new`, with a proof by `prover` over the two signing keys.
    pub(super) fn rotation(new: Keys, prover: Keys, proven: [Keys; 2]) -> Self {
        let [first, second] = proven.map(|it| it.signing().public());
        let proof = prover
            .signing()
            .sign(&rotation_proof_bytes(&first, &second));
        Self::post(
            "/rotate-key",
            json!({"signing_key": new.signing().public(), "sealing_key": new.sealing().public(), "proof": proof}),
        )
    }

    pub(super) fn events(operation: &str, events: &[Value]) -> Self {
        let path = format!("/operations/{operation}/events");
        Self::post(&path, json!({"events": events}))
    }

    pub(super) fn sent_by(self, token: &TokenLine) -> Self {
        Self {
            sender: Sender::of_token(token),
            ..self
        }
    }

    /// The request with a time for a dialect's `{time}`, which a signed request already has.
    pub(super) fn dated(&self, now: Timestamp) -> Self {
        let mut request = self.clone();
        request.sender.time.get_or_insert(now);
        request
    }

    pub(super) fn get(path: &str) -> Self {
        Self {
            method: Method::GET,
            ..Self::post(path, "")
        }
    }
}

/// A response in canonical form.
pub(super) struct Response {
    pub(super) raw: RawResponse,
    /// Null unless the body is JSON.
    pub(super) json: Value,
    pub(super) code: String,
    /// The request's method and path.
    pub(super) request: String,
}

impl Response {
    pub(super) fn expect(&self, condition: bool, expected: &str) -> Check {
        ensure(
            condition,
            format!("{expected} for {}", self.request),
            self.summary(),
        )
    }

    /// The status, with the code and detail of an error.
    pub(super) fn summary(&self) -> String {
        let detail = self.json["detail"]
            .as_str()
            .map(str::to_owned)
            .or_else(|| self.raw.describe_obstacle())
            .or_else(|| error_text(self.raw.status, &self.raw.body).map(str::to_owned))
            .map(|it| format!(": {it}"))
            .unwrap_or_default();
        let status = format!("HTTP {} {}", self.raw.status, self.code);
        format!("{}{detail}", status.trim_end())
    }

    pub(super) fn content_type(&self) -> &str {
        let header = self.raw.headers.get("content-type");
        header
            .and_then(|it| it.to_str().ok())
            .unwrap_or("no Content-Type")
    }

    pub(super) fn accepted(&self) -> Check {
        let is_usable = self.raw.status == 200 && self.raw.describe_obstacle().is_none();
        self.expect(is_usable, "HTTP 200")
    }

    /// For requirements that name no particular error.
    pub(super) fn rejected(&self) -> Check {
        self.expect((400..500).contains(&self.raw.status), "HTTP 4xx")
    }

    pub(super) fn unauthorized(&self) -> Check {
        self.expect(self.raw.status == 401, "HTTP 401")
    }

    pub(super) fn error(&self, status: u16, code: &str) -> Check {
        self.expect(
            self.raw.status == status && self.code == code,
            &format!("HTTP {status} {code}"),
        )
    }

    /// Checks that the real agent's parser accepts the response.
    pub(super) fn readable(&self, endpoint: Endpoint) -> Check {
        self.accepted()?;
        match read_reply(&Dialect::default(), endpoint, 200, &[], &self.raw.body) {
            Reply::Broken { why: error, .. } => {
                Err(failed("a response that agents can parse", error))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn field(&self, pointer: &str, expected: &Value) -> Check {
        self.accepted()?;
        let received = self.json.pointer(pointer).unwrap_or(&Value::Null);
        ensure(
            received == expected,
            format!("{pointer} = {expected}"),
            received,
        )
    }
}
