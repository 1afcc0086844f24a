//! The OpenAPI document of the agent API: one path per endpoint, with all its possible error
//! responses.

use protocol::dialect::{Dialect, Message};
use protocol::endpoint::{Authentication, Endpoint};
use protocol::id::{AgentId, OperationId, ReleaseVersion};
use protocol::limits::{BODY_BYTES_MAX, CLOCK_SKEW_SECONDS_MAX};
use protocol::pbx::enroll::{EnrollRequest, EnrollResponse};
use protocol::pbx::operation::{
    AccessIssueParams, AccessIssueResult, AccessRevokeParams, AccessRevokeResult,
    AgentRotateKeyResult, ClusterRestoreParams, ClusterRestoreResult, ClusterUpgradeParams,
    ClusterUpgradeResult, DiagCollectResult, DrainOptions, EventsResponse, EvictionOptions, Kind,
    NoParams, NodeDrainResult, NodeForgetResult, NodeParams, OperationEvents, S3VerifyResult,
    ServerRejoinParams, ServerRejoinResult, SnapshotSaveParams, SnapshotSaveResult,
};
use protocol::pbx::release::Manifest;
use protocol::pbx::rotate::{RotateKeyRequest, RotateKeyResponse};
use protocol::pbx::sync::{SyncReport, SyncResponse};
use protocol::problem::{Problem, ProblemCode};
use protocol::sign::Signature;
use protocol::time::Timestamp;
use protocol::verified::SignedManifest;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use super::{content, document_header, generator, path_parameter};

const DESCRIPTION: &str = "The API that agents call. Every request after enrollment is signed (SIGN-1 to SIGN-8): three headers carry the agent ID, a \
 timestamp and an Ed25519 signature over `METHOD LF PATH LF TIMESTAMP LF HEX(SHA-256(BODY))`. Checks run in a fixed order \
 (SIGN-6), and the first failure is returned. Unknown fields are ignored in both directions. Duplicate fields, nesting over 32 \
 levels, an array in place of an object and a fraction in place of an integer (`12.0`) are rejected. An unknown path returns \
 404 `not_found` and a wrong method 405 `method_not_allowed` with `Allow`, both as `application/problem+json`. The profile \
 `strict` returns 400 `invalid_request` for HTTP that a proxy might reject.";

/// Generates the document for a portal that uses `dialect`.
pub fn document(dialect: &Dialect) -> Map<String, Value> {
    let mut generator = generator();
    let mut paths = Map::new();
    for endpoint in portal_endpoints() {
        let path = path_of(endpoint, dialect);
        let method = endpoint.method().to_ascii_lowercase();
        paths.insert(
            path,
            json!({ method: operation(endpoint, dialect, &mut generator) }),
        );
    }
    let operation_kinds = operation_kinds(&mut generator);
    generator.subschema_for::<Manifest>();
    let mut schemas = generator.take_definitions(true);
    schemas.insert("Problem".to_owned(), problem(dialect, &mut generator));
    if let Some(Value::Object(offer)) = schemas.get_mut("OperationOffer") {
        offer.insert("allOf".to_owned(), operation_kinds);
    }
    schemas.extend(generator.take_definitions(true));

    let mut document = document_header("Portal agent API", DESCRIPTION, "http://127.0.0.1:8470");
    document.insert("paths".to_owned(), paths.into());
    document.insert("components".to_owned(), json!({ "schemas": schemas }));
    document
}

/// Returns the portal's endpoints. Check-ins belong to the Manager and are excluded.
fn portal_endpoints() -> impl Iterator<Item = Endpoint> {
    Endpoint::ALL
        .iter()
        .copied()
        .filter(|endpoint| *endpoint != Endpoint::CheckIn)
}

fn path_of(endpoint: Endpoint, dialect: &Dialect) -> String {
    format!("{}{}", dialect.base_path(), dialect.path_template(endpoint))
}

/// The schema of a body. The components describe canonical forms, so they do not apply to a
/// translated message.
fn wire_schema(dialect: &Dialect, message: Option<Message>, canonical: Schema) -> Schema {
    match message.filter(|it| dialect.translates(*it)) {
        None => canonical,
        Some(message) => json_schema!({
            "type": "object", "x-canonical-schema": canonical,
            "description": format!("The message `{}` as the dialect file translates it.", message.name()),
        }),
    }
}

