//! The OpenAPI document of a control adapter: the calls that `loadgen --control` makes, and the
//! fields that it reads.

use portal_core::control::OperationStatus;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use super::{content, document_header, generator, path_parameter};
use crate::control_api::calls::{Body, CALLS};

const DESCRIPTION: &str = "The calls that `loadgen --control` makes. Each is tagged with its capability. Any 2xx status is a success, and \
    the `detail` of an error is printed. Secrets are sent as plain text.";

struct AdapterCall {
    verb: &'static str,
    path: &'static str,
    /// The capability that an adapter with this call has.
    capability: &'static str,
    summary: &'static str,
    response: Schema,
}

pub fn document() -> Map<String, Value> {
    let mut generator = generator();
    let mut paths = json!({});
    for call in calls(&mut generator) {
        paths[call.path][call.verb.to_ascii_lowercase()] = call.operation(&mut generator);
    }

    let mut document = document_header(
        "Control adapter",
        DESCRIPTION,
        "http://127.0.0.1:8471/_lab/v1",
    );
    document.insert("paths".to_owned(), paths);
    document.insert(
        "components".to_owned(),
        json!({"schemas": schemas(&mut generator)}),
    );
    document
}

fn calls(generator: &mut SchemaGenerator) -> Vec<AdapterCall> {
    let text = json!({"type": "string"});
    let any = || json_schema!({});
    let list = |items: Schema| json!({"type": "array", "items": items});

    let mut token = node_fields();
    token["token"] = text.clone();
    let token = object(&token, &["token", "cluster_id", "node_name"]);
    let event = json!({
        "sequence": {"type": "integer"}, "step": {"type": ["string", "null"]}, "state": text,
        "message": {"type": ["string", "null"]}, "log_tail": {"type": ["array", "null"], "items": text},
    });
    let operation = json!({
        "kind": text, "state": generator.subschema_for::<OperationStatus>(), "result": {},
        "events": list(object(&event, &["state"])),
    });
    let names = [
        "document",
        "operation",
        "release",
        "revoke",
        "site",
        "report",
        "restart",
        "clean_up",
        "expiry",
        "inspect",
    ];
    let report = json!({"type": ["object", "null"], "description": "The stored fields of the last sync request."});
    let created =
        json!({"type": "boolean", "description": "Whether this call created the cluster."});

    let mut calls = vec![
        AdapterCall {
            verb: "GET",
            path: "/capabilities",
            capability: "setup",
            summary: "lists the capabilities; optional",
            response: field("capabilities", &list(json_schema!({"enum": names}))),
        },
        AdapterCall {
            verb: "POST",
            path: "/tokens",
            capability: "setup",
            summary: "creates one token, and its cluster if necessary",
            response: object(
                &json!({"tokens": list(token), "created": created}),
                &["tokens"],
            ),
        },
        AdapterCall {
            verb: "PUT",
            path: "/clusters/{id}/desired",
            capability: "document",
            summary: "replaces the cluster's document",
            response: field("generation", &json!({"type": "integer"})),
        },
        AdapterCall {
            verb: "POST",
            path: "/clusters/{id}/operations",
            capability: "operation",
            summary: "queues an operation",
            response: field("id", &text),
        },
        AdapterCall {
            verb: "GET",
            path: "/operations/{id}",
            capability: "operation",
            summary: "shows a stored operation; 404 if it is unknown",
            response: object(&operation, &["kind", "state"]),
        },
        AdapterCall {
            verb: "POST",
            path: "/releases",
            capability: "release",
            summary: "signs and publishes a release; 409 keeps an existing one",
            response: any(),
        },
        AdapterCall {
            verb: "POST",
            path: "/agents/{id}/revoke",
            capability: "revoke",
            summary: "revokes an agent",
            response: any(),
        },
        AdapterCall {
            verb: "PUT",
            path: "/sites/{id}",
            capability: "site",
            summary: "describes a Manager's site, and returns its ETag",
            response: field("tag", &text),
        },
        AdapterCall {
            verb: "GET",
            path: "/agents/{id}",
            capability: "report",
            summary: "shows an agent's stored report",
            response: field("last_report", &report),
        },
        AdapterCall {
            verb: "POST",
            path: "/restart",
            capability: "restart",
            summary: "starts a restart or deploy that keeps the data",
            response: any(),
        },
        AdapterCall {
            verb: "DELETE",
            path: "/clusters/{id}",
            capability: "clean_up",
            summary: "deletes a cluster that POST /tokens created",
            response: any(),
        },
    ];
    calls.extend(inspect_calls());
    calls
}

