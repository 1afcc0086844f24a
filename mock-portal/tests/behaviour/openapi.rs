//! Checks that the committed and the served OpenAPI documents match the generated ones.
//! `e2e/python/hostile.py` checks that the portal conforms to them.

use std::path::Path;

use mock_portal::openapi;
use protocol::dialect::Dialect;
use serde_json::{Map, Value, json};
use tokio::net::TcpStream;

use crate::client::*;

#[test]
fn committed_openapi_documents_are_current() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi");
    for (api, generated) in [
        ("agent", openapi::agent(&Dialect::default())),
        ("lab", openapi::lab()),
        ("adapter", openapi::adapter()),
    ] {
        let path = directory.join(format!("{api}.json"));
        let committed: Map<String, Value> =
            serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        assert!(
            committed == generated,
            "{} is out of date: cargo run --bin mock-portal -- openapi {api} > docs/openapi/{api}.json",
            path.display()
        );
    }
}

#[test]
fn committed_fault_reference_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/faults.md");
    assert!(
        std::fs::read_to_string(&path).unwrap() == scenario::reference::faults(),
        "{} is out of date: cargo run --bin mock-portal -- fault kinds > docs/faults.md",
        path.display()
    );
}

/// Collects all `$ref` values of a document.
fn collect_references<'a>(value: &'a Value, refs: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(reference)) = fields.get("$ref") {
                refs.push(reference);
            }
            fields
                .values()
                .for_each(|value| collect_references(value, refs));
        }
        Value::Array(values) => values
            .iter()
            .for_each(|value| collect_references(value, refs)),
        _ => {}
    }
}

#[test]
fn references_resolve_and_component_names_are_valid() {
    for document in [
        openapi::agent(&Dialect::default()),
        openapi::lab(),
        openapi::adapter(),
    ] {
        let document = Value::Object(document);
        let mut refs = vec![];
        collect_references(&document, &mut refs);
        assert!(refs.len() > 20, "{}", refs.len());
        for reference in refs {
            let target = document.pointer(reference.strip_prefix('#').unwrap());
            assert!(target.is_some(), "{reference} does not resolve");
        }
        for name in document["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys()
        {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            assert!(
                name.chars().all(is_allowed),
                "{name:?} is not a valid component name"
            );
        }
    }
}

#[test]
fn document_uses_dialect_names() {
    let dialect: Dialect = serde_json::from_value(
        json!({"base_path": "/api/v9", "header_agent_id": "X-Agent", "member_code": "err"}),
    )
    .unwrap();
    let document = Value::Object(openapi::agent(&dialect));
    let sync = &document["paths"]["/api/v9/sync"]["post"];
    assert_eq!(sync["parameters"][0]["name"], "X-Agent", "{document}");
    let problem = &document["components"]["schemas"]["Problem"];
    assert!(problem["properties"]["err"].is_object(), "{problem}");
}

#[tokio::test]
async fn serves_openapi_documents() {
    use tokio::io::AsyncWriteExt as _;
    let running = server(|_| {}).await;
    for (query, expected) in [
        ("", Value::Object(openapi::lab())),
        ("?api=lab", Value::Object(openapi::lab())),
        (
            "?api=agent",
            Value::Object(openapi::agent(&Dialect::default())),
        ),
    ] {
        let mut stream = TcpStream::connect(address(&running.lab_url)).await.unwrap();
        let request =
            format!("GET /_lab/v1/openapi.json{query} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let response = read_response(&mut stream).await.unwrap();
        assert_eq!(
            (response.status, response.json()),
            (200, expected),
            "{query}"
        );
    }
    running.shutdown().await;
}