/// Whether a dialect changes more in an error body than the `member_*` keys, which [`problem`]
/// describes.
fn reshapes_errors(dialect: &Dialect) -> bool {
    let names = json!({
        "member_code": dialect.member_code(), "member_portal_time": dialect.member_portal_time(),
        "member_retry_after_seconds": dialect.member_retry_after_seconds(),
    });
    let only_names: Dialect = serde_json::from_value(names).unwrap_or_default();
    ProblemCode::ALL.iter().any(|code| {
        let problem = Problem {
            portal_time: Some(Timestamp::MAX),
            release: "1".parse().ok(),
            retry_after_seconds: Some(1),
            ..Problem::new(*code, "")
        };
        problem.encode(dialect) != problem.encode(&only_names)
    })
}

/// Returns the error codes of an endpoint in the order of SIGN-6. 405 is omitted because it belongs
/// to the path.
fn error_codes(endpoint: Endpoint) -> Vec<ProblemCode> {
    use ProblemCode as Code;
    let has_path_parameter = matches!(endpoint, Endpoint::Events | Endpoint::Manifest);
    let has_protocol = matches!(endpoint, Endpoint::Enroll | Endpoint::Sync);
    let has_body = endpoint.method() == "POST";
    let is_enrollment = matches!(endpoint.authentication(), Authentication::Token);

    let mut codes = vec![];
    let mut add_if = |applies: bool, extra: &[Code]| {
        if applies {
            codes.extend_from_slice(extra);
        }
    };

    add_if(has_path_parameter, &[Code::NotFound]);
    add_if(true, &[Code::BodyTooLarge]);
    add_if(has_body, &[Code::UnsupportedMediaType]);
    add_if(
        !is_enrollment,
        &[
            Code::BadSignature,
            Code::UnknownAgent,
            Code::Revoked,
            Code::ClockSkew,
            Code::Replayed,
        ],
    );
    add_if(true, &[Code::TooManyRequests, Code::InvalidRequest]);
    add_if(has_protocol, &[Code::ProtocolTooOld]);
    add_if(
        is_enrollment || endpoint == Endpoint::RotateKey,
        &[Code::InvalidKey],
    );
    add_if(
        is_enrollment,
        &[
            Code::InvalidToken,
            Code::ServerMismatch,
            Code::TokenUsed,
            Code::TokenExpired,
            Code::Conflict,
            Code::ImageMismatch,
        ],
    );
    add_if(true, &[Code::Internal]);
    codes
}

fn operation(endpoint: Endpoint, dialect: &Dialect, generator: &mut SchemaGenerator) -> Value {
    let (summary, request, response) = match endpoint {
        Endpoint::Enroll => (
            "Exchange a token and public keys for an identity and the node's configuration",
            Some(generator.subschema_for::<EnrollRequest>()),
            generator.subschema_for::<EnrollResponse>(),
        ),
        Endpoint::Sync => (
            "Report the node's state; receive the desired state and at most one operation",
            Some(generator.subschema_for::<SyncReport>()),
            generator.subschema_for::<SyncResponse>(),
        ),
        Endpoint::Events => (
            "Progress and result of an operation",
            Some(generator.subschema_for::<OperationEvents>()),
            generator.subschema_for::<EventsResponse>(),
        ),
        Endpoint::Manifest => (
            "A signed release manifest: a DSSE envelope whose payload is a Manifest",
            None,
            generator.subschema_for::<SignedManifest>(),
        ),
        Endpoint::RotateKey => (
            "Register new public keys, signed with the old key",
            Some(generator.subschema_for::<RotateKeyRequest>()),
            generator.subschema_for::<RotateKeyResponse>(),
        ),
        Endpoint::CheckIn => ("", None, json_schema!(true)),
    };
    let request = request.map(|schema| wire_schema(dialect, Message::request(endpoint), schema));
    let response = wire_schema(dialect, Message::response(endpoint), response);
    let mut parameters = vec![];
    match endpoint {
        Endpoint::Events => {
            let schema = generator.subschema_for::<OperationId>();
            parameters.push(path_parameter("id", "The operation's ID.", &schema));
        }
        Endpoint::Manifest => {
            let schema = generator.subschema_for::<ReleaseVersion>();
            parameters.push(path_parameter("version", "The release.", &schema));
        }
        _ => {}
    }
    parameters.extend(dialect_parameters(endpoint, dialect));
    if endpoint.authentication() == Authentication::Signature {
        parameters.extend(signature_headers(dialect, generator));
    }

    let mut responses = Map::new();
    responses.insert(
        dialect.success_statuses(endpoint)[0].to_string(),
        json!({"description": "Done.", "content": content("application/json", &response)}),
    );
    let mut by_status = std::collections::BTreeMap::<u16, Vec<ProblemCode>>::new();
    for code in error_codes(endpoint) {
        by_status.entry(code.status()).or_default().push(code);
    }
    for (status, codes) in by_status {
        responses.insert(status.to_string(), error_response(status, &codes, dialect));
    }

    let mut operation = json!({
        "operationId": endpoint.label(), "summary": summary, "parameters": parameters, "responses": responses,
    });
    if let Some(request) = request {
        operation["requestBody"] = json!({
            "required": true, "description": format!("At most {BODY_BYTES_MAX} bytes (WIRE-2)."),
            "content": content("application/json", &request),
        });
    }
    operation
}

