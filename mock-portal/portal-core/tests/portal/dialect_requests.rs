//! The portal checks the paths, queries and added fields of a dialect.

use std::sync::Arc;

use protocol::dialect::{Dialect, RequestValues};
use protocol::pbx::call::Request;
use serde_json::json;

use crate::lab::{Agent, Lab, TestRequest, expect_enrolled, explanation, outcome};

fn dialect() -> Dialect {
    serde_json::from_value(json!({
        "paths": {"enroll": "/clusters/{cluster_id}/join", "sync": "/clusters/{cluster_id}/agents/{agent_id}"},
        "query": {"signed": {"v": 2}},
        "add": {"all": {"hostname": "{node_name}"}},
        "omit": {"enroll_request": ["cluster_id", "node_name", "server_id", "boot_image_sha256"]},
    }))
    .unwrap()
}

fn encode(request: &Request, values: &RequestValues<'_>) -> TestRequest {
    let dialect = dialect();
    let mut raw = TestRequest::unsigned(request.clone());
    raw.target = dialect.request_target(&request.route(), values);
    raw.body = dialect.request_body(request.endpoint(), request.body(), values);
    raw
}

#[test]
fn wire_10_request_must_name_its_own_sender() {
    let mut lab = Lab::with(|settings| settings.dialect = dialect());
    let token = lab.token("clu_a", "node-a");
    let mut agent = Agent::new(&token, 1);
    let node = RequestValues {
        cluster_id: Some("clu_a"),
        node_name: Some("node-a"),
        ..RequestValues::default()
    };
    let enrollment = Request::Enroll(Arc::new(agent.enrollment(&token.token)));
    let elsewhere = RequestValues {
        cluster_id: Some("clu_b"),
        ..node
    };
    assert_eq!(
        outcome(&lab.send(&encode(&enrollment, &elsewhere))),
        "400 invalid_request"
    );
    agent.enrolled = Some(expect_enrolled(&lab.send(&encode(&enrollment, &node))));

    let id = agent.id().to_string();
    let own = RequestValues {
        agent_id: Some(&id),
        ..node
    };
    let mut sign = |lab: &Lab, values: RequestValues<'_>| {
        let mut raw = encode(&Request::Sync(Arc::new(agent.report())), &values);
        raw.sign(&agent, lab.seconds());
        raw
    };
    let valid = sign(&lab, own);
    assert!(outcome(&lab.send(&valid)).starts_with("200"));
    assert_eq!(outcome(&lab.send(&valid)), "400 replayed");
    for values in [
        RequestValues {
            agent_id: Some("agt_other"),
            ..own
        },
        RequestValues {
            cluster_id: Some("clu_b"),
            ..own
        },
        RequestValues {
            node_name: Some("node-b"),
            ..own
        },
    ] {
        let raw = sign(&lab, values);
        let response = lab.send(&raw);
        assert_eq!(outcome(&response), "400 invalid_request");
        assert_eq!(explanation(&response).rule, "WIRE-10");
    }
    for (signed, sent) in [("v=2", "v=3"), ("clu_a", "clu_b")] {
        let mut raw = sign(&lab, own);
        raw.target = raw.target.replace(signed, sent);
        assert_eq!(outcome(&lab.send(&raw)), "401 bad_signature");
    }
}