/// The calls with which a run checks that it changes only what is the lab's.
fn inspect_calls() -> [AdapterCall; 3] {
    let server = json!({"node_name": {"type": "string"}, "server_id": {"type": "integer"}});
    let cluster = json!({
        "servers": {"type": "array", "items": object(&server, &["node_name"]), "description": "The servers of the agents that are not revoked."},
        "document": {"type": ["object", "null"], "description": "The document as it was set, with or without its secrets. Null if there is none, or only a placeholder."},
    });
    let call = |path, summary, response| AdapterCall {
        verb: "GET",
        path,
        capability: "inspect",
        summary,
        response,
    };
    [
        call(
            "/clusters/{id}",
            "shows a cluster; 404 if it is unknown",
            object(&cluster, &["servers", "document"]),
        ),
        call(
            "/releases/{id}",
            "shows an unsigned manifest; 404 if POST /releases would replace none",
            json_schema!({"type": "object"}),
        ),
        call(
            "/sites/{id}",
            "shows a Manager's site; 404 if it is unknown",
            field("site", &json!({"type": "object"})),
        ),
    ]
}

impl AdapterCall {
    fn operation(&self, generator: &mut SchemaGenerator) -> Value {
        let mut operation = json!({
            "summary": self.summary, "tags": [self.capability],
            "responses": {"200": {"description": "Done.", "content": content("application/json", &self.response)}},
        });
        if self.path.contains("{id}") {
            operation["parameters"] = json!([path_parameter(
                "id",
                "The resource's ID.",
                &json_schema!({"type": "string"})
            )]);
        }
        if let Some(body) = self.request_body(generator) {
            operation["requestBody"] =
                json!({"required": true, "content": content("application/json", &body)});
        }
        operation
    }

    fn request_body(&self, generator: &mut SchemaGenerator) -> Option<Schema> {
        let of_mock = CALLS
            .iter()
            .find(|it| it.verb.as_str() == self.verb && it.path == self.path);
        match (self.path, of_mock.map(|it| &it.body)) {
            ("/tokens", _) => {
                let mut node = node_fields();
                node["expires_in_seconds"] = json!({"type": "integer", "description": "The time within which the token must be used. Only sent with the `expiry` capability."});
                Some(object(
                    &node,
                    &["cluster_id", "node_name", "boot_image_sha256"],
                ))
            }
            ("/sites/{id}", _) => Some(
                json_schema!({"type": "object", "description": "As in the mock portal's control API."}),
            ),
            (_, Some(Body::Json { schema, .. })) => Some(schema(generator)),
            _ => None,
        }
    }
}

/// The fields of both a token and the request for one.
fn node_fields() -> Value {
    let text = json!({"type": "string"});
    json!({"cluster_id": text, "node_name": text, "boot_image_sha256": text})
}

fn schemas(generator: &mut SchemaGenerator) -> Value {
    // Servers from openapi-generator reject a string where the schema is a union.
    let mut schemas = Value::Object(generator.take_definitions(true));
    let states = schemas["OperationStatus"]["oneOf"]
        .as_array()
        .into_iter()
        .flatten();
    let states: Vec<_> = states.map(|it| it["const"].clone()).collect();
    schemas["OperationStatus"] =
        json!({"type": "string", "enum": states, "description": "An operation's state."});
    schemas["ClearOrSealed"] = json!({"type": "string", "description": "A plaintext secret, which is sealed for each agent."});
    schemas
}

fn object(properties: &Value, required: &[&str]) -> Schema {
    json_schema!({"type": "object", "properties": properties, "required": required})
}

fn field(name: &str, schema: &Value) -> Schema {
    object(&json!({name: schema}), &[name])
}