/// Describes the sender's names in a dialect's path, and its query.
fn dialect_parameters(endpoint: Endpoint, dialect: &Dialect) -> Vec<Value> {
    let schema = json_schema!({"type": "string"});
    let parts = dialect.path_template(endpoint).split('{').skip(1);
    let placeholders: std::collections::BTreeSet<&str> = parts
        .filter_map(|it| Some(it.split_once('}')?.0))
        .filter(|name| !["id", "version"].contains(name))
        .collect();
    let in_path = placeholders
        .into_iter()
        .map(|name| path_parameter(name, "The sender's value (WIRE-10).", &schema));
    let in_query = dialect.query_names(endpoint).into_iter().map(|name| {
        json!({"name": name, "in": "query", "required": true, "description": "As the dialect file sets it.", "schema": schema})
    });
    in_path.chain(in_query).collect()
}

#[derive(Clone)]
struct HeaderDescription<'a> {
    name: &'a str,
    description: String,
    schema: Schema,
}

/// Describes the signature headers (SIGN-3).
fn signature_headers(dialect: &Dialect, generator: &mut SchemaGenerator) -> Vec<Value> {
    let agent_id = HeaderDescription {
        name: dialect.header_agent_id(),
        description: "The agent's ID.".to_owned(),
        schema: generator.subschema_for::<AgentId>(),
    };

    let mut timestamp = HeaderDescription {
        name: dialect.header_timestamp(),
        description: format!(
            "Unix seconds; at most {CLOCK_SKEW_SECONDS_MAX} off the portal's time (SIGN-4), \
             never twice (SIGN-5)."
        ),
        schema: json_schema!({"type": "string", "pattern": "^(0|[1-9][0-9]{0,9})$"}),
    };
    if let format @ ("rfc3339" | "unix_milliseconds") = dialect.header_time_format() {
        timestamp.description = timestamp.description.replace(
            "Unix seconds; at most 60",
            &format!("The time in {format}; at most 60 s"),
        );
        timestamp.schema = json_schema!({"type": "string"});
    }

    let mut signature = HeaderDescription {
        name: dialect.header_signature(),
        description: "The signature (SIGN-2).".to_owned(),
        schema: generator.subschema_for::<Signature>(),
    };
    if dialect.signature_encoding() != "base64"
        || dialect.signed_string() != Dialect::default().signed_string()
    {
        signature.description = format!(
            "The signature over {:?}, in {}.",
            dialect.signed_string(),
            dialect.signature_encoding()
        );
        signature.schema = json_schema!({"type": "string"});
    }

    let plain_headers = [agent_id, timestamp, signature];
    let parameters = dialect.signature_headers().iter().map(|template| {
        let plain = plain_headers
            .iter()
            .find(|header| template.is_plain() && header.name == template.name());
        let header = plain.cloned().unwrap_or_else(|| HeaderDescription {
            name: template.name(),
            description: format!("`{}`", template.template()),
            schema: json_schema!({"type": "string"}),
        });
        json!({
            "name": header.name,
            "in": "header",
            "required": true,
            "description": header.description,
            "schema": header.schema,
        })
    });
    parameters.collect()
}

/// Describes the error response for a status: its possible codes, and the fields and headers that
/// they require.
fn error_response(status: u16, codes: &[ProblemCode], dialect: &Dialect) -> Value {
    let mut required = vec![];
    let mut headers = Map::new();
    for code in codes {
        match code {
            ProblemCode::ProtocolTooOld => required.push("release"),
            ProblemCode::TooManyRequests => required.push(dialect.member_retry_after_seconds()),
            _ => {}
        }
    }

    let mut header = |name: &str, description: &str, schema: Value| {
        let header = json!({"description": description, "required": true, "schema": schema});
        headers.insert(name.to_owned(), header);
    };
    match status {
        401 => header(
            "WWW-Authenticate",
            "The scheme of this protocol.",
            json!({"const": "Pbx"}),
        ),
        426 => header(
            "Upgrade",
            "The protocol to upgrade to (RFC 9110).",
            json!({"type": "string"}),
        ),
        429 => header(
            "Retry-After",
            "Seconds to wait (ANS-7).",
            json!({"type": "string", "pattern": "^[0-9]+$"}),
        ),
        _ => {}
    }

    let code = dialect.member_code();
    let mut narrowed = json!({
        "properties": {"status": {"const": status}, code: {"enum": codes}}, "required": required,
    });
    if codes.contains(&ProblemCode::ClockSkew) {
        // The other codes with this status do not include the portal's time.
        narrowed["if"] = json!({"properties": {code: {"const": ProblemCode::ClockSkew}}});
        narrowed["then"] = json!({"required": [dialect.member_portal_time()]});
    }
    let schema = json_schema!({"allOf": [{"$ref": "#/components/schemas/Problem"}, narrowed]});
    let schema = wire_schema(
        dialect,
        reshapes_errors(dialect).then_some(Message::Error),
        schema,
    );

    let titles: Vec<String> = codes.iter().map(|code| format!("`{code}`")).collect();
    let mut response = json!({
        "description": titles.join(", "), "content": content(dialect.error_content_type(), &schema),
    });
    if !headers.is_empty() {
        response["headers"] = headers.into();
    }
    response
}

