//! The OpenAPI document of the control API, including the health and metrics endpoints.

use protocol::problem::Problem;
use schemars::{SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use super::{content, document_header, generator, path_parameter};
use crate::control_api::calls::{Body, CALLS, Call};
use crate::control_api::error::Code;
use crate::control_api::metrics::{HEALTH_PATH, METRICS_PATH, health_schema};
use crate::control_api::{BASE_PATH, BODY_BYTES_MAX, error_schema};

const DESCRIPTION: &str = "Configures and inspects the mock portal. Without a token, only loopback clients with a loopback `Host` are accepted. Writes \
 from a browser must be same-origin. Unknown body fields and query parameters are rejected, as is a fraction in place of an \
 integer (`12.0`). An unknown path returns 404, and a wrong method 405 with `Allow`.";

/// Generates the document of the control API.
pub fn document() -> Map<String, Value> {
    let mut generator = generator();
    let mut paths = Map::new();
    for call in CALLS {
        let path = paths
            .entry(format!("{BASE_PATH}{}", call.path))
            .or_insert_with(|| json!({}));
        path[call.verb.as_str().to_ascii_lowercase()] = operation(call, &mut generator);
    }
    paths.insert(
        HEALTH_PATH.to_owned(),
        json!({"get": health(&mut generator)}),
    );
    paths.insert(
        METRICS_PATH.to_owned(),
        json!({"get": metrics(&mut generator)}),
    );

    let mut document = document_header(
        "Control API of the mock portal",
        DESCRIPTION,
        "http://127.0.0.1:8471",
    );
    document.insert("paths".to_owned(), paths.into());
    document.insert(
        "components".to_owned(),
        json!({
            "schemas": generator.take_definitions(true),
            "securitySchemes": {"lab_token": {
                "type": "http", "scheme": "bearer", "description": "The token set with `--lab-token`, if any.",
            }},
        }),
    );
    document
}

fn operation(call: &Call, generator: &mut SchemaGenerator) -> Value {
    let mut parameters: Vec<Value> = call
        .id
        .iter()
        .map(|schema| path_parameter("id", "The resource's ID.", &schema(generator)))
        .collect();
    parameters.extend(call.query.iter().copied().flatten().map(|parameter| {
        json!({
            "name": parameter.name, "in": "query", "description": parameter.does,
            "schema": (parameter.schema)(generator),
        })
    }));

    let response_schema = (call.answer)(generator);
    let mut success =
        json!({"description": "Done.", "content": content("application/json", &response_schema)});
    if let Some(content_type) = call.lines() {
        success["content"][content_type] = json!({"schema": {"type": "string"}});
    }

    let mut codes = vec![
        Code::InvalidRequest,
        Code::Unauthorized,
        Code::Forbidden,
        Code::TooLarge,
        Code::Internal,
    ];
    codes.extend(call.id.map(|_| Code::NotFound));
    codes.extend(call.is_assertion().then_some(Code::Conflict));

    let mut operation = json!({
        "operationId": format!("{}{}", call.verb.as_str().to_ascii_lowercase(), call.path.replace(['/', '{', '}'], "-")),
        "summary": call.does, "parameters": parameters, "security": [{}, {"lab_token": []}],
        "responses": responses(success, &codes, generator),
    });
    if let Body::Json { example, schema } = call.body {
        let mut content = content("application/json", &schema(generator));
        content["application/json"]["example"] =
            serde_json::from_str(example).expect("the examples are JSON");
        operation["requestBody"] = json!({
            "required": true, "description": format!("At most {BODY_BYTES_MAX} bytes."), "content": content,
        });
    }
    operation
}

fn responses(success: Value, codes: &[Code], generator: &mut SchemaGenerator) -> Value {
    let error_body = error_schema(generator);
    let mut responses = json!({ "200": success });
    for code in codes {
        let status = code.status().as_u16();
        let schema = json_schema!({
            "allOf": [error_body, {"properties": {"status": {"const": status}, "code": {"const": code}}}],
        });
        let mut response = json!({
            "description": code.status().canonical_reason().unwrap_or_default(),
            "content": content(Problem::CONTENT_TYPE, &schema),
        });
        if *code == Code::Unauthorized {
            response["headers"] =
                json!({"WWW-Authenticate": {"required": true, "schema": {"const": "Bearer"}}});
        }
        responses[status.to_string()] = response;
    }
    responses
}

fn health(generator: &mut SchemaGenerator) -> Value {
    let health = health_schema(generator);
    let success = json!({"description": "The portal is healthy.", "content": content("application/json", &health)});
    let failed = json!({"description": "The portal cannot write its data file.", "content": content("application/json", &health)});
    json!({
        "operationId": "health", "summary": "reports the portal's health; needs no token",
        "security": [{}], "responses": {"200": success, "503": failed},
    })
}

fn metrics(generator: &mut SchemaGenerator) -> Value {
    let text = json_schema!({"type": "string"});
    let success = json!({"description": "The Prometheus text format.", "content": content("text/plain", &text)});
    let codes = [
        Code::InvalidRequest,
        Code::Unauthorized,
        Code::Forbidden,
        Code::TooLarge,
    ];
    json!({
        "operationId": "metrics", "summary": "returns Prometheus metrics", "security": [{}, {"lab_token": []}],
        "responses": responses(success, &codes, generator),
    })
}
