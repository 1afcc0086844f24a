use serde_json::{Value, json};

use super::*;

/// Each complaint as `+path` if the field is missing or `-path` if it is unknown, with `?` before a
/// query parameter.
fn complaints(response: &Value) -> String {
    let body = response
        .as_str()
        .map_or_else(|| response.to_string(), str::to_owned);
    let describe = |complaint: &Complaint| {
        let sign = match complaint.problem {
            Problem::Missing => '+',
            Problem::Unknown => '-',
        };
        let part = match complaint.part {
            Part::Body => "",
            Part::Query => "?",
            Part::Other => return None,
        };
        Some(format!("{sign}{part}{}", complaint.path.join(".")))
    };
    let described: Vec<String> = read(body.as_bytes()).iter().filter_map(describe).collect();
    described.join(" ")
}

fn assert_all(cases: &[(Value, &str)]) {
    let wrong: Vec<String> = cases
        .iter()
        .filter(|(response, expected)| complaints(response) != *expected)
        .map(|(response, expected)| {
            format!("{response}\n  {:?}, not {expected:?}", complaints(response))
        })
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn reads_errors_that_have_a_location() {
    assert_all(&[
        // pydantic 2 and 1.
        (
            json!({"detail": [
                {"type": "missing", "loc": ["body", "meta", "region"], "msg": "Field required", "input": {"message": "unknown field `x`"}},
                {"type": "extra_forbidden", "loc": ["body", "addons", 0, "message"], "msg": "Extra inputs are not permitted", "input": "required"},
                {"type": "missing", "loc": ["query", "api-version"], "msg": "Field required"},
                {"type": "missing", "loc": ["header", "x-tenant"], "msg": "Field required"},
            ]}),
            "+meta.region -addons.[].message +?api-version",
        ),
        (
            json!({"detail": [{"loc": ["body", "arch"], "msg": "extra fields not permitted", "type": "value_error.extra"}]}),
            "-arch",
        ),
        // ajv.
        (
            json!({"errors": [
                {"instancePath": "/boot", "keyword": "required", "params": {"missingProperty": "slot"}, "message": "must have required property 'slot'"},
                {"instancePath": "", "keyword": "additionalProperties", "params": {"additionalProperty": "arch"}, "message": "must NOT have additional properties"},
            ]}),
            "+boot.slot -arch",
        ),
        // zod 3 and 4.
        (
            json!([
                {"code": "invalid_type", "expected": "string", "received": "undefined", "path": ["tenant"], "message": "Required"},
                {"code": "unrecognized_keys", "keys": ["entry", "x"], "path": ["boot"], "message": "Unrecognized key(s) in object: 'entry', 'x'"},
            ]),
            "+tenant -boot.entry -boot.x",
        ),
        (
            json!({"error": {"issues": [
                {"code": "invalid_type", "path": ["tenant"], "message": "Invalid input: expected string, received undefined"},
                {"code": "unrecognized_keys", "path": [], "message": "Unrecognized key: \"arch\""},
            ]}}),
            "+tenant -arch",
        ),
        // RFC 7807 and RFC 9457.
        (
            json!({"title": "Your request is not valid.", "invalid-params": [{"name": "tenant", "reason": "is required"}]}),
            "+tenant",
        ),
        (
            json!({"errors": [{"detail": "unknown field", "pointer": "#/boot/entry"}, {"detail": "must be positive", "pointer": "#/age"}]}),
            "-boot.entry",
        ),
        // Spring's bean validation, and JSON:API.
        (
            json!({"path": "/agent/v1/enroll", "errors": [{"field": "tenantId", "defaultMessage": "must not be null"}]}),
            "+tenantId",
        ),
        (
            json!({"errors": [{"source": {"pointer": "/tenant"}, "title": "Missing attribute"}]}),
            "+tenant",
        ),
    ]);
}

#[test]
fn reads_maps_from_fields_to_messages() {
    assert_all(&[
        // Django REST framework.
        (
            json!({"addons": [{}, {"name": ["This field is required."]}], "meta": {"region": ["This field is required."]},
                "non_field_errors": ["A token is required."], "tenant": ["This field is required."]}),
            "+addons.[].name +meta.region +tenant",
        ),
        // marshmallow, ASP.NET and zod's `flatten`.
        (
            json!({"errors": {"json": {"arch": ["Unknown field."], "tenant": ["Missing data for required field."]}}}),
            "-arch +tenant",
        ),
        (
            json!({"status": 400, "errors": {"tenant": ["The tenant field is required."]}}),
            "+tenant",
        ),
        (
            json!({"fieldErrors": {"tenant": ["Required"]}, "formErrors": ["Unrecognized key(s) in object: 'arch'"]}),
            "+tenant -arch",
        ),
        (json!({"errors": {"tenant": "is required"}}), "+tenant"),
    ]);
}

#[test]
fn reads_sentences() {
    assert_all(&[
        (json!("json: unknown field \"arch\"\n"), "-arch"),
        (
            json!({"error": "Key: 'Enroll.Meta.TenantID' Error:Field validation for 'TenantID' failed on the 'required' tag\n\
                Key: 'Enroll.Arch' Error:Field validation for 'Arch' failed on the 'oneof' tag"}),
            "+Meta.TenantID",
        ),
        (
            json!(
                "Json deserialize error: unknown field `arch`, expected one of `token`, `tenant` at line 1 column 9"
            ),
            "-arch",
        ),
        (
            json!(
                "Failed to deserialize the JSON body into the target type: boot: missing field `slot` at line 1 column 80"
            ),
            "+boot.slot",
        ),
        (
            json!(
                "Failed to deserialize the JSON body into the target type: boot.entry: unknown field `entry`, expected `slot`"
            ),
            "-boot.entry",
        ),
        (
            json!({"message": "JSON parse error: Unrecognized field \"arch\" (class com.example.Enroll), not marked as ignorable \
                (2 known properties: \"token\", \"tenant\"])"}),
            "-arch",
        ),
        (
            json!({"message": "Missing required creator property 'tenant' (index 2)"}),
            "+tenant",
        ),
        (
            json!({"message": "body/boot must have required property 'slot'"}),
            "+boot.slot",
        ),
        (
            json!({"message": "querystring must have required property 'v'"}),
            "+?v",
        ),
        (
            json!({"message": "\"meta.region\" is required"}),
            "+meta.region",
        ),
        (
            json!({"message": ["property arch should not exist"]}),
            "-arch",
        ),
        (
            json!({"detail": "Additional properties are not allowed ('arch', 'protocol' were unexpected)"}),
            "-arch -protocol",
        ),
        (
            json!({"detail": "missing required fields: tenant, region."}),
            "+tenant +region",
        ),
    ]);
}

#[test]
fn reports_nothing_without_the_name_of_a_field() {
    let responses = [
        json!(""),
        json!("<html><h1>400 Bad Request</h1>required</html>"),
        json!({"detail": "Field required"}),
        json!({"detail": [{"type": "missing", "loc": ["body"], "msg": "Field required"}]}),
        json!({"detail": [{"type": "string_type", "loc": ["body", "arch"], "msg": "Input should be a valid string"}]}),
        json!({"code": "missing_signature", "hint": "a signature is required", "status": "missing"}),
        json!({"error": {"code": "missing_field", "type": "required", "message": "a required field is missing"}}),
        json!({"errors": [{"code": "missing_field", "message": "authentication is required"}]}),
        json!({"error": {"name": "MissingFieldError", "hint": "a tenant is required"}}),
        json!({"reasons": ["a signature is required"]}),
        json!({"name": "ValidationError", "message": "something is missing"}),
        json!({"path": "/agent/v1/enroll", "message": "Required request body is missing"}),
        json!({"message": "body must NOT have additional properties"}),
        json!({"message": "missing required fields: see the documentation"}),
        json!({"message": "Required header 'X-Tenant' is missing"}),
        json!({"message": "headers must have required property 'x-tenant'"}),
        json!({"message": "unknown field \"\u{1b}[31m\""}),
    ];
    assert_all(&responses.map(|it| (it, "")));
}