/// Returns the schema of the body that [`Problem::encode`] writes.
fn problem(dialect: &Dialect, generator: &mut SchemaGenerator) -> Value {
    json!({
        "description": "An error response (RFC 9457, WIRE-4).", "type": "object",
        "properties": {
            "type": {"const": "about:blank"},
            "title": {"type": "string", "description": "A human-readable form of the code."},
            "status": {"type": "integer", "minimum": 400, "maximum": 599},
            "detail": {"type": "string", "description": "The violated rule, with the expected and received values."},
            dialect.member_code(): generator.subschema_for::<ProblemCode>(),
            dialect.member_portal_time(): generator.subschema_for::<Timestamp>(),
            "release": generator.subschema_for::<ReleaseVersion>(),
            dialect.member_retry_after_seconds(): {"type": "integer", "minimum": 1},
        },
        "required": ["type", "title", "status", "detail", dialect.member_code()],
    })
}

/// Returns the schemas of the parameters `P` and the result `R` of an operation.
fn schemas<P: JsonSchema, R: JsonSchema>(generator: &mut SchemaGenerator) -> (Schema, Schema) {
    (
        generator.subschema_for::<P>(),
        generator.subschema_for::<R>(),
    )
}

/// Returns the schema of an operation's parameters for each kind. Also registers the result
/// schemas, for clients that read results from events.
fn operation_kinds(generator: &mut SchemaGenerator) -> Value {
    use protocol::pbx::enroll::S3Access;
    let conditions = Kind::ALL.iter().map(|kind| {
        let (params, _result) = match kind {
            Kind::SnapshotSave => schemas::<SnapshotSaveParams, SnapshotSaveResult>(generator),
            Kind::ClusterRestore => schemas::<ClusterRestoreParams, ClusterRestoreResult>(generator),
            Kind::ClusterUpgrade => schemas::<ClusterUpgradeParams, ClusterUpgradeResult>(generator),
            Kind::AccessIssue => schemas::<AccessIssueParams, AccessIssueResult>(generator),
            Kind::AccessRevoke => schemas::<AccessRevokeParams, AccessRevokeResult>(generator),
            Kind::AgentRotateKey => schemas::<NoParams, AgentRotateKeyResult>(generator),
            Kind::S3Verify => schemas::<S3Access, S3VerifyResult>(generator),
            Kind::DiagCollect => schemas::<NoParams, DiagCollectResult>(generator),
            Kind::ServerRejoin => schemas::<ServerRejoinParams, ServerRejoinResult>(generator),
            Kind::NodeDrain => (
                json_schema!({"allOf": [
                    generator.subschema_for::<NodeParams>(),
                    generator.subschema_for::<DrainOptions>(),
                    generator.subschema_for::<EvictionOptions>(),
                ]}),
                generator.subschema_for::<NodeDrainResult>(),
            ),
            Kind::NodeForget => schemas::<NodeParams, NodeForgetResult>(generator),
        };
        json!({
            "if": {"properties": {"kind": {"const": kind}}}, "then": {"properties": {"params": params}},
        })
    });
    conditions.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_code_is_documented() {
        let mut codes: Vec<ProblemCode> = portal_endpoints().flat_map(error_codes).collect();
        codes.push(ProblemCode::MethodNotAllowed);
        codes.sort_unstable();
        codes.dedup();
        assert_eq!(codes, ProblemCode::ALL.to_vec());
    }

    #[test]
    fn documented_paths_match_routes() {
        let dialect = Dialect::default();
        for endpoint in portal_endpoints() {
            let path = path_of(endpoint, &dialect)
                .replace("{id}", "op_1")
                .replace("{version}", "1.0");
            let route = protocol::endpoint::route(&dialect, endpoint.method(), &path);
            assert_eq!(route.map(|route| route.endpoint), Ok(endpoint), "{path}");
        }
    }
}
