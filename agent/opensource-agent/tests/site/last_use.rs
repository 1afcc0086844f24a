//! Reports of used services, with nginx's log written by the test.

use std::sync::{Arc, Mutex};

use axum::extract::Request;
use axum::http::StatusCode;
use axum::{Json, Router};
use serde_json::json;

use crate::NGINX;
use crate::lab::Lab;

const LOG: &str = "var/log/nginx/last-use.log";

fn configure(lab: &Lab, older: bool) {
    let services = [2001, 2002].map(|it| json!({"type": "tcp", "port": 22, "external_port": it}));
    let container = json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": services});
    lab.configure_site(|site| {
        site["nodes"][0]["containers"] = json!([container]);
        site["older"] = older.into();
    });
}

fn reports(lab: &Lab) -> Vec<(u64, u64)> {
    lab.portal
        .manager
        .last_access()
        .into_iter()
        .map(|it| (it.service, it.reports))
        .collect()
}

// rules CHK-12, MGR-8
#[test]
fn chk_12_use_is_reported_once_and_only_with_service_ids() {
    let lab = Lab::new();
    configure(&lab, true);
    lab.write(LOG, "1\n");
    assert_eq!(lab.run().code, 0);
    assert!(reports(&lab).is_empty() && !lab.read(NGINX).contains("last-use"));

    configure(&lab, false);
    assert_eq!(lab.run().code, 0);
    lab.write(LOG, "1\n1\n99\nnonsense\n");
    let offline = lab.run_with(&[("MANAGER_URL", "http://127.0.0.1:1")]);
    assert_eq!((offline.code, &*lab.read(LOG)), (1, ""));
    assert_eq!(lab.run().code, 0);
    assert_eq!(reports(&lab), [(1, 1)]);

    lab.write(&format!("{LOG}.1"), "1\n2\n");
    assert_eq!(lab.run().code, 0);
    assert_eq!(reports(&lab), [(1, 1), (2, 1)]);
}

// rules CHK-10, CHK-12
#[test]
fn chk_12_rejected_report_is_not_repeated_and_does_not_fail_the_run() {
    let lab = Lab::new();
    let streams = [1, 2].map(|id| {
        json!({"id": id, "internalPort": 22, "container": {"ipv4Address": "10.0.0.11"}, "externalPort": 2000 + id, "protocol": "tcp"})
    });
    let nginx = json!({"httpServices": [], "streamServices": streams, "externalDomains": []});
    let snapshot = json!({"data": {"site": {"id": 1, "nodes": []}, "nginx": nginx}});
    let requests = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&requests);
    let router = Router::new().fallback(move |request: Request| {
        let is_check_in = request.uri() == "/api/v1/agents";
        received.lock().unwrap().push(request.into_parts().0);
        let response = is_check_in.then(|| Json(snapshot.clone()));
        std::future::ready(response.ok_or(StatusCode::FORBIDDEN))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0");
    let listener = lab.runtime.block_on(listener).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    lab.runtime
        .spawn(async { axum::serve(listener, router).await.unwrap() });

    for is_first in [true, false] {
        lab.write(LOG, "1\n2\n");
        let output = lab.run_with(&[("MANAGER_URL", &url), ("API_KEY", "made-up")]);
        let has_warning = output
            .stderr
            .contains("HTTP status 403; retrying in 10 minutes");
        assert_eq!((output.code, has_warning), (0, is_first), "{output:?}");
    }
    let mut requests = requests.lock().unwrap();
    for request in requests.iter() {
        let user_agent = concat!("opensource-agent/", env!("CARGO_PKG_VERSION"));
        assert_eq!(request.headers["user-agent"], user_agent);
        assert_eq!(request.headers["authorization"], "Bearer made-up");
    }
    requests.retain(|request| request.uri != "/api/v1/agents");
    let [report] = &requests[..] else {
        panic!("{requests:?}");
    };
    assert_eq!(report.uri, "/api/v1/services/1/last-access");
    assert_eq!(report.headers["content-length"], "0");
}
